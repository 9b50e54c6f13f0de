//! Remembers the pauses that registries ask for, so that tasks that restart do not prolong a rate limit.

use std::{
    collections::HashMap,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use reqwest::StatusCode;

use crate::Credentials;

/// The pause after a rate limit that does not say how long it lasts.
const USUAL: Duration = Duration::from_secs(5);
const LONGEST: Duration = Duration::from_secs(3600);
/// The largest number of pauses that are remembered.
const MAX_PAUSES: usize = 1024;

/// A registry, a repository and a login. Limits usually belong to an account, so one must not stop the others.
pub(super) type Key = (String, String, Credentials);

#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<HashMap<Key, Instant>>);

impl Pauses {
    pub(super) fn start(&self, key: &Key, pause: Duration, now: Instant) {
        let mut ends = self.0.lock();
        ends.retain(|_, end| *end > now);
        if ends.len() < MAX_PAUSES {
            ends.insert(key.clone(), now + pause);
        }
    }

    pub(super) fn remaining(&self, key: &Key, now: Instant) -> Option<Duration> {
        self.0.lock().get(key)?.checked_duration_since(now)
    }
}

/// Returns the pause that an answer asks for. `retry_after` is the header, with seconds or a date.
pub(super) fn requested(
    status: StatusCode,
    retry_after: &str,
    now: SystemTime,
) -> Option<Duration> {
    let date = httpdate::parse_http_date(retry_after).ok();
    let stated = retry_after.parse().ok().map(Duration::from_secs);
    let stated = stated.or(date.and_then(|date| date.duration_since(now).ok()));
    let pause = match status {
        StatusCode::TOO_MANY_REQUESTS => stated.unwrap_or(USUAL),
        StatusCode::SERVICE_UNAVAILABLE => stated?,
        _ => return None,
    };
    Some(pause.min(LONGEST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_as_long_as_the_registry_says_but_at_most_an_hour() {
        for (status, header, seconds) in [
            (429, "600", Some(600)),
            (429, "Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            (429, "18446744073709551615", Some(3600)),
            (429, "soon", Some(5)),
            (503, "7", Some(7)),
            (503, "", None),
            (404, "7", None),
        ] {
            let pause = requested(status.try_into().unwrap(), header, SystemTime::UNIX_EPOCH);
            assert_eq!(pause, seconds.map(Duration::from_secs), "{status} {header}");
        }
    }

    #[test]
    fn a_pause_ends_and_concerns_one_login() {
        let key = |login| ("a.test".to_owned(), "app".to_owned(), login);
        let (limited, other) = (
            key(Credentials::Anonymous),
            key(Credentials::RegistryToken("t".into())),
        );
        let (pauses, now) = (Pauses::default(), Instant::now());
        pauses.start(&limited, USUAL, now);
        assert_eq!(pauses.remaining(&limited, now), Some(USUAL));
        assert_eq!(pauses.remaining(&other, now), None);
        assert_eq!(pauses.remaining(&limited, now + 2 * USUAL), None);
    }
}
