//! Makes this manager trust all root certificates of the cluster: the current one, and the next one
//! during a rotation.
//!
//! A manager adopts a new root in the same way as every node. Nodes that joined under the new root
//! may connect before that.

use bytes::Bytes;
use skep_proto::v1::Cluster;
use skep_security::Tls;
use skep_store::{Kind, Route, Snapshot, Store};
use tracing::warn;

/// Updates the trusted roots whenever the cluster object changes. Never returns.
pub(crate) async fn follow(store: Store, tls: Tls, cluster_id: String) {
    let (_, mut subscription) = store.watch([Route::Kind(Kind::Cluster)]);
    let mut trusted = Vec::new();
    loop {
        let roots = roots(&store.snapshot(), &cluster_id, tls.current().root_pem());
        if roots != trusted {
            match tls.also_trust(&roots) {
                Ok(()) => trusted = roots,
                Err(err) => warn!(%err, "cannot use a root certificate of the cluster"),
            }
        }
        subscription.next().await;
    }
}

/// Returns the roots of the cluster, except for this manager's own one.
fn roots(snapshot: &Snapshot, cluster_id: &str, own: &Bytes) -> Vec<Bytes> {
    let Some(cluster) = snapshot.get::<Cluster>(cluster_id) else {
        return Vec::new();
    };
    let root = cluster.root_ca();
    let next = root.root_rotation.as_ref().map(|next| &next.ca_cert);
    [Some(&root.ca_cert), next]
        .into_iter()
        .flatten()
        .filter(|root| !root.is_empty() && *root != own)
        .cloned()
        .collect()
}
