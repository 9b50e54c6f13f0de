//! Encoding and decoding the messages of the consensus library.
//!
//! An old protobuf library generates these messages. Only this file uses it. All other code passes
//! them as bytes, or as the plain structs that this file re-exports.
//!
//! Messages and stored entries have the format of etcd's `raftpb`. The consensus library has the
//! same field numbers, with two exceptions: membership changes (see [`change`]), and some fields of
//! its own, which are neither sent nor accepted.

mod change;
pub(crate) mod own_snapshot;

use std::io::{self, Write};

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use protobuf::{CodedInputStream, Message as _};
use raft::eraftpb as library;
use skep_proto::{unknown_field, v1};
use skep_store::Image;

pub(crate) use change::{decode_change, encode_change, for_library};
pub(crate) use raft::eraftpb::{
    ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata,
};

use self::own_snapshot::OwnSnapshot;
use crate::Error;

/// Serialises a message of the consensus library.
pub(crate) fn encode<M: protobuf::Message>(message: &M) -> Result<Vec<u8>, Error> {
    message
        .write_to_bytes()
        .map_err(|error| Error::malformed("raft message", error))
}

/// Parses a message of the consensus library. Byte fields share `bytes`.
pub(crate) fn decode<M: protobuf::Message>(bytes: &Bytes) -> Result<M, Error> {
    let mut message = M::new();
    message
        .merge_from(&mut CodedInputStream::from_carllerche_bytes(bytes))
        .map_err(|error| Error::malformed("raft message", error))?;
    Ok(message)
}

/// Returns the size of the serialised message in bytes.
pub(crate) fn size(message: &Message) -> usize {
    message.compute_size() as usize
}

/// A message from a peer. Its snapshot, if any, is already decoded. Decoding takes long, so the
/// receiving task does it and not the thread of the replica.
#[derive(Debug)]
pub struct Incoming {
    pub(crate) message: Message,
    pub(crate) snapshot: Option<Result<Content, Error>>,
}

impl Incoming {
    /// Checks a decoded message and decodes its snapshot.
    pub(crate) fn new(mut message: Message) -> Result<Self, Error> {
        drop_foreign_fields(&mut message);
        let snapshot = match message.msg_type {
            MessageType::MsgSnapshot => match decode_snapshot(message.get_snapshot()) {
                // The replica decides later whether it needs this snapshot. Only then is a newer
                // format an error.
                Err(error) if !error.is_newer() => return Err(error),
                decoded => Some(decoded),
            },
            _ => None,
        };
        Ok(Self { message, snapshot })
    }
}

/// Clears the fields that exist in the consensus library but not in `raftpb.Message`. Field 13 has
/// another meaning there. The library works without these fields.
pub(crate) fn drop_foreign_fields(message: &mut Message) {
    message.request_snapshot = 0;
    message.deprecated_priority = 0;
    message.commit_term = 0;
    message.priority = 0;
}

/// The decoded content of a snapshot.
#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) membership: v1::ClusterSnapshot,
    pub(crate) store: Image,
}

/// The field number of the store in [`WireSnapshot`].
const STORE: u32 = 3;

/// SwarmKit's `Snapshot`, with the store as bytes. The store encodes and decodes these itself.
#[derive(Clone, PartialEq, prost::Message)]
struct WireSnapshot {
    #[prost(enumeration = "v1::snapshot::Version", tag = "1")]
    version: i32,
    #[prost(message, optional, tag = "2")]
    membership: Option<v1::ClusterSnapshot>,
    /// A serialised `StoreSnapshot`. Its field number is [`STORE`], and it must be the last field.
    #[prost(bytes = "bytes", optional, tag = "3")]
    store: Option<Bytes>,
}

/// Encodes the first part of a snapshot's data: the members, and the header of the store field. A
/// serialised `StoreSnapshot` of `store_bytes` bytes must follow.
pub(crate) fn encode_front(membership: v1::ClusterSnapshot, store_bytes: usize) -> Bytes {
    let content = WireSnapshot {
        version: v1::snapshot::Version::V0.into(),
        membership: Some(membership),
        store: None,
    };
    let mut front = prost::Message::encode_to_vec(&content);
    encode_key(STORE, WireType::LengthDelimited, &mut front);
    encode_varint(store_bytes as u64, &mut front);
    front.into()
}

/// Decodes the data of a snapshot.
pub(crate) fn decode_snapshot(snapshot: &Snapshot) -> Result<Content, Error> {
    let malformed = |error| Error::malformed("snapshot", error);
    let content: WireSnapshot = prost::Message::decode(snapshot.data.clone()).map_err(malformed)?;
    let newer = |what| skep_store::Error::Newer {
        place: format!("snapshot {}", snapshot.get_metadata().index),
        what,
    };
    if content.version != i32::from(v1::snapshot::Version::V0) {
        return Err(newer(format!("version {}", content.version)).into());
    }
    // A snapshot without unknown fields encodes to the same length again.
    if prost::Message::encoded_len(&content) != snapshot.data.len()
        && let Some(field) = unknown_field("Snapshot", &snapshot.data)
    {
        return Err(newer(field).into());
    }
    Ok(Content {
        membership: content.membership.unwrap_or_default(),
        store: Image::decode(&content.store.unwrap_or_default())?,
    })
}

/// The size in bytes of the pieces in which a snapshot is sent. gRPC allows 4 MiB. Smaller pieces
/// show earlier that the transfer makes progress, which matters on a slow link.
const PIECE_BYTES: usize = 256 * 1024;

/// Splits a message with a snapshot into pieces and passes them to `take`. Each piece is the same
/// message with another part of the snapshot's data.
pub(crate) fn cut(
    message: Message,
    snapshot: &OwnSnapshot,
    take: impl FnMut(Bytes) -> io::Result<()>,
) -> io::Result<()> {
    let mut pieces = Pieces {
        message,
        data: Vec::with_capacity(PIECE_BYTES),
        take,
    };
    snapshot.write_to(&mut pieces)?;
    pieces.pass_on()
}

/// Splits the written data into pieces.
struct Pieces<F> {
    message: Message,
    data: Vec<u8>,
    take: F,
}

impl<F: FnMut(Bytes) -> io::Result<()>> Pieces<F> {
    fn pass_on(&mut self) -> io::Result<()> {
        self.message.mut_snapshot().data = self.data.split_off(0).into();
        let piece = encode(&self.message).map_err(io::Error::other)?;
        (self.take)(piece.into())
    }
}

impl<F: FnMut(Bytes) -> io::Result<()>> Write for Pieces<F> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.data.len() == PIECE_BYTES {
            self.pass_on()?;
        }
        let taken = data.len().min(PIECE_BYTES - self.data.len());
        self.data.extend_from_slice(&data[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Merges two consecutive append messages of the same term into one. The receiver acknowledges both
/// with one answer.
///
/// # Errors
/// Returns `next` if the messages cannot be merged.
pub(crate) fn merge(message: &mut Message, mut next: Message) -> Result<(), Box<Message>> {
    let end = message.index + message.entries.len() as u64;
    let append = MessageType::MsgAppend;
    if message.msg_type != append
        || next.msg_type != append
        || message.term != next.term
        || message.to != next.to
        || next.index != end
    {
        return Err(Box::new(next));
    }
    message.commit = message.commit.max(next.commit);
    for entry in next.take_entries() {
        message.entries.push(entry);
    }
    Ok(())
}

#[cfg(test)]
mod wire_form;

#[cfg(test)]
mod tests {
    use super::*;

    fn append(index: u64, entries: u64, commit: u64) -> Message {
        let mut message = Message {
            msg_type: MessageType::MsgAppend,
            to: 2,
            from: 1,
            term: 3,
            log_term: 3,
            index,
            commit,
            ..Message::default()
        };
        for i in 1..=entries {
            message.entries.push(Entry {
                index: index + i,
                term: 3,
                ..Entry::default()
            });
        }
        message
    }

    #[test]
    fn a_message_survives_the_trip() {
        let message = append(7, 3, 5);
        let bytes = Bytes::from(encode(&message).unwrap());
        assert_eq!(decode::<Message>(&bytes).unwrap(), message);
    }

    #[test]
    fn garbage_is_an_error() {
        assert!(decode::<Message>(&Bytes::from_static(&[0xff, 0xff, 0xff])).is_err());
    }

    #[test]
    fn a_snapshot_has_the_bytes_of_the_message() {
        let node = v1::Node {
            id: "node".to_owned(),
            ..Default::default()
        };
        let member = v1::RaftMember {
            raft_id: 7,
            ..Default::default()
        };
        for nodes in [vec![], vec![node]] {
            let message = v1::Snapshot {
                version: v1::snapshot::Version::V0.into(),
                membership: Some(v1::ClusterSnapshot {
                    members: vec![member.clone()],
                    removed: vec![3],
                }),
                store: Some(v1::StoreSnapshot {
                    nodes,
                    ..Default::default()
                }),
            };
            let store = prost::Message::encode_to_vec(message.store());
            let front = encode_front(message.membership().clone(), store.len());
            let data = Bytes::from([&front[..], &store].concat());
            assert_eq!(data, prost::Message::encode_to_vec(&message));
            let snapshot = Snapshot {
                data,
                ..Snapshot::default()
            };
            let content = decode_snapshot(&snapshot).unwrap();
            assert_eq!(&content.membership, message.membership());
            let store = skep_store::Store::new(skep_proto::Timestamp::default);
            store.restore(1, content.store);
            assert_eq!(&store.snapshot().to_wire(), message.store());
        }
    }

    #[test]
    fn a_large_snapshot_is_cut_into_pieces() {
        let mut message = append(7, 0, 5);
        message.msg_type = MessageType::MsgSnapshot;
        let data: Vec<u8> = (0..2 * PIECE_BYTES + 5).map(|i| (i % 251) as u8).collect();
        let mut snapshot = Snapshot {
            data: data.clone().into(),
            ..Snapshot::default()
        };
        snapshot.mut_metadata().index = 9;
        let own = OwnSnapshot::from(snapshot);
        message.set_snapshot(own.without_data());
        let mut parts: Vec<Message> = Vec::new();
        cut(message.clone(), &own, |piece| {
            parts.push(decode(&piece).unwrap());
            Ok(())
        })
        .unwrap();
        assert_eq!(parts.len(), 3);
        assert!(
            parts
                .iter()
                .all(|p| p.get_snapshot().get_metadata().index == 9)
        );
        let whole: Vec<u8> = parts
            .iter()
            .flat_map(|part| part.get_snapshot().data.to_vec())
            .collect();
        assert!(whole == data);
        // After an error, `take` is not called again.
        let mut asked = 0;
        let refused = cut(message, &own, |_| {
            asked += 1;
            Err(io::ErrorKind::BrokenPipe.into())
        });
        assert_eq!((refused.is_err(), asked), (true, 1));
    }

    #[test]
    fn consecutive_appends_become_one() {
        let mut first = append(7, 2, 5);
        merge(&mut first, append(9, 3, 8)).unwrap();
        assert_eq!(first, append(7, 5, 8));
        merge(&mut first, append(12, 0, 10)).unwrap();
        assert_eq!(first, append(7, 5, 10));
    }

    #[test]
    fn appends_with_a_gap_or_of_another_term_stay_apart() {
        let mut first = append(7, 2, 5);
        let gap = append(10, 1, 5);
        assert_eq!(*merge(&mut first, gap.clone()).unwrap_err(), gap);
        let mut later = append(9, 1, 5);
        later.term = 4;
        assert!(merge(&mut first, later).is_err());
        let heartbeat = Message {
            msg_type: MessageType::MsgHeartbeat,
            ..append(9, 0, 5)
        };
        assert!(merge(&mut first, heartbeat).is_err());
        assert_eq!(first, append(7, 2, 5));
    }
}
