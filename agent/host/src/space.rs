//! Measures the free space of disks.

use std::path::Path;

use rustix::fs::statvfs;

const MIB: u64 = 1 << 20;
/// The number of files that a disk must be able to create.
const MIN_FILES: u64 = 1000;

/// The free space of a disk.
#[derive(Clone, Copy, Debug)]
pub struct Room {
    /// The size of the disk.
    pub total_bytes: u64,
    /// The space that users other than root can take.
    pub free_bytes: u64,
    /// `None` if the file system has no limit.
    free_files: Option<u64>,
    total_files: u64,
}

impl Room {
    /// Measures the disk of a directory.
    pub fn of(dir: &Path) -> Option<Self> {
        let disk = statvfs(dir).ok()?;
        Some(Self {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            free_files: (disk.f_files > 0).then_some(disk.f_favail),
            total_files: disk.f_files,
        })
    }

    /// Returns the free bytes that tasks need.
    fn needed(self) -> u64 {
        let least = (64 * MIB).min(self.total_bytes / 10);
        (self.total_bytes / 50).clamp(least, 2048 * MIB)
    }

    /// Whether deleting this many bytes or files would take a low disk well above being full.
    pub fn is_relieved_by(self, bytes: u64, files: u64) -> bool {
        let lacks_files = self
            .free_files
            .is_some_and(|free| free < self.total_files / 10);
        self.free_bytes < self.total_bytes / 10 && bytes >= 2 * self.needed()
            || lacks_files && files >= (self.total_files / 25).max(2 * MIN_FILES)
    }

    /// Whether less than a tenth of its bytes or files is left. That ends with a margin, too.
    pub fn is_low(self, was_low: bool) -> bool {
        let is_below = |free: u64, total: u64| free < total / 100 * if was_low { 12 } else { 10 };
        is_below(self.free_bytes, self.total_bytes)
            || self
                .free_files
                .is_some_and(|free| is_below(free, self.total_files))
    }

    /// Whether new tasks are likely to fail. A disk that `was_full` needs more room, because each change of the answer
    /// makes the node register again.
    pub fn is_full(self, was_full: bool) -> bool {
        let is_below = |free, needed: u64| free < needed + if was_full { needed / 2 } else { 0 };
        is_below(self.free_bytes, self.needed())
            || self
                .free_files
                .is_some_and(|free| is_below(free, MIN_FILES))
    }
}

/// Returns the bytes that must become free on the disk of a directory, so that it is well above being full.
pub fn lacking(dir: &Path) -> u64 {
    Room::of(dir).map_or(0, |room| {
        (2 * room.needed()).saturating_sub(room.free_bytes)
    })
}

/// Returns the bytes that a copy may take from the disk of a directory, so that it does not count as full.
pub fn spare(dir: &Path) -> u64 {
    let room = Room::of(dir).filter(|room| !room.is_full(true));
    room.map_or(0, |room| room.free_bytes - room.needed() / 2 * 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_low_with_less_than_a_tenth_of_its_bytes_or_files() {
        for (free_bytes, free_files, expected) in [
            (99, None, [true, true]),
            (110, None, [false, true]),
            (120, Some(120), [false, false]),
            (900, Some(99), [true, true]),
        ] {
            let room = Room {
                total_bytes: 1000,
                free_bytes,
                free_files,
                total_files: 1000,
            };
            assert_eq!(
                [false, true].map(|was_low| room.is_low(was_low)),
                expected,
                "{room:?}"
            );
        }
    }

    #[test]
    fn a_disk_is_full_without_room_or_files_and_recovers_with_a_margin() {
        for (total, free, free_files, becomes_full, stays_full) in [
            (50_000, 999, None, true, true),
            (50_000, 1200, None, false, true),
            (50_000, 1500, None, false, false),
            (4_000_000, 4000, None, false, false),
            (1000, 60, None, true, true),
            (100, 20, None, false, false),
            (50_000, 40_000, Some(10), true, true),
        ] {
            let room = Room {
                total_bytes: total * MIB,
                free_bytes: free * MIB,
                free_files,
                total_files: 0,
            };
            assert_eq!(
                [false, true].map(|was_full| room.is_full(was_full)),
                [becomes_full, stays_full],
                "{room:?}"
            );
        }
    }
}
