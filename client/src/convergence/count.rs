//! Counts the running, pending, finished and failed tasks of a service.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::service::{is_global, is_job};
use skep_proto::v1::{Task, TaskState, node_spec::Availability, service_spec::Mode};

use super::{Slot, observe::Observation};

/// The tasks of a service, counted.
#[derive(Debug, Default)]
pub(super) struct Count {
    /// Tasks that the service should have.
    pub wanted: u64,
    /// Running tasks that have an old spec or belong to a removed slot.
    pub old: usize,
    /// The errors of failed tasks that will not be replaced, one per slot.
    pub failed: Vec<String>,
    pub slots: Vec<Slot>,
    /// Running tasks. A job has none: its tasks are pending until they complete.
    running: u64,
    /// Completed tasks that are not started again.
    finished: u64,
    /// Tasks that will run or complete.
    pending: u64,
    /// Whether the number of wanted tasks depends on the nodes.
    is_global: bool,
}

/// The slot number of a task, or its node if the service is global.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SlotKey<'a> {
    Slot(u64),
    Node(&'a str),
}

/// The state of one slot or node.
enum Outcome {
    Running,
    Finished,
    Pending,
    Failed,
}

impl Count {
    pub(super) fn new(seen: &Observation) -> Self {
        let mode = seen.service.spec().mode.as_ref();
        let mut count = Self {
            wanted: match mode {
                Some(Mode::Replicated(replicated)) => replicated.replicas,
                Some(Mode::ReplicatedJob(job)) => job.total_completions,
                Some(Mode::Global(_) | Mode::GlobalJob(_)) | None => 0,
            },
            is_global: is_global(seen.service.spec()),
            ..Default::default()
        };
        let mut places: BTreeMap<SlotKey<'_>, Vec<&Task>> = BTreeMap::new();
        // The managers choose the nodes of a global service. A node counts if it has a task that should run, even one
        // with an old spec.
        let mut nodes = BTreeSet::new();
        for task in &seen.tasks {
            if is_current(task, seen) && task.desired_state() < TaskState::Remove {
                let place = match count.is_global {
                    true => SlotKey::Node(&task.node_id),
                    false => SlotKey::Slot(task.slot),
                };
                places.entry(place).or_default().push(task);
            } else if !is_left_alone(task, seen, mode) {
                count.old += usize::from(runs(task, seen));
                let should_run = task.desired_state() <= TaskState::Running;
                if matches!(mode, Some(Mode::Global(_))) && should_run && is_node_up(task, seen) {
                    nodes.insert(task.node_id.as_str());
                }
            }
        }
        for (index, (place, mut tasks)) in places.into_iter().enumerate() {
            tasks.sort_by_key(|task| created(task));
            let name = match place {
                SlotKey::Node(id) => seen.nodes.get(id).map_or(id, |node| &node.name).to_owned(),
                SlotKey::Slot(_) => format!("{}/{}", index + 1, count.wanted),
            };
            let is_counted = count.add(name, &tasks, seen);
            if let (SlotKey::Node(id), true) = (place, is_counted) {
                nodes.insert(id);
            }
        }
        if count.is_global {
            count.wanted = nodes.len() as u64;
        }
        count
    }

    /// Counts the tasks of one slot or node, which must be sorted oldest first. Returns whether the slot or node should
    /// have a task.
    fn add(&mut self, name: String, tasks: &[&Task], seen: &Observation) -> bool {
        let live = tasks.iter().rev().find(|task| is_live(task, seen));
        let Some(last) = live.or(tasks.last()) else {
            return false;
        };
        // During a start-first update, a slot has two running tasks. Only the newest one counts.
        let others = tasks.iter().filter(|task| task.id != last.id);
        self.old += others.filter(|task| runs(task, seen)).count();
        let Some(outcome) = self.outcome(last, live.is_some(), seen) else {
            self.old += usize::from(runs(last, seen));
            return false;
        };
        match outcome {
            Outcome::Running => self.running += 1,
            Outcome::Finished => self.finished += 1,
            Outcome::Pending => self.pending += 1,
            Outcome::Failed => self.failed.push(error(last).unwrap_or_default()),
        }
        let state = last.status().state();
        let error = match state {
            TaskState::Running | TaskState::Complete => None,
            // A task that waits for its restart has no error, so show the error of the task before it.
            _ => nonempty(&last.status().err).or_else(|| {
                let before = tasks
                    .iter()
                    .rev()
                    .find(|task| task.id != last.id)
                    .filter(|task| has_failed(task))?;
                nonempty(&before.status().err)
            }),
        };
        self.slots.push(Slot { name, state, error });
        true
    }

    /// Classifies the newest task of a slot or node. Returns `None` if no task should be there.
    fn outcome(&self, task: &Task, is_live: bool, seen: &Observation) -> Option<Outcome> {
        if is_live {
            let is_running = !is_job(seen.service.spec()) && runs(task, seen);
            return Some(if is_running {
                Outcome::Running
            } else {
                Outcome::Pending
            });
        }
        if task.status().state() == TaskState::Complete {
            return Some(Outcome::Finished);
        }
        // An unavailable node needs no task of a global service.
        let is_missing = has_failed(task) && (!self.is_global || is_node_active(task, seen));
        is_missing.then_some(Outcome::Failed)
    }

    /// Returns the number of running or finished tasks.
    pub(super) fn ready(&self) -> u64 {
        // Removed slots may have finished tasks. These must not raise the count above `wanted`.
        (self.running + self.finished).min(self.running.max(self.wanted))
    }

    /// Whether all wanted tasks are ready. A global service needs at least one task. Otherwise it would seem complete
    /// before the managers have created its tasks.
    pub(super) fn is_complete(&self) -> bool {
        let has_nodes = !self.is_global || self.wanted > 0;
        has_nodes && self.pending == 0 && self.ready() == self.wanted
    }

    /// Whether tasks are missing and no more will come.
    pub(super) fn is_stuck(&self) -> bool {
        let ready = self.ready();
        self.pending == 0
            && ready < self.wanted
            && ready.saturating_add(self.failed.len() as u64) >= self.wanted
    }
}

/// Whether `task` has the newest spec. For a job: whether it belongs to the current run.
fn is_current(task: &Task, seen: &Observation) -> bool {
    if !is_job(seen.service.spec()) {
        return seen.up_to_date.contains(&task.id);
    }
    let status = seen.service.job_status.as_ref();
    let current = status.map_or(0, |status| status.job_iteration().index);
    let run = task.job_iteration.as_ref();
    run.map_or(0, |run| run.index) == current
}

/// Whether the managers do not update this task. On a paused node, the tasks of a global service keep their
/// old spec.
fn is_left_alone(task: &Task, seen: &Observation, mode: Option<&Mode>) -> bool {
    let node = seen.nodes.get(&task.node_id);
    matches!(mode, Some(Mode::Global(_)))
        && node.is_some_and(|node| node.availability == Availability::Pause)
        && task.desired_state() <= TaskState::Running
}

/// Whether `task` should run now or later. This is false for a job's task that has ended.
fn is_live(task: &Task, seen: &Observation) -> bool {
    if is_job(seen.service.spec()) {
        let has_ended = task.status().state() > TaskState::Running;
        return task.desired_state() <= TaskState::Complete && !has_ended;
    }
    task.desired_state() <= TaskState::Running
}

fn has_failed(task: &Task) -> bool {
    matches!(
        task.status().state(),
        TaskState::Failed | TaskState::Rejected
    )
}

/// Whether `task` runs. If its node is down, the last reported state is stale.
fn runs(task: &Task, seen: &Observation) -> bool {
    task.status().state() == TaskState::Running && is_node_up(task, seen)
}

fn is_node_up(task: &Task, seen: &Observation) -> bool {
    let node = seen.nodes.get(&task.node_id);
    node.is_some_and(|node| !node.is_down)
}

fn is_node_active(task: &Task, seen: &Observation) -> bool {
    let node = seen.nodes.get(&task.node_id);
    node.is_some_and(|node| !node.is_down && node.availability == Availability::Active)
}

/// The reason why `task` ended.
fn error(task: &Task) -> Option<String> {
    let status = task.status();
    nonempty(&status.err).or_else(|| nonempty(&status.message))
}

fn nonempty(text: &str) -> Option<String> {
    let text = text.trim();
    (!text.is_empty()).then(|| text.to_owned())
}

/// Returns the key that sorts tasks by age. The ID breaks ties.
fn created(task: &Task) -> (i64, i32, &str) {
    let created = task.meta().created_at.as_ref();
    let (seconds, nanos) = created.map_or((i64::MIN, 0), |at| (at.seconds, at.nanos));
    (seconds, nanos, &task.id)
}
