//! Fuzz tests of decoders that read data from the disk or the network. No input may cause a panic or use unlimited
//! memory.
//!
//! A [`Target`] is a function with a few valid inputs. There are two ways to run it:
//!
//! - `cargo run -p skep-fuzz` mutates the valid inputs at random. It works with stable Rust.
//! - cargo-fuzz is guided by coverage, so it finds more. It needs nightly Rust.
//!
//! These commands run cargo-fuzz, starting with the same valid inputs:
//!
//! ```sh
//! cargo run -p skep-fuzz -- --corpus tests/fuzz/corpus raft_message
//! SKEP_FUZZ_TARGET=raft_message cargo +nightly fuzz run --fuzz-dir tests/fuzz --features libfuzzer --sanitizer none \
//!     libfuzzer tests/fuzz/corpus/raft_message
//! ```
//!
//! When an input causes a panic, add it to the valid inputs of its target. Then every later run tries it.

#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    reason = "the valid inputs are built from valid data"
)]

mod access;
mod compose;
mod control;
mod dispatcher;
mod dns;
mod engine;
mod gateway;
mod gossip;
mod images;
mod logs;
mod mutate;
mod replica;
mod requests;
mod seeds;
mod socket;
mod targets;
mod users;
mod volumes;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

pub use targets::TARGETS;

/// The largest size of an input in bytes.
pub const MAX_BYTES: usize = 64 * 1024;

/// A function to test.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name on the command line.
    pub name: &'static str,
    /// Processes an input. It must not panic.
    pub run: fn(&[u8]),
    /// Valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// An input that made a target panic.
#[derive(Debug)]
pub struct Crash {
    /// The number of inputs before this one.
    pub after: u64,
    /// The input.
    pub input: Vec<u8>,
}

/// Returns the target with this name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS.iter().find(|target| target.name == name).copied()
}

/// Runs a target with its valid inputs and then with mutations of them. Stops after `inputs` inputs or after `time`.
/// Returns the number of inputs. The same `seed` leads to the same mutations.
pub fn fuzz(target: Target, seed: u64, inputs: u64, time: Duration) -> Result<u64, Crash> {
    let seeds = (target.seeds)();
    let mut random = StdRng::seed_from_u64(seed);
    let started = Instant::now();
    let mut tried = 0;
    while tried < inputs && started.elapsed() < time {
        let input = match seeds.get(tried as usize) {
            Some(seed) => seed.clone(),
            None => {
                let seed = &seeds[random.random_range(0..seeds.len())];
                mutate::mutate(seed.clone(), &seeds, &mut random)
            }
        };
        if catch_unwind(AssertUnwindSafe(|| (target.run)(&input))).is_err() {
            let after = tried;
            return Err(Crash { after, input });
        }
        tried += 1;
    }
    Ok(tried)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_target_panics_on_a_few_inputs() {
        for target in TARGETS {
            let done = fuzz(*target, 1, 300, Duration::from_secs(20));
            let done = done.unwrap_or_else(|crash| panic!("{}: {crash:?}", target.name));
            assert!(done as usize >= (target.seeds)().len(), "{}", target.name);
        }
    }

    #[test]
    fn a_panic_is_found_and_reported() {
        let picky = Target {
            name: "picky",
            run: |input| assert!(input.len() < 3 || input[1] != 7),
            seeds: || vec![vec![1, 2, 3, 4]],
        };
        let crash = fuzz(picky, 1, 1_000_000, Duration::from_secs(60)).unwrap_err();
        assert!(crash.after > 0 && crash.input[1] == 7);
    }
}
