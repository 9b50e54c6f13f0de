//! Questions about rules and tracked connections, which are too frequent to start a program for each.

pub(crate) mod connections;

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use libc::NETLINK_NETFILTER;
use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::Socket;

use super::socket::{self, attribute, encode, nested};

// The names are those of the kernel's headers.
const NFT_MSG_GETRULE: u16 = 10 << 8 | 7;
const NFTA_RULE_TABLE: u16 = 1;
const NFTA_RULE_CHAIN: u16 = 2;
const IPCTNL_MSG_CT_GET: u16 = 1 << 8 | 1;
const IPCTNL_MSG_CT_DELETE: u16 = 1 << 8 | 2;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_FILTER: u16 = 25;
const CTA_FILTER_ORIG_FLAGS: u16 = 1;
const CTA_FILTER_F_PROTO_NUM: u32 = 1 << 3;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const IPPROTO_UDP: u8 = 17;

/// The family of a table.
#[derive(Clone, Copy)]
pub(crate) enum Family {
    Inet = 1,
    Ip = 2,
    Bridge = 7,
    Ip6 = 10,
}

/// A tracked exchange of UDP datagrams.
pub(crate) struct Flow {
    /// The address that the client uses.
    pub(crate) destination: SocketAddr,
    /// The address after translation.
    pub(crate) server: IpAddr,
}

/// Whether a chain exists and has rules.
pub(crate) fn has_rules(family: Family, table: &str, chain: &str) -> io::Result<bool> {
    let request = [
        vec![family as u8, 0, 0, 0],
        encode(NFTA_RULE_TABLE, format!("{table}\0")),
        encode(NFTA_RULE_CHAIN, format!("{chain}\0")),
    ];
    let mut found = false;
    let socket = socket::open(NETLINK_NETFILTER)?;
    socket::request(
        &socket,
        NFT_MSG_GETRULE,
        NLM_F_DUMP,
        &request.concat(),
        |_| found = true,
    )?;
    Ok(found)
}

/// Deletes flows, so that their next datagram is translated by the present rules. A client that keeps sending would
/// otherwise keep its old server for ever. A failure is only logged, because new flows work all the same.
pub(crate) fn forget_flows(families: &[Family], is_stale: impl Fn(&Flow) -> bool) {
    for family in families {
        if let Err(error) = forget(*family, &is_stale) {
            tracing::warn!(%error, "cannot reset UDP flows; load the kernel module nf_conntrack_netlink");
        }
    }
}

/// Deletes the flows to ports of this host.
pub(crate) fn forget_flows_to(ports: &[u16]) {
    if ports.is_empty() {
        return;
    }
    let own = super::own_addresses();
    forget_flows(&[Family::Ip, Family::Ip6], |flow| {
        let ip = flow.destination.ip();
        ports.contains(&flow.destination.port())
            && (ip.is_loopback() || own.iter().any(|it| it.0 == ip))
    });
}

fn forget(family: Family, is_stale: impl Fn(&Flow) -> bool) -> io::Result<()> {
    let tracker = Tracker::open(family)?;
    let mut stale = Vec::new();
    tracker.list(IPPROTO_UDP, |entry| {
        if flow(entry).is_some_and(|flow| is_stale(&flow)) {
            stale.extend(attribute(entry, &[CTA_TUPLE_ORIG]).map(Vec::from));
        }
    })?;
    stale
        .iter()
        .try_for_each(|tuple| tracker.change(IPCTNL_MSG_CT_DELETE, tuple, &[]))
}

/// The table of tracked connections of one family, in the namespace in which it was opened.
struct Tracker {
    socket: Socket,
    header: [u8; 4],
}

impl Tracker {
    fn open(family: Family) -> io::Result<Self> {
        Ok(Self {
            socket: socket::open(NETLINK_NETFILTER)?,
            header: [family as u8, 0, 0, 0],
        })
    }

    /// Passes the attributes of each entry of a protocol to `each`.
    fn list(&self, protocol: u8, mut each: impl FnMut(&[u8])) -> io::Result<()> {
        // Kernels before 5.8 ignore the filter.
        let request = [
            self.header.into(),
            nested(
                CTA_TUPLE_ORIG,
                nested(CTA_TUPLE_PROTO, encode(CTA_PROTO_NUM, [protocol])),
            ),
            nested(
                CTA_FILTER,
                encode(CTA_FILTER_ORIG_FLAGS, CTA_FILTER_F_PROTO_NUM.to_ne_bytes()),
            ),
        ];
        let read = |entry: &[u8]| {
            let entry = entry.get(self.header.len()..).unwrap_or_default();
            let path = [CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_PROTO_NUM];
            if attribute(entry, &path) == Some(&[protocol]) {
                each(entry);
            }
        };
        let (kind, request) = (IPCTNL_MSG_CT_GET, request.concat());
        socket::request(&self.socket, kind, NLM_F_DUMP, &request, read)
    }

    /// Changes or deletes the entry with this original tuple, unless it has expired.
    fn change(&self, kind: u16, tuple: &[u8], attributes: &[u8]) -> io::Result<()> {
        let request = [&self.header[..], &nested(CTA_TUPLE_ORIG, tuple), attributes].concat();
        crate::files::optional(socket::request(&self.socket, kind, 0, &request, |_| ()))
    }
}

fn flow(entry: &[u8]) -> Option<Flow> {
    Some(Flow {
        destination: end(entry, CTA_TUPLE_ORIG, DESTINATION)?,
        server: end(entry, CTA_TUPLE_REPLY, SOURCE)?.ip(),
    })
}

/// The attributes that describe one end of a tuple.
#[derive(Clone, Copy)]
struct End {
    addresses: [u16; 2],
    port: u16,
}

const SOURCE: End = End {
    addresses: [CTA_IP_V4_SRC, CTA_IP_V6_SRC],
    port: CTA_PROTO_SRC_PORT,
};
const DESTINATION: End = End {
    addresses: [CTA_IP_V4_DST, CTA_IP_V6_DST],
    port: CTA_PROTO_DST_PORT,
};

fn end(entry: &[u8], tuple: u16, end: End) -> Option<SocketAddr> {
    let mut kinds = end.addresses.into_iter();
    let address = kinds.find_map(|kind| attribute(entry, &[tuple, CTA_TUPLE_IP, kind]))?;
    let port = attribute(entry, &[tuple, CTA_TUPLE_PROTO, end.port])?.first_chunk()?;
    Some((socket::address(address)?, u16::from_be_bytes(*port)).into())
}
