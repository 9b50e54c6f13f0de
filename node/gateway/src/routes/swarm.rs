//! The cluster as a whole, and the membership of this node.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use axum::{extract::State, response::Response};
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use http::StatusCode;
use skep_client::{Client, Conflicts, lookup};
use skep_proto::{
    skep::UnlockRequest,
    v1::{
        Cluster, ClusterSpec, GetUnlockKeyRequest, KeyRotation, ListClustersRequest,
        ListNodesRequest, NodeRole, UpdateClusterRequest, Version, node_spec::Availability,
        node_status,
    },
};
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::{
    api,
    convert::{self, Invalid},
    error::{Error, LOCKED},
    json::Hidden,
    local::{self, Change, Found, Join, Reach},
    request::{Json, Query},
    response::{empty, json},
    shared::Shared,
};

/// The only name that a cluster can have.
const NAME: &str = "default";

/// The answer of a node that is a member already.
const MEMBER: &str = "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and \
                      join another one.";

/// The parts of the error message for a manager that leaves without force. Scripts match the text for the last manager.
const MANAGER: &str =
    "You are attempting to leave the swarm on a node that is participating as a manager.";
const LAST_MANAGER: &str = "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this \
                            message. ";
const OTHER_MANAGERS: &str = "The other managers then have fewer votes. Demote this node first, or use `--force` to leave \
                              at once.";

/// The answer to a client that has waited too long for its node to join.
const JOINING: &str = "Timeout was reached before node joined. This node continues to try; \"docker info\" shows whether \
                       it has joined, and \"docker swarm leave\" ends the attempt.";

/// The time limit for a node to join or to start. Engines give up after the same time.
const TIMEOUT: Duration = Duration::from_secs(20);

/// How long `init` waits for the first report of its node, and the pause between two looks.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
const REGISTRATION_PAUSE: Duration = Duration::from_millis(10);

/// Returns the cluster.
async fn cluster(client: &Client) -> Result<Cluster, Error> {
    let mut control = client.control();
    let found = control
        .list_clusters(ListClustersRequest::default())
        .await?;
    let first = found.into_inner().clusters.into_iter().next();
    first.ok_or_else(Error::preparing)
}

/// Answers `GET /swarm`.
pub async fn inspect(State(shared): State<Arc<Shared>>) -> Result<Response, Error> {
    let cluster = cluster(shared.client().await?).await?;
    // The manager gives the join tokens only to an admin of the cluster. Without them, a client would print an empty one.
    if cluster.root_ca().join_tokens.is_none() {
        shared.check_full()?;
    }
    Ok(json(StatusCode::OK, &convert::swarm::to_json(&cluster)))
}

/// Answers `POST /swarm/update`.
pub async fn update(
    State(shared): State<Arc<Shared>>,
    query: Query,
    Json(spec): Json<api::SwarmSpec>,
) -> Result<Response, Error> {
    let version = query.version();
    let version = version.map_err(|why| Error::invalid(format!("invalid swarm version {why}")))?;
    let rotation = KeyRotation {
        worker_join_token: query.strict_flag("rotateWorkerToken")?,
        manager_join_token: query.strict_flag("rotateManagerToken")?,
        manager_unlock_key: query.strict_flag("rotateManagerUnlockKey")?,
    };
    if !matches!(&*spec.name, "" | NAME) {
        return Err(Invalid::new(format!("swarm spec must be named {NAME:?}")).into());
    }
    let client = shared.client().await?;
    // An update replaces everything, and the name is always written.
    let mut base = ClusterSpec::default();
    NAME.clone_into(&mut base.annotations_mut().name);
    let request = UpdateClusterRequest {
        cluster_id: cluster(client).await?.id,
        cluster_version: Some(Version { index: version }),
        spec: Some(convert::swarm::spec_from_json(spec, base)?),
        rotation: Some(rotation),
    };
    client.control().update_cluster(request).await?;
    Ok(empty(StatusCode::OK))
}

/// Answers `GET /swarm/unlockkey`. The key is empty if managers are not locked.
pub async fn unlock_key(State(shared): State<Arc<Shared>>) -> Result<Response, Error> {
    let mut ca = shared.client().await?.ca();
    let key = ca
        .get_unlock_key(GetUnlockKeyRequest {})
        .await?
        .into_inner();
    let unlock_key = match &*key.unlock_key {
        [] => String::new(),
        key => format!("SWMKEY-1-{}", STANDARD_NO_PAD.encode(key)),
    };
    let unlock_key = Hidden(unlock_key);
    Ok(json(StatusCode::OK, &api::UnlockKey { unlock_key }))
}

/// Answers `POST /swarm/unlock`. Returns when the manager has started.
pub async fn unlock(
    State(shared): State<Arc<Shared>>,
    Json(key): Json<api::UnlockKey>,
) -> Result<Response, Error> {
    // A locked manager does not check the limits of callers.
    shared.check_full()?;
    let unlock_key = key.unlock_key.0;
    let mut node = shared.client().await?.node();
    match node.unlock(UnlockRequest { unlock_key }).await {
        Ok(_) => {
            shared.leaves(&local::State::Locked).await;
            shared.started(TIMEOUT).await;
            Ok(empty(StatusCode::OK))
        }
        Err(status) if status.code() == Code::InvalidArgument => Err(Error::new(
            StatusCode::UNAUTHORIZED,
            "swarm could not be unlocked: invalid key provided",
        )),
        // A manager serves this call only while it is locked.
        Err(status)
            if matches!(
                status.code(),
                Code::FailedPrecondition | Code::Unimplemented
            ) =>
        {
            Err(Error::new(StatusCode::CONFLICT, "swarm is not locked"))
        }
        Err(status) => Err(status.into()),
    }
}

/// Answers `POST /swarm/init` with the ID of the node.
pub async fn init(
    State(shared): State<Arc<Shared>>,
    Json(request): Json<api::InitRequest>,
) -> Result<Response, Error> {
    shared.check_full()?;
    if shared.state() != local::State::Idle && !request.force_new_cluster {
        return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, MEMBER));
    }
    let mut spec = request.spec;
    if !matches!(&*spec.name, "" | NAME) {
        return Err(Invalid::new(format!("swarm spec must be named {NAME:?}")).into());
    }
    spec.encryption_config.auto_lock_managers |= request.auto_lock_managers;
    let address_pools = request.default_addr_pool.unwrap_or_default();
    check_networks(&address_pools, request.subnet_size, request.data_path_port)?;
    let found = Found {
        reach: reach(
            request.listen_addr,
            request.advertise_addr,
            &request.data_path_addr,
            &request.availability,
        )?,
        force_new_cluster: request.force_new_cluster,
        address_pools,
        subnet_size: request.subnet_size,
        data_path_port: request.data_path_port,
    };
    shared.change(Change::Found(found)).await?;
    if !request.force_new_cluster
        && let Err(error) = settle(&shared, &spec).await
    {
        // The client receives an error, so the new cluster must not remain.
        shared.change(Change::Leave { force: true }).await?;
        return Err(error);
    }
    let id = match shared.state() {
        local::State::Member(node) => node.id,
        _ => String::new(),
    };
    // The cluster exists even if this fails.
    let _ = timeout(REGISTRATION_TIMEOUT, registered(&shared, &id)).await;
    Ok(json(StatusCode::OK, &id))
}

/// Waits until the node is ready and has its address in the ingress network. Scripts change the node next, which fails
/// if the manager changes it at the same time.
async fn registered(shared: &Shared, id: &str) -> Result<(), Error> {
    let client = shared.client().await?;
    loop {
        let node = lookup::node(client, id).await?;
        let engine = node.description.as_ref().and_then(|it| it.engine.as_ref());
        let mut plugins = engine.iter().flat_map(|it| &it.plugins);
        let needs_address = plugins.any(|it| it.name == "overlay");
        if node.status().state() == node_status::State::Ready
            && (!needs_address || !node.attachments.is_empty())
        {
            return Ok(());
        }
        sleep(REGISTRATION_PAUSE).await;
    }
}

/// Checks the settings for the networks of a new cluster. They cannot change later.
fn check_networks(pools: &[String], subnet_size: u32, port: u32) -> Result<(), Error> {
    for pool in pools {
        let (ip, length) = pool.split_once('/').unwrap_or((pool, ""));
        // No pool can have the prefix length 0.
        let length = length.parse::<u32>().unwrap_or_default();
        if ip.parse::<Ipv4Addr>().is_err() || !(1..=32).contains(&length) {
            return Err(Error::invalid(format!("invalid CIDR address: {pool}")));
        }
        if subnet_size != 0 && length > subnet_size {
            return Err(Error::invalid(format!(
                "the address pool {pool} is smaller than a subnet with the prefix length {subnet_size}"
            )));
        }
    }
    // A smaller subnet has no room for a gateway and tasks.
    if subnet_size > 29 {
        return Err(Error::invalid(format!(
            "subnet size {subnet_size} is too small for a network; it can be 29 at most"
        )));
    }
    match port {
        0 | 1024..=49151 => Ok(()),
        port => Err(Error::invalid(format!(
            "the port {port} for the traffic of networks is not in the range of 1024 to 49151"
        ))),
    }
}

/// Gives a new cluster the settings that the client has sent. The others keep their defaults.
async fn settle(shared: &Shared, spec: &api::SwarmSpec) -> Result<(), Error> {
    let client = shared.client().await?;
    let mut conflicts = Conflicts::default();
    loop {
        let cluster = cluster(client).await?;
        let wanted = convert::swarm::spec_from_json(spec.clone(), cluster.spec().clone())?;
        if wanted == *cluster.spec() {
            return Ok(());
        }
        let request = UpdateClusterRequest {
            cluster_version: cluster.meta().version,
            cluster_id: cluster.id,
            spec: Some(wanted),
            rotation: None,
        };
        match client.control().update_cluster(request).await {
            Ok(_) => return Ok(()),
            Err(status) => conflicts.retry(status).await?,
        }
    }
}

/// Answers `POST /swarm/join`. If the node has not joined after 20 seconds, it continues without the client.
pub async fn join(
    State(shared): State<Arc<Shared>>,
    Json(request): Json<api::JoinRequest>,
) -> Result<Response, Error> {
    shared.check_full()?;
    if shared.state() != local::State::Idle {
        return Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, MEMBER));
    }
    if request.remote_addrs.is_empty() {
        let message = "the address of a manager is missing: RemoteAddrs is empty";
        return Err(Error::invalid(message));
    }
    let join = Join {
        reach: reach(
            request.listen_addr,
            request.advertise_addr,
            &request.data_path_addr,
            &request.availability,
        )?,
        managers: request.remote_addrs,
        token: request.join_token,
    };
    match timeout(TIMEOUT, shared.change(Change::Join(join))).await {
        Ok(joined) => joined.map(|()| empty(StatusCode::OK)),
        Err(_) => Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, JOINING)),
    }
}

fn reach(
    listen_addr: String,
    advertise_addr: String,
    data_path_addr: &str,
    availability: &str,
) -> Result<Reach, Error> {
    if !data_path_addr.is_empty() {
        return Err(Error::unimplemented(
            "a separate address for the traffic of networks is not supported; leave out --data-path-addr",
        ));
    }
    let availability = match availability {
        "" => Availability::Active,
        word => convert::node::availability(word)
            .ok_or_else(|| Error::invalid(format!("invalid Availability: {word:?}")))?,
    };
    Ok(Reach {
        listen_addr,
        advertise_addr,
        availability,
    })
}

/// Answers `POST /swarm/leave`. As with an engine, a manager needs `force`, because the cluster loses a voter.
pub async fn leave(State(shared): State<Arc<Shared>>, query: Query) -> Result<Response, Error> {
    let unavailable = |message: &str| Error::new(StatusCode::SERVICE_UNAVAILABLE, message);
    let force = query.flag("force");
    match shared.state() {
        local::State::Idle => return Err(unavailable("This node is not part of a swarm")),
        local::State::Locked if !force => return Err(unavailable(LOCKED)),
        local::State::Member(node) if node.is_manager && !force => {
            let others = match shared.client().await {
                Ok(client) => has_other_managers(client, &node.id).await,
                Err(_) => true,
            };
            let reason = match others {
                true => OTHER_MANAGERS,
                false => LAST_MANAGER,
            };
            return Err(unavailable(&format!("{MANAGER} {reason}")));
        }
        _ => {}
    }
    shared.change(Change::Leave { force }).await?;
    Ok(empty(StatusCode::OK))
}

/// Whether the cluster has other managers, as far as this one knows.
async fn has_other_managers(client: &Client, id: &str) -> bool {
    let mut control = client.control();
    let Ok(nodes) = control.list_nodes(ListNodesRequest::default()).await else {
        return true;
    };
    let mut nodes = nodes.into_inner().nodes.into_iter();
    nodes.any(|node| node.id != id && node.role() == NodeRole::Manager)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_networks_are_checked_before_the_cluster_exists() {
        let check = |pools: &[&str], size, port| {
            let pools: Vec<_> = pools.iter().map(|pool| (*pool).to_owned()).collect();
            check_networks(&pools, size, port)
        };
        // The Docker CLI sends the second variant.
        for (pools, size, port) in [
            (&[][..], 0, 0),
            (&[], 24, 0),
            (&["10.0.0.0/8", "172.16.0.0/16"], 24, 7777),
        ] {
            assert_eq!(check(pools, size, port), Ok(()));
        }
        for (pools, size, port, reason) in [
            (&["10.0.0.0"][..], 0, 0, "invalid CIDR address: 10.0.0.0"),
            (&["x/8"], 0, 0, "invalid CIDR"),
            (&["10.0.0.0/33"], 0, 0, "invalid CIDR"),
            (&["10.0.0.0/26"], 24, 0, "smaller than a subnet"),
            (&[], 30, 0, "too small"),
            (&[], 24, 80, "not in the range"),
        ] {
            let refusal = check(pools, size, port).unwrap_err().to_string();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
}
