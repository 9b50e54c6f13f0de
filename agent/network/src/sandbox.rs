//! The network namespace of a container with overlay networks: its interfaces, routes and rules.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::{
    bridge::Protocol,
    kernel::{
        namespace::{self, inside},
        netfilter::{Family, has_rules},
        netlink::Netlink,
        nft,
        routing::{MAIN, Selector},
        sysctl,
    },
    overlay::{Overlay, REPLIES, route_replies},
    plan::{self, ipv6, mac},
    rules::{self, RETURN_MARK},
    table::{Network, is_file_name},
};

/// The name server of containers.
pub(crate) const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The real port of the name server. With 53, a container could not run a name server of its own.
pub(crate) const RESOLVER_PORT: u16 = 61000;
/// Queries from this address reach the name server that a Docker engine has at [`RESOLVER`].
pub(crate) const FORWARDER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 12);

/// The address of a container in one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The ID of the network.
    pub network_id: String,
    /// The address with its prefix. In the ingress network that is 32, so that its subnet hides no other hosts.
    pub address: Ipv4Net,
    /// Whether the network has no way out.
    pub internal: bool,
    /// The container's ports behind the routing mesh.
    targets: BTreeSet<(Protocol, u16)>,
}

impl Attachment {
    pub(crate) fn of(network: &Network, subnets: &[Ipv4Net], task_id: &str) -> Option<Self> {
        let endpoint = network.endpoints.get(task_id)?;
        let address: Ipv4Addr = endpoint.address.parse().ok()?;
        let subnet = subnets
            .iter()
            .find(|it| it.contains(&address) && !network.spec.ingress);
        Some(Self {
            network_id: network.spec.id.clone(),
            address: Ipv4Net::new_assert(address, subnet.map_or(32, Ipv4Net::prefix_len)),
            internal: network.spec.internal,
            targets: plan::ports(&endpoint.ports)
                .map(|it| (it.protocol, it.target))
                .collect(),
        })
    }

    /// Returns the hardware address as text.
    pub fn mac(&self) -> String {
        rules::mac_text(mac(self.address.addr()))
    }

    /// Creates the interface if it is missing, and its routes. Returns `false` if a Docker engine has not finished
    /// the interface yet.
    pub(crate) fn connect(
        &self,
        overlay: &Overlay,
        namespace: &File,
        has_host_address: bool,
    ) -> io::Result<bool> {
        let address = self.address.addr();
        let is_new = !overlay.has_port(address);
        if is_new {
            overlay.create_port(address, "eth%d", namespace)?;
        }
        let kernel = inside(namespace, Netlink::open)?;
        let link = kernel
            .links()?
            .into_iter()
            .find(|(_, it)| it.mac == Some(mac(address)));
        let Some((name, link)) = link.filter(|(_, link)| is_new || link.is_up) else {
            return Ok(false);
        };
        kernel.set_mtu(link.index, overlay.mtu)?;
        kernel.add_address(link.index, address, self.address.prefix_len())?;
        kernel.activate(link.index)?;
        if !overlay.layout.ingress {
            let mut others = overlay
                .layout
                .subnets
                .iter()
                .filter(|it| !it.contains(&address));
            return others
                .try_for_each(|it| kernel.add_route(link.index, *it))
                .map(|()| true);
        }
        if has_host_address {
            route_replies(
                &kernel,
                link.index,
                address.into(),
                Selector::Marked(RETURN_MARK),
            )?;
            inside(namespace, || {
                sysctl(&format!("ipv4/conf/{name}/src_valid_mark"), "1")
            })?;
        }
        for own in overlay.both_families(address) {
            if own.is_ipv6() {
                inside(namespace, || {
                    sysctl(&format!("ipv6/conf/{name}/disable_ipv6"), "0")
                })?;
                kernel.add_address(link.index, own, 128)?;
            }
            route_replies(&kernel, link.index, own, Selector::From(own))?;
            // A UDP server on the wildcard address takes the source of its reply from the route.
            for (_, port) in self.targets.iter().filter(|it| it.0 == Protocol::Udp) {
                kernel.add_rule(own, Selector::Specific, MAIN)?;
                kernel.add_rule(own, Selector::FromUdpPort(*port), REPLIES)?;
            }
        }
        Ok(true)
    }
}

/// The servers that answer the names which the cluster does not have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Upstream {
    /// Those in the host's `/etc/resolv.conf`. They are asked from the host, so they can be on its loopback interface.
    Host,
    /// These, which are asked from the container. The list can be empty.
    Servers(Vec<IpAddr>),
    /// The name server that a Docker engine runs in the container.
    Engine,
}

impl Upstream {
    /// Returns the chains that lead queries from port 53 to [`RESOLVER_PORT`].
    fn redirection(&self) -> String {
        match self {
            // An engine has all connections tracked anyway. Its containers can have user namespaces, in which newer
            // kernels refuse to set ports. The priority is just ahead of its rules.
            Self::Engine => format!(
                "chain names {{
                    type nat hook output priority -101;
                    ip daddr {RESOLVER} ip saddr != {FORWARDER} meta l4proto {{ tcp, udp }} th dport 53 \
                        dnat ip to {RESOLVER}:{RESOLVER_PORT}
                }}"
            ),
            // With `dnat`, the kernel would track every connection of the container. If the container's own rules ask
            // for that, these priorities show it the real port in both directions.
            Self::Host | Self::Servers(_) => format!(
                "chain names {{
                    type filter hook output priority -300;
                    ip daddr {RESOLVER} udp dport 53 udp dport set {RESOLVER_PORT}
                    ip daddr {RESOLVER} tcp dport 53 tcp dport set {RESOLVER_PORT}
                }}
                chain answers {{
                    type filter hook output priority 300;
                    ip saddr {RESOLVER} udp sport {RESOLVER_PORT} udp sport set 53
                    ip saddr {RESOLVER} tcp sport {RESOLVER_PORT} tcp sport set 53
                }}"
            ),
        }
    }
}

/// The network namespace of a container, and its overlay networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    pub(crate) id: String,
    path: PathBuf,
    /// Identifies the namespace, because the path can lead to another one later.
    pub(crate) inode: u64,
    pub(crate) upstream: Upstream,
    /// Names are looked up in this order.
    pub(crate) attachments: Vec<Attachment>,
    /// The address of the container's host name. A server that listens only there also gets the clients of other addresses.
    #[serde(default)]
    pub(crate) host_address: Option<Ipv4Addr>,
}

/// A port at which a relay takes the IPv6 clients of a container that listens only on IPv4.
pub(crate) struct Relayed {
    pub(crate) protocol: Protocol,
    pub(crate) address: Ipv4Addr,
    pub(crate) port: u16,
    pub(crate) target: u16,
}

impl Sandbox {
    /// Describes the namespace at `path`. The sandbox ends when the path no longer leads to it.
    ///
    /// # Errors
    /// When there is no namespace, or the ID cannot be the name of a file.
    pub fn new(
        id: &str,
        path: PathBuf,
        attachments: Vec<Attachment>,
        upstream: Upstream,
    ) -> io::Result<Self> {
        if !is_file_name(id) {
            return Err(io::Error::other(format!(
                "{id:?} is not the ID of a container"
            )));
        }
        Ok(Self {
            id: id.to_owned(),
            inode: namespace::open(&path)?.metadata()?.ino(),
            path,
            upstream,
            attachments,
            host_address: None,
        })
    }

    /// Sets the address of the container's host name.
    #[must_use]
    pub fn with_host_address(self, host_address: Option<Ipv4Addr>) -> Self {
        Self {
            host_address,
            ..self
        }
    }

    /// Returns the chains that lead a client to the address of the host name, if nothing listens where it has arrived.
    fn host_redirection(&self) -> String {
        let Some(host) = self.host_address else {
            return String::new();
        };
        let ingress = self
            .attachments
            .iter()
            .filter(|attachment| attachment.address.prefix_len() == 32);
        let marks = String::from_iter(ingress.map(|attachment| {
            let address = attachment.address.addr();
            format!("ct status dnat ct original ip daddr {address} meta mark set meta mark | {RETURN_MARK}\n")
        }));
        // The priority is behind that of the container's own rules. The mark routes replies through the routing mesh.
        format!(
            "chain hostname {{
                type nat hook prerouting priority -90;
                socket transparent 0 accept
                meta l4proto {{ tcp, udp }} ip daddr != {host} fib daddr type local dnat ip to {host}
            }}
            chain hostname_requests {{ type filter hook prerouting priority -80; {marks} }}
            chain hostname_replies {{ type route hook output priority -150; {marks} }}"
        )
    }

    /// Gives a running container the routes to all subnets of a network, if it is attached to that network.
    pub(crate) fn add_routes(&self, network_id: &str, overlay: &Overlay) -> io::Result<()> {
        for attachment in self
            .attachments
            .iter()
            .filter(|own| own.network_id == network_id)
        {
            attachment.connect(overlay, &self.open()?, self.host_address.is_some())?;
        }
        Ok(())
    }

    pub(crate) fn has_ended(&self) -> bool {
        !fs::metadata(&self.path).is_ok_and(|it| it.ino() == self.inode)
    }

    pub(crate) fn open(&self) -> io::Result<File> {
        let file = File::open(&self.path)?;
        if file.metadata()?.ino() != self.inode {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(file)
    }

    pub(crate) fn relayed(&self) -> impl Iterator<Item = Relayed> {
        let targets = self
            .attachments
            .iter()
            .flat_map(|it| it.targets.iter().map(|target| (it.address.addr(), *target)));
        let is_free = |port: &u16| {
            let both = [(Protocol::Tcp, *port), (Protocol::Udp, *port)];
            !self
                .attachments
                .iter()
                .any(|it| both.iter().any(|port| it.targets.contains(port)))
        };
        let ports = (RESOLVER_PORT + 1..=u16::MAX).filter(is_free);
        targets
            .zip(ports)
            .map(|((address, (protocol, target)), port)| Relayed {
                protocol,
                address,
                port,
                target,
            })
    }

    pub(crate) fn has_rules(&self) -> bool {
        let found = self
            .open()
            .and_then(|it| inside(&it, || has_rules(Family::Inet, rules::TABLE, "names")));
        found.unwrap_or(false)
    }

    /// Leads the container's queries to the resolver. Until that listens, they time out and are repeated. Blocks.
    ///
    /// # Errors
    /// When the namespace has ended, or `nft` fails.
    pub fn load_rules(&self) -> io::Result<()> {
        let relayed = self.relayed().map(
            |Relayed {
                 protocol,
                 address,
                 port,
                 target,
             }| {
                let address = ipv6(address);
                format!(
                    "ip6 daddr {address} {protocol} dport {target} dnat ip6 to [{address}]:{port}\n"
                )
            },
        );
        let relayed: String = relayed.collect();
        let (names, host) = (self.upstream.redirection(), self.host_redirection());
        let content = format!(
            "{names}
            {host}
            chain unanswered {{
                type filter hook output priority 0;
                ip saddr {RESOLVER} icmp type destination-unreachable drop
            }}
            chain relayed {{
                type nat hook prerouting priority -101;
                # This matches if a program of the container listens.
                socket transparent 0 accept
                {relayed}
            }}"
        );
        inside(&self.open()?, || {
            let kernel = Netlink::open()?;
            kernel.activate(kernel.index("lo")?)?;
            nft::apply(&nft::table("inet skep", &content))
        })
    }
}
