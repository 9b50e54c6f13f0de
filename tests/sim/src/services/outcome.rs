//! The state that a cluster must reach after the last fault and the last operation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_orchestrator::{
    agents::image,
    dirty::is_dirty,
    reconciler::{Trigger, View},
    time::Time,
};
use skep_proto::v1::{
    Node, Service, TaskSpec, TaskState, node_spec::Availability, service_spec::Mode,
    update_status::UpdateState,
};
use skep_store::{By, Snapshot, Task};

use super::{
    facts::{
        Room, Slot, has_slot_per_node, is_allowed, is_available, is_down, is_drained, is_job,
        is_on_node, is_over, is_wanted, max_attempts, restart_delay, slot, state, update_state,
    },
    machine::Machine,
    specs::{LONG_DELAY, is_good},
    text::line,
};
use crate::summary::Summary;

/// The number of tasks that the reaper leaves in a slot. The simulated clusters have the default.
const HISTORY: usize = 5;

/// The tasks of a service by slot.
type Slots<'a> = BTreeMap<Slot, Vec<&'a Task>>;

/// The cluster at the end of a run.
struct FinalState<'a> {
    snapshot: &'a Snapshot,
    machines: &'a [Machine],
}

/// Returns the first difference between the cluster and what the operator has requested.
pub(super) fn check(snapshot: &Snapshot, machines: &[Machine], now: Time) -> Result<(), String> {
    let end = FinalState { snapshot, machines };
    for service in snapshot.all::<Service>() {
        let name = &service.spec().annotations().name;
        let slots = end.slots(service);
        let checked = match is_job(service) {
            true => end.check_job(service, &slots),
            false => end.check_service(service, &slots),
        };
        let checked = checked.and_then(|()| end.check_history(&slots));
        checked.map_err(|lacks| format!("{name} ({}): {lacks}", service.id))?;
    }
    end.check_leaks()?;
    end.check_machines()?;
    end.check_rest(now)
}

/// Returns the image of a service.
fn image_of(service: &Service) -> String {
    let task = Task {
        spec: service.spec().task.clone().map(Into::into),
        ..Task::default()
    };
    image(&task).to_owned()
}

/// Returns how many slots stay empty, because their tasks may not be restarted any more.
fn given_up(slots: &Slots<'_>) -> u64 {
    let is_given_up = |tasks: &&Vec<&Task>| {
        let is_limited = tasks.iter().any(|task| max_attempts(task).is_some());
        is_limited && !tasks.iter().any(|task| is_wanted(task))
    };
    slots.values().filter(is_given_up).count() as u64
}

/// Whether the task waits for a restart that comes after the end of the run.
pub(super) fn is_delayed(task: &Task) -> bool {
    task.desired_state() == TaskState::Ready && restart_delay(task) == LONG_DELAY
}

/// Counts the results of updates.
pub(super) fn count(snapshot: &Snapshot, counts: &mut Summary) {
    for service in snapshot.all::<Service>() {
        let place = match update_state(service) {
            UpdateState::Completed => 0,
            UpdateState::RollbackCompleted => 1,
            UpdateState::Paused | UpdateState::RollbackPaused => 2,
            _ => continue,
        };
        counts.updates[place] += 1;
    }
}

impl<'a> FinalState<'a> {
    fn node(&self, id: &str) -> Option<&'a Arc<Node>> {
        self.snapshot.get::<Node>(id)
    }

    fn tasks(&self) -> impl Iterator<Item = &'a Task> {
        self.snapshot.all::<Task>().map(|task| &**task)
    }

    fn slots(&self, service: &'a Service) -> Slots<'a> {
        let mut slots = Slots::new();
        let tasks = self.snapshot.find::<Task>(By::service(&service.id));
        for task in tasks.filter(|task| task.desired_state() < TaskState::Remove) {
            slots.entry(slot(service, task)).or_default().push(task);
        }
        slots
    }

    /// Whether the node could run the task now.
    fn can_take(&self, node: &Node, task: &Task) -> bool {
        is_available(node) && Room::of(node, task, self.tasks()).is_enough()
    }

    /// Whether another node could run the task.
    fn has_other_place(&self, spec: &TaskSpec, task: &Task) -> bool {
        self.snapshot.all::<Node>().any(|node| {
            node.id != task.node_id && is_allowed(spec, node) && self.can_take(node, task)
        })
    }

    /// Whether a task is pending because no node has enough free resources.
    fn waits_for_room(&self, task: &Task) -> bool {
        if state(task) >= TaskState::Assigned {
            return false;
        }
        match self.node(&task.node_id) {
            Some(node) => !self.can_take(node, task),
            None => !self.has_other_place(task.spec(), task),
        }
    }

    /// Checks a service that runs for ever.
    fn check_service(&self, service: &Service, slots: &Slots<'_>) -> Result<(), String> {
        let tasks = slots.values().flatten().copied();
        let wanted: Vec<_> = tasks.filter(|task| is_wanted(task)).collect();
        let mut waiting = wanted.iter();
        let is_stuck = waiting.any(|task| self.waits_for_room(task));
        let works = is_good(&image_of(service));
        let update = update_state(service);
        let is_paused = matches!(update, UpdateState::Paused | UpdateState::RollbackPaused);
        // SwarmKit ends every update whose tasks find a node, also if they fail or wait for a restart.
        if matches!(update, UpdateState::Updating | UpdateState::RollbackStarted) && !is_stuck {
            let tasks = wanted.iter();
            let tasks = tasks.map(|it| format!("{} {}", line(it), it.status().err));
            let tasks = Vec::from_iter(tasks);
            return Err(format!("{update:?} does not end: {tasks:#?}"));
        }
        let message = service.update_status.as_ref().map_or("", |it| &it.message);
        if is_paused && !message.contains("paused due to failure") {
            return Err(format!("it is paused without a reason: {message:?}"));
        }
        self.check_slots(service, slots)?;
        // With start-first, old tasks also stay if the new ones cannot run.
        let may_be_old = is_paused || is_stuck || !works;
        slots.values().try_for_each(|tasks| {
            let mut wanted = tasks.iter().filter(|task| is_wanted(task));
            let has_delayed = wanted
                .clone()
                .any(|it| is_delayed(it) && it.spec_version == service.spec_version);
            wanted.try_for_each(|task| self.check_task(service, task, may_be_old || has_delayed))
        })
    }

    /// Checks that each slot has one task, and that there are as many slots as requested.
    fn check_slots(&self, service: &Service, slots: &Slots<'_>) -> Result<(), String> {
        let mut present = 0;
        for (slot, tasks) in slots {
            let wanted: Vec<_> = tasks.iter().filter(|task| is_wanted(task)).collect();
            present += u64::from(!wanted.is_empty());
            // If no node can take the new task, the old task must keep running.
            let is_waiting = wanted.iter().any(|task| state(task) == TaskState::Pending);
            // It also stays beside a new task that keeps failing, if the update tolerates that.
            let is_failing = wanted
                .iter()
                .any(|it| !is_good(image(it)) || is_delayed(it));
            if wanted.len() > 1 && !is_waiting && !is_failing {
                let tasks: Vec<_> = wanted.iter().map(|task| line(task)).collect();
                return Err(format!("slot {slot:?} has {}", tasks.join(" and ")));
            }
        }
        let (least, most) = match &service.spec().mode {
            Some(Mode::Replicated(mode)) => (mode.replicas, mode.replicas),
            _ => {
                let nodes = self.snapshot.all::<Node>();
                let suitable = nodes.filter(|node| {
                    !is_down(node) && !is_drained(node) && is_allowed(service.spec().task(), node)
                });
                let (paused, active): (Vec<_>, Vec<_>) =
                    suitable.partition(|node| node.spec().availability() == Availability::Pause);
                // A paused node keeps its task and gets no new one.
                let active = active.len() as u64;
                (active, active + paused.len() as u64)
            }
        };
        let least = least.saturating_sub(given_up(slots));
        match (least..=most).contains(&present) {
            true => Ok(()),
            false => Err(format!("it has {present} slots, not {least} to {most}")),
        }
    }

    /// Checks the only task of a slot.
    fn check_task(&self, service: &Service, task: &Task, may_be_old: bool) -> Result<(), String> {
        let node = self.node(&task.node_id).map(|node| &**node);
        // An update of a global service leaves out paused nodes.
        let is_paused = node.is_some_and(|it| it.spec().availability() == Availability::Pause);
        let may_be_old = may_be_old || (is_paused && has_slot_per_node(service));
        if !may_be_old && is_dirty(service, task, node) {
            return Err(format!("{} has an old spec", line(task)));
        }
        if !is_good(image(task)) || is_delayed(task) || self.waits_for_room(task) {
            return Ok(());
        }
        let Some(node) = node.filter(|_| state(task) == TaskState::Running) else {
            return Err(format!(
                "{} does not run: {}",
                line(task),
                task.status().err
            ));
        };
        let machine = self.machines.iter().find(|machine| machine.id == node.id);
        let runs = machine
            .and_then(|machine| machine.tasks.get(&task.id))
            .is_some_and(|task| state(task) == TaskState::Running);
        if !runs {
            return Err(format!("{} does not run on its node", line(task)));
        }
        if !may_be_old && !is_allowed(service.spec().task(), node) {
            return Err(format!("{} is on a node that is not allowed", line(task)));
        }
        // Moves and updates share the parallelism. A new task that fits on no node blocks the other slots.
        let mut others = self.snapshot.find::<Task>(By::service(&service.id));
        let is_held_up = others.any(|it| is_wanted(it) && self.waits_for_room(it));
        // So does a move whose new task fails, because the drain would otherwise take the service down.
        let is_held_up = is_held_up
            || self
                .slots(service)
                .values()
                .any(|tasks| self.is_move_failing(tasks));
        if is_drained(node) && !is_held_up && self.has_other_place(service.spec().task(), task) {
            return Err(format!("{} is on a drained node", line(task)));
        }
        Ok(())
    }

    /// Whether the task that must replace one on a drained node fails, or waits for its restart.
    fn is_move_failing(&self, slot: &[&Task]) -> bool {
        let is_failing =
            |task: &&Task| is_wanted(task) && (!is_good(image(task)) || is_delayed(task));
        let has_left = |task: &&Task| self.node(&task.node_id).is_some_and(|it| is_drained(it));
        slot.iter().any(is_failing) && slot.iter().any(has_left)
    }

    /// Checks a service whose tasks end.
    fn check_job(&self, service: &Service, slots: &Slots<'_>) -> Result<(), String> {
        if !is_good(&image_of(service)) {
            return Ok(());
        }
        let iteration = service.job_status.as_ref().and_then(|it| it.job_iteration);
        // A task that has succeeded still counts when its node is lost later.
        let has_succeeded = |task: &Task| state(task) == TaskState::Complete;
        let tasks: Vec<_> = slots
            .values()
            .flatten()
            .filter(|task| task.job_iteration == iteration)
            .filter(|task| has_succeeded(task) || !self.is_lost(task))
            .collect();
        let mut waiting = tasks.iter().filter(|task| is_wanted(task));
        if let Some(task) = waiting.find(|it| !is_delayed(it) && !self.waits_for_room(it)) {
            return Err(format!("{} has not ended", line(task)));
        }
        let is_stuck = tasks.iter().any(|task| is_wanted(task));
        if let Some(Mode::ReplicatedJob(job)) = &service.spec().mode {
            let completed = tasks.iter().filter(|task| has_succeeded(task));
            // A task on a lost node can succeed although its successor runs already.
            let completed = BTreeSet::from_iter(completed.map(|task| task.slot)).len() as u64;
            let ended = completed..=completed + given_up(slots);
            if !ended.contains(&job.total_completions) && !is_stuck {
                return Err(format!(
                    "{completed} of {} tasks are complete",
                    job.total_completions
                ));
            }
        }
        Ok(())
    }

    /// Whether the node of the task is down, so that it cannot report the task.
    fn is_lost(&self, task: &Task) -> bool {
        self.node(&task.node_id).is_some_and(|node| is_down(node))
    }

    /// Checks that the reaper has limited the history of each slot.
    fn check_history(&self, slots: &Slots<'_>) -> Result<(), String> {
        for (slot, tasks) in slots {
            let present = tasks.iter().filter(|task| !self.is_lost(task)).count();
            if present > HISTORY {
                return Err(format!("the history of slot {slot:?} has {present} tasks"));
            }
        }
        Ok(())
    }

    /// Checks that nothing remains of removed services and nodes, and of tasks that are not needed.
    fn check_leaks(&self) -> Result<(), String> {
        let of_services = self.tasks().filter(|task| !task.service_id.is_empty());
        for task in of_services.filter(|task| !self.is_lost(task)) {
            if is_on_node(task) && self.node(&task.node_id).is_none() {
                return Err(format!("{} is on a removed node", line(task)));
            }
            if self.snapshot.get::<Service>(&task.service_id).is_none() {
                return Err(format!("{} remains of a removed service", line(task)));
            }
            if !is_wanted(task) && !is_over(task) {
                return Err(format!("{} does not stop", line(task)));
            }
            if task.desired_state() == TaskState::Remove {
                return Err(format!("{} is not removed", line(task)));
            }
        }
        Ok(())
    }

    /// Checks that the agents run nothing that the cluster has forgotten.
    fn check_machines(&self) -> Result<(), String> {
        let present = |machine: &&Machine| self.node(&machine.id).is_some();
        for machine in self.machines.iter().filter(present) {
            let running = machine.tasks.values().filter(|task| is_on_node(task));
            for task in running {
                let stored = self.snapshot.get::<Task>(&task.id);
                if !stored.is_some_and(|stored| is_wanted(stored)) {
                    return Err(format!("{} still runs {}", machine.id, line(task)));
                }
            }
        }
        Ok(())
    }

    /// Checks that newly created reconcilers propose no writes. Skips the check if tasks keep failing or have not
    /// started.
    fn check_rest(&self, now: Time) -> Result<(), String> {
        let services = self.snapshot.all::<Service>();
        let mut live = self.tasks().filter(|task| is_wanted(task));
        if services
            .map(|it| image_of(it))
            .any(|image| !is_good(&image))
            || live.any(|task| state(task) < TaskState::Running || !is_good(image(task)))
        {
            return Ok(());
        }
        let view = View {
            snapshot: self.snapshot,
            trigger: &Trigger::Resync,
            now,
        };
        for mut reconciler in skep_orchestrator::all() {
            let plan = reconciler.plan(&view);
            if let Some(write) = plan.writes.first() {
                let name = reconciler.name();
                return Err(format!("{name} still wants to write {write:?}"));
            }
        }
        Ok(())
    }
}
