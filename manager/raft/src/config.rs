//! The settings of a member.

use std::time::Duration;

use skep_proto::v1;

/// With ticks of this length, a leader sends a heartbeat every 100 ms, and an unreachable leader is
/// replaced within 1.5 s.
pub const DEFAULT_TICK: Duration = Duration::from_millis(100);

/// The identity of a member and how it starts.
#[derive(Clone, Debug)]
pub struct Config {
    /// The ID of this node.
    pub node_id: String,
    /// The ID of the cluster. A log of another node or cluster is refused.
    pub cluster_id: String,
    /// The `host:port` at which the other members reach this one.
    pub addr: String,
    /// The length of a tick. By default, the leader sends a heartbeat every tick, and an election
    /// begins after ten ticks without one.
    pub tick: Duration,
    /// The leader's answer to [`crate::request_join`]. `None` begins a new group. It is ignored if there
    /// is a log already.
    pub join: Option<v1::JoinResponse>,
    /// The `host:port` of any manager of the group. A member needs it if it was away for so long that
    /// it cannot reach any of the managers in its log.
    pub contact: Option<String>,
}
