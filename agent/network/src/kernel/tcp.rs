//! The TCP sockets of a container.

use std::{
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::Ipv4Net;

use super::{namespace::inside, socket_table};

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
            Ok(socket_table::peers()?.any(|peer| match peer {
                IpAddr::V4(peer) => peer != self.address && is_member(&peer),
                IpAddr::V6(_) => false,
            }))
        })
    }
}
