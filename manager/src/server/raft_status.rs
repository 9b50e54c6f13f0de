//! The service `skep.v1.RaftStatus`: the state of the Raft group as this manager sees it.
//!
//! A follower exchanges messages only with the leader. So it asks the leader which other members are
//! reachable.

use std::time::Duration;

use skep_proto::{
    skep::{
        GetRaftStatusRequest, GetRaftStatusResponse, Quorum, RaftStatusMember,
        raft_status_client::RaftStatusClient, raft_status_server,
    },
    v1::{RaftMember, raft_member_status::Reachability},
};
use skep_raft::Status as RaftStatus;
use skep_security::{ServerName, Tls};
use tokio::{sync::watch, time::timeout};
use tonic::{Request, Response, Status};
use tracing::debug;

/// The time limit for the leader to answer a follower.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The server of this service. On a follower, it also calls the same service on the leader.
#[derive(Clone, Debug)]
pub struct RaftStatusService {
    status: watch::Receiver<RaftStatus>,
    tls: Tls,
}

impl RaftStatusService {
    /// Creates a service that reports `status`, and connects to the leader with `tls`.
    pub fn new(status: watch::Receiver<RaftStatus>, tls: Tls) -> Self {
        Self { status, tls }
    }

    /// Returns the state of this manager. The reachability of other members comes from the leader.
    pub(crate) async fn view(&self) -> GetRaftStatusResponse {
        let status = self.status.borrow().clone();
        let mut view = own_view(&status);
        let leader = status.leader.as_ref();
        let Some(leader) = leader.filter(|leader| leader.raft_id != status.raft_id) else {
            return view;
        };
        let seen = match timeout(LEADER_TIMEOUT, Box::pin(self.ask(leader))).await {
            Ok(Ok(seen)) => seen.members,
            Ok(Err(error)) => {
                debug!(%error, "the leader did not return its status");
                Vec::new()
            }
            Err(_) => Vec::new(),
        };
        for member in &mut view.members {
            let seen = seen.iter().find(|seen| seen.raft_id == member.raft_id);
            if let Some(seen) = seen {
                member.reachable = seen.reachable;
                member.matched_index = seen.matched_index;
                member.clock_offset = seen.clock_offset;
            } else if member.raft_id != status.raft_id && !member.leader {
                // A follower knows only which members answered in the last election. This information is outdated.
                member.reachable = None;
            }
        }
        view.quorum = quorum(&view.members);
        view
    }

    /// Asks the leader for the index of the last entry that it knows to be committed.
    pub(crate) async fn committed_by(&self, leader: &RaftMember) -> Result<u64, Status> {
        match timeout(LEADER_TIMEOUT, Box::pin(self.ask(leader))).await {
            Ok(answer) => answer.map(|answer| answer.committed_index),
            Err(_) => Err(Status::deadline_exceeded("no answer in time")),
        }
    }

    async fn ask(&self, leader: &RaftMember) -> Result<GetRaftStatusResponse, Status> {
        let channel = self.tls.channel(&leader.addr, ServerName::Manager);
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = GetRaftStatusRequest { own_view: true };
        let answer = RaftStatusClient::new(channel)
            .get_raft_status(request)
            .await;
        answer.map(Response::into_inner)
    }
}

#[tonic::async_trait]
impl raft_status_server::RaftStatus for RaftStatusService {
    async fn get_raft_status(
        &self,
        request: Request<GetRaftStatusRequest>,
    ) -> Result<Response<GetRaftStatusResponse>, Status> {
        let view = match request.get_ref().own_view {
            true => own_view(&self.status.borrow()),
            false => self.view().await,
        };
        Ok(Response::new(view))
    }
}

fn own_view(status: &RaftStatus) -> GetRaftStatusResponse {
    let positions = &status.positions;
    let members = status.members.iter().map(|member| {
        let own = member.raft_id == status.raft_id;
        let matched = match own {
            true => positions.last,
            false => positions.matched.get(&member.raft_id).copied().unwrap_or(0),
        };
        let clock_offset = status
            .clock_offsets
            .get(&member.raft_id)
            .filter(|_| status.leading);
        RaftStatusMember {
            raft_id: member.raft_id,
            node_id: member.node_id.clone(),
            addr: member.addr.clone(),
            learner: status.learners.contains(&member.raft_id),
            leader: member.status().leader,
            reachable: match member.status().reachability() {
                Reachability::Unknown => None,
                reachability => Some(reachability == Reachability::Reachable),
            },
            matched_index: matched,
            clock_offset: clock_offset.copied().unwrap_or(0),
        }
    });
    let members: Vec<_> = members.collect();
    GetRaftStatusResponse {
        raft_id: status.raft_id,
        term: status.term,
        leader_raft_id: status.leader.as_ref().map_or(0, |leader| leader.raft_id),
        first_index: positions.first,
        last_index: positions.last,
        committed_index: positions.committed,
        applied_index: status.applied,
        snapshot_index: positions.snapshot,
        quorum: quorum(&members),
        members,
    }
}

/// Counts the votes. Returns `None` if the reachability of a voter is unknown.
fn quorum(members: &[RaftStatusMember]) -> Option<Quorum> {
    let voters = members.iter().filter(|member| !member.learner);
    let reachable: Option<Vec<bool>> = voters.map(|voter| voter.reachable).collect();
    let reachable = reachable?;
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Some(Quorum {
        voters: count(reachable.len()),
        reachable: count(reachable.iter().filter(|reachable| **reachable).count()),
        needed: count(reachable.len() / 2 + 1),
    })
}
