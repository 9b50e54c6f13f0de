//! The engine's own membership in a swarm.

use std::time::Duration;

use bollard::{
    models::{LocalNodeState, SwarmInfo, SwarmJoinRequest},
    query_parameters::LeaveSwarmOptions,
};
use skep_proto::v1::Peer;

use super::engine::{Engine, failure};
use crate::executor::Failure;

/// The timeout for leaving a swarm. The engine first stops the containers of its tasks, each with its grace period.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(600);

/// The membership of an engine in a swarm.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The ID of the engine's node. It is empty until the engine has a certificate.
    pub node_id: String,
    /// The managers that the engine knows. A new member only knows the address that it has joined, without an ID.
    pub managers: Vec<Peer>,
    /// Whether the engine answers for the swarm.
    pub is_manager: bool,
    /// The problem that the engine reports, or an empty text.
    pub error: String,
}

impl Engine {
    /// Returns the membership of the engine, or `None` if it is in no swarm.
    ///
    /// # Errors
    /// When the engine does not answer.
    pub async fn membership(&self) -> Result<Option<Membership>, Failure> {
        Ok(self.info().await?.swarm.and_then(membership))
    }

    /// Joins the swarm of the manager at `addr`. The token decides the role.
    ///
    /// # Errors
    /// When the engine refuses, or has not joined after 20 seconds. In the second case, it continues in the background.
    pub async fn join_swarm(&self, addr: &str, token: &str) -> Result<(), Failure> {
        let request = SwarmJoinRequest {
            // A worker does not listen. Engines require the value nevertheless. This is the default of
            // `docker swarm join`.
            listen_addr: "0.0.0.0:2377".to_owned(),
            remote_addrs: vec![addr.to_owned()],
            join_token: token.to_owned(),
            ..SwarmJoinRequest::default()
        };
        let joined = self.docker().join_swarm(request).await;
        joined.map_err(failure("the docker engine cannot join the cluster"))
    }

    /// Leaves the swarm. The containers of its tasks are removed.
    ///
    /// # Errors
    /// When the engine does not answer, or is a manager.
    pub async fn leave_swarm(&self) -> Result<(), Failure> {
        let mut docker = self.docker().clone();
        docker.set_timeout(LEAVE_TIMEOUT);
        let left = docker.leave_swarm(None::<LeaveSwarmOptions>).await;
        left.map_err(failure("the docker engine cannot leave the cluster"))
    }
}

fn membership(info: SwarmInfo) -> Option<Membership> {
    match info.local_node_state {
        None | Some(LocalNodeState::EMPTY | LocalNodeState::INACTIVE) => return None,
        Some(_) => {}
    }
    let managers = info.remote_managers.unwrap_or_default().into_iter();
    Some(Membership {
        node_id: info.node_id.unwrap_or_default(),
        managers: managers
            .map(|peer| Peer {
                node_id: peer.node_id.unwrap_or_default(),
                addr: peer.addr.unwrap_or_default(),
            })
            .collect(),
        is_manager: info.control_available.unwrap_or_default(),
        error: info.error.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inactive_engine_is_in_no_swarm() {
        let of = |state| {
            membership(SwarmInfo {
                local_node_state: state,
                ..SwarmInfo::default()
            })
        };
        for none in [
            None,
            Some(LocalNodeState::EMPTY),
            Some(LocalNodeState::INACTIVE),
        ] {
            assert_eq!(of(none), None);
        }
        // An engine that is joining or has a problem cannot join another swarm.
        for member in [
            LocalNodeState::PENDING,
            LocalNodeState::ERROR,
            LocalNodeState::LOCKED,
        ] {
            assert_eq!(of(Some(member)), Some(Membership::default()));
        }
    }
}
