//! One change of one object, as subscribers and the log receive it.

use std::sync::Arc;

use crate::{AnyObject, Object, object::any::with_object, object::table::Tables};

impl AnyObject {
    /// The object, if it is a `T`.
    pub fn get<T: Object>(&self) -> Option<&Arc<T>> {
        T::downcast(self)
    }
}

/// One change of one object.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The object was created.
    Create(AnyObject),
    /// The object was replaced by a newer version.
    Update {
        /// The object before the change.
        old: AnyObject,
        /// The object after the change.
        new: AnyObject,
    },
    /// The object was removed. This is its last state.
    Remove(AnyObject),
}

impl Change {
    /// Returns the object after the change, or its last state if it was removed.
    pub fn object(&self) -> &AnyObject {
        match self {
            Self::Create(object) | Self::Update { new: object, .. } | Self::Remove(object) => {
                object
            }
        }
    }

    /// Returns the object before the change. `None` if the change created it.
    pub fn old(&self) -> Option<&AnyObject> {
        match self {
            Self::Create(_) => None,
            Self::Update { old, .. } | Self::Remove(old) => Some(old),
        }
    }

    /// Returns the object after the change if it is a `T` and was not removed.
    pub fn current<T: Object>(&self) -> Option<&Arc<T>> {
        match self {
            Self::Create(object) | Self::Update { new: object, .. } => object.get(),
            Self::Remove(_) => None,
        }
    }

    /// Applies the change. The tables must be in the state before it.
    pub(crate) fn apply(&self, tables: &mut Tables) {
        match self {
            Self::Create(object) | Self::Update { new: object, .. } => put(tables, object),
            Self::Remove(object) => remove(tables, object),
        }
    }

    /// Reverts the change. It must be the last one that was applied to the tables.
    pub(crate) fn revert(&self, tables: &mut Tables) {
        match self {
            Self::Create(object) => remove(tables, object),
            Self::Update { old: object, .. } | Self::Remove(object) => put(tables, object),
        }
    }
}

fn put(tables: &mut Tables, object: &AnyObject) {
    fn put<T: Object>(tables: &mut Tables, object: &Arc<T>) {
        T::table_mut(tables).put(object.clone());
    }
    with_object!(object, object => put(tables, object));
}

fn remove(tables: &mut Tables, object: &AnyObject) {
    fn remove<T: Object>(tables: &mut Tables, object: &Arc<T>) {
        T::table_mut(tables).remove(object.id());
    }
    with_object!(object, object => remove(tables, object));
}
