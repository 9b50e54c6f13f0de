//! Judges the services of a drill. This module does no I/O.

use std::{collections::BTreeMap, fmt, time::Duration};

use skep_client::{
    Objects,
    reachability::{self, AddressCheck, State},
};
use skep_model::{
    backup::{Coverage, written_names},
    drill,
    labels::{STOPPED, USES_REPOSITORY},
    service::is_job,
};
use skep_proto::v1::{Service, ServiceSpec, Task, TaskState, service_spec::Mode};

/// The state of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// These addresses answer.
    Answers(Vec<String>),
    /// Its tasks run, and have passed their health checks. It has no address that the leader checks.
    Runs,
    /// Its first tasks are on their way.
    Starting,
    /// Has the reason.
    Fails(String),
    /// A drill cannot isolate it, for this reason.
    Skipped(&'static str),
}

impl Verdict {
    /// Whether the service should work, and does not.
    pub fn is_open(&self) -> bool {
        matches!(self, Self::Starting | Self::Fails(_))
    }

    /// Returns the word by which programs tell the verdicts apart.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Answers(_) => "answers",
            Self::Runs => "runs",
            Self::Starting => "starting",
            Self::Fails(_) => "fails",
            Self::Skipped(_) => "skipped",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answers(addresses) => write!(f, "answers at {}", addresses.join(", ")),
            Self::Runs => f.write_str("runs"),
            Self::Starting => f.write_str("still starts"),
            Self::Fails(why) => write!(f, "fails: {why}"),
            Self::Skipped(why) => write!(f, "not started, because {why}"),
        }
    }
}

/// Returns the verdict for each service that should run, by its name.
pub(super) fn of_all(objects: &Objects, checks: &[AddressCheck]) -> BTreeMap<String, Verdict> {
    let should_run = |service: &&Service| {
        let spec = service.spec();
        let is_idle = matches!(&spec.mode, Some(Mode::Replicated(mode)) if mode.replicas == 0);
        !is_job(spec) && !is_idle && STOPPED.get(&spec.annotations().labels).is_none()
    };
    let judge = |service: &Service| {
        // The tasks of production's nodes say nothing about the drill.
        let tasks = objects.tasks.iter().filter(|task| {
            let is_here =
                task.node_id.is_empty() || objects.nodes.iter().any(|node| node.id == task.node_id);
            task.service_id == service.id && is_here
        });
        let checks = checks.iter().filter(|check| check.service_id == service.id);
        let verdict = of_service(
            service.spec(),
            &Vec::from_iter(tasks),
            &Vec::from_iter(checks),
        );
        (service.spec().annotations().name.clone(), verdict)
    };
    objects
        .services
        .iter()
        .filter(should_run)
        .map(judge)
        .collect()
}

fn of_service(spec: &ServiceSpec, tasks: &[&Task], checks: &[&AddressCheck]) -> Verdict {
    let networks = tasks.iter().flat_map(|task| &task.networks);
    let mut networks = networks.filter_map(|attachment| attachment.network.as_ref());
    let is_on_host = networks.any(|network| network.spec().annotations().name == "host");
    if let Some(why) =
        drill::obstacle(spec.task()).or(is_on_host.then_some("it uses the network of its host"))
    {
        return Verdict::Skipped(why);
    }
    let wanted = Vec::from_iter(
        tasks
            .iter()
            .filter(|task| task.desired_state() <= TaskState::Running),
    );
    let is_running = |task: &&&Task| task.status().state() == TaskState::Running;
    if wanted.is_empty() || !wanted.iter().all(is_running) {
        let newest = |task: &&&Task| task.meta().version().index;
        let troubled = tasks
            .iter()
            .filter(|task| !task.status().err.is_empty() && !is_running(task));
        // A database can take long to restore itself, while its other members fail or wait.
        let is_first_attempt = wanted.iter().any(|task| {
            task.status().state() == TaskState::Starting
                && troubled.clone().all(|other| other.slot != task.slot)
        });
        return match troubled.max_by_key(newest).filter(|_| !is_first_attempt) {
            Some(task) => Verdict::Fails(task.status().err.clone()),
            None => Verdict::Starting,
        };
    }
    let (up, mut others): (Vec<&AddressCheck>, Vec<_>) =
        checks.iter().partition(|check| check.state() == State::Up);
    // Applications often publish further ports that they do not use.
    others.retain(|check| check.state() != State::Unused || up.is_empty());
    match others.first() {
        Some(check) if check.state() == State::Starting => Verdict::Starting,
        Some(check) => Verdict::Fails(reachability::describe(check)),
        None if up.is_empty() => Verdict::Runs,
        None => Verdict::Answers(up.iter().map(|check| check.address.clone()).collect()),
    }
}

/// The origin of the data of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    /// It writes to no volume.
    None,
    /// The backup has none of its data.
    Empty,
    /// The service restores its data itself.
    OwnRepository,
    /// Has the age of its oldest volume in seconds.
    Restored(u64),
}

impl Data {
    /// `age` returns that of a volume or directory in the backup, in seconds.
    pub fn of(spec: &ServiceSpec, coverage: &Coverage, age: impl Fn(&str) -> i64) -> Self {
        let names = written_names(spec);
        let restored = names.iter().filter(|name| coverage.covers(name));
        match restored.map(|name| age(name)).max() {
            _ if USES_REPOSITORY.get(&spec.annotations().labels) == Some(true) => {
                Self::OwnRepository
            }
            Some(seconds) => Self::Restored(seconds.max(0).unsigned_abs()),
            None if names.is_empty() => Self::None,
            None => Self::Empty,
        }
    }

    pub fn age(self) -> Option<u64> {
        match self {
            Self::Restored(seconds) => Some(seconds),
            _ => None,
        }
    }
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::Empty => f.write_str("not in the backup"),
            Self::OwnRepository => f.write_str("from its own repository"),
            Self::Restored(seconds) => write!(
                f,
                "{} old",
                humantime::format_duration(Duration::from_secs(*seconds))
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use TaskState::{Failed, Pending, Running, Starting};

    use super::*;

    fn task(state: TaskState, error: &str) -> Task {
        let mut task = Task::default();
        task.set_desired_state(if state > Running {
            TaskState::Shutdown
        } else {
            Running
        });
        let status = task.status.get_or_insert_default();
        status.set_state(state);
        status.err = error.into();
        task
    }

    #[test]
    fn a_service_counts_only_when_its_tasks_run_and_its_addresses_answer() {
        for (tasks, states, expected) in [
            (vec![], vec![], "starting"),
            (vec![task(Starting, "")], vec![], "starting"),
            (vec![task(Pending, "no node")], vec![], "fails"),
            (
                vec![task(Failed, "exit 1"), task(Starting, "")],
                vec![],
                "fails",
            ),
            (
                vec![task(Failed, "exit 1"), task(Running, "")],
                vec![],
                "runs",
            ),
            (
                vec![task(Running, "")],
                vec![State::Up, State::Unused],
                "answers",
            ),
            (vec![task(Running, "")], vec![State::Unused], "fails"),
            (
                vec![task(Running, "")],
                vec![State::Up, State::Down],
                "fails",
            ),
            (
                vec![task(Running, "")],
                vec![State::Unused, State::Up, State::Down],
                "fails",
            ),
            (vec![task(Running, "")], vec![State::Starting], "starting"),
        ] {
            let checks = Vec::from_iter(states.iter().map(|state| AddressCheck {
                state: (*state).into(),
                ..AddressCheck::default()
            }));
            let verdict = of_service(
                &ServiceSpec::default(),
                &Vec::from_iter(&tasks),
                &Vec::from_iter(&checks),
            );
            assert_eq!(verdict.word(), expected, "{tasks:?} {states:?}");
        }
    }
}
