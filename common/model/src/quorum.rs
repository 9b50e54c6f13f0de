//! The members of a replicated application, which the label [`QUORUM`] groups, and when one of them may stop.
//!
//! # Rules
//! - A member may stop while all others are up. A member that is down can always be changed.
//! - A member whose state is uncertain is neither up nor down. Otherwise a new leader, which counts no node as ready at
//!   first, would replace all members at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use skep_proto::{
    Timestamp,
    v1::{
        Node, Service, ServiceSpec, Task, TaskState, node_spec::Availability, node_status,
        service_spec::Mode,
    },
};

use crate::{
    constraint, disk_fault,
    executor::UNAVAILABLE,
    labels::{QUORUM, STACK, STOPPED},
    node,
    overlay::STOPPING,
    service::{is_global, is_job},
    task::slot_name,
};

/// The key in the metadata of `MoveLocalVolume` with which the move does not wait for other members.
pub const IGNORE_KEY: &str = "skep-ignore-quorum";

/// The leader compares each member with all others, which must not slow it down.
const MAX_REPLICAS: u64 = 100;

/// Identifies a group. The stack is a part of it, so that no team can block the services of another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupId {
    stack: Option<String>,
    name: String,
}

impl GroupId {
    /// Returns the group of a service, if it has one.
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        let labels = &spec.annotations().labels;
        Some(Self {
            name: QUORUM.get(labels).filter(|_| !is_job(spec))?,
            stack: labels.get(STACK).cloned(),
        })
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// The state of a member. A later one is the better explanation for a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Its only task runs on a node that is ready.
    Up,
    /// It is up, and its monitor period has not ended. Only the leader tells this from [`Self::Up`].
    Monitored,
    /// Its task runs, and another one of its slot starts or stops.
    Replaced,
    /// Its task ran at the last report, but its node reconnects, shuts down or cannot run tasks.
    Uncertain,
    /// It has no task that runs and is meant to keep running.
    Down,
}

/// One slot of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// Its name for users, such as `db.2`.
    pub name: String,
    /// Its group.
    pub group: GroupId,
    /// The ID of its service.
    pub service_id: String,
    /// The number of its slot. It is 0 in a global service.
    pub slot: u64,
    /// The ID of the node on which it runs. Empty if it is down.
    pub node_id: String,
    /// Its state.
    pub state: State,
    /// The time since which it has been running.
    pub since: Option<Timestamp>,
}

/// The reason why a member must keep running. Its text completes the sentence "It waits for …".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    group: GroupId,
    /// The name of the member that is not up.
    member: String,
    state: State,
}

impl Obstacle {
    /// The remedy that errors name for an obstacle.
    pub const REMEDY: &str = "bring that member back, or add --ignore-quorum";
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = match self.state {
            State::Up | State::Monitored => "has just started",
            State::Replaced => "is being replaced",
            State::Uncertain => "is on a node that is not ready",
            State::Down => "is down",
        };
        let Self { group, member, .. } = self;
        write!(f, "the quorum {group}, whose member {member} {state}")
    }
}

/// The members of one application.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// Its members.
    pub members: Vec<Member>,
}

impl Group {
    /// Returns the groups of these services.
    pub fn all<'a>(
        services: impl IntoIterator<Item = &'a Service>,
        tasks: &[Task],
        nodes: impl IntoIterator<Item = &'a Node>,
    ) -> Vec<Self> {
        let nodes = BTreeMap::from_iter(nodes.into_iter().map(|node| (&*node.id, node)));
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for service in services {
            if let Some(id) = GroupId::of(service.spec()) {
                let members = members(&id, service, tasks, &nodes);
                groups.entry(id).or_default().extend(members);
            }
        }
        Vec::from_iter(groups.into_values().map(|members| Self { members }))
    }

    /// Returns the members that run on a node.
    pub fn on<'a>(&'a self, node_id: &'a str) -> impl Iterator<Item = &'a Member> {
        let members = self.members.iter();
        members.filter(move |member| member.node_id == node_id)
    }

    /// Returns why a member must not stop now. `ignored` has the names of the members for which nothing waits.
    pub fn obstacle(&self, member: &Member, ignored: &[String]) -> Option<Obstacle> {
        let others = self.members.iter().filter(|other| *other != member);
        let awaited = others.filter(|other| match (member.state, other.state) {
            (State::Down, _) | (_, State::Up) => false,
            // Neither replacement could end otherwise.
            (State::Replaced, State::Replaced) => false,
            _ => !ignored.contains(&other.name),
        });
        awaited
            .max_by_key(|other| other.state)
            .map(|other| Obstacle {
                group: other.group.clone(),
                member: other.name.clone(),
                state: other.state,
            })
    }
}

/// Whether a node meets the placement constraints of a service.
pub fn meets_constraints(service: &Service, node: &Node) -> bool {
    let placement = service.spec().task().placement.as_ref();
    let parsed = placement.and_then(|placement| constraint::parse(&placement.constraints).ok());
    let mut constraints = parsed.iter().flatten();
    constraints.all(|constraint| constraint.matches(node))
}

type Nodes<'a> = BTreeMap<&'a str, &'a Node>;

fn members(group: &GroupId, service: &Service, tasks: &[Task], nodes: &Nodes<'_>) -> Vec<Member> {
    let (spec, is_global) = (service.spec(), is_global(service.spec()));
    let mut slots = BTreeMap::<(u64, &str), Vec<&Task>>::new();
    for task in tasks.iter().filter(|task| task.service_id == service.id) {
        if task.desired_state() < TaskState::Remove || is_active(task, nodes) {
            let node_id = if is_global { &*task.node_id } else { "" };
            slots.entry((task.slot, node_id)).or_default().push(task);
        }
    }
    if let Some(Mode::Replicated(mode)) = &spec.mode {
        let taken = BTreeSet::from_iter(slots.keys().map(|(slot, _)| *slot));
        let missing = (1..).find(|slot| !taken.contains(slot));
        let missing = missing.filter(|_| (taken.len() as u64) < mode.replicas);
        slots.extend(missing.map(|slot| ((slot, ""), Vec::new())));
    } else if is_global {
        // A global service gives up its slot on a node that is down or drained, but its application still counts it.
        for node in nodes.values().filter(|node| is_down(node)) {
            if node.spec().availability() != Availability::Drain {
                slots.entry((0, &node.id)).or_default();
            }
        }
        slots.retain(|(_, node_id), tasks| {
            let node = nodes.get(node_id);
            node.is_some_and(|node| meets_constraints(service, node))
                || tasks.iter().any(|task| is_active(task, nodes))
        });
    }
    // The same holds for a service that `stack stop` has stopped for a while.
    if slots.is_empty() && spec.annotations().labels.contains_key(STOPPED.name) {
        slots.insert((0, ""), Vec::new());
    }
    let members = slots.into_iter().map(|((slot, node_id), mut tasks)| {
        tasks.retain(|task| is_active(task, nodes));
        let running = tasks.iter().find(|task| {
            task.desired_state() <= TaskState::Running
                && task.status().state() == TaskState::Running
        });
        let host = nodes.get(node_id).map_or(node_id, |node| node::name(node));
        Member {
            name: slot_name(&spec.annotations().name, slot, host),
            group: group.clone(),
            service_id: service.id.clone(),
            slot,
            node_id: running.map(|task| task.node_id.clone()).unwrap_or_default(),
            state: match running {
                None => State::Down,
                Some(task) if !is_confirmed(task, nodes) => State::Uncertain,
                Some(_) if tasks.len() > 1 => State::Replaced,
                Some(_) => State::Up,
            },
            since: running.and_then(|task| task.status().applied_at),
        }
    });
    members.collect()
}

/// Whether a task is about to run, runs, or still stops, for example in its `pre_stop` hook.
fn is_active(task: &Task, nodes: &Nodes<'_>) -> bool {
    let is_wanted = task.desired_state() <= TaskState::Running;
    match (task.status().state(), nodes.get(&*task.node_id)) {
        (state, _) if state < TaskState::Assigned => is_wanted,
        (state, Some(node)) if state <= TaskState::Running && !is_down(node) => {
            // A node with a faulty disk may never report the end of a task.
            is_wanted || !disk_fault::affects_all_tasks(node)
        }
        _ => false,
    }
}

/// Whether the node of a running task is ready, and has not begun to stop that task on its own.
fn is_confirmed(task: &Task, nodes: &Nodes<'_>) -> bool {
    nodes.get(&*task.node_id).is_some_and(|node| {
        node.status().state() == node_status::State::Ready
            && node::label(node, UNAVAILABLE).is_none()
            && task.status().message != STOPPING
    })
}

fn is_down(node: &Node) -> bool {
    node.status().state() == node_status::State::Down
}

/// Returns why a service cannot be in a group.
pub(crate) fn problem(spec: &ServiceSpec) -> Option<String> {
    spec.annotations().labels.get(QUORUM.name)?;
    let reason = match &spec.mode {
        _ if is_job(spec) => "the tasks of a job end, so they cannot be members".to_owned(),
        Some(Mode::Replicated(mode)) if mode.replicas > MAX_REPLICAS => {
            format!("at most {MAX_REPLICAS} replicas can be members")
        }
        _ => return None,
    };
    Some(format!("label {QUORUM}: {reason}; remove the label"))
}
