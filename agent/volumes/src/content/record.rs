//! The stream between a [`Sender`](super::Sender) and its receiver: each record after its length.
//!
//! A pass names every entry of the tree, depth first. So the receiver deletes what is not named.

use std::{
    io::{self, Read, Write},
    os::fd::AsFd,
};

use prost::{Enumeration, Message};
use rustix::fs::Stat;
use skep_host::tree;
use twox_hash::XxHash3_128;

/// The largest piece of a file in bytes. It is the unit in which a move finds changes.
pub(super) const PIECE: u64 = 128 << 10;
/// The largest record in bytes. Only extended attributes make one large.
const MAX_RECORD: u32 = 4 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
pub(super) enum Step {
    /// Ends the current directory, with its metadata. The end of the root is the end of the pass.
    Leave = 0,
    /// Begins the directory `name`.
    Enter = 1,
    /// The entry `name` has not changed.
    Keep = 2,
    /// Begins the new file `name`.
    Create = 3,
    /// Begins the file `name`, of which the receiver has an earlier state.
    Patch = 4,
    /// A piece of the current file. Its bytes follow the record. The gaps between pieces are holes.
    Data = 5,
    /// A piece that the receiver has already.
    Known = 6,
    /// Ends the current file, with its metadata.
    Close = 7,
    /// Another name for the file at `path`.
    Link = 8,
    /// A symbolic link to `path[0]`, a device, a FIFO or a socket.
    Node = 9,
    /// Pages that a standby has already, with the exclusive or of their hashes.
    Same = 10,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(enumeration = "Step", tag = "1")]
    pub step: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub name: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub path: Vec<Vec<u8>>,
    #[prost(uint64, tag = "4")]
    pub offset: u64,
    /// The size of a piece or a file.
    #[prost(uint64, tag = "5")]
    pub size: u64,
    #[prost(bytes = "vec", tag = "6")]
    pub hash: Vec<u8>,
    /// With the type of the file.
    #[prost(uint32, tag = "7")]
    pub mode: u32,
    #[prost(uint32, tag = "8")]
    pub uid: u32,
    #[prost(uint32, tag = "9")]
    pub gid: u32,
    #[prost(uint64, tag = "10")]
    pub device: u64,
    /// The seconds and nanoseconds of the last access, and then of the last modification.
    #[prost(int64, repeated, tag = "11")]
    pub times: Vec<i64>,
    /// Names and values in turn.
    #[prost(bytes = "vec", repeated, tag = "12")]
    pub attributes: Vec<Vec<u8>>,
}

/// Returns the hash of a piece.
pub(super) fn hash(offset: u64, bytes: &[u8]) -> u128 {
    XxHash3_128::oneshot_with_seed(offset, bytes)
}

impl Record {
    pub fn new(step: Step, name: &[u8]) -> Self {
        Self {
            step: step.into(),
            name: name.to_vec(),
            ..Self::default()
        }
    }

    /// Returns the record that ends a file or a directory.
    pub fn of(step: Step, file: impl AsFd, stat: &Stat) -> io::Result<Self> {
        let attributes = tree::attributes(&file, tree::is_portable)?.into_iter();
        Ok(Self {
            attributes: attributes
                .flat_map(|(name, value)| [name.into_bytes(), value])
                .collect(),
            ..Self::new(step, b"").with_metadata(stat)
        })
    }

    /// Returns the record of a part of the current file.
    pub fn piece(step: Step, offset: u64, size: u64, hash: u128) -> Self {
        Self {
            offset,
            size,
            hash: hash.to_le_bytes().to_vec(),
            ..Self::new(step, b"")
        }
    }

    pub fn with_metadata(self, stat: &Stat) -> Self {
        Self {
            size: u64::try_from(stat.st_size).unwrap_or(0),
            mode: stat.st_mode,
            uid: stat.st_uid,
            gid: stat.st_gid,
            device: stat.st_rdev,
            times: vec![
                stat.st_atime,
                stat.st_atime_nsec as _,
                stat.st_mtime,
                stat.st_mtime_nsec as _,
            ],
            ..self
        }
    }

    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let bytes = self.encode_to_vec();
        out.write_all(&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes())?;
        out.write_all(&bytes)
    }

    pub fn read(input: &mut impl Read) -> io::Result<(Step, Self)> {
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let length = Some(u32::from_le_bytes(length)).filter(|it| *it <= MAX_RECORD);
        let mut bytes = vec![0; length.ok_or_else(unexpected)? as usize];
        input.read_exact(&mut bytes)?;
        let record = Self::decode(&*bytes).map_err(|_| unexpected())?;
        Ok((
            Step::try_from(record.step).map_err(|_| unexpected())?,
            record,
        ))
    }
}

pub(super) fn unexpected() -> io::Error {
    io::Error::other(
        "the other node has sent unexpected volume data; run the same version of swarmd on \
         both nodes",
    )
}
