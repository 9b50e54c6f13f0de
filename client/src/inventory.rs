//! Reads all copies of volumes, as the cluster has recorded them and as the nodes find them. This module is not part of the stable API.

use skep_model::node;
use skep_proto::{skep::ListLocalVolumesRequest, v1::ListNodesRequest};
use skep_proto_internal::inventory::{
    GetInventoryRequest, Inventory, InventoryDepth, InventoryNode, inventory_node::State,
    volume_copies_client::VolumeCopiesClient,
};
use tonic::{Code, Status, transport::Channel};

use crate::{Client, Error, standbys};

/// Returns a stub of the service for copies.
pub fn stub(client: &Client) -> VolumeCopiesClient<Channel> {
    VolumeCopiesClient::new(client.channel()).max_decoding_message_size(usize::MAX)
}

/// Returns the inventory of some volumes and their groups, or of all volumes if there are no names.
///
/// An older leader provides no reports, groups or estimates. A caller that may not ask the nodes gets only the standbys.
///
/// # Errors
/// Fails if the leader does not answer, or a name is not valid.
pub async fn read(
    client: &Client,
    names: Vec<String>,
    depth: InventoryDepth,
) -> Result<Inventory, Error> {
    match stub(client)
        .get_inventory(GetInventoryRequest {
            names: names.clone(),
            depth: depth.into(),
        })
        .await
    {
        Err(status) if is_unsupported(&status) && depth == InventoryDepth::Estimate => {
            Ok(Inventory::default())
        }
        Err(status) if is_unsupported(&status) => Box::pin(of_lists(client, names, depth)).await,
        reply => Ok(reply?.into_inner()),
    }
}

/// An older manager refuses an unknown call of a user as forbidden.
fn is_unsupported(status: &Status) -> bool {
    matches!(status.code(), Code::Unimplemented | Code::PermissionDenied)
}

async fn of_lists(
    client: &Client,
    mut names: Vec<String>,
    depth: InventoryDepth,
) -> Result<Inventory, Error> {
    let mut inventory = Inventory {
        standbys: standbys::list(client, "").await?,
        ..Inventory::default()
    };
    if names.is_empty() {
        names.push(String::new());
    }
    // Nodes find an unrecorded host directory only by its path.
    for name in names {
        let request = ListLocalVolumesRequest {
            name,
            node_id: String::new(),
            sizes: depth >= InventoryDepth::Measure,
        };
        match client.local_volumes().list_local_volumes(request).await {
            Err(status) if is_unsupported(&status) => return Ok(inventory),
            reply => inventory.volumes.extend(reply?.into_inner().volumes),
        }
    }
    let nodes = client
        .control()
        .list_nodes(ListNodesRequest::default())
        .await?
        .into_inner()
        .nodes;
    inventory
        .nodes
        .extend(nodes.iter().map(|node| InventoryNode {
            id: node.id.clone(),
            name: node::name(node).to_owned(),
            state: State::Unsupported.into(),
        }));
    Ok(inventory)
}
