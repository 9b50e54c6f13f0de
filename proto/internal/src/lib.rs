//! The messages that may still get new fields. Their wire format is stable, but unlike those of `skep-proto`, their Rust types are not.

mod hidden;
pub mod reply;

/// Projects of Docker Compose, and the service `Adoptions`.
#[allow(missing_docs, clippy::all)]
pub mod adoption {
    tonic::include_proto!("adoption/skep.v1");
}

/// The record of a stack that expires.
#[allow(missing_docs, clippy::all)]
pub mod expiry {
    tonic::include_proto!("expiry/skep.v1");
}

/// The request for another subnet of a network.
#[allow(missing_docs, clippy::all)]
pub mod growth {
    tonic::include_proto!("growth/skep.v1");
}

/// The images on nodes, and the service `ImageCaches`.
#[allow(missing_docs, clippy::all)]
pub mod image_cache {
    tonic::include_proto!("image_cache/skep.v1");
}

/// The copies of volumes, and the service `VolumeCopies`.
#[allow(missing_docs, clippy::all)]
pub mod inventory {
    tonic::include_proto!("inventory/skep.v1");
}

/// The service `Preflight`.
#[allow(missing_docs, clippy::all)]
pub mod preflight {
    tonic::include_proto!("preflight/skep.v1");
}

/// The service `Reachability`.
#[allow(missing_docs, clippy::all)]
pub mod reachability {
    tonic::include_proto!("reachability/skep.v1");
}

/// The stored variables of stacks, and the service `Variables`.
#[allow(missing_docs, clippy::all)]
pub mod variables {
    tonic::include_proto!("variables/skep.v1");
}
