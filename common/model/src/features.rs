//! The names with which a Skep node reports its version and its features. Both are engine labels.
//!
//! Version 0.1.0 reports neither.

use skep_proto::v1::Node;

use crate::{
    executor,
    node::{has_plugin, label},
    overlay::OVERLAY,
};

/// The label with the version of `swarmd`. The engine version of a node can be that of its Docker engine.
pub const VERSION: &str = "skep.version";

/// The label with the features of `swarmd`, separated by commas.
pub const FEATURES: &str = "skep.features";

/// As a leader, the node runs global services and jobs.
pub const MODES: &str = "modes";

/// The node obeys [`STOP_WHEN_ISOLATED`](crate::executor::STOP_WHEN_ISOLATED).
pub const ISOLATION: &str = "isolation";

/// As a manager, the node obeys the cluster labels [`MIX`](crate::labels::MIX) and [`ENCRYPT`](crate::labels::ENCRYPT).
pub const NETWORKS: &str = "networks";

/// The node knows that the tmpfs options `null`, which engines store, mean none.
pub const NULL_OPTIONS: &str = "null-options";

/// As a manager, the node refuses the labels of [`host_access`](crate::host_access) to teams, and places tasks by them.
pub const HOST_ACCESS: &str = "host-access";

/// As a leader, the node keeps tasks with their [local volumes](crate::volume).
pub const VOLUMES: &str = "volumes";

/// As a leader, the node places tasks with a [read-only socket](crate::docker_socket) where that is enforced.
pub const DOCKER_SOCKET: &str = "docker-socket";

/// As a leader, the node gives an engine the role of its [machine](crate::machine).
pub const MACHINES: &str = "machines";

/// As a leader, the node runs jobs on their [schedules](crate::schedule).
pub const SCHEDULES: &str = "schedules";

/// The features of this version.
pub const ALL: &[&str] = &[
    MODES,
    ISOLATION,
    NETWORKS,
    NULL_OPTIONS,
    HOST_ACCESS,
    VOLUMES,
    DOCKER_SOCKET,
    MACHINES,
    SCHEDULES,
];

/// Whether the node runs a version of Skep without this feature. That is false for Docker engines.
pub fn lacks(node: &Node, feature: &str) -> bool {
    match label(node, FEATURES) {
        Some(features) => !features.split(',').any(|it| it == feature),
        None if has_plugin(node, "Network", OVERLAY) => false,
        None if [MODES, ISOLATION].contains(&feature) => is_first_release(node),
        None => node.description.is_some(),
    }
}

/// Tells the two releases without labels apart. Only the second one reports networks for processes, and whether it can
/// have checkpoints of containers.
fn is_first_release(node: &Node) -> bool {
    let labels = [executor::CHECKPOINTS, executor::NO_CHECKPOINTS];
    match has_plugin(node, executor::PLUGIN, executor::PROCESS) {
        true => has_plugin(node, "Log", "local") && !has_plugin(node, "Network", "host"),
        false => {
            has_plugin(node, "Log", "local") && labels.iter().all(|it| label(node, it).is_none())
        }
    }
}
