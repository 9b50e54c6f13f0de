//! An immutable view of all tables.

use std::sync::Arc;

use crate::{By, Object, object::table::Tables};

/// All objects in the state after one committed entry. Cloning is O(1). Holding a snapshot never
/// blocks a writer.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    index: u64,
    tables: Arc<Tables>,
}

impl Snapshot {
    pub(crate) fn new(index: u64, tables: Arc<Tables>) -> Self {
        Self { index, tables }
    }

    pub(crate) fn tables(&self) -> &Arc<Tables> {
        &self.tables
    }

    /// Moves to a later index, and returns the tables for its changes. Clones of the snapshot stay as they are.
    pub(crate) fn advance(&mut self, index: u64) -> &mut Tables {
        self.index = index;
        Arc::make_mut(&mut self.tables)
    }

    /// Returns the index of the last log entry that this snapshot contains.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the object with this ID.
    pub fn get<T: Object>(&self, id: &str) -> Option<&Arc<T>> {
        T::table(&self.tables).get(id)
    }

    /// Returns the objects of type `T` that `by` selects, in unspecified order.
    pub fn find<'a: 'b, 'b, T: Object>(
        &'a self,
        by: By<'b>,
    ) -> impl Iterator<Item = &'a Arc<T>> + Send {
        T::table(&self.tables).find(by)
    }

    /// Returns all objects of type `T`, ordered by ID.
    pub fn all<T: Object>(&self) -> impl Iterator<Item = &Arc<T>> + Send {
        self.find(By::All)
    }

    /// Returns the number of objects of type `T`.
    pub fn count<T: Object>(&self) -> usize {
        T::table(&self.tables).len()
    }
}
