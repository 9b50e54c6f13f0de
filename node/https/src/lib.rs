//! Gives the cluster's proxy its routes, and orders its certificates.
//!
//! The proxy is stock Traefik, with one task on each manager. This crate runs beside each manager. It reads the store
//! directly, because the API returns no secrets, and writes as a client of the control API.
//!
//! - `world` reads the store. `routes` turns that into Traefik's configuration, and `plan` decides what the leader does.
//!   Both are pure.
//! - `publisher` writes the configuration on each manager. `keeper` performs the plan on the leader, and `acme` orders.
//! - `renewal` asks the CA when to renew. `private` is the cluster's own CA, for domains that no public CA serves.
//!
//! # Rules
//! - The proxy needs no manager. Its configuration is a file in memory, which only a current store replaces.
//! - An attempt is recorded before its order starts, so no crash and no new leader shortens the pause after it.
//! - The configuration has only parsed domains, rules, addresses and PEM, never other text that users chose.
//! - A request that a Traefik router protects reaches no open route, also while that router is absent.

mod acme;
mod barriers;
mod failure;
mod keeper;
mod plan;
mod private;
mod publisher;
mod renewal;
mod routes;
mod transport;
mod world;

use std::path::PathBuf;

pub use world::Local;

/// Runs for ever. `local` returns `None` while the node is a worker.
pub async fn run(control_socket: PathBuf, local: impl Fn() -> Option<Local>) {
    tokio::join!(
        publisher::run(&local),
        Box::pin(keeper::run(&control_socket, &local))
    );
}
