//! Rolling updates: replacing the tasks with an old spec, a few at a time.
//!
//! An update must not take a service down, however fast tasks are replaced:
//! - The first replaced slots, as many as `parallelism`, are a trial. The update continues only after their
//!   new tasks have run through the monitor period. A task that may end has passed when it ends with
//!   success.
//! - No further slot is touched while the tasks of `parallelism` replaced slots are not running.
//! - With start-first, the old task keeps running until the new task has passed the trial. At most `parallelism` slots
//!   have two tasks.
//! - A failure that the update tolerates delays it by one monitor period at most.
//!
//! In a [canary update](super::canary), the size of a batch takes the place of `parallelism`, and the trial ends when the
//! canary has passed.
//!
//! SwarmKit has none of these rules. It is slow enough to notice most failures before it has replaced
//! everything.

use std::time::Duration;

use skep_model::routes::rollback::after_failure;
use skep_proto::v1::{
    Service, TaskState, UpdateStatus, update_config::FailureAction, update_status::UpdateState,
};
use tracing::warn;

use super::{
    canary::{self, Phase},
    context::Context,
    exchange::{self, Allowance},
    global,
    new_task::new_task,
    progress::{self, Progress},
    quorum::{Cause, Gate},
    restart::has_left,
    slots::Slot,
    wait::{self, Wait},
};
use crate::{facts::is_parked, reconciler::Plan, slot_id::SlotId, time::Time};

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
    /// The number of busy or moving slots without a running task.
    down: usize,
    /// The number of slots with two live tasks, without those in which the update has tolerated a failure.
    doubled: usize,
    /// The number of replaced slots whose new task has passed the monitor period.
    passed: usize,
    /// The number of replaced slots whose new task runs.
    up: usize,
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
        let has_failed = matches!(
            progress,
            Progress::Settled {
                failed_at: Some(_),
                ..
            }
        );
        self.doubled += usize::from(is_doubled(slot) && !has_failed);
        if matches!(progress, Progress::Unconcerned | Progress::Outdated) {
            self.down += usize::from(!slot.is_running() && has_left(context, slot));
        }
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
                self.down += usize::from(!slot.is_running());
            }
            Progress::Settled {
                at,
                up_since,
                failed_at,
                ..
            } => {
                self.up += usize::from(up_since.is_some());
                self.last_settled = self.last_settled.max(Some(at));
                let pause = at + context.update_delay();
                let [monitored, tolerated] = [up_since, failed_at]
                    .map(|since| since.map(|it| it + context.update_monitor()));
                let is_past = |at: Option<Time>| at.is_some_and(|at| at <= context.now);
                if pause > context.now || (up_since.is_none() && !is_past(tolerated)) {
                    self.busy += 1;
                    self.down += usize::from(!slot.is_running());
                }
                if is_past(monitored) || is_past(tolerated) {
                    self.passed += 1;
                }
                let ahead = [Some(pause), monitored, tolerated].into_iter().flatten();
                self.changes_at = ahead
                    .filter(|at| *at > context.now)
                    .chain(self.changes_at)
                    .min();
            }
        }
        self.replaced += 1;
    }

    /// Returns the number of slots that may begin to move, if `moving` slots have begun already.
    pub fn room(&self, context: &Context<'_>, moving: usize) -> usize {
        let taken = self.doubled.max(self.busy + moving);
        context.parallelism().saturating_sub(taken)
    }

    /// Returns what the update allows in slots that have a new task already.
    pub fn allowance<'c>(
        &self,
        context: &Context<'_>,
        gate: Option<&'c Gate<'c>>,
    ) -> Allowance<'c> {
        let is_on_trial = self.is_on_trial(context);
        Allowance {
            gate,
            is_on_trial,
            phase: match self.batch(context).filter(|_| is_on_trial) {
                Some(_) if self.up == 0 => Phase::NeedsCanary,
                Some(_) => Phase::Monitoring,
                None => Phase::Open,
            },
            stops: match context.is_paused() {
                true => 0,
                false => context.parallelism().saturating_sub(self.down),
            },
        }
    }

    /// Whether the update is still in the trial on its first slots.
    fn is_on_trial(&self, context: &Context<'_>) -> bool {
        // Further slots are replaced only after the trial. So a new leader can tell from the number of replaced slots
        // that the trial is over.
        let first = self.first(context);
        let needed = self.batch(context).map_or(first, |_| first.min(1));
        self.replaced <= first && self.passed < needed
    }

    /// Returns the number of slots in the trial.
    fn first(&self, context: &Context<'_>) -> usize {
        self.width(context).min(self.concerned())
    }

    /// Returns the number of slots that the update has replaced or must replace.
    fn concerned(&self) -> usize {
        self.replaced + self.outdated.len()
    }

    fn batch(&self, context: &Context<'_>) -> Option<usize> {
        canary::batch(context, self.concerned())
    }

    /// Returns the largest number of slots that the update replaces at the same time.
    fn width(&self, context: &Context<'_>) -> usize {
        self.batch(context).unwrap_or_else(|| context.parallelism())
    }

    /// Plans the next step. `is_free` tells for each slot whether no other decision has claimed it.
    ///
    /// Returns whether no update is due. Then only a change of the service, or of a slot with an old
    /// spec, can require one.
    pub fn plan(
        &self,
        context: &Context<'_>,
        gate: Option<&Gate<'_>>,
        is_free: impl Fn(&SlotId) -> bool,
        plan: &mut Plan,
    ) -> bool {
        // Moves wait for these times too, also while the update is paused.
        if let Some(at) = self.changes_at {
            plan.wake_at(at);
        }
        let is_on_trial = self.is_on_trial(context);
        if context.is_paused() {
            return !is_on_trial;
        }
        let is_running = context.is_updating();
        if self.outdated.is_empty() {
            if is_running && self.in_flight == 0 {
                self.complete(context, plan);
            }
            return !is_running;
        }
        // Slots that are not running are replaced first, because that causes no interruption.
        let mut outdated = self.outdated.clone();
        outdated.sort_by_key(|slot| (slot.is_running(), !is_doubled(slot), slot.id.clone()));
        // The headroom of the nodes changes during an update, so no other decision depends on it.
        let width = match self.batch(context) {
            Some(batch) if canary::nodes_have_room(context) => batch,
            _ => context.parallelism(),
        };
        let left = |taken| width.saturating_sub(taken);
        let (next, mut room) = match gate {
            // Members that are down may need each other to become healthy, so none of them waits for another.
            Some(_) => (usize::MAX, usize::MAX),
            None if is_on_trial => (left(self.replaced), left(self.doubled)),
            None => (left(self.busy), left(self.doubled)),
        };
        for slot in outdated.into_iter().take(next) {
            let doubles = !is_doubled(slot) && exchange::kept(context, slot).is_some();
            if is_free(&slot.id)
                && (room > 0 || !doubles)
                && gate.is_none_or(|gate| gate.admits(slot, Cause::Update))
            {
                room -= usize::from(doubles);
                let mut task = new_task(context, &slot.id, TaskState::Running);
                if self.batch(context).is_some() {
                    canary::ask_for_early_probes(context, slot, &mut task);
                }
                exchange::begin(context, slot, task, plan);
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

    /// Returns why the update waits for a member of its quorum.
    pub fn obstacle(&self, context: &Context<'_>, gate: &Gate<'_>) -> Option<Wait> {
        let mut outdated = self.outdated.iter().filter(|_| context.is_updating());
        let obstacle = outdated.find_map(|slot| gate.obstacle(slot, Cause::Update))?;
        Some(Wait::new(obstacle.to_string(), None))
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
                Progress::InFlight if slot.live().any(|task| is_parked(task)) => None,
                Progress::InFlight => Some(Wait::new(wait::start_of(context, slot), None)),
                Progress::Settled {
                    up_since: None,
                    failed_at,
                    ..
                } => {
                    let until = failed_at.map(|at| at + context.update_monitor());
                    let is_awaited = until.is_none_or(|until| until > context.now);
                    is_awaited.then(|| Wait::new(format!("{name} to run again"), until))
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

    /// Starts an update if a task must be replaced. Returns the changed service.
    pub fn start(&self, context: &Context<'_>) -> Option<Service> {
        // Each change of the spec removes the status, also while a new task starts beside an old one.
        let mut replaced = self.progress.iter().filter(|(slot, _)| is_doubled(slot));
        let is_due = !self.outdated.is_empty()
            || replaced.any(|(slot, _)| slot.live().any(|task| context.is_dirty(task)));
        (is_due && context.update_state() == UpdateState::Unknown).then(|| Service {
            update_status: Some(UpdateStatus {
                state: UpdateState::Updating.into(),
                message: "update in progress".to_owned(),
                started_at: Some(context.now.into()),
                completed_at: None,
            }),
            ..context.service.clone()
        })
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
        let progress = self.progress.iter().map(|(_, progress)| *progress);
        let failures = progress::failures(context, self.width(context), progress);
        let last = failures.first()?;
        if failures.len() as f32 / self.concerned() as f32 <= config.max_failure_ratio {
            return None;
        }
        let cause = format!("due to failure or early termination of task {}", last.id);
        let mut service = context.service.clone();
        let rollback = config.failure_action() == FailureAction::Rollback;
        if rollback && !rolling_back {
            if let Some(previous) = service.previous_spec.take() {
                service.spec = Some(after_failure(service.spec(), previous));
                service.spec_version = service.previous_spec_version.take();
                let status = service.update_status.get_or_insert_default();
                status.set_state(UpdateState::RollbackStarted);
                status.started_at = Some(context.now.into());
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

fn is_doubled(slot: &Slot<'_>) -> bool {
    slot.live().nth(1).is_some()
}
