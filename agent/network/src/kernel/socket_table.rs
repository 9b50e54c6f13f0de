//! The kernel's tables of TCP and UDP sockets. They are read line by line, because a server can have very many connections.

use std::{
    fmt::Display,
    fs::File,
    io::{self, BufRead as _, BufReader, ErrorKind},
    net::{IpAddr, SocketAddr},
};

use crate::bridge::Protocol;

/// The calling thread in `/proc`.
const OWN: &str = "thread-self";
/// The state of an open connection.
const ESTABLISHED: &str = "01";

struct Entry {
    local: SocketAddr,
    peer: SocketAddr,
    is_established: bool,
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_whitespace().skip(1);
        Some(Self {
            local: parse_address(fields.next()?)?,
            peer: parse_address(fields.next()?)?,
            is_established: fields.next()? == ESTABLISHED,
        })
    }

    fn is_listener(&self) -> bool {
        self.peer.port() == 0
    }
}

fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    // The kernel prints each 32 bits of an address as a number in the byte order of the CPU.
    let mut bytes = Vec::new();
    for word in ip.as_bytes().chunks(8) {
        let word = u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&*bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}

/// Opens the tables of a protocol for IPv4 and IPv6. A kernel without IPv6 has no second table. `process` is a name in `/proc`.
fn open<P: Display>(
    process: P,
    protocol: Protocol,
) -> io::Result<impl Iterator<Item = impl Iterator<Item = Entry>>> {
    let path = format!("/proc/{process}/net/{protocol}");
    let mut files = vec![File::open(&path)?];
    match File::open(format!("{path}6")) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        file => files.push(file?),
    }
    Ok(files.into_iter().map(|file| {
        let lines = BufReader::new(file).lines().map_while(Result::ok);
        lines.filter_map(|line| Entry::parse(&line))
    }))
}

/// Returns the addresses on which programs listen in the network namespace of the calling thread. Blocks.
///
/// # Errors
/// Fails if `/proc` cannot be read.
pub fn listeners(protocol: Protocol) -> io::Result<impl Iterator<Item = SocketAddr>> {
    listeners_of(OWN, protocol)
}

/// Like [`listeners`], in the network namespace of the process with this ID.
///
/// # Errors
/// Fails if the process has ended.
pub fn listeners_of<P: Display>(
    process: P,
    protocol: Protocol,
) -> io::Result<impl Iterator<Item = SocketAddr>> {
    // The kernel lists the listening TCP sockets first.
    let is_needed = move |entry: &Entry| entry.is_listener() || protocol != Protocol::Tcp;
    let entries = open(process, protocol)?.flat_map(move |table| table.take_while(is_needed));
    Ok(entries.filter(Entry::is_listener).map(|entry| entry.local))
}

/// Returns the addresses at the other ends of the open TCP connections.
pub(super) fn peers() -> io::Result<impl Iterator<Item = IpAddr>> {
    let entries = open(OWN, Protocol::Tcp)?.flatten();
    Ok(entries.filter_map(|entry| entry.is_established.then_some(entry.peer.ip())))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn an_open_connection_shows_its_peer_and_is_no_listener() {
        let server = Ipv4Addr::new(127, 74, 0, 9);
        let has_peer = || peers().unwrap().any(|peer| peer == server);
        let listener = TcpListener::bind((server, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        assert!(!has_peer());
        let _client = TcpStream::connect(address).unwrap();
        assert!(has_peer());
        let found = listeners(Protocol::Tcp).unwrap();
        assert_eq!(
            Vec::from_iter(found.filter(|socket| socket.ip() == server)),
            [address]
        );
    }

    #[test]
    fn a_udp_socket_listens_until_it_has_a_peer() {
        let socket = UdpSocket::bind("127.74.0.10:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listens = || {
            listeners(Protocol::Udp)
                .unwrap()
                .any(|found| found == address)
        };
        assert!(listens());
        socket.connect(address).unwrap();
        assert!(!listens());
    }

    #[test]
    fn the_table_for_ipv6_has_mapped_addresses() {
        let word = |octets| format!("{:08X}", u32::from_ne_bytes(octets));
        let (prefix, ip) = (word([0, 0, 255, 255]), word([192, 0, 2, 9]));
        let line = format!("0: {:032}:1F40 {:016}{prefix}{ip}:0050", 0, 0);
        let entry = Entry::parse(&format!("{line} 01")).unwrap();
        assert_eq!(entry.local.to_string(), "[::]:8000");
        assert_eq!(entry.peer.to_string(), "192.0.2.9:80");
        assert!(entry.is_established);
        assert!(!Entry::parse(&format!("{line} 06")).unwrap().is_established);
    }
}
