//! Converts the library's [`raft::Ready`] into an [`Output`], and holds back the messages that must
//! wait for a durable append.

use bytes::Bytes;

use super::{Append, Committed, Outgoing, Output, Replica, Restoring, Role, changes::is_change};
use crate::{
    Error,
    codec::{self, Entry, EntryType, HardState, Message, MessageType},
    log::Batch,
};

/// An output whose append is not durable yet, or that follows such an output.
pub(super) struct Unpersisted {
    number: u64,
    /// The state in the append. `None` if there is no append.
    state: Option<HardState>,
    /// Sent when the append is durable.
    messages: Vec<Message>,
}

impl Replica {
    /// Reports that the append with this number, and all earlier ones, are durable.
    pub fn persisted(&mut self, number: u64) {
        self.node.on_persist_ready(number);
        self.release_messages(number);
        if let Some(Restoring { append, index }) = self.restoring
            && append <= number
        {
            self.restoring = None;
            self.node.advance_apply_to(index);
        }
    }

    /// Releases the messages of the outputs up to `number`, and of the following outputs that have no
    /// append.
    fn release_messages(&mut self, number: u64) {
        let mut last = number;
        let is_persisted = |next: &Unpersisted| next.number <= number || next.state.is_none();
        while self.unpersisted.front().is_some_and(is_persisted)
            && let Some(output) = self.unpersisted.pop_front()
        {
            last = output.number;
            if let Some(state) = output.state {
                self.persisted_state = state;
            }
            self.ready_messages.extend(output.messages);
        }
        if last > number {
            self.node.on_persist_ready(last);
        }
    }

    /// Whether [`Self::take_output`] would return anything.
    pub fn has_output(&self) -> bool {
        let steps_down = self.own_removal.is_some() && self.role.leads;
        let can_apply = self
            .unapplied
            .front()
            .is_some_and(|next| !self.needs_durable_commit(next));
        let has_own = !self.ready_messages.is_empty() || can_apply || steps_down;
        !self.removed && (self.node.has_ready() || has_own)
    }

    /// Returns the work that must be done now.
    ///
    /// # Errors
    /// If a committed entry is invalid. The replica must stop then.
    pub fn take_output(&mut self) -> Result<Output, Error> {
        let mut output = Output::default();
        let mut messages = std::mem::take(&mut self.ready_messages);
        if self.removed || !self.node.has_ready() {
            self.hand_out_committed(&mut output)?;
        } else {
            self.take_ready(&mut output, &mut messages)?;
        }
        self.update_role(&mut output);
        let outgoing = messages.into_iter();
        output.messages = outgoing
            .filter_map(|message| self.attach_snapshot(message))
            .collect();
        Ok(output)
    }

    fn take_ready(
        &mut self,
        output: &mut Output,
        messages: &mut Vec<Message>,
    ) -> Result<(), Error> {
        let mut ready = self.node.ready();
        let number = ready.number();
        let mut immediate = ready.take_messages();
        output.reads = Self::confirmed_reads(ready.take_read_states());
        let after_persist = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        let commits_change = committed
            .iter()
            .any(|entry| is_change(entry) && entry.index > self.appended_commit);
        let mut batch = Batch::default();
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            self.restore(number, &snapshot, output)?;
            batch.snapshot = Some(snapshot);
        }
        batch.entries = ready.take_entries();
        self.node.mut_store().append(&batch.entries);
        if let Some(hard_state) = ready.hs() {
            self.hard_state = hard_state.clone();
        }
        let must_sync = ready.must_sync() || commits_change;
        self.node.advance_append_async(ready);
        self.unapplied.extend(committed);
        let holds_back_change = self
            .unapplied
            .iter()
            .any(|entry| self.needs_durable_commit(entry));
        self.hand_out_committed(output)?;
        let hard_state = self.state_to_persist();
        self.unpersisted.push_back(Unpersisted {
            number,
            state: must_sync.then(|| hard_state.clone()),
            messages: after_persist,
        });
        if must_sync {
            self.appended_commit = hard_state.commit;
            batch.hard_state = Some(hard_state);
            output.append = Some(Append { number, batch });
        } else if self.unpersisted.len() == 1 {
            // Only the commit index is new. It need not be written, and no earlier output waits.
            self.node.on_persist_ready(number);
            self.release_messages(number);
            messages.append(&mut self.ready_messages);
        }
        // The only voter of a group wins its election before the new term is durable. If it sent
        // entries now and then lost power, it could lead the same term again with different entries.
        let term_is_durable = self.persisted_state.term >= self.hard_state.term;
        match self.unpersisted.back_mut() {
            Some(last) if holds_back_change || !term_is_durable => {
                last.messages.splice(0..0, immediate).for_each(drop);
            }
            _ => messages.append(&mut immediate),
        }
        Ok(())
    }

    /// Moves committed entries into the output. Stops at the first membership change that must wait for
    /// a durable commit index.
    fn hand_out_committed(&mut self, output: &mut Output) -> Result<(), Error> {
        while let Some(next) = self.unapplied.front()
            && !self.needs_durable_commit(next)
            && let Some(entry) = self.unapplied.pop_front()
        {
            self.commit(entry, output)?;
        }
        if !output.committed.is_empty() && !self.removed {
            self.node.advance_apply_to(self.applied);
        }
        Ok(())
    }

    fn commit(&mut self, mut entry: Entry, output: &mut Output) -> Result<(), Error> {
        let mut committed = Committed {
            index: entry.index,
            data: Bytes::new(),
            change: None,
        };
        match entry.entry_type {
            EntryType::EntryNormal => committed.data = entry.take_data(),
            EntryType::EntryConfChange => {
                let (id, change) = codec::decode_change(&entry.data)?;
                self.apply_change(entry.index, &change)?;
                committed.change = Some((id, change));
                output.members_changed = true;
            }
            EntryType::EntryConfChangeV2 => {
                return Err(Error::malformed(
                    "entry",
                    format!("entry {} changes several members at once", entry.index),
                ));
            }
        }
        self.applied = entry.index;
        output.committed.push(committed);
        Ok(())
    }

    fn update_role(&mut self, output: &mut Output) {
        if self.own_removal.is_some() && output.members_changed && self.role.leads {
            // This output contains entries that the leader proposed before its removal was committed.
            // So the loss of leadership is reported only in the next output.
            return;
        }
        let raft = &self.node.raft;
        let role = Role {
            term: raft.term,
            leader: match self.own_removal {
                None => raft.leader_id,
                Some(_) => 0,
            },
            leads: self.leads(),
        };
        if role != self.role {
            self.role = role;
            output.role = Some(role);
        }
    }

    /// Adds the snapshot to a message that needs one. Returns `None` if that snapshot is not offered
    /// any more. The library then tries again with a newer one.
    fn attach_snapshot(&mut self, message: Message) -> Option<Outgoing> {
        if message.msg_type != MessageType::MsgSnapshot {
            return Some(Outgoing {
                message,
                snapshot: None,
            });
        }
        let index = message.get_snapshot().get_metadata().index;
        let offered = self.node.store().offered();
        let snapshot = offered.filter(|offered| offered.index() == index).cloned();
        if snapshot.is_none() {
            self.report_snapshot(message.to, false);
        }
        snapshot.map(|snapshot| Outgoing {
            message,
            snapshot: Some(snapshot),
        })
    }
}
