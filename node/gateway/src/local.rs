//! The node that a gateway runs on: its membership in a cluster, and requests to change it.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{future::BoxFuture, stream::BoxStream};
use http::StatusCode;
use skep_model::{node_container::NodeContainer, volume::NodeVolume};
use skep_proto::{
    skep::{ExecRequest, UsageCounters},
    v1::{LogMessage, LogSubscriptionOptions, Peer, node_spec::Availability},
};
use tonic::Status;

use crate::{error::Error, json::Hidden};

/// The membership state of the node.
#[derive(Clone, Debug, PartialEq)]
pub enum State {
    /// The node is not a member of a cluster. It waits for a request to create or join one.
    Idle,
    /// The node is creating, joining or rejoining a cluster.
    Starting,
    /// The node is a manager that waits for its unlock key.
    Locked,
    /// The node is a member of a cluster.
    Member(Member),
}

/// A node that is a member of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Member {
    /// The ID of the node.
    pub id: String,
    /// Whether it runs a manager.
    pub is_manager: bool,
    /// The address at which managers see the node, if they have reported it.
    pub addr: String,
    /// The managers that the node knows.
    pub managers: Vec<Peer>,
}

/// The node that a gateway runs on.
pub trait LocalNode: Send + Sync {
    /// Returns the current membership state of the node.
    fn state(&self) -> State;

    /// Changes the membership of the node. On return, [`Self::state`] shows the new state. Dropping the future does not
    /// cancel the change.
    ///
    /// # Errors
    /// Returns the error for the client if the membership has not changed.
    fn change(&self, _change: Change) -> BoxFuture<'_, Result<(), Error>> {
        let message = "the membership of this node cannot be changed through this socket";
        Box::pin(async move { Err(Error::new(StatusCode::FORBIDDEN, message)) })
    }

    /// Returns the volumes of the node, while it runs containers.
    fn volumes(&self) -> Option<Arc<dyn NodeVolumes>> {
        None
    }

    /// Returns the containers of the node, while it runs them without an engine.
    fn containers(&self) -> Option<Arc<dyn NodeContainers>> {
        None
    }
}

/// The containers of a node. Each is named by the ID of its task.
#[tonic::async_trait]
pub trait NodeContainers: Send + Sync {
    /// Returns all containers, also those that have ended.
    async fn list(&self) -> Vec<NodeContainer>;

    /// Returns the log of a container.
    async fn logs(
        &self,
        task_id: &str,
        options: LogSubscriptionOptions,
    ) -> Result<BoxStream<'static, Result<LogMessage, Status>>, Status>;

    /// Returns the counters of a running container, and the number of its processes and threads.
    async fn usage(&self, task_id: &str) -> Option<(UsageCounters, u64)>;

    /// Starts a command in a container.
    async fn exec(
        &self,
        task_id: &str,
        request: ExecRequest,
    ) -> Result<skep_access::Stream, Status>;

    /// Returns the images of the node.
    fn images(&self) -> skep_images::Store;
}

/// The named volumes of a node.
#[tonic::async_trait]
pub trait NodeVolumes: Send + Sync {
    /// Returns the volume with this name, or all if it is empty.
    async fn list(&self, name: &str) -> Result<Vec<NodeVolume>, Status>;

    /// Creates a volume unless it exists.
    async fn create(&self, volume: NodeVolume) -> Result<NodeVolume, Status>;

    /// Deletes a volume with its data.
    async fn remove(&self, name: &str) -> Result<(), Status>;

    /// Returns the IDs of the tasks on the node that have a volume, also of those that have ended.
    fn tasks(&self, name: &str) -> Vec<String>;

    /// Returns the volumes that were moved or imported to the node, and have had no task since.
    async fn awaiting_first_task(&self) -> Result<BTreeSet<String>, Status>;
}

/// A change of the membership of a node.
#[derive(Debug)]
pub enum Change {
    /// Create a new cluster.
    Found(Found),
    /// Join a cluster.
    Join(Join),
    /// Leave the cluster, and delete the state of the node.
    Leave {
        /// Whether the node leaves even if its manager cannot leave the Raft group.
        force: bool,
    },
}

/// The settings for creating a cluster.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// The addresses and the availability of the node.
    pub reach: Reach,
    /// Whether to continue with the data of this manager, without the other managers.
    pub force_new_cluster: bool,
    /// The pools from which networks get their subnets, such as `10.0.0.0/8`. None means the default.
    pub address_pools: Vec<String>,
    /// The prefix length of the subnets from these pools.
    pub subnet_size: u32,
    /// The UDP port for the traffic of networks. 0 means the default.
    pub data_path_port: u32,
}

/// The settings for joining a cluster.
#[derive(Clone, Debug)]
pub struct Join {
    /// The addresses and the availability of the node. The addresses apply if it becomes a manager.
    pub reach: Reach,
    /// The addresses of managers. There is at least one.
    pub managers: Vec<String>,
    /// The join token.
    pub token: Hidden,
}

/// The addresses and the availability of a node. An empty address defaults to the daemon's configuration.
#[derive(Clone, Debug, Default)]
pub struct Reach {
    /// `HOST:PORT` on which a manager listens.
    pub listen_addr: String,
    /// `HOST[:PORT]` at which others reach a manager.
    pub advertise_addr: String,
    /// Whether the node accepts tasks.
    pub availability: Availability,
}
