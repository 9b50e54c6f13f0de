//! Load tests of the control API.
//!
//! They work with any server of this API, so that Skep can be compared with Docker Swarm.
#![allow(clippy::unwrap_used, clippy::print_stdout)] // A command-line tool may print to the terminal.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use clap::{Args, Parser, Subcommand};
use prost::Message as _;
use serde::Serialize;
use skep_proto::{
    id,
    v1::{
        Annotations, ContainerSpec, CreateConfigResponse, GetConfigRequest, ListConfigsRequest,
        RemoveServiceRequest, ReplicatedService, ServiceSpec, TaskSpec,
        control_client::ControlClient, list_configs_request::Filters, service_spec::Mode,
        task_spec::Runtime,
    },
};
use skep_tests::{
    control::{self, Call, Direct},
    docker_load, floor,
    generator::{self, Client, Writes, config_request},
    latency, service_load,
};
use tokio::time::timeout;
use tonic::transport::Channel;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(name = "load", about = "Measure the control API under load")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create configs of 100 bytes and count the acknowledged writes
    Config {
        #[command(flatten)]
        target: Target,
        /// Concurrent clients. Each one waits for an answer before its next write
        #[arg(long, default_value_t = 1)]
        clients: usize,
        /// Connections that the clients share [default: one per client]
        #[arg(long)]
        connections: Option<usize>,
        /// Duration in seconds
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// Read one config repeatedly instead of writing
        #[arg(long)]
        reads: bool,
    },
    /// Create a service and measure the time until all its tasks run
    Service {
        #[command(flatten)]
        target: Target,
        /// Number of tasks
        #[arg(long, default_value_t = 1000)]
        replicas: u64,
        /// Timeout in seconds
        #[arg(long, default_value_t = 300)]
        seconds: u64,
        /// Image of the service: `process` runs a command of the host
        #[arg(long, default_value = "process")]
        image: String,
    },
    /// Measure the time from the assignment of a task until its agent has received it. This joins a node whose tasks
    /// do nothing. Only the first socket is used
    Latency {
        #[command(flatten)]
        target: Target,
        /// Number of tasks
        #[arg(long, default_value_t = 500)]
        tasks: usize,
    },
    /// Write with any manager that answers, and measure the longest time without an acknowledged write
    Failover {
        #[command(flatten)]
        target: Target,
        /// Duration in seconds
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Create and list services through the Docker API, of Skep or of a stock engine
    Docker(docker_load::Load),
    /// Measure the lower bound for a write: making a record durable, and a round trip over loopback
    Floor {
        /// Directory for the file
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
        /// Number of measurements
        #[arg(long, default_value_t = 2000)]
        rounds: usize,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
struct Target {
    /// Control sockets. The clients are spread evenly over them
    #[arg(
        long = "socket",
        visible_alias = "sockets",
        value_delimiter = ',',
        required = true
    )]
    sockets: Vec<PathBuf>,
    /// Use TLS on the socket, without verifying the certificate
    #[arg(long)]
    tls: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct Reads {
    reads_per_s: f64,
    p50_us: u64,
    p99_us: u64,
    max_us: u64,
    errors: u64,
}

impl From<Writes> for Reads {
    fn from(calls: Writes) -> Self {
        Self {
            reads_per_s: calls.writes_per_s,
            p50_us: calls.p50_us,
            p99_us: calls.p99_us,
            max_us: calls.max_us,
            errors: calls.errors,
        }
    }
}

#[derive(Debug, Serialize)]
struct Converged {
    seconds: f64,
    tasks_per_s: f64,
}

#[derive(Debug, Serialize)]
struct Failover {
    longest_gap_ms: u64,
    writes: u64,
    lost: u64,
}

#[derive(Debug, Serialize)]
struct Floor {
    durable_us: u128,
    round_trip_us: u128,
}

/// The timeout of a write in a failover test. After it, the next manager is used.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);

// One thread is faster than several, because passing a task between threads costs more than the task itself.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Config {
            target,
            clients,
            connections,
            seconds,
            reads,
        } => {
            let connections = connections.unwrap_or(clients).clamp(1, clients.max(1));
            let time = Duration::from_secs(seconds);
            let measured = config(&target, clients, connections, time, reads).await?;
            if reads {
                print(target.json, &Reads::from(measured))
            } else {
                print(target.json, &measured)
            }
        }
        Command::Service {
            target,
            replicas,
            seconds,
            image,
        } => {
            let result = service(&target, replicas, Duration::from_secs(seconds), image).await?;
            print(target.json, &result)
        }
        Command::Latency { target, tasks } => {
            let result = latency::measure(&target.sockets[0], target.tls, tasks).await?;
            print(target.json, &result)
        }
        Command::Failover { target, seconds } => {
            let result = failover(&target, Duration::from_secs(seconds)).await?;
            print(target.json, &result)
        }
        Command::Docker(load) => print(load.json, &docker_load::measure(&load).await?),
        Command::Floor { dir, rounds, json } => {
            let floor = floor::measure(&dir, rounds)?;
            let result = Floor {
                durable_us: floor.durable.as_micros(),
                round_trip_us: floor.round_trip.as_micros(),
            };
            print(json, &result)
        }
    }
}

fn print(json: bool, result: &impl Serialize) -> anyhow::Result<()> {
    if json {
        println!("{}", serde_json::to_string(result)?);
        return Ok(());
    }
    let value = serde_json::to_value(result)?;
    for (name, value) in value.as_object().into_iter().flatten() {
        println!("{name:<16} {value}");
    }
    Ok(())
}

async fn config(
    target: &Target,
    clients: usize,
    connections: usize,
    time: Duration,
    reads: bool,
) -> anyhow::Result<Writes> {
    let mut connected = Vec::new();
    for socket in target.sockets.iter().cycle().take(connections) {
        connected.push(Direct::connect(socket, target.tls).await?);
    }
    let run = id::random();
    let (create, get) = (Call::new("CreateConfig")?, Call::new("GetConfig")?);
    let read = match connected.first_mut().filter(|_| reads) {
        Some(client) => {
            let request = config_request(format!("load-{run}"));
            let created = client.call(&create, &request).await?;
            let created = CreateConfigResponse::decode(created)?;
            let config = created.config.context("no config in the answer")?;
            Some(GetConfigRequest {
                config_id: config.id,
            })
        }
        None => None,
    };
    let connected = connected.iter().cycle().take(clients).cloned();
    let clients = connected.map(|client| match &read {
        Some(read) => Client::Reader(client, get.clone(), read.clone()),
        None => Client::Configs(client, create.clone()),
    });
    generator::run(clients.collect(), time).await
}

async fn service(
    target: &Target,
    replicas: u64,
    limit: Duration,
    image: String,
) -> anyhow::Result<Converged> {
    let mut client = control::connect(&target.sockets[0], target.tls).await?;
    let container = ContainerSpec {
        image,
        command: vec!["sleep".to_owned()],
        args: vec!["1000000".to_owned()],
        ..Default::default()
    };
    let spec = ServiceSpec {
        annotations: Some(Annotations {
            name: format!("load-{}", id::random()),
            ..Default::default()
        }),
        task: Some(TaskSpec {
            runtime: Some(Runtime::Container(container)),
            ..Default::default()
        }),
        mode: Some(Mode::Replicated(ReplicatedService { replicas })),
        ..Default::default()
    };
    let start = Instant::now();
    let service_id = service_load::create(&mut client, spec).await?;
    service_load::running(&mut client, &service_id, replicas, limit).await?;
    let seconds = start.elapsed().as_secs_f64();
    client
        .remove_service(RemoveServiceRequest { service_id })
        .await?;
    Ok(Converged {
        seconds,
        tasks_per_s: replicas as f64 / seconds,
    })
}

async fn failover(target: &Target, time: Duration) -> anyhow::Result<Failover> {
    let run = id::random();
    let mut clients: Vec<Option<ControlClient<Channel>>> = vec![None; target.sockets.len()];
    let (mut turn, mut number) = (0, 0_u64);
    let mut acknowledged = BTreeSet::new();
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    let end = Instant::now() + time;
    while Instant::now() < end {
        let name = format!("failover-{run}-{number}");
        number += 1;
        let socket = &target.sockets[turn];
        if clients[turn].is_none() {
            clients[turn] = control::connect(socket, target.tls).await.ok();
        }
        let written = match &mut clients[turn] {
            Some(client) => {
                let write = client.create_config(config_request(name.clone()));
                matches!(timeout(FAILOVER_TIMEOUT, write).await, Ok(Ok(_)))
            }
            None => false,
        };
        if written {
            acknowledged.insert(name);
            longest = longest.max(last.elapsed());
            last = Instant::now();
        } else {
            clients[turn] = None;
            turn = (turn + 1) % clients.len();
            // While there is no leader, all managers refuse writes at once. Without a pause, this loop would use a
            // whole processor.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    longest = longest.max(last.elapsed());
    let stored = stored(target, &format!("failover-{run}-")).await?;
    let lost = acknowledged
        .iter()
        .filter(|name| !stored.contains(*name))
        .count() as u64;
    Ok(Failover {
        longest_gap_ms: longest.as_millis() as u64,
        writes: acknowledged.len() as u64,
        lost,
    })
}

/// Returns the names of all configs with this prefix, from the first manager that answers.
async fn stored(target: &Target, prefix: &str) -> anyhow::Result<Arc<BTreeSet<String>>> {
    let mut reason = None;
    for socket in &target.sockets {
        let filters = Filters {
            name_prefixes: vec![prefix.to_owned()],
            ..Default::default()
        };
        let request = ListConfigsRequest {
            filters: Some(filters),
        };
        let listed = match control::connect(socket, target.tls).await {
            Ok(mut client) => client
                .list_configs(request)
                .await
                .map_err(anyhow::Error::from),
            Err(err) => Err(err),
        };
        match listed {
            Ok(listed) => {
                let configs = listed.into_inner().configs;
                let names = configs
                    .iter()
                    .map(|config| config.spec().annotations().name.clone());
                return Ok(Arc::new(names.collect()));
            }
            Err(err) => reason = Some(err),
        }
    }
    bail!("no manager lists the configs: {reason:?}")
}
