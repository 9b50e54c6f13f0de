//! Sends waiting certificate requests to the external CA, if the cluster has one.
//!
//! This needs the network, so it is not a reconciler and has its own driver.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rand::seq::SliceRandom as _;
use skep_proto::v1::{Cluster, Node};
use skep_security::{ExternalCa, ExternalCaError, Identity, Tls};
use skep_store::{Error, Kind, Route, Snapshot, Store};
use tokio::time::{Instant, timeout_at};
use tracing::{error, warn};

use super::{
    authority::{Authority, External},
    signer::{settle, waits},
};

/// The pause before an unreachable external CA is tried again. A change of the cluster ends the
/// pause.
const RETRY: Duration = Duration::from_secs(10);

/// The number of concurrent requests. After this many unanswered requests, the remaining ones are postponed.
const CONCURRENCY: usize = 8;

/// Runs until this manager stops leading.
pub(crate) async fn run(store: Store, tls: Tls, cluster_id: String) {
    let (_, mut changes) = store.watch([Route::Kind(Kind::Node), Route::Kind(Kind::Cluster)]);
    loop {
        let snapshot = store.snapshot();
        let cluster = snapshot.get::<Cluster>(&cluster_id).cloned();
        // Most clusters have no external CA. Nodes change often, so this check avoids looking at
        // them.
        let some = cluster
            .as_ref()
            .filter(|cluster| !cluster.spec().ca_config().external_cas.is_empty());
        let signed = match some.map(|cluster| Authority::of(cluster)) {
            Some(Authority::External(ca)) => {
                sign_all(&store, &snapshot, &tls, &cluster_id, ca).await
            }
            _ => Ok(true),
        };
        drop(snapshot);
        let retry_at = match signed {
            Ok(true) => None,
            Ok(false) => Some(Instant::now() + RETRY),
            Err(Error::LostLeadership) => return,
            Err(err) => {
                warn!(%err, "cannot store a certificate of the external CA");
                Some(Instant::now() + RETRY)
            }
        };
        // During the pause, only a change of the cluster matters. It may contain a new URL.
        loop {
            match retry_at {
                None => drop(changes.next().await),
                Some(at) => drop(timeout_at(at, changes.next()).await),
            }
            let now = store.snapshot().get::<Cluster>(&cluster_id).cloned();
            if retry_at.is_none_or(|at| Instant::now() >= at) || now != cluster {
                break;
            }
        }
    }
}

/// Requests all waiting certificates. Returns `false` if a request must be retried.
async fn sign_all(
    store: &Store,
    snapshot: &Snapshot,
    tls: &Tls,
    cluster_id: &str,
    External {
        root,
        urls,
        intermediate,
    }: External,
) -> Result<bool, Error> {
    let mut waiting: Vec<_> = snapshot
        .all::<Node>()
        .filter(|node| waits(node))
        .cloned()
        .collect();
    if waiting.is_empty() {
        return Ok(true);
    }
    // The order is random. Otherwise the same unanswered requests could block all others for ever.
    waiting.shuffle(&mut rand::rng());
    let ca = match ExternalCa::new(tls, &root, urls) {
        Ok(ca) => ca.with_intermediate(intermediate),
        Err(err) => {
            error!(%err, "cannot issue certificates; the root certificate of the external CA is unusable");
            return Ok(true);
        }
    };
    let ca = &ca;
    let mut answers = stream::iter(waiting)
        .map(|node| async move {
            let who = Identity {
                node_id: node.id.clone(),
                role: node.role().into(),
                cluster_id: cluster_id.to_owned(),
            };
            let answer = ca.issue(&node.certificate().csr, &who).await;
            (node, who, answer)
        })
        .buffer_unordered(CONCURRENCY);
    let mut unanswered = 0;
    while let Some((asked, who, answer)) = answers.next().await {
        let answer = match answer {
            Ok(chain) => Ok(chain),
            Err(ExternalCaError::Refused(reason)) => Err(reason),
            Err(err @ ExternalCaError::Unreachable(_)) => {
                warn!(node = asked.id, %err, "external CA did not issue a certificate; trying again");
                unanswered += 1;
                match unanswered == CONCURRENCY {
                    true => break,
                    false => continue,
                }
            }
        };
        store
            .update(|tx| {
                let Some(mut node) = tx.get::<Node>(&asked.id).map(|node| Node::clone(node)) else {
                    return Ok(());
                };
                let same = node.certificate().csr == asked.certificate().csr
                    && node.role() == asked.role();
                if !same || !waits(&node) {
                    return Ok(());
                }
                settle(&mut node, &who, answer);
                tx.update(node).map(drop)
            })
            .await?;
    }
    Ok(unanswered == 0)
}
