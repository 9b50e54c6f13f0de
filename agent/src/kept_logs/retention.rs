//! Decides which kept logs go. This module does no I/O.

use std::{
    collections::{BTreeMap, BinaryHeap},
    path::Path,
};

use crate::executor::local::logs::shelf::{Ending, Kept, Name};

/// These bytes stay on a full disk. They would not help it, and may tell why it is full.
const FLOOR: u64 = 4 << 20;

/// Returns the bytes that may stay, if the disk lacks some.
pub(super) fn space(used: u64, limit: u64, lacking: u64) -> u64 {
    // With some room below the limit, the next sweep is not due at once.
    let allowed = if used > limit { limit / 10 * 9 } else { used };
    allowed.min(used.saturating_sub(lacking).max(FLOOR))
}

/// A part with the bytes that it takes.
pub(super) struct Sized {
    pub part: Kept,
    pub bytes: u64,
}

/// The end of a part.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Delete,
    /// It becomes this gap.
    Gap(Name),
}

/// Returns the parts that go, so that the others have at most `space` bytes. `parts` has the oldest first.
///
/// The service with the most bytes gives up its oldest part, so it cannot push out others. First failures go last.
pub(super) fn plan(parts: &[Sized], space: u64, now: i64) -> Vec<(&Sized, Fate)> {
    let (expired, others): (Vec<_>, Vec<_>) = parts
        .iter()
        .partition(|sized| sized.part.name.expiry <= now);
    let mut fates = Vec::from_iter(expired.into_iter().map(|sized| (sized, Fate::Delete)));
    let mut services = BTreeMap::<&Path, Vec<&Sized>>::new();
    for sized in others {
        services.entry(&sized.part.home).or_default().push(sized);
    }
    let services = Vec::from_iter(services.into_values());
    let mut is_gap = Vec::new();
    let (mut largest, mut total) = (BinaryHeap::new(), 0);
    for (service, parts) in services.iter().enumerate() {
        let ending = |position: &usize| parts[*position].part.name.ending;
        is_gap.push(Vec::from_iter(
            (0..parts.len()).map(|position| ending(&position) == Ending::Gap),
        ));
        // The next one to go is the last.
        let mut order = Vec::from_iter(
            (0..parts.len())
                .rev()
                .filter(|position| ending(position) != Ending::Gap),
        );
        order.sort_by_key(|position| ending(position) != Ending::FirstFailure);
        let bytes: u64 = parts.iter().map(|sized| sized.bytes).sum();
        total += bytes;
        largest.push((bytes, service, order));
    }
    while total > space
        && let Some((bytes, service, mut order)) = largest.pop()
    {
        if let Some(position) = order.pop() {
            let freed = services[service][position].bytes;
            (is_gap[service][position], total) = (true, total - freed);
            largest.push((bytes - freed, service, order));
        }
    }
    for (parts, is_gap) in services.into_iter().zip(is_gap) {
        let marked = Vec::from_iter(parts.into_iter().zip(is_gap));
        for run in marked.chunk_by(|a, b| a.1 == b.1).filter(|run| run[0].1) {
            fates.extend(join(&Vec::from_iter(run.iter().map(|(sized, _)| *sized))));
        }
    }
    fates
}

/// Turns parts that follow each other into one gap.
fn join<'a>(run: &[&'a Sized]) -> Vec<(&'a Sized, Fate)> {
    let Some((first, rest)) = run.split_first() else {
        return Vec::new();
    };
    let mut gap = Name {
        ending: Ending::Gap,
        ..first.part.name.clone()
    };
    for Sized { part, .. } in rest {
        (gap.end, gap.expiry) = (gap.end.max(part.name.end), gap.expiry.max(part.name.expiry));
    }
    let changed = (gap != first.part.name).then_some((*first, Fate::Gap(gap)));
    rest.iter()
        .map(|sized| (*sized, Fate::Delete))
        .chain(changed)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a part of ten bytes: its service and its ending. Returns the plan, with the positions of the parts.
    fn planned(words: &str, space: u64, now: i64) -> String {
        let parts = Vec::from_iter(words.split(' ').zip(0..).map(|(word, first)| {
            let (service, ending) = word.split_once(':').unwrap_or((word, "plain"));
            let name = format!("{first}.{}.{}.{ending}.1.s.t.0", first + 1, first + 100);
            Sized {
                part: Kept {
                    home: service.into(),
                    name: name.parse().unwrap(),
                },
                bytes: if ending == "gap" { 0 } else { 10 },
            }
        }));
        let fates = plan(&parts, space, now)
            .into_iter()
            .map(|(sized, fate)| match fate {
                Fate::Delete => format!("-{}", sized.part.name.first),
                Fate::Gap(gap) => format!("gap {}..{}", gap.first, gap.end),
            });
        Vec::from_iter(fates).join(", ")
    }

    #[test]
    fn old_parts_go_without_a_gap() {
        assert_eq!(planned("a a:gap a", 99, 0), "");
        assert_eq!(planned("a a:gap a", 99, 101), "-0, -1");
    }

    #[test]
    fn a_chatty_service_pushes_out_only_its_own_parts() {
        assert_eq!(planned("quiet loud loud loud loud", 30, 0), "-2, gap 1..3");
    }

    #[test]
    fn a_crash_loop_keeps_its_first_failure_and_its_last() {
        assert_eq!(
            planned("a:first a:failure a:failure a:failure", 20, 0),
            "-2, gap 1..3"
        );
    }

    #[test]
    fn a_gap_grows_and_a_full_disk_takes_everything() {
        assert_eq!(planned("a:gap a a", 10, 0), "-1, gap 0..2");
        assert_eq!(planned("a:first b a", 0, 0), "-2, gap 0..3, gap 1..2");
    }
}
