//! Removes a whole stack, or those of its objects that a deploy no longer needs.

use std::{collections::BTreeSet, time::Duration};

use skep_client::Client;
use skep_compose::PayloadKind;
use skep_model::{service::container, volume};
use skep_proto::v1::{
    ListNodesRequest, RemoveConfigRequest, RemoveNetworkRequest, RemoveSecretRequest,
    RemoveServiceRequest, Service, TaskState, node_status,
};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::{
    Error, Lock, history,
    state::{self, State, Stored},
};

/// The time that tasks get to stop, beyond their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The objects that remain after the removal of a stack.
#[derive(Debug)]
pub struct Removal {
    /// The names of its volumes, which stay.
    pub volumes: BTreeSet<String>,
    /// The refusals for its secrets, configs and networks.
    pub failures: Vec<Error>,
}

/// Removes a stack with its history, and waits until its tasks have stopped.
///
/// # Errors
/// Also fails if the stack has no objects.
pub async fn remove(client: &Client, stack: &str, lock: &Lock) -> Result<Removal, Error> {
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
    services(client, &own).await?;
    lock.renew().await?;
    for revision in &state.history {
        history::remove(client, stack, revision).await?;
    }
    let mut failures = Vec::new();
    for stored in payloads {
        failures.extend(payload(client, stored).await.err());
    }
    for network in networks {
        let request = RemoveNetworkRequest {
            network_id: network.id.clone(),
            ..Default::default()
        };
        if let Err(status) = client.control().remove_network(request).await {
            failures.push(Error::about(
                "network",
                &network.spec().annotations().name,
                status,
            ));
        }
    }
    let mounts = own
        .iter()
        .flat_map(|service| volume::named(service.spec().task()));
    let volumes = mounts.map(|mount| mount.source.clone()).collect();
    Ok(Removal { volumes, failures })
}

pub(crate) async fn payload(client: &Client, stored: Stored<'_>) -> Result<(), Error> {
    let (id, mut control) = (stored.id.to_owned(), client.control());
    let refusal = match stored.kind {
        PayloadKind::Secret => control
            .remove_secret(RemoveSecretRequest { secret_id: id })
            .await
            .err(),
        PayloadKind::Config => control
            .remove_config(RemoveConfigRequest { config_id: id })
            .await
            .err(),
    };
    refusal.map_or(Ok(()), |status| {
        Err(Error::about(stored.kind, &stored.annotations.name, status))
    })
}

/// Removes services, and waits until their tasks have stopped. A new task could otherwise write to the same volume.
pub(crate) async fn services(client: &Client, services: &[Service]) -> Result<(), Error> {
    for service in services {
        match client
            .control()
            .remove_service(RemoveServiceRequest {
                service_id: service.id.clone(),
            })
            .await
        {
            Err(status) if status.code() != Code::NotFound => {
                return Err(Error::about(
                    "service",
                    &service.spec().annotations().name,
                    status,
                ));
            }
            _ => {}
        }
    }
    let periods = services
        .iter()
        .filter_map(|it| Duration::try_from(container(it.spec().task())?.stop_grace_period?).ok());
    let (start, limit) = (
        Instant::now(),
        STOP_TIMEOUT.saturating_add(periods.max().unwrap_or_default()),
    );
    loop {
        let mut tasks =
            state::tasks(client, services.iter().map(|it| it.id.clone()).collect()).await?;
        tasks.retain(|it| it.status().state() <= TaskState::Running);
        if tasks.is_empty() {
            return Ok(());
        }
        // A node that is down reports nothing.
        let nodes = client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await?
            .into_inner()
            .nodes;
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
                    "{name} is removed, but its task {} has not stopped; repeat the command when it has",
                    task.id
                )));
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
