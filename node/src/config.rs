//! The configuration of a node.

use std::{path::PathBuf, sync::Arc};

use skep_agent::{OnStop, executor::Executor};
use skep_manager::{server::WebLogin, users::DockerApi};
use skep_proto::v1::{GenericResource, node_spec::Availability};
use skep_raft::LogKind;
use skep_security::{Dial, UnlockKey};

/// The configuration of a node.
#[derive(Clone)]
pub struct Config {
    /// The directory for everything that the node stores.
    pub state_dir: PathBuf,
    /// The cluster to join on the first start. Without it, the node creates a new cluster. On later starts, this is the
    /// address of another manager.
    pub join: Option<Join>,
    /// Whether to form a new cluster with the data in the log of this manager, without the other managers.
    pub force_new_cluster: bool,
    /// The storage format for the Raft log of a new manager.
    pub raft_log: LogKind,
    /// The directories in which a manager looks for secret drivers, in this order.
    pub plugin_dirs: Vec<PathBuf>,
    /// `ip:port` on which a manager listens for nodes.
    pub listen_remote_api: String,
    /// `host[:port]` at which others reach this manager.
    pub advertise_addr: Option<String>,
    /// Whether a manager relays the gossip of Docker engines while no engine runs on its host.
    pub gossip_relay: bool,
    /// The path of the control socket of a manager.
    pub listen_control_api: PathBuf,
    /// Creates links to the web page of this node, if it serves one.
    pub web_login: Option<WebLogin>,
    /// Serves the Docker API to users with a key.
    pub docker_api: Option<DockerApi>,
    /// The name that lists of nodes show.
    pub hostname: String,
    /// The executor that runs the tasks of the node.
    pub executor: Arc<dyn Executor>,
    /// The generic resources that the node offers.
    pub generic_resources: Vec<GenericResource>,
    /// The address pool of a cluster that this node creates. `None` means the default.
    pub address_pool: Option<ipnet::Ipv4Net>,
    /// This node's UDP port for overlay networks. `None` means that of the cluster.
    pub vxlan_port: Option<u16>,
    /// Whether the node accepts tasks. This applies only to the first start.
    pub availability: Availability,
    /// Whether tasks continue to run after the node has stopped.
    pub on_stop: OnStop,
    /// Opens the connections to other nodes.
    pub dialer: Arc<dyn Dial>,
    /// The key that opens a locked key file. Without the right key, the node waits for it.
    pub unlock_key: Option<UnlockKey>,
}

/// The cluster to join.
#[derive(Clone, Debug)]
pub struct Join {
    /// `host:port` of any manager.
    pub addr: String,
    /// A join token of the cluster. Existing members do not need one.
    pub token: Option<String>,
}
