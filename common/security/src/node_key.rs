//! The file `swarm-node.key` of a running node. It has the private key and the keys of the
//! manager's log, all encrypted with the unlock key if there is one.
//!
//! [`NodeKey`] owns the file, and all components that change the file share one `NodeKey`. Every change
//! replaces the whole file atomically and durably, so its parts always belong together.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    Credentials, DataKey, Error, Role, UnlockKey,
    credentials::files,
    key_file::{DataKeys, Kek, KeyFile},
};

/// Decodes a file, and encodes and decodes it again. This is for fuzzing.
///
/// # Panics
/// If the encoded file cannot be decoded.
pub(crate) fn decode(file: &[u8], unlock: Option<&UnlockKey>) {
    if let Ok(file) = KeyFile::parse(file, unlock)
        && let Ok(bytes) = file.to_bytes()
    {
        let again = KeyFile::parse(&bytes, unlock);
        assert!(again.is_ok_and(|again| again.kek == file.kek));
    }
}

/// The effect of setting an unlock key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KekChange {
    /// Nothing changed, because the key is in use already or is older.
    None,
    /// The file is now encrypted with the new key.
    Replaced,
    /// The file is now encrypted, and was not before. Somebody may have read the keys of the log,
    /// so they must be replaced.
    Locked,
}

/// The owner of a node's key file. Clones share it.
///
/// Every change writes and syncs files, so do not make changes on an async thread. If a method fails,
/// nothing has changed.
#[derive(Clone)]
pub struct NodeKey {
    inner: Arc<Inner>,
}

struct Inner {
    dir: PathBuf,
    state: Mutex<State>,
    /// Whether the private key was stored unencrypted before it was locked.
    exposed: watch::Sender<bool>,
}

#[derive(Clone)]
struct State {
    file: KeyFile,
    /// The role of the node. Only the keys of managers are locked.
    role: Role,
    /// Whether the file is on disk. Before that, changes are kept only in memory.
    saved: bool,
}

impl NodeKey {
    /// Creates the key file for new credentials in `dir`. Nothing is written before [`Self::save`].
    ///
    /// # Errors
    /// If the private key cannot be encrypted with the unlock key.
    pub fn new(dir: &Path, credentials: &Credentials, kek: Kek) -> Result<Self, Error> {
        let file = KeyFile::new(credentials.key_pem(), kek)?;
        file.to_bytes()?;
        Ok(Self::of(dir, file, credentials.identity().role, false))
    }

    /// Creates the owner of a key file that was read from `dir`.
    pub(crate) fn loaded(dir: &Path, file: KeyFile, role: Role) -> Self {
        Self::of(dir, file, role, true)
    }

    fn of(dir: &Path, file: KeyFile, role: Role, saved: bool) -> Self {
        Self {
            inner: Arc::new(Inner {
                dir: dir.to_owned(),
                state: Mutex::new(State { file, role, saved }),
                exposed: watch::Sender::new(false),
            }),
        }
    }

    /// Writes `swarm-root-ca.crt`, `swarm-node.crt` and `swarm-node.key` (mode 0600). Creates the
    /// directory if necessary.
    ///
    /// After a crash, [`Credentials::load`] finds either the old files or the new ones. The key of
    /// a worker is never locked.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn save(&self, credentials: &Credentials) -> Result<(), Error> {
        self.save_as(credentials, |_| {})
    }

    /// Saves the new credentials of a promoted worker. The key is locked with `kek` from the start.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn save_promoted(&self, credentials: &Credentials, kek: Kek) -> Result<(), Error> {
        self.save_as(credentials, |file| file.kek = kek)
    }

    fn save_as(
        &self,
        credentials: &Credentials,
        edit: impl FnOnce(&mut KeyFile),
    ) -> Result<(), Error> {
        let mut state = self.inner.state.lock();
        let mut file = state.file.clone();
        file.set_key(credentials.key_pem())?;
        edit(&mut file);
        let role = credentials.identity().role;
        if role == Role::Worker {
            file.kek = Kek::default();
        }
        files::save(credentials, &file.to_bytes()?, &self.inner.dir)?;
        *state = State {
            file,
            role,
            saved: true,
        };
        self.inner.exposed.send_replace(false);
        Ok(())
    }

    /// Returns the unlock key in use.
    pub fn kek(&self) -> Kek {
        self.inner.state.lock().file.kek.clone()
    }

    /// Sets the unlock key of the cluster. A key with an older version is ignored.
    ///
    /// # Errors
    /// [`Error::TwoUnlockKeys`] if the current key is different but has the same version. Also if
    /// the file cannot be written.
    pub fn set_kek(&self, new: Kek) -> Result<KekChange, Error> {
        let change = self.change(|file, role| {
            let old = &file.kek;
            // A demoted manager may still receive changes of the cluster for a short time.
            if role == Role::Worker || new.key == old.key || new.version < old.version {
                return Ok((false, KekChange::None));
            }
            if new.version == old.version {
                return Err(Error::TwoUnlockKeys(new.version));
            }
            let locks = old.key.is_none();
            if locks && let Some(keys) = &mut file.data_keys {
                keys.needs_rotation = true;
            }
            file.kek = new;
            let change = match locks {
                true => KekChange::Locked,
                false => KekChange::Replaced,
            };
            Ok((true, change))
        })?;
        if change == KekChange::Locked {
            self.inner.exposed.send_replace(true);
        }
        Ok(change)
    }

    /// Whether the node needs a new private key. The current key was stored unencrypted before the
    /// node was locked, so it may have been read.
    pub fn exposed(&self) -> watch::Receiver<bool> {
        self.inner.exposed.subscribe()
    }

    /// Returns the keys of the log. Creates them if there are none.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn data_keys(&self) -> Result<DataKeys, Error> {
        self.change(|file, _| {
            let missing = file.data_keys.is_none();
            let keys = file.data_keys.get_or_insert_with(DataKeys::generate);
            Ok((missing, keys.clone()))
        })
    }

    /// Whether the log needs a new key.
    pub fn needs_rotation(&self) -> bool {
        let state = self.inner.state.lock();
        let keys = state.file.data_keys.as_ref();
        keys.is_some_and(|keys| keys.needs_rotation)
    }

    /// Creates a pending key, if there is none. Returns all keys.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn begin_rotation(&self) -> Result<DataKeys, Error> {
        self.change(|file, _| {
            let keys = file.data_keys.get_or_insert_with(DataKeys::generate);
            let begins = keys.pending.is_none();
            if begins {
                keys.pending = Some(DataKey::generate());
                keys.needs_rotation = false;
            }
            Ok((begins, keys.clone()))
        })
    }

    /// Replaces the current key by the pending one. No data that is encrypted with the old key may
    /// be left.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn finish_rotation(&self) -> Result<(), Error> {
        self.change(|file, _| {
            let Some(keys) = &mut file.data_keys else {
                return Ok((false, ()));
            };
            let Some(pending) = keys.pending.take() else {
                return Ok((false, ()));
            };
            keys.current = pending;
            Ok((true, ()))
        })
    }

    /// Deletes the keys of the log. The log must have been deleted before.
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn remove_data_keys(&self) -> Result<(), Error> {
        self.change(|file, _| Ok((file.data_keys.take().is_some(), ())))
    }

    /// Applies `edit` to the content of the file. If `edit` returns `true`, the file is written
    /// first, and the copy in memory changes afterwards.
    fn change<T>(
        &self,
        edit: impl FnOnce(&mut KeyFile, Role) -> Result<(bool, T), Error>,
    ) -> Result<T, Error> {
        let mut state = self.inner.state.lock();
        let mut file = state.file.clone();
        let (changed, result) = edit(&mut file, state.role)?;
        if changed {
            if state.saved {
                files::save_key(&file.to_bytes()?, &self.inner.dir)?;
            }
            state.file = file;
        }
        Ok(result)
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.inner.state.lock();
        f.debug_struct("NodeKey")
            .field("dir", &self.inner.dir)
            .field("kek_version", &state.file.kek.version)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Loads the credentials in `dir`, and the owner of their key file. Returns `None` if there is
    /// no certificate and no key.
    ///
    /// `unlock` decrypts the key if it is locked. A certificate that has expired or is not valid yet is
    /// loaded too, because the clock may be wrong, and because it can be replaced.
    ///
    /// This function reads files, so do not call it on an async thread.
    ///
    /// # Errors
    /// [`Error::Locked`] if `unlock` is not the right key. Other errors if the files cannot be
    /// read, are incomplete, or do not belong together.
    pub fn load(dir: &Path, unlock: Option<&UnlockKey>) -> Result<Option<(Self, NodeKey)>, Error> {
        let loaded = files::load(dir, unlock)?;
        Ok(loaded.map(|(credentials, file)| {
            let key = NodeKey::loaded(dir, file, credentials.identity().role);
            (credentials, key)
        }))
    }

    /// Saves the credentials of a new node without locking the key. See [`NodeKey::save`].
    ///
    /// # Errors
    /// [`Error::File`]
    pub fn save(&self, dir: &Path) -> Result<(), Error> {
        NodeKey::new(dir, self, Kek::default())?.save(self)
    }
}

#[cfg(test)]
mod tests;
