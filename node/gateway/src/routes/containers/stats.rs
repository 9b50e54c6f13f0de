//! `docker stats`.

use std::{
    convert::Infallible,
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use axum::{body::Body, response::Response};
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use serde_json::{Value, json};
use skep_proto::skep::UsageCounters;
use tokio::time::sleep;

use super::Container;
use crate::{local::NodeContainers, request::Query, response::streamed};

const PERIOD: Duration = Duration::from_secs(1);

/// Clients use only the differences in the time of all processors, so it can begin anywhere.
static BEGINNING: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Answers `GET /containers/{id}/stats`. A stream ends with its container.
pub(super) fn stream(
    node: Arc<dyn NodeContainers>,
    container: Container,
    query: &Query,
) -> Response {
    let is_stream = query.get("stream").is_empty() || query.flag("stream");
    // A single answer needs an earlier measurement, unless the client does without a rate.
    let skipped = usize::from(!is_stream && !query.flag("one-shot") && container.is_running());
    let (container, first) = (Arc::new(container), Some(Value::Null));
    let samples = stream::unfold(first, move |before| {
        let (node, container) = (Arc::clone(&node), Arc::clone(&container));
        async move {
            let before = before?;
            if !before.is_null() {
                sleep(PERIOD).await;
            }
            let measured = node.usage(&container.local.task.id).await;
            let sample = sample(&container, measured.unwrap_or_default(), &before);
            Some((format!("{sample}\n"), measured.map(|_| sample)))
        }
    });
    let samples = samples
        .skip(skipped)
        .take(if is_stream { usize::MAX } else { 1 });
    streamed(
        "application/json",
        Body::from_stream(samples.map(Ok::<_, Infallible>)),
    )
}

fn sample(
    container: &Container,
    (counters, threads): (UsageCounters, u64),
    before: &Value,
) -> Value {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    let disk = counters
        .disk
        .map(|it| json!([{"op": "read", "value": it.input}, {"op": "write", "value": it.output}]));
    let or = |value: &Value, other: Value| {
        if value.is_null() {
            other
        } else {
            value.clone()
        }
    };
    let mut sample = json!({
        "id": container.id, "name": format!("/{}", container.name), "os_type": "linux",
        "read": Timestamp::now().to_string(), "preread": or(&before["read"], json!("0001-01-01T00:00:00Z")),
        "cpu_stats": {
            "cpu_usage": {"total_usage": counters.cpu_nanos},
            "system_cpu_usage": (BEGINNING.elapsed().as_nanos() as u64).wrapping_mul(cpus),
            "online_cpus": cpus,
        },
        "precpu_stats": or(&before["cpu_stats"], json!({"cpu_usage": {"total_usage": 0}})),
        // The caches are already subtracted.
        "memory_stats": {"usage": counters.memory, "limit": counters.memory_limit, "stats": {"inactive_file": 0}},
        "pids_stats": {"current": threads},
        "blkio_stats": {"io_service_bytes_recursive": disk},
    });
    if let Some(network) = counters.network {
        sample["networks"] =
            json!({"eth0": {"rx_bytes": network.input, "tx_bytes": network.output}});
    }
    sample
}
