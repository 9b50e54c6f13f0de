//! The network namespace of a container, and its connection to the bridge.
//!
//! The [monitor](super::super::monitor()) creates the namespace before the container, and the runtime only enters it.
//! So a container that continues from a checkpoint has its address before any of its processes runs. The monitor lives
//! as long as the container, so its open sockets reserve the published ports. The kernel removes the interfaces
//! together with the namespace.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::{Ipv4Addr, TcpListener, UdpSocket},
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::fs::symlink,
    },
    path::{Path, PathBuf},
    process,
};

use nix::sched::{CloneFlags, unshare};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::{Bridge, Port, Protocol, firewall, hash, netlink::Netlink};
use crate::disk;

/// The name of the interface in containers.
const INTERFACE: &str = "eth0";
const FILE: &str = "network.json";
const MAX_FILE: u64 = 1 << 20;
/// The network namespace of the calling thread.
const OWN: &str = "/proc/thread-self/ns/net";

/// The network that a container gets in its own namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in super::super) enum Request {
    /// Only a loopback interface.
    Loopback,
    /// An address on a bridge. If the number of a published port is 0, a free one is chosen.
    Bridge {
        bridge: Bridge,
        ports: Vec<Port>,
        hostname: String,
    },
}

/// The network settings of a container. They are stored in its directory while it exists.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in super::super) struct Connection {
    pub(super) bridge: String,
    pub(super) address: Ipv4Addr,
    pub(in super::super) ports: Vec<Port>,
}

/// The network namespace of a container. It exists until this value is dropped and all processes in it have ended.
pub(in super::super) struct Namespace {
    /// Keeps the namespace. [`path`] is a link to this open file.
    _file: File,
    /// `None` if there is only a loopback interface.
    connection: Option<Connection>,
    /// Sockets that reserve the published ports. They receive no packets, because the kernel forwards those to the
    /// container.
    reserved: Vec<OwnedFd>,
}

/// Returns the path of a container's network namespace, as used in its configuration.
pub(in super::super) fn path(bundle: &Path) -> PathBuf {
    bundle.join("network")
}

impl Request {
    /// Creates the network namespace for a container, which must not exist yet. `id` is its ID, and `bundle` its
    /// directory.
    pub(in super::super) fn create(&self, id: &str, bundle: &Path) -> Result<Namespace, String> {
        let failed =
            |error: io::Error| format!("cannot create the network of the container: {error}");
        let file = create_namespace().map_err(failed)?;
        let link = path(bundle);
        match fs::remove_file(&link) {
            // The link can be left over from the previous container of a held task.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let target = format!("/proc/{}/fd/{}", process::id(), file.as_raw_fd());
        symlink(target, link).map_err(failed)?;
        let connection = match self {
            Self::Loopback => {
                inside(&file, || activate_loopback(&Netlink::open()?)).map_err(failed)?;
                None
            }
            Self::Bridge {
                bridge,
                ports,
                hostname,
            } => {
                let failed = |error: io::Error| {
                    let name = &bridge.name;
                    format!("cannot connect the container to the bridge {name}: {error}")
                };
                let address = bridge.connect(id, &file).map_err(failed)?;
                let hosts = File::options()
                    .append(true)
                    .open(bundle.join("etc").join("hosts"));
                hosts
                    .and_then(|mut hosts| writeln!(hosts, "{address}\t{hostname}"))
                    .map_err(failed)?;
                Some(Connection {
                    bridge: bridge.name.clone(),
                    address,
                    ports: ports.clone(),
                })
            }
        };
        Ok(Namespace {
            _file: file,
            connection,
            reserved: Vec::new(),
        })
    }
}

impl Namespace {
    /// Publishes the ports of the container with the directory `bundle`.
    pub(in super::super) fn publish(&mut self, bundle: &Path) -> Result<(), String> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        (connection.ports, self.reserved) = reserve(&connection.ports)?;
        connection
            .save(bundle)
            .map_err(|error| format!("cannot store the network of the container: {error}"))?;
        if connection.ports.is_empty() {
            return Ok(());
        }
        firewall::forward(&connection.bridge, &connection.ports, connection.address)
            .map_err(|why| format!("cannot publish ports: {why}"))
    }
}

impl Connection {
    /// Returns the connection of the container with this directory, if it has one.
    pub(in super::super) fn load(bundle: &Path) -> Option<Self> {
        let bytes = disk::read(&bundle.join(FILE), MAX_FILE).ok()??;
        serde_json::from_slice(&bytes).ok()
    }

    fn save(&self, bundle: &Path) -> io::Result<()> {
        disk::write_volatile(&bundle.join(FILE), &serde_json::to_vec(self)?)
    }

    /// Ends the forwarding of ports to a container. Does nothing if there is none. Blocks.
    pub(in super::super) fn end(bundle: &Path) {
        let Some(connection) = Self::load(bundle) else {
            return;
        };
        if !connection.ports.is_empty() {
            // An error means that the administrator has removed the rules.
            let _ = firewall::unforward(&connection.bridge, &connection.ports);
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
                "port {}/{} is in use on this node: stop the program that has it, or publish another port",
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
            (socket.local_addr()?.port(), socket.into())
        }
        Protocol::Udp => {
            let socket = UdpSocket::bind(address)?;
            (socket.local_addr()?.port(), socket.into())
        }
    })
}

impl Bridge {
    /// Connects a network namespace. Returns its address.
    ///
    /// The name of an interface contains the number of its address in the subnet. The kernel refuses a second interface
    /// with the same name, so no address is given twice, and nothing else has to store which ones are taken.
    fn connect(&self, id: &str, namespace: &File) -> io::Result<Ipv4Addr> {
        let kernel = Netlink::open()?;
        let bridge = kernel.index(&self.name).ok_or_else(|| {
            io::Error::other("it does not exist; it is created again with the next task")
        })?;
        let subnet = self.subnet()?;
        let count = self.capacity()?;
        let first = hash(id) % count;
        for number in (0..count).map(|step| (first + step) % count + 2) {
            let address = Ipv4Addr::from(u32::from(subnet.network()) + number);
            let name = format!("{}-{number:x}", self.tag());
            match kernel.create_pair(&name, bridge, INTERFACE, mac(address), namespace) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created?,
            }
            let port = kernel.index(&name).ok_or(io::ErrorKind::NotFound)?;
            kernel.disable_ipv6(port)?;
            kernel.set_port_up(port)?;
            inside(namespace, || self.configure(address))?;
            return Ok(address);
        }
        Err(io::Error::other(format!("subnet {subnet} is full")))
    }

    /// Configures the network namespace of this thread.
    fn configure(&self, address: Ipv4Addr) -> io::Result<()> {
        let kernel = Netlink::open()?;
        activate_loopback(&kernel)?;
        let interface = kernel.index(INTERFACE).ok_or(io::ErrorKind::NotFound)?;
        kernel.disable_ipv6(interface)?;
        kernel.add_address(interface, address, self.subnet()?)?;
        kernel.set_up(interface)?;
        kernel.add_default_route(self.gateway)
    }
}

fn activate_loopback(kernel: &Netlink) -> io::Result<()> {
    let index = kernel.index("lo").ok_or(io::ErrorKind::NotFound)?;
    kernel.set_up(index)
}

/// Derives a MAC address from an IP address. With random MAC addresses, ARP caches would be stale when a new container
/// reuses an IP address.
fn mac(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    // The bit 0x02 marks a locally administered address.
    [0x02, 0x5c, a, b, c, d]
}

/// Creates a network namespace without leaving the present one.
fn create_namespace() -> io::Result<File> {
    let own = File::open(OWN)?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    let created = File::open(OWN);
    enter(&own)?;
    created
}

/// Runs `work` in a network namespace. Only this thread enters it.
fn inside(namespace: &File, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let own = File::open(OWN)?;
    enter(namespace)?;
    let done = work();
    enter(&own)?;
    done
}

fn enter(namespace: &File) -> io::Result<()> {
    let kind = Some(LinkNameSpaceType::Network);
    Ok(move_into_link_name_space(namespace.as_fd(), kind)?)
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
