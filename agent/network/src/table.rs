//! The table of endpoints that the managers send to a node, with its indexes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{Ipv4Addr, SocketAddr},
};

use skep_model::https::PROXY;
use skep_proto::skep::{
    OverlayEndpoint, OverlayNetwork, OverlayNode, OverlayService, TableChanges,
};

/// The networks, services and endpoints that concern one node.
#[derive(Debug, Default)]
pub struct Table {
    pub(crate) nodes: BTreeMap<String, OverlayNode>,
    pub(crate) networks: BTreeMap<String, Network>,
}

/// The part of a table about one network.
#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) spec: OverlayNetwork,
    pub(crate) services: BTreeMap<String, OverlayService>,
    pub(crate) endpoints: HashMap<String, OverlayEndpoint>,
    /// The IDs of the nodes that this node does not reach. It finds them itself.
    pub(crate) unreachable: BTreeSet<String>,
    services_by_name: Index,
    endpoints_by_name: Index,
    endpoints_by_address: Index,
    serving_by_service: Index,
    starting_by_service: Index,
}

/// The nodes that this node does not reach in a network.
#[derive(Clone, prost::Message)]
pub(crate) struct Unreachable {
    #[prost(string)]
    pub(crate) network_id: String,
    #[prost(string, repeated)]
    pub(crate) node_ids: Vec<String>,
}

/// Identifies an entry within its network.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Key {
    Service(String),
    Endpoint(String),
}

/// The entries that a change may affect.
#[derive(Debug, Default)]
pub(crate) struct Changed {
    pub(crate) everything: bool,
    /// The entries by the ID of their network.
    pub(crate) keys: HashMap<String, BTreeSet<Key>>,
}

/// The IDs of entries by a text in lower case.
#[derive(Debug, Default)]
struct Index(HashMap<String, BTreeSet<String>>);

impl Index {
    fn set(&mut self, text: &str, id: &str, present: bool) {
        let text = text.to_ascii_lowercase();
        if present {
            self.0.entry(text).or_default().insert(id.to_owned());
        } else if let Some(ids) = self.0.get_mut(&text)
            && ids.remove(id)
            && ids.is_empty()
        {
            self.0.remove(&text);
        }
    }

    fn get(&self, text: &str) -> impl Iterator<Item = &String> + Clone + use<'_> {
        self.0.get(text).into_iter().flatten()
    }
}

impl From<TableChanges> for Table {
    fn from(changes: TableChanges) -> Self {
        let mut table = Self::default();
        table.apply(changes, &mut Changed::default());
        table
    }
}

impl Table {
    /// Applies changes, and adds the affected entries to `changed`.
    pub(crate) fn apply(&mut self, changes: TableChanges, changed: &mut Changed) {
        changed.everything |=
            changes.complete || !changes.nodes.is_empty() || !changes.networks.is_empty();
        let mut old = match changes.complete {
            true => std::mem::take(self),
            false => Self::default(),
        };
        for node in changes.nodes {
            if node.removed {
                self.nodes.remove(&node.id);
            } else {
                self.nodes.insert(node.id.clone(), node);
            }
        }
        for spec in changes.networks {
            // The ID becomes the name of a file.
            if spec.removed || !is_file_name(&spec.id) {
                self.networks.remove(&spec.id);
            } else {
                let network = self.networks.entry(spec.id.clone()).or_default();
                if let Some(old) = old.networks.remove(&spec.id) {
                    network.unreachable = old.unreachable;
                }
                network.spec = spec;
            }
        }
        for service in changes.services {
            if let Some(network) = self.networks.get_mut(&service.network_id) {
                let keys = changed.keys.entry(service.network_id.clone()).or_default();
                keys.insert(Key::Service(service.id.clone()));
                network.put_service(service);
            }
        }
        for endpoint in changes.endpoints {
            if let Some(network) = self.networks.get_mut(&endpoint.network_id) {
                let keys = changed.keys.entry(endpoint.network_id.clone()).or_default();
                keys.insert(Key::Endpoint(endpoint.id.clone()));
                // The tunnel reaches all endpoints of a node at the address of its load balancer.
                changed.everything |= network.spec.encrypted && endpoint.id == endpoint.node_id;
                let versions = network
                    .endpoints
                    .get(&endpoint.id)
                    .into_iter()
                    .chain([&endpoint]);
                keys.extend(
                    versions
                        .filter(|it| it.serving || it.starting)
                        .map(|it| Key::Service(it.service_id.clone())),
                );
                network.put_endpoint(endpoint);
            }
        }
    }

    /// Records the nodes that do not answer in a network, and adds the affected entries to `changed`.
    pub(crate) fn set_unreachable(&mut self, unreachable: Unreachable, changed: &mut Changed) {
        if let Some(network) = self.networks.get_mut(&unreachable.network_id) {
            network.unreachable = BTreeSet::from_iter(unreachable.node_ids);
            let keys = changed.keys.entry(unreachable.network_id).or_default();
            keys.extend(network.keys());
        }
    }

    /// Returns the changes that create this table.
    pub(crate) fn whole(&self) -> TableChanges {
        let networks = || self.networks.values();
        TableChanges {
            complete: true,
            nodes: self.nodes.values().cloned().collect(),
            networks: networks().map(|it| it.spec.clone()).collect(),
            services: networks()
                .flat_map(|it| it.services.values().cloned())
                .collect(),
            endpoints: networks()
                .flat_map(|it| it.endpoints.values().cloned())
                .collect(),
        }
    }

    pub(crate) fn is_engine(&self, node_id: &str) -> bool {
        self.nodes.get(node_id).is_some_and(|it| it.engine)
    }

    pub(crate) fn is_down(&self, node_id: &str) -> bool {
        self.nodes.get(node_id).is_some_and(|node| node.down)
    }

    /// Returns the address at which a node receives VXLAN packets.
    pub(crate) fn address(&self, node_id: &str) -> Option<SocketAddr> {
        let node = self.nodes.get(node_id)?;
        Some(SocketAddr::new(
            node.address.parse().ok()?,
            node.port.try_into().ok()?,
        ))
    }
}

/// Whether an ID is safe as the name of a file.
pub(crate) fn is_file_name(id: &str) -> bool {
    !id.is_empty()
        && id
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
}

impl Network {
    /// Whether it is the network of the proxy. The name decides, so the tables of older managers need no flag.
    pub(crate) fn is_star(&self) -> bool {
        self.spec.name == PROXY
    }

    /// Whether an endpoint is a replica of the proxy in its network.
    pub(crate) fn is_centre(&self, endpoint: &OverlayEndpoint) -> bool {
        let task_name = endpoint
            .names
            .first()
            .filter(|_| !endpoint.service_id.is_empty());
        self.is_star() && task_name.and_then(|name| name.split('.').next()) == Some(PROXY)
    }

    fn put_service(&mut self, service: OverlayService) {
        for name in self
            .services
            .remove(&service.id)
            .iter()
            .flat_map(|old| &old.names)
        {
            self.services_by_name.set(name, &service.id, false);
        }
        if !service.removed {
            for name in &service.names {
                self.services_by_name.set(name, &service.id, true);
            }
            self.services.insert(service.id.clone(), service);
        }
    }

    fn put_endpoint(&mut self, endpoint: OverlayEndpoint) {
        if let Some(old) = self.endpoints.remove(&endpoint.id) {
            self.index(&old, false);
        }
        if !endpoint.removed {
            self.index(&endpoint, true);
            self.endpoints.insert(endpoint.id.clone(), endpoint);
        }
    }

    fn index(&mut self, endpoint: &OverlayEndpoint, present: bool) {
        let id = &endpoint.id;
        for name in &endpoint.names {
            self.endpoints_by_name.set(name, id, present);
        }
        self.endpoints_by_address
            .set(&endpoint.address, id, present);
        self.serving_by_service
            .set(&endpoint.service_id, id, present && endpoint.serving);
        self.starting_by_service
            .set(&endpoint.service_id, id, present && endpoint.starting);
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        let services = self.services.keys().cloned().map(Key::Service);
        services.chain(self.endpoints.keys().cloned().map(Key::Endpoint))
    }

    /// Returns the address of a node's load balancer.
    pub(crate) fn balancer(&self, node_id: &str) -> Option<Ipv4Addr> {
        self.endpoints.get(node_id)?.address.parse().ok()
    }

    /// Returns the tasks of a service that get new connections: the first of its [choices](Self::choices) that has any.
    pub(crate) fn serving(
        &self,
        service_id: &str,
    ) -> impl Iterator<Item = &OverlayEndpoint> + use<'_> {
        let mut choices = self.choices(service_id).into_iter();
        choices
            .find(|tasks| tasks.clone().next().is_some())
            .into_iter()
            .flatten()
    }

    /// Returns the healthy tasks of a service on reachable nodes, then those that are starting, and then the healthy ones
    /// on other nodes.
    pub(crate) fn choices(
        &self,
        service_id: &str,
    ) -> [impl Iterator<Item = &OverlayEndpoint> + Clone + use<'_>; 3] {
        let (healthy, starting) = (&self.serving_by_service, &self.starting_by_service);
        [(healthy, false), (starting, false), (healthy, true)].map(|(index, is_unreachable)| {
            let ids = index.get(service_id);
            ids.map(|id| &self.endpoints[id])
                .filter(move |task| self.unreachable.contains(&task.node_id) == is_unreachable)
        })
    }

    /// Returns the tasks of a service that are not healthy yet.
    pub(crate) fn starting(
        &self,
        service_id: &str,
    ) -> impl Iterator<Item = &OverlayEndpoint> + use<'_> {
        self.starting_by_service
            .get(service_id)
            .map(|id| &self.endpoints[id])
    }

    /// Whether a node without containers is listed with a task. That is so after a boot, until the managers know of it.
    pub(crate) fn lists_ended_tasks(&self, node_id: &str, containers: usize) -> bool {
        let is_own = |task: &OverlayEndpoint| task.node_id == node_id && task.id != node_id;
        let mut tasks = self.endpoints.values().filter(|task| task.serving);
        containers == 0 && tasks.any(is_own)
    }

    /// `name` must be in lower case.
    pub(crate) fn services_named(&self, name: &str) -> impl Iterator<Item = &OverlayService> {
        self.services_by_name.get(name).map(|id| &self.services[id])
    }

    /// `name` must be in lower case.
    pub(crate) fn endpoints_named(&self, name: &str) -> impl Iterator<Item = &OverlayEndpoint> {
        self.endpoints_by_name
            .get(name)
            .map(|id| &self.endpoints[id])
    }

    pub(crate) fn endpoint_at(&self, address: &str) -> Option<&OverlayEndpoint> {
        self.endpoints
            .get(self.endpoints_by_address.get(address).next()?)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the task `number` of the service `web`.
    pub(crate) fn task(number: u16, serving: bool) -> OverlayEndpoint {
        let [high, low] = number.to_be_bytes();
        OverlayEndpoint {
            id: format!("t{number}"),
            network_id: "n".into(),
            node_id: ["here", "there"][usize::from(number % 2)].into(),
            address: format!("10.1.{high}.{low}"),
            service_id: "web".into(),
            names: vec![format!("shop_web.{number}.t{number}"), "box".into()],
            serving,
            ..Default::default()
        }
    }

    /// Returns a table with two nodes, the network `front` and the service `web`.
    pub(crate) fn sample(tasks: impl IntoIterator<Item = OverlayEndpoint>) -> TableChanges {
        let node = |id: &str, address: &str| OverlayNode {
            id: id.into(),
            address: address.into(),
            port: 4789,
            ..Default::default()
        };
        TableChanges {
            complete: true,
            nodes: vec![node("here", "192.0.2.1"), node("there", "192.0.2.2")],
            networks: vec![OverlayNetwork {
                id: "n".into(),
                name: "Front".into(),
                subnets: vec!["10.1.0.0/16".into()],
                ..Default::default()
            }],
            services: vec![OverlayService {
                id: "web".into(),
                network_id: "n".into(),
                names: vec!["shop_web".into(), "Web".into()],
                virtual_ip: "10.1.255.1".into(),
                ..Default::default()
            }],
            endpoints: tasks.into_iter().collect(),
        }
    }

    pub(crate) fn change(endpoint: OverlayEndpoint) -> TableChanges {
        TableChanges {
            endpoints: vec![endpoint],
            ..Default::default()
        }
    }

    #[test]
    fn listed_tasks_have_ended_if_their_node_has_no_container() {
        let balancer = OverlayEndpoint {
            id: "here".into(),
            ..task(4, true)
        };
        for (endpoint, containers, expected) in [
            (task(2, true), 0, true),
            (task(2, true), 1, false),
            (task(2, false), 0, false),
            (task(3, true), 0, false),
            (balancer, 0, false),
        ] {
            let table = Table::from(sample([endpoint.clone()]));
            let found = table.networks["n"].lists_ended_tasks("here", containers);
            assert_eq!(found, expected, "{endpoint:?}, {containers}");
        }
    }
}
