//! OCI images on a worker without a Docker engine.
//!
//! A [`Store`] is a directory with images and the root file systems of containers. Images come from registries
//! ([`Store::pull`]) or from archives ([`Store::load`]). Each layer is unpacked once, and all images and containers
//! that have it share it.
//!
//! ```no_run
//! # async fn run() -> Result<(), skep_images::Error> {
//! use skep_images::{Credentials, Platform, Settings, Store};
//!
//! let store = Store::open("/var/lib/swarmd/images".as_ref(), Settings::default()).await?;
//! let login = Credentials::from_registry_auth("")?;
//! let image = store.ensure("nginx:1.27", &login, &Platform::host()).await?;
//! let root = store.prepare_root("task-id", &image).await?;
//! println!("{:?} runs in {}", image.config().command_line(None, &[]), root.path().display());
//! store.release_root("task-id").await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Rules
//! - An image is in the catalogue only when all its layers are unpacked and durable. Incomplete files left by a crash
//!   are never used, and the next [`Store::open`] deletes them. Partial downloads are kept for a day, so that they can
//!   be resumed.
//! - Layers, documents and registries are treated as a Docker engine treats them. `tests/docker` compares both, and
//!   lists the deliberate differences.
//! - Several processes can use one directory. `swarmd image load` works while `swarmd` runs.
//! - An [`Image`] and a prepared root file system keep their content from being removed.
//! - Everything that comes from a registry or an archive is checked against its digest and is limited in size and
//!   number. No link in an archive can lead out of the directory that it is unpacked to.

mod directory;
mod fill;
mod login;
mod lookup;
mod merge;
mod overlay;
mod pack;
mod read_ahead;
mod registry;
mod search;
mod settings;
mod store;
#[doc(hidden)]
pub mod testing;
mod turns;
mod unpack;
mod user;

pub use fill::fill_volume;
pub use login::Credentials;
pub use lookup::{Published, check_login, look_up};
pub use merge::copy_tree;
pub use pack::pack_volume;
pub use settings::Settings;
pub use skep_archives::{
    Archive, Error, HealthCheck, ImageConfig, Limits, Packed, Platform, digest::Measured,
};
use skep_archives::{archive, compression, digest, error, json, manifest, source};
use skep_host::tree;
pub use store::{Blobs, Exported, Image, Removed, Root, Store, Summary};
pub use turns::Turns;
pub use unpack::unpack_volume;
pub use user::{User, find_user};
