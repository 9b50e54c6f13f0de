//! Global services and jobs.

use std::collections::BTreeSet;

use skep_proto::v1::{
    Cluster, GlobalJob, GlobalService, JobStatus, Node, Placement, ReplicatedJob,
    ReplicatedService, RestartPolicy, Service, TaskState, UpdateConfig, Version,
    node_spec::Availability, node_status, restart_policy::RestartCondition, service_spec::Mode,
    update_status::UpdateState,
};

use super::{SECOND, by_node, images};
use crate::{
    facts::state,
    world::{SERVICE, World, image, node, service_of},
};

fn global(nodes: usize) -> World {
    let mut world = World::with_nodes(nodes);
    world.create(service_of(Mode::Global(GlobalService {})));
    world.settle();
    world
}

fn nodes(world: &World) -> String {
    let nodes = by_node(world).into_iter().map(|(node, tasks)| {
        assert_eq!(tasks, 1, "{node}");
        node
    });
    nodes.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_global_service_has_one_task_on_each_suitable_node() {
    let mut world = global(3);
    assert_eq!(nodes(&world), "n0 n1 n2");
    assert!(world.tasks().iter().all(|task| task.slot == 0));
    world.create(node("n3"));
    world.settle();
    assert_eq!(nodes(&world), "n0 n1 n2 n3");
    world.availability("n1", Availability::Drain);
    world.node_state("n2", node_status::State::Down);
    world.rest();
    assert_eq!(nodes(&world), "n0 n3");
    world.remove::<Node>("n3");
    world.rest();
    assert_eq!(nodes(&world), "n0");
    assert!(world.tasks().iter().all(|task| task.node_id != "n3"));
    world.availability("n1", Availability::Active);
    world.node_state("n2", node_status::State::Ready);
    world.rest();
    assert_eq!(nodes(&world), "n0 n1 n2");
    assert!(world.fresh_writes().is_empty());
}

#[test]
fn a_paused_node_keeps_the_task_of_a_global_service_but_gets_none() {
    let mut world = global(2);
    world.availability("n0", Availability::Pause);
    let mut paused = node("n2");
    paused.spec_mut().set_availability(Availability::Pause);
    world.create(paused);
    world.rest();
    assert_eq!(nodes(&world), "n0 n1");
    world.set_image("v2");
    world.rest();
    assert_eq!(images(&world), ["v1", "v2"]);
    assert_eq!(world.update_state(), UpdateState::Completed);
    world.availability("n0", Availability::Active);
    world.availability("n2", Availability::Active);
    world.rest();
    assert_eq!(images(&world), ["v2"; 3]);
}

#[test]
fn an_update_waits_for_a_task_that_starts_on_a_paused_node() {
    let mut world = global(3);
    world.set_image("v2");
    let new = |world: &World| {
        let mut tasks = world.tasks().into_iter();
        tasks.find(|task| {
            image(task) == "v2" && (TaskState::Assigned..TaskState::Running).contains(&state(task))
        })
    };
    world.until(|world| new(world).is_some());
    let node = new(&world).unwrap().node_id.clone();
    world.availability(&node, Availability::Pause);
    world.settle_with(|world| assert!(world.running().len() >= 2, "{:?}", world.states()));
    world.rest();
    assert_eq!(images(&world), ["v2"; 3]);
}

#[test]
fn a_global_service_follows_the_labels_of_nodes() {
    let mut world = World::with_nodes(3);
    let mut service = service_of(Mode::Global(GlobalService {}));
    service.spec_mut().task_mut().placement = Some(Placement {
        constraints: vec!["node.labels.disk == ssd".to_owned()],
        ..Placement::default()
    });
    world.create(service);
    world.rest();
    assert_eq!(nodes(&world), "");
    let label = |world: &mut World, id: &str, value: &str| {
        world.change::<Node>(id, |node| {
            let labels = &mut node.spec_mut().annotations_mut().labels;
            labels.insert("disk".to_owned(), value.to_owned());
        });
        world.rest();
    };
    label(&mut world, "n1", "ssd");
    assert_eq!(nodes(&world), "n1");
    label(&mut world, "n2", "ssd");
    label(&mut world, "n1", "hdd");
    assert_eq!(nodes(&world), "n2");
}

#[test]
fn r55_an_update_of_a_global_service_ends_with_nodes_that_are_away() {
    let mut world = global(5);
    let config = UpdateConfig {
        parallelism: 2,
        ..UpdateConfig::default()
    };
    world.update_service(|service| service.spec_mut().update = Some(config));
    world.set_image("v2");
    let mut least = 5;
    world.settle_with(|world| least = least.min(world.running().len()));
    assert_eq!(least, 3);
    world.node_state("n0", node_status::State::Down);
    world.availability("n1", Availability::Drain);
    world.set_image("v3");
    world.rest();
    assert_eq!(images(&world), ["v3"; 3]);
    assert_eq!(world.update_state(), UpdateState::Completed);
    world.node_state("n0", node_status::State::Ready);
    world.rest();
    assert_eq!(images(&world), ["v3"; 4]);
}

#[test]
fn a_failed_task_of_a_global_service_is_restarted_on_its_node() {
    let mut world = global(2);
    let failed = world.running()[0].clone();
    world.report(&failed.id, TaskState::Failed).unwrap();
    world.pass(4 * SECOND);
    assert_eq!(world.running().len(), 1);
    world.rest();
    assert_eq!(nodes(&world), "n0 n1");
}

fn job(mode: Mode) -> Service {
    let mut service = service_of(mode);
    service.job_status = Some(JobStatus::default());
    service
}

fn replicated_job(max_concurrent: u64, total_completions: u64) -> Service {
    job(Mode::ReplicatedJob(ReplicatedJob {
        max_concurrent,
        total_completions,
    }))
}

/// Requests another run, in the same way as `UpdateService`.
fn run_again(world: &mut World) {
    let now = world.now();
    world.update_service(|service| {
        let status = service.job_status.get_or_insert_default();
        let next = status.job_iteration().index + 1;
        status.job_iteration = Some(Version { index: next });
        status.last_execution = Some(now.into());
    });
}

fn completed(world: &World, iteration: u64) -> Vec<u64> {
    let mut slots: Vec<_> = world
        .tasks()
        .iter()
        .filter(|task| {
            state(task) == TaskState::Complete
                && task.job_iteration.map(|version| version.index) == Some(iteration)
        })
        .map(|task| task.slot)
        .collect();
    slots.sort_unstable();
    slots
}

#[test]
fn a_replicated_job_runs_a_few_at_a_time_until_all_have_completed() {
    let mut world = World::with_nodes(2);
    world.create(replicated_job(2, 5));
    let mut most = 0;
    world.settle_with(|world| {
        let running = |task: &&std::sync::Arc<skep_store::Task>| {
            (TaskState::Assigned..=TaskState::Running).contains(&state(task))
        };
        most = most.max(world.tasks().iter().filter(running).count());
    });
    assert_eq!(most, 2);
    assert_eq!(completed(&world, 0), [0, 1, 2, 3, 4]);
    assert_eq!(world.tasks().len(), 5);
    let desired: BTreeSet<_> = world
        .tasks()
        .iter()
        .map(|t| t.desired_state() as i32)
        .collect();
    assert_eq!(desired, [TaskState::Complete as i32].into());
    assert!(world.fresh_writes().is_empty());
}

#[test]
fn a_failed_task_of_a_job_is_tried_again_and_a_completed_one_is_not() {
    let mut world = World::with_nodes(1);
    world
        .agents
        .broken
        .insert("v1".to_owned(), TaskState::Failed);
    world.create(replicated_job(1, 2));
    world.pass(16 * SECOND);
    assert!(completed(&world, 0).is_empty());
    assert_eq!(
        world.tasks().len(),
        4,
        "tasks start at 0, 5 and 15 s; a fourth waits"
    );
    world.agents.broken.clear();
    world.rest();
    assert_eq!(completed(&world, 0), [0, 1]);
}

#[test]
fn a_task_of_a_job_that_completes_during_a_drain_is_not_repeated() {
    let mut world = World::with_nodes(2);
    world.create(replicated_job(1, 1));
    world.until(|world| world.running().len() == 1);
    let task = world.running()[0].clone();
    world.availability(&task.node_id, Availability::Drain);
    world.decide();
    assert_eq!(world.tasks().len(), 2, "a successor waits");
    world.report(&task.id, TaskState::Complete).unwrap();
    world.rest();
    assert_eq!(completed(&world, 0), [0]);
    assert_eq!(world.tasks().len(), 1);
}

#[test]
fn a_completed_task_is_not_repeated_if_the_clock_was_set_back_before_its_creation() {
    for (history, kept) in [(5, 2), (1, 1)] {
        let mut world = World::with_nodes(2);
        world.change::<Cluster>("cluster", |it| {
            it.spec_mut()
                .orchestration_mut()
                .task_history_retention_limit = history
        });
        world.create(replicated_job(1, 1));
        world.until(|world| world.running().len() == 1);
        let task = world.running()[0].clone();
        world.set_back(SECOND);
        world.availability(&task.node_id, Availability::Drain);
        world.decide();
        world.report(&task.id, TaskState::Shutdown).unwrap();
        world.rest();
        assert_eq!(completed(&world, 0), [0]);
        assert_eq!(world.tasks().len(), kept);
    }
}

#[test]
fn a_job_gives_up_after_its_attempts() {
    let mut world = World::with_nodes(1);
    world
        .agents
        .broken
        .insert("v1".to_owned(), TaskState::Failed);
    let mut service = replicated_job(1, 2);
    service.spec_mut().task_mut().restart = Some(RestartPolicy {
        condition: RestartCondition::OnFailure.into(),
        max_attempts: 1,
        ..RestartPolicy::default()
    });
    world.create(service);
    world.rest();
    assert_eq!(world.tasks().len(), 4, "two tries for each completion");
}

#[test]
fn r62_a_job_that_runs_many_times_leaves_few_tasks_and_its_removal_none() {
    for mode in [
        Mode::ReplicatedJob(ReplicatedJob {
            max_concurrent: 1,
            total_completions: 2,
        }),
        Mode::GlobalJob(GlobalJob {}),
    ] {
        let mut world = World::with_nodes(2);
        world.create(job(mode));
        for run in 0..10 {
            world.rest();
            assert_eq!(completed(&world, run).len(), 2, "run {run} of {mode:?}");
            run_again(&mut world);
        }
        world.rest();
        assert_eq!(world.tasks().len(), 10, "{mode:?}");
        world.remove::<Service>(SERVICE);
        world.rest();
        assert!(world.tasks().is_empty());
    }
}

#[test]
fn a_new_run_of_a_job_ends_the_last_one() {
    let mut world = World::with_nodes(2);
    world.create(replicated_job(2, 2));
    world.until(|world| !world.running().is_empty());
    run_again(&mut world);
    world.rest();
    assert_eq!(completed(&world, 1), [0, 1]);
    assert!(completed(&world, 0).len() < 2);
}

/// Otherwise the old and the new task of a slot could write to the same volume at the same time.
#[test]
fn a_new_run_of_a_job_waits_until_the_last_one_has_stopped() {
    let mut world = World::with_nodes(1);
    world.create(replicated_job(1, 1));
    world.until(|world| {
        world
            .tasks()
            .iter()
            .any(|it| state(it) == TaskState::Running)
    });
    run_again(&mut world);
    world.plan_only();
    let desired = |world: &World| -> Vec<_> {
        let tasks = world.tasks();
        tasks.iter().map(|task| task.desired_state()).collect()
    };
    assert_eq!(desired(&world), [TaskState::Remove, TaskState::Ready]);
    world.settle();
    assert_eq!(desired(&world), [TaskState::Complete]);
    assert_eq!(state(&world.tasks()[0]), TaskState::Complete);
}

#[test]
fn a_slot_that_is_used_again_waits_until_its_removed_task_has_stopped() {
    let mut world = World::with_nodes(2);
    world.create(service_of(Mode::Replicated(ReplicatedService {
        replicas: 2,
    })));
    world.settle();
    world.scale(1);
    world.plan_only();
    world.scale(2);
    world.plan_only();
    let tasks = world.tasks();
    let desired: Vec<_> = tasks
        .iter()
        .map(|it| (it.slot, it.desired_state()))
        .collect();
    let expected = [
        (1, TaskState::Running),
        (2, TaskState::Remove),
        (2, TaskState::Ready),
    ];
    assert_eq!(desired, expected);
    world.settle();
    assert_eq!(world.running().len(), 2);
}

#[test]
fn a_global_job_runs_once_on_each_node_that_was_there() {
    let mut world = World::with_nodes(3);
    world.availability("n0", Availability::Drain);
    world.create(job(Mode::GlobalJob(GlobalJob {})));
    world.rest();
    assert_eq!(completed(&world, 0), [0, 0]);
    world.create(node("n3"));
    world.rest();
    assert_eq!(completed(&world, 0), [0, 0]);
    run_again(&mut world);
    world.rest();
    assert_eq!(completed(&world, 1), [0, 0, 0]);
}
