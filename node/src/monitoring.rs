//! The HTTP endpoint for monitoring systems.
//!
//! | path | response |
//! |---|---|
//! | `/metrics` | all metrics of this node, for Prometheus |
//! | `/healthz` | 200 while the process responds. If it does not, restart it |
//! | `/readyz` | 200 if the node can do its work, else 503 with the reason. A restart does not help |
//!
//! A manager is ready when it knows a leader, has a vote, and has caught up with the leader. A worker is ready
//! when it has a session with a manager.
//!
//! Clients need no certificate here. So the endpoint changes nothing, and limits the connections, memory and
//! time of its clients.

mod serve;

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use skep_manager::observer::Observer as ManagerObserver;
use skep_metrics::Sample;
use skep_proto::v1::SessionMessage;
use skep_security::Tls;
use tokio::sync::watch;

pub use serve::Endpoint;

/// Reads the health and the metrics of a running node. Holding it does not keep the node running.
#[derive(Clone, Debug)]
pub struct Observer {
    pub(crate) tls: Tls,
    pub(crate) agent: skep_agent::Observer,
    pub(crate) volumes: Option<skep_agent::volumes::Volumes>,
    pub(crate) containers: Option<skep_agent::Containers>,
    /// The newest message of the managers.
    pub(crate) session: watch::Receiver<Option<Arc<SessionMessage>>>,
    /// `None` while the node is a worker.
    pub(crate) manager: watch::Receiver<Option<ManagerObserver>>,
    pub(crate) findings: skep_notify::Findings,
}

impl Observer {
    /// Returns the reason why the node cannot do its work, or `None` if it can.
    pub fn unready(&self) -> Option<&'static str> {
        match &*self.manager.borrow() {
            Some(manager) => manager.unready(),
            None if self.agent.is_connected() => None,
            None => Some("this node has no session with a manager"),
        }
    }

    /// Returns the metrics of the node and of this process in the format of Prometheus. With a hundred
    /// thousand tasks this takes some milliseconds. Must be called on a blocking thread of a tokio runtime.
    pub fn metrics(&self) -> String {
        let mut sample = tokio::runtime::Handle::current().block_on(self.agent.usage());
        self.node(&mut sample);
        self.agent.sample(&mut sample);
        let manager = self.manager.borrow().clone();
        if let Some(manager) = &manager {
            manager.sample(&mut sample);
            self.findings.sample(&mut sample);
        }
        sample.gauge(
            "swarm_node_manager",
            "1 if this node is a manager, else 0.",
            manager.is_some().into(),
        );
        sample.encode()
    }

    fn node(&self, sample: &mut Sample) {
        let credentials = self.tls.current();
        let identity = credentials.identity();
        sample.gauges(
            "swarm_node_info",
            "The identity of this node, in the labels. Always 1.",
            ["swarm_id", "node_id"],
            [([identity.cluster_id.clone(), identity.node_id.clone()], 1)],
        );
        sample.gauges(
            "swarmd_build_info",
            "The version of swarmd. Always 1.",
            ["version"],
            [([env!("CARGO_PKG_VERSION").to_owned()], 1)],
        );
        sample.gauge(
            "swarm_node_certificate_start_timestamp_seconds",
            "When the certificate of this node began to be valid, in Unix time.",
            unix_time(credentials.valid_from()),
        );
        sample.gauge(
            "swarm_node_certificate_expiry_timestamp_seconds",
            "When the certificate of this node expires, in Unix time.",
            unix_time(credentials.expires_at()),
        );
    }
}

fn unix_time(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_secs())
}
