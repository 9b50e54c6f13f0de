//! Tests and tools that need several crates: clusters in one process whose network can be cut, and the
//! load generators. There is no product code here.
#![allow(clippy::unwrap_used, clippy::print_stdout)] // Test helpers may panic.

pub mod chaos;
pub mod cluster;
pub mod compare;
pub mod control;
pub mod docker_load;
pub mod engines;
pub mod floor;
pub mod generator;
pub mod http1;
pub mod latency;
pub mod links;
pub mod plugin;
pub mod service_load;
pub mod strangers;
pub mod table_reader;
pub mod usage;
pub mod users;

/// Creates a temporary directory on a disk, for measurements. `/tmp` is in memory on many systems.
pub fn dir_on_disk() -> std::io::Result<tempfile::TempDir> {
    tempfile::tempdir_in("/var/tmp")
}
