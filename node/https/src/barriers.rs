//! Keeps a barrier after its labels have gone, because Traefik still has the old routers. This module does no I/O.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use skep_model::protection::Barrier;

/// Longer than the 15 seconds after which Traefik reads the labels again.
const RETENTION: Duration = Duration::from_secs(20);

struct Retired {
    barrier: Barrier,
    since: Instant,
}

#[derive(Default)]
pub(crate) struct Barriers {
    current: Vec<Barrier>,
    retired: Vec<Retired>,
}

impl Barriers {
    /// Returns the wanted barriers, and those that were wanted until recently.
    pub fn update(&mut self, wanted: Vec<Barrier>, now: Instant) -> Vec<Barrier> {
        let keys = BTreeSet::from_iter(
            wanted
                .iter()
                .map(|barrier| (&barrier.rule, barrier.priority)),
        );
        self.retired
            .extend(self.current.drain(..).map(|barrier| Retired {
                barrier,
                since: now,
            }));
        self.retired.retain(|Retired { barrier, since }| {
            now < *since + RETENTION && !keys.contains(&(&barrier.rule, barrier.priority))
        });
        self.current = wanted;
        let retired = self.retired.iter().map(|retired| &retired.barrier);
        self.current.iter().chain(retired).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_barrier_outlasts_its_labels_for_a_while() {
        let (mut barriers, start) = (Barriers::default(), Instant::now());
        let barrier = Barrier {
            rule: "Host(`a`)".to_owned(),
            priority: 8,
        };
        for (seconds, wanted, kept) in [(0, 1, 1), (1, 1, 1), (60, 0, 1), (79, 0, 1), (80, 0, 0)] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(
                barriers.update(vec![barrier.clone(); wanted], now).len(),
                kept,
                "{seconds}"
            );
        }
    }
}
