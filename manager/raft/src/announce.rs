//! Announcing a new address of this member to the group.
//!
//! The member announces its address to every manager that it can find, until the log contains it. If
//! there is a leader, it writes the address into the log. If there is none, the other members use the
//! address at once. Otherwise a group of managers that have all moved could not elect a leader.
//!
//! An announced address only determines where messages are sent. It comes from the member itself, which
//! is authenticated and called back, or from a manager that has received it in this way. The source
//! address of a connection is never used.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use skep_proto::v1::{
    JoinRequest, JoinResponse, RaftMember, ResolveAddressRequest, raft_client::RaftClient,
    raft_member_status, raft_membership_client::RaftMembershipClient,
};
use skep_security::ServerName;
use tokio::time::timeout;
use tonic::{Request, metadata::MetadataMap, transport::Channel};

use crate::{
    Error, Raft, Status,
    command::Command,
    join::{answer, is_address},
    member::MembershipChange,
};

/// The pause after the first round in which not every manager was reached. It doubles with each round.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// The longest pause between two rounds.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// The time limit for asking a manager for the address of another one.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for an announcement. The leader calls this member back and writes to the log.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The metadata key of a join request for the Raft ID of a member that already has a log. Without it, a
/// member that was removed in the meantime would join again under another ID. SwarmKit ignores it.
const RAFT_ID: &str = "skep-raft-id";

/// Returns the Raft ID in a join request that announces a new address.
pub(crate) fn announced(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(RAFT_ID)?.to_str().ok()?.parse().ok()
}

/// Whether the log contains the address of this member. If this member also `needs_leader`, it must know
/// one.
fn is_settled(status: &Status, addr: &str, needs_leader: bool) -> bool {
    let known = status.member(status.raft_id);
    known.is_some_and(|known| known.addr == addr) && (!needs_leader || status.leader.is_some())
}

impl Raft {
    /// Announces the address of this member if the log contains another one. With a
    /// [contact](crate::Config::contact), it also looks for the other members.
    ///
    /// Returns when that has succeeded, which can take for ever. So run it beside everything else, and
    /// only while this member answers at its address.
    pub async fn announce(&self) {
        let (addr, contact) = (&self.inner.addr, self.inner.contact.as_deref());
        let needs_leader = contact.is_some();
        let mut status = self.status();
        let mut pause = MIN_PAUSE;
        loop {
            let present = status.borrow_and_update().clone();
            if is_settled(&present, addr, needs_leader) {
                return;
            }
            // A member that has just joined is in the log soon.
            if needs_leader || present.member(present.raft_id).is_some() || pause > MIN_PAUSE {
                tokio::select! {
                    announced = self.announce_to_all(&present, contact) => {
                        if let Err(error) = announced {
                            tracing::error!(%error, "the address of this manager cannot be announced");
                            return;
                        }
                    }
                    // A new leader, or the loss of leadership, changes what must be done.
                    _ = status.wait_for(|status| {
                        is_settled(status, addr, needs_leader) || status.leading != present.leading
                    }) => {}
                }
            }
            let settled = status.wait_for(|status| is_settled(status, addr, needs_leader));
            match timeout(pause, settled).await {
                Ok(Ok(_)) => {
                    tracing::info!(addr, "the log contains the address of this manager");
                    return;
                }
                // Replication has stopped.
                Ok(Err(_)) => return,
                Err(_) => pause = (pause * 2).min(MAX_PAUSE),
            }
        }
    }

    /// Announces the address to all known managers, and asks them for the addresses of the others.
    ///
    /// # Errors
    /// [`Error::Removed`] if this member was removed.
    async fn announce_to_all(&self, status: &Status, contact: Option<&str>) -> Result<(), Error> {
        let (node_id, addr) = (&self.inner.node_id, &self.inner.addr);
        if status.leading {
            if let Err(error) = self.relocate(status.raft_id, node_id, addr).await {
                tracing::debug!(%error, "the new address of this manager is not in the log yet");
            }
            return Ok(());
        }
        let others = || {
            let members = status.members.iter();
            members.filter(|member| member.raft_id != status.raft_id)
        };
        // Addresses are looked up even if there is a leader. The leader may reach this member while
        // this member cannot reach the leader.
        let unreachable = others().filter(|member| {
            member.status().reachability() != raft_member_status::Reachability::Reachable
        });
        let unreachable: Vec<u64> = unreachable.map(|member| member.raft_id).collect();
        let known = others().filter_map(|member| status.addr(member.raft_id));
        let managers: BTreeSet<&str> = known.chain(contact).filter(|it| it != addr).collect();
        let calls = managers
            .into_iter()
            .map(|manager| self.announce_to(manager, status, &unreachable));
        let mut errors = join_all(calls).await.into_iter().filter_map(Result::err);
        match errors.find(|error| matches!(error, Error::Removed)) {
            Some(removed) => Err(removed),
            None => Ok(()),
        }
    }

    /// Announces the address to one manager, and asks it for the addresses of unreachable members.
    ///
    /// # Errors
    /// [`Error::Removed`] if the manager says that this member was removed.
    async fn announce_to(
        &self,
        manager: &str,
        status: &Status,
        unreachable: &[u64],
    ) -> Result<(), Error> {
        let channel = self.inner.tls.channel(manager, ServerName::Manager)?;
        let lookups = unreachable
            .iter()
            .map(|id| self.look_up_address(channel.clone(), *id));
        join_all(lookups).await;
        let known = status.member(status.raft_id);
        if known.is_some_and(|known| known.addr == self.inner.addr) {
            return Ok(());
        }
        let mut request = Request::new(JoinRequest {
            addr: self.inner.addr.clone(),
        });
        let metadata = request.metadata_mut();
        metadata.insert(RAFT_ID, status.raft_id.into());
        let mut client = RaftMembershipClient::new(channel);
        match timeout(ANNOUNCE_TIMEOUT, Box::pin(client.join(request))).await {
            Ok(Err(refused)) if Error::tells_removal(&refused) => Err(Error::Removed),
            Ok(Err(refused)) => {
                tracing::debug!(manager, %refused, "a manager has refused the new address");
                Ok(())
            }
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Asks a manager for the address of a member, and uses it.
    async fn look_up_address(&self, channel: Channel, raft_id: u64) {
        let mut client = RaftClient::new(channel);
        let request = ResolveAddressRequest { raft_id };
        let answer = Box::pin(timeout(RESOLVE_TIMEOUT, client.resolve_address(request))).await;
        if let Ok(Ok(answer)) = answer {
            let addr = answer.into_inner().addr;
            self.member_moved(raft_id, addr, true).await;
        }
    }

    /// Processes the announcement of a member that is now at `addr`. The leader writes the address into
    /// the log.
    ///
    /// # Errors
    /// [`Error::NotLeader`] on all other members. They use the address until the log contains one.
    pub(crate) async fn relocate(
        &self,
        raft_id: u64,
        node_id: &str,
        addr: &str,
    ) -> Result<JoinResponse, Error> {
        if !is_address(addr) {
            return Err(Error::InvalidAddress(addr.to_owned()));
        }
        let _one_at_a_time = self.membership().await?;
        let status = self.status().borrow().clone();
        if status.removed.contains(&raft_id) {
            return Err(Error::Removed);
        }
        let known = status.member(raft_id).cloned();
        let known = known.filter(|known| known.node_id == node_id);
        let known = known.ok_or(Error::UnknownMember)?;
        if raft_id != status.raft_id {
            if status.addr(raft_id) != Some(addr) {
                self.dial_back(addr).await?;
            }
            // Without this member, the leader may have no quorum for the change of the log.
            self.member_moved(raft_id, addr.to_owned(), false).await;
        }
        if !status.leading {
            return Err(Error::NotLeader);
        }
        if known.addr != addr {
            let member = RaftMember {
                addr: addr.to_owned(),
                ..known
            };
            self.request(|done| Command::Change(MembershipChange::Update(member), done))
                .await?;
        }
        Ok(answer(raft_id, &self.status().borrow()))
    }

    async fn member_moved(&self, raft_id: u64, addr: String, from_other: bool) {
        if !is_address(&addr) {
            return;
        }
        let moved = Command::Moved {
            raft_id,
            addr,
            from_other,
        };
        // If replication has stopped, it needs no addresses.
        let _ = self.inner.commands.send(moved).await;
    }
}
