//! Tests of clusters whose nodes run in this process, with real sockets and mTLS.
#![allow(clippy::unwrap_used)] // Test helpers may panic.

mod autolock;
mod bad_input;
mod behind_nat;
mod callers;
mod chaos;
mod control_api;
mod docker_api;
mod failover;
mod idle;
mod join_tokens;
mod joining;
mod leadership;
mod leaving;
mod limited;
mod logs;
mod membership;
mod modes;
mod overlays;
mod promotion;
mod quorum;
mod recovery;
mod renewal;
mod rights;
mod root_rotation;
mod rotation_failover;
mod secret_drivers;
mod sessions;
mod snapshots;
mod strangers;
mod unavailable;
mod users;
mod watching;
mod workers;
