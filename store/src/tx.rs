//! A transaction: reads and writes on the speculative head, reverted if it fails.

use std::sync::Arc;

use skep_proto::{
    Timestamp,
    v1::{Extension, Resource, Version},
};

use crate::{AnyObject, By, Change, Error, Kind, Object, object::table::Tables};

/// A running transaction. It reads its own writes. Snapshots and subscribers see them after the
/// commit.
#[derive(Debug)]
pub struct Tx {
    tables: Tables,
    version: u64,
    now: Timestamp,
    changes: Vec<Change>,
}

impl Tx {
    pub(crate) fn new(tables: Tables, version: u64, now: Timestamp) -> Self {
        Self {
            tables,
            version,
            now,
            changes: Vec::new(),
        }
    }

    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Returns the changes so far and makes them permanent: a later [`Self::revert`] leaves them
    /// alone.
    pub(crate) fn keep(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Returns the tables without the changes since the last [`Self::keep`].
    pub(crate) fn revert(&mut self) -> Tables {
        self.revert_to(0);
        std::mem::take(&mut self.tables)
    }

    fn revert_to(&mut self, length: usize) {
        for change in self.changes.drain(length..).rev() {
            change.revert(&mut self.tables);
        }
    }

    /// Runs `writes`, and reverts them if they fail. The transaction can go on in both cases.
    pub fn all_or_none<E>(
        &mut self,
        writes: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let length = self.changes.len();
        writes(self).inspect_err(|_| self.revert_to(length))
    }

    /// Returns the time of this transaction. Its writes carry it as `updated_at`.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the object with this ID.
    pub fn get<T: Object>(&self, id: &str) -> Option<&Arc<T>> {
        T::table(&self.tables).get(id)
    }

    /// Returns the objects of type `T` that `by` selects, in unspecified order.
    pub fn find<'a, T: Object>(&'a self, by: By<'a>) -> impl Iterator<Item = &'a Arc<T>> + Send {
        T::table(&self.tables).find(by)
    }

    /// Adds an object and returns it as stored. The store sets the version and times in its `meta`.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::NameConflict`], or [`Error::UnregisteredKind`] for a resource
    /// without its extension.
    pub fn create<T: Object>(&mut self, mut object: T) -> Result<Arc<T>, Error> {
        let table = T::table(&self.tables);
        if table.get(object.id()).is_some() {
            return Err(Error::Exists);
        }
        table.check_name(&object)?;
        let meta = object.meta_mut();
        meta.version = Some(Version {
            index: self.version,
        });
        meta.created_at = Some(self.now);
        meta.updated_at = Some(self.now);
        object.share();
        let object = Arc::new(object);
        let any = object.clone().wrap();
        self.check_extension(&any)?;
        T::table_mut(&mut self.tables).put(object.clone());
        self.changes.push(Change::Create(any));
        Ok(object)
    }

    /// Replaces an object and returns it as stored.
    ///
    /// # Errors
    /// [`Error::OutOfSequence`] if `meta.version` is not that of the stored object: somebody else
    /// changed it after the caller had read it. Also [`Error::NotFound`], [`Error::NameConflict`]
    /// and [`Error::ImmutableExtension`].
    pub fn update<T: Object>(&mut self, mut object: T) -> Result<Arc<T>, Error> {
        let old = T::table(&self.tables)
            .get(object.id())
            .ok_or(Error::NotFound)?
            .clone();
        if T::KIND == Kind::Extension {
            return Err(Error::ImmutableExtension);
        }
        if object.version() != old.version() {
            return Err(Error::OutOfSequence);
        }
        T::table(&self.tables).check_name(&object)?;
        let meta = object.meta_mut();
        meta.version = Some(Version {
            index: self.version,
        });
        meta.created_at = old.meta().created_at.or(Some(self.now));
        meta.updated_at = Some(self.now);
        object.share();
        let object = Arc::new(object);
        T::table_mut(&mut self.tables).put(object.clone());
        self.changes.push(Change::Update {
            old: old.wrap(),
            new: object.clone().wrap(),
        });
        Ok(object)
    }

    /// Removes an object and returns its last state.
    ///
    /// # Errors
    /// [`Error::NotFound`], or [`Error::ExtensionInUse`] for an extension that still has resources.
    pub fn remove<T: Object>(&mut self, id: &str) -> Result<Arc<T>, Error> {
        let object = T::table(&self.tables)
            .get(id)
            .ok_or(Error::NotFound)?
            .clone();
        if let AnyObject::Extension(extension) = object.clone().wrap() {
            let kind = By::Is(
                crate::Index::Kind,
                extension.annotations().name.clone().into(),
            );
            if self.find::<Resource>(kind).next().is_some() {
                return Err(Error::ExtensionInUse);
            }
        }
        T::table_mut(&mut self.tables).remove(id);
        self.changes.push(Change::Remove(object.clone().wrap()));
        Ok(object)
    }

    /// Fails with [`Error::UnregisteredKind`] if the object is a resource without its extension.
    fn check_extension(&self, object: &AnyObject) -> Result<(), Error> {
        if let AnyObject::Resource(resource) = object
            && self
                .find::<Extension>(By::name(&resource.kind))
                .next()
                .is_none()
        {
            return Err(Error::UnregisteredKind);
        }
        Ok(())
    }
}
