//! Tests of the store with registries, archives and hostile layers.

#![allow(
    clippy::unwrap_used,
    reason = "a helper of a test may panic like the test itself"
)]

mod archive;
mod hostile;
mod load;
mod logins;
mod model;
mod pull;
mod registry;
mod store;
mod support;
