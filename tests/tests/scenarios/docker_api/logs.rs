//! Following logs while the managers change.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use futures_util::StreamExt as _;
use serde_json::json;
use skep_tests::cluster::Cluster;
use tokio::time::timeout;

use super::Docker;

/// The time limit for the next lines.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Reads lines with numbers from a stream of frames.
struct Numbers {
    body: BodyDataStream,
    received: Vec<u8>,
}

impl Numbers {
    async fn next(&mut self) -> u64 {
        loop {
            // A frame has a head of eight bytes, which ends with the length.
            if let Some((head, rest)) = self.received.split_at_checked(8) {
                let length = u32::from_be_bytes(head[4..].try_into().unwrap());
                if let Some((line, _)) = rest.split_at_checked(length.try_into().unwrap()) {
                    let line = String::from_utf8(line.to_vec()).unwrap();
                    self.received.drain(..8 + line.len());
                    return line.trim().parse().unwrap_or_else(|_| panic!("{line}"));
                }
            }
            let frame = timeout(TIMEOUT, self.body.next()).await;
            let frame = frame
                .expect("lines come in time")
                .expect("the stream stays open");
            self.received.extend_from_slice(&frame.unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_of_logs_sees_each_line_once_when_the_leader_changes() {
    let mut cluster = Cluster::of_processes(3, 1).await;
    let leader = cluster.leader().await;
    let survivor = cluster.follower().await;
    let docker = Docker::at(&cluster, &survivor);
    let count = "i=0; while sleep 0.02; do i=$((i+1)); echo $i; done";
    let spec = json!({
        "Name": "count",
        "TaskTemplate": {
            "ContainerSpec": {"Image": "process", "Command": ["sh", "-c", count]},
            "Placement": {"Constraints": ["node.role == worker"]},
        },
    });
    docker.post("/services/create", &spec).await;
    docker.running("count", 1).await;
    let request = http::Request::get("/v1.50/services/count/logs?stdout=1&follow=1");
    let response = docker.gateway.answer(request.body(Body::empty()).unwrap());
    let mut numbers = Numbers {
        body: response.await.into_body().into_data_stream(),
        received: Vec::new(),
    };
    for expected in 1..=20 {
        assert_eq!(numbers.next().await, expected);
    }
    cluster.kill(&leader).await;
    // The task has written some of these lines while there was no leader.
    for expected in 21..=400 {
        assert_eq!(numbers.next().await, expected);
    }
}
