//! The heartbeats of nodes, and the time after which a silent node is down.

use std::time::Duration;

pub use skep_model::heartbeat::GRACE;
use skep_proto::v1::Cluster;

use crate::time::duration_or;

/// The default heartbeat period. SwarmKit uses the same value.
const DEFAULT: Duration = Duration::from_secs(5);

/// The largest difference between the period that a node is given and the configured one. It spreads the
/// heartbeats of nodes that connected at the same moment. SwarmKit uses the same value.
const MAX_JITTER: Duration = Duration::from_millis(500);

/// The limits for a configured period. With a shorter one, a manager would do nothing but answer
/// heartbeats. With a longer one, sums of periods could overflow.
const BOUNDS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(24 * 60 * 60));

/// A node has this many times its usual time limit to register with a new leader.
pub const NEW_LEADER_FACTOR: u32 = 2;

/// The number of periods in which a node must register with a new leader, at least.
pub const GRACE_UNKNOWN: u32 = NEW_LEADER_FACTOR * GRACE;

/// Returns the configured heartbeat period. It is never zero, because agents would send heartbeats without a
/// pause.
pub fn configured(cluster: Option<&Cluster>) -> Duration {
    let wire = cluster.and_then(|cluster| cluster.spec().dispatcher().heartbeat_period);
    match duration_or(wire, DEFAULT) {
        Duration::ZERO => DEFAULT,
        period => period.clamp(BOUNDS.0, BOUNDS.1),
    }
}

/// Returns the time that each node may be silent before it is down, at least.
pub fn grace(cluster: Option<&Cluster>) -> Duration {
    configured(cluster).saturating_mul(GRACE)
}

/// Returns a period near `period`. `random` is a number from 0 to 1. The difference is at most a quarter of
/// the period, and at most half a second.
pub fn chosen(period: Duration, random: f64) -> Duration {
    let jitter = MAX_JITTER.min(period / 4);
    period - jitter + (jitter * 2).mul_f64(random.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ClusterSpec, DispatcherConfig};

    use super::*;

    fn cluster(millis: u64) -> Cluster {
        let dispatcher = DispatcherConfig {
            heartbeat_period: Duration::from_millis(millis).try_into().ok(),
        };
        Cluster {
            spec: Some(ClusterSpec {
                dispatcher: Some(dispatcher),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn the_period_is_the_configured_one_and_never_zero() {
        assert_eq!(configured(None), DEFAULT);
        assert_eq!(configured(Some(&Cluster::default())), DEFAULT);
        assert_eq!(configured(Some(&cluster(0))), DEFAULT);
        assert_eq!(configured(Some(&cluster(200))), Duration::from_millis(200));
        assert_eq!(configured(Some(&cluster(u64::from(u32::MAX)))), BOUNDS.1);
    }

    #[test]
    fn the_spread_is_half_a_second_and_less_for_short_periods() {
        let seconds = Duration::from_secs_f64;
        assert_eq!(chosen(seconds(5.0), 0.0), seconds(4.5));
        assert_eq!(chosen(seconds(5.0), 1.0), seconds(5.5));
        assert_eq!(chosen(seconds(2.0), 0.0), seconds(1.5));
        assert_eq!(chosen(seconds(0.4), 0.0), seconds(0.3));
        assert_eq!(chosen(seconds(0.4), 1.0), seconds(0.5));
    }
}
