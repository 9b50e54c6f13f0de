//! The command line against an in-process Control server on a Unix socket.

// clippy.toml allows this in test functions, but not in the functions that tests share.
#![allow(clippy::unwrap_used)]

mod ca;
mod checkpoints;
mod completions;
mod conflicts;
mod contexts;
mod events;
mod exit_codes;
mod failover;
mod fake;
mod host;
mod inspect;
mod interrupt;
mod lists;
mod logs;
mod lookup;
mod networks;
mod options;
mod payloads;
mod progress;
mod rotate;
mod run;
mod sessions;
mod takeover;
mod terminal;
mod top;
mod volumes;
mod waits;
mod writes;
