//! Calls for clusters.

mod redact;
mod root;

use std::collections::BTreeMap;

use bytes::Bytes;
use redact::redacted;
use skep_model::drill::{self, DRILL};
use skep_model::validate;
use skep_orchestrator::networks::policy::Policy;
use skep_proto::{Timestamp, v1::*};
use skep_raft::Ticks;
use skep_security::{JoinToken, RootCa};
use skep_store::By;

use super::{ApiError, Control, filter, require, stored, unsupported};
use crate::keys::settle_unlock_key;

pub(super) use skep_model::validate::cluster::NAME;

/// The time in seconds for which a removed node stays on the blacklist after its certificate has
/// expired. These 7 days protect against clocks that are slow.
const BLACKLIST_GRACE: i64 = 7 * 24 * 3600;

pub(super) async fn get(
    control: &Control,
    request: GetClusterRequest,
) -> Result<GetClusterResponse, ApiError> {
    let cluster = control.get::<Cluster>(&request.cluster_id)?;
    Ok(GetClusterResponse {
        cluster: Some(redacted(&cluster)),
    })
}

pub(super) async fn list(
    control: &Control,
    request: ListClustersRequest,
) -> Result<ListClustersResponse, ApiError> {
    let snapshot = control.store.snapshot();
    let filters = request.filters.unwrap_or_default();
    let common = filter::Common::from(&filters);
    let clusters = filter::select::<Cluster>(&snapshot, common.candidates())
        .into_iter()
        .filter(|cluster| common.pass(&***cluster))
        .map(|cluster| redacted(cluster))
        .collect();
    Ok(ListClustersResponse { clusters })
}

/// Returns all errors with which the control API would refuse the settings of a stored cluster.
pub(super) fn problems(cluster: &Cluster) -> Vec<ApiError> {
    let spec = cluster.spec();
    // The settings are checked like an update of a new cluster. That update also rotates a join token,
    // because every cluster must support this.
    let new = Cluster {
        fips: cluster.fips,
        ..Cluster::default()
    };
    let rotation = KeyRotation {
        worker_join_token: true,
        ..KeyRotation::default()
    };
    let results = [
        validate::values("ClusterSpec", spec).map_err(ApiError::from),
        check(spec),
        unsupported::cluster(&new, spec, &rotation),
    ];
    results.into_iter().filter_map(Result::err).collect()
}

pub(super) async fn update(
    control: &Control,
    request: UpdateClusterRequest,
) -> Result<UpdateClusterResponse, ApiError> {
    require(&request.cluster_id)?;
    let version = request.cluster_version.ok_or_else(ApiError::missing)?;
    let spec = request.spec.ok_or_else(ApiError::missing)?;
    let rotation = request.rotation.unwrap_or_default();
    check(&spec)?;
    // This may call external CAs, so it happens before the transaction. The version check in the
    // transaction detects if the cluster has changed in the meantime.
    let decided_on = control.get::<Cluster>(&request.cluster_id)?;
    if decided_on.meta().version() != &version {
        return Err(skep_store::Error::OutOfSequence.into());
    }
    validate::limits::cluster(&spec, decided_on.spec())?;
    if spec.annotations().labels.get(DRILL).map(String::as_str) != drill::original(&decided_on) {
        return Err(ApiError::FailedPrecondition(format!(
            "the label {DRILL} cannot be changed; only `swarmctl cluster setup --restore` makes a drill, or a real cluster"
        )));
    }
    let root_ca = root::desired(control, &decided_on, &spec).await?;
    let cluster = control
        .store
        .update(|tx| {
            let mut cluster = stored::<Cluster>(tx, &request.cluster_id)?;
            unsupported::cluster(&cluster, &spec, &rotation)?;
            let nodes = Vec::from_iter(tx.find(By::All));
            Policy::of_spec(&spec)
                .check(Policy::of_spec(cluster.spec()), &nodes, |node| {
                    tx.find(By::node(&node.id)).collect()
                })
                .map_err(ApiError::FailedPrecondition)?;
            cluster.meta_mut().version = Some(version);
            cluster.root_ca = Some(root_ca);
            // The CA is stored in `root_ca` now. A second copy of the key in the spec would only be
            // a risk.
            let mut spec = spec;
            spec.ca_config_mut().signing_ca_cert = Bytes::new();
            spec.ca_config_mut().signing_ca_key = Bytes::new();
            cluster.spec = Some(spec);
            settle_unlock_key(&mut cluster, rotation.manager_unlock_key);
            drop_expired(&mut cluster.blacklisted_certificates, tx.now());
            if rotation.worker_join_token {
                cluster.root_ca_mut().join_tokens_mut().worker = join_token(&cluster)?;
            }
            if rotation.manager_join_token {
                cluster.root_ca_mut().join_tokens_mut().manager = join_token(&cluster)?;
            }
            Ok::<_, ApiError>(tx.update(cluster)?)
        })
        .await?;
    Ok(UpdateClusterResponse {
        cluster: Some(redacted(&cluster)),
    })
}

/// Creates a join token for the cluster's root.
fn join_token(cluster: &Cluster) -> Result<String, ApiError> {
    let root = RootCa::from_pem(&cluster.root_ca().ca_cert, None)
        .map_err(|err| ApiError::Internal(format!("the stored root certificate: {err}")))?;
    Ok(JoinToken::generate(&root).to_string())
}

/// Removes nodes from the blacklist whose certificates expired long enough ago.
pub(super) fn drop_expired(
    blacklist: &mut BTreeMap<String, BlacklistedCertificate>,
    now: Timestamp,
) {
    blacklist.retain(|_, certificate| {
        certificate
            .expiry
            .is_none_or(|expiry| expiry.seconds.saturating_add(BLACKLIST_GRACE) >= now.seconds)
    });
}

fn check(spec: &ClusterSpec) -> Result<(), ApiError> {
    validate::cluster::check(spec)?;
    let ticks = spec.raft.as_ref().map(Ticks::of).transpose();
    ticks.map(drop).map_err(ApiError::invalid)
}

#[cfg(test)]
mod tests;
