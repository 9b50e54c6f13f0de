//! Tests of executors with real processes, and of whole agents with fake managers over mTLS.

#![allow(
    clippy::unwrap_used,
    reason = "a helper of a test may panic like the test itself"
)]

mod channel;
mod dispatcher;
mod executors;
mod given;
mod health;
mod kill;
mod limits;
mod logs;
mod node;
mod process;
mod publishing;
mod resume;
mod retries;
mod support;
