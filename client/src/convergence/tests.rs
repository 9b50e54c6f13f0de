//! Tests the tracker with scripted observations.

use std::time::{Duration, Instant};

use skep_proto::{
    Timestamp,
    v1::{
        GlobalJob, GlobalService, JobStatus, Meta, ReplicatedJob, ReplicatedService, ServiceSpec,
        Task, TaskStatus, UpdateConfig, UpdateStatus, Version, node_spec::Availability,
        service_spec::Mode, update_status::UpdateState,
    },
};

use super::{
    observe::{Host, Observation},
    *,
};

/// A service with a monitor period of two seconds, on the nodes `n1` and `n2`.
struct World {
    seen: Observation,
    tracker: Tracker,
    start: Instant,
}

impl World {
    fn new(mode: Mode) -> Self {
        let spec = ServiceSpec {
            mode: Some(mode),
            update: Some(UpdateConfig {
                monitor: Some(skep_proto::Duration {
                    seconds: 2,
                    nanos: 0,
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let node = |name: &str| {
            (
                name.to_owned(),
                Host {
                    name: format!("host-{name}"),
                    is_down: false,
                    availability: Availability::Active,
                },
            )
        };
        Self {
            seen: Observation {
                service: Service {
                    id: "s".to_owned(),
                    spec: Some(spec),
                    ..Default::default()
                },
                nodes: [node("n1"), node("n2")].into(),
                ..Default::default()
            },
            tracker: Tracker::default(),
            start: Instant::now(),
        }
    }

    fn replicated(replicas: u64) -> Self {
        Self::new(Mode::Replicated(ReplicatedService { replicas }))
    }

    /// Adds or replaces the task `id` in `slot`, and marks it as up to date.
    fn put(&mut self, id: &str, slot: u64, state: TaskState, desired: TaskState) -> &mut Task {
        self.seen.up_to_date.insert(id.to_owned());
        self.seen.tasks.retain(|task| task.id != id);
        self.seen.tasks.push(Task {
            id: id.to_owned(),
            slot,
            node_id: "n1".to_owned(),
            desired_state: desired.into(),
            status: Some(TaskStatus {
                state: state.into(),
                ..Default::default()
            }),
            meta: Some(Meta {
                // IDs that come later in the alphabet get later creation times.
                created_at: Some(Timestamp {
                    seconds: id.as_bytes()[0].into(),
                    nanos: 0,
                }),
                ..Default::default()
            }),
            ..Default::default()
        });
        self.seen.tasks.last_mut().unwrap()
    }

    fn run(&mut self, id: &str, slot: u64) {
        self.put(id, slot, TaskState::Running, TaskState::Running);
    }

    fn fail(&mut self, id: &str, slot: u64, error: &str) {
        let task = self.put(id, slot, TaskState::Failed, TaskState::Shutdown);
        task.status_mut().err = error.to_owned();
    }

    fn update(&mut self, state: UpdateState, message: &str) {
        self.seen.service.update_status = Some(UpdateStatus {
            state: state.into(),
            message: message.to_owned(),
            ..Default::default()
        });
    }

    fn at(&mut self, millis: u64) -> (Progress, Option<Result<(), NotConverged>>) {
        let now = self.start + Duration::from_millis(millis);
        self.tracker.step(self.seen.clone(), now)
    }

    /// Returns the progress at a time at which the service has not converged yet.
    #[track_caller]
    fn waits(&mut self, millis: u64) -> Progress {
        let (progress, end) = self.at(millis);
        assert!(end.is_none(), "{end:?} at {millis}");
        progress
    }

    #[track_caller]
    fn converges(&mut self, millis: u64) {
        let (progress, end) = self.at(millis);
        assert!(matches!(end, Some(Ok(()))), "{end:?} at {millis}");
        assert_eq!(progress.stage, Stage::Converged);
    }

    #[track_caller]
    fn fails(&mut self, millis: u64) -> NotConverged {
        match self.at(millis).1 {
            Some(Err(error)) => error,
            other => panic!("{other:?} at {millis}"),
        }
    }
}

fn lines(progress: &Progress) -> Vec<String> {
    let line = |slot: &Slot| {
        let state = slot.state.as_str_name().to_lowercase();
        let error = slot.error.iter().map(|error| format!(": {error}"));
        format!("{}: {state}{}", slot.name, error.collect::<String>())
    };
    progress.slots.iter().map(line).collect()
}

#[test]
fn a_new_service_converges_when_its_tasks_ran_for_the_monitor_period() {
    let mut world = World::replicated(2);
    assert_eq!(world.waits(0).to_string(), "0 out of 2 tasks");
    world.put("a", 1, TaskState::New, TaskState::Running);
    world.run("b", 2);
    let progress = world.waits(200);
    assert_eq!(progress.to_string(), "1 out of 2 tasks");
    assert_eq!(lines(&progress), ["1/2: new", "2/2: running"]);
    world.run("a", 1);
    let stable = |left| Stage::Stability {
        period: Duration::from_secs(2),
        left: Duration::from_millis(left),
    };
    assert_eq!(world.waits(400).stage, stable(2000));
    assert_eq!(world.waits(2399).stage, stable(1));
    world.converges(2400);
}

#[test]
fn a_failure_while_verifying_starts_the_period_anew() {
    let mut world = World::replicated(1);
    world.run("a", 1);
    world.waits(0);
    world.fail("a", 1, "exit 1");
    world.put("b", 1, TaskState::Ready, TaskState::Ready);
    let progress = world.waits(1500);
    assert_eq!(progress.stage, Stage::Tasks);
    assert_eq!(
        lines(&progress),
        ["1/1: ready: exit 1"],
        "says why it starts again"
    );
    world.run("b", 1);
    world.waits(2500);
    world.waits(4499);
    world.converges(4500);
}

#[test]
fn a_waiting_task_has_a_reason() {
    let mut world = World::replicated(1);
    let task = world.put("a", 1, TaskState::Pending, TaskState::Running);
    task.status_mut().err = "no suitable node (x)".to_owned();
    assert_eq!(
        lines(&world.waits(0)),
        ["1/1: pending: no suitable node (x)"]
    );
    let unchanged = world.waits(4_999).unchanged_for;
    assert_eq!(unchanged, Duration::from_millis(4_999));
    world.run("a", 1);
    let unchanged = world.waits(6_000).unchanged_for;
    assert_eq!(unchanged, Duration::ZERO, "there is progress");
}

#[test]
fn tasks_on_nodes_that_are_down_or_gone_do_not_count() {
    let mut world = World::replicated(1);
    world.run("a", 1);
    world.seen.nodes.get_mut("n1").unwrap().is_down = true;
    assert_eq!(world.waits(0).ready, 0);
    world.seen.nodes.remove("n1");
    assert_eq!(world.waits(10_000).ready, 0);
}

#[test]
fn old_tasks_have_to_stop_first() {
    let mut world = World::replicated(1);
    world.run("a", 1);
    world.seen.up_to_date.clear();
    assert_eq!(world.waits(0).ready, 0, "the old spec does not count");
    world.run("b", 1);
    assert_eq!(world.waits(10_000).stage, Stage::OldTasks(1));
    world.seen.tasks[0].desired_state = TaskState::Shutdown.into();
    world.seen.tasks[0].status_mut().state = TaskState::Shutdown.into();
    world.waits(20_000);
    world.converges(22_000);
}

#[test]
fn tasks_that_were_scaled_away_have_to_stop_and_leave_no_trace() {
    let mut world = World::replicated(1);
    world.run("a", 1);
    world.run("b", 2);
    assert_eq!(
        world.waits(0).to_string(),
        "2 out of 1 tasks",
        "nobody has acted yet"
    );
    world.put("b", 2, TaskState::Running, TaskState::Remove);
    assert_eq!(world.waits(100).stage, Stage::OldTasks(1));
    world.seen.tasks.pop();
    // Add old tasks of removed slots.
    world.put("A", 2, TaskState::Complete, TaskState::Shutdown);
    world.fail("B", 3, "exit 1");
    world.waits(200);
    world.converges(2200);
}

#[test]
fn a_failure_before_the_last_task_is_no_reason_for_a_wait() {
    let mut world = World::replicated(1);
    world.fail("a", 1, "exit 1");
    world.put("b", 1, TaskState::Shutdown, TaskState::Shutdown);
    world.put("c", 1, TaskState::Starting, TaskState::Running);
    assert_eq!(lines(&world.waits(0)), ["1/1: starting"]);
}

#[test]
fn no_tasks_are_a_number_of_tasks_too() {
    let mut world = World::replicated(0);
    world.waits(0);
    world.converges(2000);
}

#[test]
fn an_update_converges_when_the_managers_say_so() {
    let mut world = World::replicated(1);
    world.run("a", 1);
    world.update(UpdateState::Updating, "update in progress");
    world.waits(0);
    assert_eq!(world.waits(60_000).stage, Stage::Update);
    world.update(UpdateState::Completed, "update completed");
    world.converges(60_001);
}

#[test]
fn a_paused_update_fails_with_its_message() {
    let mut world = World::replicated(1);
    world.run("a", 1);
    world.update(UpdateState::Paused, "because of task x");
    assert_eq!(
        world.fails(0).to_string(),
        "service update paused: because of task x"
    );
    world.update(UpdateState::RollbackPaused, "again");
    assert!(matches!(world.fails(0), NotConverged::RollbackPaused(_)));
}

#[test]
fn an_automatic_rollback_is_a_failure_once_it_is_over() {
    let mut world = World::replicated(1);
    world.put("a", 1, TaskState::Starting, TaskState::Running);
    world.update(UpdateState::RollbackStarted, "failure of task x");
    let progress = world.waits(0);
    assert_eq!(progress.rollback.unwrap(), "failure of task x");
    world.update(UpdateState::RollbackCompleted, "rollback completed");
    world.waits(100);
    world.run("a", 1);
    assert_eq!(
        world.fails(200).to_string(),
        "service rolled back: failure of task x"
    );
}

#[test]
fn a_rollback_that_was_asked_for_is_a_success() {
    let mut world = World::replicated(1);
    world.tracker.expect_rollback();
    world.run("a", 1);
    world.update(UpdateState::RollbackStarted, "manually requested rollback");
    world.waits(0);
    world.update(UpdateState::RollbackCompleted, "rollback completed");
    world.converges(100);
}

#[test]
fn tasks_that_complete_and_are_not_started_again_count() {
    let mut world = World::replicated(2);
    world.put("a", 1, TaskState::Complete, TaskState::Shutdown);
    world.put("b", 2, TaskState::Complete, TaskState::Running);
    assert_eq!(world.waits(0).ready, 1, "the second may be started again");
    world.put("b", 2, TaskState::Complete, TaskState::Shutdown);
    world.waits(100);
    world.converges(2100);
}

#[test]
fn tasks_that_failed_for_good_end_the_waiting() {
    let mut world = World::replicated(2);
    world.run("a", 1);
    world.fail("b", 2, "exit 1");
    world.waits(0);
    world.put("c", 2, TaskState::Starting, TaskState::Running);
    world.waits(1900);
    world.fail("c", 2, "exit 2");
    world.waits(2000);
    world.waits(3999);
    match world.fails(4000) {
        NotConverged::TasksFailed { count: 1, first } => assert_eq!(first, "exit 2"),
        other => panic!("{other:?}"),
    }
}

/// A global service with the task `a` on `n1` and an outdated task `b` on `n2`.
fn global() -> World {
    let mut world = World::new(Mode::Global(GlobalService {}));
    world.run("a", 0);
    world.run("b", 0);
    world.seen.tasks[1].node_id = "n2".to_owned();
    world.seen.up_to_date.remove("b");
    world
}

#[test]
fn a_global_service_wants_every_node_that_has_a_task() {
    let mut world = global();
    let progress = world.waits(0);
    assert_eq!(progress.to_string(), "1 out of 2 tasks");
    assert_eq!(lines(&progress), ["host-n1: running"]);
    let old = world.put("b", 0, TaskState::Shutdown, TaskState::Shutdown);
    old.node_id = "n2".to_owned();
    let new = world.put("c", 0, TaskState::Running, TaskState::Running);
    new.node_id = "n2".to_owned();
    world.waits(100);
    world.converges(2100);
}

#[test]
fn a_global_service_is_not_updated_on_paused_nodes() {
    let mut world = global();
    let node = world.seen.nodes.get_mut("n2").unwrap();
    node.availability = Availability::Pause;
    assert_eq!(world.waits(0).to_string(), "1 out of 1 tasks");
    world.converges(2000);
}

#[test]
fn a_global_service_waits_for_its_first_node() {
    let mut world = World::new(Mode::Global(GlobalService {}));
    world.waits(0);
    assert_eq!(world.waits(60_000).to_string(), "0 out of 0 tasks");
    world.run("a", 0);
    world.waits(60_100);
    world.converges(62_100);
}

#[test]
fn a_global_service_misses_failed_tasks_on_active_nodes_only() {
    let mut world = World::new(Mode::Global(GlobalService {}));
    world.run("a", 0);
    world.fail("b", 0, "exit 1");
    world.seen.tasks[1].node_id = "n2".to_owned();
    world.waits(0);
    let error = world.fails(2000);
    assert!(error.to_string().ends_with("exit 1"), "{error}");
    let node = world.seen.nodes.get_mut("n2").unwrap();
    node.availability = Availability::Drain;
    assert_eq!(world.waits(2100).to_string(), "1 out of 1 tasks");
    world.converges(4100);
}

/// The second run of a job.
fn job(mode: Mode) -> World {
    let mut world = World::new(mode);
    // Jobs have no update configuration.
    world.seen.service.spec_mut().update = None;
    world.seen.service.job_status = Some(JobStatus {
        job_iteration: Some(Version { index: 1 }),
        ..Default::default()
    });
    world
}

impl World {
    /// Puts the task `id` of the second run of a job into `state`.
    fn put_job(&mut self, id: &str, slot: u64, state: TaskState) -> &mut Task {
        let task = self.put(id, slot, state, TaskState::Complete);
        task.job_iteration = Some(Version { index: 1 });
        task
    }
}

#[test]
fn a_scheduled_job_has_converged_without_a_run() {
    let mut world = job(Mode::GlobalJob(GlobalJob {}));
    world.waits(0);
    let labels = &mut world.seen.service.spec_mut().annotations_mut().labels;
    labels.insert("skep.schedule".to_owned(), "@daily".to_owned());
    world.converges(0);
}

#[test]
fn a_replicated_job_converges_when_enough_tasks_completed() {
    let mut world = job(Mode::ReplicatedJob(ReplicatedJob {
        max_concurrent: 1,
        total_completions: 2,
    }));
    let first_run = world.put("x", 0, TaskState::Complete, TaskState::Remove);
    first_run.job_iteration = Some(Version::default());
    world.put_job("a", 0, TaskState::Running);
    let progress = world.waits(0);
    assert_eq!(progress.to_string(), "0 out of 2 complete");
    assert_eq!(lines(&progress), ["1/2: running"]);
    world.put_job("a", 0, TaskState::Complete);
    assert_eq!(world.waits(100).ready, 1);
    world.put_job("b", 1, TaskState::Complete);
    world.converges(200);
}

#[test]
fn a_job_whose_tasks_failed_for_good_has_failed() {
    let mut world = job(Mode::ReplicatedJob(ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    }));
    world.put_job("a", 0, TaskState::Failed).status_mut().err = "exit 1".to_owned();
    world.waits(0);
    world.put_job("b", 0, TaskState::Running);
    world.waits(5_000);
    let task = world.put_job("b", 0, TaskState::Failed);
    task.desired_state = TaskState::Shutdown.into();
    task.status_mut().err = "exit 2".to_owned();
    world.waits(6_000);
    let error = world.fails(11_000);
    assert!(error.to_string().ends_with("exit 2"), "{error}");
}

#[test]
fn a_global_job_converges_when_it_completed_on_all_nodes() {
    let mut world = job(Mode::GlobalJob(GlobalJob {}));
    assert_eq!(world.waits(0).to_string(), "0 out of 0 complete");
    world.put_job("a", 0, TaskState::Complete);
    world.put_job("b", 0, TaskState::Running).node_id = "n2".to_owned();
    let progress = world.waits(20_000);
    assert_eq!(progress.to_string(), "1 out of 2 complete");
    assert_eq!(lines(&progress), ["host-n1: complete", "host-n2: running"]);
    // The managers shut down the task of a node that is down.
    world.seen.nodes.get_mut("n2").unwrap().is_down = true;
    world.seen.tasks[1].desired_state = TaskState::Shutdown.into();
    world.converges(20_100);
}

#[test]
fn a_task_that_starts_again_and_again_is_no_progress() {
    let mut world = World::replicated(1);
    for round in 0..4 {
        world.run(&format!("t{round}"), 1);
        assert_eq!(world.waits(round * 3000).unchanged_for.as_secs(), round * 3);
        world.fail(&format!("t{round}"), 1, "exit status 1");
        world.waits(round * 3000 + 100);
    }
}
