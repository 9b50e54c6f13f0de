//! Lists the settings that Skep would not support when it takes over a cluster from Docker engines.
//!
//! The rules are those with which the control API refuses requests: each stored object is checked as if a client had
//! just sent it.

mod findings;

use std::sync::Arc;

use skep_proto::{
    skep::{
        CheckTakeoverRequest, CheckTakeoverResponse, TakeoverManager, takeover_server::Takeover,
    },
    v1::{Node, Secret},
};
use skep_store::{Error, Proposal, Propose, Snapshot, Store, Tx};
use tonic::{Request, Response, Status};

use self::findings::Findings;
use super::{ApiError, Control, secret};
use crate::{gossip_relay::is_engine, time};

#[tonic::async_trait]
impl Takeover for Control {
    async fn check_takeover(
        &self,
        _: Request<CheckTakeoverRequest>,
    ) -> Result<Response<CheckTakeoverResponse>, Status> {
        let snapshot = self.store.snapshot();
        let mut findings = Findings::default();
        for secret in snapshot.all::<Secret>() {
            // Only this check needs the file system.
            let found = secret::check_driver(self, secret.spec());
            findings.add(&**secret, found.err());
        }
        let copy = copy_of(&snapshot);
        copy.update(|tx: &mut Tx| {
            findings.check_all(tx, &snapshot);
            Ok::<_, ApiError>(())
        })
        .await?;
        let (findings, checked) = findings.finish();
        Ok(Response::new(CheckTakeoverResponse {
            findings,
            checked,
            managers: self.managers(&snapshot),
        }))
    }
}

impl Control {
    /// Returns the managers, and which of them are Docker engines.
    fn managers(&self, snapshot: &Snapshot) -> Vec<TakeoverManager> {
        let raft = (self.raft)();
        let leader = raft.leader.as_ref().map(|leader| leader.raft_id);
        let managers = raft.members.iter().map(|member| {
            let node = snapshot.get::<Node>(&member.node_id);
            let description = node.and_then(|node| node.description.as_ref());
            TakeoverManager {
                node_id: member.node_id.clone(),
                hostname: description.map_or_else(String::new, |it| it.hostname.clone()),
                engine: node.is_some_and(|node| is_engine(node)),
                leader: leader == Some(member.raft_id),
                learner: raft.learners.contains(&member.raft_id),
            }
        });
        let mut managers: Vec<_> = managers.collect();
        managers.sort_by(|a, b| (&a.hostname, &a.node_id).cmp(&(&b.hostname, &b.node_id)));
        managers
    }
}

/// Creates a store with the same objects. Some checks need a transaction, which only a leader has.
fn copy_of(snapshot: &Snapshot) -> Store {
    let store = Store::new(|| time::now().into());
    store.restore(snapshot.index(), snapshot.clone());
    store.lead(1, Arc::new(Nowhere));
    store
}

/// Refuses all writes.
struct Nowhere;

impl Propose for Nowhere {
    fn propose(&self, _: Proposal) -> Result<(), Error> {
        Err(Error::LostLeadership)
    }
}

#[cfg(test)]
mod tests;
