//! The cluster.

use skep_proto::v1::{self, external_ca::CaProtocol};
use x509_parser::pem::Pem;

use super::{Invalid, values, words};
use crate::{
    api,
    json::{Base64, Hidden},
};

/// Converts the cluster to the JSON of `GET /swarm`. `GET /info` contains the same object without the join tokens.
pub fn to_json(cluster: &v1::Cluster) -> api::Swarm {
    let (meta, root) = (cluster.meta(), cluster.root_ca());
    let tokens = root.join_tokens();
    let pool = &cluster.default_address_pool;
    api::Swarm {
        id: cluster.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        spec: spec_to_json(cluster.spec()),
        tls_info: tls_info(root),
        root_rotation_in_progress: root.root_rotation.is_some(),
        default_addr_pool: (!pool.is_empty()).then(|| pool.clone()),
        subnet_size: cluster.subnet_size,
        data_path_port: cluster.vxlanudp_port,
        join_tokens: Some(api::JoinTokens {
            worker: Hidden(tokens.worker.clone()),
            manager: Hidden(tokens.manager.clone()),
        }),
    }
}

/// Returns the trusted root and the issuer of certificates. During a root rotation, the issuer is the new root.
fn tls_info(root: &v1::RootCa) -> api::TlsInfo {
    let rotation = root.root_rotation.as_ref();
    let issuer = rotation.map_or(&root.ca_cert, |rotation| &rotation.ca_cert);
    let mut info = api::TlsInfo {
        trust_root: String::from_utf8_lossy(&root.ca_cert).into_owned(),
        ..Default::default()
    };
    let pem = Pem::iter_from_buffer(issuer).next().and_then(Result::ok);
    if let Some(Ok(certificate)) = pem.as_ref().map(Pem::parse_x509) {
        let bytes = |der: &[u8]| Base64(der.to_vec().into());
        info.cert_issuer_subject = bytes(certificate.subject().as_raw());
        info.cert_issuer_public_key = bytes(certificate.public_key().raw);
    }
    info
}

/// Converts the cluster's settings to JSON. Omits the certificate and the key of the CA, because a client that sent
/// them back would start a rotation.
fn spec_to_json(spec: &v1::ClusterSpec) -> api::SwarmSpec {
    let (raft, ca) = (spec.raft(), spec.ca_config());
    let nanos = |duration: &Option<_>| duration.as_ref().map(values::nanos).unwrap_or_default();
    let external_cas = ca.external_cas.iter().map(|external| api::ExternalCa {
        protocol: words::word::<CaProtocol>(external.protocol),
        url: external.url.clone(),
        options: external.options.clone(),
        ca_cert: String::from_utf8_lossy(&external.ca_cert).into_owned(),
    });
    let log_driver = spec.task_defaults().log_driver.as_ref();
    api::SwarmSpec {
        name: spec.annotations().name.clone(),
        labels: spec.annotations().labels.clone(),
        orchestration: api::OrchestrationConfig {
            task_history_retention_limit: Some(spec.orchestration().task_history_retention_limit),
        },
        raft: api::RaftConfig {
            snapshot_interval: raft.snapshot_interval,
            keep_old_snapshots: Some(raft.keep_old_snapshots),
            log_entries_for_slow_followers: raft.log_entries_for_slow_followers,
            election_tick: raft.election_tick,
            heartbeat_tick: raft.heartbeat_tick,
        },
        dispatcher: api::DispatcherConfig {
            heartbeat_period: nanos(&spec.dispatcher().heartbeat_period),
        },
        ca_config: api::CaConfig {
            node_cert_expiry: nanos(&ca.node_cert_expiry),
            external_cas: external_cas.collect(),
            signing_ca_cert: String::new(),
            signing_ca_key: Hidden::default(),
            force_rotate: ca.force_rotate,
        },
        task_defaults: api::TaskDefaults {
            log_driver: log_driver.map(values::driver),
        },
        encryption_config: api::EncryptionConfig {
            auto_lock_managers: spec.encryption_config().auto_lock_managers,
        },
    }
}

/// Converts the cluster's settings for the control API. Settings that the client omitted are taken from `base`.
///
/// For a new swarm, `base` contains the defaults. For an update, `base` is empty, because an update replaces all
/// settings. The settings for forced root rotation and for autolock always come from the client.
///
/// # Errors
/// Returns the engine's message if the protocol of an external CA is not known.
pub fn spec_from_json(
    spec: api::SwarmSpec,
    base: v1::ClusterSpec,
) -> Result<v1::ClusterSpec, Invalid> {
    let mut merged = base;
    let annotations = merged.annotations_mut();
    set(&mut annotations.name, spec.name);
    set(&mut annotations.labels, spec.labels);

    let limit = spec.orchestration.task_history_retention_limit;
    let orchestration = merged.orchestration_mut();
    orchestration.task_history_retention_limit =
        limit.unwrap_or(orchestration.task_history_retention_limit);

    let raft = merged.raft_mut();
    set(&mut raft.snapshot_interval, spec.raft.snapshot_interval);
    let kept = spec.raft.keep_old_snapshots;
    raft.keep_old_snapshots = kept.unwrap_or(raft.keep_old_snapshots);
    set(
        &mut raft.log_entries_for_slow_followers,
        spec.raft.log_entries_for_slow_followers,
    );
    set(&mut raft.heartbeat_tick, spec.raft.heartbeat_tick);
    set(&mut raft.election_tick, spec.raft.election_tick);

    let heartbeat_period = values::set_duration(spec.dispatcher.heartbeat_period);
    set(
        &mut merged.dispatcher_mut().heartbeat_period,
        heartbeat_period,
    );

    let external_cas = spec.ca_config.external_cas.into_iter();
    let external_cas = external_cas.map(external_ca_from_json);
    let ca = merged.ca_config_mut();
    set(
        &mut ca.node_cert_expiry,
        values::set_duration(spec.ca_config.node_cert_expiry),
    );
    set(
        &mut ca.external_cas,
        external_cas.collect::<Result<_, _>>()?,
    );
    set(
        &mut ca.signing_ca_cert,
        spec.ca_config.signing_ca_cert.into(),
    );
    set(
        &mut ca.signing_ca_key,
        spec.ca_config.signing_ca_key.0.into(),
    );
    ca.force_rotate = spec.ca_config.force_rotate;

    let log_driver = spec.task_defaults.log_driver;
    let log_driver = log_driver.map(values::driver_from_json);
    set(&mut merged.task_defaults_mut().log_driver, log_driver);
    merged.encryption_config_mut().auto_lock_managers = spec.encryption_config.auto_lock_managers;
    Ok(merged)
}

/// Takes the given value unless it is the default.
fn set<T: Default + PartialEq>(current: &mut T, given: T) {
    if given != T::default() {
        *current = given;
    }
}

fn external_ca_from_json(external: api::ExternalCa) -> Result<v1::ExternalCa, Invalid> {
    Ok(v1::ExternalCa {
        protocol: words::required::<CaProtocol>("protocol", &external.protocol)?,
        url: external.url,
        options: external.options,
        ca_cert: external.ca_cert.into(),
    })
}
