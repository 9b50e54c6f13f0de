//! A property test: the scheduler must make the same decisions as a simple reference scheduler without caches.

use std::{collections::BTreeMap, sync::Arc};

use proptest::prelude::*;
use skep_proto::v1::{
    DiscreteGenericResource, Endpoint, GenericResource, Node, Placement, PlacementPreference,
    PortConfig, ResourceRequirements, Resources, Service, SpreadOver, TaskState, Version,
    generic_resource::Resource, node_spec::Availability, node_status,
    placement_preference::Preference, port_config::PublishMode,
};
use skep_store::{By, Error, Route, Snapshot, Subscription, Task};

use super::{
    RENEWAL, Scheduler, advice,
    filters::{Needs, Refusals},
    node_info::{NodeInfo, group},
    rank::Rank,
    spread::{self, Tree},
};
use crate::{
    driver::Driver,
    reconciler::Reconciler as _,
    time::Time,
    world::{World, node},
};

/// Where each pending task goes, by task ID. `None` for no node.
type Decisions = BTreeMap<String, Option<String>>;

fn view_all(snapshot: &Snapshot, now: Time) -> Vec<NodeInfo> {
    let view = |node: &Arc<Node>| NodeInfo::read(snapshot, node, now);
    snapshot.all::<Node>().map(view).collect()
}

/// The simple scheduler: for each group of tasks it filters and sorts all nodes.
fn decide(snapshot: &Snapshot, now: Time) -> Decisions {
    let mut nodes = view_all(snapshot, now);
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for task in snapshot.find::<Task>(By::task_state(TaskState::Pending)) {
        let group = group(task);
        let alone = group.1.is_none().then_some(&task.id);
        groups.entry((group, alone)).or_default().push(task);
    }
    let mut decisions = Decisions::new();
    for ((group, _), tasks) in groups {
        let needs = Needs::find(tasks[0], snapshot);
        let mut branches = BTreeMap::<_, Vec<_>>::new();
        let mut present = Vec::new();
        for (place, info) in nodes.iter().enumerate() {
            let path = spread::path(&needs.spread, &info.node);
            present.extend(vec![path.clone(); info.active_of(group.0)]);
            if needs.obstacle(info).is_none() {
                branches.entry(path).or_default().push(place);
            }
        }
        for places in branches.values_mut() {
            places.sort_by_key(|&place| Rank::of(&nodes[place], group, &needs.label_rules));
        }
        let branches: Vec<_> = branches.into_iter().collect();
        let numbered: Vec<_> = branches.iter().map(|(path, _)| path).zip(0..).collect();
        let mut tree = Tree::new(&numbered, &present);
        for task in tasks {
            let rank = |place: usize| Rank::of(&nodes[place], group, &needs.label_rules);
            let next = tree.next(
                &|branch| branches[branch as usize].1.clone(),
                &|place| needs.obstacle(&nodes[place]).is_none(),
                &|a, b| rank(a) < rank(b),
            );
            if let Some(place) = next {
                nodes[place].assign(task);
            }
            let id = next.map(|place| nodes[place].node.id.clone());
            decisions.insert(task.id.clone(), id);
        }
    }
    decisions
}

/// Returns the reason that a task must have, if it finds no node.
fn reason(snapshot: &Snapshot, task: &Task, now: Time) -> String {
    let mut refusals = Refusals::default();
    let nodes = view_all(snapshot, now);
    let needs = Needs::find(task, snapshot);
    for info in &nodes {
        let obstacle = needs.obstacle(info);
        refusals.add(obstacle.expect("the task has no node"));
    }
    let reason = match &*refusals.explain() {
        "" => "no suitable node".to_owned(),
        texts => format!("no suitable node ({texts})"),
    };
    advice::explain(reason, &needs, &nodes)
}

const NODES: u8 = 7;

#[derive(Clone, Debug)]
enum Op {
    /// Create tasks of a service.
    Tasks {
        service: u8,
        kind: u8,
        count: u8,
    },
    /// Move the n-th task that has a node to this state.
    Report(u8, TaskState),
    /// Let all tasks on a node fail.
    Crash(u8),
    /// Remove the n-th task.
    Remove(u8),
    /// Request the end of the n-th task.
    Stop(u8),
    Availability(u8, Availability),
    State(u8, node_status::State),
    Label(u8, bool),
    /// Change the name of a service.
    Rename(u8),
    /// Remove a node, or create it if it does not exist.
    Toggle(u8),
    Schedule,
    /// Schedule while somebody else changes the n-th pending task.
    Conflict(u8),
    /// Let this many seconds pass.
    Pass(u64),
}

fn op() -> impl Strategy<Value = Op> {
    use node_status::State;
    let states = prop_oneof![
        1 => Just(TaskState::Running),
        3 => Just(TaskState::Failed),
        1 => Just(TaskState::Complete),
    ];
    let availability = prop_oneof![Just(Availability::Active), Just(Availability::Pause)];
    let node_state = prop_oneof![2 => Just(State::Ready), 1 => Just(State::Down)];
    prop_oneof![
        6 => (0..4_u8, 0..8_u8, 1..12_u8)
            .prop_map(|(service, kind, count)| Op::Tasks { service, kind, count }),
        6 => (any::<u8>(), states).prop_map(|(n, state)| Op::Report(n, state)),
        2 => (0..NODES).prop_map(Op::Crash),
        2 => any::<u8>().prop_map(Op::Remove),
        2 => any::<u8>().prop_map(Op::Stop),
        1 => (0..NODES, availability).prop_map(|(n, to)| Op::Availability(n, to)),
        2 => (0..NODES, node_state).prop_map(|(n, to)| Op::State(n, to)),
        2 => (0..NODES, any::<bool>()).prop_map(|(n, to)| Op::Label(n, to)),
        2 => (0..NODES).prop_map(Op::Toggle),
        1 => (0..4_u8).prop_map(Op::Rename),
        8 => Just(Op::Schedule),
        1 => any::<u8>().prop_map(Op::Conflict),
        1 => (0..400_u64).prop_map(Op::Pass),
    ]
}

/// Returns a pending task. Tasks of a kind have the same requirements.
fn task(number: usize, service: u8, kind: u8) -> Task {
    let mut task = Task {
        // The order of IDs differs from the order of creation.
        id: format!("{:03}-{number}", number * 37 % 1000),
        service_id: format!("service-{service}"),
        // The last kind has no version.
        spec_version: (kind < 7).then_some(Version { index: kind.into() }),
        desired_state: TaskState::Running.into(),
        ..Task::default()
    };
    task.status_mut().set_state(TaskState::Pending);
    let mut placement = Placement::default();
    match kind {
        0 => {
            let labels = ["node.labels.zone", "Node.Labels.rack", "node.role"];
            placement.preferences = labels.map(preference).into();
        }
        1 => placement.constraints = vec!["node.labels.fast==true".to_owned()],
        2 => placement.max_replicas = 2,
        3 => {
            let port = PortConfig {
                publish_mode: PublishMode::Host.into(),
                published_port: 80,
                ..PortConfig::default()
            };
            task.endpoint = Some(
                Endpoint {
                    ports: vec![port],
                    ..Endpoint::default()
                }
                .into(),
            );
        }
        4 | 5 => {
            let gpu = DiscreteGenericResource {
                kind: "gpu".to_owned(),
                value: 1,
            };
            let gpu = GenericResource {
                resource: Some(Resource::DiscreteResourceSpec(gpu)),
            };
            task.spec_mut().resources = Some(ResourceRequirements {
                reservations: Some(Resources {
                    memory_bytes: i64::from(kind) * 500_000_000,
                    generic: if kind == 4 { vec![gpu] } else { Vec::new() },
                    ..Resources::default()
                }),
                ..ResourceRequirements::default()
            });
        }
        _ => {}
    }
    let rules: &[_] = match kind {
        5 => &[("strategy", "binpack")],
        6 => &[
            (
                "constraints",
                "node.labels.zone==~1|2, node.labels.rack!=~1",
            ),
            ("affinities", "service!=s1, service==~s2"),
        ],
        7 => &[
            ("affinities", "service==s0|s3"),
            ("constraints", "node.id!=n5"),
        ],
        _ => &[],
    };
    let labels = rules.iter().map(|(name, rule)| {
        let label = format!("{}{name}", skep_proto::placement::PREFIX);
        (label, (*rule).to_owned())
    });
    task.service_annotations_mut().labels = labels.collect();
    task.spec_mut().placement = Some(placement);
    task
}

fn preference(label: &str) -> PlacementPreference {
    PlacementPreference {
        preference: Some(Preference::Spread(SpreadOver {
            spread_descriptor: label.to_owned(),
        })),
    }
}

fn new_node(n: u8) -> Node {
    let mut node = node(&format!("n{n}"));
    let labels = &mut node.spec_mut().annotations_mut().labels;
    labels.insert("rack".to_owned(), (n % 2).to_string());
    if n > 1 {
        labels.insert("zone".to_owned(), (n / 3).to_string());
    }
    let description = node.description.get_or_insert_default();
    let gpus = DiscreteGenericResource {
        kind: "gpu".to_owned(),
        value: i64::from(n % 3),
    };
    description.resources.get_or_insert_default().generic = vec![GenericResource {
        resource: Some(Resource::DiscreteResourceSpec(gpus)),
    }];
    node
}

/// The scheduler alone, as a manager runs it.
struct Tested {
    driver: Driver<Scheduler>,
    events: Subscription,
}

impl Tested {
    /// Runs the scheduler once, if it has a reason to run. `meanwhile` happens before its writes are
    /// committed. Returns whether there were any.
    fn run(&mut self, world: &mut World, meanwhile: impl FnOnce(&mut World)) -> bool {
        let event = self.events.try_next();
        let is_due = self.driver.wake_at().is_some_and(|at| at <= world.now());
        if event.is_none() && !is_due {
            return false;
        }
        let writes = self.driver.run(&world.snapshot(), event, world.now());
        let has_written = !writes.is_empty();
        meanwhile(world);
        let conflict = world.update(|tx| {
            let failed = writes.into_iter().filter_map(|write| write.apply(tx).err());
            Ok::<_, Error>(failed.last())
        });
        let result = conflict.unwrap().map_or(Ok(()), Err);
        self.driver.committed(result.as_ref().copied(), world.now());
        has_written
    }

    /// Compares the decisions with those of the simple scheduler. Somebody else changes the `stolen`
    /// pending task at the same time.
    fn check(&mut self, world: &mut World, stolen: Option<u8>) -> Result<(), TestCaseError> {
        let expected = decide(&world.snapshot(), world.now());
        let pending: Vec<_> = expected.keys().cloned().collect();
        let stolen = stolen.and_then(|n| pending.get(usize::from(n) % pending.len().max(1)));
        self.run(world, |world| {
            if let Some(id) = stolen {
                world.change::<Task>(id, |task| task.status_mut().message = "changed".to_owned());
            }
        });
        if stolen.is_none() {
            for (id, node_id) in &expected {
                let snapshot = world.snapshot();
                let task = snapshot.get::<Task>(id).unwrap();
                prop_assert_eq!(&task.node_id, node_id.as_deref().unwrap_or(""), "{}", id);
            }
        }
        // Further runs store the reasons, retry failed writes, and refresh the details of the reasons.
        for _ in 0..2 {
            while self.run(world, |_| {}) {}
            world.advance(RENEWAL);
        }
        let (after, now) = (world.snapshot(), world.now());
        prop_assert!(decide(&after, now).values().all(Option::is_none));
        for task in after.find::<Task>(By::task_state(TaskState::Pending)) {
            // The tasks of this model share their slots, which has the look of an update.
            let stored = task.status().err.split("; the old task stays").next();
            prop_assert_eq!(stored, Some(&*reason(&after, task, now)));
        }
        Ok(())
    }
}

fn compare(ops: &[Op]) -> Result<(), TestCaseError> {
    let mut world = World::with_nodes(0);
    world.remove_reconcilers();
    let kinds = Scheduler::default()
        .watches()
        .iter()
        .map(|&kind| Route::Kind(kind));
    let mut tested = Tested {
        driver: Driver::new(Scheduler::default()),
        events: world.store.watch(kinds).1,
    };
    for n in 0..NODES {
        world.create(new_node(n));
    }
    for service in 0..4 {
        let mut object = Service {
            id: format!("service-{service}"),
            ..Service::default()
        };
        object.spec_mut().annotations_mut().name = format!("s{service}");
        world.create(object);
    }
    let mut created = 0;
    for op in ops {
        let nth = |world: &World, n: u8| {
            let snapshot = world.snapshot();
            let tasks: Vec<_> = snapshot.all::<Task>().collect();
            let task = tasks.get(usize::from(n) % tasks.len().max(1));
            task.map(|task| (*task).clone())
        };
        let exists =
            |world: &World, n: u8| world.snapshot().get::<Node>(&format!("n{n}")).is_some();
        match *op {
            Op::Tasks {
                service,
                kind,
                count,
            } => {
                for _ in 0..count {
                    created += 1;
                    world.create(task(created, service, kind));
                }
            }
            Op::Report(n, state) => {
                let task = nth(&world, n);
                let task =
                    task.filter(|task| !task.node_id.is_empty() && task.status().state() < state);
                if let Some(task) = task {
                    world.report(&task.id, state).unwrap();
                }
            }
            Op::Crash(n) => {
                let (snapshot, id) = (world.snapshot(), format!("n{n}"));
                let tasks = snapshot.find::<Task>(By::node(&id));
                for task in tasks.filter(|task| task.status().state() < TaskState::Complete) {
                    world.report(&task.id, TaskState::Failed).unwrap();
                }
            }
            Op::Remove(n) => {
                if let Some(task) = nth(&world, n) {
                    world.remove::<Task>(&task.id);
                }
            }
            Op::Stop(n) => {
                let task = nth(&world, n).filter(|task| !task.node_id.is_empty());
                if let Some(task) = task {
                    let stop = |task: &mut Task| task.set_desired_state(TaskState::Shutdown);
                    world.change::<Task>(&task.id, stop);
                }
            }
            Op::Availability(n, to) if exists(&world, n) => {
                world.availability(&format!("n{n}"), to);
            }
            Op::State(n, to) if exists(&world, n) => world.node_state(&format!("n{n}"), to),
            Op::Label(n, to) if exists(&world, n) => {
                world.change::<Node>(&format!("n{n}"), |node| {
                    let labels = &mut node.spec_mut().annotations_mut().labels;
                    labels.insert("fast".to_owned(), to.to_string());
                })
            }
            Op::Rename(n) => world.change::<Service>(&format!("service-{n}"), |service| {
                let name = &mut service.spec_mut().annotations_mut().name;
                *name = format!("{}{n}", if name.starts_with('s') { 't' } else { 's' });
            }),
            Op::Toggle(n) if exists(&world, n) => world.remove::<Node>(&format!("n{n}")),
            Op::Toggle(n) => world.create(new_node(n)),
            Op::Schedule => tested.check(&mut world, None)?,
            Op::Conflict(n) => tested.check(&mut world, Some(n))?,
            Op::Pass(seconds) => world.pass(std::time::Duration::from_secs(seconds)),
            _ => {}
        }
    }
    tested.check(&mut world, None)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn decisions_are_those_of_a_scheduler_that_keeps_nothing(
        ops in prop::collection::vec(op(), 0..60),
    ) {
        compare(&ops)?;
    }
}
