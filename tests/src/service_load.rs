//! Creates services through the control API, and waits for their tasks.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use skep_proto::v1::{
    CreateServiceRequest, ListServiceStatusesRequest, ServiceSpec, control_client::ControlClient,
};
use tonic::transport::Channel;

/// Creates a service and returns its ID.
pub async fn create(
    client: &mut ControlClient<Channel>,
    spec: ServiceSpec,
) -> anyhow::Result<String> {
    let request = CreateServiceRequest { spec: Some(spec) };
    let created = client.create_service(request).await?.into_inner();
    Ok(created.service.context("no service in the answer")?.id)
}

/// Waits until this many tasks of a service run.
pub async fn running(
    client: &mut ControlClient<Channel>,
    service_id: &str,
    replicas: u64,
    limit: Duration,
) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        let services = vec![service_id.to_owned()];
        let request = ListServiceStatusesRequest { services };
        let found = client.list_service_statuses(request).await?.into_inner();
        let running = found.statuses.first().map_or(0, |it| it.running_tasks);
        if running >= replicas {
            return Ok(());
        }
        ensure!(
            start.elapsed() < limit,
            "only {running} of {replicas} tasks run after {limit:?}"
        );
        // The manager counts all tasks for each answer. So this asks rarely until the end is near.
        let left = (replicas - running) as f64 / replicas as f64;
        let pause = start.elapsed().mul_f64(left / 4.0);
        tokio::time::sleep(pause.max(Duration::from_millis(5))).await;
    }
}
