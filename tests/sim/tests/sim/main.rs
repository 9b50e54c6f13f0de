//! Tests of the simulator: seeds repeat, clusters keep all rules, and injected faults are found.

mod data;

use skep_sim::{Mutation, Options, Summary};

/// The number of seeds in which each injected fault must be found.
const MAX_SEEDS: u64 = 1000;

#[test]
fn whole_clusters_keep_all_rules() {
    let mut total = Summary::default();
    // These seeds include all events that are checked below. In the last one, the disk of a leader stalls.
    for seed in (41..=70).chain([133]) {
        match skep_sim::run(seed, Options::default()) {
            Ok(summary) => total.add(&summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    assert!(total.keys > 0, "no key was changed: {total}");
    assert!(
        total.stalled > 0,
        "no stalled leader has transferred leadership: {total}"
    );
    assert!(
        total.stops[1] > 0,
        "no leader has transferred leadership before its stop: {total}"
    );
}

fn with_services() -> Options {
    Options {
        services: true,
        ..Options::default()
    }
}

#[test]
fn services_run_as_requested_after_all_faults() {
    let mut total = Summary::default();
    for seed in 1000..1015 {
        match skep_sim::run(seed, with_services()) {
            Ok(summary) => total.add(&summary),
            Err(failure) => panic!("{failure}"),
        }
    }
    // All results of updates occur.
    assert!(total.updates.iter().all(|count| *count > 0), "{total}");
}

#[test]
fn a_seed_with_services_always_gives_the_same_run() {
    let run = || skep_sim::run(100, with_services()).unwrap().trace;
    assert_eq!(run(), run());
}

/// Each rule about services can fail: a wrong decision breaks it.
#[test]
#[ignore = "tests only the simulator; the part `simulation` of CI includes it"]
fn wrong_decisions_about_services_are_found() {
    let end = "after all faults, services run as requested";
    // Some wrong decisions are rarely possible. To save time, the search starts at a seed that triggers them.
    let decisions = [
        (
            Mutation::ForgetCanary,
            1,
            "an update stops no more tasks at a time than its parallelism",
        ),
        (Mutation::NeverComplete, 8, end),
        (Mutation::IgnoreDrain, 3, end),
        (
            Mutation::DrainAtOnce,
            30,
            "a drain stops no more tasks at a time than the parallelism",
        ),
        (Mutation::StartEarly, 10, "a slot has one running task"),
        (
            Mutation::StopEarly,
            1,
            "start-first stops a task after the next one runs",
        ),
        (
            Mutation::HurryRestart,
            1,
            "a failed task restarts after its delay",
        ),
        (
            Mutation::RestartForever,
            3,
            "a task restarts no more often than its policy allows",
        ),
        (
            Mutation::IgnoreAvailability,
            1,
            "a new task gets a node that can take it",
        ),
        (
            Mutation::Overcommit,
            4,
            "reservations never exceed the node",
        ),
        (
            Mutation::SharePort,
            1,
            "a port of a node belongs to one task",
        ),
        (
            Mutation::SharePublishedPort,
            1,
            "a published port belongs to one service",
        ),
        (
            Mutation::ShareAddress,
            1,
            "an address belongs to one object",
        ),
        (
            Mutation::Revive,
            1,
            "the desired state of a task never goes back",
        ),
        (
            Mutation::DeleteEarly,
            1,
            "a task is deleted after it has stopped",
        ),
        (Mutation::KeepHistory, 1, end),
        (
            Mutation::CrowdJob,
            1,
            "a job runs no more tasks at a time than requested",
        ),
        (
            Mutation::RepeatJob,
            7,
            "a job repeats no task that has succeeded",
        ),
        (
            Mutation::SplitGroups,
            231,
            "a job runs no more tasks at a time than requested",
        ),
        (
            Mutation::LoseStatus,
            1,
            "an update has a status before it replaces a task",
        ),
        (
            Mutation::KeepSurplus,
            72,
            "a service has no more tasks than its replicas and its parallelism",
        ),
    ];
    std::thread::scope(|scope| {
        for (mutation, first, rule) in decisions {
            let options = Options {
                mutation: Some(mutation),
                ..Options::default()
            };
            // A wrong decision can break other rules, too.
            let breaks = move |seed| skep_sim::run(seed, options).is_err_and(|it| it.rule == rule);
            scope.spawn(move || {
                assert!((first..first + MAX_SEEDS).any(breaks), "{mutation}: {rule}")
            });
        }
    });
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in 100..103 {
        let run = || skep_sim::run(seed, Options::default()).unwrap().trace;
        assert_eq!(run(), run(), "seed {seed}");
    }
    let trace = |seed| skep_sim::run(seed, Options::default()).unwrap().trace;
    assert_ne!(trace(100), trace(101));
}

/// Runs seeds with an injected fault until a rule is broken. Returns the rule.
fn find(mutation: Mutation) -> String {
    find_from(1, mutation)
}

fn find_from(first: u64, mutation: Mutation) -> String {
    let options = Options {
        mutation: Some(mutation),
        ..Options::default()
    };
    (first..first + MAX_SEEDS)
        .find_map(|seed| skep_sim::run(seed, options).err())
        .unwrap_or_else(|| panic!("{mutation} is not found within {MAX_SEEDS} seeds"))
        .rule
}

#[test]
fn a_disk_that_lies_is_found() {
    find(Mutation::SkipSync);
}

#[test]
fn a_write_that_is_acknowledged_early_is_found() {
    assert_eq!(
        find(Mutation::AcknowledgeEarly),
        "acknowledged writes are committed"
    );
}

#[test]
fn a_version_that_comes_back_is_found() {
    assert_eq!(
        find(Mutation::ReuseVersion),
        "versions grow and never repeat"
    );
}

#[test]
fn a_change_that_gets_lost_is_found() {
    find(Mutation::DropChange);
}

#[test]
fn a_second_vote_in_a_term_is_found() {
    // Most seeds do not show this fault. This one does; if it no longer does, the search only takes longer.
    find_from(235, Mutation::VoteTwice);
}

#[test]
#[ignore = "tests only the simulator; the part `simulation` of CI includes it"]
fn a_stale_read_is_found() {
    assert_eq!(
        find_from(52, Mutation::StaleRead),
        "acknowledged operations are linearizable"
    );
}

#[test]
fn entries_that_outlive_their_key_are_found() {
    assert_eq!(
        find(Mutation::KeepDropped),
        "a member starts again from its log"
    );
}

/// False reports that the leader has exited must not cause a healthy leader to be replaced.
#[test]
fn wrong_reports_on_flaky_links_cost_few_elections() {
    let run = |without_end_reports| {
        let options = Options {
            flaky_links: true,
            without_end_reports,
            ..Options::default()
        };
        let mut total = Summary::default();
        // These seeds caused 45 leader changes when members still accepted more than one such report per term.
        for seed in [59, 111, 113, 132, 147] {
            match skep_sim::run(seed, options) {
                Ok(summary) => total.add(&summary),
                Err(failure) => panic!("{failure}"),
            }
        }
        total
    };
    let (with, without) = (run(false), run(true));
    assert!(with.wrong_ends > 500 && without.wrong_ends == 0);
    assert!(
        with.leaders <= 2 * without.leaders,
        "with reports: {with}; without: {without}"
    );
}

fn with_volumes(mutation: Option<Mutation>) -> Options {
    Options {
        volumes: true,
        mutation,
        ..Options::default()
    }
}

#[test]
fn databases_keep_their_data_and_have_one_writer() {
    let mut total = Summary::default();
    for seed in 1..9 {
        total.add(
            &skep_sim::run(seed, with_volumes(None)).unwrap_or_else(|failure| panic!("{failure}")),
        );
    }
    assert!(total.changes > 8, "{total}");
}

#[test]
#[ignore = "tests only the simulator; the part `simulation` of CI includes it"]
fn wrong_decisions_about_volumes_are_found() {
    for (mutation, rule) in [
        (Mutation::OverlapWriters, "a volume has one writer"),
        (
            Mutation::ForgetDirectory,
            "a task has all acknowledged data",
        ),
        (Mutation::AdmitWriter, "a volume has one writer"),
    ] {
        let mut failures =
            (1..30).filter_map(|seed| skep_sim::run(seed, with_volumes(Some(mutation))).err());
        assert!(failures.any(|it| it.rule == rule), "{mutation}");
    }
}

fn with_schedules(mutation: Option<Mutation>) -> Options {
    Options {
        schedules: true,
        mutation,
        ..Options::default()
    }
}

#[test]
fn no_scheduled_run_is_doubled_or_dropped_when_leaders_and_clocks_change() {
    let mut total = Summary::default();
    let run = |seed| skep_sim::run(seed, with_schedules(None)).unwrap_or_else(|it| panic!("{it}"));
    // In the last seed, a task ends before it may start, while a run waits.
    (1..11)
        .chain([4_430_030])
        .for_each(|seed| total.add(&run(seed)));
    assert!(
        total.leaders > 20 && total.runs.iter().all(|it| *it > 10),
        "{total}"
    );
    assert_eq!(run(1).trace, run(1).trace);
}

#[test]
#[ignore = "tests only the simulator; the part `simulation` of CI includes it"]
fn wrong_decisions_about_schedules_are_found() {
    for (mutation, rule) in [
        (
            Mutation::SplitGroups,
            "a scheduled time has one run at most",
        ),
        (
            Mutation::DropRun,
            "a scheduled time has a run unless a rule excuses it",
        ),
        (
            Mutation::IgnoreSummerTime,
            "a job runs at the times of its schedule",
        ),
    ] {
        let mut failures = (1..MAX_SEEDS)
            .filter_map(|seed| skep_sim::run(seed, with_schedules(Some(mutation))).err());
        assert!(failures.any(|it| it.rule == rule), "{mutation}");
    }
}
