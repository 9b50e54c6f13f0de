//! The network `bridge`: each container has its own network namespace with an address on a bridge of this node.
//!
//! Each daemon has a bridge of its own. The kernel translates addresses between it and other networks.
//!
//! A container with overlay networks also gets an address of this subnet as its way out. Its interface is *routed*: it is
//! no port of the bridge, so it cannot reach containers of other networks. An isolated container has only that interface.

mod connection;
mod firewall;
pub(crate) mod forwarding;
mod ipv6;
mod relays;
pub(crate) mod subnet;

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use skep_proto::v1::{self, port_config};

pub use self::connection::{Connection, Namespace, Request, create_namespace, path};
pub use crate::names::Protocol;
use crate::names::tag;
use crate::{
    RUN_DIR, files,
    firewalls::{self, Firewalls},
    kernel::{
        netfilter::{Family, has_rules},
        netlink::Netlink,
        nft, sysctl,
    },
};

const FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// The smallest and largest prefix of a configured subnet.
const PREFIXES: std::ops::RangeInclusive<u8> = 16..=29;

/// Creates and removes the bridge of one daemon.
pub struct BridgeDriver {
    name: String,
    /// The directory with a directory for each container.
    bundles: PathBuf,
    /// The subnet that the user wants. `None` means a free one.
    subnet: Option<Ipv4Net>,
    /// The bridge, if this process has found or created it.
    bridge: Mutex<Option<Bridge>>,
    firewalls: Mutex<Firewalls>,
    /// The ports that a Docker engine has published for each task.
    engine_ports: Mutex<BTreeMap<String, Vec<Port>>>,
}

/// A bridge that exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bridge {
    /// The name of the interface, and of the table with its rules.
    name: String,
    /// The address of the host on the bridge, which is the first one of the subnet.
    gateway: Ipv4Addr,
    prefix: u8,
    /// The MTU of the containers' interfaces.
    #[serde(default = "largest_mtu")]
    mtu: u32,
    /// Whether the rules for IPv6 clients are loaded.
    #[serde(default)]
    serves_ipv6: bool,
    /// Whether containers reach other hosts with IPv6.
    #[serde(default)]
    routes_ipv6: bool,
}

fn largest_mtu() -> u32 {
    1500
}

/// A published port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub(crate) protocol: Protocol,
    /// The port of the container.
    pub(crate) target: u16,
    /// The port of the host.
    pub(crate) published: u16,
}

impl Port {
    /// Converts a port of a service.
    pub fn of(port: &v1::PortConfig) -> Result<Self, String> {
        let invalid = |_| format!("port {} is not valid", port.target_port);
        Ok(Self {
            protocol: match port.protocol() {
                port_config::Protocol::Tcp => Protocol::Tcp,
                port_config::Protocol::Udp => Protocol::Udp,
                port_config::Protocol::Sctp => {
                    return Err(format!(
                        "port {} cannot be published: the oci executor does not support SCTP in the network \
                         \"bridge\"; use the network \"host\"",
                        port.target_port
                    ));
                }
            },
            target: port.target_port.try_into().map_err(invalid)?,
            published: port.published_port.try_into().map_err(invalid)?,
        })
    }

    /// Returns the port of the host.
    pub fn published(&self) -> u32 {
        self.published.into()
    }
}

impl Bridge {
    fn new(name: &str, subnet: Ipv4Net) -> Self {
        Self {
            name: name.to_owned(),
            gateway: Ipv4Addr::from(u32::from(subnet.network()) + 1),
            prefix: subnet.prefix_len(),
            mtu: largest_mtu(),
            serves_ipv6: false,
            routes_ipv6: false,
        }
    }

    /// Returns the address at which containers reach the host.
    pub fn gateway(&self) -> Ipv4Addr {
        self.gateway
    }

    /// Whether IPv6 is the only way out of the host, and the host is prepared to forward it.
    pub fn has_only_ipv6(&self) -> bool {
        self.routes_ipv6 && subnet::default_interface().is_ok_and(|interface| interface.is_none())
    }

    fn subnet(&self) -> io::Result<Ipv4Net> {
        let subnet = Ipv4Net::new(self.gateway, self.prefix);
        subnet.map(|it| it.trunc()).map_err(io::Error::other)
    }

    /// Returns the number of addresses for containers. It excludes the network, broadcast and gateway addresses.
    fn capacity(&self) -> io::Result<u32> {
        let all = 1_u32.checked_shl(32 - u32::from(self.prefix));
        let free = all.and_then(|all| all.checked_sub(3));
        free.ok_or_else(|| {
            io::Error::other(
                "the subnet is too small for containers; choose a larger one with \
             --container-subnet",
            )
        })
    }

    /// Returns the name of the host's interface that leads to an address.
    pub(crate) fn interface(&self, address: Ipv4Addr) -> String {
        let number = address.to_bits() & u32::MAX >> self.prefix;
        format!("{}-{number:x}", tag(&self.name))
    }
}

impl BridgeDriver {
    /// Creates the driver of a daemon. `identity` distinguishes it from others on this host, and is the name of its
    /// directory for containers in [`RUN_DIR`].
    ///
    /// # Errors
    /// The reason why this host cannot have a bridge.
    pub fn new(identity: &str, subnet: Option<Ipv4Net>) -> Result<Self, String> {
        let capabilities = rustix::thread::capabilities(None);
        if !capabilities.is_ok_and(|it| {
            it.effective
                .contains(rustix::thread::CapabilitySet::NET_ADMIN)
        }) {
            return Err(
                "the daemon does not have the capability NET_ADMIN; run it as root".to_owned(),
            );
        }
        // In a container, these files can be protected.
        File::options()
            .write(true)
            .open(FORWARD)
            .map_err(|error| format!("cannot write to {FORWARD}: {error}"))?;
        firewall::check().map_err(|error| error.to_string())?;
        let name = name(identity);
        if let Some(subnet) = subnet {
            if !PREFIXES.contains(&subnet.prefix_len()) {
                return Err(format!(
                    "subnet {subnet} must have a size between /{} and /{}",
                    PREFIXES.start(),
                    PREFIXES.end()
                ));
            }
            check_free(subnet, &name)?;
        }
        Ok(Self {
            name,
            bundles: Path::new(RUN_DIR).join(identity),
            subnet: subnet.map(|subnet| subnet.trunc()),
            bridge: Mutex::default(),
            firewalls: Mutex::default(),
            engine_ports: Mutex::default(),
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether an interface of the host leads to a container of this daemon.
    pub(crate) fn is_container(&self, interface: &str) -> bool {
        interface.starts_with(&tag(&self.name))
    }

    /// Returns the bridge. Creates it if it does not exist. Blocks.
    ///
    /// # Errors
    /// When there is no free subnet, or the kernel refuses.
    pub fn ensure(&self) -> io::Result<Bridge> {
        let mut known = self.bridge.lock();
        let kernel = Netlink::open()?;
        if let Some(bridge) = &mut *known
            && kernel.index(&self.name).is_ok()
            && has_rules(Family::Ip, &self.name, "forward")?
            && (!bridge.serves_ipv6 || has_rules(Family::Ip6, &self.name, "relayed")?)
        {
            // A router may announce the default route long after the boot.
            bridge.routes_ipv6 =
                bridge.routes_ipv6 || bridge.serves_ipv6 && can_route_ipv6(&self.name);
            return Ok(bridge.clone());
        }
        let bridge = self.create(&kernel, known.as_ref()).map_err(|error| {
            io::Error::other(format!(
                "cannot create the bridge {} of this node: {error}",
                self.name
            ))
        })?;
        Ok(known.insert(bridge).clone())
    }

    /// Creates what is missing of the bridge, and loads its rules with the ports of all containers.
    fn create(&self, kernel: &Netlink, known: Option<&Bridge>) -> io::Result<Bridge> {
        // Another daemon must not choose the same subnet at the same time.
        let _lock = lock()?;
        let mut routes = subnet::routes()?;
        routes.retain(|route| !self.is_container(&route.interface));
        let is_used = kernel.links()?.keys().any(|it| self.is_container(it));
        let own = routes.iter().find(|route| route.interface == self.name);
        let own = own.map(|it| it.subnet).or_else(|| known?.subnet().ok());
        // A new subnet must wait until no container has an address in the old one.
        let subnet = match own.filter(|own| is_used || self.subnet.is_none_or(|it| it == *own)) {
            Some(own) => own,
            None => {
                kernel.remove(&self.name)?;
                let chosen = self
                    .subnet
                    .or_else(|| subnet::choose(hash(&self.name), &routes));
                let chosen = chosen.ok_or_else(|| {
                    io::Error::other(
                        "this host uses all private subnets; choose one with --container-subnet",
                    )
                })?;
                check_free(chosen, &self.name).map_err(io::Error::other)?;
                chosen
            }
        };
        let mut bridge = Bridge::new(&self.name, subnet);
        // Some clouds have a smaller MTU, and drop larger packets without notice. IPv6 needs at least 1280.
        if let Some(way_out) = subnet::default_interface()?
            && let Some(link) = kernel.links()?.get(&way_out)
        {
            bridge.mtu = link.mtu.clamp(1280, largest_mtu());
        }
        if kernel.index(&self.name).is_err() {
            let [a, b, c, d] = hash(&self.name).to_be_bytes();
            kernel.create_bridge(&self.name, [0x02, 0x5c, a, b, c, d])?;
        }
        let index = kernel.index(&self.name)?;
        kernel.add_address(index, bridge.gateway, bridge.prefix)?;
        kernel.activate(index)?;
        accept_loopback(&self.name)?;
        let (mut rules, mut ports) = (firewall::rules(&self.name, subnet), Vec::new());
        let mut relay_rules = firewall::relay_rules(&self.name) + &self.engine_relaying();
        for (_, it) in self.connections().filter(|(_, it)| !it.ports.is_empty()) {
            rules += &firewall::forwarding(&self.name, &it.ports, it.address);
            relay_rules += &firewall::relaying(&self.name, &it.relayed);
            ports.extend(it.ports);
        }
        nft::apply(&rules)?;
        bridge.serves_ipv6 = nft::apply(&relay_rules)
            .inspect_err(|error| tracing::warn!(%error, "ports with mode=host cannot serve IPv6"))
            .is_ok();
        if bridge.serves_ipv6
            && let Err(error) = nft::apply(&ipv6::rules(&self.name, subnet))
        {
            tracing::warn!(%error, "containers cannot reach other hosts with IPv6");
        }
        bridge.routes_ipv6 = can_route_ipv6(&self.name);
        firewall::reset_flows(&ports);
        forwarding::IPV4.ensure()?;
        // The containers may work all the same. The next call of `mend` reports the error.
        let _ = self.firewalls.lock().mend(&self.name);
        Ok(bridge)
    }

    /// Records the ports that a Docker engine has published for a task. Returns whether they have changed, so that
    /// [`Self::load_engine_ports`] must be called.
    pub fn note_engine_ports(&self, task_id: &str, ports: Vec<Port>) -> bool {
        let mut all = self.engine_ports.lock();
        let old = match ports.is_empty() {
            true => all.remove(task_id),
            false => all.insert(task_id.to_owned(), ports.clone()),
        };
        old.unwrap_or_default() != ports
    }

    /// Applies the denials of the host's firewall to the IPv6 clients that the engine relays to those ports. Blocks.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn load_engine_ports(&self) -> io::Result<()> {
        let serves_ipv6 = self.ensure()?.serves_ipv6;
        // The last caller must also be the last to write.
        let _lock = self.bridge.lock();
        match serves_ipv6 {
            true => nft::apply(&(firewall::unrelaying_all(&self.name) + &self.engine_relaying())),
            false => Ok(()),
        }
    }

    fn engine_relaying(&self) -> String {
        let all = self.engine_ports.lock();
        all.values()
            .map(|ports| firewall::relaying(&self.name, ports))
            .collect()
    }

    /// Returns the directories and connections of the running containers.
    fn connections(&self) -> impl Iterator<Item = (PathBuf, Connection)> {
        let all = files::list(&self.bundles)
            .filter_map(|bundle| Connection::load(&bundle).map(|it| (bundle, it)));
        all.filter(|(_, it)| it.bridge == self.name)
    }

    /// Restores the rules and devices that someone has removed. Returns `None` if no bridge was needed yet. Blocks.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn mend(&self) -> io::Result<Option<Bridge>> {
        let kernel = Netlink::open()?;
        if kernel.index(&self.name).is_err()
            && !kernel.links()?.keys().any(|it| self.is_container(it))
            && self.connections().next().is_none()
        {
            self.firewalls.lock().offer_user_chain();
            return Ok(None);
        }
        let bridge = self.ensure()?;
        forwarding::IPV4.ensure()?;
        if bridge.routes_ipv6 {
            forwarding::IPV6.ensure()?;
        }
        let passes_firewalls = self.firewalls.lock().mend(&self.name);
        // A container that connects after this list must not look disconnected.
        let connections: Vec<_> = self.connections().collect();
        let links = kernel.links()?;
        if let Some(own) = links.get(&self.name).filter(|it| !it.is_up) {
            kernel.activate(own.index)?;
        }
        for (bundle, it) in connections {
            let link = links.get(&bridge.interface(it.address));
            if !link.is_some_and(|link| link.is_up && link.is_port != it.routed)
                && let Ok(namespace) = File::open(path(&bundle))
            {
                let leaves_bridge = it.routed && link.is_some_and(|link| link.is_port);
                if leaves_bridge {
                    kernel.remove(&bridge.interface(it.address))?;
                }
                if link.is_none() || leaves_bridge {
                    bridge.create_pair(it.address, connection::INTERFACE, &namespace)?;
                }
                bridge.wire(it.address, &namespace, it.routed)?;
                bridge.wire_ipv6(it.address, &namespace, it.routed);
            }
        }
        passes_firewalls.map(|()| Some(bridge))
    }
}

/// Turns on the forwarding of IPv6, if the host has a way out and the rules of the bridge are loaded.
fn can_route_ipv6(bridge: &str) -> bool {
    ipv6::has_default_route()
        && has_rules(Family::Ip6, bridge, "source").unwrap_or_default()
        && forwarding::IPV6.ensure().is_ok()
}

/// Published ports of 127.0.0.1 need this on the interface that leads to the container.
fn accept_loopback(interface: &str) -> io::Result<()> {
    sysctl(&format!("ipv4/conf/{interface}/route_localnet"), "1")
}

/// Removes a bridge, if it exists. Blocks.
pub(crate) fn remove(name: &str) -> io::Result<()> {
    let kernel = Netlink::open()?;
    if kernel.index(name).is_ok() {
        let _lock = lock()?;
        // The interface comes last. If the rules cannot be removed, the next call finds it again.
        firewall::remove(name)?;
        firewalls::remove(name);
        let links = kernel.links()?;
        if !links.keys().any(|it| it != name && it.starts_with("skep-")) {
            // A Docker engine relies on the forwarding that it has found turned on. Few of them use IPv6.
            let is_docker = |it: &String| it.starts_with("docker") || it.starts_with("br-");
            let has_ipv6 = |(ip, link): &(IpAddr, String)| {
                is_docker(link) && matches!(ip, IpAddr::V6(ip) if !ip.is_unicast_link_local())
            };
            if !links.keys().any(is_docker) {
                forwarding::IPV4.undo()?;
                firewalls::remove_user_chain();
            }
            if !crate::kernel::own_addresses().iter().any(has_ipv6) {
                forwarding::IPV6.undo()?;
            }
            forwarding::IPV4.forget_iptables()?;
            forwarding::IPV6.forget_iptables()?;
        }
        kernel.remove(name)?;
    }
    Ok(())
}

/// Returns the name of a daemon's bridge.
pub(crate) fn name(identity: &str) -> String {
    format!("skep-{:08x}", hash(identity))
}

/// Waits until no other daemon on this host creates a bridge. The lock ends when the file is closed.
fn lock() -> io::Result<File> {
    files::create_dir(Path::new(RUN_DIR))?;
    let path = Path::new(RUN_DIR).join("network.lock");
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        // A user who could open it could hold the lock.
        .mode(0o600)
        .open(path)?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}

/// Checks that only the interface `own` has routes to the subnet.
fn check_free(subnet: Ipv4Net, own: &str) -> Result<(), String> {
    let mut routes = subnet::routes().map_err(|error| error.to_string())?;
    routes.retain(|route| route.interface != own && !route.interface.starts_with(&tag(own)));
    match subnet::collision(subnet, &routes) {
        None => Ok(()),
        Some(route) => Err(format!(
            "subnet {subnet} collides with the route to {} through {}; choose another one with --container-subnet",
            route.subnet, route.interface
        )),
    }
}

/// Returns the FNV-1a hash of the text. The result must stay the same in later versions.
fn hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_into_the_kernels_limit() {
        let name = name("daemon");
        let bridge = Bridge::new(&name, "10.1.0.0/16".parse().unwrap());
        assert_eq!(bridge.gateway.to_string(), "10.1.0.1");
        let last = bridge.capacity().unwrap() - 1 + 2;
        assert_eq!(last, 65534);
        assert_eq!(bridge.interface([10, 1, 255, 254].into()).len(), 15);
        assert_eq!(hash("a"), 0xe40c_292c, "as specified");
    }
}
