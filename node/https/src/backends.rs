//! Chooses the servers of a backend, and how the proxy connects to them. This module does no I/O.
//!
//! A virtual IP follows the tasks without any manager, but an open connection stays with its task. So the proxy reuses
//! connections only while no task of the backend stops, and a node stops a task when the proxy has closed them.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
    num::NonZeroU16,
};

use skep_model::{
    features::ROUTES,
    https::PROXY,
    overlay::STOPPING,
    routes::{Backend, Member, Protocol, proxy::Proxies},
};
use skep_proto::v1::{Network, Node, Service, TaskState, service_spec::Mode};
use skep_store::{By, Snapshot, Task};

use crate::world::address;

/// The options with which Traefik must see each task.
const PER_TASK: [&str; 5] = [
    "loadbalancer.healthcheck",
    "loadbalancer.passivehealthcheck",
    "loadbalancer.server.weight",
    "loadbalancer.sticky",
    "loadbalancer.strategy",
];

/// The way in which the proxy connects to the servers of a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// It reuses connections.
    Pooled,
    /// It opens a connection for each request.
    Single,
    /// Labels or the settings of the proxy decide.
    Custom,
}

/// The address of a task, or a virtual IP.
pub(crate) struct Server<'m> {
    pub member: &'m Member<'m>,
    /// `None` if the labels of the member have a URL instead.
    pub address: Option<SocketAddrV4>,
}

/// The servers of a backend.
pub(crate) struct Servers<'m> {
    pub servers: Vec<Server<'m>>,
    pub transport: Transport,
    /// The tasks that get its requests.
    pub task_ids: Vec<String>,
}

/// One service in a network of the proxy.
struct Attached<'s> {
    service: &'s Service,
    virtual_ip: Option<Ipv4Addr>,
    tasks: Vec<(&'s Task, Ipv4Addr)>,
}

/// Finds the tasks behind the proxy.
pub(crate) struct Backends<'s> {
    snapshot: &'s Snapshot,
    /// The IDs of the proxy's networks, by name.
    networks: BTreeMap<&'s str, &'s str>,
    has_custom_transport: bool,
}

fn is_serving(task: &Task) -> bool {
    task.status().state() == TaskState::Running
        && task.desired_state() <= TaskState::Running
        && task.status().message != STOPPING
}

impl<'s> Backends<'s> {
    pub fn of(snapshot: &'s Snapshot, proxies: &Proxies<'_>) -> Self {
        let attached = proxies
            .cluster
            .iter()
            .flat_map(|proxy| &proxy.task().networks);
        let networks = attached.filter_map(|network| snapshot.get::<Network>(&network.target));
        Self {
            snapshot,
            networks: networks
                .chain(snapshot.find::<Network>(By::name(PROXY)))
                .map(|network| (&*network.spec().annotations().name, &*network.id))
                .collect(),
            has_custom_transport: proxies.has_setting("serverstransport"),
        }
    }

    fn attached(&self, member: &Member<'_>) -> Option<Attached<'s>> {
        let name = &member.spec.annotations().name;
        let service = self.snapshot.find::<Service>(By::name(name)).next()?;
        let preferred = member.network.into_iter().chain([PROXY]);
        let preferred = preferred.filter_map(|name| self.networks.get(name));
        let network_id = *preferred.chain(self.networks.values()).find(|id| {
            let mut own = member.spec.task().networks.iter();
            own.any(|network| network.target == **id)
        })?;
        let mut ips = service
            .endpoint
            .iter()
            .flat_map(|endpoint| &endpoint.virtual_ips);
        let tasks = self.snapshot.find::<Task>(By::service(&service.id));
        let tasks = tasks.filter_map(|task| {
            let attachment = task.networks.iter().find(|attachment| {
                attachment
                    .network
                    .as_ref()
                    .is_some_and(|network| network.id == network_id)
            })?;
            Some((&**task, address(attachment.addresses.first()?)?))
        });
        Some(Attached {
            service,
            virtual_ip: ips
                .find(|ip| ip.network_id == network_id)
                .and_then(|ip| address(&ip.addr)),
            tasks: tasks.collect(),
        })
    }

    /// Whether the tasks of a backend are still on their way to their first start.
    pub fn is_starting(&self, backend: &Backend<'_>) -> bool {
        backend.members.iter().all(|member| {
            let is_stopped =
                matches!(member.spec.mode, Some(Mode::Replicated(mode)) if mode.replicas == 0);
            let tasks = self.attached(member).map(|attached| attached.tasks);
            let mut tasks = tasks.into_iter().flatten();
            !is_stopped && tasks.all(|(task, _)| task.status().state() < TaskState::Running)
        })
    }

    pub fn servers<'m>(&self, backend: &'m Backend<'m>, protocol: Protocol) -> Servers<'m> {
        let first = &backend.members[0].server;
        let scheme = first.get("loadbalancer.server.scheme");
        let is_custom = protocol != Protocol::Http
            || first.has("loadbalancer.server.url")
            || scheme == "https"
            || backend.options.has("loadbalancer.serverstransport")
            || self.has_custom_transport && backend.is_from_traefik_labels();
        // One connection of HTTP/2 carries all requests, so a virtual IP would send them to one task.
        let wants_tasks = !backend.uses_virtual_ip
            && (is_custom
                || scheme == "h2c"
                || backend.members.len() > 1
                || PER_TASK.iter().any(|option| first.has(option)));
        let mut found = Servers {
            servers: Vec::new(),
            transport: if is_custom {
                Transport::Custom
            } else {
                Transport::Pooled
            },
            task_ids: Vec::new(),
        };
        for member in &backend.members {
            if member.server.has("loadbalancer.server.url") {
                found.servers.push(Server {
                    member,
                    address: None,
                });
                continue;
            }
            let Some((attached, port)) = self.attached(member).zip(backend.port(member.spec))
            else {
                continue;
            };
            let serving = attached.tasks.iter().filter(|(task, _)| is_serving(task));
            let tasks = Vec::from_iter(serving.clone().map(|(task, ip)| {
                SocketAddrV4::new(
                    *ip,
                    port_of(task, attached.service, backend)
                        .unwrap_or(port)
                        .get(),
                )
            }));
            let has_one_port = tasks.iter().all(|task| task.port() == port.get());
            let addresses = match attached.virtual_ip.filter(|_| !wants_tasks && has_one_port) {
                Some(ip) => vec![SocketAddrV4::new(ip, port.get())],
                None => tasks,
            };
            found
                .servers
                .extend(addresses.into_iter().map(|address| Server {
                    member,
                    address: Some(address),
                }));
            found
                .task_ids
                .extend(serving.map(|(task, _)| task.id.clone()));
            if !is_custom
                && !attached
                    .tasks
                    .iter()
                    .all(|(task, _)| self.allows_pool(task))
            {
                found.transport = Transport::Single;
            }
        }
        found.servers.sort_by_key(|server| server.address);
        found
    }

    /// A task that stops must get no new connection that stays. An older node would not wait for the end of one.
    fn allows_pool(&self, task: &Task) -> bool {
        let node = self.snapshot.get::<Node>(&task.node_id);
        task.status().state() != TaskState::Running
            || is_serving(task) && node.is_some_and(|node| ROUTES.is_on(node))
    }
}

/// Returns the port of a task that an update has not replaced yet.
fn port_of(task: &Task, service: &Service, backend: &Backend<'_>) -> Option<NonZeroU16> {
    let previous = service.previous_spec.as_ref()?;
    let is_outdated =
        || task.spec() != service.spec().task() && previous.task != service.spec().task;
    backend
        .port(previous)
        .filter(|old| Some(*old) != backend.port(service.spec()) && is_outdated())
}
