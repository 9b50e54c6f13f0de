//! Runs all attacks of clients without a certificate on a real manager, and measures how they affect its cluster.
#![allow(clippy::unwrap_used, clippy::print_stdout)] // A command-line tool may print to the terminal.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use anyhow::Context as _;
use clap::Parser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use skep_agent::{Agent, OnStop, executor::null::NullExecutor};
use skep_proto::v1::{
    Annotations, ConfigSpec, CreateConfigRequest, ListClustersRequest, ListNodesRequest, Peer,
    RemoveConfigRequest, control_client::ControlClient, node_spec::Availability,
    node_status::State,
};
use skep_security::{JoinToken, ReservedPort, TcpDial, Tls, join};
use skep_tests::{control, strangers::Stranger};
use tokio::{
    process::Command,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::transport::Channel;

/// The number of nodes that have a session before the attack.
const AGENTS: usize = 5;

#[derive(Debug, Parser)]
#[command(
    name = "strangers",
    about = "Attack a real manager without a certificate, and measure the effects"
)]
struct Cli {
    /// The daemon [default: swarmd beside this program]
    #[arg(long)]
    swarmd: Option<PathBuf>,
    /// Address of this machine from which the attackers connect. Honest nodes use 127.0.0.1
    #[arg(long, default_value = "127.0.0.2")]
    from: Ipv4Addr,
    /// Duration of the attack in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// New TCP connections per second that send nothing
    #[arg(long, default_value_t = 300)]
    silent: u32,
    /// Connections that are idle after the TLS handshake
    #[arg(long, default_value_t = 1000)]
    idle: usize,
    /// Connections with calls that are never completed
    #[arg(long, default_value_t = 50)]
    unfinished: usize,
    /// Connections whose answers are not read
    #[arg(long, default_value_t = 50)]
    unread: usize,
    /// Connections that send more than the server allows
    #[arg(long, default_value_t = 5)]
    flood: usize,
    /// Concurrent joins with a valid token
    #[arg(long, default_value_t = 16)]
    joins: usize,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    // The attackers need a file descriptor for each connection.
    let files = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: files,
        maximum: files,
    };
    setrlimit(Resource::Nofile, limit)?;
    let dir = tempfile::tempdir()?;
    let swarmd = match &cli.swarmd {
        Some(path) => path.clone(),
        None => std::env::current_exe()?.with_file_name("swarmd"),
    };
    let reserved = ReservedPort::on_loopback()?;
    let addr = reserved.to_string();
    let socket = dir.path().join("s.sock");
    let log = dir.path().join("log");
    let mut daemon = Command::new(&swarmd)
        .arg("--state-dir")
        .arg(dir.path().join("state"))
        .arg("--listen-control-api")
        .arg(&socket)
        .args(["--listen-remote-api", &addr, "--executor", "null"])
        .stderr(File::create(&log)?)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("starting {}", swarmd.display()))?;
    let pid = daemon.id().context("the daemon has ended")?;

    let (mut control, token) = connected(&socket).await?;
    let mut agents = Vec::new();
    let began = Instant::now();
    for number in 0..AGENTS {
        agents.push(joined(&addr, &token, &dir.path().join(number.to_string())).await?);
    }
    let calm = began.elapsed() / AGENTS as u32;
    let before = Sample::of(pid)?;
    let quiet = written(&mut control, Duration::from_secs(5)).await?;
    println!("before   {before}, writes {quiet}, honest join {calm:.1?}");

    let stranger = Stranger::new(&addr)?.from(cli.from);
    let mut attacks = JoinSet::new();
    macro_rules! attack {
        ($attack:ident($($argument:expr),*)) => {{
            let stranger = stranger.clone();
            attacks.spawn(async move { stranger.$attack($($argument),*).await });
        }};
    }
    let valid = token.to_string();
    if cli.silent > 0 {
        attack!(be_silent(cli.silent));
    }
    attack!(be_idle(cli.idle));
    attack!(leave_calls_unfinished(cli.unfinished));
    attack!(leave_answers_unread(cli.unread));
    attack!(flood(cli.flood));
    attack!(join(&valid, cli.joins));

    let began = Instant::now();
    let (mut peak, mut joins, mut down, mut number) = (before.memory, Vec::new(), 0, AGENTS);
    while began.elapsed().as_secs() < cli.seconds {
        if let Some(status) = daemon.try_wait()? {
            let text = fs::read_to_string(&log)?;
            anyhow::bail!("the manager ended: {status}: {:?}", text.lines().last());
        }
        let join = Instant::now();
        let dir = dir.path().join(number.to_string());
        let honest = timeout(Duration::from_secs(60), joined(&addr, &token, &dir)).await;
        let took = join.elapsed();
        match honest {
            Ok(Ok(agent)) => {
                agents.push(agent);
                joins.push(took);
            }
            failed => println!("an honest join failed: {:?}", failed.map(|done| done.err())),
        }
        number += 1;
        let writes = written(&mut control, Duration::from_secs(2)).await?;
        let now = Sample::of(pid)?;
        peak = peak.max(now.memory);
        let nodes = control.list_nodes(ListNodesRequest::default()).await?;
        let nodes = nodes.into_inner().nodes;
        let own = |id: &str| agents.iter().any(|(own, _)| own == id);
        let own = nodes.iter().filter(|node| own(&node.id));
        down += own
            .filter(|node| node.status().state() != State::Ready)
            .count();
        println!(
            "{:>4} s   {now}, writes {writes}, honest join {took:.1?}, {} nodes",
            began.elapsed().as_secs(),
            nodes.len(),
        );
    }
    attacks.shutdown().await;
    let tally = &stranger.tally;
    let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    println!(
        "attacks: {} silent, {} idle, {} unfinished calls, {} unread answers, {} frames, {} joins",
        load(&tally.silent),
        load(&tally.idle),
        load(&tally.unfinished),
        load(&tally.unread),
        load(&tally.frames),
        load(&tally.joins),
    );
    joins.sort_unstable();
    println!(
        "memory grew by {} MiB; {} honest joins, longest {:?}; honest nodes that were not ready: {down}",
        peak.saturating_sub(before.memory) >> 20,
        joins.len(),
        joins.last().copied().unwrap_or_default(),
    );
    sleep(Duration::from_secs(30)).await;
    println!("30 s after: {}", Sample::of(pid)?);
    Ok(())
}

/// The resources that the manager uses.
#[derive(Clone, Copy, Debug)]
struct Sample {
    memory: u64,
    files: usize,
    /// The CPU time since its start.
    cpu: Duration,
}

impl Sample {
    fn of(pid: u32) -> anyhow::Result<Self> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let memory = memory.and_then(|line| line.trim().strip_suffix(" kB"));
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The fields 14 and 15 are the CPU times in user and kernel mode, in hundredths of a second. The name in
        // parentheses is field 2.
        let fields = stat
            .rsplit(')')
            .next()
            .unwrap_or_default()
            .split_whitespace();
        let ticks: u64 = fields
            .skip(11)
            .take(2)
            .filter_map(|ticks| ticks.parse::<u64>().ok())
            .sum();
        Ok(Self {
            cpu: Duration::from_millis(ticks * 10),
            memory: memory.context("no VmRSS")?.parse::<u64>()? * 1024,
            files: fs::read_dir(format!("/proc/{pid}/fd"))?.count(),
        })
    }
}

impl std::fmt::Display for Sample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { memory, files, cpu } = self;
        write!(f, "{} MiB, {files} files, {cpu:.0?} of CPU", memory >> 20)
    }
}

/// Waits until the cluster exists. Returns a client of the control API and the join token for workers.
async fn connected(socket: &Path) -> anyhow::Result<(ControlClient<Channel>, JoinToken)> {
    let began = Instant::now();
    loop {
        let connected = async {
            let mut control = control::connect(socket, false).await?;
            let clusters = control.list_clusters(ListClustersRequest::default());
            let clusters = clusters.await?.into_inner().clusters;
            let cluster = clusters.first().context("no cluster")?;
            let token = cluster.root_ca().join_tokens().worker.parse()?;
            anyhow::Ok((control, token))
        };
        match connected.await {
            Err(_) if began.elapsed().as_secs() < 30 => sleep(Duration::from_millis(50)).await,
            done => return done,
        }
    }
}

/// Joins a node and waits for its first session. Returns its ID and its agent.
async fn joined(addr: &str, token: &JoinToken, dir: &Path) -> anyhow::Result<(String, Agent)> {
    let credentials = join::join(Arc::new(TcpDial), addr, token, Availability::Active).await?;
    let node_id = credentials.identity().node_id.clone();
    let agent = Agent::start(skep_agent::Config {
        node_id: node_id.clone(),
        state_dir: dir.to_owned(),
        hostname: "honest".to_owned(),
        tls: Tls::new(credentials),
        executor: Arc::new(NullExecutor),
        managers: vec![Peer {
            node_id: String::new(),
            addr: addr.to_owned(),
        }],
        labels: BTreeMap::new(),
        generic_resources: Vec::new(),
        on_stop: OnStop::Keep,
        ephemeral: true,
    })?;
    agent.ready().wait_for(|ready| *ready).await?;
    Ok((node_id, agent))
}

/// Creates and removes configs for a while. Returns the duration of the writes as text.
async fn written(control: &mut ControlClient<Channel>, time: Duration) -> anyhow::Result<String> {
    let began = Instant::now();
    let mut times = Vec::new();
    while began.elapsed() < time {
        let write = Instant::now();
        let spec = ConfigSpec {
            annotations: Some(Annotations {
                name: "written".to_owned(),
                ..Default::default()
            }),
            data: "x".into(),
            ..Default::default()
        };
        let created = control.create_config(CreateConfigRequest { spec: Some(spec) });
        let config = created.await?.into_inner().config.context("no config")?;
        times.push(write.elapsed());
        let remove = RemoveConfigRequest {
            config_id: config.id,
        };
        control.remove_config(remove).await?;
        sleep(Duration::from_millis(5)).await;
    }
    times.sort_unstable();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let longest = times.last().copied().unwrap_or_default();
    Ok(format!("{median:.1?} (median), {longest:.1?} (longest)"))
}
