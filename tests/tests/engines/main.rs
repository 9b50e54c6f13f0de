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

/// Returns the path of `swarmd`. The tests of the workspace build it beside the directory of this program.
fn swarmd() -> std::path::PathBuf {
    let own = std::env::current_exe().unwrap();
    let program = own.parent().unwrap().with_file_name("swarmd");
    assert!(program.exists(), "build it with `cargo build --bin swarmd`");
    program
}
