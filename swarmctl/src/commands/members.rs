//! The flag and the check of the commands that stop members of a quorum.

use clap::Args;
use skep_client::{
    Client,
    quorum::{self, Waiver},
};
use skep_model::quorum::{Group, Obstacle};

use crate::Error;

/// The flag that overrides the wait for members.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct QuorumFlag {
    /// Do not wait for the members of a skep.quorum that are down now. The application may lose its quorum
    #[arg(long)]
    pub ignore_quorum: bool,
}

impl QuorumFlag {
    pub async fn read(self, client: &Client) -> Result<Waiver, Error> {
        Ok(Waiver::read(client, self.ignore_quorum).await?)
    }
}

/// Checks that the members on a node may stop, one after the other.
pub(crate) fn check(groups: &[Group], node_id: &str, waiver: &Waiver) -> Result<(), String> {
    waiver.obstacle(groups, node_id).map_or(Ok(()), |obstacle| {
        Err(format!(
            "its tasks are needed for {obstacle}; {}",
            Obstacle::REMEDY
        ))
    })
}

/// Like [`check`], with the current state of the cluster.
pub(crate) async fn check_now(
    client: &Client,
    node_id: &str,
    waiver: &Waiver,
) -> Result<(), String> {
    let groups = Box::pin(quorum::groups(client)).await;
    check(&groups.map_err(|error| error.to_string())?, node_id, waiver)
}
