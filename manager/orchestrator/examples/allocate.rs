//! Measures how long the allocator takes, with the real store and without replication.
//!
//! ```sh
//! cargo run --release -p skep-orchestrator --example allocate -- --tasks 10000 --json
//! ```
#![allow(clippy::unwrap_used, clippy::print_stdout)] // A command-line tool may print to the terminal.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures time")]

mod bench;

use std::time::{Duration, Instant};

use clap::Parser;
use skep_orchestrator::{Reconciler, driver::Driver, reconciler::Write};
use skep_proto::v1::{
    IpamConfig, IpamOptions, Network, NetworkAttachmentConfig, Node, Service, TaskState,
};
use skep_store::{Route, Store, Subscription, Task, testing::sample};

use bench::{commit, cpu_seconds, create, leading, now, peak_rss_mb, print};

/// The number of tasks that are allocated one by one at the end.
const SINGLE_TASKS: usize = 200;

/// The ID of the network, and of the service.
const NETWORK: &str = "blue";
const SERVICE: &str = "web";

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(about = "Gives tasks of one service addresses in one network, and measures the time")]
struct Cli {
    /// Number of tasks
    #[arg(long, default_value_t = 10_000)]
    tasks: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 100)]
    nodes: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// The allocator with its events, as in a manager.
struct Bench {
    store: Store,
    driver: Driver<Box<dyn Reconciler>>,
    subscription: Subscription,
    /// The time that the allocator itself has taken.
    planning: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let cli = Cli::parse();
    let allocator = skep_orchestrator::all().into_iter();
    let allocator = allocator.into_iter().find(|r| r.name() == "allocator");
    let allocator = allocator.unwrap();
    let store = leading();
    let kinds = allocator.watches().iter();
    let (_, subscription) = store.watch(kinds.map(|&kind| Route::Kind(kind)));
    let mut bench = Bench {
        store: store.clone(),
        driver: Driver::new(allocator),
        subscription,
        planning: Duration::ZERO,
    };
    create(&store, cli.nodes, node).await;
    create(&store, 1, |_| network()).await;
    create(&store, 1, |_| service()).await;
    bench.rest().await;

    create(&store, cli.tasks, task).await;
    bench.planning = Duration::ZERO;
    let (start, cpu) = (Instant::now(), cpu_seconds());
    assert_eq!(bench.rest().await, cli.tasks);
    let seconds = start.elapsed().as_secs_f64();
    let cpu = cpu_seconds() - cpu;
    let planning = bench.planning.as_secs_f64();

    let mut singles = Vec::new();
    for number in 0..SINGLE_TASKS as u64 {
        create(&store, 1, |_| task(cli.tasks + number)).await;
        bench.planning = Duration::ZERO;
        assert_eq!(bench.rest().await, 1);
        singles.push(bench.planning);
    }
    singles.sort();
    let report = [
        ("seconds", seconds),
        ("cpu_seconds", cpu),
        ("planning_seconds", planning),
        (
            "one_more_planning_us",
            singles[SINGLE_TASKS / 2].as_secs_f64() * 1e6,
        ),
        ("peak_rss_mb", peak_rss_mb()),
    ];
    print(&report, cli.json);
}

impl Bench {
    /// Runs the allocator until nothing is left to do. Returns the number of tasks that it has allocated.
    async fn rest(&mut self) -> u64 {
        let mut allocated = 0;
        loop {
            let event = self.subscription.try_next();
            if event.is_none() && self.driver.wake_at().is_none() {
                return allocated;
            }
            let start = Instant::now();
            let writes = self.driver.run(&self.store.snapshot(), event, now());
            self.planning += start.elapsed();
            let is_allocated = |write: &&Write| match write {
                Write::Update(any) => any.get::<Task>().is_some_and(|task| {
                    task.status().state() == TaskState::Pending
                        && task.networks[0].addresses.len() == 1
                }),
                _ => false,
            };
            allocated += writes.iter().filter(is_allocated).count() as u64;
            commit(&self.store, writes, |tx, write| write.apply(tx)).await;
            self.driver.committed(Ok(()), now());
        }
    }
}

fn node(number: u64) -> Node {
    let mut node = sample::node((1 << 42) + number);
    // A node that does not report its drivers is not checked.
    node.description.get_or_insert_default().engine = None;
    node
}

fn network() -> Network {
    let mut network = Network {
        id: NETWORK.to_owned(),
        ..Network::default()
    };
    let spec = network.spec_mut();
    NETWORK.clone_into(&mut spec.annotations_mut().name);
    spec.ipam = Some(IpamOptions {
        configs: vec![IpamConfig {
            subnet: "10.64.0.0/10".to_owned(),
            ..IpamConfig::default()
        }],
        ..IpamOptions::default()
    });
    network
}

fn attachments() -> Vec<NetworkAttachmentConfig> {
    vec![NetworkAttachmentConfig {
        target: NETWORK.to_owned(),
        ..NetworkAttachmentConfig::default()
    }]
}

fn service() -> Service {
    let mut service = Service {
        id: SERVICE.to_owned(),
        ..Service::default()
    };
    SERVICE.clone_into(&mut service.spec_mut().annotations_mut().name);
    service.spec_mut().task_mut().networks = attachments();
    service
}

/// Returns a task in the state in which the orchestrator creates it.
fn task(number: u64) -> Task {
    let mut task = sample::task(number);
    SERVICE.clone_into(&mut task.service_id);
    task.slot = number + 1;
    task.node_id.clear();
    task.networks.clear();
    task.spec_mut().networks = attachments();
    task.status = None;
    task.status_mut().set_state(TaskState::New);
    task
}
