//! Gives the cluster's proxy its routes, and orders its certificates.
//!
//! The proxy is stock Traefik, with one task on each manager. This crate runs beside each manager. It reads the store
//! directly, because the API returns no secrets, and writes as a client of the control API.
//!
//! - `world` reads the store. `routers` and `backends` turn the [table of routes](skep_model::routes) into Traefik's
//!   configuration, and `file` adds the certificates. `plan` decides what the leader does. These are pure.
//! - `publisher` writes the configuration on each manager. `keeper` performs the plan on the leader, and `acme` orders.
//! - `renewal` asks the CA when to renew. `private` is the cluster's own CA, for domains that no public CA serves.
//!
//! # Rules
//! - The proxy needs no manager. Its configuration is a file in memory, which only a current store writes.
//! - An attempt is recorded before its order starts, so no crash and no new leader shortens the pause after it.
//! - The file is the only source of routes, so a route and its protection change together.
//! - The texts that users chose stay texts in the file, and none makes Traefik reject it.

mod acme;
mod backends;
mod failure;
mod file;
mod front;
mod history;
mod keeper;
mod plan;
mod private;
mod publisher;
mod renewal;
mod routers;
mod transport;
mod upgrade;
mod world;

use std::path::PathBuf;

pub use world::Local;

/// Runs for ever. `local` returns `None` while the node is a worker.
pub async fn run(control_socket: PathBuf, local: impl Fn() -> Option<Local>) {
    tokio::join!(
        publisher::run(&local),
        Box::pin(upgrade::run(&control_socket, &local)),
        Box::pin(keeper::run(&control_socket, &local))
    );
}
