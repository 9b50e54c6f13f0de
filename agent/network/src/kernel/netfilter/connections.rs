//! Ends the tracked TCP connections whose server cannot do that any more.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};

use super::{
    CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, DESTINATION, Family, IPCTNL_MSG_CT_DELETE, SOURCE, Tracker,
    attribute, encode, end,
};

// The names are those of the kernel's headers.
const IPCTNL_MSG_CT_NEW: u16 = 1 << 8;
const CTA_PROTOINFO: u16 = 4;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_MARK: u16 = 8;
const TCP_CONNTRACK_SYN_SENT: u8 = 1;
const TCP_CONNTRACK_ESTABLISHED: u8 = 3;
const IPPROTO_TCP: u8 = 6;

/// A tracked connection, with the addresses that its server sees.
struct Connection {
    original_tuple: Vec<u8>,
    server: SocketAddr,
    client: SocketAddr,
}

/// Forgets the attempts to connect to some servers. When a client repeats its SYN, the present rules choose again.
pub(crate) fn retry(family: Family, is_silent: impl Fn(IpAddr) -> bool) -> io::Result<()> {
    let tracker = Tracker::open(family)?;
    for attempt in find(&tracker, TCP_CONNTRACK_SYN_SENT, is_silent)? {
        tracker.change(IPCTNL_MSG_CT_DELETE, &attempt.original_tuple, &[])?;
    }
    Ok(())
}

/// Resets the open connections to some servers. A rule must answer each packet of a connection with `mark` by a reset.
///
/// A client accepts a reset only with the sequence number that it expects, and a waiting client sends no packet that
/// shows this number. So each client gets an unexpected segment, which it must answer (RFC 5961, section 4.2).
pub(crate) fn reset(family: Family, mark: u32, is_gone: impl Fn(IpAddr) -> bool) -> io::Result<()> {
    let tracker = Tracker::open(family)?;
    // A server that has closed its half may have sent data that the client has not read. A reset would discard it.
    let open = find(&tracker, TCP_CONNTRACK_ESTABLISHED, is_gone)?;
    let domain = match open.first() {
        Some(first) if first.client.is_ipv4() => AddressFamily::INET,
        Some(_) => AddressFamily::INET6,
        None => return Ok(()),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let raw = socket_with(domain, SocketType::RAW, flags, Some(ipproto::RAW))?;
    let mark = encode(CTA_MARK, mark.to_be_bytes());
    for connection in open {
        tracker.change(IPCTNL_MSG_CT_NEW, &connection.original_tuple, &mark)?;
        let to = SocketAddr::new(connection.client.ip(), 0);
        // A client that misses this packet gets its reset when it sends the next one.
        let packet = syn_ack(connection.server, connection.client);
        let _ = sendto(&raw, &packet, SendFlags::empty(), &to);
    }
    Ok(())
}

fn find(
    tracker: &Tracker,
    state: u8,
    is_server: impl Fn(IpAddr) -> bool,
) -> io::Result<Vec<Connection>> {
    let read = |entry: &[u8]| {
        let path = [CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE];
        (attribute(entry, &path)? == [state]).then_some(())?;
        Some(Connection {
            server: end(entry, CTA_TUPLE_REPLY, SOURCE).filter(|server| is_server(server.ip()))?,
            client: end(entry, CTA_TUPLE_REPLY, DESTINATION)?,
            original_tuple: attribute(entry, &[CTA_TUPLE_ORIG])?.into(),
        })
    };
    let mut found = Vec::new();
    tracker.list(IPPROTO_TCP, |entry| found.extend(read(entry)))?;
    Ok(found)
}

/// Returns an IP packet with a SYN-ACK. Unlike other segments, it passes connection tracking with any sequence number.
fn syn_ack(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    const LENGTH: u8 = 20;
    const HOPS: u8 = 64;
    const SYN_ACK: u8 = 0x12;
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let addresses = [octets(from), octets(to)].concat();
    let mut segment = [0; LENGTH as usize];
    segment[..2].copy_from_slice(&from.port().to_be_bytes());
    segment[2..4].copy_from_slice(&to.port().to_be_bytes());
    segment[12..14].copy_from_slice(&[(LENGTH / 4) << 4, SYN_ACK]);
    let sum = checksum(&[&addresses[..], &[0, IPPROTO_TCP, 0, LENGTH], &segment].concat());
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    // The kernel fills in the length and the checksum of an IPv4 header.
    let header: &[u8] = match from {
        SocketAddr::V4(_) => &[0x45, 0, 0, 0, 0, 0, 0, 0, HOPS, IPPROTO_TCP, 0, 0],
        SocketAddr::V6(_) => &[0x60, 0, 0, 0, 0, LENGTH, IPPROTO_TCP, HOPS],
    };
    [header, &addresses, &segment].concat()
}

/// Returns the Internet checksum (RFC 1071) of an even number of bytes that are not all zero.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter();
    let sum: u32 = words.map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    !(((sum - 1) % 0xffff + 1) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_example_in_the_rfc() {
        assert_eq!(
            checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]),
            !0xddf2
        );
    }
}
