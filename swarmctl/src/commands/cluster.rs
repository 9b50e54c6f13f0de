//! `swarmctl cluster`.

mod backup;
mod ca;
mod export;
mod inspect;
mod join_token;
mod key;
mod ls;
mod members;
mod reboot;
mod remove;
mod setup;
mod unlock;
mod unlock_key;
mod update;
mod upgrade;

use clap::Subcommand;
use skep_client::{Client, Conflicts};
use skep_proto::v1::{Cluster, ClusterSpec, GetClusterRequest, KeyRotation, UpdateClusterRequest};

use super::Session;
use crate::Error;

/// The subcommands of `swarmctl cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// List clusters. There is only one
    #[command(hide = true, alias = "list")]
    Ls(ls::Ls),
    /// Install swarmd on servers through ssh, and make them a cluster or add them to one
    Setup(setup::Setup),
    /// Move the tasks and volumes from a server, and take it out of the cluster through ssh
    Remove(remove::Remove),
    /// Upgrade swarmd on the servers through ssh, one at a time
    Upgrade(upgrade::Upgrade),
    /// Reboot the servers through ssh, one at a time, and keep the applications up
    Reboot(reboot::Reboot),
    /// Show the settings of the cluster and its join tokens
    Inspect(inspect::Inspect),
    /// Show the command that adds a worker or a manager
    JoinToken(join_token::JoinToken),
    /// Change the cluster
    Update(update::Update),
    /// Show the root CA certificate, or replace it on all nodes
    Ca(ca::Ca),
    /// Unlock this manager after a restart
    Unlock(unlock::Unlock),
    /// Show or replace the key that unlocks managers
    UnlockKey(unlock_key::UnlockKey),
    /// Show the managers: which one leads, which ones are reachable, and how many may still fail
    Members(members::Members),
    /// Write an encrypted backup of the cluster state
    Backup(backup::Backup),
    /// Write the state, the pushed images and all volumes as one archive, for disaster recovery
    Export(export::Export),
    /// Show how a restored cluster differs from its nodes, and resume scheduling
    Resume(backup::Resume),
}

impl ClusterCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        match self {
            Self::Ls(command) => command.run(session).await,
            Self::Setup(command) => Box::pin(command.run(session)).await,
            Self::Remove(command) => Box::pin(command.run(session)).await,
            Self::Upgrade(command) => Box::pin(command.run(session)).await,
            Self::Reboot(command) => Box::pin(command.run(session)).await,
            Self::Inspect(command) => command.run(session).await,
            Self::JoinToken(command) => command.run(session).await,
            Self::Update(command) => command.run(session).await,
            Self::Ca(command) => command.run(session).await,
            Self::Unlock(command) => command.run(session).await,
            Self::UnlockKey(command) => command.run(session).await,
            Self::Members(command) => command.run(session).await,
            Self::Backup(command) => command.run(session).await,
            Self::Export(command) => Box::pin(command.run(session)).await,
            Self::Resume(command) => command.run(session).await,
        }
    }
}

/// Updates `cluster` with the changes of `edit`. Repeats this with a new copy if another client has changed the
/// cluster meanwhile.
async fn change(
    client: &Client,
    mut cluster: Cluster,
    rotation: KeyRotation,
    edit: impl Fn(&mut ClusterSpec),
) -> Result<Cluster, Error> {
    let mut control = client.control();
    let cluster_id = cluster.id.clone();
    let missing = || Error::answer("no cluster");
    let mut conflicts = Conflicts::default();
    loop {
        edit(cluster.spec_mut());
        let request = UpdateClusterRequest {
            cluster_id: cluster_id.clone(),
            cluster_version: Some(*cluster.meta().version()),
            spec: cluster.spec.take(),
            rotation: Some(rotation),
        };
        match control.update_cluster(request).await {
            Ok(reply) => return reply.into_inner().cluster.ok_or_else(missing),
            Err(status) => conflicts.retry(status).await?,
        }
        let request = GetClusterRequest {
            cluster_id: cluster_id.clone(),
        };
        cluster = control
            .get_cluster(request)
            .await?
            .into_inner()
            .cluster
            .ok_or_else(missing)?;
    }
}
