//! The names with which nodes and managers describe Skep's own overlay networks in SwarmKit's messages.

/// The driver of networks without a driver name.
pub const OVERLAY: &str = "overlay";

/// The drivers whose networks exist separately on each node. The cluster allocates no addresses for them.
pub const NODE_LOCAL: [&str; 5] = ["bridge", "host", "ipvlan", "macvlan", "null"];

/// The name of the network plugin of a node that has Skep's overlay networks.
///
/// It is not `overlay`, because a leader that cannot tell such a node from a Docker engine would spread one network over
/// both.
pub const PLUGIN: &str = "skep-overlay";

/// The driver of the local networks through which a Docker engine outside of the swarm uses overlay networks.
pub const DRIVER: &str = "skep";

/// The engine label of a node that runs containers but cannot have overlay networks. Its value is the reason, with the
/// remedy.
pub const UNAVAILABLE: &str = "skep.no-overlay";

/// The engine label with a node's own UDP port for VXLAN. Nodes on one host need different ports.
pub const PORT: &str = "skep.data-path-port";

/// The status message of a running task that its node is about to stop. Such a task gets no new connections.
pub const STOPPING: &str = "stopping";

/// The engine label with a node's public key for WireGuard, in base64.
pub const PUBLIC_KEY: &str = "skep.wireguard-key";

/// The engine label of a node that has overlay networks but cannot encrypt them. Its value is the reason, with the remedy.
pub const NO_ENCRYPTION: &str = "skep.no-encryption";

/// The TCP and UDP port on which Docker engines gossip.
pub const ENGINE_GOSSIP: u16 = 7946;

/// The TCP and UDP port on which a manager takes part in that gossip. An engine may run on the same host.
pub const MANAGER_GOSSIP: u16 = 7947;
