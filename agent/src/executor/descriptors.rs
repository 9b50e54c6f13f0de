//! Notices that the daemon runs out of file descriptors, while it can still tell the managers.

use std::fs;

use rustix::process::{Resource, getrlimit};
use skep_model::{executor::FEW_DESCRIPTORS, labels::Labels};

/// Whether `used` is too much. Each change of the answer makes the node register again, so it ends with a margin.
fn is_short(used: u64, limit: u64, was_short: bool) -> bool {
    used.saturating_mul(100) / limit.max(1) >= if was_short { 70 } else { 80 }
}

/// A check for [`Conditions`](super::conditions::Conditions).
pub(super) fn check(old: &Labels) -> Labels {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let is_short = |used| is_short(used, limit, !old.is_empty());
    // Counting takes long, and the size of the kernel's table is an upper bound. An error means that none is left.
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let slots = status
        .lines()
        .find_map(|line| line.strip_prefix("FDSize:")?.trim().parse().ok());
    let count = || fs::read_dir("/proc/self/fd").map_or(limit, |open| open.count() as u64);
    let is_reported = slots.is_none_or(is_short) && is_short(count());
    Labels::from_iter(is_reported.then(|| (FEW_DESCRIPTORS.to_owned(), limit.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_begins_at_four_fifths_and_ends_with_a_margin() {
        let verdicts =
            [69, 79, 80].map(|used| [false, true].map(|was_short| is_short(used, 100, was_short)));
        assert_eq!(verdicts, [[false, false], [false, true], [true, true]]);
    }
}
