//! The TCP sockets of a container.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, Ipv6Addr},
};

use ipnet::Ipv4Net;

use super::namespace::inside;

/// The state of an open connection in the kernel's tables.
const ESTABLISHED: &str = "01";

/// A container in one network.
pub(crate) struct Server {
    pub(crate) namespace: File,
    pub(crate) address: Ipv4Addr,
    /// All subnets of the network.
    pub(crate) subnets: Vec<Ipv4Net>,
}

impl Server {
    /// Whether the container has an open connection with a peer in the network.
    pub(crate) fn has_clients(&self) -> io::Result<bool> {
        let is_member = |peer: &Ipv4Addr| self.subnets.iter().any(|subnet| subnet.contains(peer));
        inside(&self.namespace, || {
            // A kernel without IPv6 has no second table.
            let tables = ["tcp", "tcp6"]
                .map(|name| fs::read_to_string(format!("/proc/thread-self/net/{name}")));
            let mut peers = tables.iter().flatten().flat_map(|table| peers(table));
            Ok(peers.any(|peer| peer != self.address && is_member(&peer)))
        })
    }
}

/// Returns the IPv4 addresses at the other ends of the open connections.
fn peers(table: &str) -> impl Iterator<Item = Ipv4Addr> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(2);
        let (peer, state) = (fields.next()?.split(':').next()?, fields.next()?);
        // The kernel prints each 32 bits of an address as a number in the byte order of the CPU.
        let words = peer
            .as_bytes()
            .chunks(8)
            .map(|word| u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok());
        let bytes = words
            .map(|word| word.map(u32::to_ne_bytes))
            .collect::<Option<Vec<_>>>()?
            .concat();
        let address = match <[u8; 4]>::try_from(&*bytes) {
            Ok(octets) => Ipv4Addr::from(octets),
            Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_ipv4_mapped()?,
        };
        (state == ESTABLISHED).then_some(address)
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn an_open_connection_shows_its_peer() {
        let server = Ipv4Addr::new(127, 74, 0, 9);
        let has_peer =
            || peers(&fs::read_to_string("/proc/net/tcp").unwrap()).any(|peer| peer == server);
        let listener = TcpListener::bind((server, 0)).unwrap();
        assert!(!has_peer());
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(has_peer());

        let word = |octets| format!("{:08X}", u32::from_ne_bytes(octets));
        let mapped = format!(
            "0: a:1 {:016}{}{}:1F40",
            0,
            word([0, 0, 255, 255]),
            word(server.octets())
        );
        assert_eq!(
            Vec::from_iter(peers(&format!("{mapped} 01\n{mapped} 06"))),
            [server]
        );
    }
}
