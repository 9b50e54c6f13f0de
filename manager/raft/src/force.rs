//! Forming a new single-member cluster from the log of a group that has lost its quorum.
//!
//! All entries of the log are kept, even those that may not be committed. The commit index on disk
//! lags, so dropping the entries after it could lose acknowledged writes. Keeping an uncommitted
//! entry does no harm, because its writer never received an error for it. There is one exception:
//! an uncommitted removal of this very member is dropped, with all entries after it.

use std::collections::BTreeSet;

use crate::{
    Error, LocalMember,
    codec::{self, Entry, EntryType, HardState},
    log::{Batch, Loaded, LogStore},
    member::{Membership, MembershipChange},
};

/// Makes the owner of this log the only member of its group, with the address `addr`.
///
/// The other members can never return with their old Raft IDs. The change is a single write, so
/// after a crash the log has either the old group or the new one. Nothing is written if the owner
/// is already the only member.
///
/// # Errors
/// [`Error::NoLog`] if the log is empty, [`Error::Removed`] if the group has removed this member.
pub fn force_new_cluster(log: &mut dyn LogStore, addr: &str) -> Result<(), Error> {
    let mut loaded = log.load()?;
    let mut local = loaded.member.take().ok_or(Error::NoLog)?;
    addr.clone_into(&mut local.addr);
    match forced(&loaded, &local)? {
        Some(batch) => log.append(&batch),
        None => Ok(()),
    }
}

/// Fills an empty log with the encoded tables of a store at `index`. Its owner is the only member of a new group, and
/// announces its address when it starts.
///
/// # Errors
/// Fails if the log cannot be written.
pub fn restore_cluster(
    log: &mut dyn LogStore,
    (node_id, cluster_id): (&str, &str),
    index: u64,
    store: &[u8],
) -> Result<(), Error> {
    log.load()?;
    let local = LocalMember {
        raft_id: Membership::fresh_id(&[], &BTreeSet::new()),
        node_id: node_id.to_owned(),
        cluster_id: cluster_id.to_owned(),
        ..LocalMember::default()
    };
    log.set_member(&local)?;
    let mut membership = Membership::default();
    membership.apply(&MembershipChange::Add(local.to_wire()));
    let mut snapshot = codec::Snapshot {
        data: [
            &codec::encode_front(membership.to_wire(), store.len()),
            store,
        ]
        .concat()
        .into(),
        ..Default::default()
    };
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (index, 1);
    metadata.mut_conf_state().voters = vec![local.raft_id];
    log.append(&Batch {
        snapshot: Some(snapshot),
        hard_state: Some(HardState {
            term: 1,
            commit: index,
            ..HardState::default()
        }),
        ..Batch::default()
    })
}

/// Returns the batch that makes `local` the only member. `None` if it already is.
fn forced(loaded: &Loaded, local: &LocalMember) -> Result<Option<Batch>, Error> {
    loaded.check()?;
    if loaded.is_empty() {
        return Err(Error::NoLog);
    }
    let mut membership = Membership::default();
    if let Some(snapshot) = &loaded.snapshot {
        membership = Membership::from_wire(&codec::decode_snapshot(snapshot)?.membership);
    }
    if membership.removed.contains(&local.raft_id) {
        return Err(Error::Removed);
    }
    let covered = loaded.snapshot_index();
    let mut last = covered;
    // Whether there is a membership change that may not be committed.
    let mut pending = false;
    for entry in &loaded.entries {
        if entry.index <= covered {
            continue;
        }
        let committed = entry.index <= loaded.hard_state.commit;
        if entry.entry_type == EntryType::EntryConfChange {
            let (_, change) = codec::decode_change(&entry.data)?;
            pending |= !committed;
            if change == MembershipChange::Remove(local.raft_id) {
                if committed {
                    return Err(Error::Removed);
                }
                break;
            }
            membership.apply(&change);
        }
        last = entry.index;
    }
    let own = membership.members.remove(&local.raft_id);
    if !pending && membership.members.is_empty() && own.is_some_and(|own| own.addr == local.addr) {
        return Ok(None);
    }
    Ok(Some(batch(loaded, local, last, membership)))
}

/// Builds the membership changes as committed entries of a new term. No other member has entries
/// of that term.
fn batch(loaded: &Loaded, local: &LocalMember, last: u64, others: Membership) -> Batch {
    let term = loaded.hard_state.term + 1;
    // This member must become a voter first, in case it is not one yet: the last voter of a group
    // cannot be removed.
    let mut changes = vec![MembershipChange::Add(local.to_wire())];
    let gone: BTreeSet<u64> = others.members.into_keys().collect();
    changes.extend(gone.into_iter().map(MembershipChange::Remove));
    let mut entries = Vec::with_capacity(changes.len());
    for (index, change) in (last + 1..).zip(&changes) {
        entries.push(Entry {
            entry_type: EntryType::EntryConfChange,
            index,
            term,
            data: codec::encode_change(index, change),
            ..Entry::default()
        });
    }
    Batch {
        snapshot: None,
        key: None,
        hard_state: Some(HardState {
            term,
            commit: last + entries.len() as u64,
            ..HardState::default()
        }),
        entries,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::MemoryLog;

    fn local(raft_id: u64) -> LocalMember {
        LocalMember {
            raft_id,
            node_id: format!("node{raft_id}"),
            addr: format!("host{raft_id}:1"),
            ..LocalMember::default()
        }
    }

    fn change(index: u64, change: &MembershipChange) -> Entry {
        Entry {
            entry_type: EntryType::EntryConfChange,
            index,
            term: 1,
            data: codec::encode_change(index, change),
            ..Entry::default()
        }
    }

    fn write(index: u64) -> Entry {
        Entry {
            index,
            term: 1,
            data: format!("write {index}").into(),
            ..Entry::default()
        }
    }

    /// Creates the log of member 1 with these entries and the commit index `commit`.
    fn log(commit: u64, entries: Vec<Entry>) -> MemoryLog {
        let mut log = MemoryLog::default();
        log.set_member(&local(1)).unwrap();
        let hard_state = HardState {
            term: 4,
            vote: 2,
            commit,
            ..HardState::default()
        };
        log.append(&Batch {
            entries,
            hard_state: Some(hard_state),
            ..Batch::default()
        })
        .unwrap();
        log
    }

    fn three_members() -> Vec<Entry> {
        (1..=3)
            .map(|id| change(id, &MembershipChange::Add(local(id).to_wire())))
            .collect()
    }

    /// Returns the membership after all entries, and the last index of the log.
    fn outcome(log: &mut MemoryLog) -> (Membership, u64) {
        let loaded = log.load().unwrap();
        loaded.check().unwrap();
        assert_eq!(
            loaded.hard_state.commit,
            loaded.last_index(),
            "all entries are committed"
        );
        assert_eq!(loaded.hard_state.vote, 0);
        let mut membership = Membership::default();
        for entry in &loaded.entries {
            if entry.entry_type == EntryType::EntryConfChange {
                membership.apply(&codec::decode_change(&entry.data).unwrap().1);
            }
        }
        (membership, loaded.last_index())
    }

    #[test]
    fn all_others_are_removed_and_every_write_is_kept() {
        let mut entries = three_members();
        entries.extend((4..=9).map(write));
        let mut log = log(5, entries);
        force_new_cluster(&mut log, "elsewhere:1").unwrap();
        let (membership, last) = outcome(&mut log);
        assert_eq!(membership.members.len(), 1);
        assert_eq!(membership.members[&1].addr, "elsewhere:1");
        assert_eq!(membership.removed, BTreeSet::from([2, 3]));
        assert_eq!(last, 12);
        assert_eq!(log.load().unwrap().entries[8], write(9));
        assert_eq!(log.load().unwrap().hard_state.term, 5);
        // A second call with the same address changes nothing. A new address adds one entry.
        force_new_cluster(&mut log, "elsewhere:1").unwrap();
        assert_eq!(outcome(&mut log).1, 12);
        force_new_cluster(&mut log, "third:1").unwrap();
        let (membership, last) = outcome(&mut log);
        assert_eq!(
            (membership.members[&1].addr.as_str(), last),
            ("third:1", 13)
        );
    }

    #[test]
    fn one_that_did_not_know_of_itself_yet_becomes_a_member() {
        let entries = (2..=3).map(|id| change(id - 1, &MembershipChange::Add(local(id).to_wire())));
        let mut log = log(2, entries.collect());
        force_new_cluster(&mut log, "host1:1").unwrap();
        let (membership, _) = outcome(&mut log);
        assert!(membership.members.keys().eq(&[1]));
    }

    #[test]
    fn a_removal_that_may_not_have_happened_is_left_out() {
        let mut entries = three_members();
        entries.extend([write(4), change(5, &MembershipChange::Remove(1)), write(6)]);
        let mut unsure = log(4, entries.clone());
        force_new_cluster(&mut unsure, "host1:1").unwrap();
        let (membership, last) = outcome(&mut unsure);
        assert!(membership.members.keys().eq(&[1]) && !membership.removed.contains(&1));
        assert_eq!(last, 7);
        let refused = force_new_cluster(&mut log(5, entries), "host1:1").unwrap_err();
        assert!(matches!(refused, Error::Removed));
    }

    #[test]
    fn a_removal_of_others_that_is_not_known_to_be_committed_gets_so() {
        let mut entries = three_members();
        entries.extend([
            change(4, &MembershipChange::Remove(2)),
            change(5, &MembershipChange::Remove(3)),
        ]);
        let mut log = log(3, entries);
        force_new_cluster(&mut log, "host1:1").unwrap();
        let (membership, _) = outcome(&mut log);
        assert!(membership.members.keys().eq(&[1]));
        assert_eq!(membership.removed, BTreeSet::from([2, 3]));
    }

    #[test]
    fn without_a_log_there_is_nothing_to_go_on_from() {
        let mut empty = MemoryLog::default();
        let refused = force_new_cluster(&mut empty, "host1:1").unwrap_err();
        assert!(matches!(refused, Error::NoLog));
        // The member has joined, but has not received any entry yet.
        empty.set_member(&local(1)).unwrap();
        let refused = force_new_cluster(&mut empty, "host1:1").unwrap_err();
        assert!(matches!(refused, Error::NoLog));
    }
}
