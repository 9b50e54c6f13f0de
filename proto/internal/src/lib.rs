//! The messages that may still get new fields. Their wire format is stable, but unlike those of `skep-proto`, their Rust types are not.

pub mod reply;

/// The copies of volumes, and the service `VolumeCopies`.
#[allow(missing_docs, clippy::all)]
pub mod inventory {
    tonic::include_proto!("skep.v1");
}
