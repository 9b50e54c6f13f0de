//! Membership changes, and promoting learners.

use std::collections::{BTreeMap, VecDeque};

use rand::RngExt as _;

use super::{Answer, Core};
use crate::{Error, member::MembershipChange};

/// The membership changes that callers have requested.
#[derive(Default)]
pub(super) struct Changes {
    /// The changes that are not proposed yet.
    waiting: VecDeque<(MembershipChange, Answer)>,
    /// The callers of the changes that are proposed but not committed yet, by the ID of the change.
    proposed: BTreeMap<u64, Answer>,
}

impl Changes {
    /// Returns the result for the caller of a committed change, if this member has proposed it.
    pub(super) fn committed(&mut self, id: u64) -> Option<(Answer, Result<(), Error>)> {
        Some((self.proposed.remove(&id)?, Ok(())))
    }

    /// Drops all changes and returns their callers.
    pub(super) fn cancel(&mut self) -> impl Iterator<Item = Answer> {
        let proposed = std::mem::take(&mut self.proposed).into_values();
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        proposed.chain(waiting.map(|(_, answer)| answer))
    }
}

impl Core {
    /// Requests a membership change. The answer comes when this member has applied it.
    pub fn change_members(&mut self, change: MembershipChange, answer: Answer) {
        self.changes.waiting.push_back((change, answer));
    }

    /// Proposes the next membership change when the previous one is applied.
    pub(super) fn propose_changes(&mut self) {
        if !self.replica.role().leads {
            let refused = self.changes.waiting.drain(..);
            self.results
                .extend(refused.map(|(_, answer)| (answer, Err(Error::NotLeader))));
        }
        while self.replica.can_change()
            && let Some((change, answer)) = self.changes.waiting.pop_front()
        {
            match self.propose_change(&change) {
                Ok(id) => {
                    self.changes.proposed.insert(id, answer);
                }
                Err(error) => self.results.push((answer, Err(error))),
            }
        }
        self.promote_learner();
    }

    fn propose_change(&mut self, change: &MembershipChange) -> Result<u64, Error> {
        let id = self.rng.random::<u64>().max(1);
        self.replica.propose_change(id, change)?;
        Ok(id)
    }

    /// Makes a learner a voter when it has caught up. This needs no stored state: a new leader sees the
    /// learners in the membership, and their progress in their answers.
    fn promote_learner(&mut self) {
        if self.replica.learners().is_empty() || !self.replica.can_change() {
            return;
        }
        let mut caught_up = self.replica.caught_up_learners();
        let learner = caught_up.find(|id| self.peers.is_reachable(*id));
        drop(caught_up);
        let Some(member) = learner.and_then(|id| self.replica.members().get(&id)) else {
            return;
        };
        let member = member.clone();
        let missing = self.replica.last_index() - self.replica.matched(member.raft_id);
        tracing::info!(
            raft_id = format_args!("{:x}", member.raft_id),
            node_id = member.node_id,
            missing_entries = missing,
            "manager has caught up; making it a voter"
        );
        if let Err(error) = self.propose_change(&MembershipChange::Add(member)) {
            tracing::debug!(%error, "promotion not proposed");
        }
    }
}
