//! The simulator: whole clusters of the production [`skep_raft::drive::Core`] and [`skep_store::Store`] in virtual
//! time, on a virtual network and virtual disks. A run depends only on its seed, so every failure can be repeated.
//!
//! A run first injects faults of all types under load. Then all faults end, and all members must reach the
//! same state. The `oracle` compares the members and the answers to clients with a model all the time.
#![allow(clippy::print_stdout, reason = "a trace is printed on request")]

mod client;
pub mod data;
mod digest;
mod disk;
mod faults;
mod keys;
mod member;
mod mutation;
mod network;
mod operation;
mod oracle;
mod plan;
mod platter;
mod queue;
mod scene;
mod services;
mod settle;
mod summary;
mod trace;
mod watcher;
mod world;

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
};

use serde::{Deserialize, Serialize};

pub use self::{mutation::Mutation, summary::Summary};
use self::{plan::Scenario, world::World};

/// How to run a seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// A fault that is injected to prove that the simulator finds it.
    pub mutation: Option<Mutation>,
    /// Whether links are the only thing that fails. No member crashes, pauses or stops.
    pub flaky_links: bool,
    /// Whether members never receive the report that the process of another member has ended. They then
    /// replace a dead leader only after the election timeout.
    pub without_end_reports: bool,
    /// Whether the cluster has nodes with agents, and services that change while members fail.
    pub services: bool,
    /// Whether the services are databases with volumes.
    pub volumes: bool,
    /// Whether this is a run of the module [`data`].
    pub data: bool,
    /// Whether the services are jobs with schedules, on a night in which the clocks change.
    pub schedules: bool,
    /// Whether to print every event.
    pub trace: bool,
}

impl Options {
    /// Whether the cluster has services. Some mutations are about them.
    fn has_services(&self) -> bool {
        self.services
            || self.volumes
            || self.schedules
            || self.mutation.is_some_and(Mutation::is_decision)
    }

    /// Returns the arguments of `skep-sim` for these options.
    fn arguments(&self) -> String {
        let mut arguments = String::new();
        if let Some(mutation) = self.mutation {
            arguments += &format!(" --mutation {mutation}");
        }
        for (is_set, argument) in [
            (self.flaky_links, " --flaky-links"),
            (self.without_end_reports, " --without-end-reports"),
            (self.services, " --services"),
            (self.volumes, " --volumes"),
            (self.data, " --data"),
            (self.schedules, " --schedules"),
        ] {
            if is_set {
                arguments += argument;
            }
        }
        arguments
    }
}

/// A broken rule.
#[derive(Clone, Debug)]
struct Violation {
    rule: &'static str,
    details: String,
}

/// The report of a run that has broken a rule.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The options of the run, as arguments of `skep-sim`.
    pub arguments: String,
    /// The number of events before the failure.
    pub step: u64,
    /// The broken rule.
    pub rule: String,
    /// The observation that contradicts the rule.
    pub details: String,
    /// The last events.
    pub events: Vec<String>,
}

/// Returns a violation as an error.
fn broken<T>(rule: &'static str, details: impl Into<String>) -> Result<T, Violation> {
    Err(Violation {
        rule,
        details: details.into(),
    })
}

/// Runs one seed.
#[allow(clippy::result_large_err, reason = "there is only one failure per run")]
pub fn run(seed: u64, options: Options) -> Result<Summary, Failure> {
    let mut plan = Scenario::draw(seed);
    if let Some(mutation) = options.mutation {
        plan.provoke(mutation);
    }
    if options.flaky_links {
        plan.limit_to_links();
    }
    if options.has_services() {
        plan.add_services(seed);
    }

    let mut world = World::new(seed, plan, options);
    // The consensus library panics if one of its invariants is broken. A panic fails the run.
    let outcome = catch_unwind(AssertUnwindSafe(|| world.run()));
    let violation = match outcome {
        Ok(Ok(summary)) => return Ok(summary),
        Ok(Err(violation)) => violation,
        Err(panic) => Violation {
            rule: "nothing panics",
            details: panic
                .downcast_ref::<String>()
                .cloned()
                .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
                .unwrap_or_else(|| "a panic without a text".to_owned()),
        },
    };
    Err(Failure {
        seed,
        arguments: options.arguments(),
        step: world.steps(),
        rule: violation.rule.to_owned(),
        details: violation.details,
        events: world.last_events(),
    })
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for event in &self.events {
            writeln!(f, "  {event}")?;
        }
        writeln!(f, "seed {} breaks a rule at step {}", self.seed, self.step)?;
        writeln!(f, "rule: {}", self.rule)?;
        writeln!(f, "seen: {}", self.details)?;
        write!(
            f,
            "again: cargo run --release -p skep-sim -- --seeds 1 --from {}{} --trace",
            self.seed, self.arguments
        )
    }
}
