//! Reads the services and their data, and says whether they are whole.

use std::{collections::BTreeSet, time::Duration};

use skep_client::{
    Client,
    reachability::{self, AddressCheck, State},
    resources, standbys,
};
use skep_model::{
    service::{is_global, is_job},
    task::short_name,
    volume::starts_empty,
};
use skep_proto::{
    skep::{Standby, VolumeRecord},
    v1::{
        ListServicesRequest, Service, Task, TaskState, restart_policy::RestartCondition,
        service_spec::Mode,
    },
};
use tokio::time::Instant;

use crate::{Error, commands::drain, servers::View};

/// The time for which all must stay whole. It covers a crash right after a start, and the creation of further tasks.
const STEADY: Duration = Duration::from_secs(5);

/// The services of a cluster that keep running, apart from those that the user has named.
#[derive(Debug, Default)]
pub(super) struct Applications {
    pub services: Vec<Service>,
    /// Their tasks that run or should run.
    pub tasks: Vec<Task>,
    /// Their standbys that get recovery points.
    pub standbys: Vec<Standby>,
    /// The volumes that a task would leave behind, and start empty. The user cannot ignore these.
    pub unbound: Vec<VolumeRecord>,
    pub addresses: Vec<AddressCheck>,
}

impl Applications {
    pub async fn read(client: &Client, ignored: &[String]) -> Result<Self, Error> {
        let mut control = client.control();
        let mut services = control
            .list_services(ListServicesRequest::default())
            .await?
            .into_inner()
            .services;
        let records = resources::list::<VolumeRecord>(client)
            .await?
            .into_iter()
            .map(|(_, record)| record);
        let is_unbound = |record: &VolumeRecord| {
            let mut users = services
                .iter()
                .filter(|service| record.services.contains(&service.spec().annotations().name));
            !record.outdated
                && users.any(|service| {
                    record.earlier_service_ids.contains(&service.id)
                        && !starts_empty(service.spec())
                })
        };
        let unbound = records.filter(is_unbound).collect();
        services.retain(|service| {
            !is_job(service.spec()) && !ignored.contains(&service.spec().annotations().name)
        });
        let ids = BTreeSet::from_iter(services.iter().map(|service| &service.id));
        let mut tasks = drain::tasks(client).await?;
        tasks.retain(|task| {
            ids.contains(&task.service_id) && task.desired_state() <= TaskState::Running
        });
        let mut standbys = standbys::list(client, "").await?;
        standbys.retain(|standby| {
            !standby.replaced
                && !standby.id.is_empty()
                && standby.services.iter().any(|name| !ignored.contains(name))
        });
        let mut addresses = reachability::last(client, Vec::new()).await?;
        addresses.retain(|check| ids.contains(&check.service_id));
        Ok(Self {
            services,
            tasks,
            standbys,
            unbound,
            addresses,
        })
    }

    /// Waits until the applications have been whole for a while.
    pub async fn wait_whole(
        client: &Client,
        ignored: &[String],
        limit: Duration,
    ) -> Result<Self, String> {
        let (mut last, mut since) = (Self::default(), None::<Instant>);
        View::wait(client, limit + STEADY, async |_| {
            let (began, earlier) = (since.take(), last.task_ids());
            last = Self::read(client, ignored)
                .await
                .map_err(|error| error.to_string())?;
            last.problem().map_or(Ok(()), Err)?;
            let began = *since.insert(
                began
                    .filter(|_| earlier == last.task_ids())
                    .unwrap_or_else(Instant::now),
            );
            (began.elapsed() >= STEADY)
                .then_some(())
                .ok_or_else(|| "tasks keep being replaced".to_owned())
        })
        .await?;
        Ok(last)
    }

    fn task_ids(&self) -> BTreeSet<String> {
        self.tasks.iter().map(|task| task.id.clone()).collect()
    }

    pub fn running<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = &'a Task> + Clone {
        let own = self
            .tasks
            .iter()
            .filter(|task| task.service_id == service.id);
        own.filter(|task| task.status().state() == TaskState::Running)
    }

    /// Returns the first reason why the applications are not whole.
    pub fn problem(&self) -> Option<String> {
        let waiting = self
            .tasks
            .iter()
            .find(|task| task.status().state() != TaskState::Running);
        let waiting = waiting.map(|task| {
            let service = &task.service_annotations().name;
            format!(
                "{} does not run; `swarmctl service ps {service}` says why",
                short_name(task)
            )
        });
        let lacking = || {
            let service = self
                .services
                .iter()
                .find(|service| self.lacks_replicas(service))?;
            let name = &service.spec().annotations().name;
            Some(format!(
                "{name} lacks a replica; `swarmctl service ps {name}` says why"
            ))
        };
        let unprotected = || {
            let standby = self.standbys.iter().find(|standby| !is_current(standby))?;
            Some(format!(
                "the standby of {} is not up to date; `swarmctl volume points` says why",
                standby.services.join(", ")
            ))
        };
        let failing = || {
            let mut checks = self.addresses.iter();
            checks
                .find(|check| check.state() == State::Down)
                .map(reachability::advice)
        };
        waiting
            .or_else(lacking)
            .or_else(unprotected)
            .or_else(failing)
    }

    /// A service that may end, like a Compose service with `restart: no`, is whole without its tasks.
    fn lacks_replicas(&self, service: &Service) -> bool {
        let restart = service.spec().task().restart.as_ref();
        let always_runs = restart.is_none_or(|policy| policy.condition() == RestartCondition::Any);
        match &service.spec().mode {
            Some(Mode::Replicated(mode)) => {
                always_runs && (self.running(service).count() as u64) < mode.replicas
            }
            _ => false,
        }
    }

    /// Returns the names of the services with several replicas, all of which are on one node.
    pub fn crowded(&self) -> impl Iterator<Item = &str> {
        let crowded = self.services.iter().filter(|service| {
            let nodes = BTreeSet::from_iter(self.running(service).map(|task| &task.node_id));
            !is_global(service.spec()) && nodes.len() == 1 && self.running(service).count() > 1
        });
        crowded.map(|service| service.spec().annotations().name.as_str())
    }
}

fn is_current(standby: &Standby) -> bool {
    standby.answered
        && standby.point.is_some()
        && standby.error.is_empty()
        && standby.node_id != standby.source_node_id
}
