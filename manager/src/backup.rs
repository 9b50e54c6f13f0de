//! The content of a backup, and the state that a new manager makes of it.
//!
//! A restored cluster has the label [`RESTORED`] until a user resumes it. Until then its reconcilers do not run, and
//! nodes receive neither assignments nor endpoints. So their tasks and networks go on as they are.

mod drill;
mod service;

use bytes::Bytes;
use prost::Message;
use skep_model::labels::RESTORED;
use skep_orchestrator::restored::is_waiting;
use skep_proto::{
    Timestamp,
    v1::{Meta, NodeRole, StoreSnapshot, Version, node_spec::Availability},
};
use skep_security::{BackupKey, Kek, RootCa};
use skep_store::{Image, Kind, Route, Snapshot, Store};

use crate::{first_node::first_node, keys, time};

#[derive(Message)]
struct Content {
    /// The index of the last change in the Raft log.
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(message, optional, tag = "2")]
    created_at: Option<Timestamp>,
    /// SwarmKit's `StoreSnapshot`.
    #[prost(bytes = "bytes", tag = "3")]
    store: Bytes,
}

/// Returns the parts of the file for a snapshot.
pub(crate) fn write(snapshot: &Snapshot, key: &BackupKey) -> [Bytes; 2] {
    let content = Content {
        index: snapshot.index(),
        created_at: Some(time::now().into()),
        store: snapshot.to_bytes().into(),
    };
    key.seal(&content.encode_to_vec())
}

/// Waits until a restored cluster was resumed. Returns at once for any other.
pub(crate) async fn resumed(store: &Store) {
    if is_waiting(&store.snapshot()) {
        let (_, mut changes) = store.watch([Route::Kind(Kind::Cluster)]);
        while is_waiting(&store.snapshot()) {
            changes.next().await;
        }
    }
}

/// A backup that was decrypted and checked.
#[derive(Debug)]
pub struct Backup {
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The time of the backup.
    pub created_at: Timestamp,
    index: u64,
    store: StoreSnapshot,
}

impl Backup {
    /// Reads a file.
    ///
    /// # Errors
    /// A text for users if it is damaged, has another key, or has objects of a newer version.
    pub fn open(file: &Bytes, key: &BackupKey) -> Result<Self, String> {
        let damaged = |error| format!("the backup is damaged: {error}");
        let content = Content::decode(key.open(file)?).map_err(damaged)?;
        Image::decode(&content.store).map_err(|error| error.to_string())?;
        let store = StoreSnapshot::decode(content.store).map_err(damaged)?;
        Ok(Self {
            cluster_id: store
                .clusters
                .first()
                .ok_or("the backup has no cluster configuration; use another backup")?
                .id
                .clone(),
            created_at: content.created_at.unwrap_or_default(),
            index: content.index,
            store,
        })
    }

    /// Returns the backup of a [drill](skep_model::drill) of this cluster.
    ///
    /// # Errors
    /// Fails if no new CA can be generated.
    pub fn into_drill(mut self) -> Result<Self, skep_security::Error> {
        self.cluster_id = skep_proto::id::random();
        drill::convert(
            &mut self.store,
            &self.cluster_id,
            &RootCa::generate()?,
            self.created_at,
        );
        Ok(self)
    }

    /// Whether the cluster has a node with this ID.
    pub fn has_node(&self, id: &str) -> bool {
        self.store.nodes.iter().any(|it| it.id == id)
    }

    /// Returns the unlock key that the managers had.
    pub fn kek(&self) -> Kek {
        self.store
            .clusters
            .first()
            .map(keys::kek)
            .unwrap_or_default()
    }

    /// Returns the root CA. `None` if only an external CA has its key.
    pub fn ca(&self) -> Option<RootCa> {
        let root = self.store.clusters.first()?.root_ca();
        RootCa::from_pem(&root.ca_cert, Some(&root.ca_key))
            .ok()
            .filter(|_| !root.ca_key.is_empty())
    }

    /// Returns the index and the encoded tables of a waiting cluster whose only manager is this node.
    pub fn into_store(mut self, node_id: &str) -> (u64, Vec<u8>) {
        let index = self.index + 1;
        if !self.has_node(node_id) {
            let now = Some(time::now().into());
            let mut node = first_node(node_id, Availability::Active);
            node.meta = Some(Meta {
                version: Some(Version { index }),
                created_at: now,
                updated_at: now,
            });
            node.vxlanudp_port = self.store.clusters.first().map_or(0, |it| it.vxlanudp_port);
            self.store.nodes.push(node);
        }
        for node in &mut self.store.nodes {
            let role = if node.id == node_id {
                NodeRole::Manager
            } else {
                NodeRole::Worker
            };
            node.set_role(role);
            node.spec_mut().set_desired_role(role);
            node.manager_status = None;
            if node.id == node_id {
                node.certificate_mut().set_role(role);
            }
        }
        for cluster in &mut self.store.clusters {
            let labels = &mut cluster.spec_mut().annotations_mut().labels;
            labels.insert(
                RESTORED.to_owned(),
                Timestamp {
                    nanos: 0,
                    ..self.created_at
                }
                .to_string(),
            );
        }
        (index, self.store.encode_to_vec())
    }
}
