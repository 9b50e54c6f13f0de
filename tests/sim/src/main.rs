//! Runs seeds of the simulator until one of them breaks a rule.
#![allow(clippy::print_stdout, reason = "a command prints its result")]

use std::{env, fs, io, path::PathBuf, process::ExitCode, time::Instant};

use clap::Parser;
use skep_sim::{Mutation, Options, Summary, data};

/// Simulates whole clusters. Each run depends only on its seed
#[derive(Parser)]
struct Args {
    /// Number of seeds
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Inject a fault that the simulator must find
    #[arg(long)]
    mutation: Option<Mutation>,
    /// Let only links fail: no member crashes, pauses or stops
    #[arg(long)]
    flaky_links: bool,
    /// Do not report to members that the process of another one has ended
    #[arg(long)]
    without_end_reports: bool,
    /// Add nodes and services, which change while members fail
    #[arg(long)]
    services: bool,
    /// Add nodes and databases with volumes, which change while members fail
    #[arg(long)]
    volumes: bool,
    /// Run random commands on a stack's data, while nodes, leaders and disks fail
    #[arg(long, alias = "standbys", conflicts_with_all = ["volumes", "schedules", "services", "flaky_links", "without_end_reports"])]
    data: bool,
    /// Run the steps in this file instead of random ones
    #[arg(long, requires = "data", value_name = "FILE")]
    script: Option<PathBuf>,
    #[arg(long, hide = true)]
    child: bool,
    /// Add nodes and jobs with schedules, which run while members fail and summer time begins or ends
    #[arg(long, conflicts_with = "volumes")]
    schedules: bool,
    /// Print every event
    #[arg(long)]
    trace: bool,
    /// Continue after a failure
    #[arg(long)]
    keep_going: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> io::Result<ExitCode> {
    let args = Args::parse();
    let options = Options {
        mutation: args.mutation,
        flaky_links: args.flaky_links,
        without_end_reports: args.without_end_reports,
        services: args.services,
        volumes: args.volumes,
        data: args.data,
        schedules: args.schedules,
        trace: args.trace,
    };
    if args.child {
        return data::child(args.from, options).map(|()| ExitCode::SUCCESS);
    }
    let script = args.script.map(fs::read_to_string).transpose()?;
    let mut counts = data::Counts::default();
    // A panic is reported like any other failure.
    std::panic::set_hook(Box::new(|_| {}));
    let started = Instant::now();
    let mut total = Summary::default();
    let mut failures = Vec::new();
    let mut done = 0;
    for seed in args.from..args.from.saturating_add(args.seeds) {
        done += 1;
        let failure = match args.data {
            true => data::run(&env::current_exe()?, seed, script.as_deref(), options)?
                .map(|more| counts.add(more))
                .err(),
            false => skep_sim::run(seed, options)
                .map(|summary| total.add(&summary))
                .err(),
        };
        if let Some(failure) = failure {
            if !args.json {
                println!("{failure}\n");
            }
            failures.push(failure);
            if !args.keep_going {
                break;
            }
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    if args.json {
        let failures: Vec<_> = failures
            .iter()
            .map(|failure| {
                serde_json::json!({
                    "seed": failure.seed, "step": failure.step,
                    "rule": failure.rule, "details": failure.details,
                })
            })
            .collect();
        let result = serde_json::json!({
            "from": args.from, "seeds": done, "seconds": seconds,
            "virtual_seconds": total.virtual_ms / 1000, "events": total.steps,
            "entries": total.entries, "acknowledged": total.acknowledged,
            "refused": total.refused, "unknown": total.unknown, "reads": total.reads,
            "starts": total.starts, "elections": total.elections, "leaders": total.leaders,
            "wrong_ends": total.wrong_ends, "snapshots": total.snapshots,
            "lagged": total.lagged, "keys": total.keys, "stops": total.stops, "stalled": total.stalled,
            "changes": total.changes, "plans": total.plans, "updates": total.updates, "data": counts,
            "failures": failures,
        });
        println!("{result}");
    } else {
        let total = if args.data {
            format!("{:?}", counts.0)
        } else {
            total.to_string()
        };
        println!(
            "{done} seeds in {seconds:.1} s, {} of them failed: {total}",
            failures.len()
        );
    }
    Ok(match failures.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
