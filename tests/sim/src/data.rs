//! Simulates the life of a stack's data: random commands, mixed with faults of nodes, links, leaders and disks.
//!
//! The product's own code runs from the command line down to the files: `swarmctl`, the doctor, all tasks of a leader, and
//! `skep-volumes`. Only Raft and the containers are models. `oracle` has the rules about data, and `checkup` those about
//! the doctor.

mod agent;
mod announcement;
mod checkup;
mod cluster;
mod containers;
mod disk;
mod ledger;
mod link;
mod managers;
mod node;
mod operator;
mod oracle;
mod sabotage;
mod script;

use std::{
    fs, io, panic,
    path::Path,
    process::{Command, Stdio},
    sync::{atomic::Ordering, mpsc},
    thread,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::{runtime, task::LocalSet};

use self::{cluster::Cluster, oracle::Oracle};
use crate::{Failure, Options};

/// The argument that makes `skep-sim` call [`child`].
pub const CHILD: &str = "--child";
const SCRIPT: &str = "script";
const RESULT: &str = "result.json";

/// The real time after which a run counts as a deadlock.
const TIME_LIMIT: Duration = Duration::from_secs(600);
const STACK_BYTES: usize = 64 << 20;

/// The statistics of successful runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts(pub std::collections::BTreeMap<String, u64>);

impl Counts {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: Self) {
        for (what, count) in other.0 {
            *self.0.entry(what).or_default() += count;
        }
    }
}

/// The result of a run.
pub type Outcome = Result<Counts, Failure>;

/// Runs a script, or the random one of the seed. Libraries have global state, so `program` gets a process for each run.
///
/// # Errors
/// Fails if that process leaves no result.
pub fn run(
    program: &Path,
    seed: u64,
    script: Option<&str>,
    options: Options,
) -> io::Result<Outcome> {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    fs::write(
        dir.path().join(SCRIPT),
        script.map_or_else(|| script::draw(seed), str::to_owned),
    )?;
    Command::new(program)
        .args([CHILD, "--from", &seed.to_string()])
        .args(options.arguments().split_whitespace())
        .args(options.trace.then_some("--trace"))
        .current_dir(&dir)
        .env_clear()
        .env("HOME", dir.path())
        .stdin(Stdio::null())
        .status()?;
    Ok(serde_json::from_slice(&fs::read(dir.path().join(RESULT))?)?)
}

/// Does the work of [`run`] in the directory that it has prepared.
///
/// # Errors
/// Fails in any other directory.
pub fn child(seed: u64, options: Options) -> io::Result<()> {
    let script = fs::read_to_string(SCRIPT)?;
    let failure = move |rule: &str, details: String| Failure {
        seed,
        arguments: options.arguments(),
        step: 0,
        rule: rule.to_owned(),
        details,
        events: Vec::new(),
    };
    let (sender, outcomes) = mpsc::channel();
    let panics = sender.clone();
    panic::set_hook(Box::new(move |info| {
        drop(panics.send(Err(failure("nothing panics", info.to_string()))))
    }));
    skep_volumes::RUNS_INLINE.store(true, Ordering::Relaxed);
    thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || {
            skep_sim_shim::start(seed);
            let runtime = runtime::Builder::new_current_thread()
                .enable_all()
                .thread_keep_alive(Duration::ZERO)
                .build();
            let play = async {
                let oracle = Oracle::new(options.trace);
                let mut step = 0;
                let steps = async {
                    let cluster = Cluster::start(oracle.clone(), options.mutation).await;
                    for line in script
                        .lines()
                        .map(str::trim)
                        .filter(|line| !line.is_empty())
                    {
                        step += 1;
                        script::play(&cluster, line).await;
                    }
                };
                let has_failed = oracle.lock().has_failed.clone();
                has_failed.run_until_cancelled(Box::pin(steps)).await;
                let verdict = oracle.lock().verdict();
                drop(sender.send(verdict.map_err(|violation| Failure {
                    step,
                    ..failure(violation.rule, violation.details)
                })));
            };
            LocalSet::new().block_on(&runtime.expect("a runtime can start"), play);
        })?;
    let outcome: Outcome = outcomes
        .recv_timeout(TIME_LIMIT)
        .unwrap_or_else(|error| Err(failure("a run ends", error.to_string())));
    fs::write(RESULT, serde_json::to_vec(&outcome)?)
}
