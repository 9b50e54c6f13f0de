//! Networks of the cluster. Those of a single machine belong to its engine.

mod attached;

use std::sync::Arc;

use axum::{
    body::Body,
    extract::{Path, Request, State},
    response::Response,
};
use http::StatusCode;
use serde_json::Value;
use skep_client::Client;
use skep_model::{labels::PREDEFINED, reason::Conflict};
use skep_proto::v1::{
    CreateNetworkRequest, GetNetworkRequest, ListNetworksRequest, Network, RemoveNetworkRequest,
    ServiceSpec, list_networks_request,
};
use tonic::Code;

use self::attached::Attached;
use crate::{
    api, convert,
    error::Error,
    json as go,
    request::{ApiVersion, Filters, Query, is_clean, read},
    response::{empty, json},
    shared::Shared,
};

/// The first version of the API in which a network has a status.
const WITH_STATUS: ApiVersion = ApiVersion(52);

/// The scope of networks of the cluster.
const SWARM: &str = "swarm";

/// Answers `GET /networks`: the networks of the cluster, and those of the engine if there is one.
pub async fn list(
    State(shared): State<Arc<Shared>>,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let known = ["driver", "type", "name", "id", "label", "scope", "dangling"];
    let filters = query.filters(&known)?;
    check_filters(&filters)?;
    let mut networks = Vec::new();
    for network in select(&shared, &filters).await? {
        networks.push(
            serde_json::to_value(network).map_err(|error| Error::untyped(error.to_string()))?,
        );
    }
    // An engine that is a swarm member also lists the networks of its swarm. Only a manager has them already.
    let is_worker = is_worker(&shared);
    if filters.pass("scope", "local") || is_worker {
        let path = request
            .uri()
            .path_and_query()
            .map_or("/networks", |path| path.as_str());
        if let Some(Value::Array(local)) = shared.engine.get(path).await {
            let is_new = |it: &Value| is_local(it) || (is_worker && it["Scope"] == SWARM);
            networks.extend(local.into_iter().filter(is_new));
        }
    }
    Ok(json(StatusCode::OK, &networks))
}

/// Whether a network of the engine is its own, and does not stand for one of the cluster.
fn is_local(network: &Value) -> bool {
    network["Scope"] != SWARM && network["Driver"] != skep_model::overlay::DRIVER
}

fn is_worker(shared: &Shared) -> bool {
    matches!(shared.state(), crate::local::State::Member(it) if !it.is_manager)
}

fn check_filters(filters: &Filters) -> Result<(), Error> {
    let mut types = filters.values("type").iter();
    if let Some(unknown) = types.find(|it| !matches!(&***it, "custom" | "builtin")) {
        return Err(Error::untyped(format!(
            "invalid filter: 'type'='{unknown}'"
        )));
    }
    let is_bool = |value: &String| matches!(&**value, "true" | "1" | "false" | "0");
    if !filters.values("dangling").iter().all(is_bool) {
        return Err(Error::invalid(
            "invalid value for filter 'dangling', must be \"true\" (or \"1\"), or \"false\" (or \"0\")",
        ));
    }
    Ok(())
}

/// Returns the networks of the cluster that pass the filters. A worker knows only those of its containers.
async fn select(shared: &Shared, filters: &Filters) -> Result<Vec<api::NetworkResource>, Error> {
    if !filters.pass("scope", SWARM) {
        return Ok(Vec::new());
    }
    let mut wanted = filters.clone();
    let request = list_networks_request::Filters {
        id_prefixes: wanted.take("id"),
        labels: wanted.take_labels("label"),
        ..Default::default()
    };
    let names = wanted.take("name");
    let networks = match shared.client().await {
        Ok(client) => all(client, request).await?,
        Err(_) => {
            let (mut networks, ids) =
                (Attached::read(shared).await.networks(), request.id_prefixes);
            networks.retain(|it| {
                filters.has_labels(&it.spec().annotations().labels)
                    && (ids.is_empty() || ids.iter().any(|id| it.id.starts_with(id)))
            });
            networks
        }
    };
    let networks = networks
        .into_iter()
        .filter(|network| !is_predefined(network))
        .map(|network| convert::network::to_json(&network))
        .filter(|network| {
            // A name passes if it contains the value. Engines match it as a regular expression.
            (names.is_empty()
                || names
                    .iter()
                    .any(|name| network.name.contains(name.as_str())))
                && wanted.pass("driver", &network.driver)
                && wanted.pass("type", "custom")
                // Cluster networks count as dangling, because no container of this node uses them.
                && (wanted.pass("dangling", "true") || wanted.pass("dangling", "1"))
        });
    Ok(networks.collect())
}

async fn all(
    client: &Client,
    filters: list_networks_request::Filters,
) -> Result<Vec<Network>, Error> {
    let request = ListNetworksRequest {
        filters: Some(filters),
        ..Default::default()
    };
    let found = client.control().list_networks(request).await?;
    Ok(found.into_inner().networks)
}

/// The ways in which a client's name or ID can match a network. Earlier variants take priority, as in an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// It is the full ID.
    Id,
    /// It is the name.
    Name,
    /// It is the beginning of the ID.
    Prefix,
    /// It is the name of a predefined network, such as `host`. Such a name refers to the engine's network.
    Predefined,
}

/// Finds a network of the cluster by its full ID, its name, or the beginning of its ID, in this order.
async fn find(client: &Client, wanted: &str) -> Result<(Match, Network), Error> {
    let request = GetNetworkRequest {
        network_id: wanted.to_owned(),
        ..Default::default()
    };
    match client.control().get_network(request).await {
        Ok(found) => {
            let network = found.into_inner().network;
            return Ok((Match::Id, network.ok_or_else(Error::preparing)?));
        }
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => {}
        Err(status) => return Err(status.into()),
    }
    let (names, id_prefixes) = (vec![wanted.to_owned()], vec![wanted.to_owned()]);
    for (kind, filters) in [
        (
            Match::Name,
            list_networks_request::Filters {
                names,
                ..Default::default()
            },
        ),
        (
            Match::Prefix,
            list_networks_request::Filters {
                id_prefixes,
                ..Default::default()
            },
        ),
    ] {
        let mut found = all(client, filters).await?;
        match (found.pop(), found.len()) {
            (None, _) => {}
            (Some(only), 0) if is_predefined(&only) => return Ok((Match::Predefined, only)),
            (Some(only), 0) => return Ok((kind, only)),
            (Some(_), others) => return Err(ambiguous(wanted, others + 1)),
        }
    }
    Err(unknown(wanted))
}

fn unknown(wanted: &str) -> Error {
    let message = format!("network {wanted} not found");
    Error::new(StatusCode::NOT_FOUND, message)
}

fn ambiguous(wanted: &str, count: usize) -> Error {
    Error::invalid(format!(
        "network {wanted} is ambiguous ({count} matches found)"
    ))
}

fn is_predefined(network: &Network) -> bool {
    network.spec().annotations().labels.contains_key(PREDEFINED)
}

/// Returns how a name or ID matches a local network of the engine.
async fn match_local(shared: &Shared, wanted: &str, path: &str) -> Option<Match> {
    if !is_clean(path) {
        return None;
    }
    // An engine that is a swarm member also returns the networks of its swarm.
    let network = shared.engine.get(&format!("{path}?scope=local")).await?;
    match (is_local(&network), &network["Id"], &network["Name"]) {
        (false, ..) => None,
        (_, id, _) if id == wanted => Some(Match::Id),
        (.., name) if name == wanted => Some(Match::Name),
        _ => Some(Match::Prefix),
    }
}

/// The owner of the network that a client names.
enum Owner {
    Cluster(Box<Network>),
    /// The engine owns the network. If there is no engine, the client receives this error.
    Engine(Error),
}

/// Finds the owner of the network that a client names.
///
/// Without this comparison, `docker network rm b` would remove a network of the cluster whose ID begins with `b`, and
/// not the network `b` of the engine.
///
/// # Errors
/// Fails if several networks match equally well.
async fn locate(shared: &Shared, wanted: &str, path: &str) -> Result<Owner, Error> {
    let found = match shared.client().await {
        Ok(client) => find(client, wanted).await,
        Err(error) => Err(error),
    };
    if let Ok((Match::Id, network)) = found {
        return Ok(Owner::Cluster(Box::new(network)));
    }
    match (found, match_local(shared, wanted, path).await) {
        (Ok((cluster, _)), Some(local)) if cluster == local => Err(ambiguous(wanted, 2)),
        (Ok((cluster, _)), Some(local)) if local < cluster => Ok(Owner::Engine(unknown(wanted))),
        (Ok((_, network)), _) => Ok(Owner::Cluster(Box::new(network))),
        (Err(error), None) if error.status() == StatusCode::BAD_REQUEST => Err(error),
        // `docker inspect` asks a worker for a network, too, and stops at any other error.
        (Err(_), None) if is_worker(shared) => Ok(Owner::Engine(unknown(wanted))),
        (Err(error), _) => Ok(Owner::Engine(error)),
    }
}

/// Replaces the names of networks in a service by IDs.
///
/// # Errors
/// Fails if a network does not exist. Engines do not classify this error.
#[allow(deprecated)]
pub async fn resolve(client: &Client, spec: &mut ServiceSpec) -> Result<(), Error> {
    let of_task = spec.task.iter_mut().flat_map(|task| &mut task.networks);
    for attachment in spec.networks.iter_mut().chain(of_task) {
        attachment.target = match find(client, &attachment.target).await {
            Ok((_, network)) => network.id,
            Err(error) if error.status() == StatusCode::NOT_FOUND => {
                return Err(Error::untyped(error.to_string()));
            }
            Err(error) => return Err(error),
        };
    }
    Ok(())
}

/// Answers `GET /networks/{id}`.
pub async fn inspect(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    version: ApiVersion,
    query: Query,
    request: Request,
) -> Result<Response, Error> {
    let (attached, scope) = (Attached::read(&shared).await, query.get("scope"));
    let mut known = attached.networks();
    known.retain(|it| is_worker(&shared) && ["", SWARM].contains(&scope) && !is_predefined(it));
    let on_worker = (known.iter().find(|it| it.spec().annotations().name == id))
        .or_else(|| known.iter().find(|it| it.id.starts_with(&id)));
    let owner = match (on_worker, scope) {
        (Some(network), _) => Owner::Cluster(Box::new(network.clone())),
        (None, SWARM) => Owner::Cluster(Box::new(find(shared.client().await?, &id).await?.1)),
        (None, "") => locate(&shared, &id, request.uri().path()).await?,
        _ => Owner::Engine(unknown(&id)),
    };
    let mut network = match owner {
        Owner::Cluster(network) => convert::network::to_json(&network),
        Owner::Engine(error) => return or_engine(&shared, request, error).await,
    };
    if version >= WITH_STATUS && on_worker.is_none() {
        network.status = Some(status(shared.client().await?, &network.id).await?);
    }
    let path = format!("/networks/{}?verbose={}", network.id, query.flag("verbose"));
    network.containers = attached.containers(&network.id);
    // An engine in the swarm knows its own containers, and what the other engines have announced.
    let local = shared.engine.get(&path).await;
    if let Some(mut local) = local.filter(|it| it["Scope"] == SWARM) {
        if !local["Containers"].is_null() {
            network.containers = local["Containers"].take();
        }
        (network.peers, network.services) = (local["Peers"].take(), local["Services"].take());
    }
    Ok(json(StatusCode::OK, &network))
}

/// Returns how many addresses of each subnet are in use.
async fn status(client: &Client, id: &str) -> Result<api::NetworkStatus, Error> {
    let (_, subnets) = skep_client::network_usage(client, id).await?;
    let subnets = subnets.into_iter().map(|it| {
        let status = api::SubnetStatus {
            in_use: it.used,
            available: it.free,
        };
        (format!("{}/{}", it.address, it.prefix_len), status)
    });
    Ok(api::NetworkStatus {
        ipam: api::IpamStatus {
            subnets: subnets.collect(),
        },
    })
}

/// Answers `POST /networks/create`. The engine creates networks that only one machine has.
pub async fn create(
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Response, Error> {
    let (parts, body) = request.into_parts();
    let body = read(&parts.headers, body).await?;
    let network: api::NetworkCreate = go::from_slice(&body)?;
    let is_for_swarm = network.scope == SWARM || network.driver == "overlay" || network.ingress;
    if !is_for_swarm {
        let request = Request::from_parts(parts, Body::from(body));
        return shared.engine.forward(request).await;
    }
    let client = shared.client().await?;
    convert::ipam::check(&network)?;
    let name = network.name.clone();
    let spec = Some(convert::network::spec_from_json(network));
    let created = client
        .control()
        .create_network(CreateNetworkRequest { spec })
        .await;
    let created = created.map_err(|status| match status.message() {
        // An engine detects a duplicate name itself, before it asks the managers.
        message if Conflict::of(message) == Some(Conflict::Name) => Error::new(
            StatusCode::CONFLICT,
            format!("network with name {name} already exists"),
        ),
        message => match message
            .strip_prefix("plugin ")
            .and_then(|rest| rest.split_once(" not supported"))
        {
            Some((plugin, _)) => Error::new(
                StatusCode::NOT_FOUND,
                format!("plugin {plugin:?} not found"),
            ),
            None => status.into(),
        },
    })?;
    let created = api::NetworkCreated {
        id: created.into_inner().network.unwrap_or_default().id,
        warning: String::new(),
    };
    Ok(json(StatusCode::CREATED, &created))
}

/// Answers `DELETE /networks/{id}`.
pub async fn remove(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    request: Request,
) -> Result<Response, Error> {
    let network = match locate(&shared, &id, request.uri().path()).await? {
        Owner::Cluster(network) => network,
        Owner::Engine(error) => return or_engine(&shared, request, error).await,
    };
    let request = RemoveNetworkRequest {
        network_id: network.id,
        ..Default::default()
    };
    let mut control = shared.client().await?.control();
    control.remove_network(request).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

/// Lets the engine answer for an object that the cluster does not have. The answer is `error` if there is no engine, or
/// if it does not have the object either.
pub async fn or_engine(shared: &Shared, request: Request, error: Error) -> Result<Response, Error> {
    match shared.engine.forward(request).await {
        Ok(none) if none.status() == StatusCode::NOT_FOUND => Err(error),
        Err(none) if none.status() == StatusCode::NOT_IMPLEMENTED => Err(error),
        answer => answer,
    }
}
