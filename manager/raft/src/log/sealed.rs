//! Encryption of a log: [`SealedLog`] encrypts the data before another log stores it.
//!
//! The data of each entry and each snapshot becomes an encrypted record in SwarmKit's format.
//! Indexes, terms, votes and the identity of the member stay readable. Messages to peers contain
//! the plain data, because TLS protects them.
//!
//! The logs of early versions are not encrypted. Such a log is encrypted when it is opened, and
//! from then on unencrypted data in it is refused.

mod keyring;
mod rotation;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use skep_proto::v1::{MaybeEncryptedRecord, maybe_encrypted_record::Algorithm};
use skep_security::{DataKey, SealError};

use self::rotation::Sealer;
pub use self::{keyring::Keyring, rotation::Rotation};
use super::{Batch, Loaded, LogStore, OwnSnapshot, SnapshotWriter, WrittenSnapshot};
use crate::{Error, LocalMember, codec::Entry};

/// A log that encrypts the data which it stores in `L`.
pub struct SealedLog<L> {
    log: L,
    sealer: Arc<Sealer>,
}

impl<L: LogStore> SealedLog<L> {
    /// Opens `log` with the keys in `keyring`. An unencrypted log is encrypted first, and a key
    /// change that a crash has interrupted continues.
    ///
    /// # Errors
    /// [`Error::Sealed`] if an entry or the snapshot cannot be decrypted.
    pub fn open(log: L, keyring: Arc<dyn Keyring>) -> Result<Self, Error> {
        let sealer = Arc::new(Sealer::new(keyring)?);
        let mut opened = Self { log, sealer };
        opened.seal_plain()?;
        opened.load()?;
        opened.resume()?;
        Ok(opened)
    }

    /// Encrypts the log of an early version. The whole log is replaced atomically.
    fn seal_plain(&mut self) -> Result<(), Error> {
        let loaded = self.log.load()?;
        let Some(member) = loaded.member.clone().filter(|member| !member.sealed) else {
            return Ok(());
        };
        let (opened, _) = self.open_all(loaded)?;
        if !opened.is_empty() {
            tracing::info!("the raft log was not encrypted; encrypting it");
            let batch = Batch {
                hard_state: Some(opened.hard_state),
                snapshot: opened.snapshot,
                entries: opened.entries,
                ..Batch::default()
            };
            self.append(&batch)?;
        }
        self.set_member(&member)
    }

    /// Continues an interrupted key change, or begins one that is due.
    fn resume(&mut self) -> Result<(), Error> {
        self.sealer.begin_if_due()?;
        if let Some(until) = self.sealer.covered_at_start() {
            while !self.log.compact(until)? {}
            self.finish()?;
        }
        Ok(())
    }

    /// Ends a key change after all data under the old key was dropped.
    fn finish(&mut self) -> Result<(), Error> {
        // Until the next write, a power cut can bring back dropped entries, which need the old key. So write an empty
        // batch before that key is deleted.
        self.log.append(&Batch::default())?;
        self.sealer.finish()
    }

    /// Decrypts the content of the inner log. Also returns which part of it is under the old key.
    fn open_all(&self, mut loaded: Loaded) -> Result<(Loaded, Aged), Error> {
        let keys = self.sealer.keys();
        let mut aged = Aged::default();
        let plain = !loaded.member.as_ref().is_some_and(|member| member.sealed);
        let mut open = |what, index, data: &mut Bytes| {
            let (opened, old) = if plain && !is_sealed(data) {
                (data.clone(), false)
            } else {
                keys.open(data).map_err(|reason| Error::Sealed {
                    what,
                    index,
                    reason,
                })?
            };
            *data = opened;
            if old {
                aged.until = aged.until.max(index);
            }
            Ok::<_, Error>(old)
        };
        for entry in &mut loaded.entries {
            open("entry", entry.index, &mut entry.data)?;
        }
        let mut covered = None;
        if let Some(snapshot) = &mut loaded.snapshot {
            let index = snapshot.get_metadata().index;
            if !open("snapshot", index, &mut snapshot.data)? {
                covered = Some(index);
            }
        }
        aged.covered = covered;
        if let Some(member) = &mut loaded.member {
            // Users of this log do not need to know that it is encrypted.
            member.sealed = false;
        }
        Ok((loaded, aged))
    }
}

/// The part of a log that is encrypted with the old key.
#[derive(Clone, Copy, Debug, Default)]
struct Aged {
    /// No entry after this index is under the old key.
    until: u64,
    /// The index of the snapshot, if it is under the new key.
    covered: Option<u64>,
}

/// The keys with which the data of a log may be encrypted.
struct Keys {
    new: DataKey,
    old: Option<DataKey>,
}

impl Keys {
    /// Decrypts a record. Also returns whether it is under the old key.
    fn open(&self, record: &Bytes) -> Result<(Bytes, bool), SealError> {
        match (self.new.open(record.clone()), &self.old) {
            (Err(SealError::WrongKey), Some(old)) => Ok((old.open(record.clone())?, true)),
            (opened, _) => Ok((opened?, false)),
        }
    }
}

/// Whether the data has the form of an encrypted record. No unencrypted data has this form:
/// requests have no third field, membership changes have a number there, and snapshots have no
/// first field.
fn is_sealed(data: &Bytes) -> bool {
    MaybeEncryptedRecord::decode(data.clone()).is_ok_and(|record| {
        record.algorithm() == Algorithm::SecretboxSalsa20Poly1305 && record.nonce.len() == 24
    })
}

fn sealed_entry(entry: &Entry, key: &DataKey) -> Entry {
    Entry {
        data: key.seal(&entry.data),
        ..entry.clone()
    }
}

impl<L: LogStore> LogStore for SealedLog<L> {
    fn member(&self) -> Result<Option<LocalMember>, Error> {
        let member = self.log.member()?;
        Ok(member.map(|member| LocalMember {
            // Users of this log do not need to know that it is encrypted.
            sealed: false,
            ..member
        }))
    }

    fn load(&mut self) -> Result<Loaded, Error> {
        let loaded = self.log.load()?;
        let (loaded, aged) = self.open_all(loaded)?;
        self.sealer.loaded(loaded.last_index(), aged);
        Ok(loaded)
    }

    fn set_member(&mut self, member: &LocalMember) -> Result<(), Error> {
        self.log.set_member(&LocalMember {
            sealed: true,
            ..member.clone()
        })
    }

    fn append(&mut self, batch: &Batch) -> Result<(), Error> {
        let key = self.sealer.key_for(batch);
        self.log.append(&Batch {
            snapshot: batch.snapshot.clone(),
            key: Some(key.clone()),
            entries: batch
                .entries
                .iter()
                .map(|entry| sealed_entry(entry, &key))
                .collect(),
            hard_state: batch.hard_state.clone(),
        })?;
        // A snapshot of the leader replaces the whole log, including all data under the old key.
        match batch.snapshot {
            Some(_) if self.sealer.replaced(&key) => self.finish(),
            _ => Ok(()),
        }
    }

    fn snapshot_writer(&self) -> Arc<dyn SnapshotWriter> {
        Arc::new(SealedWriter {
            writer: self.log.snapshot_writer(),
            sealer: self.sealer.clone(),
        })
    }

    fn save_snapshot(&mut self, snapshot: &WrittenSnapshot) -> Result<(), Error> {
        self.log.save_snapshot(snapshot)?;
        self.sealer.saved(snapshot.index());
        Ok(())
    }

    fn compact(&mut self, index: u64) -> Result<bool, Error> {
        let done = self.log.compact(index)?;
        if done && self.sealer.covered().is_some_and(|until| until <= index) {
            self.finish()?;
        }
        Ok(done)
    }

    fn rotation(&self) -> Option<Rotation> {
        Some(Rotation::new(self.sealer.clone()))
    }
}

/// Encrypts snapshots on the thread that writes them.
struct SealedWriter {
    writer: Arc<dyn SnapshotWriter>,
    sealer: Arc<Sealer>,
}

impl SnapshotWriter for SealedWriter {
    fn write(&self, snapshot: &OwnSnapshot) -> Result<WrittenSnapshot, Error> {
        let key = self.sealer.key();
        let sealed = snapshot.clone().sealed(Some(key.clone()));
        let written = self.writer.write(&sealed)?;
        self.sealer.wrote(snapshot.index(), &key);
        Ok(written)
    }
}

#[cfg(test)]
pub(super) mod tests;
