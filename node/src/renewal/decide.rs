//! Determines the time and the reason of the next renewal.

use std::time::{Duration, SystemTime};

use skep_proto::v1;
use skep_security::Role;

/// A certificate is renewed between these fractions of its lifetime. SwarmKit uses the same values.
const EARLIEST: f64 = 0.5;
const LATEST: f64 = 0.8;

/// The delay between detecting a new reason for renewal and sending the request. SwarmKit uses the same value.
const SETTLE: Duration = Duration::from_millis(500);

/// The limits of the pause after failures: 5 s + 5 s * 2^(failures - 1), at most an hour.
const BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);

/// The reason for a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The node should have this role, but its certificate has a different one.
    Role(Role),
    /// The manager of this node was removed from its cluster, so its manager certificate no longer applies. The next
    /// certificate will have the current role of the node.
    Removed(Role),
    /// A manager has requested a rotation in this version of the node object.
    Rotation(u64),
    /// The private key may have been read.
    Exposed,
    /// The certificate is old.
    Age,
}

impl Cause {
    /// Returns the role that the new certificate must have.
    pub(super) fn expects(self) -> Option<Role> {
        match self {
            Self::Role(role) | Self::Removed(role) => Some(role),
            Self::Rotation(_) | Self::Exposed | Self::Age => None,
        }
    }
}

/// The information about this node that the decision needs.
#[derive(Clone, Debug)]
pub(super) struct RenewalFacts {
    pub(super) now: SystemTime,
    /// The time from which the current certificate is valid.
    pub(super) valid_from: SystemTime,
    pub(super) expires_at: SystemTime,
    pub(super) role: Role,
    /// The newest node object that a manager has sent.
    pub(super) node_info: Option<NodeInfo>,
    /// Whether its manager was removed while it had this certificate.
    pub(super) removed: bool,
    /// Whether the private key was stored unencrypted before it was locked.
    pub(super) exposed: bool,
    /// A random number from 0 to 1 for each certificate. It determines the time of the age-based renewal.
    pub(super) renewal_point: f64,
}

/// The parts of a node object that concern its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeInfo {
    pub(super) version: u64,
    pub(super) role: Role,
    pub(super) desired_role: Role,
    pub(super) rotate: bool,
}

impl NodeInfo {
    pub(super) fn of(node: &v1::Node) -> Option<Self> {
        let spec = node.spec.as_ref()?;
        let state = node.certificate().status().state();
        Some(Self {
            version: node.meta().version().index,
            role: node.role().into(),
            desired_role: spec.desired_role().into(),
            rotate: state == v1::issuance_status::State::Rotate,
        })
    }
}

/// Returns the reason and the time of the next renewal, if nothing changes and no attempt fails. `requested_version` is
/// the version of the node object for which the last certificate was requested. Rotation requests up to this version
/// count as complete.
pub(super) fn next(facts: &RenewalFacts, requested_version: u64) -> (Cause, Duration) {
    match forced(facts, requested_version) {
        Some(cause) => (cause, SETTLE),
        None => {
            let due = due(facts).duration_since(facts.now);
            (Cause::Age, due.unwrap_or_default())
        }
    }
}

fn forced(facts: &RenewalFacts, requested_version: u64) -> Option<Cause> {
    if let Some(node_info) = facts.node_info {
        // The CA issues certificates for the node's current role, which lags behind the desired role. Until the two are
        // equal, a request would return the old role.
        let settled = node_info.role == node_info.desired_role;
        if settled && facts.removed {
            return Some(Cause::Removed(node_info.role));
        }
        if settled && node_info.role != facts.role {
            return Some(Cause::Role(node_info.role));
        }
        if node_info.rotate && node_info.version > requested_version {
            return Some(Cause::Rotation(node_info.version));
        }
    }
    facts.exposed.then_some(Cause::Exposed)
}

/// Returns the time of the age-based renewal. The age is in whole minutes.
fn due(facts: &RenewalFacts) -> SystemTime {
    let life = facts.expires_at.duration_since(facts.valid_from);
    let part = EARLIEST + (LATEST - EARLIEST) * facts.renewal_point.clamp(0.0, 1.0);
    let minutes = life.unwrap_or_default().mul_f64(part).as_secs() / 60;
    facts.valid_from + Duration::from_secs(minutes * 60)
}

/// Returns the pause after this number of consecutive failures. `random` is between 0 and 1.
pub(super) fn backoff(failures: u32, random: f64) -> Duration {
    if failures == 0 {
        return Duration::ZERO;
    }
    let doubled = BACKOFF.saturating_mul(2_u32.saturating_pow(failures - 1));
    let limit = BACKOFF.saturating_add(doubled).min(MAX_BACKOFF);
    limit.mul_f64(random.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use Role::{Manager, Worker};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn facts(role: Role) -> RenewalFacts {
        let now = SystemTime::UNIX_EPOCH + 1_000_000 * HOUR;
        RenewalFacts {
            now,
            valid_from: now - HOUR,
            expires_at: now + 2160 * HOUR,
            role,
            node_info: None,
            removed: false,
            exposed: false,
            renewal_point: 0.0,
        }
    }

    fn node_info(version: u64, role: Role, desired_role: Role) -> Option<NodeInfo> {
        Some(NodeInfo {
            version,
            role,
            desired_role,
            rotate: false,
        })
    }

    #[test]
    fn a_certificate_is_renewed_between_half_and_four_fifths_of_its_life() {
        let mut facts = facts(Worker);
        let life = 2161 * HOUR;
        let (cause, first) = next(&facts, 0);
        assert_eq!((cause, first), (Cause::Age, life / 2 - HOUR));
        facts.renewal_point = 1.0;
        let (_, last) = next(&facts, 0);
        let exact = life.mul_f64(0.8) - HOUR;
        assert!(
            last <= exact && exact - last < Duration::from_secs(60),
            "{last:?}"
        );
        assert_eq!(last.as_secs() % 60, 0, "whole minutes");
        // After that time, and after the certificate has expired, the renewal is due immediately.
        facts.now = facts.valid_from + 2000 * HOUR;
        assert_eq!(next(&facts, 0), (Cause::Age, Duration::ZERO));
        facts.now = facts.expires_at + HOUR;
        assert_eq!(next(&facts, 0), (Cause::Age, Duration::ZERO));
    }

    #[test]
    fn a_role_that_the_cluster_has_settled_on_forces_a_renewal() {
        let mut facts = facts(Worker);
        facts.node_info = node_info(5, Worker, Manager);
        assert_eq!(
            next(&facts, 0).0,
            Cause::Age,
            "the CA would still issue a worker certificate"
        );
        facts.node_info = node_info(6, Manager, Manager);
        assert_eq!(next(&facts, 0), (Cause::Role(Manager), SETTLE));
        assert_eq!(Cause::Role(Manager).expects(), Some(Manager));
        // This applies even if a certificate was issued for an older version in the meantime.
        assert_eq!(next(&facts, 6).0, Cause::Role(Manager));
        facts.role = Manager;
        assert_eq!(next(&facts, 6).0, Cause::Age);
        // A demoted manager becomes a worker after it has left the Raft group.
        facts.node_info = node_info(7, Manager, Worker);
        assert_eq!(next(&facts, 6).0, Cause::Age);
        facts.node_info = node_info(8, Worker, Worker);
        assert_eq!(next(&facts, 6).0, Cause::Role(Worker));
    }

    #[test]
    fn a_removed_manager_asks_what_it_is_now() {
        let mut facts = facts(Manager);
        facts.removed = true;
        assert_eq!(next(&facts, 0).0, Cause::Age, "no node object yet");
        facts.node_info = node_info(7, Manager, Worker);
        assert_eq!(next(&facts, 0).0, Cause::Age);
        facts.node_info = node_info(8, Worker, Worker);
        assert_eq!(next(&facts, 0).0, Cause::Removed(Worker));
        // The node was promoted again before it received its demotion.
        facts.node_info = node_info(9, Manager, Manager);
        assert_eq!(next(&facts, 0).0, Cause::Removed(Manager));
    }

    #[test]
    fn a_rotation_is_answered_once_for_each_time_it_is_asked_for() {
        let mut facts = facts(Worker);
        let rotating = |version| {
            node_info(version, Worker, Worker).map(|node_info| NodeInfo {
                rotate: true,
                ..node_info
            })
        };
        facts.node_info = rotating(5);
        assert_eq!(next(&facts, 0), (Cause::Rotation(5), SETTLE));
        assert_eq!(next(&facts, 5).0, Cause::Age, "already rotated");
        // The rotation was requested again while the last certificate was downloaded.
        facts.node_info = rotating(7);
        assert_eq!(next(&facts, 5).0, Cause::Rotation(7));
        facts.exposed = true;
        assert_eq!(next(&facts, 7).0, Cause::Exposed);
    }

    #[test]
    fn pauses_grow_to_an_hour() {
        assert_eq!(backoff(0, 1.0), Duration::ZERO);
        let limits = [1, 2, 3, 4].map(|failures| backoff(failures, 1.0).as_secs());
        assert_eq!(limits, [10, 15, 25, 45]);
        assert_eq!(backoff(3, 0.5), Duration::from_millis(12_500));
        assert_eq!(backoff(u32::MAX, 1.0), MAX_BACKOFF);
    }
}
