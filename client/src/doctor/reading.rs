//! Reads the facts from a manager.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use jiff::Timestamp;
use skep_model::{https::is_proxy, reason::Notice, rights::Rights, volume::standby::BACKUPS};
use skep_proto::{
    skep::{
        DescribeSurroundingsRequest, ExplainServiceRequest, ManagerSurroundings, ReadUsageRequest,
        StackLock, StackRevision, explain_client::ExplainClient,
        surroundings_client::SurroundingsClient, usage_client::UsageClient,
    },
    v1::{
        ListClustersRequest, ListNetworksRequest, ListServiceStatusesRequest, service_spec::Mode,
    },
};
use skep_proto_internal::adoption::{
    FindProjectRequest, adoption_journal::Phase, adoptions_client::AdoptionsClient,
};
use skep_proto_internal::inventory::InventoryDepth;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{clocks, deploys, facts::Facts, process};
use crate::{
    Client, Error, Objects, https, inventory, network_usage, notify, reachability, resources,
    standbys,
};

/// The time in which the nodes must have looked for a Compose project.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The time in which a manager must answer a question about itself, and the time for reading the whole cluster.
const OWN_TIMEOUT: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the facts. Most calls fail if the cluster has no leader. The error is recorded in `silence`.
pub(super) async fn read(client: &Client, sockets: &[PathBuf]) -> Result<Facts, Error> {
    let mut facts = Facts::new(Timestamp::now());
    let result = async {
        facts.raft = within(OWN_TIMEOUT, client.raft_status()).await?;
        facts.surroundings = within(OWN_TIMEOUT, surroundings(client)).await?;
        let time = facts
            .surroundings
            .time
            .map(|time| Timestamp::new(time.seconds, time.nanos));
        facts.now = time.and_then(Result::ok).unwrap_or(facts.now);
        within(TIMEOUT, Box::pin(read_objects(client, &mut facts))).await
    };
    match result.await {
        Ok(()) => {}
        Err(error) if error.is_connection() && facts.raft.is_none() => return Err(error),
        Err(error) if error.is_transient() => {
            facts = Facts {
                silence: Some(error.to_string()),
                raft: facts.raft,
                surroundings: facts.surroundings,
                ..Facts::new(facts.now)
            };
        }
        Err(error) => return Err(error),
    }
    if !facts.is_self_reporting() {
        facts.process = process::read(sockets).await;
    }
    Ok(facts)
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let late = |_| Status::deadline_exceeded(format!("no answer within {limit:?}"));
    timeout(limit, call).await.map_err(late)?
}

async fn surroundings(client: &Client) -> Result<ManagerSurroundings, Error> {
    let mut stub = SurroundingsClient::new(client.channel());
    match stub
        .describe_surroundings(DescribeSurroundingsRequest {})
        .await
    {
        Err(status) if status.code() == Code::Unimplemented => Ok(ManagerSurroundings::default()),
        answer => Ok(answer?.into_inner()),
    }
}

/// Older managers have no resources. An election must not look like that, or findings would seem to have passed.
fn or_none<T: Default>(listed: Result<T, Error>) -> Result<T, Error> {
    listed.or_else(|error| match error.is_transient() {
        true => Err(error),
        false => Ok(T::default()),
    })
}

async fn read_objects(client: &Client, facts: &mut Facts) -> Result<(), Error> {
    let mut control = client.control();
    let clusters = control
        .list_clusters(ListClustersRequest::default())
        .await?;
    facts.cluster = clusters.into_inner().clusters.pop().unwrap_or_default();
    let Objects {
        nodes,
        services,
        tasks,
    } = Objects::read(client).await?;
    (facts.nodes, facts.services, facts.tasks) = (nodes, services, tasks);
    let ids = facts.services.iter().map(|service| service.id.clone());
    let request = ListServiceStatusesRequest {
        services: ids.collect(),
    };
    let statuses = control.list_service_statuses(request).await?.into_inner();
    let statuses = statuses.statuses.into_iter();
    facts.statuses = statuses.map(|it| (it.service_id.clone(), it)).collect();
    facts.unplaced = unplaced(client, facts).await;
    let networks = control
        .list_networks(ListNetworksRequest::default())
        .await?;
    for network in networks.into_inner().networks {
        match network_usage(client, &network.id).await {
            Ok(usage) => facts.networks.push(usage),
            // The network was removed meanwhile, or the manager does not count addresses.
            Err(_) => facts.networks.push((network, Vec::new())),
        }
    }
    let volumes = or_none(resources::list(client).await)?;
    facts.volumes = volumes.into_iter().map(|(_, record)| record).collect();
    facts.account.0 = inventory::read(client, Vec::new(), InventoryDepth::Describe).await?;
    facts.backups = standbys::backups(client).await;
    facts.backup_details = or_none(resources::get(client, BACKUPS).await)?;
    let images = or_none(resources::list(client).await)?;
    facts.images = images.into_iter().map(|(_, record)| record).collect();
    facts.schedules = BTreeMap::from_iter(or_none(resources::list(client).await)?);
    let locks = or_none(resources::find::<StackLock>(client, Default::default()).await)?;
    let revisions = or_none(resources::find::<StackRevision>(client, Default::default()).await)?;
    facts.deploys = deploys::last(facts, &locks, &revisions);
    for stack in deploys::abandoned(facts, &locks) {
        if is_half_adopted(client, &stack).await {
            facts.interrupted_adoptions.push(stack);
        }
    }
    let users = or_none(resources::list(client).await)?.into_iter();
    facts.users = users
        .map(|(name, user)| Rights::of_user(&name, user))
        .collect();
    facts.receivers = or_none(notify::receivers(client).await)?;
    if facts
        .networks
        .iter()
        .any(|(network, _)| is_proxy(network.spec().annotations()))
    {
        facts.sites = or_none(https::sites(client, &facts.services).await)?;
    }
    facts.checks = reachability::last(client, Vec::new()).await?;
    facts.reports = client.network_reports().await?;
    if !clocks::of_tasks(facts).is_empty() {
        facts.clocks = read_clocks(client, facts).await.unwrap_or_default();
    }
    Ok(())
}

/// Whether a node has begun to stop a Compose project for a stack. Viewers cannot ask that.
async fn is_half_adopted(client: &Client, stack: &str) -> bool {
    let mut adoptions =
        AdoptionsClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let search = adoptions.find_project(FindProjectRequest {
        name: stack.to_owned(),
    });
    let Ok(Ok(found)) = timeout(SEARCH_TIMEOUT, search).await else {
        return false;
    };
    let mut journals = found
        .into_inner()
        .projects
        .into_iter()
        .filter_map(|project| project.journal);
    journals.any(|journal| journal.phase() != Phase::Done)
}

/// Returns the seconds by which the clocks of the nodes are at least ahead of the manager's, or behind it.
async fn read_clocks(client: &Client, facts: &Facts) -> Option<BTreeMap<String, i64>> {
    let mut usage = UsageClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let nodes = usage.read_usage(ReadUsageRequest::default()).await.ok()?;
    let end = surroundings(client).await.ok()?.time?.seconds;
    let skews = nodes.into_inner().nodes.into_iter().filter_map(|node| {
        let time = node.measured_at?.seconds;
        Some((
            node.node_id,
            clocks::outside(time, facts.now.as_second(), end),
        ))
    });
    Some(skews.collect())
}

/// Asks why global services have no tasks.
async fn unplaced(client: &Client, facts: &Facts) -> BTreeMap<String, String> {
    let empty = facts.services.iter().filter(|service| {
        let status = facts.statuses.get(&service.id);
        matches!(service.spec().mode, Some(Mode::Global(_)))
            && status.is_some_and(|it| it.desired_tasks == 0)
    });
    let mut explain = ExplainClient::new(client.channel());
    let mut reasons = BTreeMap::new();
    for service in empty {
        let service_id = service.id.clone();
        // Managers of SwarmKit lack this call, and the service may have been removed meanwhile.
        let Ok(answer) = explain
            .explain_service(ExplainServiceRequest { service_id })
            .await
        else {
            continue;
        };
        let mut waits = answer.into_inner().update.into_iter();
        let wait = waits.find(|wait| Notice::NoNodeForService.begins(&wait.reason));
        reasons.extend(wait.map(|it| (service.id.clone(), it.reason)));
    }
    reasons
}
