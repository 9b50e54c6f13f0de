//! A worker with a custom executor.
//!
//! `src/greeter.rs` is the executor. This file joins a cluster and runs an agent with it. Start a cluster with
//! `swarmd dev`, and use the address and the worker token that it prints:
//!
//! ```sh
//! cargo run --bin greeter -- --join-addr ADDRESS --join-token TOKEN
//! swarmctl service create --name hello --constraint node.hostname==greeter -- 'Hello from Skep'
//! swarmctl service ps hello       # shows the port on which the task listens
//! ```
//!
//! This worker is a new node at each start, because its certificate is only in memory. To store and renew the
//! certificate, use `skep_node::Node` instead of the agent alone.

mod greeter;

use std::{collections::BTreeMap, sync::Arc};

use clap::Parser;
use skep_agent::{Agent, Config, OnStop};
use skep_proto::v1::{Peer, node_spec::Availability};
use skep_security::{JoinToken, TcpDial, Tls, join};

use self::greeter::GreeterExecutor;

/// Joins a cluster as a worker whose tasks greet whoever connects to them.
#[derive(Debug, Parser)]
struct Args {
    /// Address of a manager.
    #[arg(long, value_name = "HOST:PORT", env = "SWARM_JOIN_ADDR")]
    join_addr: String,
    /// Token for workers.
    #[arg(
        long,
        value_name = "SWMTKN-…",
        env = "SWARM_JOIN_TOKEN",
        hide_env_values = true
    )]
    join_token: JoinToken,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let credentials = join::join(
        Arc::new(TcpDial),
        &args.join_addr,
        &args.join_token,
        Availability::Active,
    )
    .await?;
    let state_dir = tempfile::tempdir()?;
    let agent = Agent::start(Config {
        node_id: credentials.identity().node_id.clone(),
        state_dir: state_dir.path().to_owned(),
        hostname: "greeter".to_owned(),
        tls: Tls::new(credentials),
        executor: Arc::new(GreeterExecutor),
        managers: vec![Peer {
            addr: args.join_addr,
            ..Default::default()
        }],
        labels: BTreeMap::new(),
        generic_resources: Vec::new(),
        on_stop: OnStop::Stop,
        ephemeral: true,
    })?;
    tokio::signal::ctrl_c().await?;
    agent.stop().await;
    Ok(())
}
