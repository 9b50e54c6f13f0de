//! Netlink requests and their answers, for any protocol.

use std::io;

use netlink_packet_core::{NLM_F_ACK, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer};
use netlink_sys::{Socket, SocketAddr};

const HEADER: usize = 16;

pub(super) fn open(protocol: isize) -> io::Result<Socket> {
    let mut socket = Socket::new(protocol)?;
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
    let mut bytes = [&[0; HEADER], payload].concat();
    let length = bytes.len().try_into().map_err(io::Error::other)?;
    let mut header = NetlinkBuffer::new(&mut bytes);
    header.set_length(length);
    header.set_message_type(kind);
    header.set_flags(NLM_F_REQUEST | NLM_F_ACK | flags);
    socket.send(&bytes, 0)?;
    loop {
        let (answers, _) = socket.recv_from_full()?;
        let mut rest = &answers[..];
        while !rest.is_empty() {
            let answer = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?;
            if [NLMSG_DONE, NLMSG_ERROR].contains(&answer.message_type()) {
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
        let mut all = netlink_packet_core::NlasIterator::new(bytes).map_while(Result::ok);
        let found = all.find(|it| it.kind() == *kind)?;
        let length = found.length().into();
        found.into_inner().get(4..length)
    })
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
