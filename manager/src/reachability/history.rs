//! Keeps the results of the checks, and tells an outage from a start. This module does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use skep_orchestrator::time::Time;
use skep_proto_internal::reachability::{
    AddressCheck,
    address_check::{Cause, State},
};

use super::{
    targets::{Kind, Target},
    verdict::Verdict,
};

/// The time between two checks of an address, and its minimum for each address of a large cluster.
const PERIOD: Duration = Duration::from_secs(20);
const PER_TARGET: Duration = Duration::from_millis(50);
/// The timer that starts the checks can be slightly early.
const TOLERANCE: Duration = Duration::from_secs(1);
/// The time for which an address must fail before it is down.
const CONFIRMATION: Duration = Duration::from_secs(14);
/// The time that each new task has to answer.
const START: Duration = Duration::from_secs(40);
/// The same for a task that seems to be starting, while it is not known how long that takes.
const UNKNOWN_START: Duration = Duration::from_secs(300);

/// By [`Target::key`].
#[derive(Default)]
pub(super) struct History(BTreeMap<String, Entry>);

#[derive(Default)]
struct Entry {
    verdict: Verdict,
    state: State,
    /// The time at which the last check has begun. `None` while one runs.
    checked_at: Option<Time>,
    failing_since: Option<Time>,
    is_port: bool,
    /// Whether it has worked under an earlier leader.
    has_listened: bool,
    /// The newest task at the last success.
    proven_task: Option<String>,
    /// The newest task, if it was still starting at the last check, and its age then.
    starting: Option<(String, Duration)>,
    slowest_start: Duration,
}

impl History {
    /// Adds new addresses, and forgets those that are gone.
    pub fn keep(&mut self, targets: &[Arc<Target>]) {
        let mut old = std::mem::take(&mut self.0);
        for target in targets {
            let key = target.key();
            let mut entry = old.remove(&key).unwrap_or_else(|| Entry {
                checked_at: Some(Time::default()),
                ..Default::default()
            });
            if let Kind::Port(published) = &target.kind {
                (entry.is_port, entry.has_listened) = (true, published.has_listened);
            }
            if target.replicas.is_empty() {
                (entry.verdict, entry.failing_since) = (Verdict::Unknown, None);
            }
            self.0.insert(key, entry);
        }
    }

    /// Returns the addresses whose next check must begin now.
    pub fn take_due(&mut self, targets: &[Arc<Target>], now: Time) -> Vec<Arc<Target>> {
        let period = PERIOD.max(PER_TARGET * u32::try_from(targets.len()).unwrap_or(u32::MAX));
        let mut is_due = |target: &Target| {
            let entry = self.0.get_mut(&target.key())?;
            let is_unsettled = entry.verdict.failure().is_some()
                && matches!(entry.state, State::Starting | State::Suspect);
            // The clock can also step back.
            entry
                .checked_at
                .take_if(|last| is_unsettled || *last + period <= now + TOLERANCE || *last > now)
        };
        let running = targets.iter().filter(|target| !target.replicas.is_empty());
        running
            .filter(|target| is_due(target).is_some())
            .cloned()
            .collect()
    }

    pub fn has_failed(&self, target: &Target) -> bool {
        self.0
            .get(&target.key())
            .is_some_and(|entry| entry.verdict.failure().is_some())
    }

    /// Returns the keys of the published ports that have ever worked.
    pub fn listened_ports(&self) -> BTreeSet<String> {
        let ports = self
            .0
            .iter()
            .filter(|(_, entry)| entry.is_port && entry.has_worked());
        ports.map(|(key, _)| key.clone()).collect()
    }

    /// Notes the result of a check that has begun at `start`.
    pub fn record(&mut self, target: &Target, verdict: Verdict, start: Time) {
        let Some((entry, newest)) = self.0.get_mut(&target.key()).zip(target.replicas.first())
        else {
            return;
        };
        entry.checked_at = Some(start);
        let age = start.saturating_since(newest.running_since);
        match (&verdict, verdict.failure()) {
            // An outage does not end because a node is silent.
            (Verdict::Unknown, _) => return,
            (_, None) => {
                if let Some((_, needed)) =
                    entry.starting.take().filter(|(task, _)| *task == newest.id)
                {
                    entry.slowest_start = entry.slowest_start.max(needed);
                }
                (entry.state, entry.failing_since) = (State::Up, None);
                entry.proven_task = Some(newest.id.clone());
            }
            (_, Some(failure)) => {
                let (cause, is_new) = (
                    failure.cause(),
                    entry.proven_task.as_ref() != Some(&newest.id),
                );
                let is_slow = is_new && matches!(cause, Cause::NotReady | Cause::Application);
                entry.starting = is_slow.then(|| (newest.id.clone(), age.min(UNKNOWN_START)));
                let allowed = match entry.proven_task {
                    None if cause == Cause::NotReady => UNKNOWN_START,
                    _ => START.max(2 * entry.slowest_start),
                };
                let since = *entry.failing_since.get_or_insert(start);
                entry.state = match entry.state {
                    _ if entry.is_port && !entry.has_worked() => State::Unused,
                    State::Down => State::Down,
                    _ if is_new && age < allowed => State::Starting,
                    _ if start.saturating_since(since) < CONFIRMATION => State::Suspect,
                    _ => State::Down,
                };
            }
        }
        entry.verdict = verdict;
    }

    /// Returns `None` if nothing is known about an address.
    pub fn describe(&self, target: &Target, now: Time) -> Option<AddressCheck> {
        let entry = self
            .0
            .get(&target.key())
            .filter(|entry| entry.verdict != Verdict::Unknown)?;
        let failure = entry.verdict.failure();
        let nodes = BTreeSet::from_iter(target.replicas.iter().map(|replica| replica.node.clone()));
        Some(AddressCheck {
            service_id: target.service_id.clone(),
            service: target.service.clone(),
            address: target.address.clone(),
            is_port: entry.is_port,
            state: entry.state.into(),
            cause: failure
                .map_or(Cause::None, |failure| failure.cause())
                .into(),
            problem: failure.map(ToString::to_string).unwrap_or_default(),
            remedy: failure
                .map(|failure| failure.remedy(target))
                .unwrap_or_default(),
            status: match entry.verdict {
                Verdict::Works(Some(status)) => status.into(),
                _ => 0,
            },
            nodes: nodes.into_iter().collect(),
            is_partial: matches!(entry.verdict, Verdict::FailsPartly(_)),
            task_age_seconds: now
                .saturating_since(target.replicas.first()?.running_since)
                .as_secs(),
            slowest_start_seconds: entry.slowest_start.as_secs(),
        })
    }
}

impl Entry {
    fn has_worked(&self) -> bool {
        self.has_listened || self.proven_task.is_some()
    }
}
