//! `swarmctl stack rm`, and the removal of services that a deploy shares with it.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::Client;
use skep_model::service::container;
use skep_proto::v1::{
    ListNodesRequest, RemoveConfigRequest, RemoveNetworkRequest, RemoveSecretRequest,
    RemoveServiceRequest, Service, TaskState, mount::Type, node_status,
};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{
    apply::refused,
    history,
    lock::{Lock, with_lock},
    state::{self, State},
};
use crate::{
    Error,
    commands::{Session, many::Many},
};

/// The time that tasks get to stop, beyond their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Removes stacks with their history, and waits until their tasks have stopped. Volumes stay.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Names of stacks
    #[arg(required = true, value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    stacks: Vec<String>,
}

impl Rm {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, mut many) = (session.connect().await?, Many::default());
        for stack in &self.stacks {
            let work = async |session: &mut Session<'_>, lock: &_| {
                remove(session, &client, stack, lock).await
            };
            match with_lock(session, &client, stack, work).await {
                Ok(()) => writeln!(session.io.out, "{stack}")?,
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}

async fn remove(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    lock: &Lock,
) -> Result<(), Error> {
    let state = State::read(client, stack).await?;
    let own: Vec<_> = state.own_services().cloned().collect();
    let networks: Vec<_> = state
        .networks
        .iter()
        .filter(|it| state.owns(it.spec().annotations()))
        .collect();
    let payloads = [true, false].into_iter().flat_map(|are_secrets| {
        state
            .payloads(are_secrets)
            .into_iter()
            .map(move |it| (are_secrets, it))
    });
    let payloads: Vec<_> = payloads.filter(|(_, it)| state.owns(it.1)).collect();
    if own.is_empty() && networks.is_empty() && payloads.is_empty() && state.history.is_empty() {
        return Err(state::unknown(stack));
    }
    services(client, &own).await?;
    lock.renew().await?;
    for revision in &state.history {
        history::remove(client, stack, revision).await?;
    }
    let mut many = Many::default();
    for (is_secret, (id, annotations)) in payloads {
        if let Err(status) = payload(client, is_secret, id).await {
            many.failed(refused(
                if is_secret { "secret" } else { "config" },
                &annotations.name,
                status,
            ));
        }
    }
    for network in networks {
        let request = RemoveNetworkRequest {
            network_id: network.id.clone(),
            ..Default::default()
        };
        if let Err(status) = client.control().remove_network(request).await {
            many.failed(refused(
                "network",
                &network.spec().annotations().name,
                status,
            ));
        }
    }
    let mounts = own
        .iter()
        .filter_map(|it| container(it.spec().task()))
        .flat_map(|it| &it.mounts);
    let volumes: BTreeSet<_> = mounts
        .filter(|it| it.r#type() == Type::Volume && !it.source.is_empty())
        .map(|it| it.source.as_str())
        .collect();
    if !volumes.is_empty() {
        let names = Vec::from_iter(volumes).join(", ");
        session.print_line(&format!(
            "These volumes stay: {names}. `swarmctl volume rm` deletes them."
        ))?;
    }
    many.finish(session)
}

pub(super) async fn payload(client: &Client, is_secret: bool, id: &str) -> Result<(), Status> {
    let (id, mut control) = (id.to_owned(), client.control());
    match is_secret {
        true => control
            .remove_secret(RemoveSecretRequest { secret_id: id })
            .await
            .map(drop),
        false => control
            .remove_config(RemoveConfigRequest { config_id: id })
            .await
            .map(drop),
    }
}

/// Removes services, and waits until their tasks have stopped. A new task could otherwise write to the same volume.
pub(super) async fn services(client: &Client, services: &[Service]) -> Result<(), Error> {
    for service in services {
        match client
            .control()
            .remove_service(RemoveServiceRequest {
                service_id: service.id.clone(),
            })
            .await
        {
            Err(status) if status.code() != Code::NotFound => {
                return Err(refused(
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
                return Err(Error::Stack(format!(
                    "{name} is removed, but its task {} has not stopped; repeat the command when it has",
                    task.id
                )));
            }
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
