//! The lock that keeps two clients from changing a stack at the same time.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use skep_client::{Client, resources::Handle};
use skep_model::labels::Labels;
use skep_proto::skep::StackLock;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, timeout},
};

use crate::{
    Error, Event,
    retry::{MAX_OUTAGE, PAUSE},
};

/// The time between two renewals.
const RENEWAL: Duration = Duration::from_secs(2);
/// The time after which a lock without renewals is free. A change of the leader takes less.
const EXPIRY: Duration = Duration::from_secs(15);

/// The lock of a stack. Its holder must [keep](Self::keep_during) it while it works.
pub struct Lock {
    stack: String,
    pub(crate) user: String,
    token: String,
    /// Two renewals at a time would conflict with each other.
    record: Mutex<Handle<StackLock>>,
}

impl Lock {
    /// Creates a lock that is not taken yet. Others see the name of `user`.
    pub fn new(client: &Client, stack: &str, user: String) -> Self {
        Self {
            stack: stack.to_owned(),
            user,
            token: format!("{:x}", RandomState::new().hash_one(std::process::id())),
            record: Mutex::new(Handle::new(client, stack, Some(stack)).expect_absent()),
        }
    }

    /// Takes the lock, also from a client that no longer renews it.
    ///
    /// # Errors
    /// Also fails if another client renews it.
    pub async fn take(&self, report: &mut impl FnMut(Event)) -> Result<(), Error> {
        let (mut seen, mut conflicts, start) = (None::<(StackLock, Instant)>, 0, Instant::now());
        loop {
            let take = |lock: &mut StackLock| {
                let has_expired = seen
                    .as_ref()
                    .is_some_and(|(old, since)| old == lock && since.elapsed() >= EXPIRY);
                let is_free = lock.token.is_empty() || has_expired;
                if is_free {
                    (lock.user, lock.token) = (self.user.clone(), self.token.clone());
                }
                is_free
            };
            let taken = self.record.lock().await.change(Labels::new(), take).await;
            match (taken, &seen) {
                (Ok(lock), _) if lock.token == self.token => return Ok(()),
                (Ok(lock), None) => {
                    report(Event::Locked(lock.user.clone()));
                    seen = Some((lock, Instant::now()));
                }
                (Ok(lock), Some((old, _))) if lock != *old => {
                    let StackLock { user, .. } = lock;
                    return Err(Error::Refused(format!(
                        "{user} is changing the stack {}; try again when that command has finished",
                        self.stack
                    )));
                }
                (Ok(_), _) => {}
                (Err(error), _)
                    if error.is_transient() && start.elapsed() < EXPIRY + MAX_OUTAGE => {}
                // Another client has written the lock between the read and the write. The next read shows it.
                (Err(_), _) if conflicts < 2 => conflicts += 1,
                (Err(error), _) => return Err(error.into()),
            }
            sleep(PAUSE).await;
        }
    }

    /// Renews the lock while `work` runs.
    ///
    /// # Errors
    /// If a renewal fails, `work` is dropped.
    pub async fn keep_during<T, E: From<Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        tokio::select! {
            result = work => result,
            error = self.keep() => Err(error.into()),
        }
    }

    /// Renews the lock until that fails.
    async fn keep(&self) -> Error {
        loop {
            sleep(RENEWAL).await;
            if let Err(error) = self.renew().await {
                return error;
            }
        }
    }

    /// Proves that this client still has the lock. It must do so before each change, because its machine may have slept.
    pub(crate) async fn renew(&self) -> Result<(), Error> {
        let (mut record, start, mut conflicts) = (self.record.lock().await, Instant::now(), 0);
        loop {
            let renew = |lock: &mut StackLock| {
                lock.renewals = lock.renewals.wrapping_add(1);
                lock.token == self.token
            };
            match record.change(Labels::new(), renew).await {
                Ok(lock) if lock.token == self.token => return Ok(()),
                Ok(_) => {
                    return Err(Error::Refused(format!(
                        "another command has taken over the stack {}, so this one stops",
                        self.stack
                    )));
                }
                Err(error) if error.is_transient() && start.elapsed() < MAX_OUTAGE => {
                    sleep(PAUSE).await
                }
                Err(_) if conflicts < 2 => conflicts += 1,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Releases the lock, if this client has it. If that fails, the lock expires.
    pub async fn release(&self) {
        let release = async {
            self.renew().await?;
            Ok::<(), Error>(self.record.lock().await.remove().await?)
        };
        let _ = timeout(RENEWAL, release).await;
    }
}
