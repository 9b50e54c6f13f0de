//! Reads the addresses that are checked. This module does no I/O.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use skep_model::{
    features::CHECKS,
    https::{self, PROXY},
    labels::{
        CHECK, STACK,
        scoped::{CheckPath, Scope},
    },
    node,
    overlay::STOPPING,
    routes::{Page, Table, labels},
    service::is_job,
};
use skep_orchestrator::{dirty::is_dirty, time::Time};
use skep_proto::v1::{
    Node, Service, TaskState, node_status::State, port_config::Protocol, update_status::UpdateState,
};
use skep_proto_internal::reachability::{InspectTaskCall, PageRequest};
use skep_store::{By, Snapshot, Task};

use super::listened;

/// The number of tasks that are inspected for one address.
const MAX_REPLICAS: usize = 5;
/// The number of published ports that are checked for one service.
const MAX_PORTS: usize = 20;
/// This many consecutive ports are a range. FTP and media servers listen on such ports only during a transfer.
const RANGE: u32 = 4;

/// All addresses of a cluster.
pub(super) struct Targets {
    pub all: Vec<Arc<Target>>,
    /// The addresses at which nodes publish the HTTPS port of the proxy, this node first.
    pub entrances: Vec<SocketAddr>,
    /// The digest of the labels that the proxy must have loaded.
    pub labels: String,
}

/// One address of a service.
#[derive(Clone, Debug, Default)]
pub(super) struct Target {
    pub service_id: String,
    pub service: String,
    pub stack: Option<String>,
    /// As users read it.
    pub address: String,
    /// The port of the containers. `None` for a redirect.
    pub port: Option<u16>,
    pub kind: Kind,
    /// The newest running tasks, the newest first.
    pub replicas: Vec<Replica>,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Page(Request),
    Port(Published),
}

impl Default for Kind {
    fn default() -> Self {
        Self::Page(Request::default())
    }
}

/// The request that checks an address of the proxy.
#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    pub host: String,
    pub path: String,
    pub backend: Scheme,
    /// Whether the proxy gives it to the service.
    pub is_routed: bool,
    pub is_protected: bool,
    /// Whether the path must exist. Many APIs have no page at their root.
    pub must_exist: bool,
    /// The mistake in the labels of the route.
    pub fault: Option<Mistake>,
}

/// A fault of a route, in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mistake {
    pub problem: String,
    pub remedy: String,
}

/// The protocol between the proxy and the tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scheme {
    #[default]
    Http,
    Grpc,
    Tls,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Published {
    pub protocol: Protocol,
    /// The container's ports behind all published ports of the service.
    pub siblings: BTreeSet<u16>,
    /// Whether the store says that a task has listened on it.
    pub has_listened: bool,
}

/// A running task.
#[derive(Clone, Debug, Default)]
pub(super) struct Replica {
    pub id: String,
    pub name: String,
    pub node_id: String,
    pub node: String,
    pub running_since: Time,
    /// Its address in the network of the proxy.
    pub ip: Option<IpAddr>,
    /// False on an older node, and for a task that an update is replacing. That task may have another port.
    pub can_be_inspected: bool,
}

impl Target {
    /// Returns the name under which its results are kept.
    pub fn key(&self) -> String {
        format!("{} {}", self.service_id, self.address)
    }

    pub fn request(&self) -> Option<&Request> {
        match &self.kind {
            Kind::Page(request) => Some(request),
            Kind::Port(_) => None,
        }
    }

    /// Returns its request, if the proxy can check it.
    pub fn routed(&self) -> Option<&Request> {
        self.request().filter(|request| request.is_routed)
    }

    pub fn inspection(&self, replica: &Replica) -> Option<InspectTaskCall> {
        let port = self.port.filter(|_| replica.can_be_inspected)?;
        let plain = self
            .request()
            .filter(|request| request.backend == Scheme::Http);
        Some(InspectTaskCall {
            task_id: replica.id.clone(),
            request: plain.zip(replica.ip).map(|(request, ip)| PageRequest {
                address: SocketAddr::new(ip, port).to_string(),
                host: request.host.clone(),
                path: request.path.clone(),
            }),
        })
    }
}

impl Targets {
    pub fn of(snapshot: &Snapshot) -> Self {
        let services = || snapshot.all::<Service>().map(|service| &**service);
        let proxy = snapshot
            .find::<Service>(By::name(PROXY))
            .find(|service| https::is_proxy(service.spec().annotations()));
        let mut all = Vec::new();
        if proxy.is_some() {
            let table = Table::of_services(services(), &());
            all.extend(
                table
                    .pages()
                    .iter()
                    .filter_map(|page| of_page(snapshot, page)),
            );
        }
        let listened = listened::read(snapshot);
        for service in services().filter(|service| !https::is_proxy(service.spec().annotations())) {
            all.extend(of_ports(snapshot, service, &listened));
        }
        Self {
            all: all.into_iter().map(Arc::new).collect(),
            entrances: proxy
                .map(|proxy| entrances(snapshot, proxy))
                .unwrap_or_default(),
            labels: labels::digest(services()),
        }
    }
}

fn entrances(snapshot: &Snapshot, proxy: &Service) -> Vec<SocketAddr> {
    let mut ports = proxy.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let secure = ports.find(|port| port.target_port == 443 && port.protocol() == Protocol::Tcp);
    let Some(port) = secure.and_then(|port| u16::try_from(port.published_port).ok()) else {
        return Vec::new();
    };
    let nodes = replicas(snapshot, proxy, PROXY)
        .into_iter()
        .filter_map(|replica| snapshot.get::<Node>(&replica.node_id));
    let others = nodes.filter_map(|node| node.status().addr.parse().ok());
    let ips = [IpAddr::from(Ipv4Addr::LOCALHOST)]
        .into_iter()
        .chain(others);
    ips.map(|ip| SocketAddr::new(ip, port)).collect()
}

fn replicas(snapshot: &Snapshot, service: &Service, network: &str) -> Vec<Replica> {
    let update = service.update_status.as_ref().map(|status| status.state());
    let is_updating = matches!(
        update,
        Some(UpdateState::Updating | UpdateState::RollbackStarted)
    );
    let replica = |task: &Arc<Task>| {
        let status = task.status();
        let is_serving = status.state() == TaskState::Running
            && task.desired_state() == TaskState::Running
            && status.message != STOPPING;
        let node = snapshot
            .get::<Node>(&task.node_id)
            .filter(|node| is_serving && node.status().state() != State::Down)?;
        let attachment = task.networks.iter().find(|attachment| {
            attachment
                .network
                .iter()
                .any(|own| own.spec().annotations().name == network)
        });
        Some(Replica {
            id: task.id.clone(),
            name: task.names().short(),
            node_id: node.id.clone(),
            node: node::name(node).to_owned(),
            running_since: status
                .applied_at
                .or(status.timestamp)
                .map(Time::from)
                .unwrap_or_default(),
            ip: attachment.and_then(|attachment| {
                attachment
                    .addresses
                    .first()?
                    .split('/')
                    .next()?
                    .parse()
                    .ok()
            }),
            can_be_inspected: CHECKS.is_on(node)
                && !(is_updating && is_dirty(service, task, Some(node))),
        })
    };
    let mut found = Vec::from_iter(
        snapshot
            .find::<Task>(By::service(&service.id))
            .filter_map(replica),
    );
    found.sort_by_key(|replica| std::cmp::Reverse(replica.running_since));
    found.truncate(MAX_REPLICAS);
    found
}

fn of_page(snapshot: &Snapshot, page: &Page<'_, '_>) -> Option<Target> {
    let (name, route) = (&page.service.annotations().name, page.route);
    let service = snapshot.find::<Service>(By::name(name)).next()?;
    let member = route.backend().map(|backend| &backend.members[0]);
    // A middleware can change the path, so the page may not exist for the node of a task.
    let is_path_known = route.address().is_some() || page.is_routed && !page.is_protected;
    let request = Request {
        host: page.address.domain.to_string(),
        path: page.path.clone(),
        backend: match member.map(|member| member.server.get("loadbalancer.server.scheme")) {
            Some("h2c") => Scheme::Grpc,
            Some("https") => Scheme::Tls,
            _ => Scheme::Http,
        },
        is_routed: page.is_routed,
        is_protected: page.is_protected,
        must_exist: page.has_chosen_path && is_path_known && member.is_some(),
        fault: route.fault.as_ref().map(|fault| Mistake {
            problem: route.problem(fault),
            remedy: fault.remedy(),
        }),
    };
    Some(Target {
        service_id: service.id.clone(),
        service: name.clone(),
        stack: page.service.annotations().labels.get(STACK).cloned(),
        address: page.url(),
        port: route
            .backend()
            .and_then(|backend| backend.port(page.service))
            .map(u16::from),
        kind: Kind::Page(request),
        replicas: replicas(
            snapshot,
            service,
            member.and_then(|member| member.network).unwrap_or(PROXY),
        ),
    })
}

fn of_ports(snapshot: &Snapshot, service: &Service, listened: &BTreeSet<String>) -> Vec<Target> {
    let (spec, ports) = (
        service.spec(),
        service
            .endpoint
            .as_ref()
            .map_or(&[][..], |endpoint| &endpoint.ports),
    );
    let settings = CHECK.get(&spec.annotations().labels).unwrap_or_default();
    if ports.is_empty() || is_job(spec) || settings.at(&Scope::default()) == Some(&CheckPath(None))
    {
        return Vec::new();
    }
    let numbers = BTreeSet::from_iter(ports.iter().map(|port| port.target_port));
    let is_in_range = |number: u32| {
        let mut starts = number.saturating_sub(RANGE - 1)..=number;
        starts
            .any(|start| (start..start.saturating_add(RANGE)).all(|other| numbers.contains(&other)))
    };
    let single = ports
        .iter()
        .filter(|port| port.protocol() != Protocol::Sctp && !is_in_range(port.target_port));
    let replicas = replicas(snapshot, service, PROXY);
    let targets = single.take(MAX_PORTS).map(|port| {
        // The nodes choose a port in the mode `host` themselves.
        let number = if port.published_port == 0 {
            port.target_port
        } else {
            port.published_port
        };
        let mut target = Target {
            service_id: service.id.clone(),
            service: spec.annotations().name.clone(),
            stack: spec.annotations().labels.get(STACK).cloned(),
            address: format!(
                "port {number}/{}",
                port.protocol().as_str_name().to_lowercase()
            ),
            port: u16::try_from(port.target_port).ok(),
            replicas: replicas.clone(),
            ..Default::default()
        };
        target.kind = Kind::Port(Published {
            protocol: port.protocol(),
            siblings: numbers
                .iter()
                .filter_map(|number| u16::try_from(*number).ok())
                .take(MAX_PORTS)
                .collect(),
            has_listened: listened.contains(&target.key()),
        });
        target
    });
    targets.collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{Endpoint, PortConfig};
    use skep_store::Store;

    use super::*;

    fn service(ports: impl IntoIterator<Item = (Protocol, u32, u32)>) -> Service {
        let port = |(protocol, published_port, target_port): (Protocol, _, _)| PortConfig {
            protocol: protocol.into(),
            published_port,
            target_port,
            ..Default::default()
        };
        Service {
            endpoint: Some(Endpoint {
                ports: ports.into_iter().map(port).collect(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn checked(service: &Service) -> Vec<String> {
        let snapshot = Store::new(Default::default).snapshot();
        let targets = of_ports(&snapshot, service, &BTreeSet::new());
        targets.into_iter().map(|target| target.address).collect()
    }

    fn same(numbers: impl IntoIterator<Item = u32>) -> Service {
        service(numbers.into_iter().map(|port| (Protocol::Tcp, port, port)))
    }

    #[test]
    fn a_port_has_the_number_that_a_client_uses() {
        let mut service = service([
            (Protocol::Tcp, 8080, 80),
            (Protocol::Udp, 0, 53),
            (Protocol::Sctp, 3868, 3868),
        ]);
        assert_eq!(checked(&service), ["port 8080/tcp", "port 53/udp"]);
        let labels = &mut service.spec_mut().annotations_mut().labels;
        labels.insert(CHECK.name.into(), "off".into());
        assert!(checked(&service).is_empty());
    }

    #[test]
    fn ranges_are_skipped_and_do_not_use_up_the_limit() {
        assert_eq!(checked(&same(8000..8003)).len(), 3);
        assert!(checked(&same(8000..8004)).is_empty());
        assert_eq!(checked(&same((30000..30100).chain([21]))), ["port 21/tcp"]);
        assert_eq!(checked(&same((1..200).step_by(2))).len(), MAX_PORTS);
    }

    #[test]
    fn pages_are_requested_only_on_the_https_port_of_the_proxy() {
        let snapshot = Store::new(Default::default).snapshot();
        assert!(entrances(&snapshot, &same([80])).is_empty());
        let proxy = service([(Protocol::Udp, 443, 443), (Protocol::Tcp, 8443, 443)]);
        assert_eq!(
            entrances(&snapshot, &proxy),
            ["127.0.0.1:8443".parse().unwrap()]
        );
    }
}
