//! Questions about rules and tracked connections, which are too frequent to start a program for each.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use netlink_packet_core::{DefaultNla, Emitable as _, NLA_F_NESTED, NLM_F_DUMP};
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::socket::{self, attribute};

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

fn encode(kind: u16, value: impl Into<Vec<u8>>) -> Vec<u8> {
    let attribute = DefaultNla::new(kind, value.into());
    let mut bytes = vec![0; attribute.buffer_len()];
    attribute.emit(&mut bytes);
    bytes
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
    let nested = |kind, value: Vec<u8>| encode(kind | NLA_F_NESTED, value);
    let header = vec![family as u8, 0, 0, 0];
    // Kernels before 5.8 ignore the filter.
    let request = [
        header.clone(),
        nested(
            CTA_TUPLE_ORIG,
            nested(CTA_TUPLE_PROTO, encode(CTA_PROTO_NUM, [IPPROTO_UDP])),
        ),
        nested(
            CTA_FILTER,
            encode(CTA_FILTER_ORIG_FLAGS, CTA_FILTER_F_PROTO_NUM.to_ne_bytes()),
        ),
    ];
    let socket = socket::open(NETLINK_NETFILTER)?;
    let mut stale = Vec::new();
    socket::request(
        &socket,
        IPCTNL_MSG_CT_GET,
        NLM_F_DUMP,
        &request.concat(),
        |entry| {
            let entry = entry.get(header.len()..).unwrap_or_default();
            if flow(entry).is_some_and(|flow| is_stale(&flow)) {
                stale.extend(attribute(entry, &[CTA_TUPLE_ORIG]).map(Vec::from));
            }
        },
    )?;
    for tuple in stale {
        let request = [header.clone(), nested(CTA_TUPLE_ORIG, tuple)].concat();
        crate::files::optional(socket::request(
            &socket,
            IPCTNL_MSG_CT_DELETE,
            0,
            &request,
            |_| (),
        ))?;
    }
    Ok(())
}

fn flow(entry: &[u8]) -> Option<Flow> {
    let protocol = attribute(entry, &[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO])?;
    if attribute(protocol, &[CTA_PROTO_NUM])? != [IPPROTO_UDP] {
        return None;
    }
    let port = u16::from_be_bytes(*attribute(protocol, &[CTA_PROTO_DST_PORT])?.first_chunk()?);
    let address = |tuple, kinds: [u16; 2]| {
        let found = kinds
            .iter()
            .find_map(|kind| attribute(entry, &[tuple, CTA_TUPLE_IP, *kind]));
        socket::address(found?)
    };
    Some(Flow {
        destination: (
            address(CTA_TUPLE_ORIG, [CTA_IP_V4_DST, CTA_IP_V6_DST])?,
            port,
        )
            .into(),
        server: address(CTA_TUPLE_REPLY, [CTA_IP_V4_SRC, CTA_IP_V6_SRC])?,
    })
}
