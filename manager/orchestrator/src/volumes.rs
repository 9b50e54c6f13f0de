//! The records of local volumes, and the decisions that depend on them.
//!
//! Each copy of a volume has a record of its own, so a service on many nodes rewrites no list.
//!
//! # Rules
//! - A task is assigned in the same transaction that records its volumes, and only if their records are unchanged.
//! - No task runs on a copy that is held or outdated. Its successor waits, or goes where the data is.
//! - The data of a slot changes its node only in [`switch`], while it is held and its tasks have stopped.
//! - A move replaces only an [ancestor](volume::is_ancestor) of the copy that it moves.
//! - A record that a newer version has written is never changed. Its tasks run, and commands that would change it fail.

mod changes;
mod group;
mod idle;
mod ledger;
pub mod moves;
pub mod replacements;
mod site;
mod users;

use std::{ops::Deref, sync::Arc};

use skep_model::{
    resource::{self, Record},
    volume::{self, Mounted, record_name},
};
use skep_proto::{
    skep::{PointSource, VolumeRecord},
    v1::Resource,
};
use skep_store::{By, Snapshot, Task};

pub use skep_model::volume::role::Cause;

pub use self::{
    changes::{
        Move, Switch, adopt, bind, check_managers, check_sources, condemn, forget, hold,
        mark_written, plan_move, release, switch,
    },
    group::{Group, groups},
    users::Users,
};
pub(crate) use self::{
    changes::{fence, follow, reunion},
    idle::mark_idle_copies,
    ledger::{Ledger, claim_last_copies, survey},
    site::{Anchor, Site, Tie, first_copy, has_written, of_service},
};
use crate::{
    facts::{is_on_node, node_of},
    reconciler::Plan,
    time::Time,
};

/// A stored record.
#[derive(Clone, Debug)]
pub struct Recorded {
    stored: Record<VolumeRecord>,
    /// The stored value, with the name and the node from the name of the resource.
    record: VolumeRecord,
}

impl Deref for Recorded {
    type Target = VolumeRecord;

    fn deref(&self) -> &VolumeRecord {
        &self.record
    }
}

impl Recorded {
    /// Reads a resource, if it is the record of a volume.
    pub fn of(resource: &Arc<Resource>) -> Option<Self> {
        let (name, node_id) = volume::split_record_name(&resource.annotations().name)?;
        // Even a record that cannot be read keeps tasks with their data.
        let stored = Record::of(resource);
        let mut record = VolumeRecord {
            name,
            node_id: node_id.to_owned(),
            ..VolumeRecord::clone(&stored)
        };
        // A hold ends with the term of its leader, although this leader cannot store that.
        if stored.check_writable().is_err() {
            record.hold.clear();
        }
        Some(Self { stored, record })
    }

    /// Returns the ID of its resource.
    pub fn id(&self) -> &str {
        &self.stored.resource().id
    }

    /// Returns the time at which the copy was first recorded.
    fn created_at(&self) -> Option<Time> {
        self.stored.resource().meta().created_at.map(Time::from)
    }

    /// Whether the fields have their stored values. Otherwise all but the name and the node have defaults.
    pub fn is_readable(&self) -> bool {
        self.stored.value().is_ok()
    }

    fn check_writable(&self) -> Result<(), String> {
        self.stored
            .check_writable()
            .map_err(|refusal| refusal.to_string())
    }

    /// Returns the identity of its content, by which a recovery point names it.
    pub fn source(&self) -> PointSource {
        PointSource {
            name: self.name.clone(),
            generation: self.generation,
            record_id: self.id().to_owned(),
        }
    }

    /// Whether no task may use this copy.
    pub fn is_closed(&self) -> bool {
        self.outdated || !self.hold.is_empty()
    }

    /// Adds a change of the record to a plan. A plan without a change depends on the record instead.
    ///
    /// A record of a newer version stays as it is. A caller that needs the change calls [`Self::check_writable`] first.
    fn change(&self, plan: &mut Plan, change: impl FnOnce(&mut VolumeRecord)) -> bool {
        let mut record = self.record.clone();
        change(&mut record);
        let changed = self
            .stored
            .with(&record)
            .ok()
            .filter(|_| record != self.record);
        let is_changed = changed.is_some();
        match changed {
            Some(resource) => plan.update(resource),
            None => plan.expect(self.stored.resource()),
        }
        is_changed
    }
}

/// Returns the records of one volume, or of all if the name is empty. They are ordered by name and node.
pub fn copies(snapshot: &Snapshot, name: &str) -> Vec<Recorded> {
    let prefix = match name {
        "" => resource::name::<VolumeRecord>(""),
        name => record_name(name, ""),
    };
    let found = snapshot.find::<Resource>(By::name_prefix(&prefix));
    let mut copies: Vec<Recorded> = found.filter_map(Recorded::of).collect();
    copies.sort_by(|a, b| (&a.name, &a.node_id).cmp(&(&b.name, &b.node_id)));
    copies
}

/// Checks that this version may change all records of a volume, or of all volumes if the name is empty.
///
/// # Errors
/// Names a record that a newer version has written.
pub fn check_writable(snapshot: &Snapshot, name: &str) -> Result<(), String> {
    copies(snapshot, name)
        .iter()
        .try_for_each(Recorded::check_writable)
}

/// Returns the record of the copy on a node.
pub fn copy_on(snapshot: &Snapshot, name: &str, node_id: &str) -> Option<Recorded> {
    let mut found = snapshot.find::<Resource>(By::name(&record_name(name, node_id)));
    found.find_map(Recorded::of)
}

/// Returns the tasks that may be running on a copy.
pub fn tasks_on<'a>(
    snapshot: &'a Snapshot,
    name: &'a str,
    node_id: &'a str,
) -> impl Iterator<Item = &'a Arc<Task>> {
    let tasks = snapshot.find::<Task>(By::node(node_id));
    tasks.filter(move |task| is_on_node(task) && mounts(snapshot, task, name))
}

/// Returns the record that keeps a task from running on its node.
pub(crate) fn closed_copy(snapshot: &Snapshot, task: &Task) -> Option<Recorded> {
    let copies = mounted(snapshot, task).into_iter();
    copies
        .filter_map(|it| copy_on(snapshot, &it.name, &task.node_id))
        .find(Recorded::is_closed)
}

/// Whether volumes can decide about the node of a task. This is fast.
pub(crate) fn is_tied(task: &Task) -> bool {
    volume::is_tied(task.spec(), task.service_annotations())
}

/// Returns the local volumes of a task.
pub(crate) fn mounted(snapshot: &Snapshot, task: &Task) -> Vec<Mounted> {
    match is_tied(task) {
        true => volume::of_task(&task.to_wire(), node_of(snapshot, task)),
        false => Vec::new(),
    }
}

fn mounts(snapshot: &Snapshot, task: &Task, name: &str) -> bool {
    mounted(snapshot, task).iter().any(|it| it.name == name)
}

/// Adds a new record to a plan. The teams of `stack` can see it.
fn create(plan: &mut Plan, record: &VolumeRecord, stack: Option<&str>) {
    let name = record_name(&record.name, &record.node_id);
    plan.create(resource::new(name, record, stack));
}

/// Adds a text to a list that lacks it.
fn include(list: &mut Vec<String>, text: &str) {
    if !list.iter().any(|it| it == text) {
        list.push(text.to_owned());
    }
}
