//! Checks that the sender of a Raft message is the member that the message names.
//!
//! Any manager can open a connection and write any Raft ID into a message. So a message is accepted only if
//! the certificate of the connection belongs to the node that has this Raft ID in the membership.
//!
//! A manager that lags behind does not know the newest members yet, and one of them may be the leader. So it
//! asks the managers that it knows for the address of the unknown member. Then it connects to this address
//! and checks the certificate there. Managers of SwarmKit answer this question too.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use skep_proto::v1::{RaftMember, ResolveAddressRequest, raft_client::RaftClient};
use skep_security::ServerName;
use tokio::time::timeout;

use crate::{Raft, command::Command};

/// The time limit for a look-up. It takes two round trips to a known manager and three to the member. On a
/// slow link, this is as long as an election.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause before another look-up for the same node. In this time, the known managers may receive the log
/// entry that adds the member.
const LOOKUP_PAUSE: Duration = Duration::from_millis(500);

/// The time at which the next look-up for a node may start, by node ID. This limits the calls that a node can
/// cause with invented Raft IDs.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Mutex<HashMap<String, Instant>>);

impl Lookups {
    /// Starts a look-up for a node. Returns `false` if it must not start yet. Call [`Self::end`] afterwards.
    fn begin(&self, node_id: &str) -> bool {
        let now = Instant::now();
        let mut next = self.0.lock();
        next.retain(|_, next| *next > now);
        if next.contains_key(node_id) {
            return false;
        }
        next.insert(node_id.to_owned(), now + LOOKUP_TIMEOUT);
        true
    }

    fn end(&self, node_id: &str) {
        let next = Instant::now() + LOOKUP_PAUSE;
        self.0.lock().insert(node_id.to_owned(), next);
    }
}

impl Raft {
    /// Whether the member with this Raft ID runs on this node. If the member is unknown, this asks the other
    /// managers. Until they answer, further calls for the same node return `false`.
    pub(crate) async fn is_member(&self, raft_id: u64, node_id: &str) -> bool {
        if let Some(known) = self.inner.status().node_of(raft_id) {
            return known == node_id;
        }
        if !self.inner.lookups.begin(node_id) {
            return false;
        }
        let found = timeout(LOOKUP_TIMEOUT, self.look_up(raft_id, node_id)).await;
        self.inner.lookups.end(node_id);
        let Ok(Some(addr)) = found else {
            tracing::warn!(
                node_id,
                raft_id = format_args!("{raft_id:x}"),
                "ignored a raft message: no manager that is known here confirms its sender as a \
                 member; if all known managers were replaced, restart this one with --join-addr"
            );
            return false;
        };
        let member = RaftMember {
            raft_id,
            node_id: node_id.to_owned(),
            addr,
            ..RaftMember::default()
        };
        self.request(|done| Command::Confirmed(member, done))
            .await
            .is_ok()
    }

    /// Asks all known managers for the address of a member. Returns the first address at which the node
    /// answers.
    async fn look_up(&self, raft_id: u64, node_id: &str) -> Option<String> {
        let mut asked: FuturesUnordered<_> = {
            let status = self.inner.status();
            let known = status.members.iter().chain(&status.pending_members);
            let others = known.filter(|member| {
                // A node cannot confirm that it is a member itself.
                member.raft_id != status.raft_id && member.node_id != node_id
            });
            let places = others.map(|member| status.addr(member.raft_id).unwrap_or(&member.addr));
            places
                .chain(self.inner.contact.as_deref())
                .map(|place| self.locate(place.to_owned(), raft_id, node_id))
                .collect()
        };
        while let Some(answer) = asked.next().await {
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    /// Asks the manager at `place` for the address of a member. Returns it if the node answers there.
    async fn locate(&self, place: String, raft_id: u64, node_id: &str) -> Option<String> {
        let tls = &self.inner.tls;
        let mut client = RaftClient::new(tls.channel(&place, ServerName::Manager).ok()?);
        let answer = Box::pin(client.resolve_address(ResolveAddressRequest { raft_id })).await;
        let addr = answer.ok()?.into_inner().addr;
        let found = Box::pin(tls.identify(&addr)).await.ok()?;
        (found.node_id == node_id).then_some(addr)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_causes_one_lookup_at_a_time() {
        let lookups = Lookups::default();
        assert!(lookups.begin("n1"));
        assert!(!lookups.begin("n1"));
        assert!(lookups.begin("n2"));
        lookups.end("n1");
        assert!(!lookups.begin("n1"), "there is a pause after a look-up");
    }
}
