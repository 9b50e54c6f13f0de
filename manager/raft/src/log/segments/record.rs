//! The format of a record, which stores one append.
//!
//! It consists of a [`Head`], the size of the body (u32), a CRC-32 of everything else (u32), and the body.
//! The numbers are little-endian. The body is a [`Meta`] with its length, and the entries.

use std::io::{self, Read};

use bytes::Bytes;
use prost::Message as _;

use crate::{
    Error, LocalMember,
    codec::Entry,
    log::{entries, head::Head},
};

/// The number of bytes before the body.
const START_BYTES: usize = Head::BYTES + 8;

/// The state of the log except the entries and the commit index, which is in the head.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Meta {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "2")]
    pub(super) vote: u64,
    /// The index of the newest snapshot, 0 without one.
    #[prost(uint64, tag = "3")]
    pub(super) snapshot: u64,
    /// Entries before this index were dropped.
    #[prost(uint64, tag = "4")]
    pub(super) first: u64,
    /// The index of the last entry, or of the snapshot. This includes the entries of this record.
    #[prost(uint64, tag = "5")]
    pub(super) last: u64,
    /// Whether this record replaces all entries in earlier records.
    #[prost(bool, tag = "6")]
    pub(super) cleared: bool,
    /// The member that owns this log. Written once per segment; later records omit it.
    #[prost(message, optional, tag = "7")]
    pub(super) member: Option<LocalMember>,
}

/// A decoded record.
#[derive(Debug)]
pub(super) struct Record {
    /// Its size in bytes.
    pub(super) size: u64,
    pub(super) commit: u64,
    pub(super) meta: Meta,
    pub(super) entries: Vec<Entry>,
}

pub(super) fn encode(head: Head, meta: &Meta, entries: &[Entry]) -> Result<Vec<u8>, Error> {
    let mut record = vec![0; START_BYTES];
    meta.encode_length_delimited(&mut record)
        .map_err(Error::log("write"))?;
    entries::encode(entries, &mut record)?;
    let (start, body) = record.split_at_mut(START_BYTES);
    let size = u32::try_from(body.len()).map_err(Error::log("write"))?;
    start[..Head::BYTES].copy_from_slice(&head.to_bytes());
    start[Head::BYTES..][..4].copy_from_slice(&size.to_le_bytes());
    let checksum = checksum(start, body);
    start[Head::BYTES + 4..].copy_from_slice(&checksum.to_le_bytes());
    Ok(record)
}

/// Computes the checksum of a record. It covers the fields before the checksum, and the body.
fn checksum(start: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&start[..Head::BYTES + 4]);
    hasher.update(body);
    hasher.finalize()
}

/// Reads the record with this number from the rest of a file, which has `left` bytes. Returns `None` if the
/// record is missing or incomplete.
///
/// # Errors
/// If the file cannot be read, or a complete record is invalid.
pub(super) fn read(
    file: &mut impl Read,
    left: u64,
    id: u64,
    number: u64,
) -> Result<Option<Record>, Error> {
    let Some(body_left) = left.checked_sub(START_BYTES as u64) else {
        return Ok(None);
    };
    let mut start = [0; START_BYTES];
    if !fill(file, &mut start)? {
        return Ok(None);
    }
    let head = start.first_chunk().and_then(Head::from_bytes);
    let Some(head) = head.filter(|head| (head.id, head.number) == (id, number)) else {
        return Ok(None);
    };
    let [.., a, b, c, d, e, f, g, h] = start;
    let size = u32::from_le_bytes([a, b, c, d]);
    // The size may be wrong, so it must not cause a large allocation.
    if u64::from(size) > body_left {
        return Ok(None);
    }
    let mut body = vec![0; size as usize];
    let wanted = u32::from_le_bytes([e, f, g, h]);
    if !fill(file, &mut body)? || checksum(&start, &body) != wanted {
        return Ok(None);
    }
    let (meta, entries) = decode_body(body.into())?;
    Ok(Some(Record {
        size: START_BYTES as u64 + u64::from(size),
        commit: head.commit,
        meta,
        entries,
    }))
}

/// Fills `bytes` from the file. Returns `false` if the file is too short.
fn fill(file: &mut impl Read, bytes: &mut [u8]) -> Result<bool, Error> {
    match file.read_exact(bytes) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(Error::log("read")(error)),
    }
}

/// Decodes the body of a record.
pub(super) fn decode_body(mut body: Bytes) -> Result<(Meta, Vec<Entry>), Error> {
    let meta = Meta::decode_length_delimited(&mut body)
        .map_err(|error| Error::malformed("raft log", error))?;
    Ok((meta, entries::decode(body)?))
}
