//! Tests of the docker executor with a real engine. `SKEP_TEST_DOCKER` contains the path of its Unix socket.
//!
//! Without this variable the tests are skipped, or fail if `SKEP_REQUIRE_ALL` is 1. They need a statically linked
//! busybox (on Debian, the package busybox-static), but no registry.

#![allow(
    clippy::unwrap_used,
    reason = "these are tests, also outside of test functions"
)]

mod checkpoints;
mod files;
mod health;
mod image;
mod life;
mod logs;
mod outage;
mod pins;
mod settings;
mod support;
