//! Chooses how hard a push compresses: as hard as the link leaves time for.

use std::time::Duration;

/// A level of zstd. Each takes about a third of the time of the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Level {
    Fastest,
    Medium,
    /// A push begins with this one, because a wrong guess costs most on a slow link.
    #[default]
    Smallest,
}

impl Level {
    pub(super) fn number(self) -> i32 {
        match self {
            Self::Fastest => 1,
            Self::Medium => 3,
            Self::Smallest => 9,
        }
    }

    /// Returns the level for the next frame. The last one has kept the compressor `busy`, and has `waited` for the link.
    pub(super) fn after(self, busy: Duration, waited: Duration) -> Self {
        let (faster, smaller) = match self {
            Self::Fastest => (Self::Fastest, Self::Medium),
            Self::Medium => (Self::Fastest, Self::Smallest),
            Self::Smallest => (Self::Medium, Self::Smallest),
        };
        if waited < busy / 10 {
            faster
        } else if waited > busy * 2 {
            smaller
        } else {
            self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_falls_while_the_link_waits_and_rises_while_the_compressor_does() {
        use Level::{Fastest, Medium, Smallest};
        let after = |waited| {
            let (busy, waited) = (Duration::from_secs(1), Duration::from_millis(waited));
            [Fastest, Medium, Smallest].map(|level| level.after(busy, waited))
        };
        assert_eq!(after(50), [Fastest, Fastest, Medium]);
        assert_eq!(after(1000), [Fastest, Medium, Smallest]);
        assert_eq!(after(3000), [Medium, Smallest, Smallest]);
    }
}
