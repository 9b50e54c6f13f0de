//! The control API: the calls with which users and their tools manage a swarm.
//!
//! The module `validate` checks each request without looking at the store. `unsupported` refuses
//! features that do not exist yet. A read then uses one snapshot, and a write is one transaction. There
//! is one module for each type of object.
//!
//! The server in front of this API checks the permissions of callers. Reconcilers carry out what a spec asks for.

mod cluster;
mod config;
mod error;
mod explain;
mod extension;
mod filter;
mod forecast;
mod jobs;
mod network;
mod node;
mod resource;
mod secret;
mod serve;
mod service;
mod takeover;
mod task;
#[cfg(test)]
pub(crate) mod testing;
mod unsupported;
mod usage;
mod users;
pub(crate) mod variables;
mod volume;

use std::{fmt, sync::Arc};

use skep_raft::Status as RaftStatus;
use skep_security::Tls;
use skep_store::{Object, Store, Tx};

use crate::secret_drivers::SecretDrivers;

pub use error::ApiError;
pub(crate) use service::{networks::find as find_network, status as service_status};

/// The server of `docker.swarmkit.v1.Control`. Clones share all state.
///
/// It uses the store of this manager. On a follower, writes fail with `LostLeadership`.
#[derive(Clone)]
pub struct Control {
    store: Store,
    raft: Arc<dyn Fn() -> RaftStatus + Send + Sync>,
    /// The identity of this manager for calls to external CAs.
    tls: Option<Tls>,
    secret_drivers: SecretDrivers,
    reports: crate::overlays::Reports,
}

impl Control {
    /// Creates a server for a store. `raft` returns the state of replication on this manager. It must not block.
    pub fn new(store: Store, raft: impl Fn() -> RaftStatus + Send + Sync + 'static) -> Self {
        Self {
            store,
            raft: Arc::new(raft),
            tls: None,
            secret_drivers: SecretDrivers::default(),
            reports: Default::default(),
        }
    }

    /// Lets the server warn about conflicts with the hosts of the nodes.
    pub(crate) fn with_reports(self, reports: crate::overlays::Reports) -> Self {
        Self { reports, ..self }
    }

    /// Changes where the server looks for secret drivers. The default is where Docker's plugins are.
    #[must_use]
    pub fn with_secret_drivers(mut self, drivers: SecretDrivers) -> Self {
        self.secret_drivers = drivers;
        self
    }

    /// Lets the server call external CAs with this identity.
    #[must_use]
    pub fn with_identity(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Returns the committed object with this ID. An empty ID is an invalid request.
    fn get<T: Object>(&self, id: &str) -> Result<Arc<T>, ApiError> {
        require(id)?;
        self.store
            .snapshot()
            .get(id)
            .cloned()
            .ok_or_else(|| ApiError::not_found(T::KIND, id))
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Control")
            .field("store", &self.store)
            .finish_non_exhaustive()
    }
}

/// Fails if a required ID is missing.
fn require(id: &str) -> Result<(), ApiError> {
    if id.is_empty() {
        Err(ApiError::missing())
    } else {
        Ok(())
    }
}

/// Returns a copy of the object with this ID, which the transaction can change.
fn stored<T: Object>(tx: &Tx, id: &str) -> Result<T, ApiError> {
    tx.get::<T>(id)
        .map(|object| T::clone(object))
        .ok_or_else(|| ApiError::not_found(T::KIND, id))
}

/// Removes the object with this ID.
fn remove<T: Object>(tx: &mut Tx, id: &str) -> Result<(), ApiError> {
    match tx.remove::<T>(id) {
        Ok(_) => Ok(()),
        Err(skep_store::Error::NotFound) => Err(ApiError::not_found(T::KIND, id)),
        Err(err) => Err(err.into()),
    }
}
