//! The addresses at which this member contacts the others.

use std::collections::BTreeMap;

use skep_proto::v1::{RaftMember, raft_member_status::Reachability};

use super::Node;

/// Members whose address differs from the one in the log, by Raft ID.
#[derive(Debug, Default)]
pub(super) struct Moved(BTreeMap<u64, Move>);

#[derive(Debug)]
struct Move {
    /// The address in the log.
    logged: String,
    current: String,
}

impl Moved {
    /// Records that `member` is at `addr`.
    ///
    /// A report from a third member (`from_other`) is less reliable. It is ignored if the current
    /// address `works`, or if it only repeats the address in the log.
    fn record(&mut self, member: &RaftMember, addr: String, from_other: bool, works: bool) {
        if from_other && (works || addr == member.addr) {
            return;
        }
        self.0.remove(&member.raft_id);
        if addr != member.addr {
            let moved = Move {
                logged: member.addr.clone(),
                current: addr,
            };
            self.0.insert(member.raft_id, moved);
        }
    }

    /// Drops the members for which the log has a new address.
    pub(super) fn follow(&mut self, members: &BTreeMap<u64, RaftMember>) {
        self.0.retain(|id, moved| {
            let member = members.get(id);
            member.is_some_and(|member| member.addr == moved.logged)
        });
    }

    fn addresses(&self) -> impl Iterator<Item = (u64, String)> {
        let moved = self.0.iter();
        moved.map(|(id, moved)| (*id, moved.current.clone()))
    }
}

impl Node {
    /// Records the new address of a member and contacts it there.
    pub(super) fn member_moved(&mut self, raft_id: u64, addr: String, from_other: bool) {
        let Some(member) = self.core.replica().members().get(&raft_id) else {
            return;
        };
        if raft_id == self.local.raft_id {
            return;
        }
        let works = self.core.reachability(raft_id) == Reachability::Reachable;
        self.moved.record(member, addr, from_other, works);
        self.connect();
        self.status_changed = true;
    }

    /// Returns the members, including this one, whose address differs from the one in the log.
    pub(super) fn moved_members(&self) -> BTreeMap<u64, String> {
        let mut moved: BTreeMap<u64, String> = self.moved.addresses().collect();
        let own = &self.local;
        let logged = self.core.replica().members().get(&own.raft_id);
        if logged.is_some_and(|member| member.addr != own.addr) {
            moved.insert(own.raft_id, own.addr.clone());
        }
        moved
    }

    /// Returns the members that are not in the log of this one yet.
    pub(super) fn introduced(&self) -> impl Iterator<Item = &RaftMember> {
        let replica = self.core.replica();
        let (members, removed) = (replica.members(), replica.removed());
        // Until its own entry is in the log, this member uses the peers from the join response. After that it uses only
        // the log, because `--force-new-cluster` may have removed those peers.
        let has_joined = members.contains_key(&self.local.raft_id);
        let peers = self.local.peers.iter().filter(move |_| !has_joined);
        let known = peers.chain(self.confirmed.values());
        known.filter(|it| !members.contains_key(&it.raft_id) && !removed.contains(&it.raft_id))
    }

    /// Connects to all known members, and closes the connections to all others.
    pub(super) fn connect(&mut self) {
        let replica = self.core.replica();
        let (members, removed) = (replica.members(), replica.removed());
        self.confirmed
            .retain(|id, _| !members.contains_key(id) && !removed.contains(id));
        let known = self.introduced().chain(members.values());
        let mut known: BTreeMap<u64, String> = known
            .map(|member| (member.raft_id, member.addr.clone()))
            .collect();
        known.extend(self.moved.addresses());
        known.remove(&self.local.raft_id);
        for id in self.peers.set(&known) {
            self.core.peer_replaced(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(addr: &str) -> RaftMember {
        RaftMember {
            raft_id: 7,
            addr: addr.to_owned(),
            ..RaftMember::default()
        }
    }

    fn current(moved: &Moved) -> Option<String> {
        moved.addresses().map(|(_, addr)| addr).next()
    }

    #[test]
    fn an_address_from_others_replaces_only_one_that_does_not_work() {
        let mut moved = Moved::default();
        let old = member("old:1");
        moved.record(&old, "new:1".into(), true, true);
        assert_eq!(current(&moved), None, "the old address works");
        moved.record(&old, "new:1".into(), true, false);
        assert_eq!(current(&moved).as_deref(), Some("new:1"));
        moved.record(&old, "old:1".into(), true, false);
        assert_eq!(
            current(&moved).as_deref(),
            Some("new:1"),
            "a third member that repeats the logged address is ignored"
        );
        moved.record(&old, "newer:1".into(), false, true);
        assert_eq!(
            current(&moved).as_deref(),
            Some("newer:1"),
            "the member announces its own address"
        );
        moved.record(&old, "old:1".into(), false, false);
        assert_eq!(
            current(&moved),
            None,
            "the member is back at its old address"
        );
    }

    #[test]
    fn a_new_address_in_the_log_replaces_all_others() {
        let mut moved = Moved::default();
        moved.record(&member("old:1"), "new:1".into(), false, false);
        moved.follow(&BTreeMap::from([(7, member("old:1"))]));
        assert!(current(&moved).is_some());
        moved.follow(&BTreeMap::from([(7, member("newer:1"))]));
        assert_eq!(current(&moved), None);
        moved.record(&member("old:1"), "new:1".into(), false, false);
        moved.follow(&BTreeMap::new());
        assert_eq!(current(&moved), None);
    }
}
