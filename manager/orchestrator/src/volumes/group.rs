//! The volumes that must be on one node, because the same tasks use them.

use std::{collections::BTreeSet, sync::Arc};

use skep_model::{reason::no_node, volume::directory::is_directory};
use skep_proto::v1::{Node, Service};
use skep_store::{Snapshot, Task};

use super::{Recorded, Users, copy_on};
use crate::{
    facts::is_live,
    ids::NodeId,
    scheduler::{self, Choice},
    time::Time,
};

/// Volumes that move together, and share each point in time.
#[derive(Clone, Debug)]
pub struct Group {
    /// The names of the volumes and directories, sorted.
    pub names: Vec<String>,
    /// The ID of their node.
    pub node_id: String,
    /// The names of the services that use them and can move.
    pub services: BTreeSet<String>,
    /// The tasks that another node would get with them.
    tasks: Vec<Task>,
}

impl Group {
    /// Returns the group of a copy.
    pub fn of(snapshot: &Snapshot, users: &Users<'_>, first: Recorded) -> Self {
        let node_id = first.node_id.clone();
        let (mut names, mut tasks) = (
            BTreeSet::from([first.name.clone()]),
            Vec::<&Arc<Task>>::new(),
        );
        let (mut waiting, mut services) = (vec![first], BTreeSet::new());
        while let Some(copy) = waiting.pop() {
            let found = users.on(&copy).filter(|user| user.can_move);
            let found = Vec::from_iter(found.map(|user| user.task.clone()));
            let is_found = |task: &Arc<Task>| found.iter().any(|other| Arc::ptr_eq(other, task));
            for user in users.all().filter(|user| is_found(&user.task)) {
                let other =
                    copy_on(snapshot, &user.volume.name, &node_id).filter(|other| !other.outdated);
                waiting.extend(other.filter(|other| names.insert(other.name.clone())));
                services.insert(user.task.service_annotations().name.clone());
                if is_live(&user.task) && !tasks.iter().any(|task| Arc::ptr_eq(task, &user.task)) {
                    tasks.push(&user.task);
                }
            }
        }
        Self {
            names: names.into_iter().collect(),
            node_id,
            services,
            tasks: tasks.iter().map(|task| successor(snapshot, task)).collect(),
        }
    }

    /// Returns a directory of the host among the names. Skep copies none.
    pub fn directory(&self) -> Option<&str> {
        self.names
            .iter()
            .map(String::as_str)
            .find(|name| is_directory(name))
    }

    /// Whether a node could run each of the tasks now.
    pub fn fits(&self, snapshot: &Snapshot, node_id: &str, now: Time) -> bool {
        snapshot.get::<Node>(node_id).is_some_and(|node| {
            let mut tasks = self.tasks.iter();
            tasks.all(|task| scheduler::assign(snapshot, task, node, now).is_ok())
        })
    }

    /// Returns the node that the scheduler prefers among the others. `only` can be empty. `refusal` comes before the
    /// needs of the tasks, and `obstacle` after them.
    pub(crate) fn choose(
        &self,
        snapshot: &Snapshot,
        only: &str,
        now: Time,
        refusal: impl Fn(&Node) -> Option<&'static str>,
        obstacle: impl Fn(&Node) -> Option<&'static str>,
    ) -> Result<Arc<Node>, String> {
        let is_unfit = |node: &Node| !self.fits(snapshot, &node.id, now);
        let choice = Choice {
            only: Some(NodeId::new(only)).filter(|id| !id.is_empty()),
            obstacle: |node: &Node| {
                (node.id == self.node_id)
                    .then_some("the present copy")
                    .or_else(|| refusal(node))
                    .or_else(|| is_unfit(node).then_some("no place for all services that use it"))
                    .or_else(|| obstacle(node))
            },
        };
        let task = self.tasks.first().cloned().unwrap_or_default();
        scheduler::choose(snapshot, &task, &choice, now).map_err(|counts| no_node(&counts))
    }
}

/// Returns a task with the placement of its service, if nothing else differs. Such a change replaces no task.
fn successor(snapshot: &Snapshot, task: &Task) -> Task {
    let mut next = task.clone();
    if let Some(service) = snapshot.get::<Service>(&task.service_id) {
        let spec = service.spec().task();
        next.spec_mut().placement.clone_from(&spec.placement);
        if next.spec() == spec {
            return next;
        }
    }
    task.clone()
}
