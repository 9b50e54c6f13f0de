//! The containers of a node without an engine, as its Docker API needs them.

use std::{collections::BTreeMap, net::Ipv4Addr, path::PathBuf, time::SystemTime};

use skep_proto::v1::Task;

/// The container of a task.
#[derive(Clone, Debug, Default)]
pub struct NodeContainer {
    /// The task with expanded templates, and with the status that its node knows.
    pub task: Task,
    /// The labels, without those of the image.
    pub labels: BTreeMap<String, String>,
    /// The ID and the start time of the first process, while it runs.
    pub process: Option<(i32, SystemTime)>,
    /// The address on the bridge of the node.
    pub bridge_address: Option<Ipv4Addr>,
    /// The directory with the named volumes of the node.
    pub volumes_dir: PathBuf,
}
