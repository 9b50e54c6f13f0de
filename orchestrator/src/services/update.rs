//! Rolling updates: replacing the tasks with an old spec, a few at a time.
//!
//! An update must not take a service down, however fast tasks are replaced:
//! - The first replaced slots, as many as `parallelism`, are a trial. The update continues only after their
//!   new tasks have run through the monitor period. A task that may end has passed when it ends with
//!   success.
//! - No further slot is touched while the tasks of `parallelism` replaced slots are not running.
//! - With start-first, the old task keeps running until the new task has passed the trial.
//!
//! SwarmKit has none of these rules. It is slow enough to notice most failures before it has replaced
//! everything.

use std::time::Duration;

use skep_proto::v1::{
    Service, Task, TaskState, UpdateStatus,
    update_config::{FailureAction, UpdateOrder},
    update_status::UpdateState,
};
use tracing::warn;

use super::{
    context::Context,
    global,
    new_task::new_task,
    progress::{self, Progress},
    restart::{is_leaving, is_lost, is_occupied},
    slots::Slot,
    wait::{self, Wait},
};
use crate::{
    facts::{desire, state, status_at},
    reconciler::Plan,
    slot_id::SlotId,
    time::Time,
};

/// The largest number of tasks that an explanation names.
const MAX_LISTED: usize = 5;

/// The progress of an update over the slots of a service.
#[derive(Debug, Default)]
pub(super) struct Update<'a, 'b> {
    progress: Vec<(&'b Slot<'a>, Progress<'a>)>,
    /// The slots that must be replaced.
    outdated: Vec<&'b Slot<'a>>,
    /// The number of slots that were replaced.
    replaced: usize,
    /// The number of replaced slots whose new task has not started yet.
    in_flight: usize,
    /// The number of replaced slots that have no running task, or whose update delay is not over.
    busy: usize,
    /// The number of replaced slots whose new task has passed the monitor period.
    passed: usize,
    /// The next time at which a pause or a monitor period ends.
    changes_at: Option<Time>,
    last_settled: Option<Time>,
}

impl<'a, 'b> Update<'a, 'b> {
    /// Computes the progress from the slots that the service keeps.
    pub fn of(context: &Context<'_>, slots: &[&'b Slot<'a>]) -> Self {
        let mut update = Self::default();
        for slot in slots.iter().filter(|slot| !global::is_stuck(context, slot)) {
            update.add(context, slot);
        }
        update
    }

    fn add(&mut self, context: &Context<'_>, slot: &'b Slot<'a>) {
        let progress = Progress::of(context, slot);
        self.progress.push((slot, progress));
        match progress {
            Progress::Unconcerned => return,
            Progress::Outdated => {
                if global::is_updatable(context, slot) {
                    self.outdated.push(slot);
                }
                return;
            }
            Progress::InFlight => {
                self.in_flight += 1;
                self.busy += 1;
            }
            Progress::Settled { at, up_since, .. } => {
                self.last_settled = self.last_settled.max(Some(at));
                let pause = at + context.update_delay();
                if pause > context.now || up_since.is_none() {
                    self.busy += 1;
                }
                let monitored = up_since.map(|since| since + context.update_monitor());
                if monitored.is_some_and(|until| until <= context.now) {
                    self.passed += 1;
                }
                let ahead = [Some(pause), monitored].into_iter().flatten();
                self.changes_at = ahead
                    .filter(|at| *at > context.now)
                    .chain(self.changes_at)
                    .min();
            }
        }
        self.replaced += 1;
    }

    /// Returns the number of replaced slots that are not running yet, or whose pause is not over.
    pub fn busy(&self) -> usize {
        self.busy
    }

    /// Whether the update is still in the trial on its first slots.
    pub fn is_on_trial(&self, context: &Context<'_>) -> bool {
        // Further slots are replaced only after the trial. So a new leader can tell from the number of replaced slots
        // that the trial is over.
        let first = self.first(context);
        self.replaced <= first && self.passed < first
    }

    /// Returns the number of slots in the trial.
    fn first(&self, context: &Context<'_>) -> usize {
        context
            .parallelism()
            .min(self.replaced + self.outdated.len())
    }

    /// Plans the next step. `is_free` tells for each slot whether no other decision has claimed it.
    ///
    /// Returns whether no update is due. Then only a change of the service, or of a slot with an old
    /// spec, can require one.
    pub fn plan(
        mut self,
        context: &Context<'_>,
        is_free: impl Fn(&SlotId) -> bool,
        plan: &mut Plan,
    ) -> bool {
        let is_on_trial = self.is_on_trial(context);
        if context.is_paused() {
            return !is_on_trial;
        }
        let update = context.update_state();
        let is_running = matches!(update, UpdateState::Updating | UpdateState::RollbackStarted);
        if self.outdated.is_empty() {
            if is_running && self.in_flight == 0 {
                self.complete(context, plan);
            }
            return !is_running;
        }
        if update == UpdateState::Unknown {
            start(context, plan);
        }
        if let Some(at) = self.changes_at {
            plan.wake_at(at);
        }
        // Slots that are not running are replaced first, because that causes no interruption.
        self.outdated
            .sort_by_key(|slot| (slot.is_running(), slot.id.clone()));
        let next = if is_on_trial {
            self.first(context) - self.replaced
        } else {
            context.parallelism().saturating_sub(self.busy)
        };
        for slot in self.outdated.iter().take(next) {
            if is_free(&slot.id) {
                let task = new_task(context, &slot.id, TaskState::Running);
                exchange(context, slot, task, plan);
            }
        }
        false
    }

    /// Returns when the last task has been monitored long enough. `None` if no task has started.
    fn end(&self, context: &Context<'_>) -> Option<Time> {
        let (delay, monitor) = (context.update_delay(), context.update_monitor());
        let watch = if delay >= monitor {
            delay + Duration::from_secs(1)
        } else {
            monitor
        };
        self.last_settled.map(|settled| settled + watch)
    }

    /// Returns what the update waits for before its next step. Empty if no update is in progress.
    pub fn waits(&self, context: &Context<'_>) -> Vec<Wait> {
        match context.update_state() {
            UpdateState::Updating | UpdateState::RollbackStarted => {}
            UpdateState::Paused | UpdateState::RollbackPaused => {
                let reason = "another update or a rollback, because it is paused";
                return vec![Wait::new(reason, None)];
            }
            _ => return Vec::new(),
        }
        if self.outdated.is_empty() && self.in_flight == 0 {
            let reason = "the end of the monitor period of the last task";
            return vec![Wait::new(reason, self.end(context))];
        }
        let is_on_trial = self.is_on_trial(context);
        let mut waits = self.progress.iter().filter_map(|(slot, progress)| {
            let name = wait::name(context, slot);
            match *progress {
                Progress::Unconcerned | Progress::Outdated => None,
                Progress::InFlight => Some(Wait::new(wait::start_of(context, slot), None)),
                Progress::Settled { up_since: None, .. } => {
                    Some(Wait::new(format!("{name} to run again"), None))
                }
                Progress::Settled {
                    at,
                    up_since: Some(since),
                    ..
                } => {
                    let (delay, monitor) = (context.update_delay(), context.update_monitor());
                    let (reason, until) = if is_on_trial {
                        let period = humantime::format_duration(monitor);
                        let reason = format!("{name} to pass the monitor period of {period}");
                        (reason, since + monitor)
                    } else {
                        let pause = humantime::format_duration(delay);
                        (format!("the pause of {pause} after {name}"), at + delay)
                    };
                    (until > context.now).then(|| Wait::new(reason, Some(until)))
                }
            }
        });
        let mut first: Vec<_> = waits.by_ref().take(MAX_LISTED).collect();
        match waits.count() {
            0 => {}
            more => first.push(Wait::new(format!("{more} more tasks"), None)),
        }
        first
    }

    /// Completes the update when its last task has been monitored long enough.
    fn complete(&self, context: &Context<'_>, plan: &mut Plan) {
        if let Some(at) = self.end(context).filter(|at| *at > context.now) {
            plan.wake_at(at);
            return;
        }
        let (state, message) = match context.update_state() {
            UpdateState::RollbackStarted => (UpdateState::RollbackCompleted, "rollback completed"),
            _ => (UpdateState::Completed, "update completed"),
        };
        let mut service = context.service.clone();
        let status = service.update_status.get_or_insert_default();
        status.set_state(state);
        status.message = message.to_owned();
        status.completed_at = Some(context.now.into());
        plan.update(service);
    }

    /// Applies the failure action if too many tasks of the update have failed. Returns the changed
    /// service.
    pub fn fail(&self, context: &Context<'_>) -> Option<Service> {
        let config = context.update();
        let rolling_back = match context.update_state() {
            UpdateState::Updating => false,
            UpdateState::RollbackStarted => true,
            _ => return None,
        };
        if config.failure_action() == FailureAction::Continue {
            return None;
        }
        let failures = progress::failures(context, self.progress.iter().map(|it| it.1));
        let last = failures.first()?;
        let concerned = self.replaced + self.outdated.len();
        if failures.len() as f32 / concerned as f32 <= config.max_failure_ratio {
            return None;
        }
        let cause = format!("due to failure or early termination of task {}", last.id);
        let mut service = context.service.clone();
        let rollback = config.failure_action() == FailureAction::Rollback;
        if rollback && !rolling_back {
            if let Some(previous) = service.previous_spec.take() {
                service.spec = Some(previous);
                service.spec_version = service.previous_spec_version.take();
                let status = service.update_status.get_or_insert_default();
                status.set_state(UpdateState::RollbackStarted);
                status.message = format!("update rolled back {cause}");
                return Some(service);
            }
            warn!(
                service = service.id,
                "no previous spec to roll back to; pausing the update"
            );
        }
        let status = service.update_status.get_or_insert_default();
        status.set_state(if rolling_back {
            UpdateState::RollbackPaused
        } else {
            UpdateState::Paused
        });
        let what = if rolling_back && rollback {
            "rollback"
        } else {
            "update"
        };
        status.message = format!("{what} paused {cause}");
        Some(service)
    }
}

/// Ends the old tasks of a slot after a task with the current spec has replaced them. Returns
/// whether there were any.
pub(super) fn finish(
    context: &Context<'_>,
    slot: &Slot<'_>,
    is_on_trial: bool,
    plan: &mut Plan,
) -> bool {
    let live: Vec<_> = slot.live().collect();
    let start_first = context.update().order() == UpdateOrder::StartFirst;
    let mut heirs: Vec<_> = live.iter().filter(|task| !is_lost(context, task)).collect();
    // While an update is paused, there can be several tasks with older specs. Only one of them stays.
    if heirs.iter().any(|task| !context.is_dirty(task)) {
        heirs.retain(|task| !context.is_dirty(task));
    }
    // A task on a drained node is the last choice.
    if heirs.iter().any(|task| !is_leaving(context, task)) {
        heirs.retain(|task| !is_leaving(context, task));
    }
    let heir = if start_first {
        heirs.pop()
    } else {
        let heirs = heirs.into_iter();
        heirs.max_by_key(|task| (state(task) == TaskState::Running, task.desired_state()))
    };
    let Some(heir) = heir else {
        return false;
    };
    if start_first {
        if state(heir) != TaskState::Running {
            return false;
        }
        let passed = status_at(heir) + context.update_monitor();
        if is_on_trial && passed > context.now && live.len() > 1 {
            plan.wake_at(passed);
            return false;
        }
    }
    let others = live.iter().filter(|task| task.id != heir.id);
    others.fold(false, |_, task| {
        desire(plan, task, TaskState::Shutdown);
        true
    })
}

/// Replaces the current task of a slot with `task`, in the update order of the service.
pub(super) fn exchange(context: &Context<'_>, slot: &Slot<'_>, mut task: Task, plan: &mut Plan) {
    let stop_first = context.update().order() == UpdateOrder::StopFirst;
    task.set_desired_state(if stop_first && is_occupied(context, &slot.id) {
        TaskState::Ready
    } else {
        TaskState::Running
    });
    plan.create(task);
    for task in slot.live() {
        // An unassigned old task is always stopped. Otherwise it could later take the resources that the new task
        // needs.
        if stop_first || state(task) < TaskState::Assigned {
            desire(plan, task, TaskState::Shutdown);
        }
    }
}

fn start(context: &Context<'_>, plan: &mut Plan) {
    let mut service = context.service.clone();
    service.update_status = Some(UpdateStatus {
        state: UpdateState::Updating.into(),
        message: "update in progress".to_owned(),
        started_at: Some(context.now.into()),
        completed_at: None,
    });
    plan.update(service);
}
