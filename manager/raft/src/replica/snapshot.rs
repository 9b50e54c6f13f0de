//! Snapshots that this replica takes, sends to peers, or receives from the leader.

use raft::{ProgressState, Storage};
use skep_proto::v1;

use super::{Output, Replica, Restored, Restoring};
use crate::{
    Error,
    codec::{self, ConfState, Snapshot},
    log::{LogId, OwnSnapshot},
    member::Membership,
};

/// The number of ticks for which a snapshot stays in memory after the last peer needed it. A peer
/// that has just been asked for its state can still answer in this time.
const OFFER_TICKS: usize = 20;
/// The largest size in bytes of entries that are kept only for peers that are catching up. A peer
/// that lags further needs another snapshot.
const MAX_RETAINED_BYTES: usize = 256 * 1024 * 1024;

/// The parts of a snapshot besides the store. Create it only when every entry of earlier outputs
/// has been applied to the store.
#[derive(Clone, Debug)]
pub struct SnapshotHeader {
    last: LogId,
    conf_state: ConfState,
    membership: v1::ClusterSnapshot,
}

impl Replica {
    /// Whether a peer needs a snapshot. If so, take one and [offer](Self::offer) it.
    pub fn wants_snapshot(&self) -> bool {
        self.leads() && self.node.store().wants_snapshot()
    }

    /// Returns the size in bytes of the entries up to `index`, since the start or the last snapshot of the leader.
    pub(crate) fn log_position(&self, index: u64) -> usize {
        self.node.store().position(index)
    }

    /// Drops applied entries from memory, except for the last `bytes`. A leader keeps those that any peer lacks.
    pub(crate) fn trim_log(&mut self, bytes: usize) {
        if self.node.store().bytes() <= bytes {
            return;
        }
        let peers = self.node.raft.prs().iter().filter(|_| self.leads());
        let everywhere = peers.fold(self.applied, |index, (_, peer)| index.min(peer.matched));
        self.compact(everywhere.min(self.log_start_within(self.applied, bytes)));
    }

    /// Returns the smallest index so that the entries after it, up to `index`, have at most `bytes` bytes.
    pub(crate) fn log_start_within(&self, index: u64, bytes: usize) -> u64 {
        self.node.store().start_within(index, bytes)
    }

    /// Returns the header of a snapshot at [`Self::applied`]. `None` before the first entry was
    /// applied, and for a leader that has removed itself.
    pub fn snapshot_header(&self) -> Option<SnapshotHeader> {
        let term = self.node.store().term(self.applied).ok()?;
        if self.applied == 0 || self.own_removal.is_some() {
            return None;
        }
        Some(SnapshotHeader {
            last: LogId {
                index: self.applied,
                term,
            },
            conf_state: self.conf_state.clone(),
            membership: self.membership.to_wire(),
        })
    }

    /// Keeps a snapshot for the peers that need it, and contacts them so that they request it.
    pub fn offer(&mut self, snapshot: OwnSnapshot) {
        self.node.mut_store().offer(Some(snapshot));
        self.offered_ticks = 0;
        self.node.ping();
    }

    /// Drops the offered snapshot if no peer has needed it for [`OFFER_TICKS`].
    pub(super) fn age_offer(&mut self) {
        if self.node.store().offered().is_none() {
            return;
        }
        let mut peers = self.node.raft.prs().iter().map(|(_, peer)| peer.state);
        let needed = peers.any(|state| state == ProgressState::Snapshot);
        drop(peers);
        if self.leads() && needed {
            self.offered_ticks = 0;
        }
        self.offered_ticks += 1;
        if self.offered_ticks > OFFER_TICKS {
            self.node.mut_store().offer(None);
        }
    }

    /// Drops the entries up to `index` from memory.
    ///
    /// This keeps entries that are not applied yet. It also keeps entries that a peer needs next. Otherwise, a peer
    /// that receives a large snapshot over a slow link would need another snapshot each time.
    pub fn compact(&mut self, index: u64) {
        let index = index.min(self.applied.saturating_sub(1));
        let index = match self.needed() {
            Some(needed) if needed < index => {
                let start = self.log_start_within(index, MAX_RETAINED_BYTES);
                needed.max(start)
            }
            _ => index,
        };
        self.node.mut_store().compact(index);
    }

    /// Returns the highest index that is already present on all peers that are catching up.
    fn needed(&self) -> Option<u64> {
        if !self.leads() {
            return None;
        }
        let raft = &self.node.raft;
        let first = self.node.store().first();
        let peers = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        peers
            .filter_map(|(_, peer)| match peer.state {
                ProgressState::Snapshot => Some(peer.pending_snapshot),
                ProgressState::Replicate if peer.recent_active => Some(peer.matched),
                ProgressState::Replicate | ProgressState::Probe => None,
            })
            // A peer that lags further needs a snapshot anyway.
            .filter(|has| has + 1 >= first)
            .min()
    }

    /// Replaces the whole state by a snapshot from the leader. `number` is that of the append which
    /// contains it.
    pub(super) fn restore(
        &mut self,
        number: u64,
        snapshot: &Snapshot,
        output: &mut Output,
    ) -> Result<(), Error> {
        let metadata = snapshot.get_metadata();
        let content = match self.incoming.take() {
            Some((index, content)) if index == metadata.index => content,
            _ => codec::decode_snapshot(snapshot)?,
        };
        let last = LogId::of_snapshot(metadata);
        self.node.mut_store().restore(last);
        self.conf_state = metadata.get_conf_state().clone();
        self.membership = Membership::from_wire(&content.membership);
        self.applied = last.index;
        self.unapplied.clear();
        self.restoring = Some(Restoring {
            append: number,
            index: last.index,
        });
        output.members_changed = true;
        output.restored = Some(Restored {
            index: last.index,
            tables: content.store,
        });
        Ok(())
    }
}

impl SnapshotHeader {
    /// Returns the index of the last entry in the snapshot.
    pub fn index(&self) -> u64 {
        self.last.index
    }

    /// Builds the snapshot. It computes the encoded size of all objects in `store`, so it can take
    /// a while.
    pub fn with_store(self, store: skep_store::Snapshot) -> OwnSnapshot {
        let mut front = Snapshot {
            data: codec::encode_front(self.membership, store.encoded_len()),
            ..Snapshot::default()
        };
        let metadata = front.mut_metadata();
        metadata.index = self.last.index;
        metadata.term = self.last.term;
        metadata.set_conf_state(self.conf_state);
        OwnSnapshot::new(front, store)
    }
}
