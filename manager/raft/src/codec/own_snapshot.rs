//! A snapshot that is encoded only while it is written or sent.
//!
//! Holding a snapshot of the store costs nothing, but its encoded form is as large as the store.
//! Encoding it in small pieces keeps memory use low, however large the state is and however slowly
//! a peer receives it.

use std::io::{self, Write};

use bytes::Bytes;
use skep_security::{DataKey, Sealing};

use crate::codec::{Snapshot, SnapshotMetadata};

/// A snapshot that this member has taken. Clones share the content.
#[derive(Clone, Debug)]
pub struct OwnSnapshot {
    /// The metadata, and the bytes that precede the encoded store.
    front: Snapshot,
    store: skep_store::Snapshot,
    /// The size of the data in bytes.
    bytes: u64,
    /// Encrypts the data on disk.
    key: Option<DataKey>,
}

impl OwnSnapshot {
    pub(crate) fn new(front: Snapshot, store: skep_store::Snapshot) -> Self {
        let bytes = (front.data.len() + store.encoded_len()) as u64;
        Self {
            front,
            store,
            bytes,
            key: None,
        }
    }

    /// Returns the index of the last entry in the snapshot.
    pub fn index(&self) -> u64 {
        self.metadata().index
    }

    pub(crate) fn metadata(&self) -> &SnapshotMetadata {
        self.front.get_metadata()
    }

    /// Returns the size of the data in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns only the metadata, as a snapshot without data.
    pub(crate) fn without_data(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(self.metadata().clone());
        snapshot
    }

    /// Writes the data. Every call writes the same bytes.
    pub(crate) fn write_to(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&self.front.data)?;
        self.store.write_to(out)
    }

    /// Sets the key that encrypts the data on disk.
    pub(crate) fn sealed(mut self, key: Option<DataKey>) -> Self {
        self.key = key;
        self
    }

    /// Returns the sizes in bytes of the stored data: of its header, and in total.
    pub(crate) fn stored_bytes(&self) -> (usize, u64) {
        match self.key {
            Some(_) => {
                let head = Sealing::head_bytes(self.bytes);
                (head, Sealing::record_bytes(self.bytes))
            }
            None => (0, self.bytes),
        }
    }

    /// Writes the stored form of the data without its header, and returns the header.
    pub(crate) fn store_to(&self, out: &mut impl Write) -> io::Result<Vec<u8>> {
        match &self.key {
            Some(key) => {
                let mut sealing = key.sealing(self.bytes, out);
                self.write_to(&mut sealing)?;
                sealing.finish()
            }
            None => self.write_to(out).map(|()| Vec::new()),
        }
    }

    /// Returns the stored form in memory. Use it only for small snapshots.
    pub(crate) fn stored(&self) -> io::Result<Snapshot> {
        let (head, bytes) = self.stored_bytes();
        let mut data = Vec::with_capacity(bytes as usize);
        data.resize(head, 0);
        let head = self.store_to(&mut data)?;
        data[..head.len()].copy_from_slice(&head);
        let mut snapshot = self.without_data();
        snapshot.data = Bytes::from(data);
        Ok(snapshot)
    }
}

/// A snapshot from the leader, which is stored in the same way.
impl From<Snapshot> for OwnSnapshot {
    fn from(snapshot: Snapshot) -> Self {
        Self::new(snapshot, skep_store::Snapshot::default())
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::{Timestamp, v1};
    use skep_store::Store;

    use super::*;

    /// Records the written bytes and the length of the longest write.
    #[derive(Default)]
    struct Recorder {
        bytes: Vec<u8>,
        longest: usize,
    }

    impl Write for Recorder {
        fn write(&mut self, data: &[u8]) -> io::Result<usize> {
            self.longest = self.longest.max(data.len());
            self.bytes.write(data)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_large_snapshot_is_written_in_small_pieces() {
        let config = |number| v1::Config {
            id: format!("config-{number:04}"),
            spec: Some(v1::ConfigSpec {
                data: vec![b'x'; 10_000].into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let store = Store::new(Timestamp::default);
        let image = v1::StoreSnapshot {
            configs: (0..500).map(config).collect(),
            ..Default::default()
        };
        store.restore(1, image.clone());
        let mut front = Snapshot {
            data: Bytes::from_static(b"front"),
            ..Snapshot::default()
        };
        front.mut_metadata().index = 9;
        let own = OwnSnapshot::new(front, store.snapshot());
        let whole = [&b"front"[..], &prost::Message::encode_to_vec(&image)].concat();

        let mut plain = Recorder::default();
        own.write_to(&mut plain).unwrap();
        assert!(plain.bytes == whole);
        assert_eq!(own.bytes(), whole.len() as u64);
        assert!(plain.longest < 100_000, "{} bytes", plain.longest);
        assert!(own.stored().unwrap().data == whole);

        let key = DataKey::generate();
        let own = own.sealed(Some(key.clone()));
        let mut sealed = Recorder::default();
        own.store_to(&mut sealed).unwrap();
        assert!(sealed.longest < 100_000, "{} bytes", sealed.longest);
        let stored = own.stored().unwrap();
        assert_eq!(stored.data.len() as u64, own.stored_bytes().1);
        assert_eq!(stored.get_metadata().index, 9);
        assert!(key.open(stored.data).unwrap() == whole);
    }
}
