//! Runs many agents in one process, with real mTLS. Their tasks do nothing.
#![allow(clippy::unwrap_used, clippy::print_stdout)] // A command-line tool may print to the terminal.

use std::{collections::BTreeMap, num::NonZero, path::PathBuf, sync::Arc};

use clap::Parser;
use futures_util::{StreamExt as _, stream};
use skep_agent::{Agent, Config, OnStop, executor::null::NullExecutor};
use skep_proto::v1::{Peer, node_spec::Availability};
use skep_security::{JoinToken, TcpDial, Tls, join};
use skep_tests::{dir_on_disk, table_reader::TableReader};

/// The number of agents that join at the same time.
const JOINS: usize = 32;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(
    name = "agents",
    about = "Run many agents in one process, whose tasks do nothing"
)]
struct Cli {
    /// Manager to join
    #[arg(long, value_name = "HOST:PORT")]
    join: String,
    /// Join token
    #[arg(long)]
    token: JoinToken,
    /// Number of agents
    #[arg(long, default_value_t = 5)]
    count: usize,
    /// Directory for the state of the agents [default: a temporary directory in /var/tmp]
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Keep the tasks in memory only, for thousands of agents
    #[arg(long)]
    ephemeral: bool,
    /// Act as nodes with Skep's own overlay networks, and receive their tables. The label `group` has the same number
    /// for this many agents
    #[arg(long, value_name = "AGENTS")]
    tables: Option<NonZero<usize>>,
    #[command(flatten)]
    log: skep_node::args::Log,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    skep_node::log::init(&cli.log)?;
    let dir = match &cli.state_dir {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => dir_on_disk()?,
    };
    let started: Vec<_> = stream::iter(0..cli.count)
        .map(|number| start(&cli, dir.path().join(number.to_string()), number))
        .buffer_unordered(JOINS)
        .collect()
        .await;
    let agents = started.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    for agent in &agents {
        agent.ready().wait_for(|ready| *ready).await?;
    }
    println!("{} agents are registered", agents.len());
    tokio::signal::ctrl_c().await?;
    stream::iter(agents)
        .for_each_concurrent(None, Agent::stop)
        .await;
    Ok(())
}

async fn start(cli: &Cli, state_dir: PathBuf, number: usize) -> anyhow::Result<Agent> {
    let credentials = join::join(
        Arc::new(TcpDial),
        &cli.join,
        &cli.token,
        Availability::Active,
    )
    .await?;
    let node_id = credentials.identity().node_id.clone();
    let group = cli.tables.map(|size| (number / size).to_string());
    Ok(Agent::start(Config {
        node_id,
        state_dir,
        hostname: format!("agent-{number}"),
        tls: Tls::new(credentials),
        executor: match cli.tables {
            Some(_) => Arc::new(TableReader::default()),
            None => Arc::new(NullExecutor),
        },
        managers: vec![Peer {
            node_id: String::new(),
            addr: cli.join.clone(),
        }],
        labels: BTreeMap::from_iter(group.map(|group| ("group".to_owned(), group))),
        generic_resources: Vec::new(),
        on_stop: OnStop::Keep,
        ephemeral: cli.ephemeral,
    })?)
}
