//! Executing the outputs of the core, and comparing them with the history.

use bytes::Bytes;
use prost::Message as _;
use rand::RngExt;
use skep_proto::v1::InternalRaftRequest;
use skep_raft::{
    Error,
    drive::{self, Append, LogJob, Output, Replica},
};

use super::Member;
use crate::{
    Violation, broken, digest, mutation::Mutation, oracle::MemberChange, plan::SECOND,
    queue::Event, scene::Scene, trace::Note, watcher::Jump,
};

impl Member {
    /// Executes the outputs of the core while the disk accepts appends.
    pub(super) fn execute_outputs(&mut self, scene: &mut Scene) -> Result<(), Violation> {
        while self.disk.has_room()
            && let Some(process) = &mut self.process
        {
            match process.core.take_output() {
                Ok(Some(output)) => self.execute(output, scene)?,
                Ok(None) => return Ok(()),
                Err(Error::Removed) => return self.removed(scene),
                Err(error) => return broken("committed entries are valid", error.to_string()),
            }
        }
        Ok(())
    }

    fn execute(&mut self, mut output: Output, scene: &mut Scene) -> Result<(), Violation> {
        let (id, life) = (self.id, self.life);
        let Some(process) = &mut self.process else {
            return Ok(());
        };
        if let Some(role) = output.role {
            scene.note(
                id,
                Note::Role {
                    term: role.term,
                    leader: role.leader,
                    leads: role.leads,
                },
            );
            scene.counts.elections = scene.counts.elections.max(role.term);
            if role.leads {
                scene.oracle.leads(role.term, id)?;
            }
        }
        process.note_leadership(id, scene);
        for outgoing in output.messages.drain(..) {
            match drive::encode(outgoing) {
                Ok(message) => scene.send(id, life, message),
                Err(error) => return broken("messages can be sent", error.to_string()),
            }
        }
        if let Some(append) = output.append.take() {
            check_append(id, process.core.replica(), &append, scene)?;
            if !self.disk.submit(LogJob::Append(append)) {
                return broken("the disk has room", "an append was refused");
            }
        }
        let restored = output.restored.as_ref().map(|restored| restored.index);
        for committed in &mut output.committed {
            if let Some(change) = &committed.change {
                let change = MemberChange::of(&change.1);
                scene.note(id, Note::Change { change });
            }
            if let Some(added) = scene.oracle.commits(id, committed)? {
                // The new member starts after a delay, because it may have to repeat its join request.
                let wait = scene.between(&(0..2 * SECOND));
                scene.after(wait, Event::Start { member: added });
            }
            if scene.is(Mutation::DropChange) && process.core.leading().is_none() && id == 1 {
                committed.data = drop_change(&committed.data, scene);
            }
        }
        if let (Some(first), Some(last)) = (output.committed.first(), output.committed.last()) {
            let (first, last) = (first.index, last.index);
            scene.note(id, Note::Committed { first, last });
        }
        let before = process.store.snapshot().index();
        if let Err(error) = process.core.apply(output) {
            return broken("committed entries can be applied", error.to_string());
        }
        if let Some(index) = restored {
            process.jumps.push(Jump {
                from: before,
                to: index,
            });
            scene.counts.snapshots[1] += 1;
            scene.note(id, Note::Restored { index });
        }
        let snapshot = process.store.snapshot();
        if restored.is_some() || snapshot.index() != before {
            process.has_news = true;
            // Stores with services are large, so only some of their states are compared.
            let is_checked = restored.is_some() || before / 16 != snapshot.index() / 16;
            if !scene.has_services || is_checked {
                scene
                    .oracle
                    .check_store(id, snapshot.index(), digest::of_store(&snapshot))?;
            }
        }
        process.note_leadership(id, scene);
        Ok(())
    }
}

/// Compares the entries that a member appends with those of the other members.
fn check_append(
    member: u64,
    replica: &Replica,
    append: &Append,
    scene: &mut Scene,
) -> Result<(), Violation> {
    let (mut first, mut last, mut previous_term) = (0, 0, None);
    for (entry, data) in drive::entries(&append.batch) {
        if first == 0 {
            first = entry.index;
            previous_term = replica.term(first - 1);
        }
        scene.oracle.logs(member, entry, previous_term, data)?;
        (last, previous_term) = (entry.index, Some(entry.term));
    }
    let number = append.number;
    let snapshot = drive::snapshot_index(&append.batch).unwrap_or(0);
    scene.note(
        member,
        Note::Append {
            number,
            first,
            last,
            snapshot,
        },
    );
    Ok(())
}

/// Injects [`Mutation::DropChange`]: now and then, an entry loses its last action.
fn drop_change(data: &Bytes, scene: &mut Scene) -> Bytes {
    match InternalRaftRequest::decode(data.clone()) {
        Ok(mut request) if scene.rng.random_ratio(1, 20) && request.action.len() > 1 => {
            request.action.pop();
            request.encode_to_vec().into()
        }
        _ => data.clone(),
    }
}
