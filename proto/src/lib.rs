//! The wire protocol.
//!
//! It contains the messages and services of the gRPC package `docker.swarmkit.v1`, generated from
//! the `.proto` files in `swarmkit/`, and those of our own package `skep.v1`. It also creates and
//! checks the identifiers of objects.
//!
//! `Debug` of a message hides keys, tokens, secrets and registry credentials. There is no other
//! logic here.

pub mod access;
#[doc(hidden)]
pub mod codec;
pub mod executor;
mod hidden;
pub mod id;
pub mod known;
pub mod placement;
mod shared;
mod unknown;
mod values;
pub mod warnings;

/// Messages, clients and servers of the package `docker.swarmkit.v1`.
#[allow(missing_docs, deprecated, clippy::all)]
pub mod v1 {
    tonic::include_proto!("docker.swarmkit.v1");
}

/// The module tree that the generated code expects, because `skep.v1` uses messages of the other package.
mod packages {
    pub mod docker {
        pub mod swarmkit {
            pub use crate::v1;
        }
    }
    pub mod skep {
        #[allow(missing_docs, clippy::all)]
        pub mod v1 {
            tonic::include_proto!("skep.v1");
        }
    }
}

/// Messages, clients and servers of our own package `skep.v1`.
pub use packages::skep::v1 as skep;

/// The compiled descriptors of everything in [`v1`] and [`skep`], an encoded `google.protobuf.FileDescriptorSet`.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Metadata key of the RPC `Dispatcher.Session`. Its value identifies the machine that an agent runs on and the state
/// directory that it uses. Managers use it to detect that two machines use the identity of one node. SwarmKit does not
/// know it.
pub const INSTANCE: &str = "skep-instance";

/// Metadata key of the RPC `Dispatcher.Assignments`. Its value is `results_in` of the last message that the agent has
/// applied, or empty. If the tasks of the node are still the same, the first message applies to that value. It then has no
/// tasks, but all other assignments. SwarmKit does not know this key.
pub const ASSIGNED: &str = "skep-assigned";

/// Metadata key of the RPC `Watch`. If it is set, a resumed watch marks the end of the replayed changes. The marker is
/// a message with a version and no events. SwarmKit does not know this key.
pub const MARK_REPLAY: &str = "skep-mark-replay";

/// Metadata key of the RPCs `FailOver` and `ReturnToPoint`. If it is set, they accept a recovery point with damaged files.
pub const ALLOW_DAMAGED: &str = "skep-allow-damaged";

pub use prost_types::{Any, Duration, Timestamp};
pub use shared::Shared;
pub use unknown::unknown_field;
pub use values::{BadValue, bad_value, nearest_time};
