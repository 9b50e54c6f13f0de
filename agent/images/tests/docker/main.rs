//! Compares the store with a stock Docker engine.
//!
//! The comparison and the benchmark start their own `dockerd`, from the directory `SKEP_ENGINES` or else from `PATH`.

#![allow(
    clippy::unwrap_used,
    reason = "a helper of a test may panic like the test itself"
)]

#[allow(dead_code, reason = "the tests without an engine use the remainder")]
#[path = "../images/archive.rs"]
mod archive;
mod case;
mod certificates;
mod compare;
mod differences;
mod documents;
mod files;
mod lab;
mod layers;
mod proxy;
mod registries;
mod saved;
mod speed;
