//! Strings with inline storage, used as keys of the tables.
//!
//! An ID has 25 characters. Stored inline it needs no allocation and no reference count. A
//! persistent map would otherwise update the count of every key in each node that it copies.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

/// The number of bytes that are stored inline. It makes [`Text`] 32 bytes large.
const INLINE: usize = 30;

/// A string, ordered by its bytes.
#[derive(Clone)]
pub(crate) enum Text {
    /// Zeros follow the first `len` bytes.
    Short {
        bytes: [u8; INLINE],
        len: u8,
    },
    Long(Arc<[u8]>),
}

impl Text {
    /// Converts `text` to lower case.
    pub(crate) fn lower(text: &str) -> Self {
        if !text.is_ascii() {
            return Self::from(&*text.to_lowercase());
        }
        let mut lower = Self::from(text);
        match &mut lower {
            Self::Short { bytes, .. } => bytes.make_ascii_lowercase(),
            Self::Long(bytes) => Arc::make_mut(bytes).make_ascii_lowercase(),
        }
        lower
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short { bytes, len } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        let mut bytes = [0; INLINE];
        match bytes.get_mut(..text.len()) {
            Some(start) => start.copy_from_slice(text.as_bytes()),
            None => return Self::Long(text.as_bytes().into()),
        }
        let len = text.len() as u8;
        Self::Short { bytes, len }
    }
}

impl Ord for Text {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // The unused bytes are zero. So strings that differ only in trailing zeros compare as
            // equal here, and their lengths decide.
            (Self::Short { bytes, len }, Self::Short { bytes: b, len: l }) => {
                (words(bytes), len).cmp(&(words(b), l))
            }
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

/// Splits `bytes` into two big-endian numbers that compare in the same order. They overlap.
///
/// A lookup compares about twenty keys, and most of them differ in the first number. This is faster
/// than a call of `memcmp` for each.
#[inline]
fn words(bytes: &[u8; INLINE]) -> (u128, u128) {
    let word = |chunk: Option<&[u8; 16]>| chunk.map_or(0, |chunk| u128::from_be_bytes(*chunk));
    (word(bytes.first_chunk()), word(bytes.last_chunk()))
}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Text {}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        String::from_utf8_lossy(self.as_bytes()).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_text_has_the_size_of_two_fat_pointers() {
        assert_eq!(size_of::<Text>(), 32);
    }

    proptest! {
        /// Includes strings around the inline limit and strings with trailing zeros.
        #[test]
        fn order_and_case_are_those_of_strings(
            a in "[ab\0]{0,4}|[aBÄ]{28,33}", b in "[ab\0]{0,4}|[aBÄ]{28,33}",
        ) {
            let (x, y) = (Text::from(&*a), Text::from(&*b));
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(x == y, a == b);
            prop_assert_eq!(Text::lower(&a), Text::from(&*a.to_lowercase()));
            prop_assert_eq!(x.as_bytes(), a.as_bytes());
        }
    }
}
