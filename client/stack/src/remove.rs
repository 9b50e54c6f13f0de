//! Removes a whole stack, or those of its objects that a deploy no longer needs.

use std::{collections::BTreeSet, time::Duration};

use skep_client::Client;
use skep_compose::PayloadKind;
use skep_model::{
    service::container,
    team::is_volume_of,
    volume::{
        self,
        account::{BEFORE_COPY, BEFORE_RESTORE},
        anonymous,
    },
};
use skep_proto::{
    skep::{StackRevision, VolumeRecord},
    v1::{
        RemoveConfigRequest, RemoveNetworkRequest, RemoveSecretRequest, RemoveServiceRequest,
        Service, TaskState, node_status,
    },
};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::{
    Error, Lock, retry,
    state::{self, State, Stored},
    versions,
};

/// The time that tasks get to stop, beyond their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The objects that remain after the removal of a stack.
#[derive(Debug, Default)]
pub struct Removal {
    /// The names of its volumes, which stay.
    pub volumes: BTreeSet<String>,
    /// The secrets and configs that stay, because a deploy has not created them.
    pub payloads: Vec<KeptPayload>,
    /// The refusals for its secrets, configs and networks.
    pub failures: Vec<Error>,
    /// Its revisions. The caller removes them last, because they tell a repeated command which volumes the stack had.
    pub history: Vec<StackRevision>,
}

/// A secret or config that outlives its stack.
#[derive(Debug)]
pub struct KeptPayload {
    /// Whether it is a secret or a config.
    pub kind: PayloadKind,
    /// Its name in the cluster.
    pub name: String,
}

/// Removes a stack except for its history, and waits until its tasks have stopped.
///
/// # Errors
/// Also fails if the stack has no objects.
pub(crate) async fn remove(client: &Client, stack: &str, lock: &Lock) -> Result<Removal, Error> {
    let state = State::read(client, stack).await?;
    let own: Vec<_> = state.own_services().cloned().collect();
    let networks = state.networks.iter();
    let networks =
        Vec::from_iter(networks.filter(|network| state.owns(network.spec().annotations())));
    let payloads = Vec::from_iter(
        state
            .payloads()
            .filter(|stored| state.owns(stored.annotations)),
    );
    if own.is_empty() && networks.is_empty() && payloads.is_empty() && state.history.is_empty() {
        return Err(state::unknown(stack));
    }
    remove_services(client, &own).await?;
    lock.renew().await?;

    let (mut failures, mut kept) = (Vec::new(), Vec::new());
    let removable = removable_payloads(&state);
    for stored in payloads {
        if removable.contains(stored.id) {
            failures.extend(payload(client, stored).await.err());
        } else {
            kept.push(KeptPayload {
                kind: stored.kind,
                name: stored.annotations.name.clone(),
            });
        }
    }
    for network in networks {
        let request = &RemoveNetworkRequest {
            network_id: network.id.clone(),
            ..Default::default()
        };
        if let Err(status) =
            retry::write(|| async move { client.control().remove_network(request.clone()).await })
                .await
        {
            failures.push(Error::about(
                "network",
                &network.spec().annotations().name,
                status,
            ));
        }
    }
    let volumes = volumes_of(&state)
        .into_iter()
        .map(|copy| copy.name.clone())
        .collect();
    Ok(Removal {
        volumes,
        payloads: kept,
        failures,
        history: state.history,
    })
}

/// Returns the IDs of the secrets and configs that go with a stack. An external one can have the stack's label too, and
/// the cluster may have its only copy.
pub(crate) fn removable_payloads(state: &State) -> BTreeSet<&str> {
    // `docker stack deploy` writes no history, and marks what it creates only with the stack's label.
    let is_docker_stack = state.history.is_empty() && state.own_services().next().is_some();
    let removable = if is_docker_stack {
        Vec::from_iter(
            state
                .payloads()
                .filter(|stored| state.owns(stored.annotations)),
        )
    } else {
        versions::deployed(state)
    };
    removable.into_iter().map(|stored| stored.id).collect()
}

/// Returns the copies of the volumes that a stack has created. External volumes and directories of nodes are not among them.
pub fn volumes_of(state: &State) -> Vec<&VolumeRecord> {
    let (own, external): (Vec<_>, Vec<_>) = state
        .all_specs()
        .flat_map(|spec| volume::named(spec.task()))
        .partition(|mount| state.declares(mount));
    let [own, external] = [own, external]
        .map(|mounts| BTreeSet::from_iter(mounts.into_iter().map(|mount| &*mount.source)));
    // The name of a slot's volume has a template, and a removed stack has no specs.
    let has_name = |copy: &VolumeRecord| {
        let is_slot =
            |(start, _): (&str, &str)| own.contains(&*format!("{start}.{}", anonymous::SLOT));
        let is_own = |name: &str| own.contains(name) || name.rsplit_once('.').is_some_and(is_slot);
        [BEFORE_COPY, BEFORE_RESTORE]
            .iter()
            .any(|mark| is_own(copy.name.split(mark).next().unwrap_or_default()))
            || is_volume_of(&copy.name, &state.stack) && state.labelled.contains(&copy.name)
    };
    let is_own = |copy: &&VolumeRecord| !external.contains(&*copy.name) && has_name(copy);
    state.volumes.iter().filter(is_own).collect()
}

pub(crate) async fn payload(client: &Client, stored: Stored<'_>) -> Result<(), Error> {
    let removed = retry::write(|| async move {
        let (id, mut control) = (stored.id.to_owned(), client.control());
        match stored.kind {
            PayloadKind::Secret => control
                .remove_secret(RemoveSecretRequest { secret_id: id })
                .await
                .map(drop),
            PayloadKind::Config => control
                .remove_config(RemoveConfigRequest { config_id: id })
                .await
                .map(drop),
        }
    });
    removed
        .await
        .map_err(|error| Error::about(stored.kind, &stored.annotations.name, error))
}

/// Removes services, and waits until their tasks have stopped. A new task could otherwise write to the same volume.
///
/// # Errors
/// Also fails if a task does not stop.
pub async fn remove_services(client: &Client, services: &[Service]) -> Result<(), Error> {
    for service in services {
        let removed = retry::write(|| async move {
            match client
                .control()
                .remove_service(RemoveServiceRequest {
                    service_id: service.id.clone(),
                })
                .await
            {
                Err(status) if status.code() == Code::NotFound => Ok(()),
                result => result.map(drop),
            }
        });
        removed
            .await
            .map_err(|error| Error::about("service", &service.spec().annotations().name, error))?;
    }
    wait_stopped(client, services).await
}

/// Waits until no task of these services runs.
pub(crate) async fn wait_stopped(client: &Client, services: &[Service]) -> Result<(), Error> {
    let periods = services
        .iter()
        .filter_map(|it| Duration::try_from(container(it.spec().task())?.stop_grace_period?).ok());
    let (start, limit) = (
        Instant::now(),
        STOP_TIMEOUT.saturating_add(periods.max().unwrap_or_default()),
    );
    loop {
        let mut tasks = retry::outlast(|_| {
            state::tasks(client, services.iter().map(|it| it.id.clone()).collect())
        })
        .await?;
        tasks.retain(|it| it.status().state() <= TaskState::Running);
        if tasks.is_empty() {
            return Ok(());
        }
        // A node that is down reports nothing.
        let nodes = state::nodes(client).await?;
        let is_up = |id: &str| {
            nodes
                .iter()
                .any(|it| it.id == id && it.status().state() != node_status::State::Down)
        };
        match tasks.iter().find(|it| is_up(&it.node_id)) {
            None => return Ok(()),
            Some(task) if start.elapsed() > limit => {
                let name = &task.service_annotations().name;
                return Err(Error::Refused(format!(
                    "the task {} of {name} has not stopped; repeat the command when it has",
                    task.id
                )));
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
