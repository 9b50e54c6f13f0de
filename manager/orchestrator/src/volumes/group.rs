//! The volumes that must be on one node, because the same tasks use them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_model::{
    node,
    reason::no_node,
    volume::{self, Scope, directory::is_directory},
};
use skep_proto::v1::{Node, Service, node_spec::Availability};
use skep_proto_internal::inventory::VolumeGroup;
use skep_store::{By, Snapshot, Task};

use super::{Recorded, Users, copies, copy_on, of_service};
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
    /// The primaries on other nodes that the same tasks need. Those tasks wait.
    pub apart: Vec<Recorded>,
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
        let mut apart = Vec::new();
        while let Some(copy) = waiting.pop() {
            let found = users.on(&copy).filter(|user| user.can_move);
            let found = Vec::from_iter(found.map(|user| user.task.clone()));
            let is_found = |task: &Arc<Task>| found.iter().any(|other| Arc::ptr_eq(other, task));
            for user in users.all().filter(|user| is_found(&user.task)) {
                let other =
                    copy_on(snapshot, &user.volume.name, &node_id).filter(|other| !other.outdated);
                if other.is_none() {
                    apart.extend(users.main(&user.volume.name).ok().flatten());
                }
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
            apart,
            tasks: tasks.iter().map(|task| successor(snapshot, task)).collect(),
        }
    }

    /// Returns the unused volumes on its node that were the data of the same services. A rollback or a new deploy needs them.
    pub fn former(&self, snapshot: &Snapshot, users: &Users<'_>) -> Vec<String> {
        let is_single = |name: &String| {
            let mut services = snapshot.find::<Service>(By::name(name));
            services.all(|service| {
                volume::is_single(service.spec())
                    || of_service(service)
                        .iter()
                        .all(|mounted| mounted.scope == Scope::Service)
            })
        };
        let own = self
            .names
            .iter()
            .filter_map(|name| copy_on(snapshot, name, &self.node_id));
        let mut owners =
            BTreeSet::from_iter(own.flat_map(|copy| copy.services.clone()).filter(is_single));
        let mut unused = Vec::from_iter(
            users
                .unused()
                .iter()
                .filter(|copy| copy.node_id == self.node_id && !self.names.contains(&copy.name)),
        );
        let mut former = Vec::new();
        while let Some(index) = unused
            .iter()
            .position(|copy| copy.services.iter().any(|name| owners.contains(name)))
        {
            let copy = unused.swap_remove(index);
            owners.extend(copy.services.iter().filter(|name| is_single(name)).cloned());
            former.push(copy.name.clone());
        }
        former
    }

    /// Returns the volumes of its removed services that were beside it once, and are on other nodes now.
    ///
    /// No task shows any more that they belong together. The volumes of different replicas have never met.
    fn separated(&self, snapshot: &Snapshot, users: &Users<'_>) -> Vec<Recorded> {
        let is_removed = |name: &String| snapshot.find::<Service>(By::name(name)).next().is_none();
        let belong_together = |own: &Recorded, other: &Recorded| {
            own.services
                .iter()
                .any(|name| other.services.contains(name) && is_removed(name))
                && copies(snapshot, &own.name)
                    .iter()
                    .any(|copy| copy_on(snapshot, &other.name, &copy.node_id).is_some())
        };
        let (mut here, mut elsewhere): (Vec<_>, Vec<_>) = users
            .unused()
            .iter()
            .partition(|copy| copy.node_id == self.node_id);
        here.retain(|copy| self.names.contains(&copy.name));
        elsewhere.retain(|other| here.iter().any(|own| belong_together(own, other)));
        elsewhere.into_iter().cloned().collect()
    }

    /// Returns the part that a standby must take over: the volumes, and the tasks of these services.
    pub(crate) fn essential(&self, services: &[String]) -> Self {
        let mut part = self.clone();
        if !part.names.iter().all(|name| is_directory(name)) {
            part.names.retain(|name| !is_directory(name));
        }
        part.tasks
            .retain(|task| services.contains(&task.service_annotations().name));
        part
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
        scheduler::choose(snapshot, &task, &choice, now).map_err(|counts| {
            match snapshot.get::<Node>(only) {
                Some(node) if node.spec().availability() != Availability::Active => format!(
                    "{}; first run `swarmctl node activate {}`",
                    no_node(&counts),
                    node::name(node)
                ),
                _ => no_node(&counts),
            }
        })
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

/// Returns the groups of these volumes, or of all if there are no names. They include former volumes, and those that are apart.
pub fn groups(snapshot: &Snapshot, users: &Users<'_>, names: &[String]) -> Vec<VolumeGroup> {
    let mut waiting = match names {
        [] => BTreeSet::from_iter(copies(snapshot, "").iter().map(|copy| copy.name.clone())),
        names => names.iter().cloned().collect(),
    };
    let mut groups = Vec::new();
    while let Some(name) = waiting.pop_first() {
        let Ok(Some(primary)) = users.main(&name) else {
            continue;
        };
        let (node_id, mut members, mut parts) =
            (primary.node_id.clone(), BTreeMap::new(), vec![primary]);
        while let Some(first) = parts.pop() {
            let part = Group::of(snapshot, users, first);
            for name in [part.names.clone(), part.former(snapshot, users)].concat() {
                members.extend(
                    copy_on(snapshot, &name, &part.node_id).map(|copy| (name, copy.source())),
                );
            }
            parts.extend(part.separated(snapshot, users));
            parts.extend(part.apart);
            parts.retain(|copy| !members.contains_key(&copy.name));
        }
        members.keys().for_each(|name| _ = waiting.remove(name));
        groups.push(VolumeGroup {
            node_id,
            members: members.into_values().collect(),
        });
    }
    groups
}
