//! The names with which a Skep node reports its version and its features. Both are engine labels.
//!
//! Version 0.1.0 reports neither.

use skep_proto::v1::Node;

use crate::{
    executor,
    node::reported::{has_plugin, label, lists},
    overlay::OVERLAY,
};

/// The label with the version of `swarmd`. The engine version of a node can be that of its Docker engine.
pub const VERSION: &str = "skep.version";

/// The label with the features of `swarmd`, separated by commas.
pub const FEATURES: &str = "skep.features";

/// Something that `swarmd` can do since some version. It has its word in the label [`FEATURES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feature(pub &'static str);

/// As a leader, the node runs global services and jobs.
pub const MODES: Feature = Feature("modes");

/// The node obeys [`STOP_WHEN_ISOLATED`](crate::executor::STOP_WHEN_ISOLATED).
pub const ISOLATION: Feature = Feature("isolation");

/// As a manager, the node obeys the cluster labels [`MIX`](crate::labels::MIX) and [`ENCRYPT`](crate::labels::ENCRYPT).
pub const NETWORKS: Feature = Feature("networks");

/// The node knows that the tmpfs options `null`, which engines store, mean none.
pub const NULL_OPTIONS: Feature = Feature("null-options");

/// As a manager, the node refuses the labels of [`host_access`](crate::host_access) to teams, and places tasks by them.
pub const HOST_ACCESS: Feature = Feature("host-access");

/// As a leader, the node keeps tasks with their [local volumes](crate::volume).
pub const VOLUMES: Feature = Feature("volumes");

/// As a leader, the node places tasks with a [read-only socket](crate::docker_socket) where that is enforced.
pub const DOCKER_SOCKET: Feature = Feature("docker-socket");

/// As a leader, the node gives an engine the role of its [machine](crate::machine).
pub const MACHINES: Feature = Feature("machines");

/// As a leader, the node runs jobs on their [schedules](crate::schedule).
pub const SCHEDULES: Feature = Feature("schedules");

/// As a manager, the node knows the rules of [Compose](crate::compose).
pub const COMPOSE: Feature = Feature("compose");

/// The node has [standby copies](crate::volume::standby) of volumes, and leases.
pub const STANDBYS: Feature = Feature("standbys");

/// The node reports its disks and descriptors before they run out. As a leader, it sends [notifications](crate::notify).
pub const FINDINGS: Feature = Feature("findings");

/// The node keeps the logs of tasks that are gone, and the last hour of its use.
pub const HISTORY: Feature = Feature("history");

/// As a manager, the node serves [users](crate::user), and records the changes that it receives.
pub const USERS: Feature = Feature("users");

/// The node keeps the services behind [the proxy](crate::https) apart. As a manager, it gives the proxy its routes.
pub const HTTPS: Feature = Feature("https");

/// As a leader, the node runs [images for several processors](crate::cluster_image::parts).
pub const PROCESSORS: Feature = Feature("processors");
/// The node gets the [lease](crate::volume::standby::NEEDS_LEASE) of a task before it starts the task.
pub const EARLY_LEASES: Feature = Feature("early-leases");

/// As a manager, the node stores [variables](crate::variables), and hides their values from viewers.
pub const VARIABLES: Feature = Feature("variables");

/// The node checks the specs of a deploy before they apply. As a leader, it passes these checks on.
pub const PREFLIGHT: Feature = Feature("preflight");

/// The node finds and hands over projects of Docker Compose. As a leader, it passes these calls on.
pub const ADOPTION: Feature = Feature("adoption");

/// The node exports and removes the images of its executor. As a leader, it keeps [copies](crate::image_copy) of them.
pub const IMAGE_CACHE: Feature = Feature("image-cache");

/// As a leader, the node removes the stacks that have [expired](crate::stack::expiry), and copies volumes.
pub const PREVIEWS: Feature = Feature("previews");

/// As a leader, the node gives tasks with [hooks](crate::labels::Hooks) only to nodes that run them.
pub const HOOKS: Feature = Feature("hooks");

/// The node exports host directories, and installs the temporary volumes of a restore. As a leader, it asks for both.
pub const RESTORES: Feature = Feature("restores");

/// The node isolates the tasks of a [drill](crate::drill).
pub const DRILLS: Feature = Feature("drills");

/// As a leader, the node issues the certificates of private domains, and orders none for them.
pub const PRIVATE_DOMAINS: Feature = Feature("private-domains");

/// As a leader, the node sends [notifications](crate::notify) to Discord and Telegram.
pub const CHATS: Feature = Feature("chats");

/// As a manager, the node gives the proxy all [routes](crate::routes). The node stops a task only when the proxy has
/// closed its connections to it.
pub const ROUTES: Feature = Feature("routes");

/// The node adds a subnet to a network without an interruption. As a leader, it lets networks [grow](crate::growth).
pub const GROWTH: Feature = Feature("network-growth");

/// The node inspects the listening sockets of its tasks. As a leader, it [checks](crate::reachability) all addresses.
pub const CHECKS: Feature = Feature("checks");

/// The node keeps [reserves](crate::reserve), and blocks [link-local addresses](crate::link_local). As a leader, it
/// passes these settings on.
pub const RESERVES: Feature = Feature("reserves");

/// As a leader, the node stops the members of a [quorum](crate::quorum) one at a time.
pub const QUORUMS: Feature = Feature("quorums");

/// The node reports whether it has [headroom](crate::reserve::has_headroom). As a leader, it runs
/// [canary updates](crate::labels::CANARY).
pub const CANARIES: Feature = Feature("canaries");

/// The features of this version.
pub const ALL: &[Feature] = &[
    MODES,
    ISOLATION,
    NETWORKS,
    NULL_OPTIONS,
    HOST_ACCESS,
    VOLUMES,
    DOCKER_SOCKET,
    MACHINES,
    SCHEDULES,
    COMPOSE,
    STANDBYS,
    FINDINGS,
    HISTORY,
    USERS,
    HTTPS,
    PROCESSORS,
    EARLY_LEASES,
    VARIABLES,
    PREFLIGHT,
    ADOPTION,
    IMAGE_CACHE,
    PREVIEWS,
    HOOKS,
    RESTORES,
    DRILLS,
    CHATS,
    PRIVATE_DOMAINS,
    GROWTH,
    ROUTES,
    CHECKS,
    RESERVES,
    QUORUMS,
    CANARIES,
];

/// Returns the value of [`FEATURES`] for this version.
pub fn of_this_version() -> String {
    Vec::from_iter(ALL.iter().map(|feature| feature.0)).join(",")
}

/// Returns the name of the release that a Skep node runs. Two releases report 0.2.0, and only the later has [`COMPOSE`].
pub fn release(node: &Node) -> &str {
    match label(node, VERSION) {
        None => "0.1.0",
        Some("0.2.0") if lists(node, FEATURES, COMPOSE.0) == Some(false) => "early 0.2.0",
        Some(version) => version,
    }
}

impl Feature {
    /// Whether a node has this feature. Docker engines have none. [`Ability`](crate::ability::Ability) answers the same
    /// for its executor.
    pub fn is_on(self, node: &Node) -> bool {
        lists(node, FEATURES, self.0) == Some(true)
    }

    /// Whether the node runs a version of Skep without this feature, so that an upgrade helps.
    pub fn needs_upgrade(self, node: &Node) -> bool {
        match lists(node, FEATURES, self.0) {
            Some(has_it) => !has_it,
            None if has_plugin(node, "Network", OVERLAY) => false,
            None if [MODES, ISOLATION].contains(&self) => is_first_release(node),
            None => node.description.is_some(),
        }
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
