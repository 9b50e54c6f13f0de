//! Logins and sessions. They are in memory only, so they end with the process.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use skep_proto::id;
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;

/// The time in which a link must be opened.
const LOGIN_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// The time after which an unused session ends.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);

/// The maximum numbers of unused login links and of sessions. At the limit, a new one replaces the oldest.
const MAX_LOGINS: usize = 32;
const MAX_SESSIONS: usize = 128;

/// The permissions of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    /// It may look at everything.
    Read,
    /// It may change the cluster, too.
    Change,
}

/// The two secrets of a session.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    /// The value of the cookie.
    pub cookie: String,
    /// The value of the header that the page adds to its requests.
    pub key: String,
}

/// All logins and sessions.
#[derive(Default)]
pub struct Logins(Mutex<State>);

#[derive(Default)]
struct State {
    logins: VecDeque<Login>,
    sessions: VecDeque<Session>,
}

struct Login {
    token: String,
    rights: Rights,
    expires: Instant,
}

struct Session {
    keys: Keys,
    rights: Rights,
    expires: Instant,
}

impl Logins {
    /// Creates a token that is good for one login.
    pub fn create_login(&self, rights: Rights) -> String {
        let token = id::random();
        let login = Login {
            token: token.clone(),
            rights,
            expires: Instant::now() + LOGIN_LIFETIME,
        };
        push(&mut self.state().logins, login, MAX_LOGINS);
        token
    }

    /// Exchanges a token for a session. Returns `None` if the token is unknown, used, or too old.
    pub fn log_in(&self, token: &str) -> Option<Keys> {
        let now = Instant::now();
        let mut state = self.state();
        state.logins.retain(|login| login.expires > now);
        let found = state
            .logins
            .iter()
            .position(|login| is_same(&login.token, token))?;
        let login = state.logins.remove(found)?;
        let keys = Keys {
            cookie: id::random(),
            key: id::random(),
        };
        let session = Session {
            keys: keys.clone(),
            rights: login.rights,
            expires: now + SESSION_LIFETIME,
        };
        push(&mut state.sessions, session, MAX_SESSIONS);
        Some(keys)
    }

    /// Returns the rights of a session, and extends it. Returns `None` if there is no such session.
    pub fn rights(&self, keys: &Keys) -> Option<Rights> {
        let now = Instant::now();
        let mut state = self.state();
        state.sessions.retain(|session| session.expires > now);
        let mut sessions = state.sessions.iter_mut();
        let session = sessions.find(|session| {
            is_same(&session.keys.cookie, &keys.cookie) & is_same(&session.keys.key, &keys.key)
        })?;
        session.expires = now + SESSION_LIFETIME;
        Some(session.rights)
    }

    /// Ends a session.
    pub fn log_out(&self, keys: &Keys) {
        self.state()
            .sessions
            .retain(|session| session.keys != *keys);
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        // A poisoned lock is safe to use, because no code can panic between two related changes.
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

fn push<T>(queue: &mut VecDeque<T>, item: T, max: usize) {
    if queue.len() >= max {
        queue.pop_front();
    }
    queue.push_back(item);
}

/// Compares two secrets in constant time.
fn is_same(left: &str, right: &str) -> bool {
    left.as_bytes().ct_eq(right.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_token_is_good_for_one_login_within_five_minutes() {
        let logins = Logins::default();
        let token = logins.create_login(Rights::Read);
        let keys = logins.log_in(&token).unwrap();
        assert!(logins.log_in(&token).is_none(), "it was used");
        assert_eq!(logins.rights(&keys), Some(Rights::Read));
        let late = logins.create_login(Rights::Change);
        advance(LOGIN_LIFETIME).await;
        assert!(logins.log_in(&late).is_none(), "it is too old");
        assert!(logins.log_in("").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_needs_both_secrets_and_ends() {
        let logins = Logins::default();
        let start = || {
            let token = logins.create_login(Rights::Change);
            logins.log_in(&token).unwrap()
        };
        let (first, second) = (start(), start());
        let mixed = Keys {
            cookie: first.cookie.clone(),
            key: second.key.clone(),
        };
        assert_eq!(logins.rights(&mixed), None);
        logins.log_out(&second);
        assert_eq!(logins.rights(&second), None);
        advance(SESSION_LIFETIME / 2).await;
        assert_eq!(logins.rights(&first), Some(Rights::Change));
        advance(SESSION_LIFETIME / 2).await;
        assert_eq!(logins.rights(&first), Some(Rights::Change), "it was used");
        advance(SESSION_LIFETIME).await;
        assert_eq!(logins.rights(&first), None);
    }

    #[tokio::test]
    async fn the_oldest_login_makes_room_for_a_new_one() {
        let logins = Logins::default();
        let oldest = logins.create_login(Rights::Read);
        let next = logins.create_login(Rights::Read);
        for _ in 1..MAX_LOGINS {
            logins.create_login(Rights::Read);
        }
        assert!(logins.log_in(&oldest).is_none());
        assert!(logins.log_in(&next).is_some());
    }
}
