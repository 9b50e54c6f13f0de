//! The network namespace of a container, and its connection to the bridge.
//!
//! The container's monitor creates the namespace before the container, and the runtime only enters it.
//! So a container that continues from a checkpoint has its address before any of its processes runs. The monitor lives
//! as long as the container, so its open sockets reserve the published ports. The kernel removes the interfaces
//! together with the namespace.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket},
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::symlink,
    },
    path::{Path, PathBuf},
    process,
};

use serde::{Deserialize, Serialize};

use super::{
    Bridge, Port, Protocol, accept_loopback, firewall, hash, ipv6,
    relays::{self, Relays},
};
use crate::{
    containment::Containment,
    files,
    kernel::{
        namespace::{self, inside},
        netlink::Netlink,
        routing::MAIN,
    },
    link_local,
};

/// The name of the interface in containers. The kernel inserts the first free number.
pub(super) const INTERFACE: &str = "eth%d";
const FILE: &str = "network.json";

/// The network that a container gets in its own namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The bridge, unless the container has no way out.
    pub bridge: Option<Bridge>,
    /// If the number of a published port is 0, a free one is chosen.
    pub ports: Vec<Port>,
    /// The container's own names in its hosts file.
    pub hostname: String,
    /// Its addresses in overlay networks. If there are any, the daemon has called [`create_namespace`].
    pub overlays: Vec<Ipv4Addr>,
    /// Whether the daemon has called [`create_namespace`] in any case, to run its name server there.
    #[serde(default)]
    pub has_resolver: bool,
    /// Whether it is kept apart from the containers on the bridge even without overlay networks.
    #[serde(default)]
    pub is_isolated: bool,
    /// Whether it must not reach [link-local addresses](link_local).
    #[serde(default)]
    pub blocks_link_local: bool,
    /// Present if it belongs to a drill.
    #[serde(default)]
    pub containment: Option<Containment>,
}

/// The network settings of a container. They are stored in its directory while it exists.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Connection {
    pub(super) bridge: String,
    /// The address on the bridge.
    pub address: Ipv4Addr,
    /// The published ports with their chosen numbers.
    pub ports: Vec<Port>,
    /// Those of the ports that also serve IPv6 clients.
    #[serde(default)]
    pub(super) relayed: Vec<Port>,
    #[serde(default)]
    pub(super) routed: bool,
}

/// The network namespace of a container. It exists until this value is dropped and all processes in it have ended.
pub struct Namespace {
    /// Keeps the namespace. [`path`] is a link to this open file.
    _file: File,
    /// `None` if there is only a loopback interface.
    connection: Option<Connection>,
    serves_ipv6: bool,
    /// Has the sockets that reserve the published ports.
    relays: Option<Relays>,
}

/// Returns the path of a container's network namespace, as used in its configuration.
pub fn path(bundle: &Path) -> PathBuf {
    bundle.join("network")
}

/// Creates the network namespace of a container. [`path`] leads to it while the returned file is open.
///
/// # Errors
/// When the kernel refuses.
pub fn create_namespace(bundle: &Path) -> io::Result<File> {
    hold(namespace::create()?, bundle)
}

/// Points [`path`] at an open file of this process. The path is valid throughout.
fn hold(namespace: File, bundle: &Path) -> io::Result<File> {
    let beside = path(bundle).with_extension("new");
    files::optional(fs::remove_file(&beside))?;
    symlink(
        format!("/proc/{}/fd/{}", process::id(), namespace.as_raw_fd()),
        &beside,
    )?;
    fs::rename(beside, path(bundle))?;
    Ok(namespace)
}

impl Request {
    /// Creates the network namespace for a container, which must not exist yet. `id` is its ID, and `bundle` its
    /// directory.
    pub fn create(&self, id: &str, bundle: &Path) -> Result<Namespace, String> {
        let failed =
            |error: io::Error| format!("cannot create the network of the container: {error}");
        let has_overlays = !self.overlays.is_empty();
        let routed = has_overlays || self.is_isolated;
        let file = if has_overlays || self.has_resolver {
            File::open(path(bundle))
        } else {
            namespace::create()
        };
        let file = file.and_then(|it| hold(it, bundle)).map_err(failed)?;
        let kernel = inside(&file, Netlink::open).map_err(failed)?;
        kernel
            .index("lo")
            .and_then(|it| kernel.activate(it))
            .map_err(failed)?;
        if self.blocks_link_local {
            link_local::block(&file).map_err(failed)?;
        }
        let mut names = Vec::new();
        if let Some(containment) = &self.containment {
            containment.apply(&file).map_err(failed)?;
            names.extend(
                containment
                    .allowed
                    .iter()
                    .map(|one| (one.address.ip(), &one.host)),
            );
        }
        let mut connection = None;
        if let Some(bridge) = &self.bridge {
            let name = bridge.name.clone();
            let address = bridge
                .connect(id, INTERFACE, &file, routed)
                .map_err(|error| {
                    format!("cannot connect the container to the bridge {name}: {error}")
                })?;
            bridge.wire_ipv6(address, &file, routed);
            connection = Some(Connection {
                bridge: name,
                address,
                ports: self.ports.clone(),
                relayed: Vec::new(),
                routed,
            });
        }
        let on_bridge = connection
            .as_ref()
            .filter(|_| !has_overlays)
            .map(|it| &it.address);
        let own = self.overlays.iter().chain(on_bridge);
        names.extend(own.map(|address| ((*address).into(), &self.hostname)));
        for (address, name) in names {
            let hosts = File::options()
                .append(true)
                .open(bundle.join("etc").join("hosts"));
            hosts
                .and_then(|mut hosts| writeln!(hosts, "{address}\t{name}"))
                .map_err(failed)?;
        }
        Ok(Namespace {
            _file: file,
            connection,
            serves_ipv6: self
                .bridge
                .as_ref()
                .is_some_and(|bridge| bridge.serves_ipv6),
            relays: None,
        })
    }
}

impl Namespace {
    /// Publishes the ports of the container with the directory `bundle`. This can start a thread.
    pub fn publish(&mut self, bundle: &Path) -> Result<(), String> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let (chosen, mut sockets) = reserve(&connection.ports)?;
        connection.ports = chosen;
        if self.serves_ipv6 {
            let (relayed, of_ipv6) = relays::listen(&connection.ports);
            connection.relayed = relayed;
            sockets.extend(of_ipv6);
        }
        files::save(&bundle.join(FILE), connection)
            .map_err(|error| format!("cannot store the network of the container: {error}"))?;
        if connection.ports.is_empty() {
            return Ok(());
        }
        let failed = |why| format!("cannot publish ports: {why}");
        let Connection {
            bridge,
            address,
            ports,
            relayed,
            ..
        } = &*connection;
        if !relayed.is_empty() {
            firewall::relay(bridge, relayed).map_err(failed)?;
        }
        let served = ports.iter().chain(relayed).zip(sockets);
        self.relays = Some(Relays::start(served, *address).map_err(failed)?);
        firewall::forward(bridge, ports, *address).map_err(failed)
    }
}

impl Connection {
    /// Returns the connection of the container with this directory, if it has one.
    pub fn load(bundle: &Path) -> Option<Self> {
        files::load(&bundle.join(FILE))
    }

    /// Has the driver take a running container off the bridge, as if it had been started with
    /// [`Request::is_isolated`]. Does nothing if there is none. Blocks.
    ///
    /// # Errors
    /// When its file cannot be written.
    pub fn isolate(bundle: &Path) -> io::Result<()> {
        match Self::load(bundle).filter(|connection| !connection.routed) {
            Some(connection) => files::save(
                &bundle.join(FILE),
                &Self {
                    routed: true,
                    ..connection
                },
            ),
            None => Ok(()),
        }
    }

    /// Ends the forwarding of ports to a container. Does nothing if there is none. Blocks.
    pub fn end(bundle: &Path) {
        let Some(connection) = Self::load(bundle) else {
            return;
        };
        if !connection.ports.is_empty() {
            // An error means that the administrator has removed the rules.
            let _ = firewall::unforward(&connection.bridge, &connection.ports);
        }
        if !connection.relayed.is_empty() {
            let _ = firewall::unrelay(&connection.bridge, &connection.relayed);
        }
        let _ = fs::remove_file(bundle.join(FILE));
    }
}

/// Reserves ports of this host. Returns them with the chosen numbers.
fn reserve(ports: &[Port]) -> Result<(Vec<Port>, Vec<OwnedFd>), String> {
    let (mut chosen, mut sockets) = (Vec::new(), Vec::new());
    for port in ports {
        let (published, socket) = bind(port).map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => format!(
                "port {}/{} is in use on this node: stop the process that uses it, or publish another port",
                port.published, port.protocol
            ),
            _ => format!(
                "port {}/{} cannot be published: {error}",
                port.published, port.protocol
            ),
        })?;
        sockets.push(socket);
        chosen.push(Port {
            published,
            ..port.clone()
        });
    }
    Ok((chosen, sockets))
}

fn bind(port: &Port) -> io::Result<(u16, OwnedFd)> {
    let address = (Ipv4Addr::UNSPECIFIED, port.published);
    Ok(match port.protocol {
        Protocol::Tcp => {
            let socket = TcpListener::bind(address)?;
            socket.set_nonblocking(true)?;
            (socket.local_addr()?.port(), socket.into())
        }
        Protocol::Udp => {
            let socket = UdpSocket::bind(address)?;
            socket.set_nonblocking(true)?;
            (socket.local_addr()?.port(), socket.into())
        }
    })
}

impl Bridge {
    /// Connects a network namespace. Returns its address.
    ///
    /// The name of an interface contains the number of its address in the subnet. The kernel refuses a second interface
    /// with the same name, so no address is given twice, and nothing else has to store which ones are taken.
    pub(crate) fn connect(
        &self,
        id: &str,
        inner: &str,
        namespace: &File,
        routed: bool,
    ) -> io::Result<Ipv4Addr> {
        let subnet = self.subnet()?;
        let count = self.capacity()?;
        let first = hash(id) % count;
        for number in (0..count).map(|step| (first + step) % count + 2) {
            let address = Ipv4Addr::from(u32::from(subnet.network()) + number);
            match self.create_pair(address, inner, namespace) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created?,
            }
            self.wire(address, namespace, routed)?;
            return Ok(address);
        }
        Err(io::Error::other(format!("subnet {subnet} is full")))
    }

    pub(super) fn create_pair(
        &self,
        address: Ipv4Addr,
        inner: &str,
        namespace: &File,
    ) -> io::Result<()> {
        Netlink::open()?.create_pair(
            &self.interface(address),
            inner,
            mac(address),
            self.mtu,
            namespace,
        )
    }

    /// Configures both ends of a pair of interfaces. This can be repeated.
    pub(crate) fn wire(&self, address: Ipv4Addr, namespace: &File, routed: bool) -> io::Result<()> {
        let (host, name) = (Netlink::open()?, self.interface(address));
        let outer = host.index(&name)?;
        if routed {
            host.add_address(outer, self.gateway, 32)?;
            host.activate(outer)?;
            host.add_route(outer, IpAddr::V4(address))?;
            accept_loopback(&name)?;
        } else {
            host.plug(outer, host.index(&self.name)?)?;
            host.set_hairpin(outer)?;
        }
        let kernel = inside(namespace, Netlink::open)?;
        let inner = inner_interface(&kernel, address)?;
        kernel.add_address(inner, address, if routed { 32 } else { self.prefix })?;
        kernel.activate(inner)?;
        kernel.add_default_route(inner, self.gateway.into(), MAIN)
    }

    /// Gives a wired container its way out for IPv6, if the host has one. Without it, the container still has IPv4.
    pub(super) fn wire_ipv6(&self, address: Ipv4Addr, namespace: &File, routed: bool) {
        let wire = || {
            let (name, behind) = match routed {
                true => (self.interface(address), address.into()),
                false => (self.name.clone(), self.subnet()?),
            };
            let (host, container) = (Netlink::open()?, inside(namespace, Netlink::open)?);
            ipv6::wire_host(&host, host.index(&name)?, behind)?;
            ipv6::wire_container(&container, inner_interface(&container, address)?, address)
        };
        if self.routes_ipv6
            && let Err(error) = wire()
        {
            tracing::warn!(%address, %error, "a container cannot reach other hosts with IPv6");
        }
    }
}

/// Returns the index of the interface with which a container has this address.
fn inner_interface(container: &Netlink, address: Ipv4Addr) -> io::Result<u32> {
    let mut links = container.links()?.into_values();
    let link = links.find(|link| link.mac == Some(mac(address)));
    Ok(link.ok_or(io::ErrorKind::NotFound)?.index)
}

/// Derives a MAC address from an IP address. With random MAC addresses, ARP caches would be stale when a new container
/// reuses an IP address.
fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    // The bit 0x02 marks a locally administered address.
    [0x02, 0x5c, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_named() {
        let port = |protocol, published| Port {
            protocol,
            target: 80,
            published,
        };
        for protocol in [Protocol::Tcp, Protocol::Udp] {
            let (chosen, reserved) = reserve(&[port(protocol, 0)]).unwrap();
            let published = chosen[0].published;
            assert_ne!(published, 0, "a free port is chosen");
            let why = reserve(&chosen).err().unwrap();
            assert!(why.contains(&format!("{published}/{protocol} is in use")));
            drop(reserved);
            assert!(reserve(&chosen).is_ok());
        }
    }
}
