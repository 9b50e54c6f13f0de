//! The description of a copy: whose data it is, how far its history goes, and its upload manifest. Everything here blocks.
//!
//! On the disk, it is in the files `DIR~history` and `DIR~upload`. In a stream, it follows the last pass or the archive,
//! where older versions and `tar` ignore it.

use std::{
    fs,
    io::{self, ErrorKind, Read, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use prost::Message;
use skep_host::disk;
use skep_model::upload::Files;
use skep_proto_internal::inventory::{CopyHistory, SyncCount};

pub(crate) const UPLOAD: &str = "~upload";
const HISTORY: &str = "~history";
const MAGIC: &[u8] = b"skep description";
/// The largest description in bytes. Only a manifest makes one large.
const MAX_BYTES: u64 = 16 << 20;

/// Writes a whole file, durably or not.
pub(crate) type WriteFile = fn(&Path, &[u8]) -> io::Result<()>;

/// Returns the path of a file that belongs to the volume with this directory. No volume has `~` in its name.
pub fn beside(dir: &Path, suffix: &str) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(suffix);
    path.into()
}

/// The last upload of a volume.
#[derive(Clone, prost::Message)]
pub struct Base {
    /// The ID of the upload.
    #[prost(string)]
    pub id: String,
    /// Its manifest.
    #[prost(btree_map = "string, message")]
    pub files: Files,
    /// Whether the volume takes no further uploads.
    #[prost(bool)]
    pub is_data: bool,
    /// Whether it had been written to before this was stored.
    #[prost(bool)]
    pub is_written: bool,
}

/// The description of a copy. Both parts are absent on a copy that an older version has made.
#[derive(Clone, Message)]
pub struct Description {
    #[prost(message, optional, tag = "1")]
    pub(crate) history: Option<CopyHistory>,
    #[prost(message, optional, tag = "2")]
    pub(crate) upload: Option<Base>,
}

impl Description {
    /// Reads the parts that travel with the data in a directory.
    pub(crate) fn load(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            history: history(dir)?.map(|history| CopyHistory {
                seal: None,
                ..history
            }),
            // The times of the files cannot tell that on another disk.
            upload: upload(dir)?.map(|upload| Base {
                is_written: true,
                ..upload
            }),
        })
    }

    /// Notes that a move carries files of this volume.
    pub(crate) fn note_move(&mut self, name: &str, move_id: &str) {
        let history = self.history.get_or_insert_default();
        (history.volume, history.move_id) = (name.to_owned(), move_id.to_owned());
    }

    /// Replaces the description of a directory.
    pub(crate) fn store(&self, dir: &Path, write: WriteFile) -> io::Result<()> {
        let history = self.history.as_ref().map(encode_checked);
        let upload = self.upload.as_ref().map(Message::encode_to_vec);
        for (suffix, bytes) in [(HISTORY, history), (UPLOAD, upload)] {
            match bytes {
                Some(bytes) => write(&beside(dir, suffix), &bytes)?,
                None => remove_file(&beside(dir, suffix))?,
            }
        }
        Ok(())
    }

    /// Appends the description to a stream, unless it is empty.
    pub(crate) fn send(&self, mut out: impl Write) -> io::Result<()> {
        if self.encoded_len() == 0 {
            return Ok(());
        }
        let bytes = encode_checked(self);
        out.write_all(&[MAGIC, &(bytes.len() as u64).to_le_bytes(), &bytes].concat())
    }

    /// Reads the remainder of a stream. It has no description if it is empty or padded with zeros.
    pub(crate) fn receive(input: impl Read) -> io::Result<Self> {
        let mut rest = Vec::new();
        input.take(MAX_BYTES).read_to_end(&mut rest)?;
        if rest.iter().all(|byte| *byte == 0) {
            return Ok(Self::default());
        }
        let decode = || {
            let (length, bytes) = rest.strip_prefix(MAGIC)?.split_first_chunk()?;
            decode_checked(bytes.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?)?)
        };
        decode().ok_or_else(|| {
            io::Error::new(
                ErrorKind::InvalidData,
                "the description of the volume is damaged",
            )
        })
    }
}

/// Returns the history of a directory. A damaged one counts as absent.
pub(crate) fn history(dir: &Path) -> io::Result<Option<CopyHistory>> {
    Ok(read(dir, HISTORY)?.and_then(|bytes| decode_checked(&bytes)))
}

/// Returns the syncs to the standby that has last received the data of a directory.
pub(crate) fn last_sync(dir: &Path) -> Option<SyncCount> {
    history(dir).ok()??.syncs.pop()
}

/// Whether a standby has received the data of a directory.
pub(crate) fn was_synced(dir: &Path) -> bool {
    last_sync(dir).is_some()
}

/// Starts the history of a directory anew. Standbys and stale copies then keep the earlier data.
pub(crate) fn reset_history(dir: &Path) -> io::Result<()> {
    let old = history(dir)?.unwrap_or_default();
    // The clock may have gone back, or the old history is from another node.
    let begun_at = old
        .begun_at
        .and_then(|time| SystemTime::try_from(time).ok());
    let later = begun_at.unwrap_or(UNIX_EPOCH) + Duration::from_nanos(1);
    let history = CopyHistory {
        volume: old.volume,
        reset_id: skep_proto::id::random(),
        begun_at: Some(SystemTime::now().max(later).into()),
        ..CopyHistory::default()
    };
    disk::write(&beside(dir, HISTORY), &encode_checked(&history))
}

/// Returns the last upload of a directory. A damaged one counts as absent.
pub(crate) fn upload(dir: &Path) -> io::Result<Option<Base>> {
    Ok(read(dir, UPLOAD)?.and_then(|bytes| Base::decode(&*bytes).ok()))
}

/// Changes the history of a volume durably. An error is only logged, because data must also get off a full disk.
pub(crate) fn change_history(name: &str, dir: &Path, change: impl FnOnce(&mut CopyHistory)) {
    let changed = history(dir).and_then(|history| {
        let mut history = history.unwrap_or_else(|| CopyHistory {
            begun_at: Some(SystemTime::now().into()),
            ..CopyHistory::default()
        });
        name.clone_into(&mut history.volume);
        change(&mut history);
        disk::write(&beside(dir, HISTORY), &encode_checked(&history))
    });
    if let Err(error) = changed {
        tracing::warn!(volume = name, %error, "cannot store the history of a volume");
    }
}

fn read(dir: &Path, suffix: &str) -> io::Result<Option<Vec<u8>>> {
    match disk::read(&beside(dir, suffix), MAX_BYTES) {
        // The name of the volume is too long for the suffix.
        Err(error) if error.kind() == ErrorKind::InvalidFilename => Ok(None),
        read => read,
    }
}

/// Deletes a file, if it exists.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::InvalidFilename
            ) =>
        {
            Ok(())
        }
        removed => removed,
    }
}

/// Encodes a message, followed by its CRC-32.
pub(crate) fn encode_checked(message: &impl Message) -> Vec<u8> {
    let mut bytes = message.encode_to_vec();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Reverses [`encode_checked`]. Returns `None` for damaged bytes.
pub(crate) fn decode_checked<T: Message + Default>(bytes: &[u8]) -> Option<T> {
    let (bytes, crc) = bytes.split_last_chunk()?;
    T::decode(bytes)
        .ok()
        .filter(|_| crc32fast::hash(bytes).to_le_bytes() == *crc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_travels_without_its_seal_and_never_in_part() {
        let parent = tempfile::tempdir().unwrap();
        let (from, to, mut stream) = (
            parent.path().join("from"),
            parent.path().join("to"),
            Vec::new(),
        );
        let base = Base {
            id: "v1".into(),
            ..Base::default()
        };
        fs::write(beside(&from, UPLOAD), base.encode_to_vec()).unwrap();
        change_history("data", &from, |history| {
            history.seal = Some(Default::default())
        });
        Description::load(&from).unwrap().send(&mut stream).unwrap();
        for length in 1..stream.len() {
            assert!(Description::receive(&stream[..length]).is_err(), "{length}");
        }
        Description::receive(&*stream)
            .unwrap()
            .store(&to, disk::write)
            .unwrap();
        let (arrived, base) = (
            history(&to).unwrap().unwrap(),
            upload(&to).unwrap().unwrap(),
        );
        assert_eq!(
            (&*arrived.volume, arrived.seal, &*base.id, base.is_written),
            ("data", None, "v1", true)
        );

        Description::receive(io::empty())
            .unwrap()
            .store(&to, disk::write)
            .unwrap();
        assert!(
            upload(&to).unwrap().is_none(),
            "an older version has sent other content"
        );
    }
}
