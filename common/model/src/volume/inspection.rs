//! The facts about one volume for which the released messages of `ListLocalVolumes` have no field.

use prost::Message;
use skep_proto::skep::RunningTask;

/// The key of the response metadata that has an [`Inspection`].
pub const KEY: &str = "skep-volume-inspection-bin";

/// The largest encoded size in bytes. Some clients refuse more than 8 KiB of metadata.
const MAX_BYTES: usize = 4096;

/// The result of asking all nodes about one volume or host directory.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Inspection {
    /// The containers that can write to it.
    #[prost(message, repeated, tag = "1")]
    pub writers: Vec<ForeignContainer>,
    /// The IDs of the nodes that have not answered, although they are not down.
    #[prost(string, repeated, tag = "2")]
    pub unreachable: Vec<String>,
}

impl Inspection {
    /// Encodes as many entries as fit into metadata. Writers have priority.
    pub fn into_bytes(mut self) -> Vec<u8> {
        while self.encoded_len() > MAX_BYTES {
            match self.unreachable.len() {
                0 => self.writers.truncate(self.writers.len() / 2),
                count => self.unreachable.truncate(count / 2),
            }
        }
        self.encode_to_vec()
    }

    /// Reverses [`Self::into_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

/// A running container that is not a task of its node.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ForeignContainer {
    /// The ID of the node. The leader sets it.
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// Its name in the Docker engine.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The reference of its image.
    #[prost(string, tag = "3")]
    pub image: String,
    /// The name of its Compose project, if it has one.
    #[prost(string, tag = "4")]
    pub project: String,
}

impl ForeignContainer {
    /// Returns its entry in a node's answer to `ListVolumes`.
    pub fn into_answer(self) -> RunningTask {
        RunningTask {
            name: self.name,
            image: self.image,
            service_id: self.project,
            ..RunningTask::default()
        }
    }

    /// Reverses [`Self::into_answer`].
    pub fn from_answer(node_id: &str, entry: RunningTask) -> Self {
        Self {
            node_id: node_id.to_owned(),
            name: entry.name,
            image: entry.image,
            project: entry.service_id,
        }
    }

    /// Explains why a task does not start on a volume beside this container.
    pub fn refusal(&self, volume: &str) -> String {
        let name = &self.name;
        let command = match &*self.project {
            "" => format!("docker stop {name}"),
            project => format!("docker compose -p {project} down"),
        };
        format!(
            "the container {name} writes to {volume} already, and two writers destroy most databases; stop it on that node with `{command}`"
        )
    }
}
