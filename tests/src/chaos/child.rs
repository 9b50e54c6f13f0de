//! The process of a manager. It runs the same node as `swarmd`, but connects to other managers through proxies.
//!
//! The parent process sends requests as lines on the standard input. The manager ends together with its parent.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    net::SocketAddr,
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use clap::Args;
use futures_util::future::BoxFuture;
use rustix::process::{Signal, set_parent_process_death_signal};
use skep_agent::{OnStop, executor::null::NullExecutor};
use skep_node::{Config, Join, Node};
use skep_proto::v1::node_spec::Availability;
use skep_raft::LogKind;
use skep_security::{BoxedIo, Dial, TcpDial};
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// The environment variable with the join token. A command line would be visible to all users.
pub(super) const TOKEN: &str = "CHAOS_JOIN_TOKEN";
/// The request for the index and a digest of the store.
pub(super) const STATE: &str = "state";
/// The output after the node has started.
pub(super) const STARTED: &str = "started";

/// The arguments of a manager.
#[derive(Debug, Args)]
pub struct Child {
    /// State directory
    #[arg(long)]
    pub(super) state_dir: PathBuf,
    /// Control socket
    #[arg(long)]
    pub(super) socket: PathBuf,
    /// Address for other managers
    #[arg(long)]
    pub(super) listen: SocketAddr,
    /// Address of another manager and of the proxy that leads to it
    #[arg(long, value_name = "ADDR=PROXY", value_parser = address_and_proxy)]
    pub(super) via: Vec<(String, String)>,
    /// Manager to join
    #[arg(long)]
    pub(super) join: Option<SocketAddr>,
}

fn address_and_proxy(text: &str) -> Result<(String, String), String> {
    let (addr, proxy) = text.split_once('=').ok_or("must be ADDR=PROXY")?;
    Ok((addr.to_owned(), proxy.to_owned()))
}

/// Connects to other managers through proxies.
struct ProxyDialer(BTreeMap<String, String>);

impl Dial for ProxyDialer {
    fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
        let addr = self.0.get(&addr).cloned().unwrap_or(addr);
        TcpDial.dial(addr)
    }
}

/// Runs the manager until it fails or its parent ends.
pub async fn run(args: Child) -> anyhow::Result<ExitCode> {
    // A suspended process does not notice the end of its input. So the kernel must kill it together with the parent.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let name = args.state_dir.file_name().unwrap_or_default();
    let hostname = name.to_string_lossy().into_owned();
    let join = args.join.zip(std::env::var(TOKEN).ok());
    let config = Config {
        force_new_cluster: false,
        raft_log: LogKind::default(),
        plugin_dirs: Vec::new(),
        unlock_key: None,
        state_dir: args.state_dir,
        join: join.map(|(addr, token)| Join {
            addr: addr.to_string(),
            token: Some(token),
        }),
        listen_remote_api: args.listen.to_string(),
        advertise_addr: None,
        gossip_relay: false,
        listen_control_api: args.socket,
        web_login: None,
        docker_api: None,
        hostname,
        executor: Arc::new(NullExecutor),
        generic_resources: Vec::new(),
        vxlan_port: None,
        address_pool: None,
        availability: Availability::Drain,
        on_stop: OnStop::Keep,
        dialer: Arc::new(ProxyDialer(args.via.into_iter().collect())),
    };
    let mut input = BufReader::new(tokio::io::stdin());
    let mut node = tokio::select! {
        node = Node::start(config) => node?,
        // The parent has exited. A request that arrives during the start stays in the buffer.
        Ok([]) = input.fill_buf() => return Ok(ExitCode::SUCCESS),
    };
    let mut requests = input.lines();
    println!("{STARTED}");
    loop {
        let request = tokio::select! {
            request = requests.next_line() => request?,
            end = node.run() => anyhow::bail!("{end:?}"),
        };
        match request.as_deref() {
            None => return Ok(ExitCode::SUCCESS),
            Some(STATE) => {
                let (index, digest) = digest(&node);
                println!("{index} {digest:x}");
            }
            Some(other) => anyhow::bail!("unknown request {other:?}"),
        }
    }
}

/// Returns the index of the store and a digest of its content.
fn digest(node: &Node) -> (u64, u64) {
    let Some(manager) = node.manager() else {
        return (0, 0);
    };
    let snapshot = manager.store().snapshot();
    let mut hasher = DefaultHasher::new();
    snapshot.to_bytes().hash(&mut hasher);
    (snapshot.index(), hasher.finish())
}
