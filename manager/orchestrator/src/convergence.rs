//! A property test: after any sequence of events, exactly the requested tasks run in the end.

use std::time::Duration;

use proptest::prelude::*;
use skep_proto::v1::{
    GlobalService, Node, TaskState, UpdateConfig, node_spec::Availability, node_status,
    service_spec::Mode, update_config::UpdateOrder, update_status::UpdateState,
};

use super::world::{World, image, node, service, service_of};

const NODES: usize = 4;

#[derive(Clone, Debug)]
enum Op {
    Scale(u64),
    Image(u8),
    Config(UpdateConfig),
    Down(usize),
    Up(usize),
    Drain(usize),
    Activate(usize),
    Delete(usize),
    End(usize, TaskState),
    /// Run some steps without letting time pass.
    Steps(usize),
    Pass(u64),
    /// Change the leader. The clock of the new one is this many milliseconds behind.
    NewLeader(u64),
    /// Turns canary updates on, with this action after a failure.
    Canaries(i32),
}

fn op() -> impl Strategy<Value = Op> {
    // The first node always stays available. Otherwise no task could run.
    let node = 1..NODES;
    let ended = prop_oneof![
        Just(TaskState::Failed),
        Just(TaskState::Complete),
        Just(TaskState::Rejected),
    ];
    let config = (0..3_u64, 0..3_i64, any::<bool>(), 0..3_i32).prop_map(
        |(parallelism, delay, start_first, failure_action)| UpdateConfig {
            parallelism,
            delay: Some(skep_proto::Duration {
                seconds: delay,
                nanos: 0,
            }),
            order: if start_first {
                UpdateOrder::StartFirst.into()
            } else {
                UpdateOrder::StopFirst.into()
            },
            failure_action,
            ..UpdateConfig::default()
        },
    );
    prop_oneof![
        2 => (0..6_u64).prop_map(Op::Scale),
        3 => (0..3_u8).prop_map(Op::Image),
        1 => config.prop_map(Op::Config),
        1 => (0..3_i32).prop_map(Op::Canaries),
        1 => node.clone().prop_map(Op::Down),
        1 => node.clone().prop_map(Op::Up),
        1 => node.clone().prop_map(Op::Drain),
        1 => node.clone().prop_map(Op::Activate),
        1 => node.prop_map(Op::Delete),
        3 => (0..8_usize, ended).prop_map(|(n, how)| Op::End(n, how)),
        6 => (0..8_usize).prop_map(Op::Steps),
        2 => (0..8000_u64).prop_map(Op::Pass),
        1 => prop_oneof![Just(0), 0..3000_u64].prop_map(Op::NewLeader),
    ]
}

fn exists(world: &World, id: &str) -> bool {
    world.snapshot().get::<Node>(id).is_some()
}

fn execute(world: &mut World, op: &Op) {
    match op {
        Op::Scale(replicas) => world.scale(*replicas),
        Op::Image(n) => world.set_image(&format!("v{n}")),
        Op::Config(config) => {
            world.update_service(|service| service.spec_mut().update = Some(*config));
        }
        Op::Canaries(failure_action) => {
            let config = UpdateConfig {
                parallelism: 1,
                order: UpdateOrder::StartFirst.into(),
                failure_action: *failure_action,
                ..UpdateConfig::default()
            };
            execute(world, &Op::Config(config));
            world.use_canaries();
        }
        Op::Down(n) if exists(world, &format!("n{n}")) => {
            world.node_state(&format!("n{n}"), node_status::State::Down);
        }
        Op::Up(n) => {
            let id = format!("n{n}");
            if exists(world, &id) {
                world.node_state(&id, node_status::State::Ready);
            } else {
                world.create(node(&id));
            }
        }
        Op::Drain(n) if exists(world, &format!("n{n}")) => {
            world.availability(&format!("n{n}"), Availability::Drain);
        }
        Op::Activate(n) if exists(world, &format!("n{n}")) => {
            world.availability(&format!("n{n}"), Availability::Active);
        }
        Op::Delete(n) if exists(world, &format!("n{n}")) => {
            world.remove::<Node>(&format!("n{n}"));
        }
        Op::End(n, how) => {
            let running = world.running();
            if let Some(task) = running.get(*n) {
                world.report(&task.id, *how).unwrap();
            }
        }
        Op::Steps(n) => {
            for _ in 0..*n {
                world.decide();
                world.act();
            }
        }
        Op::Pass(millis) => world.pass(Duration::from_millis(*millis)),
        Op::NewLeader(behind) => {
            world.set_back(Duration::from_millis(*behind));
            world.change_leader();
        }
        _ => {}
    }
}

fn replicas_of(world: &World) -> u64 {
    match &world.service().spec().mode {
        Some(Mode::Replicated(replicated)) => replicated.replicas,
        other => panic!("not a replicated service: {other:?}"),
    }
}

fn converge(replicas: u64, hurried: bool, history: i64, ops: &[Op]) -> Result<(), TestCaseError> {
    let mut world = World::with_nodes(NODES);
    world.is_hurried = hurried;
    world.change::<skep_proto::v1::Cluster>("cluster", |cluster| {
        cluster
            .spec_mut()
            .orchestration_mut()
            .task_history_retention_limit = history;
    });
    world.create(service(replicas));
    let mut wanted = replicas;
    for op in ops {
        execute(&mut world, op);
        if let Op::Scale(replicas) = op {
            wanted = *replicas;
        }
    }
    world.rest();
    if let UpdateState::RollbackStarted
    | UpdateState::RollbackPaused
    | UpdateState::RollbackCompleted = world.update_state()
    {
        // A rollback also restores the number of replicas.
        wanted = replicas_of(&world);
    }
    prop_assert_eq!(replicas_of(&world), wanted);
    let running = world.running();
    prop_assert_eq!(running.len() as u64, wanted, "{:?}", world.states());
    let mut slots: Vec<_> = running.iter().map(|task| task.slot).collect();
    slots.dedup();
    prop_assert_eq!(slots.len(), running.len(), "one task per slot");
    let held = |task: &std::sync::Arc<skep_store::Task>| task.desired_state() == TaskState::Ready;
    prop_assert!(!world.tasks().iter().any(held), "no task stays in READY");
    let is_parked = |task: &std::sync::Arc<skep_store::Task>| crate::facts::is_parked(task);
    let parked = world.tasks().into_iter().filter(is_parked);
    prop_assert_eq!(parked.filter(|task| crate::facts::is_live(task)).count(), 0);
    match world.update_state() {
        UpdateState::Paused | UpdateState::RollbackPaused => {}
        UpdateState::Updating | UpdateState::RollbackStarted => {
            prop_assert!(false, "the update never ends")
        }
        _ => {
            let service = world.service();
            let wanted = skep_store::Task {
                spec: Some(service.spec().task().clone().into()),
                ..Default::default()
            };
            for task in &running {
                prop_assert_eq!(image(task), image(&wanted));
            }
        }
    }
    // An operation replaces each task at most twice.
    let most = 2 * 6 * (ops.len() + 1);
    prop_assert!(world.tasks().len() <= most, "{} tasks", world.tasks().len());
    let writes = world.fresh_writes();
    prop_assert!(writes.is_empty(), "not settled: {:?}", writes);
    Ok(())
}

/// Returns the nodes on which a global service must run.
fn suitable(world: &World) -> Vec<String> {
    let snapshot = world.snapshot();
    let nodes = snapshot.all::<Node>();
    let suitable = nodes.filter(|node| !super::facts::is_invalid(Some(node)));
    let mut ids: Vec<_> = suitable.map(|node| node.id.clone()).collect();
    ids.sort();
    ids
}

fn converge_on_all_nodes(hurried: bool, ops: &[Op]) -> Result<(), TestCaseError> {
    let mut world = World::with_nodes(NODES);
    world.is_hurried = hurried;
    world.create(service_of(Mode::Global(GlobalService {})));
    for op in ops {
        if !matches!(op, Op::Scale(_)) {
            execute(&mut world, op);
        }
    }
    world.rest();
    let mut nodes: Vec<_> = world.running().iter().map(|t| t.node_id.clone()).collect();
    nodes.sort();
    prop_assert_eq!(nodes, suitable(&world), "{:?}", world.states());
    prop_assert!(!matches!(
        world.update_state(),
        UpdateState::Updating | UpdateState::RollbackStarted
    ));
    let writes = world.fresh_writes();
    prop_assert!(writes.is_empty(), "not settled: {:?}", writes);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, ..ProptestConfig::default() })]

    #[test]
    fn any_history_ends_with_the_wanted_tasks(
        replicas in 0..5_u64,
        hurried in any::<bool>(),
        history in prop_oneof![Just(5_i64), Just(1), Just(0), Just(-1)],
        ops in prop::collection::vec(op(), 0..24),
    ) {
        converge(replicas, hurried, history, &ops)?;
    }

    #[test]
    fn any_history_ends_with_a_task_of_a_global_service_on_each_suitable_node(
        hurried in any::<bool>(),
        ops in prop::collection::vec(op(), 0..24),
    ) {
        converge_on_all_nodes(hurried, &ops)?;
    }
}
