//! The services that use each copy, or will at their next start.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::{Arc, OnceLock},
};

use skep_model::{
    compose,
    service::is_global,
    volume::{self, Mounted},
};
use skep_proto::{
    skep::VolumeRecord,
    v1::{Service, TaskSpec},
};
use skep_store::{Snapshot, Task};

use super::{
    Recorded, Site, copies, copy_on, mounted,
    site::{model, node_name},
};
use crate::{
    facts::{is_down, is_live, is_on_node, node_of},
    ids::ServiceId,
};

/// A task with a local volume. For a service without tasks, it is a model of its next one.
#[derive(Debug)]
pub(super) struct User {
    pub task: Arc<Task>,
    pub volume: Mounted,
    /// The node of its copy. `None` if it may get any of them.
    node_id: Option<String>,
    /// Whether the volume is the data of its slot.
    is_own: bool,
    /// Whether its service exists, and can run on another node instead.
    pub can_move: bool,
}

/// The users of all local volumes in a snapshot.
#[derive(Debug)]
pub struct Users<'a> {
    snapshot: &'a Snapshot,
    by_volume: BTreeMap<String, Vec<User>>,
    /// The names of the services that mount each volume, with any driver and on any node.
    mounting: BTreeMap<String, BTreeSet<String>>,
    unused: OnceLock<Vec<Recorded>>,
}

impl<'a> Users<'a> {
    /// Reads all tasks and services.
    pub fn of(snapshot: &'a Snapshot) -> Self {
        let has_named =
            |spec: &TaskSpec| volume::named(spec).next().is_some() || compose::follows(spec);
        let tasks = snapshot
            .all::<Task>()
            .filter(|it| is_live(it) || is_on_node(it))
            // The task of a removed service stays in the store while its node is down.
            .filter(|task| {
                ServiceId::of_task(task).find(snapshot).is_some()
                    || !is_down(node_of(snapshot, task))
            });
        let mut tasks: Vec<Arc<Task>> = tasks.filter(|it| has_named(it.spec())).cloned().collect();
        let busy: HashSet<String> = tasks
            .iter()
            .filter(|it| is_live(it))
            .map(|it| it.service_id.clone())
            .collect();
        let idle = snapshot
            .all::<Service>()
            .filter(|it| !busy.contains(&it.id) && has_named(it.spec().task()));
        tasks.extend(idle.map(|service| Arc::new(model(service))));
        let mut by_volume = BTreeMap::<String, Vec<User>>::new();
        let mut mounting = BTreeMap::<String, BTreeSet<String>>::new();
        for task in tasks {
            for volume in volume::named_of_task(&task.to_wire(), node_of(snapshot, &task)) {
                let services = mounting.entry(volume.name).or_default();
                services.insert(task.service_annotations().name.clone());
            }
            let spec = ServiceId::of_task(&task).find(snapshot).map(|it| it.spec());
            let can_move = spec.is_some_and(|it| !is_global(it));
            let site = (task.node_id.is_empty() && can_move).then(|| Site::of(snapshot, &task));
            for volume in mounted(snapshot, &task) {
                let mut anchors = site.iter().flat_map(|it| &it.anchors);
                let anchored = anchors
                    .find(|it| it.copy.name == volume.name)
                    .map(|it| &it.copy.node_id);
                let user = User {
                    node_id: anchored
                        .or(Some(&task.node_id).filter(|it| !it.is_empty()))
                        .cloned(),
                    is_own: spec.is_some_and(|it| volume.belongs_to_slot(it)),
                    task: task.clone(),
                    volume,
                    can_move,
                };
                by_volume
                    .entry(user.volume.name.clone())
                    .or_default()
                    .push(user);
            }
        }
        Self {
            snapshot,
            by_volume,
            mounting,
            unused: OnceLock::new(),
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &User> {
        self.by_volume.values().flatten()
    }

    pub(super) fn on<'b>(&'b self, copy: &'b VolumeRecord) -> impl Iterator<Item = &'b User> {
        self.by_volume
            .get(&copy.name)
            .into_iter()
            .flatten()
            .filter(|user| match copy.outdated {
                true => is_on_node(&user.task) && user.task.node_id == copy.node_id,
                false => user.node_id.as_ref().is_none_or(|id| *id == copy.node_id),
            })
    }

    /// Returns the present copies of the volumes that no service mounts.
    pub(super) fn unused(&self) -> &[Recorded] {
        self.unused.get_or_init(|| {
            let mut all = copies(self.snapshot, "");
            all.retain(|copy| !copy.outdated && !self.by_volume.contains_key(&copy.name));
            all
        })
    }

    /// Returns the present copies that are the data of the services whose names `is_wanted` accepts.
    pub(crate) fn own_copies(&self, is_wanted: impl Fn(&String) -> bool) -> Vec<Recorded> {
        let owners = self
            .all()
            .filter(|user| user.is_own && is_wanted(&user.task.service_annotations().name));
        let copies = owners
            .filter_map(|user| copy_on(self.snapshot, &user.volume.name, user.node_id.as_ref()?));
        copies.filter(|copy| !copy.outdated).collect()
    }

    /// Returns the names of the services that use the copy on a node. It need not have a record.
    ///
    /// An external copy has a plugin or options, so tasks on other nodes may have the same data.
    pub fn services(&self, name: &str, node_id: &str, is_external: bool) -> Vec<String> {
        if is_external {
            let services = self.mounting.get(name).into_iter().flatten();
            return services.cloned().collect();
        }
        let copy = VolumeRecord {
            name: name.to_owned(),
            node_id: node_id.to_owned(),
            outdated: copy_on(self.snapshot, name, node_id).is_some_and(|it| it.outdated),
            ..VolumeRecord::default()
        };
        let names = self
            .on(&copy)
            .map(|it| it.task.service_annotations().name.clone());
        names.collect::<BTreeSet<String>>().into_iter().collect()
    }

    /// Returns the copy that is the data of a slot, or else the only one that is not outdated. `None` if there is none
    /// at all.
    ///
    /// # Errors
    /// Names the nodes if there are several.
    pub fn main(&self, name: &str) -> Result<Option<Recorded>, String> {
        let mut found = copies(self.snapshot, name);
        found.retain(|it| !it.outdated);
        let users = self.by_volume.get(name).map_or(&[][..], Vec::as_slice);
        let own: HashSet<&String> = users
            .iter()
            .filter(|it| it.is_own)
            .filter_map(|it| it.node_id.as_ref())
            .collect();
        let is_main = |copy: &Recorded| {
            own.contains(&copy.node_id) || users.is_empty() && !copy.services.is_empty()
        };
        if found.iter().any(is_main) {
            found.retain(is_main);
        }
        if found.len() <= 1 {
            return Ok(found.pop());
        }
        let nodes: Vec<&str> = found
            .iter()
            .take(5)
            .map(|it| node_name(self.snapshot, &it.node_id))
            .collect();
        Err(format!(
            "{} nodes have a volume {name} of their own, such as {}; name one of them",
            found.len(),
            nodes.join(", ")
        ))
    }

    /// Returns the main copy, or the one on a node.
    ///
    /// # Errors
    /// Fails if there is no such record, or the main one is ambiguous.
    pub fn find(&self, name: &str, node_id: &str) -> Result<Recorded, String> {
        let found = match node_id {
            "" => self.main(name)?,
            id => copy_on(self.snapshot, name, id),
        };
        found.ok_or_else(|| {
            format!(
                "the cluster has no record of such a volume {name}; if a node has it, record it with `swarmctl volume create {name} --node NODE`"
            )
        })
    }
}
