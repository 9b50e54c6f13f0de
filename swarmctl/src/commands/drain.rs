//! The reads that the commands need which empty a node.

use skep_client::Client;
use skep_proto::{
    skep::{ForecastNodeRequest, ForecastNodeResponse, forecast_client::ForecastClient},
    v1::{ListTasksRequest, Node, Task, UpdateNodeRequest, node_spec::Availability},
};

use crate::Error;

/// Returns what a drain of a node would do to the tasks.
pub(super) async fn forecast(
    client: &Client,
    mut node: Node,
) -> Result<ForecastNodeResponse, Error> {
    node.spec_mut().set_availability(Availability::Drain);
    let update = Some(UpdateNodeRequest {
        node_version: node.meta().version,
        node_id: node.id,
        spec: node.spec,
    });
    let mut forecasts = ForecastClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    Ok(forecasts
        .forecast_node(ForecastNodeRequest { update })
        .await?
        .into_inner())
}

/// Returns all tasks of the cluster.
pub(super) async fn tasks(client: &Client) -> Result<Vec<Task>, Error> {
    let listed = client
        .control()
        .list_tasks(ListTasksRequest::default())
        .await?;
    Ok(listed.into_inner().tasks)
}
