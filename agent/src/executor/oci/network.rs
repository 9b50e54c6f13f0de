//! The network `bridge`: each container has its own network namespace with an address on a bridge of this node.
//!
//! Each daemon has a bridge of its own. The kernel translates addresses between it and other networks.

mod connection;
mod firewall;
mod netlink;
mod subnet;

use std::{
    fmt,
    fs::{self, File},
    io,
    net::Ipv4Addr,
    path::Path,
};

use ipnet::Ipv4Net;
use oci_spec::runtime::{Capabilities, Capability};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use skep_proto::v1::{self, port_config};

pub(super) use self::connection::{Connection, Namespace, Request, path};
use self::netlink::Netlink;
use super::run_dir::{RUN_DIR, run_dir};
use crate::disk;

const FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// The smallest and largest prefix of a configured subnet.
const PREFIXES: std::ops::RangeInclusive<u8> = 16..=29;

/// Creates and removes the bridge of one daemon.
pub(super) struct BridgeDriver {
    name: String,
    /// The subnet that the user wants. `None` means a free one.
    subnet: Option<Ipv4Net>,
    /// The bridge, if this process has found or created it.
    bridge: Mutex<Option<Bridge>>,
}

/// A bridge that exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bridge {
    /// The name of the interface, and of the table with its rules.
    name: String,
    /// The address of the host on the bridge, which is the first one of the subnet.
    gateway: Ipv4Addr,
    prefix: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

/// A published port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Port {
    protocol: Protocol,
    /// The port of the container.
    target: u16,
    /// The port of the host.
    published: u16,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}

impl Port {
    /// Converts a port of a service.
    pub(super) fn of(port: &v1::PortConfig) -> Result<Self, String> {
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
    pub(super) fn published(&self) -> u32 {
        self.published.into()
    }
}

impl Bridge {
    fn new(name: &str, subnet: Ipv4Net) -> Self {
        Self {
            name: name.to_owned(),
            gateway: Ipv4Addr::from(u32::from(subnet.network()) + 1),
            prefix: subnet.prefix_len(),
        }
    }

    fn subnet(&self) -> io::Result<Ipv4Net> {
        let subnet = Ipv4Net::new(self.gateway, self.prefix);
        subnet.map(|it| it.trunc()).map_err(io::Error::other)
    }

    /// Returns the number of addresses for containers. It excludes the network, broadcast and gateway addresses.
    fn capacity(&self) -> io::Result<u32> {
        let all = 1_u32.checked_shl(32 - u32::from(self.prefix));
        let free = all.and_then(|all| all.checked_sub(3));
        free.ok_or_else(|| io::Error::other("the subnet is too small"))
    }

    /// Returns the name prefix of the bridge's ports. The prefix plus a number fits the kernel's limit of 15
    /// characters.
    fn tag(&self) -> String {
        self.name.replacen("skep-", "sk", 1)
    }
}

impl BridgeDriver {
    /// Creates the driver for the daemon with this state directory.
    ///
    /// # Errors
    /// The reason why this host cannot have a bridge.
    pub(super) fn new(
        state_dir: &Path,
        subnet: Option<Ipv4Net>,
        capabilities: &Capabilities,
    ) -> Result<Self, String> {
        if !capabilities.contains(&Capability::NetAdmin) {
            return Err("the daemon does not have the capability NET_ADMIN".to_owned());
        }
        // In a container, these files can be protected.
        File::options()
            .write(true)
            .open(FORWARD)
            .map_err(|error| format!("cannot write to {FORWARD}: {error}"))?;
        firewall::check()?;
        let name = name(state_dir).map_err(|error| error.to_string())?;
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
            subnet: subnet.map(|subnet| subnet.trunc()),
            bridge: Mutex::default(),
        })
    }

    /// Returns what the monitor of a container needs to connect it. Creates the bridge if it does not exist. Blocks.
    pub(super) fn request(&self, ports: Vec<Port>, hostname: &str) -> Result<Request, String> {
        Ok(Request::Bridge {
            bridge: self.ensure()?,
            ports,
            hostname: hostname.to_owned(),
        })
    }

    fn ensure(&self) -> Result<Bridge, String> {
        let failed = |error: io::Error| {
            format!(
                "cannot create the bridge {} of this node: {error}",
                self.name
            )
        };
        let mut known = self.bridge.lock();
        let kernel = Netlink::open().map_err(failed)?;
        if let Some(bridge) = &*known
            && kernel.index(&self.name).is_some()
        {
            return Ok(bridge.clone());
        }
        // Another daemon must not choose the same subnet at the same time.
        let lock = lock().map_err(failed)?;
        let routes = subnet::routes().map_err(failed)?;
        let own = routes.iter().find(|route| route.interface == self.name);
        // A new subnet must wait until no container has an address in the old one.
        let own = own.filter(|own| {
            self.subnet.is_none_or(|subnet| subnet == own.subnet) || has_ports(&self.name)
        });
        let bridge = match (own, kernel.index(&self.name)) {
            // Containers of an earlier daemon can use it.
            (Some(own), Some(_)) => Bridge::new(&self.name, own.subnet),
            (_, incomplete) => {
                if let Some(index) = incomplete {
                    kernel.remove(index).map_err(failed)?;
                }
                let subnet = self
                    .subnet
                    .or_else(|| subnet::choose(hash(&self.name), &routes))
                    .ok_or(
                        "this host uses all private subnets; choose one with --container-subnet",
                    )?;
                check_free(subnet, &self.name)?;
                let bridge = Bridge::new(&self.name, subnet);
                bridge.create(&kernel).map_err(failed)?;
                bridge
            }
        };
        drop(lock);
        bridge.load_rules("")?;
        Ok(known.insert(bridge).clone())
    }

    /// Loads the rules again if the bridge exists. The administrator may have removed them while the daemon did not
    /// run. `state_dir` is that of the daemon. Blocks.
    pub(super) fn restore(&self, state_dir: &Path) -> Result<(), String> {
        let exists = Netlink::open().is_ok_and(|kernel| kernel.index(&self.name).is_some());
        if !exists {
            return Ok(());
        }
        let bridge = self.ensure()?;
        let bundles = fs::read_dir(run_dir(state_dir)).into_iter().flatten();
        let connections = bundles.filter_map(|bundle| Connection::load(&bundle.ok()?.path()));
        let forwardings = connections
            .filter(|it| it.bridge == self.name && !it.ports.is_empty())
            .map(|it| firewall::forwarding(&it.bridge, &it.ports, it.address));
        bridge.load_rules(&forwardings.collect::<String>())
    }
}

impl Bridge {
    fn create(&self, kernel: &Netlink) -> io::Result<()> {
        let [a, b, c, d] = hash(&self.name).to_be_bytes();
        // Without a fixed MAC address, a bridge uses the address of one of its ports. That address would change when
        // the port is removed.
        kernel.create_bridge(&self.name, [0x02, 0x5c, a, b, c, d])?;
        let index = kernel.index(&self.name).ok_or(io::ErrorKind::NotFound)?;
        kernel.disable_ipv6(index)?;
        kernel.add_address(index, self.gateway, self.subnet()?)?;
        kernel.set_up(index)?;
        // Published ports of 127.0.0.1 need this.
        let accept = format!("/proc/sys/net/ipv4/conf/{}/route_localnet", self.name);
        fs::write(accept, "1")?;
        fs::write(FORWARD, "1")
    }

    fn load_rules(&self, more: &str) -> Result<(), String> {
        let subnet = self.subnet().map_err(|error| error.to_string())?;
        firewall::apply(&(firewall::rules(&self.name, subnet) + more))
            .map_err(|why| format!("cannot load the rules of the bridge {}: {why}", self.name))?;
        firewall::accept_forwarded(&self.name);
        Ok(())
    }
}

/// Removes the bridge of the daemon with this state directory, if there is one. Blocks.
pub(super) fn remove(state_dir: &Path) -> io::Result<()> {
    let name = name(state_dir)?;
    let kernel = Netlink::open()?;
    if let Some(index) = kernel.index(&name) {
        // The interface comes last. If the rules cannot be removed, the next call finds it again.
        firewall::remove(&name).map_err(io::Error::other)?;
        kernel.remove(index)?;
    }
    Ok(())
}

/// Returns the name of a daemon's bridge.
fn name(state_dir: &Path) -> io::Result<String> {
    Ok(format!("skep-{:08x}", hash(&disk::identity(state_dir)?)))
}

/// Whether any container is connected to a bridge.
fn has_ports(bridge: &str) -> bool {
    let ports = fs::read_dir(format!("/sys/class/net/{bridge}/brif"));
    ports.is_ok_and(|mut ports| ports.next().is_some())
}

/// Waits until no other daemon on this host creates a bridge. The lock ends when the file is closed.
fn lock() -> io::Result<File> {
    disk::create_dir(Path::new(RUN_DIR))?;
    let path = Path::new(RUN_DIR).join("network.lock");
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}

/// Checks that only the interface `own` has routes to the subnet.
fn check_free(subnet: Ipv4Net, own: &str) -> Result<(), String> {
    let mut routes = subnet::routes().map_err(|error| error.to_string())?;
    routes.retain(|route| route.interface != own);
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
        let dir = tempfile::tempdir().unwrap();
        let name = name(dir.path()).unwrap();
        let bridge = Bridge::new(&name, "10.1.0.0/16".parse().unwrap());
        assert_eq!(bridge.gateway.to_string(), "10.1.0.1");
        let last = bridge.capacity().unwrap() - 1 + 2;
        assert_eq!(last, 65534);
        assert_eq!(format!("{}-{last:x}", bridge.tag()).len(), 15);
        assert_eq!(hash("a"), 0xe40c_292c, "as specified");
    }
}
