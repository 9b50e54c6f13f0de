//! Netlink requests and their answers, for any protocol.

use std::io;

use libc::{NLMSG_DONE, NLMSG_ERROR};
use netlink_packet_core::{
    DefaultMessage, Emitable as _, NLA_F_NESTED, NLM_F_ACK, NLM_F_REQUEST, NetlinkBuffer,
    NetlinkMessage, NlasIterator,
};
use netlink_sys::{Socket, SocketAddr};

pub(super) fn open(protocol: i32) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// Sends a request, and passes the payload of each answer to `each`.
pub(super) fn request(
    socket: &Socket,
    kind: u16,
    flags: u16,
    payload: &[u8],
    mut each: impl FnMut(&[u8]),
) -> io::Result<()> {
    let mut message = NetlinkMessage::from(DefaultMessage::new(kind, payload.to_vec()));
    message.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut bytes = Vec::new();
    message.emit(&mut bytes).map_err(io::Error::other)?;
    socket.send(&bytes, 0)?;
    loop {
        let (answers, _) = socket.recv_from_full()?;
        let mut rest = &answers[..];
        while !rest.is_empty() {
            let answer = NetlinkBuffer::new(rest).map_err(io::Error::other)?;
            if [NLMSG_DONE, NLMSG_ERROR].contains(&answer.message_type().into()) {
                return match answer
                    .payload()
                    .first_chunk()
                    .copied()
                    .map(i32::from_ne_bytes)
                {
                    Some(code @ ..0) => Err(io::Error::from_raw_os_error(-code)),
                    _ => Ok(()),
                };
            }
            each(answer.payload());
            let next = (answer.length() as usize).next_multiple_of(4);
            rest = rest.get(next..).unwrap_or_default();
        }
    }
}

/// Returns the value of a nested attribute.
///
/// Answers are not decoded as a whole, because that fails on attributes of kernels that are newer than the library.
pub(super) fn attribute<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |bytes, kind| {
        let mut all = NlasIterator::new(bytes).ok()?;
        Some(all.find(|it| it.kind_bare() == *kind)?.value())
    })
}

/// Encodes an attribute. The values of requests are far below the limit of 64 KiB.
pub(super) fn encode(kind: u16, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    let length = 4 + value.len();
    let mut bytes = [&(length as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// Encodes an attribute that contains other attributes.
pub(super) fn nested(kind: u16, attributes: impl AsRef<[u8]>) -> Vec<u8> {
    encode(kind | NLA_F_NESTED, attributes)
}

/// Reads an IPv4 or IPv6 address.
pub(super) fn address(bytes: &[u8]) -> Option<std::net::IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(Into::into);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into))
        .ok()
}

/// Reads a number at an offset.
pub(super) fn number(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
}
