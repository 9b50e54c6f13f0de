//! The pool in which equal messages of a process find each other by their encoded form.
//!
//! A message in the pool keeps that form, so encoding it again is a copy and decoding it again is a look-up. It leaves
//! the pool with its last user. The pool changes speed and memory, never a result.

use std::{
    any::{Any, TypeId},
    collections::HashMap,
    sync::{Arc, LazyLock, Weak},
};

use parking_lot::Mutex;
use prost::{DecodeError, Message};
use twox_hash::XxHash3_128;

use super::{Inner, Shared};

/// The type of a message, and the hash of its encoded form.
type Key = (TypeId, u128);

/// No message may be dropped under this lock, because its [`Entry`] takes it.
static POOL: LazyLock<Mutex<HashMap<Key, Weak<dyn Any + Send + Sync>>>> =
    LazyLock::new(Mutex::default);

/// The place of a message in the pool.
pub(super) struct Entry {
    key: Key,
    pub(super) encoded: Box<[u8]>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut pool = POOL.lock();
        // An equal message may have taken the place already.
        if pool.get(&self.key).is_some_and(|it| it.strong_count() == 0) {
            pool.remove(&self.key);
        }
    }
}

impl<T: Message + Clone + Default + 'static> Shared<T> {
    /// Shares the copy of all equal messages for which this was called.
    pub fn pool(&mut self) {
        if self.0.entry.is_some() {
            return;
        }
        let encoded = self.encode_to_vec();
        let key = Self::key(&encoded);
        if let Some(found) = Self::find(&key, &encoded) {
            *self = found;
            return;
        }
        let encoded = encoded.into();
        Arc::make_mut(&mut self.0).entry = Some(Entry { key, encoded });
        if let Some(found) = self.insert(key) {
            *self = found;
        }
    }

    /// Adds this message to the pool. Returns an equal message instead, if another thread has added one since the look-up.
    fn insert(&self, key: Key) -> Option<Self> {
        let mut pool = POOL.lock();
        let Some(other) = pool.get(&key).and_then(Weak::upgrade) else {
            let weak = Arc::downgrade(&self.0);
            pool.insert(key, weak);
            return None;
        };
        drop(pool);
        Self::if_equal(other, &self.0.entry.as_ref()?.encoded)
    }

    /// Like cloning and then calling [`Self::pool`], but faster if the pool has the message.
    pub fn pooled(message: &T) -> Self {
        let encoded = message.encode_to_vec();
        Self::find(&Self::key(&encoded), &encoded).unwrap_or_else(|| {
            let mut new = Self::from(message.clone());
            new.pool();
            new
        })
    }

    /// Like decoding and then calling [`Self::pool`], but much faster if the pool has the message.
    ///
    /// # Errors
    /// If `encoded` is no such message.
    pub fn decode_pooled(encoded: &[u8]) -> Result<Self, DecodeError> {
        if let Some(found) = Self::find(&Self::key(encoded), encoded) {
            return Ok(found);
        }
        let mut new = Self::from(T::decode(encoded)?);
        new.pool();
        Ok(new)
    }

    fn key(encoded: &[u8]) -> Key {
        (TypeId::of::<T>(), XxHash3_128::oneshot(encoded))
    }

    fn find(key: &Key, encoded: &[u8]) -> Option<Self> {
        let found = POOL.lock().get(key)?.upgrade()?;
        Self::if_equal(found, encoded)
    }

    fn if_equal(found: Arc<dyn Any + Send + Sync>, encoded: &[u8]) -> Option<Self> {
        let found = found.downcast::<Inner<T>>().ok()?;
        // Users choose the content, and the hash does not prevent collisions that somebody seeks.
        (*found.entry.as_ref()?.encoded == *encoded).then_some(Self(found))
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Barrier, thread};

    use super::*;
    use crate::v1::{Annotations, Driver};

    fn named(name: &str) -> Shared<Annotations> {
        let mut shared = Shared::<Annotations>::default();
        shared.make_mut().name = name.to_owned();
        shared.pool();
        shared
    }

    fn is_in_pool(encoded: &[u8]) -> bool {
        POOL.lock()
            .contains_key(&Shared::<Annotations>::key(encoded))
    }

    #[test]
    fn equal_messages_of_one_type_become_one_copy() {
        let first = named("equal");
        assert!(named("equal").is_shared_with(&first));
        assert!(!named("other").is_shared_with(&first));
        let encoded = first.encode_to_vec();
        assert!(
            Shared::<Annotations>::decode_pooled(&encoded)
                .unwrap()
                .is_shared_with(&first)
        );
        let spelt_differently = [&named("earlier").encode_to_vec()[..], &encoded].concat();
        assert!(
            Shared::<Annotations>::decode_pooled(&spelt_differently)
                .unwrap()
                .is_shared_with(&first)
        );
        assert_eq!(
            Shared::<Driver>::decode_pooled(&encoded).unwrap().name,
            "equal"
        );
    }

    #[test]
    fn equal_messages_that_threads_add_at_once_become_one_copy() {
        let add_all = |start: &Barrier| {
            start.wait();
            let names = (0..20_000).map(|number| format!("concurrent-{number}"));
            names.map(|name| named(&name)).collect::<Vec<_>>()
        };
        let start = Barrier::new(2);
        let (first, second) = thread::scope(|scope| {
            let other = scope.spawn(|| add_all(&start));
            (add_all(&start), other.join().unwrap())
        });
        let pairs = first.iter().zip(&second);
        let separate = pairs.filter(|(first, second)| !first.is_shared_with(second));
        assert_eq!(separate.count(), 0);
    }

    #[test]
    fn a_changed_message_is_encoded_anew_and_leaves_the_pool_alone() {
        for is_alone in [false, true] {
            let mut changed = named("before");
            let (_other, before) = (
                (!is_alone).then(|| changed.clone()),
                changed.encode_to_vec(),
            );
            changed.make_mut().name = "afterwards".to_owned();
            assert_eq!(
                changed.encode_to_vec(),
                Annotations::encode_to_vec(&changed)
            );
            assert_eq!(is_in_pool(&before), !is_alone);
            assert_eq!(
                Shared::<Annotations>::decode_pooled(&before).unwrap().name,
                "before"
            );
        }
    }

    #[test]
    fn a_message_leaves_the_pool_with_its_last_user() {
        let (first, second) = (named("short-lived"), named("short-lived"));
        let encoded = first.encode_to_vec();
        drop(first);
        assert!(is_in_pool(&encoded));
        drop(second);
        assert!(!is_in_pool(&encoded));
    }
}
