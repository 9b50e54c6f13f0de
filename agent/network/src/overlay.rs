//! The namespace of one overlay network on this node. This module applies the plan to it.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use ipnet::IpNet;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    balancer::{Balancer, SharedBalancer},
    echo, files,
    kernel::{
        self,
        namespace::{self, inside},
        netfilter::{Family, has_rules},
        netlink::Netlink,
        nft,
        routing::Selector,
        sysctl,
    },
    peers::Responder,
    plan::{Difference, Item, Layout, Plan, ipv6, mac},
    rules::{self, RETURN_MAC, RETURN_MARK, port},
    table::{Key, Network, Table},
};

const BRIDGE: &str = "br0";
const VXLAN: &str = "vx0";
/// The interface of the ingress network that leads to the host.
pub(crate) const UPLINK: &str = "up0";
/// The routing table for replies of the routing mesh.
pub(crate) const REPLIES: u8 = 100;
const MIN_IPV6_MTU: u32 = 1280;

pub(crate) struct Overlay {
    /// The mount point of the namespace. The layout is in a file beside it.
    path: PathBuf,
    pub(crate) namespace: Arc<File>,
    pub(crate) layout: Layout,
    pub(crate) mtu: u32,
    pub(crate) balancer: Arc<SharedBalancer>,
    responder: Option<Arc<Responder>>,
    echo: Option<AbortOnDropHandle<Infallible>>,
    /// `None` if the state of the kernel is unknown.
    is_silent: Option<bool>,
    /// The addresses of the tasks whose open connections have yet to be reset.
    pub(crate) gone: BTreeSet<Ipv4Addr>,
}

impl Overlay {
    /// Opens the namespace at `path`, or creates an empty one.
    pub(crate) fn open(path: PathBuf, layout: Layout) -> io::Result<Self> {
        files::save(&path.with_extension("json"), &layout)?;
        Ok(Self {
            namespace: Arc::new(namespace::mounted(&path)?),
            path,
            layout,
            mtu: 0,
            balancer: Arc::default(),
            responder: None,
            echo: None,
            is_silent: None,
            gone: BTreeSet::new(),
        })
    }

    /// Returns the networks that an earlier daemon has left in a directory, with their IDs.
    pub(crate) fn find(dir: &Path) -> impl Iterator<Item = (String, Self)> + use<> {
        let layouts =
            files::list(dir).filter(|path| path.extension().is_some_and(|it| it == "json"));
        layouts.filter_map(|path| {
            let overlay = Self::open(path.with_extension(""), files::load(&path)?).ok()?;
            Some((path.file_stem()?.to_str()?.to_owned(), overlay))
        })
    }

    /// Checks that the kernel has everything that overlay networks need.
    pub(crate) fn check() -> io::Result<()> {
        let namespace = namespace::create()?;
        inside(&namespace, || {
            let layout = Layout {
                vni: 1,
                subnets: Vec::new(),
                balancer: Ipv4Addr::UNSPECIFIED,
                node: (Ipv4Addr::UNSPECIFIED, 1).into(),
                ingress: true,
                encrypted: false,
                star: false,
            };
            Netlink::open()?
                .create_vxlan(VXLAN, layout.vni, layout.node, &namespace)
                .map_err(|error| {
                    io::Error::other(format!(
                        "cannot create a VXLAN device: {error}; load the kernel module vxlan"
                    ))
                })?;
            let more = "add rule inet skep received socket transparent 0 meta mark set numgen random mod 2\n";
            nft::check(&(rules::tables(&layout) + more)).map_err(|error| {
                io::Error::other(format!(
                    "{error}; install nftables 1.0 or later, and a kernel with nftables for bridges, nft_numgen, \
                     nft_socket, nft_reject_inet and conntrack zones"
                ))
            })
        })
    }

    /// A silent namespace answers no probes, so the other nodes withdraw the tasks of this one.
    pub(crate) fn set_silent(&mut self, is_silent: bool) -> io::Result<()> {
        if self.is_silent != Some(is_silent) {
            let value = if is_silent { "1" } else { "0" };
            inside(&self.namespace, || {
                sysctl("ipv4/icmp_echo_ignore_all", value)
            })?;
            self.is_silent = Some(is_silent);
        }
        Ok(())
    }

    pub(crate) fn is_applied(&self) -> bool {
        self.balancer.lock().is_some()
    }

    pub(crate) fn has_ipv6(&self) -> bool {
        self.layout.ingress && self.mtu >= MIN_IPV6_MTU && Path::new("/proc/sys/net/ipv6").exists()
    }

    /// Changes the layout and the MTU. The next [`Self::apply`] completes that.
    pub(crate) fn reshape(&mut self, layout: Layout, mtu: u32) -> io::Result<()> {
        if layout != self.layout {
            *self.balancer.lock() = None;
            if !layout.extends(&self.layout) {
                (self.responder, self.echo) = (None, None);
                self.remove_links(&[VXLAN, BRIDGE])?;
            }
            files::save(&self.path.with_extension("json"), &layout)?;
            self.layout = layout;
        }
        if mtu != self.mtu {
            (*self.balancer.lock(), self.mtu) = (None, mtu);
        }
        Ok(())
    }

    /// Looks for devices and rules that someone has removed. The next [`Self::apply`] restores them.
    pub(crate) fn inspect(&mut self) {
        let is_intact = inside(&self.namespace, || {
            let links = Netlink::open()?.links()?;
            Ok(links.get(BRIDGE).is_some_and(|it| it.is_up)
                && links.contains_key(VXLAN)
                && links
                    .iter()
                    .all(|(name, it)| !is_port(name) || it.is_up && it.is_port)
                && has_rules(Family::Inet, rules::TABLE, "received")?
                && has_rules(Family::Bridge, rules::TABLE, "received")?)
        });
        if !is_intact.unwrap_or(false) && self.balancer.lock().take().is_some() {
            tracing::warn!(
                vni = self.layout.vni,
                "devices or rules of a network are missing; restoring them"
            );
        }
    }

    /// Brings the kernel up to date. `keys` are the changed entries, and `None` means any. An encrypted network needs
    /// the namespace of the `tunnel`.
    pub(crate) fn apply(
        &mut self,
        table: &Table,
        network: &Network,
        node_id: &str,
        tunnel: Option<&File>,
        keys: Option<BTreeSet<Key>>,
    ) -> io::Result<()> {
        let shared = Arc::clone(&self.balancer);
        let mut present = shared.lock();
        if let Some(mut balancer) = present.take() {
            let keys = keys.unwrap_or_else(|| balancer.plan.all_keys(network));
            let difference = balancer.plan.update(table, network, node_id, keys);
            self.write(&mut balancer, network, &difference, false)?;
            *present = Some(balancer);
            return Ok(());
        }
        // Creating devices is slow, and a withdrawal in several networks must not wait for it.
        drop(present);
        self.create_devices(tunnel)?;
        let responder = match &self.responder {
            Some(responder) => Arc::clone(responder),
            None => Arc::new(Responder::start(&self.namespace, self.layout.balancer)?),
        };
        self.responder = Some(Arc::clone(&responder));
        let mut balancer = Balancer {
            plan: Plan::default(),
            pickers: BTreeSet::new(),
            layout: self.layout.clone(),
            has_ipv6: self.has_ipv6(),
            namespace: Arc::clone(&self.namespace),
            responder,
        };
        let keys = network.keys().collect();
        let difference = balancer.plan.update(table, network, node_id, keys);
        self.write(&mut balancer, network, &difference, true)?;
        if self.layout.star && self.echo.is_none() {
            self.echo = Some(echo::start(&self.namespace, self.layout.balancer)?);
        }
        *shared.lock() = Some(balancer);
        Ok(())
    }

    /// Writes a difference to the kernel. If it `is_whole`, it replaces all rules and addresses.
    fn write(
        &mut self,
        balancer: &mut Balancer,
        network: &Network,
        difference: &Difference,
        is_whole: bool,
    ) -> io::Result<()> {
        for item in difference.removed.iter().chain(&difference.added) {
            match item {
                Item::Connectable(task) if difference.removed.contains(item) => {
                    self.gone.insert(*task);
                }
                Item::Connectable(task) | Item::Local(task) => drop(self.gone.remove(task)),
                _ => {}
            }
        }
        let mut commands = rules::changes(&self.layout, difference, &mut balancer.pickers);
        if is_whole {
            commands.insert_str(0, &rules::tables(&self.layout));
        }
        if is_whole || !difference.added.is_empty() || !difference.removed.is_empty() {
            inside(&self.namespace, || {
                self.write_addresses(difference, is_whole)?;
                if !commands.is_empty() {
                    nft::apply(&commands)?;
                }
                // These flows lead to a withdrawn task, or began before there was any.
                balancer.reset_flows(difference, |task| {
                    let task = network.endpoint_at(&task.to_string());
                    !task.is_some_and(|it| it.serving)
                });
                Ok(())
            })?;
        }
        balancer.responder.update(difference, is_whole);
        Ok(())
    }

    /// Creates and configures the devices. Traffic through existing ones is not disturbed.
    fn create_devices(&self, tunnel: Option<&File>) -> io::Result<()> {
        let Layout {
            vni,
            balancer,
            node,
            ..
        } = self.layout;
        let host = match self.layout.encrypted {
            true => inside(
                tunnel.ok_or_else(|| {
                    io::Error::other(
                        "the network is encrypted, and this node has no WireGuard tunnel",
                    )
                })?,
                Netlink::open,
            )?,
            false => Netlink::open()?,
        };
        // Other nodes accept only this source. Behind NAT, no interface has it.
        let source = match node.ip() {
            _ if self.layout.encrypted => balancer.into(),
            ip if kernel::own_addresses().iter().any(|it| it.0 == ip) => ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let taken = |error: io::Error| match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::AddrInUse => io::Error::other(format!(
                "another program, such as a Docker engine in a swarm, uses UDP port {} or its VXLAN number {vni}",
                node.port()
            )),
            _ => error,
        };
        inside(&self.namespace, || {
            configure_router()?;
            let kernel = Netlink::open()?;
            kernel.activate(kernel.index("lo")?)?;
            if kernel.index(BRIDGE).is_err() {
                kernel.create_bridge(BRIDGE, mac(balancer))?;
            }
            if kernel.index(VXLAN).is_err() {
                host.create_vxlan(VXLAN, vni, (source, node.port()).into(), &self.namespace)
                    .map_err(taken)?;
            }
            let bridge = kernel.index(BRIDGE)?;
            for (_, port) in kernel.links()?.iter().filter(|(name, _)| is_port(name)) {
                kernel.set_mtu(port.index, self.mtu)?;
                kernel.plug(port.index, bridge).map_err(taken)?;
            }
            kernel.set_mtu(bridge, self.mtu)?;
            kernel.activate(bridge)?;
            kernel.add_address(bridge, balancer, 32)?;
            for subnet in &self.layout.subnets {
                kernel.add_route(bridge, *subnet)?;
                if self.has_ipv6() {
                    let twin =
                        IpNet::new_assert(ipv6(subnet.addr()).into(), 96 + subnet.prefix_len());
                    kernel.add_route(bridge, twin)?;
                }
            }
            if self.layout.ingress {
                kernel.set_behind(kernel.index(VXLAN)?, RETURN_MAC, true)?;
                for own in self.both_families(balancer) {
                    route_replies(&kernel, bridge, own, Selector::Marked(RETURN_MARK))?;
                }
            }
            Ok(())
        })
    }

    /// Returns the addresses of an endpoint.
    pub(crate) fn both_families(&self, address: Ipv4Addr) -> impl Iterator<Item = IpAddr> + use<> {
        std::iter::once(address.into()).chain(self.has_ipv6().then(|| ipv6(address).into()))
    }

    /// Writes neighbours and virtual IP addresses. If the difference `is_whole`, all others are removed.
    fn write_addresses(&self, difference: &Difference, is_whole: bool) -> io::Result<()> {
        let kernel = Netlink::open()?;
        let (bridge, vxlan) = (kernel.index(BRIDGE)?, kernel.index(VXLAN)?);
        let neighbour = |address, present: bool| {
            let mac = present.then(|| mac(address));
            self.both_families(address)
                .try_for_each(|ip| kernel.set_neighbour(bridge, ip, mac))
        };
        let remote = |address, node: Option<SocketAddr>| {
            kernel.set_tunnel(vxlan, mac(address), node.map(without_shortcut))?;
            kernel.set_behind(vxlan, mac(address), node.is_some())?;
            // The VXLAN device answers ARP requests from this entry.
            kernel.set_neighbour(vxlan, address.into(), node.map(|_| mac(address)))?;
            neighbour(address, node.is_some())
        };
        let write = |item: &Item, present: bool| match *item {
            Item::Local(address) => neighbour(address, present),
            Item::Remote(address, node) => remote(address, present.then_some(node)),
            Item::VirtualIp(address) if present => kernel.add_address(bridge, address, 32),
            Item::VirtualIp(address) => kernel.remove_address(bridge, address),
            _ => Ok(()),
        };
        if is_whole {
            let mut remotes = HashSet::<_>::from_iter(kernel.neighbours(vxlan)?);
            for item in &difference.added {
                if let Item::Remote(address, _) = item {
                    remotes.remove(address);
                }
            }
            remotes
                .into_iter()
                .try_for_each(|stale| remote(stale, None))?;
            for address in kernel.addresses(bridge)? {
                if address != self.layout.balancer
                    && !difference.added.contains(&Item::VirtualIp(address))
                {
                    kernel.remove_address(bridge, address)?;
                }
            }
        }
        difference
            .removed
            .iter()
            .try_for_each(|it| write(it, false))?;
        difference.added.iter().try_for_each(|it| write(it, true))
    }

    pub(crate) fn has_port(&self, address: Ipv4Addr) -> bool {
        inside(&self.namespace, || Netlink::open()?.index(&port(address))).is_ok()
    }

    /// Creates the interface `name` for an endpoint in another namespace. An older one of this address is removed.
    pub(crate) fn create_port(
        &self,
        address: Ipv4Addr,
        name: &str,
        namespace: &File,
    ) -> io::Result<()> {
        let (kernel, port) = (inside(&self.namespace, Netlink::open)?, port(address));
        kernel.remove(&port)?;
        kernel.create_pair(&port, name, mac(address), self.mtu, namespace)?;
        kernel.plug(kernel.index(&port)?, kernel.index(BRIDGE)?)
    }

    pub(crate) fn remove_port(&self, address: Ipv4Addr) -> io::Result<()> {
        self.remove_links(&[&port(address)])
    }

    pub(crate) fn remove_links(&self, names: &[&str]) -> io::Result<()> {
        let kernel = inside(&self.namespace, Netlink::open)?;
        names.iter().try_for_each(|name| kernel.remove(name))
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        // The kernel destroys a namespace later. Until then, its VXLAN number would stay in use.
        self.remove_links(&[VXLAN, UPLINK])?;
        files::optional(namespace::remove(&self.path))?;
        files::optional(fs::remove_file(self.path.with_extension("json")))
    }
}

/// Returns the destination for packets to a node. The nodes of `swarmd dev` share the loopback address.
///
/// The kernel hands packets for a local address directly to the other VXLAN device, with the route and the connection of
/// the first namespace, and then drops them. It does not do that for the broadcast address.
fn without_shortcut(node: SocketAddr) -> SocketAddr {
    match node.ip() {
        IpAddr::V4(ip) if ip.is_loopback() => ([127, 255, 255, 255], node.port()).into(),
        _ => node,
    }
}

fn is_port(name: &str) -> bool {
    name == VXLAN || name.starts_with("task")
}

/// Sends the selected packets of the family of `like` to [`RETURN_MAC`], through a gateway that does not exist.
pub(crate) fn route_replies(
    kernel: &Netlink,
    interface: u32,
    like: IpAddr,
    selector: Selector,
) -> io::Result<()> {
    let gateway = match like {
        IpAddr::V4(_) => IpAddr::from([169, 254, 0, 1]),
        IpAddr::V6(_) => IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, 1]),
    };
    kernel.set_neighbour(interface, gateway, Some(RETURN_MAC))?;
    kernel.add_default_route(interface, gateway, REPLIES)?;
    kernel.add_rule(like, selector, REPLIES)
}

/// Overrides the settings that a namespace inherits from its host.
fn configure_router() -> io::Result<()> {
    for interface in ["all", "default"] {
        for name in ["send_redirects", "rp_filter", "arp_ignore"] {
            sysctl(&format!("ipv4/conf/{interface}/{name}"), "0")?;
        }
    }
    sysctl("ipv4/ip_forward", "1")?;
    let of_modules = [
        ("ipv6/conf/all/forwarding", "1"),
        ("bridge/bridge-nf-call-iptables", "0"),
        ("bridge/bridge-nf-call-ip6tables", "0"),
        // A segment outside the window would not be translated, and its receiver would reset the connection.
        ("netfilter/nf_conntrack_tcp_be_liberal", "1"),
        // A client that has closed its sending half can wait as long for its answer as any other: five days.
        ("netfilter/nf_conntrack_tcp_timeout_close_wait", "432000"),
    ];
    of_modules
        .iter()
        .try_for_each(|(name, value)| files::optional(sysctl(name, value)))
}
