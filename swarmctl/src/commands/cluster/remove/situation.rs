//! Reads everything on which the plan of a removal depends.

use skep_client::{
    Client,
    quorum::{self, Waiver},
    resources,
};
use skep_model::{features::VOLUMES, quorum::Group, task::slot_name, volume::account::Account};
use skep_proto::{
    skep::ClusterImage,
    v1::{Node, Task, TaskState},
};
use skep_proto_internal::inventory::InventoryDepth;

use crate::{
    Error,
    commands::{
        drain::{self, tasks},
        volume::local::account,
    },
    servers::{Facts, View},
};

/// A cluster, and the server that is to leave it.
#[derive(Debug, Default)]
pub(super) struct Situation {
    pub view: View,
    /// The node of the server. The cluster may have removed it already.
    pub node_id: Option<String>,
    /// `None` if the login has failed.
    pub server: Option<Facts>,
    /// Whether this command can reach the cluster only through that node.
    pub is_only_entrance: bool,
    /// The tasks that the node has now.
    pub tasks: Vec<Task>,
    /// The tasks that no other node would run.
    pub homeless: Vec<Homeless>,
    /// The copies of volumes on all nodes.
    pub account: Account,
    pub images: Vec<ClusterImage>,
    /// The quorums of applications.
    pub groups: Vec<Group>,
    pub waiver: Waiver,
}

/// A task that would wait after a drain.
#[derive(Debug)]
pub(super) struct Homeless {
    pub name: String,
    pub reason: String,
}

impl Situation {
    pub async fn read(
        client: &Client,
        view: View,
        node_id: Option<String>,
        server: Option<Facts>,
    ) -> Result<Self, Error> {
        let mut situation = Self {
            view,
            node_id,
            server,
            ..Self::default()
        };
        let Some(node) = situation.node().cloned() else {
            return Ok(situation);
        };
        // The plan refuses such managers. They may lack the calls below.
        if situation.older_managers().is_empty() {
            let raft = client.raft_status().await?.unwrap_or_default();
            let member = situation.view.member(&node.id);
            situation.is_only_entrance = member.is_some_and(|own| own.raft_id == raft.raft_id);
            situation.tasks = tasks(client).await?;
            situation.tasks.retain(|task| is_on(task, &node.id));
            situation.homeless = homeless(client, node, &situation.tasks).await?;
            situation.account = account(client, "", InventoryDepth::Verify).await?;
            situation.images = images(client).await?;
            situation.groups = Box::pin(quorum::groups(client)).await?;
        }
        Ok(situation)
    }

    /// Returns the ID of the node, or an empty text.
    pub fn id(&self) -> &str {
        self.node_id.as_deref().unwrap_or_default()
    }

    pub fn node(&self) -> Option<&Node> {
        self.view.node(self.id())
    }

    /// Returns the names of the managers that are up, and would not know where volumes are.
    pub fn older_managers(&self) -> Vec<&str> {
        let ids = self.view.members.iter().map(|member| &*member.node_id);
        let up = ids.filter(|id| self.view.check_up(id, false).is_ok());
        let older = up.filter(|id| !self.view.node(id).is_some_and(|node| VOLUMES.is_on(node)));
        older.map(|id| self.view.name(id)).collect()
    }
}

/// Whether the task of a service has a process on a node, or is about to have one.
pub(super) fn is_on(task: &Task, node_id: &str) -> bool {
    task.node_id == node_id
        && !task.service_id.is_empty()
        && (TaskState::Assigned..=TaskState::Running).contains(&task.status().state())
}

pub(super) async fn images(client: &Client) -> Result<Vec<ClusterImage>, Error> {
    let records = resources::list::<ClusterImage>(client).await?;
    Ok(records.into_iter().map(|(_, image)| image).collect())
}

async fn homeless(client: &Client, node: Node, tasks: &[Task]) -> Result<Vec<Homeless>, Error> {
    let waiting = drain::forecast(client, node)
        .await?
        .tasks
        .into_iter()
        .filter_map(|change| {
            let next = change.task.filter(|next| !next.reason.is_empty())?;
            let is_same =
                |task: &&Task| task.service_id == change.service_id && task.slot == next.slot;
            let task = tasks.iter().find(is_same)?;
            Some(Homeless {
                name: slot_name(&task.service_annotations().name, task.slot, ""),
                reason: next.reason,
            })
        });
    Ok(waiting.collect())
}
