//! The conditions of an automatic failover.

use std::{collections::BTreeMap, time::Duration};

use skep_model::{
    disk_fault,
    executor::unavailable,
    features::EARLY_LEASES,
    volume::standby::{MANAGERS, NEEDS_LEASE, age},
};
use skep_proto::{
    skep::{PointSource, StandbyPoint},
    v1::{Node, NodeRole, Service, TaskState},
};
use skep_store::{By, Snapshot, Task};

use super::{
    Protected,
    leases::needs_lease,
    protected::protected,
    records::{Standby, all, change, overlaps},
};
use crate::{
    facts::{created_at, is_down, is_live, is_on_node, is_over, state, status, status_at},
    reconciler::Plan,
    time::Time,
    volumes::{self, Switch},
};

/// The next step towards an automatic failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// The user has not allowed one, or all is prepared.
    Nothing,
    /// There would be none, for this reason.
    Impossible(String),
    /// The tasks with these IDs need a lease.
    Fence(Vec<String>),
    /// The node is lost. The failover is safe when the leases of these tasks have ended.
    FailOver(Vec<String>),
    /// The node answers, but its disk cannot write. The leases of these tasks must end for a failover, if the standby
    /// is recent enough.
    Revoke(Vec<String>),
}

impl Protected {
    /// Returns the tasks that may be writing to the volumes.
    fn writers<'a>(&'a self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Task> {
        self.writers_where(snapshot, is_on_node)
    }

    fn writers_where<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        is_wanted: fn(&Task) -> bool,
    ) -> impl Iterator<Item = &'a Task> {
        let writes = |task: &Task| {
            let mounted = volumes::mounted(snapshot, task);
            mounted
                .iter()
                .any(|volume| !volume.is_readonly && self.group.names.contains(&volume.name))
        };
        let tasks = snapshot.find::<Task>(By::node(&self.group.node_id));
        tasks
            .map(|task| &**task)
            .filter(move |task| is_wanted(task) && writes(task))
    }

    /// Returns the time at which a task has failed whose successor has not started, unless its node has announced a stop.
    ///
    /// A server that loses its power again soon after a boot has only such tasks. The failed one could write until then.
    pub fn crashed_at(&self, snapshot: &Snapshot) -> Option<Time> {
        let node = snapshot.get::<Node>(&self.group.node_id)?;
        if node.description.as_ref().and_then(unavailable).is_some() {
            return None;
        }
        let waiting = self
            .writers(snapshot)
            .filter(|task| state(task) < TaskState::Starting);
        let predecessors = waiting.filter_map(|task| {
            self.writers_where(snapshot, is_over)
                .filter(|old| (&old.service_id, old.slot) == (&task.service_id, task.slot))
                .max_by_key(|old| created_at(old))
        });
        predecessors
            .filter(|old| state(old) == TaskState::Failed)
            .map(status_at)
            .max()
    }

    /// Returns the standby that could take over unaided. `None` if the user has not allowed that.
    fn successor(&self, snapshot: &Snapshot) -> Option<Result<Standby, String>> {
        self.protection.max_loss?;
        let managers = snapshot
            .all::<Node>()
            .filter(|node| node.role() == NodeRole::Manager);
        if managers.count() < MANAGERS {
            let why =
                format!("it needs {MANAGERS} managers; add them with `swarmctl node promote`");
            return Some(Err(why));
        }
        let standby = self
            .standby(snapshot)
            .filter(|standby| standby.node_id != self.group.node_id);
        Some(
            self.check(snapshot)
                .and(standby.ok_or_else(|| "there is no standby".to_owned())),
        )
    }

    /// Returns the IDs of the tasks that should have a lease for a standby.
    fn leased(&self, snapshot: &Snapshot, standby: &Standby) -> Vec<String> {
        match self.successor(snapshot) {
            Some(Ok(own)) if own.id == standby.id => {
                self.writers(snapshot).map(|task| task.id.clone()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns what the leader must do now.
    pub fn duty(&self, snapshot: &Snapshot, now: Time) -> Duty {
        let standby = match self.successor(snapshot) {
            None => return Duty::Nothing,
            Some(Err(why)) => return Duty::Impossible(why),
            Some(Ok(standby)) => standby,
        };
        let is_recorded = |task: &Task| standby.fenced_task_ids.contains(&task.id);
        let node = snapshot.get::<Node>(&self.group.node_id);
        let is_lost = is_down(node.map(|node| &**node));
        if !is_lost {
            let started = self.writers(snapshot).filter(|task| {
                let first = if needs_lease(task) {
                    TaskState::Running
                } else {
                    TaskState::Starting
                };
                !is_recorded(task) && state(task) >= first
            });
            let ids = Vec::from_iter(started.map(|task| task.id.clone()));
            if !ids.is_empty() {
                return Duty::Fence(ids);
            }
            let is_faulty = node.is_some_and(|node| disk_fault::affects_all_tasks(node));
            if !is_faulty || !self.should_run(snapshot) {
                return Duty::Nothing;
            }
        }
        let is_obeyed = has_early_leases(snapshot, &self.group.node_id);
        let (fenced, free): (Vec<&Task>, Vec<&Task>) = self
            .writers(snapshot)
            .partition(|task| is_recorded(task) || is_obeyed && needs_lease(task));
        let impossible = |why: &str| Duty::Impossible(why.to_owned());
        let is_idle = fenced.iter().all(|task| state(task) < TaskState::Starting);
        let ids = Vec::from_iter(fenced.iter().map(|task| task.id.clone()));
        match () {
            () if !free.is_empty() => impossible("a task had no lease yet, so it may still write"),
            // A reboot must not lose the writes since the last point.
            () if is_lost && is_idle && self.crashed_at(snapshot).is_none() => impossible(
                "the tasks were stopped cleanly, so their node should return with all data",
            ),
            () if !self.group.fits(snapshot, &standby.node_id, now) => {
                impossible("the node of the standby cannot run the tasks")
            }
            () if is_lost => Duty::FailOver(ids),
            () => Duty::Revoke(ids),
        }
    }

    /// Whether a service that asks for the standby wants a task. That of a faulty node may have crashed already.
    fn should_run(&self, snapshot: &Snapshot) -> bool {
        let names = self.services.iter();
        let services = names.flat_map(|name| snapshot.find::<Service>(By::name(name)));
        let mut tasks =
            services.flat_map(|service| snapshot.find::<Task>(By::service(&service.id)));
        tasks.any(|task| is_live(task))
    }

    /// Gives up the tasks on the volumes, if their node answers but may be unable to stop them. Their leases must have ended.
    pub fn orphan_tasks(&self, snapshot: &Snapshot, now: Time) -> Plan {
        let (mut plan, node_id) = (Plan::default(), &self.group.node_id);
        if is_down(snapshot.get::<Node>(node_id).map(|node| &**node)) {
            return plan;
        }
        let names = self.group.names.iter();
        let tasks = names.flat_map(|name| volumes::tasks_on(snapshot, name, node_id));
        for task in BTreeMap::from_iter(tasks.map(|task| (&task.id, task))).into_values() {
            let mut task = Task::clone(task);
            let message = "the disk of its node cannot write";
            task.status = Some(status(TaskState::Orphaned, message, now));
            plan.update(task);
        }
        plan
    }

    /// Checks that a failover is still due, and that only these tasks can write.
    ///
    /// # Errors
    /// Says that it is not.
    pub fn check_failover(
        &self,
        snapshot: &Snapshot,
        revoked: &[String],
        now: Time,
    ) -> Result<(), String> {
        const CANCELLED: &str =
            "the failover was cancelled because the node has returned, or the service has changed";
        match self
            .refresh(snapshot)
            .map(|present| present.duty(snapshot, now))
        {
            Some(Duty::FailOver(ids) | Duty::Revoke(ids))
                if ids.iter().all(|id| revoked.contains(id)) =>
            {
                Ok(())
            }
            _ => Err(CANCELLED.to_owned()),
        }
    }

    /// Records that a node has given leases to these tasks.
    ///
    /// # Errors
    /// Fails if they need none any more.
    pub fn record_leases(&self, snapshot: &Snapshot, task_ids: &[String]) -> Result<Plan, String> {
        let standby = self
            .successor(snapshot)
            .ok_or("the service allows no failover")??;
        let mut plan = Plan::default();
        change(&mut plan, &standby, |record| {
            record.fenced_task_ids.retain(|id| !task_ids.contains(id));
            record.fenced_task_ids.extend_from_slice(task_ids);
        })?;
        Ok(plan)
    }
}

/// Returns the IDs of the tasks that have a lease on the copies which these switches leave.
pub fn leased_tasks(snapshot: &Snapshot, switches: &[Switch]) -> Vec<String> {
    let standbys = all(snapshot);
    let tasks = switches
        .iter()
        .filter_map(|switch| {
            Some(volumes::tasks_on(
                snapshot,
                &switch.name,
                switch.from.as_ref()?,
            ))
        })
        .flatten();
    let leased = tasks.filter(|task| {
        needs_lease(task)
            || standbys
                .iter()
                .any(|standby| standby.fenced_task_ids.contains(&task.id))
    });
    leased.map(|task| task.id.clone()).collect()
}

/// Whether a node and each possible leader know the label [`NEEDS_LEASE`].
fn has_early_leases(snapshot: &Snapshot, node_id: &str) -> bool {
    let mut involved = snapshot
        .all::<Node>()
        .filter(|node| node.role() == NodeRole::Manager || node.id == node_id);
    involved.all(|node| EARLY_LEASES.is_on(node))
}

/// Makes a task that is being assigned wait for a lease, if its volumes can fail over automatically.
pub(crate) fn require_lease(snapshot: &Snapshot, task: &mut Task) {
    let written = volumes::mounted(snapshot, task)
        .into_iter()
        .filter(|volume| !volume.is_readonly);
    let written = Vec::from_iter(written.map(|volume| volume.name));
    let fails_over = |volumes: &Protected| {
        volumes.group.node_id == task.node_id
            && matches!(volumes.successor(snapshot), Some(Ok(standby)) if overlaps(&standby, &written))
    };
    // Finding the groups reads all tasks, so the cheap checks come first.
    let has_standby = !written.is_empty()
        && all(snapshot)
            .iter()
            .any(|standby| overlaps(standby, &written));
    if has_standby
        && has_early_leases(snapshot, &task.node_id)
        && protected(snapshot).iter().any(fails_over)
    {
        task.annotations_mut()
            .labels
            .insert(NEEDS_LEASE.to_owned(), true.to_string());
    } else if needs_lease(task) {
        task.annotations_mut().labels.remove(NEEDS_LEASE);
    }
}

/// Forgets the standbys of nodes that have left, and the leases that no protected volumes need.
///
/// `granted` has the IDs of the tasks whose leases this leader has renewed.
pub fn tidy(snapshot: &Snapshot, protected: &[Protected], granted: &[String]) -> Plan {
    let (mut plan, mut unneeded) = (Plan::default(), granted.to_vec());
    for standby in all(snapshot) {
        if snapshot.get::<Node>(&standby.node_id).is_none() {
            plan.remove(standby.resource());
            continue;
        }
        let wanted = Vec::from_iter(
            protected
                .iter()
                .flat_map(|volumes| volumes.leased(snapshot, &standby)),
        );
        // The record of a newer version stays as it is.
        let _ = change(&mut plan, &standby, |record| {
            record.fenced_task_ids.retain(|id| wanted.contains(id));
        });
        unneeded.retain(|id| !wanted.contains(id));
    }
    for task in unneeded.iter().filter_map(|id| snapshot.get::<Task>(id)) {
        if needs_lease(task) && is_on_node(task) {
            let mut task = Task::clone(task);
            task.annotations_mut().labels.remove(NEEDS_LEASE);
            plan.update(task);
        }
    }
    plan
}

/// Checks that a failover to `point` loses no more than the user accepts. `end` is the last time at which a task could write.
///
/// # Errors
/// Says why the point does not suffice.
pub fn check_loss(
    point: Option<&StandbyPoint>,
    sources: &[PointSource],
    end: Time,
    max_loss: Duration,
) -> Result<(), String> {
    let point = point.ok_or("the standby has no recovery point yet")?;
    if point.sources != sources {
        return Err(
            "the volumes were moved, replaced or added after the last recovery point".to_owned(),
        );
    }
    match age(point, end.into()) {
        loss if loss > max_loss => Err(format!(
            "a failover could lose the writes of the last {} seconds, and the service accepts \
             at most {}",
            loss.as_secs_f64().ceil(),
            max_loss.as_secs()
        )),
        _ => Ok(()),
    }
}
