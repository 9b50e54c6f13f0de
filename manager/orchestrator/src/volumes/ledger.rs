//! Records the volumes of tasks that get a node, and of tasks that got one from another kind of leader.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use skep_model::{
    labels::STACK,
    service::is_global,
    volume::{self, GENERATION, STALE_COPY, is_ancestor},
};
use skep_proto::{
    skep::VolumeRecord,
    v1::{Service, TaskState, service_spec::Mode},
};
use skep_store::{By, Snapshot, Task};

use super::{Recorded, Site, copies, copy_on, create, include, mounted, mounts};
use crate::{
    extensions::register,
    facts::{created_at, is_live, is_on_node, is_over, state},
    ids::ServiceId,
    reconciler::Plan,
};

/// The number of services in a record at which it loses those that do not exist any more.
const MAX_SERVICES: usize = 32;

/// The records that one plan has read and written.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    read: HashMap<String, Arc<[Recorded]>>,
    /// The nodes whose records were written, by volume.
    written: HashMap<String, HashSet<String>>,
    /// The volumes that became the data of a slot.
    claimed: HashSet<String>,
    is_registering: bool,
}

impl Ledger {
    fn copies(&mut self, snapshot: &Snapshot, name: &str) -> Arc<[Recorded]> {
        let entry = self.read.entry(name.to_owned());
        entry
            .or_insert_with(|| copies(snapshot, name).into())
            .clone()
    }

    pub fn site(&mut self, snapshot: &Snapshot, task: &Task) -> Site {
        Site::with(snapshot, task, |name| self.copies(snapshot, name))
    }

    /// Adds the writes that belong to the assignment of `task`, and gives it the generations of its volumes. Returns
    /// `false` without any write if the assignment depends on another one of this plan, which can still fail.
    pub fn record(&mut self, snapshot: &Snapshot, task: &mut Task, plan: &mut Plan) -> bool {
        let mut volumes = mounted(snapshot, task);
        let Some(service) = ServiceId::of_task(task)
            .find(snapshot)
            .filter(|_| !volumes.is_empty())
        else {
            return true;
        };
        let (spec, node_id) = (service.spec(), task.node_id.clone());
        volumes.retain(|mounted| mounted.is_recorded(spec));
        let depends = volumes.iter().any(|it| {
            let written = self.written.get(&it.name);
            self.claimed.contains(&it.name)
                || written.is_some_and(|nodes| it.belongs_to_slot(spec) || nodes.contains(&node_id))
        });
        if depends || self.is_registering {
            return false;
        }
        self.is_registering = register::<VolumeRecord>(snapshot, plan);
        let name = &spec.annotations().name;
        for mounted in volumes {
            let is_own = mounted.belongs_to_slot(spec);
            let all = if is_global(spec) {
                Arc::default()
            } else {
                self.copies(snapshot, &mounted.name)
            };
            let is_earlier = all
                .iter()
                .any(|it| it.earlier_service_ids.contains(&service.id));
            let claim = |record: &mut VolumeRecord| {
                if is_own {
                    add_owner(snapshot, record, name);
                }
                if is_earlier {
                    include(&mut record.earlier_service_ids, &service.id);
                }
            };
            let mut is_written = match copy_on(snapshot, &mounted.name, &node_id) {
                Some(copy) => {
                    if copy.generation > 0 {
                        let labels = &mut task.annotations_mut().labels;
                        labels.insert(
                            format!("{GENERATION}{}", copy.name),
                            copy.generation.to_string(),
                        );
                    }
                    if all.iter().any(|old| is_ancestor(old, None, &copy)) {
                        let labels = &mut task.annotations_mut().labels;
                        labels.insert(format!("{STALE_COPY}{}", copy.name), true.to_string());
                    }
                    copy.change(plan, claim)
                }
                None => {
                    let mut record = new(&mounted.name, &node_id);
                    record.unwritten = mounted.is_uploaded;
                    claim(&mut record);
                    create(
                        plan,
                        &record,
                        spec.annotations().labels.get(STACK).map(String::as_str),
                    );
                    true
                }
            };
            for left in all
                .iter()
                .filter(|it| is_own && it.node_id != node_id && it.services.contains(name))
            {
                is_written |= left.change(plan, |record| record.services.retain(|it| it != name));
            }
            if is_written {
                self.claimed.extend(is_own.then(|| mounted.name.clone()));
                self.written
                    .entry(mounted.name)
                    .or_default()
                    .insert(node_id.clone());
            }
        }
        true
    }
}

fn new(name: &str, node_id: &str) -> VolumeRecord {
    VolumeRecord {
        name: name.to_owned(),
        node_id: node_id.to_owned(),
        ..VolumeRecord::default()
    }
}

fn add_owner(snapshot: &Snapshot, record: &mut VolumeRecord, service: &String) {
    if record.services.len() >= MAX_SERVICES && !record.services.contains(service) {
        record
            .services
            .retain(|name| snapshot.find::<Service>(By::name(name)).next().is_some());
    }
    include(&mut record.services, service);
}

/// Records the copies of a service's only replica as its data. Returns whether that needs any write.
///
/// Scaling down assigns no task. Without this, the next deployment could get the stale copy of another replica.
pub(crate) fn claim_last_copies(snapshot: &Snapshot, id: &ServiceId, plan: &mut Plan) -> bool {
    let spec = id.find(snapshot).map(|service| service.spec());
    let Some(spec) = spec.filter(|spec| volume::is_single(spec)) else {
        return false;
    };
    let mut tasks = snapshot.find::<Task>(By::service(id.as_str()));
    let Some(task) = tasks.find(|task| is_live(task) && is_on_node(task)) else {
        return false;
    };
    let mut is_written = false;
    for mounted in mounted(snapshot, task) {
        is_written |= mounted.belongs_to_slot(spec) && reclaim(snapshot, task, &mounted.name, plan);
    }
    is_written
}

/// Follows a task that is the last of several replicas, or that another kind of leader has placed on an existing copy.
/// Returns whether there was such a task.
fn reclaim(snapshot: &Snapshot, task: &Arc<Task>, volume: &str, plan: &mut Plan) -> bool {
    let (all, name) = (copies(snapshot, volume), &task.service_annotations().name);
    let own = all
        .iter()
        .find(|it| it.node_id == task.node_id && !it.outdated && !it.services.contains(name));
    let Some(own) = own.filter(|copy| copy.is_readable()) else {
        return false;
    };
    let left = all.iter().find(|copy| copy.services.contains(name));
    // Half of the change would leave the service with two copies, or with none.
    if own.check_writable().is_err() || left.is_some_and(|copy| copy.check_writable().is_err()) {
        return false;
    }
    // A service that is scaled to zero loses its replicas one by one, and the last to go has no better data.
    let mode = ServiceId::of_task(task)
        .find(snapshot)
        .and_then(|service| service.spec().mode.as_ref());
    if matches!(mode, Some(Mode::Replicated(mode)) if mode.replicas == 0) {
        return false;
    }
    // The other replicas of a service that was just scaled down are about to leave.
    let mut others = snapshot.find::<Task>(By::service(&task.service_id));
    if others.any(|it| it.id != task.id && is_live(it) && mounts(snapshot, it, volume)) {
        return false;
    }
    plan.together(|plan| {
        plan.expect(task);
        if let Some(left) = left {
            left.change(plan, |record| record.services.retain(|it| it != name));
        }
        own.change(plan, |record| add_owner(snapshot, record, name))
    })
}

/// Adds the records that are missing after an upgrade or a takeover. Returns whether there were none.
pub(crate) fn survey(snapshot: &Snapshot, plan: &mut Plan) -> bool {
    let mut tasks: Vec<&Arc<Task>> = snapshot
        .all::<Task>()
        .filter(|it| volume::has_local(it.spec()))
        .collect();
    tasks.retain(|it| !it.node_id.is_empty() && it.desired_state() < TaskState::Remove);
    tasks.retain(|it| is_on_node(it) || is_over(it) && state(it) != TaskState::Rejected);
    // The first task of each slot is the one whose data counts.
    tasks.sort_by_key(|it| std::cmp::Reverse((is_live(it), created_at(it), &it.id)));
    let (mut slots, mut missing, mut has_moved) = (HashSet::new(), BTreeMap::new(), false);
    for task in tasks {
        let Some(service) = ServiceId::of_task(task).find(snapshot) else {
            continue;
        };
        let (spec, runs) = (service.spec(), is_live(task) && is_on_node(task));
        let is_first = !is_global(spec) && slots.insert((&task.service_id, task.slot));
        let wanted = volume::of_task(
            &Task {
                slot: task.slot,
                ..super::site::model(service)
            }
            .into(),
            None,
        );
        let mounted = mounted(snapshot, task).into_iter();
        for mounted in mounted.filter(|mounted| mounted.is_recorded(spec)) {
            if is_first && runs && mounted.belongs_to_slot(spec) {
                has_moved |= reclaim(snapshot, task, &mounted.name, plan);
            }
            // A volume that was removed on purpose must not return because of an old task.
            let is_lost =
                is_first && wanted.contains(&mounted) && copies(snapshot, &mounted.name).is_empty();
            if (runs || is_lost) && copy_on(snapshot, &mounted.name, &task.node_id).is_none() {
                let entry = missing.entry((mounted.name.clone(), &task.node_id));
                let stack = spec.annotations().labels.get(STACK);
                let (record, _) =
                    entry.or_insert_with(|| (new(&mounted.name, &task.node_id), stack));
                if is_first && mounted.belongs_to_slot(spec) {
                    include(&mut record.services, &spec.annotations().name);
                }
                if !is_global(spec) {
                    include(&mut record.earlier_service_ids, &service.id);
                }
            }
        }
    }
    if missing.is_empty() || register::<VolumeRecord>(snapshot, plan) {
        return missing.is_empty() && !has_moved;
    }
    for (record, stack) in missing.values() {
        plan.together(|plan| {
            create(plan, record, stack.map(String::as_str));
            let is_taken = |name: &String| record.services.contains(name);
            if !record.services.is_empty() {
                for left in copies(snapshot, &record.name)
                    .iter()
                    .filter(|it| it.services.iter().any(is_taken))
                {
                    left.change(plan, |left| left.services.retain(|it| !is_taken(it)));
                }
            }
        });
    }
    false
}
