//! Whether the manager of this node runs, and whether the cluster has removed it.

use std::{fs, io, path::PathBuf, sync::Arc};

use skep_store::{Snapshot, Store};
use tokio::sync::watch;
use tracing::warn;

use crate::state_dir;

/// The state of this node's manager. The supervisor of the manager and the renewal of the certificate share
/// it.
#[derive(Clone, Debug)]
pub(crate) struct ManagerState {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// A file that exists while `is_removed` is set.
    mark: PathBuf,
    state: watch::Sender<State>,
    /// The store of the manager while it runs.
    store: watch::Sender<Option<Store>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// Whether the manager runs and answers on the control socket.
    pub(crate) is_running: bool,
    /// Whether the cluster has removed the manager. The certificate of the node may still have the role
    /// manager. Only the next certificate decides the role.
    pub(crate) is_removed: bool,
}

impl ManagerState {
    /// Reads from the file `mark` whether the manager was removed.
    pub(crate) fn new(mark: PathBuf) -> Self {
        let state = State {
            is_running: false,
            is_removed: mark.exists(),
        };
        let state = watch::Sender::new(state);
        Self {
            inner: Arc::new(Inner {
                mark,
                state,
                store: watch::Sender::new(None),
            }),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<State> {
        self.inner.state.subscribe()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.inner.state.borrow().is_running
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.inner.state.borrow().is_removed
    }

    /// Returns the objects that the manager has. They are there even if the cluster has no leader.
    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        self.inner.store.borrow().as_ref().map(Store::snapshot)
    }

    pub(crate) fn set_store(&self, store: Option<Store>) {
        self.inner.store.send_replace(store);
    }

    pub(crate) fn set_running(&self, is_running: bool) {
        self.inner.state.send_if_modified(|state| {
            let before = std::mem::replace(&mut state.is_running, is_running);
            before != is_running
        });
    }

    /// Records that the cluster has removed the manager. The record survives a restart of the node.
    pub(crate) fn set_removed(&self) -> io::Result<()> {
        state_dir::write(&self.inner.mark, "")?;
        self.inner
            .state
            .send_modify(|state| state.is_removed = true);
        Ok(())
    }

    /// Forgets the removal. A new certificate has the current role of the node.
    pub(crate) fn clear_removed(&self) {
        match fs::remove_file(&self.inner.mark) {
            // A leftover file is harmless. It only causes an extra certificate request after the next start.
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(%error, "the mark of a removed manager cannot be deleted");
            }
            _ => {}
        }
        self.inner
            .state
            .send_if_modified(|state| std::mem::replace(&mut state.is_removed, false));
    }
}
