//! The IDs of nodes, services and tasks as separate types.
//!
//! The wire types have a `String` for every ID. A lookup with the wrong type of ID compiles, finds nothing, and looks
//! like a deleted object. So the caches of the reconcilers use these types as keys.

use std::{fmt, sync::Arc};

use ref_cast::RefCast;
use skep_proto::v1::{Node, Service};
use skep_store::{Snapshot, Task};

macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident of $object:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, RefCast)]
        #[repr(transparent)]
        pub struct $name(String);

        impl $name {
            /// Wraps an ID that does not come from a stored object, such as one in a request.
            pub fn new(id: impl Into<String>) -> Self {
                Self(id.into())
            }

            /// Borrows the ID of an object.
            pub fn of(object: &$object) -> &Self {
                Self::ref_cast(&object.id)
            }

            /// Returns the object with this ID, if it exists.
            pub fn find<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Arc<$object>> {
                snapshot.get(&self.0)
            }

            /// Returns the ID as it is on the wire.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// Whether the ID is unset.
            pub fn is_empty(&self) -> bool {
                self.0.is_empty()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id_type! {
    /// The ID of a node.
    NodeId of Node
}

id_type! {
    /// The ID of a service.
    ServiceId of Service
}

id_type! {
    /// The ID of a task.
    TaskId of Task
}

impl NodeId {
    /// Borrows the ID of a task's node. It is empty until the task has a node.
    pub fn of_task(task: &Task) -> &Self {
        Self::ref_cast(&task.node_id)
    }
}

impl ServiceId {
    /// Borrows the ID of a task's service. It is empty for a network attachment.
    pub fn of_task(task: &Task) -> &Self {
        Self::ref_cast(&task.service_id)
    }
}
