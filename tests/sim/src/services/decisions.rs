//! The rules for each decision about a task. They compare it with the snapshot on which the reconciler has
//! decided. So neither delays nor failures can excuse a broken rule.

use std::collections::BTreeMap;

use skep_orchestrator::{reconciler::Write, time::Time};
use skep_proto::v1::{Node, Service, TaskState};
use skep_store::{AnyObject, By, Snapshot, Task};

use super::{
    facts::{
        Slot, created_at, has_failed, has_slot_per_node, is_allowed, is_available, is_down,
        is_drained, is_job, is_on_node, is_start_first, is_wanted, max_attempts, restart_delay,
        settings, slot, sort, state,
    },
    specs::LONG_DELAY,
    text::line,
};
use crate::{Violation, broken};

/// Checks the writes of a reconciler.
pub(super) fn check(writes: &[&Write], snapshot: &Snapshot, now: Time) -> Result<(), Violation> {
    for write in writes {
        let (old, new) = match write {
            Write::Create(AnyObject::Task(new)) => (None, new),
            Write::Update(AnyObject::Task(new)) => (snapshot.get::<Task>(&new.id), new),
            _ => continue,
        };
        // Skip the tasks of a removed service, because they are only being stopped.
        let Some(service) = snapshot.get::<Service>(&new.service_id) else {
            continue;
        };
        let decision = Decision {
            snapshot,
            now,
            service,
            old: old.map(|old| &**old),
            new,
        };
        decision.check_node()?;
        decision.check_restart()?;
        decision.check_stop()?;
        decision.check_surplus(writes)?;
    }
    Ok(())
}

/// A write of a task.
struct Decision<'a> {
    snapshot: &'a Snapshot,
    now: Time,
    service: &'a Service,
    /// The stored task. `None` if the decision creates it.
    old: Option<&'a Task>,
    new: &'a Task,
}

impl<'a> Decision<'a> {
    fn node(&self, task: &Task) -> Option<&'a Node> {
        let node = self.snapshot.get::<Node>(&task.node_id);
        node.map(|node| &**node)
    }

    /// Returns the other tasks of the slot, oldest first.
    fn others(&self) -> Vec<&'a Task> {
        let tasks = self.snapshot.find::<Task>(By::service(&self.service.id));
        let place = slot(self.service, self.new);
        let others = tasks.map(|task| &**task).filter(|task| {
            task.id != self.new.id
                && task.job_iteration == self.new.job_iteration
                && task.desired_state() < TaskState::Remove
                && slot(self.service, task) == place
        });
        let mut others: Vec<_> = others.collect();
        sort(&mut others);
        others
    }

    /// Checks that the node of a task can take it.
    fn check_node(&self) -> Result<(), Violation> {
        let is_good = match self.old {
            // The tasks of global services have their nodes from the start.
            None if self.new.node_id.is_empty() => true,
            None => self
                .node(self.new)
                .is_some_and(|node| !is_down(node) && !is_drained(node)),
            Some(old) if is_on_node(old) || !is_on_node(self.new) => true,
            Some(_) => self
                .node(self.new)
                .is_some_and(|node| is_available(node) && is_allowed(self.new.spec(), node)),
        };
        match is_good {
            true => Ok(()),
            false => broken("a new task gets a node that can take it", line(self.new)),
        }
    }

    /// Checks that the restart of a failed task waits for its delay, and that the policy allows one more.
    fn check_restart(&self) -> Result<(), Violation> {
        // A task that is restarted waits with the desired state READY.
        let has_waited = match self.old {
            None => false,
            Some(old) if old.desired_state() == TaskState::Ready => true,
            Some(_) => return Ok(()),
        };
        let mut older = self.others();
        if let Some(old) = self.old {
            older.retain(|task| (created_at(task), &task.id) < (created_at(old), &old.id));
        }
        let Some(failed) = older.last().filter(|task| has_failed(task)) else {
            return Ok(());
        };
        let is_restart = has_waited || failed.desired_state() <= TaskState::Complete;
        if !is_restart || failed.spec_version != self.new.spec_version {
            return Ok(());
        }
        // A task that was stopped has not used up an attempt.
        let runs = older.iter().filter(|task| {
            task.spec_version == self.new.spec_version
                && task.status().state() != TaskState::Shutdown
        });
        if !has_waited && max_attempts(failed).is_some_and(|max| runs.count() as u64 > max) {
            return broken(
                "a task restarts no more often than its policy allows",
                line(failed),
            );
        }
        let starts = (TaskState::Running..=TaskState::Complete).contains(&self.new.desired_state());
        let since = self.old.map_or(self.now, created_at);
        let is_free = self.node(failed).is_some_and(is_drained);
        match starts && !is_free && since + restart_delay(failed) > self.now {
            true => broken("a failed task restarts after its delay", line(self.new)),
            false => Ok(()),
        }
    }

    /// Checks that updates and moves add no more tasks to a service than its parallelism, and one to each slot.
    fn check_surplus(&self, writes: &[&Write]) -> Result<(), Violation> {
        if self.old.is_some() {
            return Ok(());
        }
        let stored = self.snapshot.find::<Task>(By::service(&self.service.id));
        let mut after: Vec<&Task> = stored.map(|task| &**task).collect();
        for write in writes {
            match write {
                Write::Create(AnyObject::Task(task)) => after.push(task),
                Write::Update(AnyObject::Task(task)) => {
                    after.retain(|it| it.id != task.id);
                    after.push(task);
                }
                _ => {}
            }
        }
        let mut slots = BTreeMap::<Slot, Vec<&Task>>::new();
        for task in after {
            if task.service_id == self.service.id && task.job_iteration == self.new.job_iteration {
                let place = slot(self.service, task);
                slots.entry(place).or_default().push(task);
            }
        }
        let wanted = |tasks: &[&Task]| tasks.iter().filter(|it| is_wanted(it)).count();
        let own = wanted(&slots[&slot(self.service, self.new)]);
        // An update that tolerates a failure keeps the old task of that slot, and goes on.
        let has_failed = |task: &&Task| {
            let is_delayed =
                task.desired_state() == TaskState::Ready && restart_delay(task) == LONG_DELAY;
            let has_ended = has_failed(task) || state(task) == TaskState::Complete;
            (has_ended || is_delayed) && task.spec().runtime == self.service.spec().task().runtime
        };
        let doubled = slots
            .values()
            .filter(|it| wanted(it) > 1 && !it.iter().any(has_failed));
        let doubled = doubled.count() as u64;
        let parallelism = settings(self.service).map_or(1, |it| it.parallelism);
        let has_grown = own > wanted(&self.others()).max(1);
        match own > 2 || (has_grown && (1..doubled).contains(&parallelism)) {
            true => broken(
                "a service has no more tasks than its replicas and its parallelism",
                format!(
                    "{own} in the slot of {}, {doubled} slots with two",
                    line(self.new)
                ),
            ),
            false => Ok(()),
        }
    }

    /// Checks that a service with the order start-first keeps a running task until the next one runs.
    fn check_stop(&self) -> Result<(), Violation> {
        let runs = |task: &Task| state(task) == TaskState::Running && is_wanted(task);
        let Some(old) = self.old.filter(|old| runs(old)) else {
            return Ok(());
        };
        let is_start_first = settings(self.service).is_some_and(is_start_first);
        let is_lost = self.node(old).is_none_or(is_down);
        let stops = self.new.desired_state() == TaskState::Shutdown;
        // A global task may stop without a replacement if it must leave its node.
        let is_exempt = is_job(self.service) || has_slot_per_node(self.service);
        if !stops || !is_start_first || is_lost || is_exempt {
            return Ok(());
        }
        match self.others().into_iter().any(runs) {
            true => Ok(()),
            false => broken(
                "start-first stops a task after the next one runs",
                line(old),
            ),
        }
    }
}
