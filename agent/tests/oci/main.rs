//! Tests of the executor for containers without an engine.
//!
//! They need root and a statically linked busybox (on Debian, the package busybox-static), but no registry. Without
//! these the tests are skipped, or fail if `SKEP_REQUIRE_ALL` is 1. With `runc`, they also run with that runtime. Tests
//! of published ports need `nft`. Tests of checkpoints need CRIU, in `PATH` or from `.ci/install/criu`.

#![allow(
    clippy::unwrap_used,
    reason = "these are tests, also outside of test functions"
)]

mod checkpoints;
mod checks;
mod isolation;
mod life;
mod moves;
mod network;
mod restart;
mod support;
