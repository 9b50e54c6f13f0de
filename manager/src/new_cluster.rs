//! The object of a cluster that has a new identity.

use std::time::Duration;

use skep_orchestrator::network_keys;
use skep_proto::{
    Duration as WireDuration,
    v1::{
        Annotations, CaConfig, Cluster, ClusterSpec, DispatcherConfig, JoinTokens,
        OrchestrationConfig, RaftConfig, RootCa as WireRootCa,
    },
};
use skep_security::{JoinToken, RootCa};

/// Returns a cluster object with SwarmKit's defaults.
pub(crate) fn new_cluster(id: &str, ca: &RootCa) -> Cluster {
    let wire = |duration: Duration| WireDuration::try_from(duration).ok();
    let mut cluster = Cluster {
        id: id.to_owned(),
        spec: Some(ClusterSpec {
            annotations: Some(Annotations {
                name: "default".to_owned(),
                ..Default::default()
            }),
            orchestration: Some(OrchestrationConfig {
                task_history_retention_limit: 5,
            }),
            raft: Some(RaftConfig {
                snapshot_interval: 10_000,
                keep_old_snapshots: 0,
                log_entries_for_slow_followers: 500,
                heartbeat_tick: 1,
                election_tick: 10,
            }),
            dispatcher: Some(DispatcherConfig {
                heartbeat_period: wire(Duration::from_secs(5)),
            }),
            ca_config: Some(CaConfig {
                node_cert_expiry: wire(Duration::from_secs(90 * 24 * 3600)),
                ..Default::default()
            }),
            ..Default::default()
        }),
        root_ca: Some(WireRootCa {
            ca_key: ca.key_pem().cloned().unwrap_or_default(),
            ca_cert: ca.cert_pem().clone(),
            ca_cert_hash: ca.hash(),
            join_tokens: Some(JoinTokens {
                worker: JoinToken::generate(ca).to_string(),
                manager: JoinToken::generate(ca).to_string(),
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    network_keys::complete(&mut cluster);
    cluster
}
