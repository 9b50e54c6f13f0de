//! Requests to the kernel that change addresses, routes and neighbours. Each can be repeated.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily, IpProtocol,
    RouteNetlinkMessage::{
        DelAddress, DelNeighbour, GetAddress, GetNeighbour, NewAddress, NewNeighbour, NewRoute,
        NewRule,
    },
    address::{AddressAttribute, AddressHeaderFlags, AddressMessage},
    neighbour::{
        NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
    },
    route::{
        RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
    },
    rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange},
};
use rustix::io::Errno;

use super::{
    netlink::{Mac, Netlink, unless},
    socket::{attribute, number},
};

/// The usual routing table.
pub(crate) const MAIN: u8 = RouteHeader::RT_TABLE_MAIN;
const PUT: u16 = NLM_F_CREATE | NLM_F_REPLACE;

/// The packets for which a routing table is used. Earlier variants are tried first.
#[derive(Clone, Copy)]
pub(crate) enum Selector {
    /// Those with this bit in their mark.
    Marked(u32),
    From(IpAddr),
    /// Those for which the table has a better route than its default route.
    Specific,
    FromUdpPort(u16),
}

impl Netlink {
    /// Gives an interface an address and a route to its subnet.
    pub(crate) fn add_address(
        &self,
        index: u32,
        ip: impl Into<IpAddr>,
        prefix: u8,
    ) -> io::Result<()> {
        let net = IpNet::new(ip.into(), prefix).map_err(io::Error::other)?;
        self.request(NewAddress(address(index, net)), PUT)
    }

    /// Removes an address that has no subnet.
    pub(crate) fn remove_address(&self, index: u32, ip: Ipv4Addr) -> io::Result<()> {
        let message = DelAddress(address(index, IpAddr::V4(ip).into()));
        unless(&[Errno::ADDRNOTAVAIL], self.request(message, 0))
    }

    /// Returns the IPv4 addresses of an interface.
    pub(crate) fn addresses(&self, index: u32) -> io::Result<Vec<Ipv4Addr>> {
        self.dump(GetAddress(AddressMessage::default()), |bytes| {
            ipv4_of(bytes, 8, index)
        })
    }

    /// Adds a route to addresses that are directly behind an interface.
    pub(crate) fn add_route(&self, index: u32, to: impl Into<IpNet>) -> io::Result<()> {
        let to = to.into();
        let mut message = route(index, to.addr(), MAIN);
        message.header.scope = RouteScope::Link;
        message.header.destination_prefix_length = to.prefix_len();
        message
            .attributes
            .push(RouteAttribute::Destination(to.network().into()));
        self.request(NewRoute(message), PUT)
    }

    /// Sets the default route of a table. The gateway need not be in a subnet of the interface.
    pub(crate) fn add_default_route(
        &self,
        index: u32,
        gateway: IpAddr,
        table: u8,
    ) -> io::Result<()> {
        let mut message = route(index, gateway, table);
        if gateway.is_ipv4() {
            message.header.flags = RouteFlags::OnLink;
        }
        message
            .attributes
            .push(RouteAttribute::Gateway(gateway.into()));
        self.request(NewRoute(message), PUT)
    }

    /// Selects a routing table for some packets with the address family of `like`.
    pub(crate) fn add_rule(&self, like: IpAddr, selector: Selector, table: u8) -> io::Result<()> {
        use RuleAttribute::{FwMark, FwMask, Priority, Source, SourcePortRange, SuppressPrefixLen};
        let mut message = RuleMessage::default();
        message.header.family = family(like);
        message.header.action = RuleAction::ToTable;
        message.header.table = table;
        message.attributes = match selector {
            Selector::Marked(bit) => vec![Priority(10), FwMark(bit), FwMask(bit)],
            Selector::From(ip) => {
                message.header.src_len = IpNet::from(ip).prefix_len();
                vec![Priority(11), Source(ip)]
            }
            Selector::Specific => vec![Priority(12), SuppressPrefixLen(0)],
            Selector::FromUdpPort(port) => vec![
                Priority(13),
                RuleAttribute::IpProtocol(IpProtocol::Udp),
                SourcePortRange(RulePortRange::new(port, port)),
            ],
        };
        unless(
            &[Errno::EXIST],
            self.request(NewRule(message), NLM_F_CREATE | NLM_F_EXCL),
        )
    }

    /// Sets the hardware address of a neighbour, or removes it.
    pub(crate) fn set_neighbour(&self, index: u32, ip: IpAddr, mac: Option<Mac>) -> io::Result<()> {
        let mut message = neighbour(index, family(ip), mac);
        message.attributes.push(destination(ip));
        self.put_or_remove(message, mac.is_some())
    }

    /// Returns the IPv4 neighbours of an interface.
    pub(crate) fn neighbours(&self, index: u32) -> io::Result<Vec<Ipv4Addr>> {
        let message = GetNeighbour(neighbour(0, AddressFamily::Inet, None));
        self.dump(message, |bytes| ipv4_of(bytes, 12, index))
    }

    /// Tells a bridge whether a hardware address is behind one of its ports.
    pub(crate) fn set_behind(&self, port: u32, mac: Mac, is_behind: bool) -> io::Result<()> {
        let mut message = neighbour(port, AddressFamily::Bridge, Some(mac));
        // A permanent entry would be an address of the bridge itself. No frame can move a sticky one.
        message.header.state = NeighbourState::NoArp;
        message.header.flags = NeighbourFlags::Controller | NeighbourFlags::Sticky;
        self.put_or_remove(message, is_behind)
    }

    /// Tells a VXLAN device which node has a hardware address, or that none has it.
    pub(crate) fn set_tunnel(
        &self,
        index: u32,
        mac: Mac,
        node: Option<SocketAddr>,
    ) -> io::Result<()> {
        let mut message = neighbour(index, AddressFamily::Bridge, Some(mac));
        message.header.flags = NeighbourFlags::Own;
        if let Some(node) = node {
            message.attributes.extend([
                destination(node.ip()),
                NeighbourAttribute::Port(node.port()),
            ]);
        }
        self.put_or_remove(message, node.is_some())
    }

    fn put_or_remove(&self, message: NeighbourMessage, put: bool) -> io::Result<()> {
        if put {
            return self.request(NewNeighbour(message), PUT);
        }
        unless(&[Errno::NOENT], self.request(DelNeighbour(message), 0))
    }
}

/// Reads the IPv4 address in an address or neighbour message, if it concerns this interface. Both types have the index
/// at the same offset, and the address in attribute 1.
fn ipv4_of(message: &[u8], header: usize, index: u32) -> Option<Ipv4Addr> {
    let octets: [u8; 4] = attribute(message.get(header..)?, &[1])?.try_into().ok()?;
    (number(message, 4)? == index).then_some(octets.into())
}

fn family(ip: IpAddr) -> AddressFamily {
    match ip {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

fn address(index: u32, net: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(net.addr());
    message.header.prefix_len = net.prefix_len();
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(net.addr()),
        AddressAttribute::Address(net.addr()),
    ];
    match net {
        IpNet::V4(net) if net.prefix_len() < 31 => {
            message
                .attributes
                .push(AddressAttribute::Broadcast(net.broadcast()));
        }
        IpNet::V4(_) => {}
        IpNet::V6(_) => message.header.flags = AddressHeaderFlags::NoDad,
    }
    message
}

fn route(index: u32, like: IpAddr, table: u8) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(like);
    message.header.table = table;
    message.header.protocol = RouteProtocol::Boot;
    message.header.kind = RouteType::Unicast;
    message.attributes = vec![RouteAttribute::Oif(index)];
    message
}

fn neighbour(index: u32, family: AddressFamily, mac: Option<Mac>) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family;
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    message
        .attributes
        .extend(mac.map(|mac| NeighbourAttribute::LinkLayerAddress(mac.into())));
    message
}

fn destination(ip: IpAddr) -> NeighbourAttribute {
    NeighbourAttribute::Destination(match ip {
        IpAddr::V4(ip) => NeighbourAddress::Inet(ip),
        IpAddr::V6(ip) => NeighbourAddress::Inet6(ip),
    })
}
