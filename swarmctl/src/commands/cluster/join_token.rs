//! `swarmctl cluster join-token`.

use clap::{Args, ValueEnum};
use skep_client::{Client, JoinCommands, lookup};
use skep_model::rights::Level;
use skep_proto::v1::{KeyRotation, ListNodesRequest, NodeRole};

use super::change;
use crate::{Error, commands::Session};

/// Shows the command that adds a machine to the cluster.
#[derive(Debug, Args)]
pub(crate) struct JoinToken {
    /// Role of the new node
    #[arg(value_name = "ROLE")]
    role: JoinAs,
    /// Create a new token first. The old one stops working
    #[arg(long)]
    rotate: bool,
    /// Print only the token
    #[arg(short, long)]
    quiet: bool,
}

/// The role in which a machine joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum JoinAs {
    /// It runs tasks
    Worker,
    /// It manages the cluster, too
    Manager,
}

impl JoinToken {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        session.require(Level::Admin, None)?;
        let mut cluster = lookup::cluster(&client, "default").await?;
        if self.rotate {
            let rotation = KeyRotation {
                worker_join_token: self.role == JoinAs::Worker,
                manager_join_token: self.role == JoinAs::Manager,
                ..Default::default()
            };
            cluster = change(&client, cluster, rotation, |_| {}).await?;
        }
        let tokens = cluster.root_ca().join_tokens();
        let (role, token) = match self.role {
            JoinAs::Worker => (NodeRole::Worker, &tokens.worker),
            JoinAs::Manager => (NodeRole::Manager, &tokens.manager),
        };
        if self.quiet {
            return Ok(writeln!(session.io.out, "{token}")?);
        }
        let addr = manager_addr(&client).await?;
        let object = serde_json::json!({ "addr": addr, "joinToken": token });
        let addr = &addr;
        session.print_values(&object, || JoinCommands { role, addr, token }.to_string())
    }
}

/// Returns the address of the leader, or of another manager if there is no leader.
async fn manager_addr(client: &Client) -> Result<String, Error> {
    let mut control = client.control();
    let nodes = control.list_nodes(ListNodesRequest::default()).await?;
    let nodes = nodes.into_inner().nodes;
    let managers = nodes.into_iter().filter_map(|node| node.manager_status);
    managers
        .max_by_key(|status| status.leader)
        .map(|status| status.addr)
        .ok_or_else(|| Error::answer("no node is a manager"))
}
