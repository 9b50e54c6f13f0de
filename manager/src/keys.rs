//! The unlock key: its value in the cluster object, and the update of each manager's key file.

use std::time::Duration;

use skep_proto::v1::{Cluster, EncryptionKey, encryption_key::Algorithm};
use skep_raft::Rotation;
use skep_security::{Kek, KekChange, NodeKey, UnlockKey};
use skep_store::{Kind, Route, Store};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

/// The subsystem name of the unlock key in the cluster object. SwarmKit uses the same name.
const SUBSYSTEM: &str = "swarm-manager";

/// The pause before another attempt to write the key file. An administrator may have to free disk
/// space first.
const RETRY: Duration = Duration::from_secs(5);

/// Returns the unlock key for the managers of this cluster.
pub(crate) fn kek(cluster: &Cluster) -> Kek {
    let locks = cluster.spec().encryption_config().auto_lock_managers;
    let key = locks.then(|| unlock_key(cluster)).flatten();
    Kek {
        key: key.and_then(|key| UnlockKey::from_bytes(&key.key)),
        version: cluster.meta().version().index,
    }
}

fn unlock_key(cluster: &Cluster) -> Option<&EncryptionKey> {
    let mut keys = cluster.unlock_keys.iter();
    keys.find(|key| key.subsystem == SUBSYSTEM)
}

/// Updates the unlock key of a cluster to match its spec. Without autolock there is no key. With
/// autolock, a new key is created if there is none or if `rotate` is set.
pub(crate) fn settle_unlock_key(cluster: &mut Cluster, rotate: bool) {
    let locks = cluster.spec().encryption_config().auto_lock_managers;
    let stays = locks && !rotate && unlock_key(cluster).is_some();
    if stays {
        return;
    }
    cluster.unlock_keys.retain(|key| key.subsystem != SUBSYSTEM);
    if locks {
        cluster.unlock_keys.push(EncryptionKey {
            subsystem: SUBSYSTEM.to_owned(),
            algorithm: Algorithm::Aes128Gcm.into(),
            key: UnlockKey::generate().as_bytes().to_vec().into(),
            lamport_time: 0,
        });
    }
}

/// Updates the key file of this manager whenever the unlock key of the cluster changes. Runs on
/// every manager.
pub(crate) struct KeyManager {
    pub(crate) store: Store,
    pub(crate) cluster_id: String,
    pub(crate) key: NodeKey,
    /// Changes the key of the Raft log, which is stored in the key file.
    pub(crate) rotation: Option<Rotation>,
}

impl KeyManager {
    /// Runs until `cancel`.
    pub(crate) async fn run(self, cancel: CancellationToken) {
        let _ = cancel.run_until_cancelled(self.follow()).await;
    }

    async fn follow(self) {
        let (_, mut subscription) = self.store.watch([Route::Kind(Kind::Cluster)]);
        loop {
            let cluster = self
                .store
                .snapshot()
                .get::<Cluster>(&self.cluster_id)
                .cloned();
            let settled = match cluster.map(|cluster| kek(&cluster)) {
                Some(kek) => self.apply(kek).await,
                None => true,
            };
            match settled {
                true => drop(subscription.next().await),
                false => drop(tokio::time::timeout(RETRY, subscription.next()).await),
            }
        }
    }

    /// Updates the key file. Returns whether that succeeded.
    async fn apply(&self, kek: Kek) -> bool {
        let (key, rotation) = (self.key.clone(), self.rotation.clone());
        let applied = tokio::task::spawn_blocking(move || {
            let change = key.set_kek(kek).map_err(|err| err.to_string())?;
            if let Some(rotation) = &rotation {
                rotation.begin_if_due().map_err(|err| err.to_string())?;
            }
            Ok::<_, String>(change)
        });
        match applied.await {
            Ok(Ok(KekChange::None)) => true,
            Ok(Ok(KekChange::Locked)) => {
                info!("this manager is now locked with an unlock key");
                true
            }
            Ok(Ok(KekChange::Replaced)) => {
                info!("the unlock key of this manager has changed");
                true
            }
            Ok(Err(err)) => {
                error!(err, "cannot change the unlock key of this manager");
                false
            }
            Err(err) => {
                error!(%err, "changing the unlock key of this manager panicked");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests;
