//! Tests with stock Docker engines as workers and managers.
//!
//! Each test needs root and an installed engine. Otherwise it prints the reason and is skipped.
#![allow(clippy::unwrap_used)] // Test helpers may panic.

mod containers;
mod content;
mod fixture;
mod identity;
mod joining;
mod managers;
mod networks;
mod ours;
mod registry;
mod takeover;
mod work;

/// Returns the path of `swarmd`. The tests of the workspace build it in a directory above this program.
fn swarmd() -> std::path::PathBuf {
    let own = std::env::current_exe().unwrap();
    let mut candidates = own.ancestors().map(|dir| dir.join("swarmd"));
    let program = candidates.find(|it| it.is_file());
    program.expect("build it with `cargo build --bin swarmd`")
}
