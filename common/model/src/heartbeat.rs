//! The time limits of nodes and of the dispatcher. Both follow from the heartbeat period.
//!
//! A node whose manager falls silent must reach the leader through another manager before its own time limit ends.

use std::time::Duration;

/// The shortest time between two heartbeats of a node that runs swarmd. With 0, it would use a whole processor.
pub const MIN_PERIOD: Duration = Duration::from_millis(100);

/// The number of periods without a heartbeat after which a registered node is down, at the earliest.
pub const GRACE: u32 = 3;

/// The time that a node gets for connecting to a manager and calling the leader. It allows for a lost packet.
const RECONNECT: Duration = Duration::from_secs(2);

/// How long a Docker engine waits for each silent manager. No setting changes that.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// The program that sends the heartbeats of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// It asks all other managers at once when its own is silent.
    Swarmd,
    /// It tries one manager after the other.
    Engine,
}

/// Returns how long swarmd waits for a silent manager before it asks the others.
pub fn manager_timeout(period: Duration) -> Duration {
    period.max(MIN_PERIOD)
}

/// Returns how long the leader waits for the next heartbeat of a node before it declares the node down.
pub fn time_limit(period: Duration, sender: Sender, managers: usize) -> Duration {
    let period = period.max(MIN_PERIOD);
    let usual = period.saturating_mul(GRACE);
    if managers < 2 {
        return usual;
    }
    let silent_managers = u32::try_from(managers / 2).unwrap_or(u32::MAX);
    let search = match sender {
        Sender::Swarmd => manager_timeout(period),
        Sender::Engine => ENGINE_TIMEOUT.saturating_mul(silent_managers),
    };
    usual.max(period.saturating_add(search).saturating_add(RECONNECT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_time_to_find_another_manager_with_any_period() {
        for (period, sender, managers, limit) in [
            (5000, Sender::Swarmd, 3, 15_000),
            (5000, Sender::Swarmd, 7, 15_000),
            (5000, Sender::Engine, 3, 15_000),
            (5000, Sender::Engine, 5, 17_000),
            (1000, Sender::Swarmd, 3, 4000),
            (1000, Sender::Engine, 2, 8000),
            (1000, Sender::Engine, 1, 3000),
            (10, Sender::Swarmd, 1, 300),
            (10, Sender::Swarmd, 3, 2200),
        ] {
            let found = time_limit(Duration::from_millis(period), sender, managers);
            assert_eq!(found.as_millis(), limit, "{period} {sender:?} {managers}");
        }
    }
}
