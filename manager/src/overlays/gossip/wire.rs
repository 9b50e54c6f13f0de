//! The messages of the engines' gossip: memberlist in MessagePack, and within it NetworkDB in protobuf.

use std::net::{IpAddr, SocketAddr};

use prost::Message as _;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rmpv::Value;
use skep_proto::v1::{EncryptionKey, PortConfig};

/// The size of the largest message in bytes, also after decompression. Engines have the same limit.
pub(super) const MAX_BYTES: usize = 20 << 20;
/// How deep messages can be wrapped. Engines use three levels.
const MAX_DEPTH: usize = 6;

/// The first byte of a memberlist message.
mod kind {
    pub const PING: u8 = 0;
    pub const ACK: u8 = 2;
    pub const SUSPECT: u8 = 3;
    pub const DEAD: u8 = 5;
    pub const PUSH_PULL: u8 = 6;
    pub const COMPOUND: u8 = 7;
    pub const USER: u8 = 8;
    pub const COMPRESSED: u8 = 9;
    pub const ENCRYPTED: u8 = 10;
    pub const CHECKSUM: u8 = 12;
}

/// The type of an [`Envelope`].
mod content {
    pub const TABLE_EVENT: i32 = 2;
    pub const PUSH_PULL: i32 = 3;
    pub const BULK_SYNC: i32 = 4;
    pub const COMPOUND: i32 = 5;
}

/// The type of an [`Event`].
pub(super) const CREATE: i32 = 1;
pub(super) const UPDATE: i32 = 2;
pub(super) const DELETE: i32 = 3;

/// The version of the encryption without padding.
const ENCRYPTION: u8 = 1;
/// The lowest, highest and present version of memberlist, and then of NetworkDB.
const VERSIONS: [u8; 6] = [1, 5, 2, 0, 0, 0];

/// A message that concerns a passive member.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// Asks the member with this name for an answer with this number.
    Ping(String, u64),
    /// Says that this incarnation of the member with this name seems to have failed.
    Doubt(String, u64),
    /// Asks for the state of the member, or answers that question.
    PushPull,
    /// The tables of some networks.
    Sync(Sync),
}

/// A bulk synchronisation of tables.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sync {
    pub time: u64,
    /// Whether the sender waits for the tables of the receiver.
    pub wants_answer: bool,
    pub networks: Vec<String>,
    pub events: Vec<Event>,
}

/// The state of one entry of a table. The later Lamport time wins.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Event {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(uint64, tag = "2")]
    pub time: u64,
    #[prost(string, tag = "3")]
    pub owner: String,
    #[prost(string, tag = "4")]
    pub network_id: String,
    #[prost(string, tag = "5")]
    pub table: String,
    #[prost(string, tag = "6")]
    pub key: String,
    #[prost(bytes = "vec", tag = "7")]
    pub value: Vec<u8>,
    /// The seconds for which engines remember a deletion.
    #[prost(int32, tag = "8")]
    pub remembered: i32,
}

/// The table that tells the overlay driver where an address is.
pub(super) const PEERS: &str = "overlay_peer_table";

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct PeerRecord {
    /// With the length of its prefix.
    #[prost(string, tag = "1")]
    pub address: String,
    #[prost(string, tag = "2")]
    pub mac: String,
    #[prost(string, tag = "3")]
    pub node_address: String,
}

/// The table for names and load balancing.
pub(super) const ENDPOINTS: &str = "endpoint_table";

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct EndpointRecord {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub service_name: String,
    #[prost(string, tag = "3")]
    pub service_id: String,
    #[prost(string, tag = "4")]
    pub virtual_ip: String,
    #[prost(string, tag = "5")]
    pub address: String,
    #[prost(message, repeated, tag = "6")]
    pub ports: Vec<PortConfig>,
    #[prost(string, repeated, tag = "7")]
    pub service_aliases: Vec<String>,
    #[prost(string, repeated, tag = "8")]
    pub aliases: Vec<String>,
    #[prost(bool, tag = "9")]
    pub is_disabled: bool,
}

#[derive(prost::Message)]
struct Envelope {
    #[prost(int32, tag = "1")]
    content: i32,
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

#[derive(prost::Message)]
struct Compound {
    #[prost(message, repeated, tag = "1")]
    parts: Vec<Part>,
}

#[derive(prost::Message)]
struct Part {
    #[prost(bytes = "vec", tag = "1")]
    envelope: Vec<u8>,
}

#[derive(prost::Message)]
struct BulkSync {
    #[prost(uint64, tag = "1")]
    time: u64,
    #[prost(bool, tag = "2")]
    wants_answer: bool,
    #[prost(string, tag = "3")]
    sender: String,
    #[prost(string, repeated, tag = "4")]
    networks: Vec<String>,
    #[prost(bytes = "vec", tag = "5")]
    envelope: Vec<u8>,
}

#[derive(prost::Message)]
struct Memberships {
    #[prost(uint64, tag = "1")]
    time: u64,
    #[prost(message, repeated, tag = "2")]
    networks: Vec<Membership>,
    #[prost(string, tag = "3")]
    sender: String,
}

#[derive(prost::Message)]
struct Membership {
    #[prost(string, tag = "1")]
    network_id: String,
    #[prost(uint64, tag = "2")]
    time: u64,
    #[prost(string, tag = "3")]
    member: String,
}

/// The cluster's keys for gossip. The first one encrypts.
#[derive(Default)]
pub(super) struct Keys(Vec<LessSafeKey>);

impl Keys {
    pub fn new(all: &[EncryptionKey]) -> Self {
        let mut keys = Vec::from_iter(all.iter().filter(|it| it.subsystem == "networking:gossip"));
        keys.sort_by_key(|it| it.lamport_time);
        // The oldest key is about to go, and some engines may not have the newest one yet.
        let oldest = keys.len().min(1);
        keys.rotate_left(oldest);
        let keys = keys
            .iter()
            .filter_map(|it| UnboundKey::new(&AES_128_GCM, &it.key).ok());
        Self(keys.map(LessSafeKey::new).collect())
    }

    /// Encrypts a datagram, whose `header` is empty.
    pub fn seal(&self, header: &[u8], mut plain: Vec<u8>) -> Option<Vec<u8>> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let key = self.0.first()?;
        key.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(header),
            &mut plain,
        )
        .ok()?;
        Some([header, &[ENCRYPTION], &nonce, &plain].concat())
    }

    /// Encrypts a message for TCP, with its header.
    pub fn seal_frame(&self, plain: Vec<u8>) -> Option<Vec<u8>> {
        let length = u32::try_from(1 + NONCE_LEN + plain.len() + AES_128_GCM.tag_len()).ok()?;
        self.seal(
            &[&[kind::ENCRYPTED][..], &length.to_be_bytes()].concat(),
            plain,
        )
    }

    /// Decrypts the bytes that follow `header`.
    pub fn open(&self, header: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = sealed.strip_prefix(&[ENCRYPTION])?.split_first_chunk()?;
        self.0.iter().find_map(|key| {
            let mut bytes = sealed.to_vec();
            let plain = key.open_in_place(
                Nonce::assume_unique_for_key(*nonce),
                Aad::from(header),
                &mut bytes,
            );
            let length = plain.ok()?.len();
            bytes.truncate(length);
            Some(bytes)
        })
    }
}

/// Returns the number of bytes that follow the header of a message on TCP.
pub(super) fn frame_length([first, length @ ..]: [u8; 5]) -> Option<u32> {
    Some(u32::from_be_bytes(length))
        .filter(|it| first == kind::ENCRYPTED && *it as usize <= MAX_BYTES)
}

/// Returns the messages in a decrypted datagram or frame. Those that a passive member does not need are left out.
pub fn decode(bytes: &[u8]) -> Vec<Message> {
    let mut decoder = Decoder {
        found: Vec::new(),
        room: MAX_BYTES,
    };
    decoder.message(bytes, MAX_DEPTH);
    decoder.found
}

struct Decoder {
    found: Vec<Message>,
    /// The bytes that decompression may still produce.
    room: usize,
}

impl Decoder {
    fn message(&mut self, bytes: &[u8], depth: usize) -> Option<()> {
        let depth = depth.checked_sub(1)?;
        let (first, mut rest) = bytes.split_first()?;
        match *first {
            kind::CHECKSUM => self.message(rest.get(4..)?, depth)?,
            kind::COMPRESSED => {
                let inflated = self.inflate(read(&mut rest)?["Buf"].as_slice()?)?;
                self.message(&inflated, depth)?;
            }
            kind::COMPOUND => {
                let (count, rest) = rest.split_first()?;
                let (lengths, mut parts) = rest.split_at_checked(2 * usize::from(*count))?;
                for length in lengths.as_chunks().0 {
                    self.message(
                        parts.split_off(..usize::from(u16::from_be_bytes(*length)))?,
                        depth,
                    );
                }
            }
            kind::PING => {
                let ping = read(&mut rest)?;
                self.found.push(Message::Ping(
                    ping["Node"].as_str()?.to_owned(),
                    ping["SeqNo"].as_u64()?,
                ));
            }
            kind::SUSPECT | kind::DEAD => self.doubt(&read(&mut rest)?, "Node")?,
            kind::PUSH_PULL => {
                for _ in 0..read(&mut rest)?["Nodes"].as_u64()? {
                    let node = read(&mut rest)?;
                    if node["State"].as_u64()? != 0 {
                        self.doubt(&node, "Name")?;
                    }
                }
                self.found.push(Message::PushPull);
            }
            kind::USER => {
                // A datagram has no such header. Its single events are not needed.
                read(&mut rest)?["UserMsgLen"].as_u64()?;
                let sync: BulkSync = unwrap(content::BULK_SYNC, rest)?;
                let parts = unwrap::<Compound>(content::COMPOUND, &sync.envelope)?.parts;
                self.found.push(Message::Sync(Sync {
                    time: sync.time,
                    wants_answer: sync.wants_answer,
                    networks: sync.networks,
                    events: parts
                        .iter()
                        .filter_map(|it| unwrap(content::TABLE_EVENT, &it.envelope))
                        .collect(),
                }));
            }
            _ => {}
        }
        Some(())
    }

    fn doubt(&mut self, map: &Value, name: &str) -> Option<()> {
        self.found.push(Message::Doubt(
            map[name].as_str()?.to_owned(),
            map["Incarnation"].as_u64()?,
        ));
        Some(())
    }

    fn inflate(&mut self, mut packed: &[u8]) -> Option<Vec<u8>> {
        let mut lzw = weezl::decode::Decoder::new(weezl::BitOrder::Lsb, 8);
        let (mut bytes, mut buffer) = (Vec::new(), [0; 4096]);
        loop {
            let step = lzw.decode_bytes(packed, &mut buffer);
            packed = &packed[step.consumed_in..];
            self.room = self.room.checked_sub(step.consumed_out)?;
            bytes.extend(&buffer[..step.consumed_out]);
            match step.status.ok()? {
                weezl::LzwStatus::Ok => {}
                weezl::LzwStatus::Done => return Some(bytes),
                weezl::LzwStatus::NoProgress => return None,
            }
        }
    }
}

fn read(bytes: &mut &[u8]) -> Option<Value> {
    rmpv::decode::read_value_with_max_depth(bytes, 4 * MAX_DEPTH).ok()
}

fn unwrap<T: prost::Message + Default>(content: i32, bytes: &[u8]) -> Option<T> {
    let envelope = Envelope::decode(bytes)
        .ok()
        .filter(|it| it.content == content)?;
    T::decode(&*envelope.data).ok()
}

fn wrap(content: i32, message: &impl prost::Message) -> Vec<u8> {
    Envelope {
        content,
        data: message.encode_to_vec(),
    }
    .encode_to_vec()
}

fn map(fields: &[(&str, Value)]) -> Vec<u8> {
    let map = Value::Map(
        fields
            .iter()
            .map(|(name, value)| ((*name).into(), value.clone()))
            .collect(),
    );
    let mut bytes = Vec::new();
    // Writing to memory cannot fail.
    let _ = rmpv::encode::write_value(&mut bytes, &map);
    bytes
}

/// Returns the answer to a ping.
pub(super) fn ack(number: u64) -> Vec<u8> {
    [vec![kind::ACK], map(&[("SeqNo", number.into())])].concat()
}

/// Returns the message that says where a member is, and which networks it has.
pub(super) fn push_pull(
    name: &str,
    address: SocketAddr,
    incarnation: u64,
    time: u64,
    networks: Vec<String>,
) -> Vec<u8> {
    let networks = networks.into_iter().map(|network_id| Membership {
        network_id,
        time,
        member: name.to_owned(),
    });
    let memberships = Memberships {
        time,
        networks: networks.collect(),
        sender: name.to_owned(),
    };
    let state = wrap(content::PUSH_PULL, &memberships);
    let octets = match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let header = map(&[
        ("Nodes", 1.into()),
        ("UserStateLen", state.len().into()),
        ("Join", false.into()),
    ]);
    let node = map(&[
        ("Name", name.into()),
        ("Addr", octets.into()),
        ("Port", address.port().into()),
        ("Incarnation", incarnation.into()),
        ("State", 0.into()),
        ("Vsn", VERSIONS[..].into()),
    ]);
    [vec![kind::PUSH_PULL], header, node, state].concat()
}

impl Sync {
    pub(super) fn encode(self, sender: &str) -> Vec<u8> {
        let parts = self.events.iter().map(|it| Part {
            envelope: wrap(content::TABLE_EVENT, it),
        });
        let sync = BulkSync {
            time: self.time,
            wants_answer: self.wants_answer,
            sender: sender.to_owned(),
            networks: self.networks,
            envelope: wrap(
                content::COMPOUND,
                &Compound {
                    parts: parts.collect(),
                },
            ),
        };
        let body = wrap(content::BULK_SYNC, &sync);
        [
            vec![kind::USER],
            map(&[("UserMsgLen", body.len().into())]),
            body,
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compressed(bytes: &[u8]) -> Vec<u8> {
        let packed = weezl::encode::Encoder::new(weezl::BitOrder::Lsb, 8)
            .encode(bytes)
            .unwrap();
        [vec![kind::COMPRESSED], map(&[("Buf", packed.into())])].concat()
    }

    #[test]
    fn a_frame_is_read_during_a_rotation_of_keys_but_not_after_a_change() {
        let keys = |first: u8| {
            let key = |number: u8| EncryptionKey {
                subsystem: "networking:gossip".to_owned(),
                key: vec![number; 16].into(),
                lamport_time: number.into(),
                ..Default::default()
            };
            Keys::new(&[first + 2, first, first + 1].map(key))
        };
        let sync = Sync {
            events: vec![Event {
                time: 7,
                ..Event::default()
            }],
            ..Sync::default()
        };
        let mut frame = keys(1)
            .seal_frame(compressed(&sync.clone().encode("me")))
            .unwrap();
        assert_eq!(
            frame_length(*frame.first_chunk().unwrap()),
            Some(frame.len() as u32 - 5)
        );
        for first in 0..=2 {
            let plain = keys(first).open(&frame[..5], &frame[5..]).unwrap();
            assert_eq!(decode(&plain), [Message::Sync(sync.clone())]);
        }
        frame[20] ^= 1;
        assert_eq!(keys(1).open(&frame[..5], &frame[5..]), None);
    }

    #[test]
    fn nesting_and_decompression_are_bounded() {
        let ping = [
            vec![kind::PING],
            map(&[("SeqNo", 1.into()), ("Node", "me".into())]),
        ]
        .concat();
        let nested = |levels| (0..levels).fold(ping.clone(), |inner, _| compressed(&inner));
        assert_eq!(decode(&nested(2)), [Message::Ping("me".to_owned(), 1)]);
        assert_eq!(decode(&nested(MAX_DEPTH)), []);
        let mut decoder = Decoder {
            found: Vec::new(),
            room: ping.len() - 1,
        };
        assert_eq!(decoder.message(&nested(1), MAX_DEPTH), None);
    }
}
