//! Tracks whether the proxy has loaded the latest routing labels. This module does no I/O.
//!
//! An answer through an outdated route says nothing about the new route, which may have another port or a password.

use std::time::Duration;

use skep_orchestrator::time::Time;

#[derive(Default)]
pub(super) enum Loaded {
    /// The proxy has the latest labels, or does not tell.
    #[default]
    Latest,
    /// Each round from `first` to `last` has found this digest.
    Outdated {
        digest: String,
        first: Time,
        last: Time,
    },
}

impl Loaded {
    /// Notes the digest that a round of checks has `found`. A proxy that keeps loading files is late, but not stuck.
    pub fn record(&mut self, found: Option<&str>, latest: &str, now: Time) {
        match (&mut *self, found.filter(|found| *found != latest)) {
            (_, None) => *self = Self::Latest,
            (Self::Outdated { digest, last, .. }, Some(found)) if digest == found => *last = now,
            (_, Some(found)) => {
                *self = Self::Outdated {
                    digest: found.to_owned(),
                    first: now,
                    last: now,
                };
            }
        }
    }

    pub fn outdated_for(&self) -> Option<Duration> {
        match self {
            Self::Latest => None,
            Self::Outdated { first, last, .. } => Some(last.saturating_since(*first)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_counts_while_the_proxy_keeps_the_same_outdated_labels() {
        let mut loaded = Loaded::default();
        for (seconds, found, latest, expected) in [
            (0, Some("a"), "a", None),
            (10, Some("a"), "b", Some(0)),
            (30, Some("a"), "c", Some(20)),
            (50, Some("b"), "c", Some(0)),
            (70, Some("c"), "c", None),
            (90, Some("c"), "d", Some(0)),
            (110, None, "d", None),
        ] {
            loaded.record(
                found,
                latest,
                Time::default() + Duration::from_secs(seconds),
            );
            assert_eq!(
                loaded.outdated_for(),
                expected.map(Duration::from_secs),
                "{seconds}"
            );
        }
    }
}
