//! The lock that keeps two clients from changing a stack at the same time.

use std::{
    env,
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use skep_client::{Client, resources};
use skep_proto::skep::StackLock;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep, timeout},
};

use crate::{Error, commands::Session};

/// The time between two renewals.
const RENEWAL: Duration = Duration::from_secs(2);
/// The time after which a lock without renewals is free. A change of the leader takes less.
const EXPIRY: Duration = Duration::from_secs(15);
/// The time for which a client tries to renew its lock while no manager answers.
const MAX_OUTAGE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(250);

pub(super) struct Lock {
    client: Client,
    stack: String,
    token: String,
    /// Two renewals at a time would conflict with each other.
    renewing: tokio::sync::Mutex<()>,
}

/// Returns the name of the user and of this machine.
pub(super) fn user() -> String {
    let name = ["SUDO_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|it| env::var(it).ok());
    let name = name.unwrap_or_else(|| rustix::process::getuid().as_raw().to_string());
    format!(
        "{name}@{}",
        rustix::system::uname().nodename().to_string_lossy()
    )
}

/// Runs `work` with the lock of a stack. A signal ends it, and releases the lock too.
pub(super) async fn with_lock<T>(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    work: impl AsyncFnOnce(&mut Session<'_>, &Lock) -> Result<T, Error>,
) -> Result<T, Error> {
    let (mut interrupt, mut terminate) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    );
    let lock = Lock {
        client: client.clone(),
        stack: stack.to_owned(),
        token: format!("{:x}", RandomState::new().hash_one(std::process::id())),
        renewing: Default::default(),
    };
    let locked = async {
        lock.take(session).await?;
        tokio::select! {
            result = Box::pin(work(session, &lock)) => result,
            error = lock.keep() => Err(error),
        }
    };
    let result = tokio::select! {
        result = Box::pin(locked) => result,
        _ = interrupt.recv() => Err(Error::Interrupted),
        _ = terminate.recv() => Err(Error::Interrupted),
    };
    let is_outage = matches!(&result, Err(Error::Client(it)) if it.is_transient());
    if is_outage || matches!(result, Err(Error::Interrupted)) {
        session
            .print_line("Interrupted. The changes so far stay; repeat the command to continue.")?;
    }
    // If this fails, the lock expires.
    let _ = timeout(RENEWAL, lock.release()).await;
    result
}

impl Lock {
    async fn take(&self, session: &mut Session<'_>) -> Result<(), Error> {
        let (mut seen, mut conflicts) = (None::<(StackLock, Instant)>, 0);
        loop {
            let take = |lock: &mut StackLock| {
                let has_expired = seen
                    .as_ref()
                    .is_some_and(|(old, since)| old == lock && since.elapsed() >= EXPIRY);
                let is_free = lock.token.is_empty() || has_expired;
                if is_free {
                    (lock.user, lock.token) = (user(), self.token.clone());
                }
                is_free
            };
            match (
                resources::change_if(&self.client, &self.stack, Some(&self.stack), take).await,
                &seen,
            ) {
                (Ok(lock), _) if lock.token == self.token => return Ok(()),
                (Ok(lock), None) => {
                    let StackLock { user, .. } = &lock;
                    session.print_line(&format!(
                        "{user} has locked {}; checking whether that command still runs",
                        self.stack
                    ))?;
                    seen = Some((lock, Instant::now()));
                }
                (Ok(lock), Some((old, _))) if lock != *old => {
                    let StackLock { user, .. } = lock;
                    return Err(Error::Stack(format!(
                        "{user} is changing the stack {}; try again when that has ended",
                        self.stack
                    )));
                }
                (Ok(_), _) => {}
                // Another client has written the lock between the read and the write. The next read shows it.
                (Err(_), _) if conflicts < 2 => conflicts += 1,
                (Err(error), _) => return Err(error.into()),
            }
            sleep(RETRY).await;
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
    pub(super) async fn renew(&self) -> Result<(), Error> {
        let (_alone, start, mut conflicts) = (self.renewing.lock().await, Instant::now(), 0);
        loop {
            let renew = |lock: &mut StackLock| {
                lock.renewals = lock.renewals.wrapping_add(1);
                lock.token == self.token
            };
            match resources::change_if(&self.client, &self.stack, Some(&self.stack), renew).await {
                Ok(lock) if lock.token == self.token => return Ok(()),
                Ok(_) => {
                    return Err(Error::Stack(format!(
                        "another command has taken over the stack {}, so this one stops",
                        self.stack
                    )));
                }
                Err(error) if error.is_transient() && start.elapsed() < MAX_OUTAGE => {
                    sleep(RETRY).await
                }
                Err(_) if conflicts < 2 => conflicts += 1,
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn release(&self) -> Result<(), Error> {
        self.renew().await?;
        Ok(resources::remove::<StackLock>(&self.client, &self.stack).await?)
    }
}
