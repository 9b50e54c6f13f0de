//! Internals for benchmarks and fuzzing. This module is not a stable interface.

use std::{ffi::OsStr, path::Path, process::Command};

use bytes::Bytes;
use raft::eraftpb::{Entry, Message};

use crate::{
    Batch, Error, Loaded, codec,
    log::{format::Format, segments, sled, snapshot_dir},
    member::Membership,
    replica::{Replica, ReplicaConfig},
};

/// Returns the entries of a batch.
pub fn entries(batch: &Batch) -> &[Entry] {
    &batch.entries
}

/// Decodes a message of a peer and its content, as [`crate::RaftService`] does.
pub fn decode_message(bytes: &Bytes) {
    if let Ok(message) = codec::decode::<Message>(bytes) {
        let _ = codec::encode(&message);
        let _ = codec::Incoming::new(message);
    }
}

/// Decodes an entry of the log, and a membership change in it.
pub fn decode_entry(bytes: &Bytes) {
    if let Ok(entry) = codec::decode::<Entry>(bytes)
        && let Ok((_, change)) = codec::decode_change(&entry.data)
    {
        Membership::default().apply(&change);
    }
}

/// Decodes a record of a sled log.
pub fn decode_record(bytes: &Bytes) {
    write_again(sled::decode_record(bytes.clone()));
}

/// Decodes a record of a segment file.
pub fn decode_segment_record(bytes: &Bytes) {
    write_again(segments::decode_record(bytes.clone()));
}

fn write_again(entries: Result<Vec<Entry>, Error>) {
    for entry in entries.into_iter().flatten() {
        let _ = codec::encode(&entry);
    }
}

/// Decodes a snapshot file and its content.
pub fn decode_snapshot_file(bytes: &[u8]) {
    if let Ok(snapshot) = snapshot_dir::read_from(bytes, bytes.len() as u64) {
        let _ = codec::decode_snapshot(&snapshot);
    }
}

/// Decodes the `format` file of a log.
pub fn decode_format(text: &str) {
    let _ = Format::parse(Path::new("raft"), text);
}

/// Creates a replica whose log has these entries, all committed in term 1.
///
/// # Panics
/// If the entries do not define a group.
pub fn replica(raft_id: u64, entries: Vec<Entry>) -> Replica {
    let hard_state = codec::HardState {
        term: 1,
        commit: entries.len() as u64,
        ..codec::HardState::default()
    };
    let loaded = Loaded {
        hard_state,
        entries,
        ..Loaded::default()
    };
    let config = ReplicaConfig {
        election_ticks: 10..11,
        ..ReplicaConfig::new(raft_id)
    };
    let (mut replica, _) = Replica::new(&config, loaded).expect("the entries make a group");
    settle(&mut replica).expect("the entries can be applied");
    replica
}

/// Passes a message of a peer to a replica, or a tick if `message` is empty, and executes the
/// outputs. Returns `false` if the replica must stop.
pub fn drive(replica: &mut Replica, message: &[u8]) -> bool {
    let bytes = Bytes::copy_from_slice(message);
    if bytes.is_empty() {
        replica.tick();
    } else if let Ok(message) = codec::decode(&bytes)
        && let Ok(incoming) = codec::Incoming::new(message)
        && let Err(Error::Lost { .. }) = replica.step(incoming)
    {
        return false;
    }
    settle(replica).is_ok()
}

fn settle(replica: &mut Replica) -> Result<(), Error> {
    while replica.has_output() {
        let output = replica.take_output()?;
        if let Some(append) = output.append {
            replica.persisted(append.number);
        }
    }
    Ok(())
}

/// Whether a test can mount file systems.
pub fn may_mount() -> bool {
    let dir = std::env::temp_dir();
    let mount = |args: &[&OsStr]| {
        let ran = Command::new(args[0]).args(&args[1..]).output();
        ran.is_ok_and(|output| output.status.success())
    };
    let dir = dir.as_os_str();
    // The mount is in a separate namespace, so it disappears with the process.
    let try_it = ["unshare", "-m", "mount", "-t", "tmpfs", "none"].map(OsStr::new);
    mount(&[&try_it[..], &[dir]].concat())
}
