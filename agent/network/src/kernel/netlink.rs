//! Requests to the kernel that change interfaces.

use std::{
    collections::BTreeMap,
    ffi::CStr,
    fs::File,
    io,
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd as _,
};

use libc::NETLINK_ROUTE;
use netlink_packet_core::{Emitable as _, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::{
    RouteNetlinkMessage,
    link::{
        AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridgePort, InfoData, InfoKind,
        InfoPortData, InfoPortKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo,
        LinkMessage,
    },
};
use netlink_sys::Socket;
use rustix::{io::Errno, net::netdevice::name_to_index};

use super::socket::{self, attribute, number};

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_MASTER: u16 = 10;

/// The hardware address of an interface.
pub(crate) type Mac = [u8; 6];

/// A connection to the network namespace in which it was opened.
pub(crate) struct Netlink(Socket);

/// The state of an interface.
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) is_up: bool,
    /// Whether it is a port of a bridge.
    pub(crate) is_port: bool,
    pub(crate) mtu: u32,
    pub(crate) mac: Option<Mac>,
}

impl Netlink {
    pub(crate) fn open() -> io::Result<Self> {
        socket::open(NETLINK_ROUTE).map(Self)
    }

    fn send(
        &self,
        message: &RouteNetlinkMessage,
        flags: u16,
        each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        message.emit(&mut bytes).map_err(io::Error::other)?;
        socket::request(&self.0, message.message_type(), flags, &bytes, each)
    }

    /// Sends a request and waits for the answer of the kernel.
    pub(super) fn request(&self, message: RouteNetlinkMessage, flags: u16) -> io::Result<()> {
        self.send(&message, flags, |_| ())
    }

    /// Lists the objects that `read` accepts.
    pub(super) fn dump<T>(
        &self,
        message: RouteNetlinkMessage,
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        self.send(&message, NLM_F_DUMP, |bytes| found.extend(read(bytes)))?;
        Ok(found)
    }

    /// Returns the index of an interface.
    pub(crate) fn index(&self, name: &str) -> io::Result<u32> {
        // Any socket has access to the interfaces of its namespace.
        Ok(name_to_index(&self.0, name)?)
    }

    /// Returns all interfaces by name.
    pub(crate) fn links(&self) -> io::Result<BTreeMap<String, Link>> {
        let links = self.dump(
            RouteNetlinkMessage::GetLink(LinkMessage::default()),
            |bytes| {
                let get = |kind| attribute(bytes.get(16..)?, &[kind]);
                let name = CStr::from_bytes_until_nul(get(IFLA_IFNAME)?).ok()?;
                let link = Link {
                    index: number(bytes, 4)?,
                    is_up: number(bytes, 8)? & LinkFlags::Up.bits() != 0,
                    is_port: get(IFLA_MASTER).is_some(),
                    mtu: number(get(IFLA_MTU)?, 0)?,
                    mac: get(IFLA_ADDRESS).and_then(|mac| mac.try_into().ok()),
                };
                Some((name.to_string_lossy().into_owned(), link))
            },
        );
        Ok(links?.into_iter().collect())
    }

    fn create(&self, name: &str, mut attributes: Vec<LinkAttribute>) -> io::Result<()> {
        attributes.push(LinkAttribute::IfName(name.to_owned()));
        let message = RouteNetlinkMessage::NewLink(link(0, attributes));
        self.request(message, NLM_F_CREATE | NLM_F_EXCL)
    }

    fn set(&self, index: u32, attribute: LinkAttribute) -> io::Result<()> {
        self.request(
            RouteNetlinkMessage::NewLink(link(index, vec![attribute])),
            0,
        )
    }

    /// Creates a bridge. Without a fixed MAC address, it would use that of a port, and change it when the port goes.
    pub(crate) fn create_bridge(&self, name: &str, mac: Mac) -> io::Result<()> {
        let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]);
        self.create(name, vec![LinkAttribute::Address(mac.into()), kind])
    }

    /// Creates a veth pair: `name` here, and `inner` with the address `mac` in another network namespace.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if there is an interface with this name.
    pub(crate) fn create_pair(
        &self,
        name: &str,
        inner: &str,
        mac: Mac,
        mtu: u32,
        namespace: &File,
    ) -> io::Result<()> {
        let peer = vec![
            LinkAttribute::IfName(inner.to_owned()),
            LinkAttribute::Address(mac.into()),
            LinkAttribute::Mtu(mtu),
            LinkAttribute::NetNsFd(namespace.as_raw_fd()),
        ];
        let kind = LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(link(0, peer))])),
        ]);
        // udev replaces a random address, which would make the neighbour entry at the other end wrong.
        let mut outer = mac;
        outer[0] |= 0xfc;
        self.create(
            name,
            vec![
                LinkAttribute::Address(outer.into()),
                LinkAttribute::Mtu(mtu),
                kind,
            ],
        )
    }

    /// Creates a VXLAN device in another network namespace. Its UDP socket stays in this one.
    pub(crate) fn create_vxlan(
        &self,
        name: &str,
        vni: u32,
        local: SocketAddr,
        namespace: &File,
    ) -> io::Result<()> {
        let settings = vec![
            InfoVxlan::Id(vni),
            InfoVxlan::Port(local.port()),
            InfoVxlan::Learning(false),
            InfoVxlan::Proxy(true),
            match local.ip() {
                IpAddr::V4(ip) => InfoVxlan::Local(ip),
                IpAddr::V6(ip) => InfoVxlan::Local6(ip),
            },
        ];
        let kind = LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Vxlan),
            LinkInfo::Data(InfoData::Vxlan(settings)),
        ]);
        self.create(
            name,
            vec![LinkAttribute::NetNsFd(namespace.as_raw_fd()), kind],
        )
    }

    /// Creates a WireGuard device in another network namespace. Its UDP socket stays in this one.
    pub(crate) fn create_wireguard(&self, name: &str, namespace: &File) -> io::Result<()> {
        let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]);
        self.create(
            name,
            vec![LinkAttribute::NetNsFd(namespace.as_raw_fd()), kind],
        )
    }

    /// Activates an interface, without an automatic IPv6 address. Each new interface would announce that address to all
    /// others on its bridge.
    ///
    /// Writing to `/proc/sys` prevents that too, but the kernel then uses a whole processor while other interfaces change.
    pub(crate) fn activate(&self, index: u32) -> io::Result<()> {
        let none = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        // This error means that the kernel has no IPv6.
        unless(
            &[Errno::AFNOSUPPORT],
            self.set(index, LinkAttribute::AfSpecUnspec(vec![none])),
        )?;
        let mut up = link(index, Vec::new());
        up.header.flags = LinkFlags::Up;
        up.header.change_mask = LinkFlags::Up;
        self.request(RouteNetlinkMessage::SetLink(up), 0)
    }

    /// Makes an interface an active port of a bridge.
    pub(crate) fn plug(&self, index: u32, bridge: u32) -> io::Result<()> {
        self.set(index, LinkAttribute::Controller(bridge))?;
        self.activate(index)
    }

    /// Lets a port of a bridge receive packets that it has sent itself. A container needs this to reach its own
    /// published ports.
    pub(crate) fn set_hairpin(&self, index: u32) -> io::Result<()> {
        let hairpin = InfoPortData::BridgePort(vec![InfoBridgePort::HairpinMode(true)]);
        let info = vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(hairpin),
        ];
        self.set(index, LinkAttribute::LinkInfo(info))
    }

    pub(crate) fn set_mtu(&self, index: u32, mtu: u32) -> io::Result<()> {
        self.set(index, LinkAttribute::Mtu(mtu))
    }

    /// Removes an interface if it exists.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let named = link(0, vec![LinkAttribute::IfName(name.to_owned())]);
        unless(
            &[Errno::NODEV],
            self.request(RouteNetlinkMessage::DelLink(named), 0),
        )
    }
}

fn link(index: u32, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.header.index = index;
    link.attributes = attributes;
    link
}

/// Treats some errors as success.
pub(super) fn unless(harmless: &[Errno], result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if Errno::from_io_error(&error).is_some_and(|it| harmless.contains(&it)) => {
            Ok(())
        }
        other => other,
    }
}
