//! The cluster state that `top` shows. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::{
    skep::GetRaftStatusResponse,
    v1::{Node, Service, Task, TaskState, WatchActionKind, WatchMessage, object::Object},
};

use super::feed::Update;
use crate::output::node_name;

/// The maximum number of services that the managers are asked about at a time.
const MAX_EXPLAINED: usize = 20;

/// The objects of the cluster by ID, and the status of the managers.
#[derive(Debug, Default)]
pub(super) struct Model {
    pub nodes: BTreeMap<String, Node>,
    pub services: BTreeMap<String, Service>,
    pub tasks: BTreeMap<String, Task>,
    pub raft: Option<GetRaftStatusResponse>,
    /// The reasons why tasks wait, by task ID.
    pub waits: BTreeMap<String, String>,
    pub usage: skep_client::usage::Reading,
    /// The error that prevents updates. If it is set, the model may be out of date.
    pub problem: Option<String>,
}

impl Model {
    /// Applies an update. Returns whether it has changed anything.
    pub(super) fn update(&mut self, update: Update) -> bool {
        match update {
            Update::Objects(skep_client::Objects {
                nodes,
                services,
                tasks,
            }) => {
                self.nodes = by_id(nodes, |node| &node.id);
                self.services = by_id(services, |service| &service.id);
                self.tasks = by_id(tasks, |task| &task.id);
                self.problem = None;
            }
            Update::Changes(message) => {
                let is_empty = message.events.is_empty();
                self.apply(message);
                return !is_empty;
            }
            Update::Managers { raft, waits } => {
                let is_same = self.raft == raft && self.waits == waits && self.problem.is_none();
                (self.raft, self.waits, self.problem) = (raft, waits, None);
                return !is_same;
            }
            Update::Usage(reading) => {
                return std::mem::replace(&mut self.usage, reading) != self.usage;
            }
            Update::Problem(text) => {
                let is_same = self.problem.as_ref() == Some(&text);
                self.problem = Some(text);
                return !is_same;
            }
        }
        true
    }

    fn apply(&mut self, message: WatchMessage) {
        fn put<T>(objects: &mut BTreeMap<String, T>, id: String, object: T, is_removed: bool) {
            if is_removed {
                objects.remove(&id);
            } else {
                objects.insert(id, object);
            }
        }
        for event in message.events {
            let is_removed = event.action() == WatchActionKind::WatchActionRemove;
            match event.object.and_then(|object| object.object) {
                Some(Object::Node(it)) => put(&mut self.nodes, it.id.clone(), it, is_removed),
                Some(Object::Service(it)) => put(&mut self.services, it.id.clone(), it, is_removed),
                Some(Object::Task(it)) => put(&mut self.tasks, it.id.clone(), it, is_removed),
                _ => {}
            }
        }
    }

    /// Returns the IDs of up to `MAX_EXPLAINED` services that have waiting tasks.
    pub(super) fn waiting_services(&self) -> Vec<String> {
        let waiting = self.tasks.values().filter(|task| is_waiting(task));
        let services: BTreeSet<_> = waiting.map(|task| &task.service_id).collect();
        let services = services.into_iter().filter(|id| !id.is_empty());
        services.take(MAX_EXPLAINED).cloned().collect()
    }

    /// Returns the name of a node, or its ID if it was removed.
    pub(super) fn node_name(&self, id: &str) -> String {
        let beside = || {
            self.nodes
                .values()
                .find(|it| skep_model::machine::swarmd_id(it) == Some(id))
        };
        self.nodes
            .get(id)
            .or_else(beside)
            .map_or_else(|| id.to_owned(), node_name)
    }

    /// Returns one line about the whole cluster.
    pub(super) fn summary(&self) -> String {
        let (mut running, mut waiting) = (0_usize, 0_usize);
        for task in self.tasks.values().filter(|task| is_wanted(task)) {
            running += usize::from(task.status().state() == TaskState::Running);
            waiting += usize::from(is_waiting(task));
        }
        let mut parts = vec![
            self.managers(),
            count(self.nodes.len(), "node"),
            count(self.services.len(), "service"),
            format!("{} running", count(running, "task")),
            format!("{waiting} waiting"),
        ];
        parts.retain(|part| !part.is_empty());
        parts.join(", ")
    }

    /// Returns a text with the leader's name and the number of reachable managers.
    fn managers(&self) -> String {
        let Some(raft) = &self.raft else {
            return String::new();
        };
        let mut members = raft.members.iter();
        let leader = members.find(|member| member.raft_id == raft.leader_raft_id);
        let leader = match leader {
            Some(leader) => format!("{} leads", self.node_name(&leader.node_id)),
            None => "no leader".to_owned(),
        };
        match raft.quorum {
            Some(quorum) if quorum.voters > 1 => {
                format!("{leader}, {}/{} managers", quorum.reachable, quorum.voters)
            }
            _ => leader,
        }
    }
}

/// Whether a task should run, or complete if it belongs to a job.
pub(super) fn is_wanted(task: &Task) -> bool {
    task.desired_state() <= TaskState::Complete
}

/// Whether a task should be running but has not started yet.
pub(super) fn is_waiting(task: &Task) -> bool {
    is_wanted(task) && task.status().state() < TaskState::Running
}

fn by_id<T>(objects: Vec<T>, id: impl Fn(&T) -> &String) -> BTreeMap<String, T> {
    let objects = objects.into_iter();
    objects
        .map(|object| (id(&object).clone(), object))
        .collect()
}

fn count(count: usize, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        count => format!("{count} {noun}s"),
    }
}
