//! The use of services or of a node in the last hour, which the nodes remember.

use serde::Serialize;
use skep_client::Client;
use skep_proto::skep::{
    ReadUsageHistoryRequest, Traffic, UsageSample, usage_history_client::UsageHistoryClient,
};
use tonic::Code;

use crate::{error::Error, usage::split_ids};

/// The mean use during half a minute, with the fields of the present use.
#[derive(Serialize)]
pub struct Sample {
    at: i64,
    cpus: f64,
    memory: u64,
    network: Option<[u64; 2]>,
    disk: Option<[u64; 2]>,
}

/// Returns the samples of `nodes/ID` or `services/ID,ID`, the oldest first. An older leader has none.
pub async fn read(client: &Client, path: &str) -> Result<Vec<Sample>, Error> {
    let mut request = ReadUsageHistoryRequest::default();
    match path.split_once('/') {
        Some(("nodes", id)) => id.clone_into(&mut request.node_id),
        Some(("services", ids)) => request.service_ids = split_ids(ids),
        _ => return Err(Error::unknown_call()),
    }
    let mut history = UsageHistoryClient::new(client.channel());
    match history.read_usage_history(request).await {
        Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
        answer => Ok(answer?
            .into_inner()
            .samples
            .iter()
            .map(Sample::from)
            .collect()),
    }
}

impl From<&UsageSample> for Sample {
    fn from(sample: &UsageSample) -> Self {
        let both = |traffic: Traffic| [traffic.input, traffic.output];
        Self {
            at: sample.at,
            cpus: sample.cpus,
            memory: sample.memory,
            network: sample.network.map(both),
            disk: sample.disk.map(both),
        }
    }
}
