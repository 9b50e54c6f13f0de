//! Finds the node that has the data of a task.

use std::sync::Arc;

use skep_model::{
    node,
    reason::{Hold, Obstacle, Waiting},
    service::is_global,
    volume::{self, Mounted, Sharing, directory::is_directory, role::Role, starts_empty},
};
use skep_proto::v1::{Node, Service};
use skep_store::{By, Snapshot, Task};

use super::{Recorded, copies, mounts};
use crate::{
    facts::{created_at, is_down, is_live, node_of},
    ids::{NodeId, ServiceId},
};

/// How firmly a task stays with its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tie {
    /// It goes elsewhere if it cannot run there.
    Preferred,
    /// Its service is older than the record. It waits for room, but leaves a node that is not available.
    Earlier,
    /// It runs there, or waits.
    Bound,
}

/// The copy to which a task returns.
#[derive(Clone, Debug)]
pub(crate) struct Anchor {
    pub copy: Recorded,
    pub tie: Tie,
}

/// The nodes that a task needs, prefers and avoids because of its volumes.
#[derive(Debug, Default)]
pub(crate) struct Site {
    /// One for each volume that has one, the firmest first.
    pub anchors: Vec<Anchor>,
    /// The other nodes with a usable copy, and whether it is the data of a service. Those come first.
    pub others: Vec<(NodeId, bool)>,
    /// The nodes that the task must avoid.
    pub closed: Vec<NodeId>,
}

impl Site {
    /// Returns the site of a task, which need not have a node.
    pub fn of(snapshot: &Snapshot, task: &Task) -> Self {
        Self::with(snapshot, task, |name| copies(snapshot, name).into())
    }

    /// Like [`Self::of`], with a source of the records of each volume.
    pub fn with(
        snapshot: &Snapshot,
        task: &Task,
        mut copies: impl FnMut(&str) -> Arc<[Recorded]>,
    ) -> Self {
        let mut site = Self::default();
        let Some(service) = ServiceId::of_task(task).find(snapshot) else {
            return site;
        };
        let last = last_placed(snapshot, task);
        let mut borrowed = Vec::new();
        for mounted in volume::of_task(&task.to_wire(), last.and_then(|it| node_of(snapshot, it))) {
            let copies = copies(&mounted.name);
            // The data of an anonymous volume is with the last task, even if that had no name for it.
            let is_anonymous = mounted.sharing == Sharing::Anonymous;
            let last = last.filter(|task| is_anonymous || mounts(snapshot, task, &mounted.name));
            site.anchors
                .extend(anchor(snapshot, service, &mounted, &copies, last));
            if mounted.sharing == Sharing::Borrowed && !is_directory(&mounted.name) {
                borrowed.push(copies.clone());
            }
            // The most recently used copies come first. Among them, that of the last single replica has the newest data.
            let mut copies = Vec::from_iter(copies.iter());
            copies.sort_by_key(|copy| {
                (
                    copy.is_idle(),
                    !copy.services.contains(&service.spec().annotations().name),
                )
            });
            for copy in copies {
                let id = NodeId::new(&copy.node_id);
                match copy.is_closed() {
                    true => site.closed.push(id),
                    false => site.others.push((
                        id,
                        owner(snapshot, copy).is_some_and(|it| it.id != service.id),
                    )),
                }
            }
        }
        site.anchors.sort_by_key(|it| std::cmp::Reverse(it.tie));
        for copies in borrowed {
            site.keep_with_data(&copies);
        }
        site.others.retain(|(id, _)| !site.closed.contains(id));
        site.others.sort_by_key(|(_, is_owned)| !is_owned);
        site
    }

    /// Makes a bound reader wait if its node lacks a volume whose data is on another node, even if no service owns that
    /// data at present. The reader would create an empty copy, and the next writer could get that one.
    fn keep_with_data(&mut self, copies: &[Recorded]) {
        let Some(bound) = self.bound() else {
            return;
        };
        let has_data = |copy: &&Recorded| {
            Role::of(copy) == Role::Primary && (!copy.services.is_empty() || is_installed(copy))
        };
        if copies.iter().all(|copy| copy.node_id != bound.node_id)
            && let Some(copy) = copies.iter().find(has_data).cloned()
        {
            let tie = Tie::Bound;
            let end = self.anchors.partition_point(|anchor| anchor.tie == tie);
            self.anchors.insert(end, Anchor { copy, tie });
        }
    }

    /// Returns the copy that keeps the task on a node that is not available.
    pub fn bound(&self) -> Option<&Recorded> {
        self.anchors
            .first()
            .filter(|it| it.tie == Tie::Bound)
            .map(|it| &it.copy)
    }

    /// Returns why no node can have the task, whatever its state is.
    pub fn obstacle(&self, snapshot: &Snapshot) -> Option<Waiting> {
        let mut copies = self.anchors.iter().map(|anchor| &anchor.copy);
        if let Some(held) =
            copies.find_map(|copy| Some(Waiting::Held(copy.name.clone(), Hold::of(copy)?)))
        {
            return Some(held);
        }
        let first = self.bound()?;
        let node_of = |copy: &Recorded| node_name(snapshot, &copy.node_id).to_owned();
        let mut bound = self.anchors.iter().filter(|it| it.tie == Tie::Bound);
        let obstacle = match bound.find(|it| it.copy.node_id != first.node_id) {
            Some(Anchor { copy, .. }) => Obstacle::Apart {
                name: copy.name.clone(),
                node: node_of(copy),
            },
            // The remedies for a closed copy would name a node that has left.
            None if snapshot.get::<Node>(&first.node_id).is_none() => return None,
            None if self.closed.iter().any(|id| id.as_str() == first.node_id) => Obstacle::Closed,
            None => return None,
        };
        Some(Waiting::Volume {
            name: first.name.clone(),
            node: node_of(first),
            obstacle,
        })
    }
}

pub(super) fn node_name<'a>(snapshot: &'a Snapshot, id: &'a str) -> &'a str {
    snapshot.get::<Node>(id).map_or(id, |it| node::name(it))
}

/// Returns a task with the parts of a service that decide about its volumes and nodes.
pub(super) fn model(service: &Service) -> Task {
    Task {
        service_id: service.id.clone(),
        slot: u64::from(!is_global(service.spec())),
        spec: Some(service.spec().task().clone().into()),
        service_annotations: service.spec().annotations.clone().map(Into::into),
        ..Task::default()
    }
}

/// Returns the local volumes of the first slot of a service.
pub(crate) fn of_service(service: &Service) -> Vec<Mounted> {
    volume::of_task(&model(service).into(), None)
}

/// Returns the task that runs in the slot of a task, or else the last one that had a node.
fn last_placed<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Task> {
    let slot = snapshot.find::<Task>(By::slot(&task.service_id, task.slot));
    let placed = slot.filter(|it| !it.node_id.is_empty());
    placed
        .max_by_key(|it| (is_live(it), created_at(it), &it.id))
        .map(|it| &**it)
}

fn anchor(
    snapshot: &Snapshot,
    service: &Service,
    mounted: &Mounted,
    copies: &[Recorded],
    last: Option<&Task>,
) -> Option<Anchor> {
    let current = || copies.iter().filter(|it| !it.outdated);
    let (spec, name) = (service.spec(), &service.spec().annotations().name);
    let is_own = mounted.belongs_to_slot(spec);
    let is_apart = mounted.sharing == Sharing::Apart;
    let of_another = |copy: &&Recorded| {
        !is_apart && owner(snapshot, copy).is_some_and(|other| other.id != service.id)
    };
    let at_last = current().find(|it| last.is_some_and(|last| last.node_id == it.node_id));
    // Another node can make the same copy of an upload. All its users must then agree on the new one.
    let is_replaceable = |copy: &&Recorded| {
        Role::of(copy) == Role::Uploaded
            && is_down(snapshot.get::<Node>(&copy.node_id).map(|node| &**node))
    };
    let at_last = at_last.filter(|copy| !is_replaceable(copy));
    let current = || current().filter(|copy| !is_replaceable(copy));
    // A reader belongs with the writer, wherever it has run before.
    let at_last = at_last.filter(|copy| {
        mounted.sharing != Sharing::Borrowed
            || of_another(copy)
            || !current().any(|other| of_another(&other))
    });
    let claimed = current().find(|it| is_own && it.services.contains(name));
    // These differ only after the service had several replicas for a while.
    let returns = !last.is_some_and(is_live) && claimed.is_some_and(|it| has_node(snapshot, it));
    let copy = at_last
        .filter(|_| !returns)
        .or(claimed)
        .or_else(|| current().find(of_another))
        .or_else(|| {
            current()
                .filter(|copy| is_own && !(is_apart && owner(snapshot, copy).is_some()))
                .min_by_key(|copy| {
                    (
                        copy.services.is_empty(),
                        copy.is_idle(),
                        !is_installed(copy),
                        // `volume create` only records a first copy. A reader may have created an empty one since.
                        copy.created_at(),
                    )
                })
        })?;
    let tie = match () {
        () if starts_empty(spec) || !(is_own || of_another(&copy)) => Tie::Preferred,
        () if copy.earlier_service_ids.contains(&service.id) => Tie::Earlier,
        () => Tie::Bound,
    };
    let copy = copy.clone();
    Some(Anchor { copy, tie })
}

/// Whether a command has given a copy its content, such as a move or an import.
fn is_installed(copy: &Recorded) -> bool {
    !copy.staging_id.is_empty()
}

fn has_node(snapshot: &Snapshot, copy: &Recorded) -> bool {
    snapshot.get::<Node>(&copy.node_id).is_some()
}

/// Whether a service has an uploaded directory that may hold data by now.
pub(crate) fn has_written(snapshot: &Snapshot, service: &Service) -> bool {
    let volumes = of_service(service).into_iter();
    let uploaded = volumes.filter(|mounted| mounted.is_uploaded && !mounted.is_readonly);
    let mut copies = uploaded.flat_map(|mounted| copies(snapshot, &mounted.name));
    copies.any(|copy| Role::of(&copy) == Role::Primary && !copy.services.is_empty())
}

/// Returns the copy that a service had as its only replica, if its node is still in the cluster.
pub(crate) fn first_copy(snapshot: &Snapshot, service: &Service) -> Option<Recorded> {
    let (spec, volumes) = (service.spec(), of_service(service));
    let common = volumes
        .iter()
        .filter(|it| it.scope == volume::Scope::Service && !starts_empty(spec));
    let mut copies = common.flat_map(|it| copies(snapshot, &it.name));
    copies.find(|it| it.services.contains(&spec.annotations().name) && has_node(snapshot, it))
}

/// Returns a service that has this copy as the data of a slot.
pub(super) fn owner<'a>(snapshot: &'a Snapshot, copy: &Recorded) -> Option<&'a Arc<Service>> {
    let mut services = copy
        .services
        .iter()
        .flat_map(|name| snapshot.find::<Service>(By::name(name)));
    services.find(|service| {
        let mut volumes = of_service(service).into_iter();
        // The name of a slot's volume differs from that of the first slot.
        let is_same = |it: &Mounted| it.name == copy.name || it.scope == volume::Scope::Slot;
        !starts_empty(service.spec())
            && volumes.any(|it| is_same(&it) && it.belongs_to_slot(service.spec()))
    })
}
