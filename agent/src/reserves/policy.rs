//! Decides the limits of containers, the order in which the kernel kills them, and whom to blame. This module does no I/O.

use skep_model::{
    reserve::{self, Shortage},
    service::container,
    volume,
};
use skep_proto::v1::{Mount, Task, mount::Type};

/// The kernel adds this share of all memory, in thousandths, to the size of a process. So the largest score always loses.
const MAX_SCORE: i64 = 1000;
/// The lowest score of a task. The processes that serve all tasks are below it.
const MIN_SCORE: i64 = -990;

/// The share of a limit in percent above which a node reports a shortage, and above which it measures more often.
const SHORT: u64 = 90;
const TIGHT: u64 = 70;

/// An amount of memory and processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    /// In bytes, without the caches that the kernel can drop.
    pub memory: u64,
    /// Threads count too.
    pub processes: u64,
}

impl Amount {
    /// Returns the part of a server that its containers may use together.
    pub fn without_reserve(self) -> Self {
        Self {
            memory: self.memory - reserve::memory(self.memory),
            processes: self.processes - reserve::processes(self.processes),
        }
    }
}

/// The settings of a task that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    /// In bytes.
    reservation: u64,
    has_data: bool,
    has_own_score: bool,
    has_own_process_limit: bool,
}

impl Demand {
    pub fn of(task: &Task) -> Self {
        let spec = container(task.spec());
        let resources = task.spec().resources.as_ref();
        let reservations = resources.and_then(|resources| resources.reservations.as_ref());
        Self {
            reservation: reservations
                .map_or(0, |reserved| reserved.memory_bytes.max(0).unsigned_abs()),
            has_data: volume::local(task.spec()).any(|(mount, _)| !mount.readonly),
            has_own_score: spec.is_some_and(|spec| spec.oom_score_adj != 0),
            has_own_process_limit: spec.is_some_and(|spec| spec.pids_limit != 0),
        }
    }

    /// Returns the `oom_score_adj` of a task that uses this much memory, unless its service sets one.
    ///
    /// The kernel first kills the tasks without data that exceed their reservation. It ranks the others by their excess,
    /// so those within their reservation come last.
    pub fn score(self, memory: u64, capacity: Amount) -> Option<i64> {
        let is_within = self.reservation > 0 && memory <= self.reservation;
        let share = self
            .reservation
            .saturating_mul(MAX_SCORE.unsigned_abs())
            .div_ceil(capacity.memory.max(1));
        let score = match is_within || self.has_data {
            true => -share.min(MIN_SCORE.unsigned_abs()).cast_signed(),
            false => MAX_SCORE,
        };
        (!self.has_own_score).then_some(score)
    }

    /// Returns the limit of processes, unless the service sets one. A fork bomb leaves half to the other tasks.
    pub fn process_limit(self, capacity: Amount) -> Option<u64> {
        (!self.has_own_process_limit).then_some(capacity.processes / 2)
    }
}

/// Limits each tmpfs that has no size. The kernel does not count its files when it chooses the process to kill.
pub(super) fn bound_tmpfs(mounts: &mut [Mount], capacity: Amount) {
    for mount in mounts
        .iter_mut()
        .filter(|mount| mount.r#type() == Type::Tmpfs)
    {
        let options = mount.tmpfs_options.get_or_insert_default();
        if options.size_bytes == 0 && !options.options.contains("size") {
            options.size_bytes = (capacity.memory / 3).cast_signed();
        }
    }
}

/// A running container.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample<'a> {
    pub service: &'a str,
    pub demand: Demand,
    pub used: Amount,
}

/// Whether the containers use so much memory that their scores must follow closely.
pub(super) fn is_tight(samples: &[Sample<'_>], capacity: Amount) -> bool {
    total_memory(samples) > capacity.memory / 100 * TIGHT
}

/// Whether the stateless containers could all run twice. `available` is the memory that the kernel can still give out.
pub(super) fn has_headroom(samples: &[Sample<'_>], capacity: Amount, available: u64) -> bool {
    let stateless = samples.iter().filter(|sample| !sample.demand.has_data);
    let needed: u64 = stateless.map(|sample| sample.used.memory).sum();
    needed <= available.min(capacity.memory.saturating_sub(total_memory(samples)))
}

pub(super) fn total_memory(samples: &[Sample<'_>]) -> u64 {
    samples.iter().map(|sample| sample.used.memory).sum()
}

/// Returns the service that uses up the memory, and the one that uses up the processes.
pub(super) fn culprits<'a>(
    samples: &[Sample<'a>],
    capacity: Amount,
) -> impl Iterator<Item = (Shortage, &'a str)> {
    let excess =
        |sample: &&Sample<'_>| sample.used.memory.saturating_sub(sample.demand.reservation);
    let is_short = total_memory(samples) > capacity.memory / 100 * SHORT;
    let memory = samples
        .iter()
        .filter(|sample| is_short && excess(sample) > 0)
        .max_by_key(excess);
    let processes = samples.iter().find(|sample| {
        let limit = sample.demand.process_limit(capacity);
        limit.is_some_and(|limit| sample.used.processes * 100 > limit * SHORT)
    });
    let found = [(Shortage::Memory, memory), (Shortage::Processes, processes)];
    found
        .map(|(shortage, sample)| Some((shortage, sample?.service)))
        .into_iter()
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: Amount = Amount {
        memory: 1000,
        processes: 600,
    };

    fn sample(service: &str, reservation: u64, has_data: bool, memory: u64) -> Sample<'_> {
        Sample {
            service,
            demand: Demand {
                reservation,
                has_data,
                ..Demand::default()
            },
            used: Amount {
                memory,
                processes: 1,
            },
        }
    }

    #[test]
    fn tasks_within_their_reservation_are_killed_last_and_those_with_data_before_them() {
        let mut samples = [
            sample("database within", 500, true, 450),
            sample("cache within", 100, false, 90),
            sample("database without", 0, true, 300),
            sample("web beyond", 10, false, 20),
            sample("leak", 0, false, 140),
        ];
        // This is the kernel's formula, for a capacity of 1000.
        samples.sort_by_key(|sample| {
            let score = sample.demand.score(sample.used.memory, CAPACITY).unwrap();
            -(sample.used.memory.cast_signed() + score)
        });
        assert_eq!(
            samples.map(|sample| sample.service),
            [
                "leak",
                "web beyond",
                "database without",
                "cache within",
                "database within"
            ]
        );
    }

    #[test]
    fn only_a_tmpfs_without_a_size_gets_one() {
        let mut mounts =
            [(Type::Tmpfs, 0), (Type::Tmpfs, 900), (Type::Volume, 0)].map(|(kind, size)| {
                let mut mount = Mount::default();
                mount.set_type(kind);
                mount.tmpfs_options.get_or_insert_default().size_bytes = size;
                mount
            });
        bound_tmpfs(&mut mounts, CAPACITY);
        assert_eq!(
            mounts.map(|mount| mount.tmpfs_options.unwrap().size_bytes),
            [333, 900, 0]
        );
    }

    #[test]
    fn the_settings_of_a_service_stay() {
        let own = Demand {
            has_own_score: true,
            has_own_process_limit: true,
            ..Demand::default()
        };
        assert_eq!(
            (own.score(0, CAPACITY), own.process_limit(CAPACITY)),
            (None, None)
        );
        assert_eq!(
            sample("all", u64::MAX, true, 0).demand.score(0, CAPACITY),
            Some(MIN_SCORE)
        );
    }

    #[test]
    fn headroom_is_memory_for_a_second_copy_of_each_stateless_task() {
        let samples = |app| [sample("db", 0, true, 600), sample("app", 0, false, app)];
        assert!(has_headroom(&samples(200), CAPACITY, 200));
        assert!(!has_headroom(&samples(201), CAPACITY, 1000));
        assert!(
            !has_headroom(&samples(200), CAPACITY, 199),
            "programs outside of containers use memory too"
        );
    }

    #[test]
    fn the_culprit_is_the_task_with_the_largest_excess() {
        let found = |samples: &[Sample<'static>]| Vec::from_iter(culprits(samples, CAPACITY));
        let database = sample("db", 700, true, 650);
        assert_eq!(found(&[database, sample("app", 0, false, 200)]), []);
        assert_eq!(
            found(&[database, sample("app", 0, false, 300)]),
            [(Shortage::Memory, "app")]
        );
        assert_eq!(found(&[database, sample("app", 300, false, 300)]), []);
        let mut forking = sample("app", 0, false, 1);
        forking.used.processes = 299;
        assert_eq!(found(&[database, forking]), [(Shortage::Processes, "app")]);
    }
}
