//! The formats of container images: archives, compression, manifests, configurations and digests.
//!
//! A client reads an image with [`Archive`] in order to push it. `skep_images` stores and unpacks images with the modules.
//!
//! # Rules
//! - Nothing here needs Linux, so the command line can use it on any machine.
//! - Everything that is read is checked against its digest, and is limited in size and number.

pub mod archive;
pub mod compression;
mod config;
pub mod digest;
pub mod error;
pub mod json;
mod limits;
pub mod manifest;
mod packed;
mod platform;
pub mod source;

pub use config::{HealthCheck, ImageConfig};
pub use error::Error;
pub use limits::Limits;
pub use packed::{Archive, Packed};
pub use platform::Platform;
