//! Three managers of Skep that run no tasks, and workers whose tasks do nothing.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use skep_proto::v1::{
    JoinTokens, ListClustersRequest, ListNodesRequest, Node, control_client::ControlClient,
    node_status::State, raft_member_status::Reachability,
};
use tonic::transport::Channel;

use super::{beside, group::Group};
use crate::control;

/// The port of the first manager. The others have the next ones.
const PORT: usize = 4240;

/// The first manager leads. Dropping this ends all nodes.
pub(super) struct Skep {
    pub(super) group: Group,
    pub(super) client: ControlClient<Channel>,
    tokens: JoinTokens,
}

impl Skep {
    pub(super) async fn start(swarmd: &Path) -> anyhow::Result<Self> {
        let mut group = Group::new()?;
        group.start(swarmd.to_owned(), &arguments(&group, 0))?;
        let socket = group.path("0.sock");
        let (client, tokens) = group
            .until(async || {
                let mut client = control::connect(&socket, false).await?;
                let listed = client.list_clusters(ListClustersRequest::default()).await?;
                let cluster = listed.into_inner().clusters.pop().context("no cluster")?;
                Ok((client, cluster.root_ca().join_tokens().clone()))
            })
            .await?;
        let mut skep = Self {
            group,
            client,
            tokens,
        };
        for number in 1..3 {
            let (own, token) = (arguments(&skep.group, number), &skep.tokens.manager);
            let all = format!("{own} --join-addr 127.0.0.1:{PORT} --join-token {token}");
            skep.group.start(swarmd.to_owned(), &all)?;
        }
        skep.wait_for(3, |node| {
            let status = node.manager_status.as_ref();
            status.is_some_and(|it| it.reachability() == Reachability::Reachable) && is_ready(node)
        })
        .await?;
        Ok(skep)
    }

    /// Starts one process with this many workers and further `flags`, and waits until they are ready.
    pub(super) async fn add_workers(&mut self, count: u64, flags: &str) -> anyhow::Result<()> {
        let token = &self.tokens.worker;
        let arguments = format!(
            "--join 127.0.0.1:{PORT} --token {token} --count {count} --ephemeral --state-dir . --log-level warn {flags}"
        );
        self.group.start(beside("agents")?, &arguments)?;
        self.wait_for(3 + count, is_ready).await
    }

    async fn wait_for(&mut self, count: u64, wanted: fn(&Node) -> bool) -> anyhow::Result<()> {
        let client = &mut self.client;
        self.group
            .until(async || has(client, count, wanted).await)
            .await
    }

    /// Returns the control socket of a manager.
    pub(super) fn socket(&self, number: usize) -> PathBuf {
        self.group.path(&format!("{number}.sock"))
    }
}

/// Fails unless the cluster has this many `wanted` nodes.
pub(super) async fn has(
    client: &mut ControlClient<Channel>,
    count: u64,
    wanted: fn(&Node) -> bool,
) -> anyhow::Result<()> {
    let listed = client.list_nodes(ListNodesRequest::default()).await?;
    let found = listed
        .get_ref()
        .nodes
        .iter()
        .filter(|it| wanted(it))
        .count();
    ensure!(found as u64 == count, "{found} of {count} nodes are ready");
    Ok(())
}

pub(super) fn is_ready(node: &Node) -> bool {
    node.status().state() == State::Ready
}

fn arguments(group: &Group, number: usize) -> String {
    let (path, port) = (group.path(&number.to_string()), PORT + number);
    let path = path.display();
    format!(
        "--state-dir {path} --listen-control-api {path}.sock --listen-docker-api {path}.docker \
         --listen-remote-api 127.0.0.1:{port} --executor process --availability drain"
    )
}
