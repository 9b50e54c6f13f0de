//! The daemon itself: `_ping`, `version`, `info`.

use std::{env::consts, sync::Arc, time::Duration};

use axum::{extract::State, response::Response};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use skep_model::machine::Pairs;
use skep_proto::v1::{Cluster, ListClustersRequest, ListNodesRequest, Node};

use super::containers::Phase;
use crate::{
    convert,
    error::{Error, LOCKED},
    local::{self, Member},
    request::{MAX_VERSION, MIN_VERSION},
    response::{json as respond, text},
    shared::Shared,
};

/// How long `info` waits for a node that is starting. The wait is short, because users run `info` to check the node's
/// state.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers `GET /_ping`, from which clients learn the version of the API and the role of the node.
pub async fn ping(State(shared): State<Arc<Shared>>) -> Response {
    let mut response = text(StatusCode::OK, "OK");
    let state = match shared.state() {
        local::State::Idle => "inactive",
        local::State::Starting => "pending",
        local::State::Locked => "locked",
        local::State::Member(node) if node.is_manager => "active/manager",
        local::State::Member(_) => "active/worker",
    };
    let headers = response.headers_mut();
    headers.insert("swarm", HeaderValue::from_static(state));
    let fresh = HeaderValue::from_static("no-cache, no-store, must-revalidate");
    headers.insert("cache-control", fresh);
    headers.insert("pragma", HeaderValue::from_static("no-cache"));
    response
}

/// Answers `GET /version`.
pub async fn version(State(shared): State<Arc<Shared>>) -> Response {
    let (version, newest, oldest) = (
        shared.version,
        format!("1.{MAX_VERSION}"),
        format!("1.{MIN_VERSION}"),
    );
    // Clients print the component with the name `Engine`.
    let mut components = vec![json!({
        "Name": "Engine",
        "Version": version,
        "Details": {
            "ApiVersion": newest,
            "MinAPIVersion": oldest,
            "Os": consts::OS,
            "Arch": architecture(),
            "KernelVersion": kernel("osrelease"),
            "Experimental": "false",
            "GitCommit": "",
            "GoVersion": "",
            "BuildTime": "",
        },
    })];
    if let Some(engine) = shared.engine.get("/version").await {
        components.push(json!({
            "Name": "Docker engine for containers",
            "Version": engine["Version"],
            "Details": { "ApiVersion": engine["ApiVersion"] },
        }));
    }
    let body = json!({
        "Platform": { "Name": format!("Skep {version}") },
        "Components": components,
        "Version": version,
        "ApiVersion": newest,
        "MinAPIVersion": oldest,
        "GitCommit": "",
        "GoVersion": "",
        "Os": consts::OS,
        "Arch": architecture(),
        "KernelVersion": kernel("osrelease"),
        "BuildTime": "",
    });
    respond(StatusCode::OK, &body)
}

/// Answers `GET /info` with the cluster state of this node. Includes the engine's information if there is an engine.
pub async fn info(State(shared): State<Arc<Shared>>) -> Response {
    let (swarm, node) = swarm(&shared).await;
    let mut info = match shared.engine.get("/info").await {
        Some(Value::Object(info)) => info,
        _ => match without_engine(&shared, node.as_ref()) {
            Value::Object(info) => info,
            _ => serde_json::Map::new(),
        },
    };
    if let Some(node) = shared.containers().await {
        let phases: Vec<_> = node.list().await.iter().map(Phase::of).collect();
        let running = phases
            .iter()
            .filter(|it| matches!(it, Phase::Starting | Phase::Running))
            .count();
        let images = node.images().list().await.map_or(0, |it| it.len());
        let counts = [
            ("Containers", phases.len()),
            ("ContainersRunning", running),
            ("ContainersStopped", phases.len() - running),
            ("Images", images),
        ];
        info.extend(counts.map(|(name, count)| (name.to_owned(), count.into())));
    }
    info.insert("Swarm".to_owned(), swarm);
    respond(StatusCode::OK, &info)
}

/// Returns the `info` response for a node without an engine.
fn without_engine(shared: &Shared, node: Option<&Node>) -> Value {
    let description = node.and_then(|node| node.description.clone());
    let description = description.unwrap_or_default();
    // A worker cannot read its node object.
    let resources = description
        .resources
        .map(|it| (it.nano_cpus / 1_000_000_000, it.memory_bytes));
    let (cpus, memory) = resources.unwrap_or_else(|| {
        let (cpus, system) = (
            std::thread::available_parallelism(),
            rustix::system::sysinfo(),
        );
        (
            cpus.map_or(0, |it| it.get() as i64),
            system.totalram as i64 * i64::from(system.mem_unit),
        )
    });
    let id = match shared.state() {
        local::State::Member(member) => member.id,
        _ => String::new(),
    };
    let hostname = match description.hostname {
        none if none.is_empty() => kernel("hostname"),
        name => name,
    };
    json!({
        "ID": id,
        "Name": hostname,
        "Containers": 0,
        "ContainersRunning": 0,
        "ContainersPaused": 0,
        "ContainersStopped": 0,
        "Images": 0,
        "Debug": false,
        "NCPU": cpus,
        "MemTotal": memory,
        "OSType": consts::OS,
        "Architecture": consts::ARCH,
        "KernelVersion": kernel("osrelease"),
        "OperatingSystem": "",
        "ServerVersion": shared.version,
        "Labels": [],
        "Warnings": null,
    })
}

/// Returns the part `Swarm` of `info`, and the object of the local node if it is a manager.
async fn swarm(shared: &Shared) -> (Value, Option<Node>) {
    let (state, mut error, mut local) = match shared.started(START_TIMEOUT).await {
        local::State::Idle => ("inactive", String::new(), Member::default()),
        local::State::Starting => ("pending", String::new(), Member::default()),
        local::State::Locked => ("locked", LOCKED.to_owned(), Member::default()),
        local::State::Member(node) => ("active", String::new(), node),
    };
    if local.is_manager {
        match objects(shared).await {
            Ok((cluster, nodes)) => {
                let pairs = Pairs::among(&nodes);
                pairs.rename(&mut local.id);
                return manager(&local, &cluster, &pairs.merge(nodes));
            }
            Err(failure) => error = failure.to_string(),
        }
    }
    let managers = (!local.managers.is_empty()).then(|| {
        let managers = local.managers.iter();
        let managers = managers.map(|peer| json!({ "NodeID": peer.node_id, "Addr": peer.addr }));
        managers.collect::<Vec<_>>()
    });
    let swarm = json!({
        "NodeID": local.id,
        "NodeAddr": local.addr,
        "LocalNodeState": state,
        "ControlAvailable": false,
        "Error": error,
        "RemoteManagers": managers,
    });
    (swarm, None)
}

/// Returns the part `Swarm` of a manager, and the object of its node.
fn manager(local: &Member, cluster: &Cluster, nodes: &[Node]) -> (Value, Option<Node>) {
    let mut cluster = convert::swarm::to_json(cluster);
    cluster.join_tokens = None;
    let managers: Vec<_> = nodes
        .iter()
        .filter_map(|node| Some((node, node.manager_status.as_ref()?)))
        .map(|(node, manager)| json!({ "NodeID": node.id, "Addr": manager.addr }))
        .collect();
    let node = nodes.iter().find(|node| node.id == local.id);
    let address = node.and_then(|node| node.manager_status.as_ref());
    let address = address.and_then(|manager| manager.addr.rsplit_once(':'));
    // Like engines, this does not count a lost manager that `--force-new-cluster` has left behind.
    let is_manager = |node: &&Node| node.manager_status.is_some();
    let swarm = json!({
        "NodeID": local.id,
        "NodeAddr": address.map_or("", |(host, _)| host.trim_matches(['[', ']'])),
        "LocalNodeState": "active",
        "ControlAvailable": true,
        "Error": "",
        "RemoteManagers": managers,
        "Nodes": nodes.len(),
        "Managers": nodes.iter().filter(is_manager).count(),
        "Cluster": cluster,
    });
    (swarm, node.cloned())
}

async fn objects(shared: &Shared) -> Result<(Cluster, Vec<Node>), Error> {
    let mut control = shared.client().await?.control();
    let clusters = control
        .list_clusters(ListClustersRequest::default())
        .await?;
    let cluster = clusters.into_inner().clusters.into_iter().next();
    let cluster = cluster.ok_or_else(Error::preparing)?;
    let nodes = control.list_nodes(ListNodesRequest::default()).await?;
    Ok((cluster, nodes.into_inner().nodes))
}

/// Returns the architecture of this machine by Go's name, which `docker version` prints.
fn architecture() -> &'static str {
    match consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Reads a property of the Linux kernel. Returns an empty string on other systems.
fn kernel(name: &str) -> String {
    let text = std::fs::read_to_string(format!("/proc/sys/kernel/{name}"));
    text.unwrap_or_default().trim().to_owned()
}
