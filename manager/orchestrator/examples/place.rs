//! Measures how long the scheduler takes, with the real store and without replication.
//!
//! ```sh
//! cargo run --release -p skep-orchestrator --example place -- --nodes 1000 --tasks 100000 --json
//! ```
#![allow(clippy::unwrap_used, clippy::print_stdout)] // A command-line tool may print to the terminal.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod bench;

use std::time::{Duration, Instant};

use clap::Parser;
use skep_orchestrator::{Reconciler, driver::Driver, reconciler::Write};
use skep_proto::{
    Shared,
    v1::{Node, Placement, Resources, TaskState},
};
use skep_store::{Event, Kind, Route, Store, Subscription, Task, testing::sample};

use bench::{commit, cpu_seconds, create, leading, now, peak_rss_mb, print};

/// The number of tasks that are placed one by one at the end.
const SINGLE_TASKS: usize = 200;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(about = "Places tasks on nodes, and measures the time")]
struct Cli {
    /// Number of nodes
    #[arg(long, default_value_t = 1000)]
    nodes: u64,
    /// Number of tasks
    #[arg(long, default_value_t = 100_000)]
    tasks: u64,
    /// Number of services that share the tasks [default: one for each task]
    #[arg(long)]
    services: Option<u64>,
    /// Give the tasks a constraint that every third node meets
    #[arg(long)]
    constrained: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// The scheduler with its events, as in a manager.
struct Bench {
    store: Store,
    driver: Driver<Box<dyn Reconciler>>,
    subscription: Subscription,
    /// The time that the scheduler itself has taken.
    planning: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let cli = Cli::parse();
    let store = leading();
    create(&store, cli.nodes, node).await;
    create(&store, cli.tasks, |number| task(&cli, number)).await;

    let scheduler = skep_orchestrator::all().into_iter();
    let scheduler = scheduler.into_iter().find(|r| r.name() == "scheduler");
    let (_, subscription) = store.watch([Route::Kind(Kind::Task), Route::Kind(Kind::Node)]);
    let mut bench = Bench {
        store,
        driver: Driver::new(scheduler.unwrap()),
        subscription,
        planning: Duration::ZERO,
    };
    let (start, cpu) = (Instant::now(), cpu_seconds());
    bench.place(cli.tasks).await;
    let seconds = start.elapsed().as_secs_f64();
    let cpu = cpu_seconds() - cpu;
    let planning = bench.planning.as_secs_f64();
    let (plan, whole) = bench.place_singly(&cli).await;
    let report = [
        ("seconds", seconds),
        ("cpu_seconds", cpu),
        ("planning_seconds", planning),
        ("one_more_planning_us", plan.as_secs_f64() * 1e6),
        ("one_more_us", whole.as_secs_f64() * 1e6),
        ("peak_rss_mb", peak_rss_mb()),
    ];
    print(&report, cli.json);
}

impl Bench {
    /// Runs the scheduler until it has placed this many tasks.
    async fn place(&mut self, tasks: u64) {
        let mut placed = 0;
        while placed < tasks {
            let event = match self.driver.wake_at() {
                Some(_) => None,
                None => Some(self.subscription.next().await),
            };
            placed += self.run(event).await;
        }
    }

    /// Runs the scheduler once and commits its writes. Returns their number.
    async fn run(&mut self, event: Option<Event>) -> u64 {
        let start = Instant::now();
        let writes = self.driver.run(&self.store.snapshot(), event, now());
        self.planning += start.elapsed();
        let count = writes.len() as u64;
        let is_placed = |write: &Write| match write {
            Write::Update(any) => any.get::<Task>().is_some_and(|t| !t.node_id.is_empty()),
            _ => false,
        };
        assert!(writes.iter().all(is_placed), "a task found no node");
        commit(&self.store, writes, |tx, write| write.apply(tx)).await;
        self.driver.committed(Ok(()), now());
        count
    }

    /// Creates and places single tasks of new services. Returns the median times of the plan, and of
    /// the plan with its commit.
    async fn place_singly(&mut self, cli: &Cli) -> (Duration, Duration) {
        // The events of the last assignments.
        while let Some(event) = self.subscription.try_next() {
            self.run(Some(event)).await;
        }
        let (mut plans, mut wholes) = (Vec::new(), Vec::new());
        for number in 0..SINGLE_TASKS as u64 {
            let mut task = task(cli, cli.tasks + number);
            task.service_id = sample::id((1 << 43) + number);
            create(&self.store, 1, |_| task.clone()).await;
            let event = self.subscription.next().await;
            let (start, planning) = (Instant::now(), self.planning);
            assert_eq!(self.run(Some(event)).await, 1);
            wholes.push(start.elapsed());
            plans.push(self.planning - planning);
            let event = self.subscription.next().await;
            self.run(Some(event)).await;
        }
        plans.sort();
        wholes.sort();
        (plans[SINGLE_TASKS / 2], wholes[SINGLE_TASKS / 2])
    }
}

fn node(number: u64) -> Node {
    let mut node = sample::node((1 << 42) + number);
    // A third of the nodes meets the constraint.
    let disk = if number.is_multiple_of(3) {
        "ssd"
    } else {
        "hdd"
    };
    let labels = &mut node.spec_mut().annotations_mut().labels;
    labels.insert("disk".to_owned(), disk.to_owned());
    node.description.get_or_insert_default().resources = Some(Resources {
        nano_cpus: i64::MAX / 2,
        memory_bytes: i64::MAX / 2,
        ..Resources::default()
    });
    node
}

/// Returns a task in the state in which the orchestrator creates it.
fn task(cli: &Cli, number: u64) -> Task {
    let mut task = sample::task(number);
    task.service_id = sample::id((1 << 41) + number % cli.services.unwrap_or(u64::MAX));
    task.node_id.clear();
    task.status = None;
    let status = task.status_mut();
    status.set_state(TaskState::Pending);
    status.message = "pending task scheduling".to_owned();
    if cli.constrained {
        let placement = Placement {
            constraints: vec!["node.labels.disk==ssd".to_owned()],
            ..Placement::default()
        };
        task.spec
            .get_or_insert_with(Shared::default)
            .make_mut()
            .placement = Some(placement);
    }
    task
}
