//! The digest of a node's table of endpoints. A manager that computes the same one does not send the table again.

use std::{iter::Sum, ops::Add};

use prost::Message;
use skep_proto::skep::TableChanges;
use twox_hash::XxHash3_128;

/// The metadata key with which a node names its digest in the call `WatchTable`. Older managers ignore it.
pub const KEY: &str = "skep-table";

/// The sum of the hashes of some entries, so their order does not matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableDigest(u128);

impl TableDigest {
    /// Returns the digest of all entries in a message.
    pub fn of(table: &TableChanges) -> Self {
        let nodes = table.nodes.iter().map(Self::of_entry);
        let networks = table.networks.iter().map(Self::of_entry);
        let services = table.services.iter().map(Self::of_entry);
        let endpoints = table.endpoints.iter().map(Self::of_entry);
        nodes.chain(networks).chain(services).chain(endpoints).sum()
    }

    /// Returns the digest of one entry.
    pub fn of_entry(entry: &impl Message) -> Self {
        Self::of_encoded(&entry.encode_to_vec())
    }

    /// Like [`Self::of_entry`], for the bytes of the entry.
    pub fn of_encoded(entry: &[u8]) -> Self {
        Self(XxHash3_128::oneshot(entry))
    }

    /// Returns the value for [`KEY`].
    pub fn text(self) -> String {
        format!("{:x}", self.0)
    }

    /// Reads the value of [`KEY`].
    pub fn parse(text: &str) -> Option<Self> {
        u128::from_str_radix(text, 16).ok().map(Self)
    }
}

impl Add for TableDigest {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl Sum for TableDigest {
    fn sum<I: Iterator<Item = Self>>(digests: I) -> Self {
        digests.fold(Self::default(), Add::add)
    }
}
