use super::{Driver, Map, TlsInfo, Version};
use crate::json::{Hidden, object};

object! {
    /// The cluster: `GET /swarm`. `GET /info` contains it too, without the join tokens.
    Swarm {
        always "ID" id: String,
        always "Version" version: Version,
        always "CreatedAt" created_at: String,
        always "UpdatedAt" updated_at: String,
        always "Spec" spec: SwarmSpec,
        always "TLSInfo" tls_info: TlsInfo,
        always "RootRotationInProgress" root_rotation_in_progress: bool,
        always "DefaultAddrPool" default_addr_pool: Option<Vec<String>>,
        always "SubnetSize" subnet_size: u32,
        always "DataPathPort" data_path_port: u32,
        omit "JoinTokens" join_tokens: Option<JoinTokens>,
    }

    /// The tokens with which nodes join the cluster.
    JoinTokens {
        always "Worker" worker: Hidden,
        always "Manager" manager: Hidden,
    }

    /// The body of `POST /swarm/update`.
    SwarmSpec as "swarm.Spec" {
        omit "Name" name: String,
        always "Labels" labels: Map,
        always "Orchestration" orchestration: OrchestrationConfig,
        always "Raft" raft: RaftConfig,
        always "Dispatcher" dispatcher: DispatcherConfig,
        always "CAConfig" ca_config: CaConfig,
        always "TaskDefaults" task_defaults: TaskDefaults,
        always "EncryptionConfig" encryption_config: EncryptionConfig,
    }

    /// Settings of the orchestrators.
    OrchestrationConfig {
        omit "TaskHistoryRetentionLimit" task_history_retention_limit: Option<i64>,
    }

    /// Settings of the replicated log.
    RaftConfig {
        omit "SnapshotInterval" snapshot_interval: u64,
        omit "KeepOldSnapshots" keep_old_snapshots: Option<u64>,
        omit "LogEntriesForSlowFollowers" log_entries_for_slow_followers: u64,
        always "ElectionTick" election_tick: u32,
        always "HeartbeatTick" heartbeat_tick: u32,
    }

    /// Settings of the dispatcher.
    DispatcherConfig {
        omit "HeartbeatPeriod" heartbeat_period: i64,
    }

    /// Settings of the CA. Clients can set its certificate and key, but responses never contain them.
    CaConfig {
        omit "NodeCertExpiry" node_cert_expiry: i64,
        omit "ExternalCAs" external_cas: Vec<ExternalCa>,
        omit "SigningCACert" signing_ca_cert: String,
        omit "SigningCAKey" signing_ca_key: Hidden,
        omit "ForceRotate" force_rotate: u64,
    }

    /// A service that signs certificates in place of the managers.
    ExternalCa {
        always "Protocol" protocol: String,
        always "URL" url: String,
        omit "Options" options: Map,
        always "CACert" ca_cert: String,
    }

    /// The defaults for settings that a task spec omits.
    TaskDefaults {
        omit "LogDriver" log_driver: Option<Driver>,
    }

    /// Protection of the managers' data at rest.
    EncryptionConfig {
        always "AutoLockManagers" auto_lock_managers: bool,
    }

    /// The body of `POST /swarm/init`.
    InitRequest {
        always "ListenAddr" listen_addr: String,
        always "AdvertiseAddr" advertise_addr: String,
        always "DataPathAddr" data_path_addr: String,
        always "DataPathPort" data_path_port: u32,
        always "ForceNewCluster" force_new_cluster: bool,
        always "Spec" spec: SwarmSpec,
        always "AutoLockManagers" auto_lock_managers: bool,
        always "Availability" availability: String,
        always "DefaultAddrPool" default_addr_pool: Option<Vec<String>>,
        always "SubnetSize" subnet_size: u32,
    }

    /// The body of `POST /swarm/join`.
    JoinRequest {
        always "ListenAddr" listen_addr: String,
        always "AdvertiseAddr" advertise_addr: String,
        always "DataPathAddr" data_path_addr: String,
        always "RemoteAddrs" remote_addrs: Vec<String>,
        always "JoinToken" join_token: Hidden,
        always "Availability" availability: String,
    }

    /// The body of `POST /swarm/unlock`, and the answer to `GET /swarm/unlockkey`.
    UnlockKey as "swarm.UnlockRequest" {
        always "UnlockKey" unlock_key: Hidden,
    }
}
