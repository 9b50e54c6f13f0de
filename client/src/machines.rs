//! Shows and changes a machine as one node, even if a `swarmd` and a Docker engine on it are both members. The control
//! API has an object for each of them.

use skep_model::{
    machine::{ENGINE, Pairs},
    node::{label, own_hostname},
};
use skep_proto::{
    skep::{MoveLeadershipRequest, leadership_client::LeadershipClient},
    v1::{
        GetNodeRequest, ListNodesRequest, Node, NodeRole, NodeSpec, RemoveNodeRequest,
        UpdateNodeRequest, list_nodes_request::Filters, node_spec::Availability,
        node_status::State,
    },
};
use tonic::Code;

use crate::{Client, Conflicts, Error};

/// Reads the machines with two nodes.
pub async fn pairs(client: &Client) -> Result<Pairs, Error> {
    let list = async |filters| {
        let listed = client
            .control()
            .list_nodes(ListNodesRequest {
                filters: Some(filters),
            })
            .await;
        listed.map(|it| it.into_inner().nodes)
    };
    let labels = [(ENGINE.to_owned(), String::new())].into();
    let mut nodes = match list(Filters {
        labels,
        ..Filters::default()
    })
    .await
    {
        // An older manager refuses this filter to a team.
        Err(status) if status.code() == Code::PermissionDenied => Vec::new(),
        listed => listed?,
    };
    let id_prefixes = Vec::from_iter(
        nodes
            .iter()
            .filter_map(|it| label(it, ENGINE))
            .map(str::to_owned),
    );
    if !id_prefixes.is_empty() {
        nodes.extend(
            list(Filters {
                id_prefixes,
                ..Filters::default()
            })
            .await?,
        );
    }
    Ok(Pairs::among(&nodes))
}

/// The machine that a user has named.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Machine {
    /// Its only node, or its engine. The leader applies a new availability and new labels to the `swarmd` too.
    pub node: Node,
    /// The `swarmd` beside the engine.
    pub swarmd: Option<Node>,
    /// The node that users see.
    pub merged: Node,
    /// Whether the user has given the name of a machine with two nodes, and no ID.
    pub is_named: bool,
}

impl Machine {
    /// Returns its nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.swarmd.iter().chain([&self.node])
    }

    /// Returns the IDs that its tasks can have as their node.
    pub fn ids(&self) -> Vec<String> {
        self.nodes().map(|it| it.id.clone()).collect()
    }

    /// Changes the spec of its only node or its engine, and sets the availability of both daemons. Returns that node.
    pub async fn update(
        &self,
        client: &Client,
        availability: Option<Availability>,
        edit: impl Fn(&mut NodeSpec),
    ) -> Result<Node, Error> {
        let set = |spec: &mut NodeSpec| {
            availability
                .into_iter()
                .for_each(|it| spec.set_availability(it))
        };
        // The engine comes first. Beside a drained engine, an active `swarmd` would start its tasks with empty volumes.
        let node = Box::pin(write(client, self.node.clone(), |spec| {
            set(spec);
            edit(spec);
        }))
        .await?;
        // The leader passes on only a change, so a `swarmd` that has joined drained would stay so. It must stay so while
        // the engine is a manager, because a leader of Docker gives both daemons a task of each global service.
        let is_due = availability
            .is_some_and(|it| it == Availability::Drain || node.role() == NodeRole::Worker);
        if let Some(swarmd) = self.swarmd.clone().filter(|_| is_due) {
            Box::pin(write(client, swarmd, set)).await?;
        }
        Ok(node)
    }

    /// Changes the role of the engine, or else of the `swarmd`. Returns the changed node.
    pub async fn set_role(
        &self,
        client: &Client,
        role: NodeRole,
        of_engine: bool,
    ) -> Result<Node, Error> {
        let stays_manager = self
            .swarmd
            .as_ref()
            .is_some_and(|it| it.role() == NodeRole::Manager);
        if of_engine
            && stays_manager
            && (self.node.role(), role) == (NodeRole::Manager, NodeRole::Worker)
        {
            // A leader of Docker knows no pairs, so it would evict the tasks for managers.
            LeadershipClient::new(client.channel())
                .move_leadership(MoveLeadershipRequest {})
                .await?;
        }
        let node = self
            .swarmd
            .as_ref()
            .filter(|_| !of_engine)
            .unwrap_or(&self.node);
        Box::pin(write(client, node.clone(), |spec| {
            spec.set_desired_role(role)
        }))
        .await
    }

    /// Removes the node with the ID that the user has given, or the nodes with the name.
    pub async fn remove(&self, client: &Client, force: bool) -> Result<Vec<&Node>, Error> {
        let is_ready = |node: &Node| node.status().state() == State::Ready;
        let mut nodes = match self.is_named {
            // Without force, a working engine with another name stays and does not cause a refusal.
            true => Vec::from_iter(self.nodes().filter(|it| {
                force || own_hostname(it) == own_hostname(&self.merged) || !is_ready(it)
            })),
            false => vec![&self.node],
        };
        // A node that the leader would refuse comes first, so that a refusal removes nothing.
        nodes.sort_by_key(|it| (it.spec().desired_role() != NodeRole::Manager, !is_ready(it)));
        for node in &nodes {
            client
                .control()
                .remove_node(RemoveNodeRequest {
                    node_id: node.id.clone(),
                    force,
                })
                .await?;
        }
        Ok(nodes)
    }
}

/// Updates `node` with the changes of `edit`. Repeats this with a new copy if the node has changed meanwhile.
/// Managers also write to nodes, for example when one connects.
pub async fn write(
    client: &Client,
    mut node: Node,
    edit: impl Fn(&mut NodeSpec),
) -> Result<Node, Error> {
    let mut control = client.control();
    let node_id = node.id.clone();
    let missing = || Error::Answer("no node".to_owned());
    let mut conflicts = Conflicts::default();
    loop {
        edit(node.spec_mut());
        let request = UpdateNodeRequest {
            node_id: node_id.clone(),
            node_version: Some(*node.meta().version()),
            spec: node.spec.take(),
        };
        match control.update_node(request).await {
            Ok(reply) => return reply.into_inner().node.ok_or_else(missing),
            Err(status) => conflicts.retry(status).await?,
        }
        let request = GetNodeRequest {
            node_id: node_id.clone(),
        };
        node = control
            .get_node(request)
            .await?
            .into_inner()
            .node
            .ok_or_else(missing)?;
    }
}
