//! Takes Docker's socket from a proxy of an earlier release, once each manager writes all routes into its file.

use std::{path::Path, time::Duration};

use skep_client::{Access, Caller, Client, Error};
use skep_model::{
    features::ROUTES,
    https::{self, PROXY},
    labels::RESTORED,
    routes::proxy::without_socket,
};
use skep_proto::v1::{
    Cluster, Node, NodeRole, Service, UpdateServiceRequest, update_status::UpdateState,
};
use skep_store::{By, Snapshot};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::world::Local;

const TICK: Duration = Duration::from_secs(5);

fn request(snapshot: &Snapshot) -> Option<UpdateServiceRequest> {
    let mut named = snapshot.find::<Service>(By::name(PROXY));
    let proxy = named.find(|service| https::is_proxy(service.spec().annotations()))?;
    let spec = without_socket(proxy.spec())?;
    // After a failed update, an admin decides. `swarmctl https enable` tries again.
    let is_settled = proxy
        .update_status
        .iter()
        .all(|status| status.state() == UpdateState::Completed);
    let mut managers = snapshot
        .all::<Node>()
        .filter(|node| node.role() == NodeRole::Manager);
    let mut clusters = snapshot.all::<Cluster>();
    let is_restored =
        clusters.any(|cluster| cluster.spec().annotations().labels.contains_key(RESTORED));
    (is_settled && !is_restored && managers.all(|node| ROUTES.is_on(node))).then(|| {
        UpdateServiceRequest {
            service_id: proxy.id.clone(),
            service_version: proxy.meta().version,
            spec: Some(spec),
            ..Default::default()
        }
    })
}

pub(crate) async fn run(control_socket: &Path, local: &impl Fn() -> Option<Local>) {
    loop {
        sleep(TICK).await;
        let leading = local().filter(|local| local.is_leading && local.is_current);
        let Some(request) = leading.and_then(|local| request(&local.snapshot)) else {
            continue;
        };
        match Box::pin(send(control_socket, request)).await {
            Ok(()) => info!("the proxy is updated, and no longer needs Docker's socket"),
            Err(error) => warn!(%error, "cannot update the proxy; retrying"),
        }
    }
}

async fn send(control_socket: &Path, request: UpdateServiceRequest) -> Result<(), Error> {
    let caller = Caller {
        name: "routes".to_owned(),
        access: Access::default(),
    };
    let client = Client::connect_as(control_socket, &caller).await?;
    client.control().update_service(request).await?;
    Ok(())
}
