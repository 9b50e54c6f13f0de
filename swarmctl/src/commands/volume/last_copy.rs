//! Finds the standbys that forbid the removal of their node.
//!
//! The leader checks its records too. The account also has the disks, so it notices a lost disk, and a dead server that
//! does not count as down yet.

use skep_client::{Client, standbys};
use skep_model::volume::account::{Account, Loss, Step};
use skep_proto_internal::inventory::InventoryDepth;

use super::local::account;
use crate::Error;

/// Asks the nodes, and returns the first of the [`refusals`].
pub(crate) async fn refusal(client: &Client, node_id: &str) -> Result<Option<String>, Error> {
    if standbys::list(client, "")
        .await?
        .iter()
        .all(|standby| standby.node_id != node_id)
    {
        return Ok(None);
    }
    let account = account(client, "", InventoryDepth::Describe).await?;
    Ok(refusals(&account, node_id).into_iter().next())
}

/// Returns the reasons against the removal of a node's standbys, each with its remedies.
pub(crate) fn refusals(account: &Account, node_id: &str) -> Vec<String> {
    let refusal = |loss| {
        match loss {
        Loss::LastStandby(_, volume) => Some(format!(
            "its standby may be the last copy of the volume {volume}, whose primary is unavailable; bring the primary \
             back, run `swarmctl volume failover {volume}`, or give the standby up with \
             `swarmctl volume rm --standby {volume} --node {node_id}`")),
        Loss::Snapshots(standby) => standby.volumes.first().map(|volume| format!(
            "its standby has your snapshots of the volume {volume}, which `swarmctl volume points` lists; delete them with \
             `swarmctl volume rm --point POINT {volume}`")),
        _ => None,
    }
    };
    account
        .losses(Step::LoseNode(node_id))
        .into_iter()
        .filter_map(refusal)
        .collect()
}
