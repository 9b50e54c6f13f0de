//! Tests that a manager can join a cluster with a large state over a slow link.
//!
//! Meanwhile, clients write, and the link breaks once. The managers are real processes, so their memory can be
//! measured.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use serde::Serialize;
use skep_proto::{
    skep::{GetRaftStatusRequest, GetRaftStatusResponse, raft_status_client::RaftStatusClient},
    v1::{Annotations, ConfigSpec, CreateConfigRequest, control_client::ControlClient},
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tonic::{Code, transport::Channel};

use super::{POLL, RECOVERY, address, network::Network, process::Process, set_snapshots};
use crate::control;

/// The size of a config in bytes. The limit is 500 kB.
const CONFIG_BYTES: usize = 500_000;
/// The number of concurrent clients that create the initial state.
const FILLERS: usize = 8;
/// The smallest number of log entries between two snapshots, and the number that is kept after one. They are small,
/// so that the leader takes further snapshots and truncates its log while it sends one. With a large state, this
/// happens after every 64 MiB of log.
const SNAPSHOT_INTERVAL: u64 = 100;
const KEPT_ENTRIES: u64 = 10;
/// The size of the writes during the join, in bytes.
const WRITE_BYTES: usize = 40_000;
/// The longest time that a write may take. A longer one would mean that the leader was lost or blocked.
const SLOWEST_WRITE: Duration = Duration::from_secs(5);
/// The largest memory of a manager, as a multiple of the state. A new manager has the state in memory, and also the
/// received snapshot until it is on disk. The leader needs less, because it encodes a snapshot piece by piece.
const MEMORY_FACTOR: u64 = 2;
/// The memory that a manager may need in addition, in bytes: entries that wait for the other manager (256 MiB), and
/// entries before the next snapshot (64 MiB).
const MEMORY_BESIDES: u64 = (256 + 64) << 20;

/// The options of a run.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Size of the state in MiB
    #[arg(long, default_value_t = 500)]
    pub mib: usize,
    /// Bandwidth of the link in kB/s
    #[arg(long, default_value_t = 10_000)]
    pub kbytes: u32,
    /// Writes per second during the join
    #[arg(long, default_value_t = 50)]
    pub writes: u32,
}

/// The result of a run. All sizes are in MiB.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The size of all configs at the end.
    pub state: u64,
    /// The time until the new manager could vote.
    pub join_seconds: f64,
    /// The number of acknowledged writes during the join.
    pub writes: u64,
    /// The duration of the slowest of these writes.
    pub slowest_write_ms: u128,
    /// The number of snapshots that the leader has taken during the join.
    pub snapshots: usize,
    /// The peak memory of the leader before the join.
    pub leader_before: u64,
    /// The peak memory of the leader at the end of the join.
    pub leader_peak: u64,
    /// The peak memory of the new manager.
    pub joiner_peak: u64,
}

/// Runs the test. The main thread must await this, because the managers are killed when the thread that has started
/// them ends.
pub async fn run(options: &Options) -> anyhow::Result<Report> {
    let dir = tempfile::tempdir()?;
    let addresses: [SocketAddr; 2] = [address(0), address(1)];
    let network = Network::open(&addresses).await?;
    let [mut leader, mut joiner] = [0, 1].map(|own: usize| {
        let via = (addresses[1 - own], network.proxy_addr((own, 1 - own)));
        let dir = dir.path().join(format!("manager-{}", own + 1));
        Process::new(dir, addresses[own], vec![via])
    });
    leader.start(None)?;
    leader.started().await?;
    let client = control::connect(&leader.socket(), false).await?;
    let cluster = set_snapshots(client.clone(), SNAPSHOT_INTERVAL, KEPT_ENTRIES).await?;
    let configs = (options.mib * 1024 * 1024).div_ceil(CONFIG_BYTES);
    fill(&client, configs).await.context("filling the state")?;
    // After another snapshot, the first entries are no longer in the log. So the new manager needs a snapshot.
    let mut status = Raft::of(&leader).await?;
    let level = status.get().await?.applied_index;
    let further = write_until(&client, async || {
        Ok(status.get().await?.snapshot_index > level)
    })
    .await?;
    let before = ((configs + further) * CONFIG_BYTES) as u64;
    let (leader_before, taken) = (leader.peak_memory()?, leader.count("raft snapshot taken")?);

    network.limit((0, 1), options.kbytes * 1000);
    let (stop, stopped) = watch::channel(false);
    let writer = tokio::spawn(write(client.clone(), options.writes, stopped));
    let began = Instant::now();
    let token = cluster.root_ca().join_tokens().manager.clone();
    joiner.start(Some((addresses[0], &token)))?;
    let least = Duration::from_secs(before) / (options.kbytes * 1000);
    // The link breaks while the snapshot is being sent: at least a quarter of it has arrived, but not all.
    let member = async {
        while status.get().await?.members.len() < 2 {
            sleep(POLL).await;
        }
        anyhow::Ok(())
    };
    timeout(RECOVERY, member).await.context("no new member")??;
    sleep(least / 4).await;
    ensure!(votes(&status.get().await?) == 1, "the link is not slow");
    network.break_off((0, 1));
    let limit = 2 * least + RECOVERY;
    let joined = async {
        while votes(&status.get().await?) < 2 {
            if let Some(how) = joiner.ended()? {
                bail!("{how}");
            }
            sleep(POLL).await;
        }
        anyhow::Ok(began.elapsed())
    };
    let joined = timeout(limit, joined).await;
    let join = joined.with_context(|| format!("the manager has not joined after {limit:?}"))??;
    // This must come before the comparison of the stores, which needs memory itself.
    let (leader_peak, joiner_peak) = (leader.peak_memory()?, joiner.peak_memory()?);
    let snapshots = leader.count("raft snapshot taken")? - taken;
    stop.send_replace(true);
    let (writes, slowest) = writer.await??;
    ensure!(
        join >= least + least / 4,
        "{join:?}: the join was faster than the link allows"
    );
    ensure!(
        writes > 0 && slowest < SLOWEST_WRITE,
        "{writes} writes, the slowest took {slowest:?}"
    );
    ensure!(snapshots > 0, "no snapshot was taken meanwhile");
    let state = before + writes * WRITE_BYTES as u64;
    ensure!(
        leader_peak.max(joiner_peak) < MEMORY_FACTOR * state + MEMORY_BESIDES,
        "peak bytes: leader {leader_peak}, joiner {joiner_peak}; state size: {state}"
    );
    joiner.started().await?;
    level_out(&mut leader, &mut joiner).await?;
    Ok(Report {
        state: state >> 20,
        join_seconds: join.as_secs_f64(),
        writes,
        slowest_write_ms: slowest.as_millis(),
        snapshots,
        leader_before: leader_before >> 20,
        leader_peak: leader_peak >> 20,
        joiner_peak: joiner_peak >> 20,
    })
}

/// A client for the Raft status of a manager.
struct Raft(RaftStatusClient<Channel>);

impl Raft {
    async fn of(manager: &Process) -> anyhow::Result<Self> {
        let channel = control::channel(&manager.socket(), false).await?;
        Ok(Self(RaftStatusClient::new(channel)))
    }

    async fn get(&mut self) -> anyhow::Result<GetRaftStatusResponse> {
        Ok(self
            .0
            .get_raft_status(GetRaftStatusRequest::default())
            .await?
            .into_inner())
    }
}

fn votes(status: &GetRaftStatusResponse) -> usize {
    status
        .members
        .iter()
        .filter(|member| !member.learner)
        .count()
}

async fn create(
    client: &mut ControlClient<Channel>,
    name: String,
    bytes: usize,
) -> anyhow::Result<()> {
    let spec = ConfigSpec {
        annotations: Some(Annotations {
            name,
            ..Default::default()
        }),
        data: vec![b'x'; bytes].into(),
        ..Default::default()
    };
    match client
        .create_config(CreateConfigRequest { spec: Some(spec) })
        .await
    {
        Err(status) if status.code() != Code::AlreadyExists => Err(status.into()),
        _ => Ok(()),
    }
}

async fn fill(client: &ControlClient<Channel>, configs: usize) -> anyhow::Result<()> {
    let mut fillers = JoinSet::new();
    for filler in 0..FILLERS {
        let mut client = client.clone();
        fillers.spawn(async move {
            for number in (filler..configs).step_by(FILLERS) {
                create(&mut client, format!("large-{number}"), CONFIG_BYTES).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(done) = fillers.join_next().await {
        done??;
    }
    Ok(())
}

/// Writes until `done` returns `true`. Returns the number of writes.
async fn write_until(
    client: &ControlClient<Channel>,
    mut done: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<usize> {
    let mut client = client.clone();
    for number in 0..10 * SNAPSHOT_INTERVAL as usize {
        if done().await? {
            return Ok(number);
        }
        create(&mut client, format!("further-{number}"), CONFIG_BYTES).await?;
    }
    bail!("no snapshot is taken")
}

/// Writes at a fixed rate until `stop` is `true`. Returns the number of writes and the duration of the slowest one.
async fn write(
    mut client: ControlClient<Channel>,
    per_second: u32,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<(u64, Duration)> {
    let mut ticks = interval(Duration::from_secs(1) / per_second);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut number, mut slowest) = (0, Duration::ZERO);
    while !*stop.borrow() {
        ticks.tick().await;
        let began = Instant::now();
        let written = create(&mut client, format!("meanwhile-{number}"), WRITE_BYTES).await;
        written.with_context(|| format!("write {number}"))?;
        slowest = slowest.max(began.elapsed());
        number += 1;
    }
    Ok((number, slowest))
}

/// Waits until two managers have the same state.
async fn level_out(first: &mut Process, second: &mut Process) -> anyhow::Result<()> {
    let give_up = Instant::now() + RECOVERY;
    loop {
        let (one, other) = (first.state().await?, second.state().await?);
        if one == other {
            return Ok(());
        }
        ensure!(one.0 != other.0, "the stores differ at index {}", one.0);
        ensure!(
            Instant::now() < give_up,
            "the managers have different indexes: {one:?}, {other:?}"
        );
        sleep(POLL).await;
    }
}
