//! Jobs on a schedule.

use skep_model::{labels::STACK, resource};
use skep_proto::{
    Timestamp,
    skep::{ScheduleRecord, job_run::State, skipped_run::Reason},
    v1::{GlobalJob, JobStatus, ReplicatedJob, Resource, ServiceSpec, service_spec::Mode},
};
use skep_store::Tx;

use super::*;
use crate::{
    restored,
    schedules::{self, Schedules},
    world::{container, service_of},
};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The time of a new world is 1000. So the first times of this schedule are 1200, 1800 and 2400.
pub(super) const SCHEDULE: (&str, &str) = ("skep.schedule", "*/10 * * * *");

pub(super) fn tasks(total_completions: u64) -> Mode {
    Mode::ReplicatedJob(ReplicatedJob {
        max_concurrent: 1,
        total_completions,
    })
}

pub(super) fn job(mode: Mode, labels: &[(&str, &str)]) -> Service {
    let mut service = service_of(mode);
    service.job_status = Some(JobStatus::default());
    label(service.spec_mut(), labels);
    service
}

pub(super) fn label(spec: &mut ServiceSpec, labels: &[(&str, &str)]) {
    let labels = labels.iter().map(|it| (it.0.to_owned(), it.1.to_owned()));
    spec.annotations_mut().labels.extend(labels);
}

pub(super) fn elect(world: &mut World) {
    world.change_leader();
    world.add_reconciler(Box::new(Schedules::default()));
}

pub(super) fn cluster(service: Service) -> World {
    let mut world = World::with_nodes(2);
    let now = world.now();
    let create = |tx: &mut Tx| schedules::store(tx, service, false, now, Tx::create);
    world.update(create).unwrap();
    elect(&mut world);
    world
}

/// Changes the spec in the same way as the control API.
pub(super) fn deploy(world: &mut World, change: impl FnOnce(&mut ServiceSpec)) {
    let (mut service, now) = (Service::clone(&world.service()), world.now());
    service.spec_version = service.meta().version;
    change(service.spec_mut());
    let update = |tx: &mut Tx| schedules::store(tx, service, false, now, Tx::update);
    world.update(update).unwrap();
}

fn record(world: &World) -> ScheduleRecord {
    resource::read(world.snapshot().all::<Resource>().next().unwrap()).unwrap()
}

/// Returns the scheduled time and the state of each run.
fn runs(world: &World) -> Vec<(i64, State)> {
    let runs = record(world).runs.into_iter();
    runs.map(|run| (run.scheduled_at.unwrap_or_default().seconds, run.state()))
        .collect()
}

fn skipped(world: &World) -> Option<(i64, Reason)> {
    let skipped = record(world).skipped?;
    Some((skipped.scheduled_at?.seconds, skipped.reason()))
}

pub(super) fn until(world: &mut World, seconds: i64) {
    let end = crate::time::Time::from(Timestamp { seconds, nanos: 0 });
    world.pass(end.saturating_since(world.now()));
}

/// Returns a cluster whose first run has begun at 1200. It lasts until the nodes get the label `ready`.
fn with_long_run(labels: &[(&str, &str)]) -> World {
    let mut service = job(tasks(1), &[&[SCHEDULE], labels].concat());
    service.spec_mut().task_mut().placement = Some(Placement {
        constraints: vec!["node.labels.ready==yes".to_owned()],
        ..Placement::default()
    });
    let mut world = cluster(service);
    until(&mut world, 1201);
    world
}

fn end_long_run(world: &mut World) {
    world.change::<Node>("n0", |node| {
        let labels = &mut node.spec_mut().annotations_mut().labels;
        labels.insert("ready".to_owned(), "yes".to_owned());
    });
    world.pass(SECOND);
}

#[test]
fn each_time_gets_one_run_and_a_deploy_gets_none() {
    let mut world = cluster(job(tasks(2), &[SCHEDULE]));
    until(&mut world, 1199);
    assert_eq!((world.tasks().len(), runs(&world)), (0, vec![]));
    until(&mut world, 1201);
    deploy(&mut world, |spec| {
        spec.mode = Some(tasks(3));
        spec.task_mut().runtime = Some(container("v2"));
    });
    until(&mut world, 1799);
    assert_eq!(world.tasks().len(), 2);
    until(&mut world, 1801);
    assert_eq!(runs(&world), [1200, 1800].map(|at| (at, State::Succeeded)));
    let tasks = world.tasks();
    assert_eq!(tasks.iter().filter(|it| image(it) == "v2").count(), 3);
}

#[test]
fn a_deploy_keeps_the_running_task_and_a_time_that_has_come() {
    let mut world = cluster(job(tasks(1), &[SCHEDULE]));
    world.advance(201 * SECOND);
    deploy(&mut world, |it| label(it, &[(SCHEDULE.0, "@daily")]));
    world.until(|world| world.running().len() == 1);
    deploy(&mut world, |it| {
        it.task_mut().runtime = Some(container("v2"))
    });
    world.plan_only();
    world.pass(60 * MINUTE);
    assert_eq!(runs(&world), [(1200, State::Succeeded)]);
    assert_eq!(
        world.states(),
        [(0, TaskState::Complete, TaskState::Complete)]
    );
}

#[test]
fn a_leader_whose_clock_is_behind_repeats_no_run() {
    let mut world = cluster(job(tasks(1), &[SCHEDULE]));
    until(&mut world, 1201);
    world.set_back(MINUTE);
    elect(&mut world);
    deploy(&mut world, |it| label(it, &[(SCHEDULE.0, "*/20 * * * *")]));
    until(&mut world, 2401);
    assert_eq!(runs(&world), [1200, 2400].map(|at| (at, State::Succeeded)));
}

/// Returns a cluster whose leader has had its clock ahead for ten seconds, from the time 1010 on.
fn after_a_leap(schedule: &str, leap: Duration) -> World {
    let mut world = cluster(job(tasks(1), &[(SCHEDULE.0, schedule)]));
    until(&mut world, 1010);
    world.advance(leap);
    world.pass(10 * SECOND);
    world.set_back(leap);
    world
}

#[test]
fn runs_go_on_after_a_clock_was_ahead() {
    for (schedule, leap, time) in [
        ("@every 3s", DAY, 1048),
        ("@every 3s", 2 * MINUTE, 1048),
        ("* * * * *", 10 * MINUTE, 1080),
        ("*/10 * * * *", 365 * DAY, 1200),
        ("30 2 * * *", DAY, 9000),
        ("30 2 * * *", 3 * 60 * MINUTE, 9000),
    ] {
        let mut world = after_a_leap(schedule, leap);
        elect(&mut world);
        until(&mut world, time + 1);
        let last = record(&world).runs.pop().unwrap();
        assert_eq!(
            (last.started_at.unwrap().seconds, last.state()),
            (time, State::Succeeded),
            "{schedule} {leap:?}"
        );
    }
}

#[test]
fn the_next_timer_of_the_same_leader_finds_the_corrected_clock() {
    let world = after_a_leap("@every 3s", DAY);
    let (snapshot, mut schedules) = (world.snapshot(), Schedules::default());
    let mut plan = |trigger, now| {
        schedules.plan(&View {
            snapshot: &snapshot,
            trigger: &trigger,
            now,
        })
    };
    assert_eq!(plan(Trigger::Resync, world.now() + DAY).writes, []);
    let corrected = plan(Trigger::Timer, world.now());
    assert_eq!(corrected.writes.len(), 1);
    assert!(corrected.wake_at.unwrap() <= world.now() + 3 * SECOND);
}

#[test]
fn a_schedule_that_was_set_while_the_clock_was_ahead_begins_now() {
    let mut world = cluster(job(tasks(1), &[SCHEDULE]));
    world.advance(DAY / 2);
    deploy(&mut world, |spec| label(spec, &[(SCHEDULE.0, "@hourly")]));
    world.pass(SECOND);
    world.set_back(DAY / 2);
    elect(&mut world);
    until(&mut world, 3601);
    assert_eq!(runs(&world).pop(), Some((3600, State::Succeeded)));
}

#[test]
fn a_clock_that_was_behind_for_a_moment_repeats_no_run() {
    let mut world = cluster(job(tasks(1), &[(SCHEDULE.0, "30 2 * * *")]));
    until(&mut world, 20_000);
    world.set_back(5 * 60 * MINUTE);
    elect(&mut world);
    world.pass(10 * SECOND);
    world.advance(5 * 60 * MINUTE);
    until(&mut world, 95_401);
    assert_eq!(
        runs(&world),
        [9000, 95_400].map(|at| (at, State::Succeeded))
    );
}

#[test]
fn an_overlapping_run_is_skipped_queued_or_replaces_the_last_one() {
    let done = |at| (at, State::Succeeded);
    let replaced = |at| (at, State::Replaced);
    for (rule, expected, skip) in [
        ("forbid", vec![done(1200)], Some((2400, Reason::Overlap))),
        ("queue", vec![done(1200), done(1800)], None),
        (
            "replace",
            vec![replaced(1200), replaced(1800), done(2400)],
            None,
        ),
    ] {
        let mut world = with_long_run(&[("skep.schedule.concurrency", rule)]);
        until(&mut world, 2500);
        elect(&mut world);
        end_long_run(&mut world);
        assert_eq!((runs(&world), skipped(&world)), (expected, skip), "{rule}");
    }
}

#[test]
fn missed_times_get_one_run_or_none() {
    for (rule, outage, expected, skip) in [
        ("one", 2600, vec![3600], None),
        ("one", 2000, vec![3000], None),
        ("one", 1600, vec![1200], None),
        ("skip", 1600, vec![], Some((1200, Reason::Missed))),
        ("skip", 1460, vec![2400], Some((1200, Reason::Missed))),
        ("skip", 260, vec![1200], None),
    ] {
        let mut world = cluster(job(tasks(1), &[SCHEDULE, ("skep.schedule.missed", rule)]));
        world.advance(outage * SECOND);
        elect(&mut world);
        world.pass(SECOND);
        let times = Vec::from_iter(runs(&world).into_iter().map(|run| run.0));
        assert_eq!(
            (times, skipped(&world)),
            (expected, skip),
            "{rule} {outage}"
        );
    }
}

#[test]
fn a_missed_run_waits_for_a_run_from_before_the_outage() {
    let mut world = with_long_run(&[]);
    world.advance(15 * MINUTE);
    elect(&mut world);
    world.pass(SECOND);
    end_long_run(&mut world);
    assert_eq!(runs(&world), [1200, 1800].map(|at| (at, State::Succeeded)));
}

#[test]
fn a_corrected_spec_ends_a_run_that_waits_or_keeps_failing() {
    let mut world = with_long_run(&[]);
    world
        .agents
        .broken
        .insert("v1".to_owned(), TaskState::Rejected);
    deploy(&mut world, |spec| spec.task_mut().placement = None);
    world.pass(MINUTE);
    assert_eq!(runs(&world), [(1200, State::Running)]);
    assert_eq!(record(&world).runs[0].error, "a task has failed");
    deploy(&mut world, |it| {
        it.task_mut().runtime = Some(container("v2"))
    });
    world.pass(2 * MINUTE);
    assert_eq!(runs(&world), [(1200, State::Succeeded)]);
}

#[test]
fn a_run_fails_when_its_attempts_are_used_up_and_the_next_one_has_new_ones() {
    let mut service = job(tasks(1), &[SCHEDULE]);
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::OnFailure.into(),
        max_attempts: 1,
        ..RestartPolicy::default()
    });
    let mut world = cluster(service);
    world.agents.crashes.insert("v1".to_owned(), Duration::ZERO);
    until(&mut world, 1900);
    assert_eq!(runs(&world), [1200, 1800].map(|at| (at, State::Failed)));
    let tasks = world.tasks();
    let of_second = tasks
        .iter()
        .filter(|it| it.job_iteration.unwrap().index == 2);
    assert_eq!(of_second.count(), 2);
}

#[test]
fn a_global_run_waits_for_the_nodes_of_a_new_leader_but_not_for_later_ones() {
    let mut world = cluster(job(Mode::GlobalJob(GlobalJob {}), &[SCHEDULE]));
    world.node_state("n0", node_status::State::Unknown);
    world.node_state("n1", node_status::State::Down);
    until(&mut world, 1210);
    world.node_state("n0", node_status::State::Ready);
    world.pass(SECOND);
    world.node_state("n1", node_status::State::Ready);
    world.pass(SECOND);
    assert_eq!(runs(&world), [(1200, State::Succeeded)]);
    assert_eq!(world.tasks().len(), 1);
}

#[test]
fn a_job_with_an_invalid_schedule_does_not_run_until_that_is_corrected() {
    let mut world = cluster(job(tasks(1), &[(SCHEDULE.0, "0 3 mon * *")]));
    until(&mut world, 1100);
    assert_eq!(world.tasks().len(), 0);
    deploy(&mut world, |spec| label(spec, &[SCHEDULE]));
    until(&mut world, 1201);
    assert_eq!(runs(&world), [(1200, State::Succeeded)]);
}

#[test]
fn a_job_that_gets_a_schedule_while_it_runs_completes_all_its_tasks() {
    let mut world = cluster(job(tasks(3), &[]));
    world.until(|world| world.running().len() == 1);
    deploy(&mut world, |spec| label(spec, &[SCHEDULE]));
    world.pass(SECOND);
    assert_eq!(
        (world.tasks().len(), runs(&world)),
        (3, vec![(0, State::Succeeded)])
    );
}

#[test]
fn a_job_that_docker_has_stored_gets_a_record_for_its_team_until_it_is_removed() {
    let mut world = World::with_nodes(1);
    world.create(job(tasks(1), &[SCHEDULE, (STACK, "shop")]));
    world.advance(5 * MINUTE);
    elect(&mut world);
    until(&mut world, 1801);
    assert_eq!(runs(&world), [(1800, State::Succeeded)]);
    let snapshot = world.snapshot();
    let stored = snapshot.all::<Resource>().next().unwrap();
    assert_eq!(stored.annotations().labels[STACK], "shop");
    world.remove::<Service>(SERVICE);
    world.rest();
    assert_eq!(world.snapshot().count::<Resource>(), 0);
}

#[test]
fn a_restored_cluster_does_not_repeat_the_runs_after_its_backup() {
    let mut world = cluster(job(tasks(1), &[SCHEDULE]));
    world.advance(15 * MINUTE);
    let plan = restored::resume(&world.snapshot(), &Default::default(), world.now()).unwrap();
    world
        .update(|tx| Write::Group(plan.writes).apply(tx))
        .unwrap();
    until(&mut world, 2401);
    assert_eq!(runs(&world), [(2400, State::Succeeded)]);
    assert_eq!(skipped(&world), Some((1200, Reason::Restored)));
}
