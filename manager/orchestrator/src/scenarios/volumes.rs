//! Tasks and their local volumes.

use skep_model::{
    features, labels,
    reason::Hold,
    resource,
    volume::{generation, standby::BACKUPS},
};
use skep_proto::{
    skep::BackupRecord,
    v1::{
        Cluster, EngineDescription, Extension, Mount, Node, NodeRole, Placement, Resource,
        RestartPolicy, Service, TaskState, UpdateConfig, mount, node_spec::Availability,
        node_status::State, service_spec::Mode, task_spec::Runtime, update_config::UpdateOrder,
    },
};
use skep_store::Task;

use super::{SECOND, by_node};
use crate::{
    explain, extensions,
    facts::{is_live, is_on_node},
    reconciler::{Plan, Write},
    volumes::{self, Cause, Switch},
    warnings,
    world::{SERVICE, World, node, service, service_of},
};

pub(super) fn with_volumes(mut service: Service, sources: &[&str]) -> Service {
    if let Some(Runtime::Container(container)) = &mut service.spec_mut().task_mut().runtime {
        container.mounts.extend(sources.iter().map(|source| Mount {
            r#type: mount::Type::Volume.into(),
            source: (*source).to_owned(),
            ..Mount::default()
        }));
    }
    service
}

pub(super) fn named(name: &str, mut service: Service) -> Service {
    name.clone_into(&mut service.id);
    name.clone_into(&mut service.spec_mut().annotations_mut().name);
    service
}

/// Returns three nodes with the service. They keep no history, which must not matter.
pub(super) fn world(replicas: u64, sources: &[&str]) -> World {
    let mut world = World::with_nodes(3);
    world.change::<Cluster>("cluster", |it| {
        it.spec_mut()
            .orchestration_mut()
            .task_history_retention_limit = 0
    });
    world.create(with_volumes(service(replicas), sources));
    world.rest();
    world
}

/// Gives other nodes fewer tasks than `n0`, so that the scheduler would prefer them.
fn crowd(world: &mut World) {
    let mut other = named("crowd", service(3));
    other.spec_mut().task_mut().placement = Some(Placement {
        constraints: vec!["node.id==n0".into()],
        ..Placement::default()
    });
    world.create(other);
    world.rest();
}

pub(super) fn force(world: &mut World) {
    world.update_service(|it| it.spec_mut().task_mut().force_update += 1);
    world.rest();
}

pub(super) fn nodes(world: &World) -> Vec<String> {
    world
        .running()
        .iter()
        .map(|it| it.node_id.clone())
        .collect()
}

pub(super) fn nodes_of(world: &World, service_id: &str) -> Vec<String> {
    let snapshot = world.snapshot();
    let tasks = snapshot
        .all::<Task>()
        .filter(|it| it.service_id == service_id && is_live(it) && is_on_node(it));
    tasks.map(|it| it.node_id.clone()).collect()
}

fn reason(world: &World) -> String {
    world.tasks().last().unwrap().status().err.clone()
}

pub(super) fn commit(world: &mut World, plan: Plan) {
    world
        .update(|tx| plan.writes.into_iter().try_for_each(|it| it.apply(tx)))
        .unwrap();
}

/// Leaves the state that an earlier version has stored.
fn forget_records(world: &mut World) {
    let snapshot = world.snapshot();
    snapshot
        .all::<Resource>()
        .for_each(|it| world.remove::<Resource>(&it.id));
    snapshot
        .all::<Extension>()
        .for_each(|it| world.remove::<Extension>(&it.id));
    world.change_leader();
}

/// Asserts that no two tasks can write to a copy.
fn one_writer(world: &World) {
    let snapshot = world.snapshot();
    for copy in volumes::copies(&snapshot, "") {
        let tasks = volumes::tasks_on(&snapshot, &copy.name, &copy.node_id);
        let writers = tasks.filter(|it| {
            it.desired_state() == TaskState::Running || it.status().state() >= TaskState::Starting
        });
        assert!(writers.count() <= 1, "{:?}", world.states());
    }
}

fn moved(names: &[String], from: &str, to: &str) -> Vec<Switch> {
    let switch = |name: &String| Switch {
        name: name.clone(),
        from: Some(from.into()),
        to: to.into(),
        stored: 0,
        cause: Cause::Move,
    };
    names.iter().map(switch).collect()
}

#[test]
fn a_task_returns_to_its_data_after_an_update_a_failure_and_a_new_deployment() {
    let mut world = world(1, &["data"]);
    crowd(&mut world);
    force(&mut world);
    assert_eq!(nodes(&world), ["n0"]);
    for _ in 0..7 {
        let id = world.running()[0].id.clone();
        world.report(&id, TaskState::Failed).unwrap();
        world.rest();
        assert_eq!(nodes(&world), ["n0"]);
    }
    world.remove::<Service>(SERVICE);
    world.plan_only();
    let mut again = with_volumes(service(1), &["data"]);
    again.id = "again".into();
    world.create(again);
    world.plan_only();
    one_writer(&world);
    world.settle_with(one_writer);
    assert_eq!(nodes_of(&world, "again"), ["n0"]);
    assert!(world.fresh_writes().is_empty());
}

#[test]
fn the_record_is_committed_with_the_first_assignment() {
    let mut world = World::with_nodes(3);
    world.is_hurried = true;
    world.create(with_volumes(service(7), &["shared", "own-{{.Task.Slot}}"]));
    world.settle_with(|world| {
        let snapshot = world.snapshot();
        for task in world.tasks().iter().filter(|it| is_on_node(it)) {
            for name in ["shared".to_owned(), format!("own-{}", task.slot)] {
                assert!(volumes::copy_on(&snapshot, &name, &task.node_id).is_some());
            }
        }
    });
    assert_eq!((world.running().len(), by_node(&world).len()), (7, 3));
    let before = nodes(&world);
    crowd(&mut world);
    force(&mut world);
    assert_eq!(nodes(&world), before);
}

#[test]
fn a_task_waits_for_a_node_that_is_down_and_for_its_predecessor_there() {
    let mut world = world(1, &["data"]);
    world.node_state("n0", State::Down);
    world.pass(600 * SECOND);
    assert!(nodes(&world).is_empty());
    for text in [
        "its volume data is on n0, which is down",
        "volume move data",
        "volume import data",
        "volume use data --empty",
    ] {
        assert!(reason(&world).contains(text), "{}", reason(&world));
    }
    world.node_state("n0", State::Ready);
    world.plan_only();
    one_writer(&world);
    world.settle_with(one_writer);
    assert_eq!(nodes(&world), ["n0"]);
}

#[test]
fn a_task_names_the_way_to_its_data_on_a_machine_that_has_joined_again() {
    let mut world = world(1, &["data"]);
    world.node_state("n0", State::Down);
    world.pass(600 * SECOND);
    let mut again = node("n0");
    again.id = "n9".to_owned();
    world.create(again);
    world.rest();
    assert!(nodes(&world).is_empty());
    let reason = reason(&world);
    assert!(reason.contains("volume use data --node n9`"), "{reason}");
}

#[test]
fn a_successor_waits_for_a_predecessor_that_needs_minutes_to_stop() {
    let mut world = world(1, &["data"]);
    world.update_service(|it| it.spec_mut().task_mut().force_update += 1);
    world.plan_only();
    world.advance(600 * SECOND);
    world.plan_only();
    one_writer(&world);
    world.settle();
    assert_eq!(nodes(&world), ["n0"]);
}

#[test]
fn a_task_stays_on_a_drained_node_and_says_why() {
    let mut world = world(1, &["data"]);
    let before = world.running();
    world.availability("n0", Availability::Drain);
    world.rest();
    assert_eq!(world.running(), before);
    let waits = explain::service(&world.snapshot(), &world.service(), world.now()).tasks;
    assert!(
        waits[0].wait.reason.contains("swarmctl volume move data"),
        "{waits:?}"
    );
}

#[test]
fn services_that_share_the_volume_of_a_slot_run_beside_it() {
    let mut world = World::with_nodes(3);
    world.create(with_volumes(service(1), &["data"]));
    world.create(with_volumes(named("second", service(1)), &["data"]));
    world.rest();
    world.create(with_volumes(named("readers", service(3)), &["data"]));
    world.availability("n0", Availability::Active);
    world.rest();
    world.availability("n0", Availability::Drain);
    world.rest();
    let all = [
        nodes(&world),
        nodes_of(&world, "second"),
        nodes_of(&world, "readers"),
    ]
    .concat();
    assert_eq!(all, ["n0"; 5]);
}

#[test]
fn replicas_and_caches_prefer_their_node_and_leave_one_that_is_down() {
    for replicas in [1, 2] {
        let mut world = world(replicas, &["data"]);
        world.update_service(|it| {
            let labels = &mut it.spec_mut().annotations_mut().labels;
            labels.insert(labels::START_EMPTY.name.into(), (replicas == 1).to_string());
            labels.insert(labels::REBALANCE.name.into(), "true".into());
        });
        let before = nodes(&world);
        crowd(&mut world);
        force(&mut world);
        assert_eq!(nodes(&world), before);
        world.node_state("n0", State::Down);
        world.rest();
        assert_eq!(nodes(&world).len() as u64, replicas);
        world.node_state("n0", State::Ready);
        world.create(node("n3"));
        let before = nodes(&world);
        world.rest();
        assert_eq!(nodes(&world), before);
    }
}

#[test]
fn scaling_back_to_one_returns_to_the_first_copy() {
    for is_drained in [false, true] {
        let mut world = world(1, &["data"]);
        world.scale(2);
        world.rest();
        let id = world.running()[0].id.clone();
        world.report(&id, TaskState::Failed).unwrap();
        if is_drained {
            for availability in [Availability::Drain, Availability::Active] {
                world.change::<Node>("n0", |it| it.spec_mut().set_availability(availability));
                world.rest();
            }
            assert_eq!(nodes(&world), ["n2", "n1"]);
        }
        world.scale(1);
        world.rest();
        assert_eq!(nodes(&world), ["n0"]);
    }
}

#[test]
fn the_last_of_several_replicas_keeps_its_own_copy() {
    let mut world = world(2, &["data"]);
    let (id, other) = (world.running()[0].id.clone(), nodes(&world).split_off(1));
    world.report(&id, TaskState::Failed).unwrap();
    world.scale(1);
    world.rest();
    assert_eq!(nodes(&world), other);
    force(&mut world);
    assert_eq!(nodes(&world), other);
}

/// Removes the service and creates it again. Returns the nodes of its tasks.
fn redeploy(world: &mut World, replicas: u64) -> Vec<String> {
    world.remove::<Service>(SERVICE);
    world.rest();
    let mut again = with_volumes(service(replicas), &["data"]);
    again.id = "again".into();
    world.create(again);
    world.rest();
    nodes_of(world, "again")
}

/// Returns a service that has had a replica on each node, and has kept only the one on `n2`.
fn scaled_down() -> World {
    let mut world = world(3, &["data"]);
    for task in world.running().iter().filter(|task| task.node_id != "n2") {
        world.report(&task.id, TaskState::Failed).unwrap();
    }
    world.scale(1);
    world.rest();
    assert_eq!(nodes(&world), ["n2"]);
    world
}

#[test]
fn the_copy_of_the_last_replica_outlasts_its_service() {
    for replicas in [1, 2] {
        let nodes = redeploy(&mut scaled_down(), replicas);
        assert!(nodes.contains(&"n2".to_owned()), "{nodes:?}");
    }
}

#[test]
fn the_copy_of_the_last_replica_outlasts_further_scaling() {
    for between in [0, 3] {
        let mut world = scaled_down();
        for replicas in [between, 1] {
            world.scale(replicas);
            world.rest();
        }
        assert_eq!(nodes(&world), ["n2"], "{between}");
    }
}

#[test]
fn the_copies_of_several_replicas_outlast_their_service() {
    for replicas in [1, 2] {
        let mut world = world(3, &["data"]);
        for task in world.running().iter().filter(|task| task.node_id == "n0") {
            world.report(&task.id, TaskState::Failed).unwrap();
        }
        world.scale(2);
        world.rest();
        assert!(!nodes(&world).contains(&"n0".to_owned()));
        let nodes = redeploy(&mut world, replicas);
        assert_eq!(
            nodes.iter().filter(|id| *id != "n0").count() as u64,
            replicas,
            "{nodes:?}"
        );
    }
}

#[test]
fn a_replica_does_not_return_to_the_copy_that_it_left_in_an_outage() {
    let mut world = world(2, &["data"]);
    for state in [State::Down, State::Ready] {
        world.change::<Node>("n0", |node| node.status_mut().set_state(state));
        world.rest();
    }
    let mut used = nodes(&world);
    used.extend(redeploy(&mut world, 2));
    used.sort();
    assert_eq!(used, ["n1", "n1", "n2", "n2"]);
}

#[test]
fn the_time_of_a_backup_goes_with_the_last_copy_of_its_volume() {
    let mut world = world(2, &["data"]);
    world.remove::<Service>(SERVICE);
    world.rest();
    let record = BackupRecord {
        volumes: ["data", "other"]
            .map(|name| (name.to_owned(), Default::default()))
            .into(),
    };
    let stored = resource::new(resource::name::<BackupRecord>(BACKUPS), &record, None);
    world.create(extensions::new::<BackupRecord>());
    world.create(stored.clone());
    for (node_id, left) in [("n0", 2), ("n1", 1)] {
        let plan = volumes::forget(&world.snapshot(), "data", node_id);
        commit(&mut world, plan);
        let record: BackupRecord =
            resource::read(world.snapshot().get::<Resource>(&stored.id).unwrap()).unwrap();
        assert_eq!(record.volumes.len(), left);
    }
}

#[test]
fn a_new_leader_records_the_copy_of_a_last_replica_that_an_older_one_has_left() {
    let mut world = scaled_down();
    let copy = volumes::copy_on(&world.snapshot(), "data", "n2").unwrap();
    let mut record = (*copy).clone();
    record.services.clear();
    world.change::<Resource>(copy.id(), |stored| {
        stored.payload = Some(skep_model::resource::payload(&record))
    });
    world.change_leader();
    world.rest();
    assert_eq!(redeploy(&mut world, 1), ["n2"]);
}

#[test]
fn scaling_down_keeps_the_slots_that_a_new_deployment_would_have() {
    let mut world = World::with_nodes(1);
    world.create(with_volumes(service(2), &["own-{{.Task.Slot}}"]));
    world.rest();
    world.create(node("n1"));
    for replicas in [4, 2] {
        world.scale(replicas);
        world.rest();
    }
    let slots: Vec<u64> = world.running().iter().map(|it| it.slot).collect();
    assert_eq!(slots, [1, 2]);
}

#[test]
fn a_second_replica_gets_a_warning() {
    let world = world(1, &["data"]);
    let warned = |replicas| {
        warnings(
            &world.snapshot(),
            with_volumes(service(replicas), &["data"]).spec(),
        )
        .concat()
    };
    assert_eq!(warned(1), "");
    assert!(warned(2).contains("empty volume data"), "{}", warned(2));
}

#[test]
fn a_task_that_another_kind_of_leader_has_placed_stays_with_its_newer_data() {
    let mut world = world(1, &["data"]);
    for replicas in [2, 1] {
        world.scale(replicas);
        world.rest();
    }
    let old = Task::clone(&world.running()[0]);
    world.remove::<Task>(&old.id);
    world.create(Task {
        id: "other".to_owned(),
        node_id: "n1".to_owned(),
        meta: None,
        ..old
    });
    world.change_leader();
    world.rest();
    force(&mut world);
    assert_eq!(nodes(&world), ["n1"]);
}

#[test]
fn an_earlier_service_stays_while_it_can_and_fails_over_until_it_is_bound() {
    let mut world = world(1, &["data"]);
    crowd(&mut world);
    forget_records(&mut world);
    force(&mut world);
    assert_eq!(nodes(&world), ["n0"]);
    world.node_state("n0", State::Unknown);
    world.update_service(|it| it.spec_mut().task_mut().force_update += 1);
    world.pass(100 * SECOND);
    assert!(
        nodes(&world).is_empty(),
        "a node that connects again has not failed"
    );
    world.node_state("n0", State::Down);
    world.pass(100 * SECOND);
    let [second] = &nodes(&world)[..] else {
        panic!("{:?}", world.states())
    };
    let (plan, services) = volumes::bind(&world.snapshot(), "").unwrap();
    assert_eq!(services, ["web"]);
    commit(&mut world, plan);
    world.node_state("n0", State::Ready);
    world.node_state(second, State::Down);
    world.pass(100 * SECOND);
    assert!(
        reason(&world).contains(&format!("is on {second}, which is down")),
        "{}",
        reason(&world)
    );
}

#[test]
fn volumes_of_one_task_move_together_whatever_its_restart_policy_is() {
    let mut world = World::with_nodes(3);
    let mut service = with_volumes(service(1), &["data", "log"]);
    service.spec_mut().task_mut().restart = Some(RestartPolicy::default());
    world.create(service);
    world.rest();
    world.create(with_volumes(
        named("agent", service_of(Mode::Global(Default::default()))),
        &["own"],
    ));
    world.rest();
    let planned =
        volumes::plan_move(&world.snapshot(), "log", ("", "n2"), world.now(), |_| None).unwrap();
    assert_eq!(planned.names, ["data", "log"]);
    let switches = moved(&planned.names, &planned.from, "n2");
    assert!(
        volumes::switch(&world.snapshot(), &switches, "id").is_err(),
        "the task still runs"
    );
    for is_finished in [false, true] {
        let held = planned.names.iter().map(|it| (it.as_str(), "n0"));
        let plan = volumes::hold(&world.snapshot(), held, &Hold::Move("n1".to_owned())).unwrap();
        commit(&mut world, plan);
        world.rest();
        assert_eq!(
            (nodes(&world).len(), &*reason(&world)),
            (0, "the volume data is moving to n1")
        );
        let plan = match is_finished {
            true => volumes::switch(&world.snapshot(), &switches, "id").unwrap(),
            false => volumes::release(&world.snapshot(), ""),
        };
        commit(&mut world, plan);
        world.settle();
        assert_eq!(nodes(&world), [if is_finished { "n2" } else { "n0" }]);
    }
    assert_eq!(generation(&world.running()[0].to_wire(), "log"), 1);
    // The outdated copy keeps other replicas away.
    world.scale(3);
    world.rest();
    assert!(!nodes(&world).contains(&"n0".to_owned()));
}

#[test]
fn a_move_is_refused_if_the_task_could_not_follow_or_a_manager_would_not() {
    let mut world = world(1, &["data"]);
    let refusal = |world: &World| {
        volumes::plan_move(&world.snapshot(), "data", ("", "n1"), world.now(), |_| None).err()
    };
    world.change::<Node>("n2", |it| it.set_role(NodeRole::Manager));
    assert!(refusal(&world).unwrap().contains("n2 cannot track volumes"));
    world.change::<Node>("n2", |it| {
        let labels = [(features::FEATURES.to_owned(), features::of_this_version())].into();
        it.description.as_mut().unwrap().engine = Some(EngineDescription {
            labels,
            ..Default::default()
        });
    });
    assert_eq!(refusal(&world), None);
    world.update_service(|it| {
        it.spec_mut().task_mut().placement = Some(Placement {
            constraints: vec!["node.id!=n1".into()],
            ..Placement::default()
        });
    });
    force(&mut world);
    assert!(
        refusal(&world)
            .unwrap()
            .contains("constraints not satisfied")
    );
    // This replaces no task.
    world.update_service(|it| it.spec_mut().task_mut().placement = None);
    world.rest();
    assert_eq!(refusal(&world), None);
}

#[test]
fn a_volume_can_be_removed_only_after_its_service() {
    let mut world = world(1, &["data"]);
    world.scale(0);
    world.rest();
    assert!(
        volumes::condemn(&world.snapshot(), "data", "n0", false)
            .unwrap_err()
            .contains("in use by web")
    );
    world.remove::<Service>(SERVICE);
    world.rest();
    assert!(volumes::condemn(&world.snapshot(), "data", "n0", false).is_ok());
}

#[test]
fn another_copy_of_a_used_volume_can_be_removed_unless_it_is_external() {
    let snapshot = world(1, &["data"]).snapshot();
    assert!(volumes::condemn(&snapshot, "data", "n1", false).is_ok());
    assert!(volumes::condemn(&snapshot, "data", "n1", true).is_err());
}

#[test]
fn start_first_on_a_volume_gets_a_warning() {
    let mut spec = with_volumes(service(1), &["data"]).spec.unwrap();
    let snapshot = World::with_nodes(2).snapshot();
    assert_eq!(warnings(&snapshot, &spec), [""; 0]);
    spec.update = Some(UpdateConfig {
        order: UpdateOrder::StartFirst.into(),
        ..UpdateConfig::default()
    });
    assert!(warnings(&snapshot, &spec)[0].contains("two tasks write to the volume data"));
}

#[test]
fn the_waiting_task_of_a_removed_service_gets_no_other_copy() {
    let mut world = world(1, &["data"]);
    let home = nodes(&world).remove(0);
    world.availability(&home, Availability::Pause);
    force(&mut world);
    assert!(world.running().is_empty());
    world.remove::<Service>(SERVICE);
    // The scheduler can plan before the task is marked for removal.
    let is_assignment = |write: &Write| match write {
        Write::Update(object) => object
            .get::<Task>()
            .is_some_and(|task| task.status().state() == TaskState::Assigned),
        _ => false,
    };
    let writes = world.fresh_writes();
    assert!(!writes.iter().any(|write| match write {
        Write::Group(writes) => writes.iter().any(is_assignment),
        write => is_assignment(write),
    }));
    world.rest();
    assert_eq!(world.snapshot().all::<Task>().count(), 0);
}

#[test]
fn a_group_includes_the_siblings_of_a_volume_on_another_node() {
    let mut world = World::with_nodes(3);
    for (name, node_id) in [("dumps", "n0"), ("data", "n1"), ("wal", "n2")] {
        let plan = volumes::adopt(&world.snapshot(), name, node_id, 0).unwrap();
        commit(&mut world, plan);
    }
    world.create(with_volumes(service(1), &["data", "wal"]));
    world.create(named("dump", with_volumes(service(1), &["data", "dumps"])));
    world.rest();
    let snapshot = world.snapshot();
    let groups = volumes::groups(
        &snapshot,
        &volumes::Users::of(&snapshot),
        &["dumps".to_owned()],
    );
    assert_eq!(groups[0].members.len(), 3);
}
