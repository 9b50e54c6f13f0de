//! One load generator for Skep, Docker, etcd and Nomad. Each client waits for an answer before its next call.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use prost::Message;
use serde::Serialize;
use skep_proto::{
    id,
    v1::{Annotations, ConfigSpec, CreateConfigRequest, GetConfigRequest},
};
use tokio::task::JoinSet;

use crate::{
    control::{Call, Direct},
    http1::Http1,
};

/// The value of each write.
const VALUE: [u8; 100] = [b'x'; 100];

/// A client with the call that it repeats.
#[derive(Debug)]
pub enum Client {
    /// Creates configs through the control API.
    Configs(Direct, Call),
    /// Reads one config.
    Reader(Direct, Call, GetConfigRequest),
    /// Puts keys into etcd.
    Etcd(Direct, Call),
    /// Creates variables of Nomad.
    Nomad(Http1),
}

/// The request of etcd's `KV.Put`.
#[derive(Message)]
struct Put {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

impl Client {
    /// Makes one call. A write creates `key`.
    pub async fn call(&mut self, key: String) -> anyhow::Result<Bytes> {
        match self {
            Self::Configs(client, call) => client.call(call, &config_request(key)).await,
            Self::Reader(client, call, request) => client.call(call, request).await,
            Self::Etcd(client, call) => {
                let value = Bytes::from_static(&VALUE);
                client.call(call, &Put { key, value }).await
            }
            Self::Nomad(client) => {
                let body = format!(r#"{{"Items":{{"v":"{}"}}}}"#, str::from_utf8(&VALUE)?);
                let path = format!("/v1/var/{key}");
                client.send(Method::PUT, &path, body).await
            }
        }
    }
}

/// Returns the request that creates a config of 100 bytes.
pub fn config_request(name: String) -> CreateConfigRequest {
    let spec = ConfigSpec {
        annotations: Some(Annotations {
            name,
            ..Default::default()
        }),
        data: Bytes::from_static(&VALUE),
        ..Default::default()
    };
    CreateConfigRequest { spec: Some(spec) }
}

/// The result of a run.
#[derive(Debug, Serialize)]
pub struct Writes {
    /// The number of successful calls.
    #[serde(skip)]
    pub count: usize,
    /// Their rate.
    pub writes_per_s: f64,
    /// Their median duration.
    pub p50_us: u64,
    /// The duration that one in a hundred exceeds.
    pub p99_us: u64,
    /// The longest duration.
    pub max_us: u64,
    /// The number of failed calls.
    pub errors: u64,
}

/// Lets all clients call for this time. No key is used twice.
pub async fn run(clients: Vec<Client>, time: Duration) -> anyhow::Result<Writes> {
    let (run, start) = (id::random(), Instant::now());
    let mut writers = JoinSet::new();
    for (number, mut client) in clients.into_iter().enumerate() {
        let run = run.clone();
        writers.spawn(async move {
            let (mut latencies, mut errors) = (Vec::new(), 0_u64);
            while start.elapsed() < time {
                let key = format!("load-{run}-{number}-{}", latencies.len() as u64 + errors);
                let before = Instant::now();
                match client.call(key).await {
                    Ok(_) => latencies.push(before.elapsed().as_micros() as u64),
                    Err(_) => errors += 1,
                }
            }
            (latencies, errors)
        });
    }
    let (mut latencies, mut errors) = (Vec::new(), 0);
    while let Some(writer) = writers.join_next().await {
        let (own, failed) = writer?;
        latencies.extend(own);
        errors += failed;
    }
    let seconds = start.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let at = |share: f64| -> u64 {
        let index = (latencies.len() as f64 * share) as usize;
        *latencies.get(index).or(latencies.last()).unwrap_or(&0)
    };
    Ok(Writes {
        count: latencies.len(),
        writes_per_s: latencies.len() as f64 / seconds,
        p50_us: at(0.5),
        p99_us: at(0.99),
        max_us: at(1.0),
        errors,
    })
}
