//! Joining and leaving the group.

use std::time::Duration;

use skep_proto::v1::{
    HealthCheckRequest, JoinRequest, JoinResponse, LeaveRequest, RaftMember, RaftMemberStatus,
    health_check_response, health_client::HealthClient, raft_member_status,
    raft_membership_client::RaftMembershipClient,
};
use skep_security::{ServerName, Tls};
use tokio::time::timeout;
use tonic::{
    Request,
    metadata::{MetadataMap, MetadataValue},
};

use crate::{
    Error, Raft, Status,
    command::Command,
    member::{Membership, MembershipChange},
};

/// The time limit for the leader's test call to a new member.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a join request. SwarmKit uses the same value, because its elections are slow.
const JOIN_TIMEOUT: Duration = Duration::from_secs(25);
/// The pause before a newly elected leader is asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// The time that a leader waits for contact with the other members before it refuses a removal. A
/// new leader has not reached all of them yet.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);
/// The metadata key of a join request by which a node says that it can start as a learner. Managers
/// of SwarmKit do not send it, and must start as voters: some versions refuse a snapshot in which
/// they are learners.
const LEARNS: &str = "skep-learns";

/// Asks the manager at `manager_addr` to add this node as a member with the address `own_addr`.
///
/// Any manager can answer. This node must already answer health checks for `Raft` at `own_addr`,
/// because the leader calls it there. Call this function only with an empty log: a member that has
/// lost its log needs a new Raft ID.
pub async fn request_join(
    tls: &Tls,
    manager_addr: &str,
    own_addr: &str,
) -> Result<JoinResponse, Error> {
    let channel = tls.channel(manager_addr, ServerName::Manager)?;
    let mut client = RaftMembershipClient::new(channel);
    let mut request = Request::new(JoinRequest {
        addr: own_addr.to_owned(),
    });
    let metadata = request.metadata_mut();
    metadata.insert(LEARNS, MetadataValue::from_static("true"));
    match timeout(JOIN_TIMEOUT, Box::pin(client.join(request))).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Error::Timeout(JOIN_TIMEOUT)),
    }
}

/// Whether the node that sent this join request can start as a learner.
pub(crate) fn learns(metadata: &MetadataMap) -> bool {
    metadata.contains_key(LEARNS)
}

/// The relation of a node to the group when it asks to join. The numbers are Raft IDs.
#[derive(Debug, PartialEq)]
enum JoiningNode {
    /// It is already a member with this address, and keeps its Raft ID.
    Known(u64),
    /// It is a member that never had a log, and has a new address.
    Moved(u64),
    /// It was a member and has lost its log. Its old Raft ID must be removed before it gets a new
    /// one.
    Wiped(u64),
    /// It is not a member.
    New,
}

/// Classifies the node that asks to join. A member that still has its log announces a new address instead.
fn joining_node(status: &Status, node_id: &str, addr: &str) -> JoiningNode {
    let Some(known) = status.member_of(node_id) else {
        return JoiningNode::New;
    };
    let raft_id = known.raft_id;
    // A voter has acknowledged entries. A learner has too, if this leader knows its log position. Any other learner may
    // have received entries from an earlier leader. It counts for no quorum, so it may safely start again.
    let matched = status.positions.matched.get(&raft_id).copied();
    let had_log = !status.learners.contains(&raft_id) || matched.unwrap_or_default() > 0;
    // A member that accepts messages has its log. One without a log accepts none.
    let runs = known.addr == addr
        && known.status().reachability() == raft_member_status::Reachability::Reachable;
    if had_log && !runs {
        JoiningNode::Wiped(raft_id)
    } else if known.addr != addr {
        JoiningNode::Moved(raft_id)
    } else {
        JoiningNode::Known(raft_id)
    }
}

impl Raft {
    /// Adds a node to the group. Only the leader can do this, and the node must answer at `addr`.
    ///
    /// A node that `learns` starts as a learner and becomes a voter when it has caught up. Any
    /// other node votes at once, as in SwarmKit. Until it has caught up, the group tolerates one
    /// failure less.
    ///
    /// A node can repeat the request and gets the same answer, if it never had a log or still has
    /// it. A member that has lost its log is removed and added again with a new Raft ID, if the
    /// quorum survives the removal.
    pub async fn join(
        &self,
        node_id: &str,
        addr: &str,
        learns: bool,
    ) -> Result<JoinResponse, Error> {
        if !is_address(addr) {
            return Err(Error::InvalidAddress(addr.to_owned()));
        }
        let _one_at_a_time = self.membership().await?;
        let status = self.inner.status().clone();
        if !status.leading {
            return Err(Error::NotLeader);
        }
        let member = |raft_id| RaftMember {
            raft_id,
            node_id: node_id.to_owned(),
            addr: addr.to_owned(),
            status: Some(RaftMemberStatus::default()),
        };
        let node = joining_node(&status, node_id, addr);
        let raft_id = match node {
            JoiningNode::Known(raft_id) => return Ok(answer(raft_id, &status)),
            JoiningNode::Moved(raft_id) => raft_id,
            JoiningNode::Wiped(_) | JoiningNode::New => {
                Membership::fresh_id(&status.members, &status.removed)
            }
        };
        self.dial_back(addr).await?;
        let add = if learns {
            MembershipChange::AddLearner
        } else {
            MembershipChange::Add
        };
        let change = match node {
            JoiningNode::Moved(_) => MembershipChange::Update(member(raft_id)),
            JoiningNode::Wiped(old) => {
                let checked = status.check_removal(old);
                checked.map_err(|error| Error::Wiped(Box::new(error)))?;
                tracing::warn!(
                    node = node_id,
                    "a manager has lost its log; adding it as a new member"
                );
                self.change(MembershipChange::Remove(old)).await?;
                add(member(raft_id))
            }
            _ => add(member(raft_id)),
        };
        self.change(change).await?;
        Ok(answer(raft_id, &self.inner.status()))
    }

    /// Removes a member, if the group keeps its quorum without it. Only the leader can do this.
    ///
    /// A leader does not remove itself. It transfers leadership and fails with
    /// [`Error::NotLeader`]. The caller can then ask the new leader.
    pub async fn remove(&self, raft_id: u64) -> Result<(), Error> {
        let _one_at_a_time = self.membership().await?;
        let mut watched = self.status();
        let decided = watched.wait_for(|status| {
            !status.leading || status.member(raft_id).is_none() || status.can_remove(raft_id)
        });
        // After the timeout, the checks below return the reason.
        let _ = timeout(CONTACT_TIMEOUT, decided).await;
        let own = {
            let status = self.inner.status();
            if !status.leading {
                return Err(Error::NotLeader);
            }
            if status.member(raft_id).is_none() {
                return Err(Error::UnknownMember);
            }
            status.check_removal(raft_id)?;
            status.raft_id == raft_id
        };
        if own {
            self.transfer_leadership().await?;
            return Err(Error::NotLeader);
        }
        self.change(MembershipChange::Remove(raft_id)).await
    }

    /// Removes a member like [`Self::remove`]. If the member is this leader itself, the next leader
    /// removes it.
    pub(crate) async fn leave(&self, raft_id: u64) -> Result<(), Error> {
        match self.remove(raft_id).await {
            Err(Error::NotLeader) if self.inner.status().raft_id == raft_id => {}
            done => return done,
        }
        let limit = self.inner.request_timeout;
        let passed_on = timeout(limit, Box::pin(self.pass_on_leave(raft_id))).await;
        passed_on.unwrap_or(Err(Error::Timeout(limit)))
    }

    async fn pass_on_leave(&self, raft_id: u64) -> Result<(), Error> {
        let mut status = self.status();
        loop {
            let another = |status: &Status| {
                let leader = status.leader.as_ref();
                leader.is_some_and(|leader| leader.raft_id != raft_id)
            };
            let leader = match status.wait_for(another).await {
                Ok(status) => status.leader.clone().unwrap_or_default(),
                Err(_) => return Err(Error::Stopped),
            };
            let channel = self.inner.tls.channel(&leader.addr, ServerName::Manager)?;
            let request = LeaveRequest {
                node: Some(RaftMember {
                    raft_id,
                    ..RaftMember::default()
                }),
            };
            let answer = RaftMembershipClient::new(channel).leave(request).await;
            match answer {
                // The other manager does not lead yet, or has already lost leadership.
                Err(refused) if refused.message() == Error::NotLeader.to_string() => {
                    tokio::time::sleep(PAUSE).await;
                }
                answer => return Ok(answer.map(drop)?),
            }
        }
    }

    async fn change(&self, change: MembershipChange) -> Result<(), Error> {
        self.request(|done| Command::Change(change, done)).await
    }

    /// Waits for the lock that allows one membership change at a time.
    pub(crate) async fn membership(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
        let limit = self.inner.request_timeout;
        timeout(limit, self.inner.membership.lock())
            .await
            .map_err(|_| Error::Timeout(limit))
    }

    /// Checks that a node answers at `addr` and is ready for Raft messages.
    pub(crate) async fn dial_back(&self, addr: &str) -> Result<(), Error> {
        let channel = self.inner.tls.channel(addr, ServerName::Manager)?;
        let mut client = HealthClient::new(channel);
        let request = HealthCheckRequest {
            service: "Raft".into(),
        };
        let serving = health_check_response::ServingStatus::Serving;
        match timeout(DIAL_BACK_TIMEOUT, Box::pin(client.check(request))).await {
            Ok(Ok(answer)) if answer.get_ref().status() == serving => Ok(()),
            Ok(Ok(_)) => Err(Error::DialBack("it is not serving".into())),
            Ok(Err(status)) => Err(Error::DialBack(status.message().to_owned())),
            Err(_) => Err(Error::DialBack(format!(
                "no answer within {DIAL_BACK_TIMEOUT:?}"
            ))),
        }
    }
}

pub(crate) fn answer(raft_id: u64, status: &Status) -> JoinResponse {
    JoinResponse {
        raft_id,
        members: status.members.clone(),
        removed_members: Vec::new(),
    }
}

/// Whether this is a valid `host:port`. An IPv6 host must be in brackets.
pub(crate) fn is_address(addr: &str) -> bool {
    let Some((host, port)) = addr.rsplit_once(':') else {
        return false;
    };
    let bracketed = host.starts_with('[') && host.ends_with(']') && host.len() > 2;
    let plain = !host.is_empty() && !host.contains([':', '[', ']', '/', ' ']);
    (plain || bracketed) && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status of a leader. The arguments describe member 2, which runs on the node `n2`.
    fn status(votes: bool, matched: u64, reachable: bool) -> Status {
        let member = |raft_id, reachability: raft_member_status::Reachability| RaftMember {
            raft_id,
            node_id: format!("n{raft_id}"),
            addr: format!("host{raft_id}:4242"),
            status: Some(RaftMemberStatus {
                reachability: reachability.into(),
                ..RaftMemberStatus::default()
            }),
        };
        let other = match reachable {
            true => raft_member_status::Reachability::Reachable,
            false => raft_member_status::Reachability::Unreachable,
        };
        let mut status = Status {
            raft_id: 1,
            leading: true,
            members: vec![
                member(1, raft_member_status::Reachability::Reachable),
                member(2, other),
            ],
            ..Status::default()
        };
        status.positions.matched.insert(2, matched);
        if !votes {
            status.learners.insert(2);
        }
        status
    }

    #[test]
    fn a_node_keeps_its_raft_id_only_while_its_log_cannot_be_missed() {
        let check = |status: &Status, addr: &str, expected| {
            assert_eq!(joining_node(status, "n2", addr), expected, "{status:?}");
        };
        let (old, new) = ("host2:4242", "elsewhere:4242");
        let other = joining_node(&status(true, 9, true), "n3", old);
        assert_eq!(other, JoiningNode::New, "another node");
        // The learner crashed before it received any entry.
        let fresh = status(false, 0, false);
        check(&fresh, old, JoiningNode::Known(2));
        check(&fresh, new, JoiningNode::Moved(2));
        // The member is running and repeats its request.
        check(&status(true, 9, true), old, JoiningNode::Known(2));
        // The member had a log and has lost it.
        check(&status(true, 0, false), old, JoiningNode::Wiped(2));
        check(&status(false, 9, false), old, JoiningNode::Wiped(2));
        check(&status(true, 9, false), new, JoiningNode::Wiped(2));
        check(&status(true, 9, true), new, JoiningNode::Wiped(2));
    }

    #[test]
    fn addresses_have_a_host_and_a_port() {
        for good in ["10.0.0.1:4242", "manager-1:2377", "[fd00::1]:4242"] {
            assert!(is_address(good), "{good}");
        }
        for bad in [
            "",
            "10.0.0.1",
            ":4242",
            "host:",
            "host:0",
            "host:99999",
            "::1:4242",
            "a/b:1",
        ] {
            assert!(!is_address(bad), "{bad}");
        }
    }
}
