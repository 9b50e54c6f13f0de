//! The input of the decisions about one service.

use std::{sync::LazyLock, time::Duration};

use skep_model::{labels::Settings, quorum::GroupId, service::is_job};
use skep_proto::v1::{
    Cluster, Service, TaskState, UpdateConfig, Version,
    update_config::{FailureAction, UpdateOrder},
    update_status::UpdateState,
};
use skep_store::{Snapshot, Task};

use crate::{
    dirty,
    facts::{self, is_rollback, node_of},
    networks::sides::Sides,
    time::{Time, duration_or},
    volumes,
};
use skep_model::labels;

/// The default time for which a new task is monitored during an update.
pub(super) const DEFAULT_MONITOR: Duration = Duration::from_secs(5);

/// A service, with the snapshot and the time.
#[derive(Debug)]
pub(super) struct Context<'a> {
    pub snapshot: &'a Snapshot,
    pub cluster: Option<&'a Cluster>,
    pub service: &'a Service,
    pub settings: Settings,
    pub sides: &'a Sides,
    pub now: Time,
    /// The last time at which this leader has seen the fault of a disk begin or end on any node.
    pub disks_changed_at: Time,
}

/// Whether services are rebalanced unless they say otherwise.
pub(super) fn is_rebalancing(cluster: &Cluster) -> bool {
    cluster
        .spec()
        .annotations()
        .labels
        .contains_key(labels::REBALANCING)
}

/// Returns the settings of a service, with the defaults of the cluster.
pub(super) fn settings(service: &Service, cluster: Option<&Cluster>) -> Settings {
    let (own, spec) = (Settings::of(service.spec()), service.spec());
    let is_default = cluster.is_some_and(is_rebalancing) && !is_job(spec);
    let rebalance = labels::REBALANCE
        .get(&spec.annotations().labels)
        .unwrap_or(is_default);
    Settings { rebalance, ..own }
}

impl<'a> Context<'a> {
    /// Returns the context of one service that is looked at by itself.
    pub fn new(snapshot: &'a Snapshot, service: &'a Service, sides: &'a Sides, now: Time) -> Self {
        Self {
            snapshot,
            cluster: facts::cluster(snapshot),
            service,
            settings: settings(service, facts::cluster(snapshot)),
            sides,
            now,
            disks_changed_at: Time::default(),
        }
    }

    /// Returns the current iteration of a job. `None` for other services.
    ///
    /// A job runs again after each change of its spec. Each run is an iteration.
    pub fn job_iteration(&self) -> Option<Version> {
        let status = self.service.job_status.as_ref();
        is_job(self.service.spec()).then(|| {
            status
                .and_then(|status| status.job_iteration)
                .unwrap_or_default()
        })
    }

    /// Returns the desired state of a task that may run: COMPLETE for jobs, RUNNING for others.
    pub fn goal(&self) -> TaskState {
        match self.job_iteration() {
            Some(_) => TaskState::Complete,
            None => TaskState::Running,
        }
    }

    /// Whether the task must be replaced to match the service's current spec.
    pub fn is_dirty(&self, task: &Task) -> bool {
        // This check is cheap and usually true, so the node is rarely looked up.
        !dirty::has_version(self.service, task)
            && dirty::is_dirty(self.service, task, node_of(self.snapshot, task))
    }

    /// Returns the state of the service's update. `Unknown` if there was none.
    pub fn update_state(&self) -> UpdateState {
        let status = self.service.update_status.as_ref();
        status.map_or(UpdateState::Unknown, |status| status.state())
    }

    /// Whether the service's update or rollback is in progress.
    pub fn is_updating(&self) -> bool {
        matches!(
            self.update_state(),
            UpdateState::Updating | UpdateState::RollbackStarted
        )
    }

    /// Whether the service's update or rollback is paused.
    pub fn is_paused(&self) -> bool {
        matches!(
            self.update_state(),
            UpdateState::Paused | UpdateState::RollbackPaused
        )
    }

    /// Returns the update settings. During a rollback, these are the rollback settings.
    pub fn update(&self) -> UpdateConfig {
        static DEFAULT: LazyLock<UpdateConfig> = LazyLock::new(|| UpdateConfig {
            parallelism: 1,
            failure_action: FailureAction::Pause.into(),
            ..UpdateConfig::default()
        });
        let spec = self.service.spec();
        let config = match is_rollback(self.service) {
            true => &spec.rollback,
            false => &spec.update,
        };
        let mut config = config.unwrap_or(*DEFAULT);
        if labels::UNLESS_WRITTEN.get(&spec.annotations().labels) == Some(true)
            && volumes::has_written(self.snapshot, self.service)
        {
            config.set_failure_action(FailureAction::Pause);
        }
        config
    }

    /// Whether a new task starts before the old one stops.
    pub fn starts_first(&self) -> bool {
        self.update().order() == UpdateOrder::StartFirst
    }

    /// Returns the number of slots that an update may replace at the same time.
    pub fn parallelism(&self) -> usize {
        match self.update().parallelism {
            _ if GroupId::of(self.service.spec()).is_some() => 1,
            0 => usize::MAX,
            n => usize::try_from(n).unwrap_or(usize::MAX),
        }
    }

    /// Returns the pause after each replaced task.
    pub fn update_delay(&self) -> Duration {
        duration_or(self.update().delay, Duration::ZERO)
    }

    /// Returns the time for which a new task is monitored after it has started.
    pub fn update_monitor(&self) -> Duration {
        duration_or(self.update().monitor, DEFAULT_MONITOR)
    }
}
