//! Keeps the kernel and the resolver in step with the table and with the containers of this node. All calls block.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    sync::Arc,
};

use skep_model::{
    compose,
    overlay::{ENGINE_GOSSIP, MANAGER_GOSSIP},
};
use skep_proto::skep::TableChanges;

use self::{engine_rules::EngineRules, foreign_chains::ForeignChains};
use crate::{
    bridge::{BridgeDriver, Port, Protocol},
    files,
    host::{self, HostRules, Uplink},
    journal::Journal,
    kernel::{self, tcp},
    overlay::Overlay,
    plan::{self, Layout},
    ports::{HostPort, Limits, Ports},
    resolver::Resolver,
    sandbox::{Attachment, Sandbox},
    table::{Changed, Table, Unreachable},
    tunnel::{self, Tunnel},
};

mod engine_rules;
mod foreign_chains;
pub(crate) mod report;

pub(crate) struct Driver {
    pub(crate) node_id: String,
    pub(crate) table: Table,
    /// Whether a manager has sent this daemon a whole table.
    pub(crate) has_received: bool,
    journal: Journal,
    bridge: Arc<BridgeDriver>,
    /// The directory for namespaces and sandboxes.
    dir: PathBuf,
    pub(crate) overlays: BTreeMap<String, Overlay>,
    sandboxes: BTreeMap<String, Sandbox>,
    /// The IDs of the sandboxes that have all their interfaces and routes.
    connected: BTreeSet<String>,
    resolver: Resolver,
    ports: Ports,
    tunnel: Tunnel,
    uplink: Option<Uplink>,
    /// `None` if the rules of the host are unknown.
    host_rules: Option<HostRules>,
    engine_rules: EngineRules,
    foreign_chains: ForeignChains,
    path_mtu: u32,
    /// The error of each part whose last change has failed.
    errors: BTreeMap<Part, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Bridge,
    HostRules,
    Resolver,
    Tunnel,
    Network(String),
    Container(String),
}

/// Returns the directory for the overlay networks of the daemon with this bridge.
pub(crate) fn run_dir(bridge: &str) -> PathBuf {
    Path::new(crate::RUN_DIR).join(bridge)
}

impl Driver {
    /// Takes over what an earlier daemon has left.
    pub(crate) fn open(
        node_id: String,
        state_dir: &Path,
        bridge: Arc<BridgeDriver>,
        resolver: Vec<String>,
    ) -> Self {
        let dir = run_dir(bridge.name());
        let (journal, table) = Journal::open(state_dir.join("table"));
        let sandboxes =
            files::list(&dir.join("sandboxes")).filter_map(|it| files::load::<Sandbox>(&it));
        let overlays: BTreeMap<_, _> = Overlay::find(&dir).collect();
        let mut driver = Self {
            node_id,
            table,
            has_received: false,
            journal,
            bridge,
            host_rules: overlays.is_empty().then(HostRules::default),
            overlays,
            sandboxes: sandboxes.map(|it| (it.id.clone(), it)).collect(),
            connected: BTreeSet::new(),
            resolver: Resolver::new(resolver, dir.join("resolver")),
            ports: Ports::open(state_dir.join("taken-ports.json")),
            tunnel: Tunnel::new(dir.clone()),
            dir,
            uplink: None,
            engine_rules: EngineRules::default(),
            foreign_chains: ForeignChains::default(),
            path_mtu: 0,
            errors: BTreeMap::new(),
        };
        driver.mend();
        driver
    }

    pub(crate) fn apply(&mut self, batch: Vec<TableChanges>) {
        let mut changed = Changed::default();
        for changes in batch {
            self.has_received |= changes.complete;
            self.table.apply(changes.clone(), &mut changed);
            self.journal.append(&changes, &self.table);
            self.resolver.apply(changes);
        }
        if changed.everything {
            self.path_mtu = host::path_mtu(&self.table, &self.node_id);
            self.converge_tunnel();
        }
        self.converge(changed);
    }

    /// Takes the tasks of these nodes out of the load balancer and the names of a network, and returns those of others.
    pub(crate) fn set_unreachable(&mut self, nodes: Unreachable) {
        let mut changed = Changed::default();
        self.table.set_unreachable(nodes.clone(), &mut changed);
        self.converge(changed);
        self.resolver.set_unreachable(nodes);
    }

    fn converge_tunnel(&mut self) {
        let applied = match tunnel::Wanted::of(&self.table, &self.node_id, self.path_mtu) {
            Some(wanted) => self.tunnel.apply(wanted),
            // A container that is stopping keeps its network.
            None if self.overlays.values().any(|it| it.layout.encrypted) => Ok(()),
            None => self.tunnel.remove(),
        };
        self.note(Part::Tunnel, applied);
    }

    /// Restores what someone has removed, and repeats what has failed.
    pub(crate) fn mend(&mut self) {
        self.engine_rules.inspect();
        self.foreign_chains.inspect();
        let mended = self.bridge.mend();
        if let Ok(bridge) = &mended {
            self.uplink
                .take_if(|it| !bridge.as_ref().is_some_and(|bridge| it.inspect(bridge)));
        }
        self.note(Part::Bridge, mended.map(drop));
        let ended: Vec<_> = self
            .sandboxes
            .values()
            .filter(|it| it.has_ended())
            .map(|it| it.id.clone())
            .collect();
        for id in ended {
            self.detach(&id, None);
        }
        // Without a table, the state that the last daemon has left is the best one.
        if self.table.nodes.is_empty() {
            return;
        }
        if !self.table.networks.is_empty() {
            self.path_mtu = host::path_mtu(&self.table, &self.node_id);
        }
        self.converge_tunnel();
        self.overlays.values_mut().for_each(Overlay::inspect);
        self.host_rules
            .take_if(|it| !it.are_loaded(self.bridge.name()));
        self.ports.inspect();
        self.converge(Changed::default());
        for sandbox in self.sandboxes.values().cloned().collect::<Vec<_>>() {
            let is_plugged = |it: &Attachment| {
                self.overlays
                    .get(&it.network_id)
                    .is_none_or(|overlay| overlay.has_port(it.address.addr()))
            };
            if !(self.connected.contains(&sandbox.id)
                && sandbox.attachments.iter().all(is_plugged)
                && sandbox.has_rules())
            {
                let connected = self.connect(&sandbox);
                self.note(Part::Container(sandbox.id), connected);
            }
        }
        let running = self.resolver.ensure(&self.table, &self.sandboxes);
        self.note(Part::Resolver, running);
    }

    fn converge(&mut self, mut changed: Changed) {
        let layout = |(id, network)| {
            Some((
                String::clone(id),
                Layout::of(&self.table, network, &self.node_id)?,
            ))
        };
        let wanted: BTreeMap<_, _> = self.table.networks.iter().filter_map(layout).collect();
        self.errors
            .retain(|part, _| !matches!(part, Part::Network(id) if !wanted.contains_key(id)));
        // A container that is stopping keeps its network, also if the managers have removed it.
        let attachments = self.sandboxes.values().flat_map(|it| &it.attachments);
        let used: BTreeSet<_> = attachments.map(|it| &it.network_id).collect();
        self.overlays.retain(|id, overlay| {
            if wanted.contains_key(id) || used.contains(id) {
                return true;
            }
            self.uplink.take_if(|_| overlay.layout.ingress);
            let removed = overlay.remove();
            removed
                .inspect_err(
                    |error| tracing::warn!(network_id = id, %error, "cannot remove a network"),
                )
                .is_err()
        });
        // The filter must know a new network before its device receives packets.
        if wanted.keys().any(|id| !self.overlays.contains_key(id)) && self.host_rules.is_some() {
            let loaded = self.load_host_rules(&wanted);
            self.note(Part::HostRules, loaded);
        }
        for (id, layout) in &wanted {
            let applied = self.converge_network(id, layout, &mut changed);
            self.note(Part::Network(id.clone()), applied);
        }
        let loaded = self.load_host_rules(&wanted);
        self.note(Part::HostRules, loaded);
    }

    fn converge_network(
        &mut self,
        id: &str,
        layout: &Layout,
        changed: &mut Changed,
    ) -> io::Result<()> {
        let network = &self.table.networks[id];
        let overlay = match self.overlays.remove(id) {
            Some(overlay) => overlay,
            None => Overlay::open(self.dir.join(id), layout.clone())?,
        };
        let overlay = self.overlays.entry(id.to_owned()).or_insert(overlay);
        let path_mtu = match network.spec.mtu {
            0 => self.path_mtu,
            mtu if layout.encrypted => mtu.min(self.path_mtu),
            mtu => mtu,
        };
        let mtu = path_mtu.saturating_sub(layout.overhead());
        if ![0, mtu].contains(&overlay.mtu) {
            self.connected.clear();
            self.uplink = None;
        }
        let has_grown = overlay.layout.subnets != layout.subnets;
        overlay.set_silent(network.lists_ended_tasks(&self.node_id, self.sandboxes.len()))?;
        overlay.reshape(layout.clone(), mtu)?;
        let keys = (!changed.everything).then(|| changed.keys.remove(id).unwrap_or_default());
        let tunnel = self.tunnel.namespace();
        // After an error, the second call writes everything.
        let applied = overlay
            .apply(&self.table, network, &self.node_id, tunnel, keys)
            .or_else(|_| overlay.apply(&self.table, network, &self.node_id, tunnel, None));
        if has_grown && !layout.ingress {
            for sandbox in self.sandboxes.values() {
                if sandbox.add_routes(id, overlay).is_err() {
                    // `mend` tries again, and reports the error.
                    self.connected.remove(&sandbox.id);
                }
            }
        }
        self.uplink.take_if(|_| has_grown && layout.ingress);
        applied?;
        if layout.ingress && self.uplink.is_none() {
            self.uplink = Some(Uplink::ensure(&self.bridge.ensure()?, overlay)?);
        }
        Ok(())
    }

    /// Returns the ports of the routing mesh: those that the cluster itself uses, and the others.
    fn mesh_ports(&self) -> (BTreeSet<HostPort>, BTreeSet<HostPort>) {
        let ingress = self.table.networks.values().find(|it| it.spec.ingress);
        let has_tunnel = self.tunnel.namespace().is_some();
        let Some(ingress) = ingress.filter(|it| has_tunnel || !it.spec.encrypted) else {
            return Default::default();
        };
        let has_engines = self.table.nodes.values().any(|it| it.engine);
        let own = self.table.address(&self.node_id);
        let own = own.map(|it| [it.port(), tunnel::endpoint(it).port()]);
        let ports = ingress.services.values().flat_map(|service| {
            plan::ports(&service.ports).chain(plan::ports(&service.limited_ports))
        });
        ports
            .map(|it| (it.protocol, it.published))
            .filter(|it| it.1 != 0)
            .partition(|(protocol, port)| match protocol {
                _ if has_engines && [ENGINE_GOSSIP, MANAGER_GOSSIP].contains(port) => true,
                Protocol::Tcp => ingress.spec.reserved_ports.contains(&(*port).into()),
                Protocol::Udp => own.is_some_and(|it| it.contains(port)),
            })
    }

    /// Returns those addresses of the limited ports that this host has.
    fn limits(&self) -> Limits {
        let services = self
            .table
            .networks
            .values()
            .flat_map(|network| network.services.values());
        let mut limits = Limits::new();
        let own = LazyCell::new(kernel::own_addresses);
        let is_own = |address: &IpAddr| {
            address.is_ipv4() && (address.is_loopback() || address.is_unspecified())
                || own.iter().any(|(own, _)| own == address)
        };
        for config in services.flat_map(|service| &service.limited_ports) {
            let addresses = compose::port_addresses(config).into_iter().flatten();
            if let Ok(port) = Port::of(config) {
                limits.insert(
                    (port.protocol, port.published),
                    addresses.filter(is_own).collect(),
                );
            }
        }
        limits
    }

    /// Returns the ports of the routing mesh that lead to a task on a Docker engine.
    fn ports_of_engines(&self) -> BTreeSet<HostPort> {
        let has_engines = self.table.nodes.values().any(|it| it.engine);
        let ingress = self
            .table
            .networks
            .values()
            .filter(|it| has_engines && it.spec.ingress);
        let tasks = ingress
            .flat_map(|it| it.endpoints.values())
            .filter(|it| self.table.is_engine(&it.node_id));
        tasks
            .flat_map(|it| plan::ports(&it.ports))
            .map(|it| (it.protocol, it.published))
            .collect()
    }

    fn load_host_rules(&mut self, wanted: &BTreeMap<String, Layout>) -> io::Result<()> {
        self.ports.hold(&self.mesh_ports().1, self.limits());
        let layouts = || {
            wanted
                .values()
                .chain(self.overlays.values().map(|it| &it.layout))
        };
        let rules = layouts()
            .next()
            .map_or_else(HostRules::default, |first| HostRules {
                port: first.node.port(),
                vnis: layouts().map(|it| it.vni).collect(),
                members: self
                    .table
                    .nodes
                    .values()
                    .flat_map(|it| [&it.address, &it.other_address])
                    .filter_map(|it| it.parse().ok())
                    .collect(),
                uplink: self.uplink.clone(),
                published: self.ports.held.keys().copied().collect(),
                limits: self.ports.limits.clone(),
                relayed: self.ports_of_engines(),
            });
        if self.host_rules.as_ref() != Some(&rules) {
            rules.load(self.bridge.name(), self.host_rules.as_ref())?;
            self.host_rules = Some(rules);
        }
        if self.uplink.is_some() {
            self.ports.serve();
        }
        Ok(())
    }

    /// Records the result of a change. An error that repeats is logged once.
    fn note(&mut self, part: Part, result: io::Result<()>) {
        match result.map_err(|error| error.to_string()) {
            Ok(()) => drop(self.errors.remove(&part)),
            Err(error) if self.errors.get(&part) == Some(&error) => {}
            Err(error) => {
                tracing::warn!(?part, error, "cannot configure the network; retrying");
                self.errors.insert(part, error);
            }
        }
    }

    /// Returns the address of a task in a network, or the reason why it cannot join yet.
    pub(crate) fn attachment(&self, network_id: &str, task_id: &str) -> io::Result<Attachment> {
        if let Some(error) = self.errors.get(&Part::Network(network_id.to_owned())) {
            return Err(io::Error::other(error.clone()));
        }
        let network = self
            .table
            .networks
            .get(network_id)
            .filter(|it| it.endpoints.contains_key(task_id));
        let network = network
            .ok_or_else(|| io::Error::other("no Skep manager has sent the task's address yet"))?;
        let overlay = self.overlays.get(network_id).filter(|it| it.is_applied());
        overlay
            .and_then(|it| Attachment::of(network, &it.layout.subnets, task_id))
            .ok_or_else(|| {
                io::Error::other(
                    "this node has no address in the overlay network yet; if its subnet is \
                     full, use a larger one",
                )
            })
    }

    /// Connects a container. It keeps the networks that it has.
    pub(crate) fn attach(&mut self, mut sandbox: Sandbox) -> io::Result<()> {
        match self.sandboxes.get(&sandbox.id) {
            Some(old) if old.inode == sandbox.inode => {
                sandbox
                    .attachments
                    .retain(|it| !old.attachments.contains(it));
                sandbox.attachments.splice(..0, old.attachments.clone());
                sandbox.host_address = sandbox.host_address.or(old.host_address);
            }
            _ => self.detach(&sandbox.id, None),
        }
        self.store(&sandbox)?;
        self.connect(&sandbox)?;
        self.resolver.ensure(&self.table, &self.sandboxes)
    }

    /// Takes an address away from the container that had it before, if that one has not ended yet.
    pub(crate) fn release(&mut self, new: &Attachment) {
        let has = |it: &&Sandbox| {
            it.attachments
                .iter()
                .any(|old| (&old.network_id, old.address) == (&new.network_id, new.address))
        };
        if let Some(id) = self.sandboxes.values().find(has).map(|it| it.id.clone()) {
            self.detach(&id, Some(&new.network_id));
        }
    }

    /// Returns the container with these addresses, if it is in the network of the proxy.
    pub(crate) fn behind_proxy(
        &self,
        addresses: &[(String, Ipv4Addr)],
    ) -> io::Result<Option<tcp::Server>> {
        let found = addresses.iter().find_map(|(network_id, address)| {
            let layout = &self.overlays.get(network_id)?.layout;
            let is_own =
                |own: &Attachment| own.network_id == *network_id && own.address.addr() == *address;
            let mut sandboxes = self.sandboxes.values().filter(|_| layout.star);
            let sandbox = sandboxes.find(|sandbox| sandbox.attachments.iter().any(is_own))?;
            Some(sandbox.open().map(|namespace| tcp::Server {
                namespace,
                address: *address,
                subnets: layout.subnets.clone(),
            }))
        });
        found.transpose()
    }

    fn store(&mut self, sandbox: &Sandbox) -> io::Result<()> {
        self.sandboxes.insert(sandbox.id.clone(), sandbox.clone());
        files::save(&self.dir.join("sandboxes").join(&sandbox.id), sandbox)
    }

    fn connect(&mut self, sandbox: &Sandbox) -> io::Result<()> {
        self.connected.remove(&sandbox.id);
        let namespace = sandbox.open()?;
        let mut is_complete = true;
        for attachment in &sandbox.attachments {
            let overlay = self
                .overlays
                .get(&attachment.network_id)
                .filter(|it| it.is_applied());
            is_complete &= overlay.map_or(Ok(false), |it| {
                attachment.connect(it, &namespace, sandbox.host_address.is_some())
            })?;
        }
        sandbox.load_rules()?;
        self.resolver.serve(sandbox)?;
        self.connected
            .extend(is_complete.then(|| sandbox.id.clone()));
        Ok(())
    }

    /// Disconnects a container from one network, or from all.
    pub(crate) fn detach(&mut self, id: &str, network_id: Option<&str>) {
        let Some(mut sandbox) = self.sandboxes.remove(id) else {
            return;
        };
        self.connected.remove(id);
        self.errors.remove(&Part::Container(id.to_owned()));
        let mut done = Ok(());
        for left in sandbox
            .attachments
            .extract_if(.., |it| network_id.is_none_or(|id| id == it.network_id))
        {
            if let Some(overlay) = self.overlays.get(&left.network_id) {
                done = done.and(overlay.remove_port(left.address.addr()));
            }
        }
        // A container that runs on without networks still needs the resolver for other names.
        let stored = if network_id.is_some() {
            self.store(&sandbox)
        } else {
            self.resolver.forget(id, self.sandboxes.is_empty());
            fs::remove_file(self.dir.join("sandboxes").join(id))
        };
        if let Err(error) = done.and(stored) {
            tracing::warn!(container = id, %error, "cannot disconnect a container");
        }
    }
}
