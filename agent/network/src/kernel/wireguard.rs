//! Requests to the kernel that configure a WireGuard device. The numbers are those of `linux/wireguard.h`.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
};

use libc::NETLINK_GENERIC;
use netlink_packet_core::{NLM_F_DUMP, NlasIterator};
use netlink_sys::Socket;
use rustix::net::AddressFamily;

use super::socket::{self, attribute, encode, nested};

/// The family of generic netlink that tells the numbers of the others.
const CONTROLLER: u16 = 0x10;
/// The headers of requests: a command and a version.
const GET_FAMILY: [u8; 4] = [3, 1, 0, 0];
const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const SET_DEVICE: [u8; 4] = [1, 1, 0, 0];

const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
const DEVICE_INDEX: u16 = 1;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_ADDRESSES: u16 = 9;
const ADDRESS_FAMILY: u16 = 1;
const ADDRESS_IP: u16 = 2;
const ADDRESS_PREFIX: u16 = 3;
const REMOVE_PEER: u32 = 1;

/// A private or public key.
pub(crate) type Key = [u8; 32];

/// A device in the network namespace in which it was opened.
pub(crate) struct WireGuard {
    socket: Socket,
    family: u16,
    index: u32,
}

impl WireGuard {
    pub(crate) fn open(index: u32) -> io::Result<Self> {
        let (socket, mut family) = (socket::open(NETLINK_GENERIC)?, None);
        let request = [GET_FAMILY.into(), encode(FAMILY_NAME, b"wireguard\0")].concat();
        socket::request(&socket, CONTROLLER, 0, &request, |answer| {
            family = value(answer, FAMILY_ID).and_then(|it| it.try_into().ok());
        })?;
        let family = u16::from_ne_bytes(family.ok_or(io::ErrorKind::Unsupported)?);
        Ok(Self {
            socket,
            family,
            index,
        })
    }

    fn request(
        &self,
        header: [u8; 4],
        flags: u16,
        fields: &[u8],
        each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let request = [
            &header,
            &*encode(DEVICE_INDEX, self.index.to_ne_bytes()),
            fields,
        ]
        .concat();
        socket::request(&self.socket, self.family, flags, &request, each)
    }

    /// Sets the private key and the UDP port. The same values again do not disturb any session.
    pub(crate) fn configure(&self, key: &Key, port: u16) -> io::Result<()> {
        let fields = [
            encode(DEVICE_PRIVATE_KEY, key),
            encode(DEVICE_PORT, port.to_ne_bytes()),
        ];
        self.request(SET_DEVICE, 0, &fields.concat(), |_| ())
    }

    /// Returns the public key of the device, and those of its peers.
    pub(crate) fn keys(&self) -> io::Result<(Option<Key>, BTreeSet<Key>)> {
        let (mut own, mut peers) = (None, BTreeSet::new());
        let key = |bytes: Option<&[u8]>| Key::try_from(bytes?).ok();
        self.request(GET_DEVICE, NLM_F_DUMP, &[], |answer| {
            own = own.or(key(value(answer, DEVICE_PUBLIC_KEY)));
            let listed = NlasIterator::new(value(answer, DEVICE_PEERS).unwrap_or_default());
            peers.extend(
                listed
                    .into_iter()
                    .flatten()
                    .filter_map(|it| key(attribute(it.value(), &[PEER_KEY]))),
            );
        })?;
        Ok((own, peers))
    }

    /// Adds or changes a peer, and gives it one more address inside the tunnel. Another peer that has it loses it.
    pub(crate) fn add_peer(
        &self,
        key: &Key,
        endpoint: SocketAddr,
        address: Ipv4Addr,
    ) -> io::Result<()> {
        let family = |it: AddressFamily| it.as_raw().to_ne_bytes();
        let port = endpoint.port().to_be_bytes();
        // These are the layouts of `sockaddr_in` and `sockaddr_in6`.
        let endpoint = match endpoint {
            SocketAddr::V4(it) => [
                &family(AddressFamily::INET)[..],
                &port,
                &it.ip().octets(),
                &[0; 8],
            ]
            .concat(),
            SocketAddr::V6(it) => [
                &family(AddressFamily::INET6)[..],
                &port,
                &[0; 4],
                &it.ip().octets(),
                &[0; 4],
            ]
            .concat(),
        };
        let address = [
            encode(ADDRESS_FAMILY, family(AddressFamily::INET)),
            encode(ADDRESS_IP, address.octets()),
            encode(ADDRESS_PREFIX, [32]),
        ];
        self.set_peer(
            key,
            &[
                encode(PEER_ENDPOINT, &endpoint),
                list(PEER_ADDRESSES, &address.concat()),
            ]
            .concat(),
        )
    }

    pub(crate) fn remove_peer(&self, key: &Key) -> io::Result<()> {
        self.set_peer(key, &encode(PEER_FLAGS, REMOVE_PEER.to_ne_bytes()))
    }

    fn set_peer(&self, key: &Key, fields: &[u8]) -> io::Result<()> {
        let peer = [&encode(PEER_KEY, key), fields].concat();
        self.request(SET_DEVICE, 0, &list(DEVICE_PEERS, &peer), |_| ())
    }
}

/// Returns an attribute of an answer.
fn value(answer: &[u8], kind: u16) -> Option<&[u8]> {
    attribute(answer.get(GET_DEVICE.len()..)?, &[kind])
}

/// Encodes a list with one item.
fn list(kind: u16, item: &[u8]) -> Vec<u8> {
    nested(kind, nested(0, item))
}
