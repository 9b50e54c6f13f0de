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

/// Services of a stack that begin to give errors within this time have one cause.
const TOGETHER: Duration = Duration::from_secs(30);

/// By [`Target::key`].
#[derive(Default)]
pub(super) struct History(BTreeMap<String, Entry>);

#[derive(Default)]
struct Entry {
    verdict: Verdict,
    state: State,
    /// The time at which the last check has begun. `None` while one runs.
    checked_at: Option<Time>,
    /// The newest task at that time.
    checked_task: String,
    outage: Option<Outage>,
    stack: Option<String>,
    is_port: bool,
    /// Whether it has worked under an earlier leader.
    has_listened: bool,
    /// The newest task at the last success.
    proven_task: Option<String>,
    /// The port and the age of the newest task at the last check, if the task has not answered yet.
    starting: Option<(Option<u16>, Duration)>,
    slowest_start: Duration,
}

/// A series of failed checks.
#[derive(Clone)]
struct Outage {
    since: Time,
    first_service: String,
}

/// Whether the cause can be in another service of the stack, such as a database that hangs.
fn may_be_shared(verdict: &Verdict) -> bool {
    verdict
        .failure()
        .is_some_and(|failure| matches!(failure.cause(), Cause::Application | Cause::NotReady))
}

impl History {
    /// Adds new addresses, and forgets those that are gone.
    pub fn keep(&mut self, targets: &[Arc<Target>]) {
        let mut old = std::mem::take(&mut self.0);
        for target in targets {
            let key = target.key();
            let mut entry = old.remove(&key).unwrap_or_else(|| Entry {
                checked_at: Some(Time::default()),
                stack: target.stack.clone(),
                ..Default::default()
            });
            if let Kind::Port(published) = &target.kind {
                (entry.is_port, entry.has_listened) = (true, published.has_listened);
            }
            // A restart does not end an outage.
            if target.replicas.is_empty() && entry.state != State::Down {
                (entry.verdict, entry.outage) = (Verdict::Unknown, None);
            }
            self.0.insert(key, entry);
        }
    }

    /// Returns the addresses whose next check must begin now.
    pub fn take_due(&mut self, targets: &[Arc<Target>], now: Time) -> Vec<Arc<Target>> {
        let period = PERIOD.max(PER_TARGET * u32::try_from(targets.len()).unwrap_or(u32::MAX));
        let mut is_due = |target: &Target| {
            let entry = self.0.get_mut(&target.key())?;
            let is_unsettled = entry.checked_task != target.replicas.first()?.id
                || entry.outage.is_some()
                    && matches!(entry.state, State::Starting | State::Suspect);
            // The clock can also step back.
            entry
                .checked_at
                .take_if(|last| is_unsettled || *last + period <= now + TOLERANCE || *last > now)
        };
        targets
            .iter()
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

    /// Returns the outage to which the first failure of an address belongs.
    fn begin_outage(&mut self, target: &Target, verdict: &Verdict, since: Time) -> Outage {
        let mut first_service = target.service.clone();
        let is_sibling = |entry: &&mut Entry| {
            entry.stack.is_some() && entry.stack == target.stack && entry.state != State::Unused
        };
        for sibling in self
            .0
            .values_mut()
            .filter(is_sibling)
            .filter(|_| may_be_shared(verdict))
        {
            match &sibling.outage {
                Some(other)
                    if may_be_shared(&sibling.verdict)
                        && since.saturating_since(other.since) < TOGETHER =>
                {
                    first_service.clone_from(&other.first_service);
                }
                // An early check lets one message name all services.
                None => sibling.checked_at = sibling.checked_at.map(|_| Time::default()),
                Some(_) => {}
            }
        }
        Outage {
            since,
            first_service,
        }
    }

    /// Notes the result of a check that has begun at `start`.
    pub fn record(&mut self, target: &Target, verdict: Verdict, start: Time) {
        let key = target.key();
        let is_first_failure = verdict.failure().is_some()
            && self.0.get(&key).is_some_and(|entry| entry.outage.is_none());
        let new_outage = is_first_failure.then(|| self.begin_outage(target, &verdict, start));
        let Some((entry, newest)) = self.0.get_mut(&key).zip(target.replicas.first()) else {
            return;
        };
        if std::mem::replace(&mut entry.checked_task, newest.id.clone()) != newest.id {
            entry.starting = None;
        }
        entry.checked_at = Some(start);
        let age = start.saturating_since(newest.running_since);
        let is_new = entry.proven_task.as_ref() != Some(&newest.id);
        match (&verdict, verdict.failure()) {
            // An outage does not end because a node is silent. But a success does not count for another task.
            (Verdict::Unknown, _) if entry.outage.is_some() || !is_new => return,
            (Verdict::Unknown, _) => {}
            (_, None) => {
                if let Some((_, needed)) = entry
                    .starting
                    .take()
                    .filter(|(port, _)| *port == target.port)
                {
                    entry.slowest_start = entry.slowest_start.max(needed);
                }
                (entry.state, entry.outage) = (State::Up, None);
                entry.proven_task = Some(newest.id.clone());
            }
            (_, Some(failure)) => {
                let is_slow = is_new
                    && matches!(
                        failure.cause(),
                        Cause::NotReady | Cause::Application | Cause::Setting
                    );
                entry.starting = is_slow.then(|| (target.port, age.min(UNKNOWN_START)));
                let allowed = match entry.proven_task {
                    None if failure.cause() == Cause::NotReady => UNKNOWN_START,
                    _ => START.max(2 * entry.slowest_start),
                };
                entry.outage = entry.outage.take().or(new_outage);
                entry.state = match entry.state {
                    _ if entry.is_port && !entry.has_worked() => State::Unused,
                    State::Down => State::Down,
                    _ if is_new && age < allowed => State::Starting,
                    _ if entry.failing_for(start) < CONFIRMATION => State::Suspect,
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
            problem: match &entry.verdict {
                Verdict::FailsPartly(failure, task) => format!("{failure} ({task})"),
                _ => failure.map(ToString::to_string).unwrap_or_default(),
            },
            remedy: failure
                .map(|failure| failure.remedy(target))
                .unwrap_or_default(),
            status: match entry.verdict {
                Verdict::Works(Some(status)) => status.into(),
                _ => 0,
            },
            nodes: nodes.into_iter().collect(),
            is_partial: matches!(entry.verdict, Verdict::FailsPartly(..)),
            task_age_seconds: now
                .saturating_since(target.replicas.first()?.running_since)
                .as_secs(),
            slowest_start_seconds: entry.slowest_start.as_secs(),
            failing_seconds: entry.failing_for(now).as_secs(),
            first_service: entry
                .outage
                .as_ref()
                .map_or(&target.service, |outage| &outage.first_service)
                .clone(),
            outdated_seconds: None,
        })
    }
}

impl Entry {
    fn failing_for(&self, now: Time) -> Duration {
        self.outage
            .as_ref()
            .map_or(Duration::ZERO, |outage| now.saturating_since(outage.since))
    }

    fn has_worked(&self) -> bool {
        self.has_listened || self.proven_task.is_some()
    }
}
