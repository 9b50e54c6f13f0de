//! The WireGuard tunnel of encrypted networks.
//!
//! The device is alone in a network namespace, in which the VXLAN devices of these networks have their sockets. So their
//! packets cannot leave or arrive unencrypted, whatever happens to the routes and rules of the host. Inside the tunnel,
//! a node has the addresses of its load balancers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use ipnet::Ipv4Net;

use crate::{
    files,
    kernel::{
        namespace::{self, inside},
        netlink::Netlink,
        wireguard::{Key, WireGuard},
    },
    table::Table,
};

const DEVICE: &str = "wg0";
/// The mount point of the namespace.
const NAMESPACE: &str = "tunnel";
/// The file with the private key. It is in memory, so each boot of the machine replaces the key.
const KEY: &str = "tunnel.key";

/// Returns the address of a node's tunnel, for that of its VXLAN.
pub(crate) fn endpoint(node: SocketAddr) -> SocketAddr {
    SocketAddr::new(node.ip(), node.port().wrapping_add(1))
}

/// Returns the bytes that WireGuard adds to a packet.
pub(crate) fn overhead(node: SocketAddr) -> u32 {
    if node.is_ipv4() { 60 } else { 80 }
}

/// Returns the public key of the node with this directory. Creates the private key if it is missing.
///
/// # Errors
/// The reason why this host cannot encrypt, with the remedy.
pub(crate) fn public_key(dir: &Path) -> io::Result<Key> {
    let namespace = namespace::create()?;
    let device = inside(&namespace, || open_device(&Netlink::open()?, &namespace))?;
    if !dir.join(KEY).exists() {
        files::replace(&dir.join(KEY), &rand::random::<Key>())?;
    }
    device.configure(&private_key(dir)?, 0)?;
    Ok(device.keys()?.0.ok_or(io::ErrorKind::InvalidData)?)
}

fn private_key(dir: &Path) -> io::Result<Key> {
    Ok(fs::read(dir.join(KEY))?
        .try_into()
        .map_err(|_| io::ErrorKind::InvalidData)?)
}

/// Opens the device in a namespace. A missing one is created, with its socket in the namespace of `host`.
fn open_device(host: &Netlink, namespace: &File) -> io::Result<WireGuard> {
    inside(namespace, || {
        let kernel = Netlink::open()?;
        if kernel.index(DEVICE).is_err() {
            host.create_wireguard(DEVICE, namespace).map_err(|error| {
                io::Error::other(format!(
                    "cannot create a WireGuard device: {error}; load the kernel module wireguard"
                ))
            })?;
        }
        WireGuard::open(kernel.index(DEVICE)?)
    })
}

/// The wanted state of the tunnel.
#[derive(Debug, PartialEq)]
pub(crate) struct Wanted {
    port: u16,
    mtu: u32,
    own: BTreeSet<Ipv4Addr>,
    /// The key and the endpoint of the node with each other address.
    peers: BTreeMap<Ipv4Addr, (Key, SocketAddr)>,
}

impl Wanted {
    /// Returns `None` if the node is in no encrypted network.
    pub(crate) fn of(table: &Table, node_id: &str, path_mtu: u32) -> Option<Self> {
        let address = table.address(node_id)?;
        let (mut own, mut peers) = (BTreeSet::new(), BTreeMap::new());
        for network in table.networks.values().filter(|it| it.spec.encrypted) {
            own.extend(network.balancer(node_id));
            let others = table.nodes.values().filter(|it| it.id != node_id);
            peers.extend(others.filter_map(|node| {
                let key = Key::try_from(&*node.public_key).ok()?;
                Some((
                    network.balancer(&node.id)?,
                    (key, endpoint(table.address(&node.id)?)),
                ))
            }));
        }
        let (port, mtu) = (
            endpoint(address).port(),
            path_mtu.saturating_sub(overhead(address)),
        );
        (!own.is_empty()).then_some(Self {
            port,
            mtu,
            own,
            peers,
        })
    }
}

pub(crate) struct Tunnel {
    dir: PathBuf,
    /// `None` if the state of the kernel is unknown.
    applied: Option<(File, Wanted)>,
}

impl Tunnel {
    pub(crate) fn new(dir: PathBuf) -> Self {
        Self { dir, applied: None }
    }

    /// Returns the namespace for the sockets of VXLAN devices, if the tunnel works.
    pub(crate) fn namespace(&self) -> Option<&File> {
        self.applied.as_ref().map(|it| &it.0)
    }

    /// Brings the kernel up to date, and restores a device that someone has removed. Sessions with peers go on.
    pub(crate) fn apply(&mut self, wanted: Wanted) -> io::Result<()> {
        let is_up = |namespace: &File| {
            let links = inside(namespace, || Netlink::open()?.links());
            links.is_ok_and(|it| it.get(DEVICE).is_some_and(|it| it.is_up))
        };
        let old = self.applied.take().filter(|it| is_up(&it.0));
        if old.as_ref().is_some_and(|it| it.1 == wanted) {
            self.applied = old;
            return Ok(());
        }
        files::create_dir(&self.dir)?;
        let namespace = namespace::mounted(&self.dir.join(NAMESPACE))?;
        let device = open_device(&Netlink::open()?, &namespace)?;
        let kernel = inside(&namespace, Netlink::open)?;
        let index = kernel.index(DEVICE)?;
        kernel.set_mtu(index, wanted.mtu)?;
        let opened = device.configure(&private_key(&self.dir)?, wanted.port);
        opened
            .and_then(|()| kernel.activate(index))
            .map_err(|error| {
                io::Error::other(format!(
                    "cannot open UDP port {} for WireGuard: {error}",
                    wanted.port
                ))
            })?;
        wanted
            .own
            .iter()
            .try_for_each(|it| kernel.add_address(index, *it, 32))?;
        for stale in kernel
            .addresses(index)?
            .into_iter()
            .filter(|it| !wanted.own.contains(it))
        {
            kernel.remove_address(index, stale)?;
        }
        kernel.add_route(index, Ipv4Net::default())?;
        let keys = BTreeSet::from_iter(wanted.peers.values().map(|it| it.0));
        device
            .keys()?
            .1
            .difference(&keys)
            .try_for_each(|it| device.remove_peer(it))?;
        for (address, peer) in &wanted.peers {
            if old
                .as_ref()
                .is_none_or(|it| it.1.peers.get(address) != Some(peer))
            {
                device.add_peer(&peer.0, peer.1, *address)?;
            }
        }
        self.applied = Some((namespace, wanted));
        Ok(())
    }

    /// Removes the tunnel if there is one.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        self.applied = None;
        let path = self.dir.join(NAMESPACE);
        if let Ok(namespace) = namespace::open(&path) {
            // The kernel destroys a namespace later. Until then, the port would stay in use.
            inside(&namespace, || Netlink::open()?.remove(DEVICE))?;
        }
        files::optional(namespace::remove(&path))
    }
}
