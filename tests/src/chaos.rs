//! Tests real manager processes with random failures.
//!
//! Managers are killed, suspended, isolated and slowed down while clients write. At the end, every acknowledged write
//! must exist, and no refused write may exist.
//!
//! The failures come from a seed (`plan`). But a run cannot be repeated exactly, because the timing depends on the
//! machine.

pub mod big;
pub mod child;
mod client;
mod ledger;
mod network;
mod plan;
mod process;
mod refusal;
mod report;

use std::{
    io::Write as _,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use clap::Args;
use skep_proto::v1::{
    Cluster, Config, ListClustersRequest, ListConfigsRequest, UpdateClusterRequest,
    control_client::ControlClient, list_configs_request::Filters,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};
use tonic::transport::Channel;

pub use self::report::Report;

use self::{
    client::{Client, Tally},
    ledger::Ledger,
    network::Network,
    plan::{Episode, Fault},
    process::Process,
    report::Counts,
};
use crate::control;

/// How long the cluster may take to recover after the last failure.
const RECOVERY: Duration = Duration::from_secs(120);
/// The time between two checks of the managers.
const POLL: Duration = Duration::from_millis(100);
/// The number of log entries between two snapshots, and the number that is kept after one. Both are far below the
/// defaults, so that managers with old logs also receive snapshots.
const SNAPSHOT_INTERVAL: u64 = 2000;
const KEPT_ENTRIES: u64 = 200;

/// The options of a run.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Number of managers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub managers: u8,
    /// Duration of the failures in seconds
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 64)]
    pub clients: u64,
    /// Seed of the failures [default: random]
    #[arg(long)]
    pub seed: Option<u64>,
    /// Directory for state and logs, which is kept. It must be empty or not exist [default: a temporary directory,
    /// which is kept only if the run has found an error]
    #[arg(long)]
    pub state_dir: Option<PathBuf>,
}

/// Runs the test. The main thread must await this, because the managers are killed when the thread that has started
/// them ends.
pub async fn run(options: &Options) -> anyhow::Result<Report> {
    let (mut temporary, dir) = match &options.state_dir {
        Some(dir) => (None, dir.clone()),
        None => {
            let temporary = tempfile::tempdir()?;
            let dir = temporary.path().to_owned();
            (Some(temporary), dir)
        }
    };
    std::fs::create_dir_all(&dir)?;
    if std::fs::read_dir(&dir)?.next().is_some() {
        bail!("{} is not empty; choose another directory", dir.display());
    }
    let report = Box::pin(Run::start(options, dir.clone()).await?.carry_through()).await;
    if !report.as_ref().is_ok_and(Report::is_clean)
        && let Some(temporary) = &mut temporary
    {
        temporary.disable_cleanup(true);
        eprintln!("state and logs are kept in {}", dir.display());
    }
    report
}

struct Run {
    options: Options,
    seed: u64,
    dir: PathBuf,
    network: Network,
    managers: Vec<Process>,
    counts: Counts,
    began: Instant,
}

impl Run {
    /// Starts a cluster without failures.
    async fn start(options: &Options, dir: PathBuf) -> anyhow::Result<Self> {
        let addresses: Vec<_> = (0..options.managers).map(address).collect();
        let network = Network::open(&addresses).await?;
        let mut managers = Vec::new();
        for (own, &listen) in addresses.iter().enumerate() {
            let others = addresses
                .iter()
                .enumerate()
                .filter(|&(other, _)| other != own);
            let via = others.map(|(other, &addr)| (addr, network.proxy_addr((own, other))));
            let dir = dir.join(format!("manager-{}", own + 1));
            managers.push(Process::new(dir, listen, via.collect()));
        }
        let mut run = Self {
            options: options.clone(),
            seed: options.seed.unwrap_or_else(rand::random),
            dir,
            network,
            managers,
            counts: Counts::default(),
            began: Instant::now(),
        };
        run.managers[0].start(None)?;
        run.managers[0].started().await?;
        let cluster = run.prepare().await?;
        let token = &cluster.root_ca().join_tokens().manager;
        for manager in &mut run.managers[1..] {
            manager.start(Some((addresses[0], token)))?;
            manager
                .started()
                .await
                .with_context(|| format!("joining; see {}", manager.log().display()))?;
        }
        run.agreed().await?;
        Ok(run)
    }

    /// Configures frequent snapshots. Returns the cluster object.
    async fn prepare(&self) -> anyhow::Result<Cluster> {
        let client = control::connect(&self.managers[0].socket(), false).await?;
        set_snapshots(client, SNAPSHOT_INTERVAL, KEPT_ENTRIES).await
    }

    async fn carry_through(mut self) -> anyhow::Result<Report> {
        let total = Duration::from_secs(self.options.seconds);
        self.began = Instant::now();
        let end = self.began + total;
        let tally = Arc::new(Tally::new());
        let sockets: Vec<_> = self.managers.iter().map(Process::socket).collect();
        let mut clients = JoinSet::new();
        for number in 0..self.options.clients {
            let seed = self.seed.wrapping_mul(1_000_003).wrapping_add(number);
            let prefix = format!("chaos-{number}-");
            let client = Client::new(prefix, sockets.clone(), seed, tally.clone());
            clients.spawn(client.run(end));
        }
        let plan = plan::draw(self.seed, self.managers.len(), total);
        self.carry_out(&plan, end).await?;
        let longest_gap = tally.longest_gap();
        let ledgers = clients.join_all().await;

        // All managers are killed at once, so only durable data remains.
        for manager in &mut self.managers {
            manager.kill().await?;
        }
        let healed = Instant::now();
        for manager in &mut self.managers {
            manager.revive()?;
        }
        // A read directly after the election must also return everything.
        let early = self.stored().await;
        let agreed = self.agreed().await;
        let recovery = healed.elapsed();
        let stored = self.stored().await;
        let mut wrong = std::mem::take(&mut self.counts.wrong);
        wrong.extend(agreed.err().map(|err| format!("{err:#}")));
        let mut found = Vec::new();
        match (early, stored) {
            (Ok(early), Ok(stored)) => {
                if early != stored {
                    let text = "the first list of configs after the election".to_owned();
                    found.push((ledger::Fault::Stale, text));
                }
                found.extend(settle(ledgers, &stored));
            }
            (Err(err), _) | (_, Err(err)) => {
                wrong.push(format!("the configs cannot be listed: {err}"));
            }
        }
        Ok(Report::new(
            &self.options,
            self.seed,
            &tally,
            &self.counts,
            (longest_gap, recovery),
            (found, wrong),
        ))
    }

    /// Causes all planned failures.
    async fn carry_out(&mut self, plan: &[Episode], end: Instant) -> anyhow::Result<()> {
        let mut log = std::fs::File::create(self.dir.join("faults"))?;
        let mut changes: Vec<(Duration, bool, &Fault)> = Vec::new();
        for episode in plan {
            changes.push((episode.at, true, &episode.fault));
            changes.push((episode.until, false, &episode.fault));
        }
        changes.sort_by_key(|&(at, ..)| at);
        for (at, begins, fault) in changes {
            self.watch_until(self.began + at).await?;
            let sign = if begins { '+' } else { '-' };
            let now = self.began.elapsed().as_secs_f64();
            writeln!(log, "{now:8.3} {sign} {fault}")?;
            if begins {
                self.begin(fault).await?;
            } else {
                self.finish(fault)?;
            }
        }
        self.watch_until(end).await
    }

    /// Waits until a time. Managers that end unexpectedly are recorded and started again.
    async fn watch_until(&mut self, at: Instant) -> anyhow::Result<()> {
        loop {
            for manager in &mut self.managers {
                if let Some(how) = manager.ended()? {
                    self.counts.wrong.push(how);
                    manager.start(None)?;
                }
            }
            let now = Instant::now();
            if now >= at {
                return Ok(());
            }
            sleep_until(at.min(now + POLL)).await;
        }
    }

    async fn begin(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(who) => {
                for &one in who {
                    self.counts.kills += u64::from(self.managers[one].kill().await?);
                }
            }
            Fault::Stop(who) => {
                for &one in who {
                    self.counts.stops += u64::from(self.managers[one].stop()?);
                }
            }
            Fault::Cut(links) => {
                self.counts.partitions += 1;
                links.iter().for_each(|&link| self.network.cut(link));
            }
            Fault::Slow(links, delay) => {
                self.counts.slowed += 1;
                links
                    .iter()
                    .for_each(|&link| self.network.slow(link, *delay));
            }
            Fault::Break(links) => {
                self.counts.broken += 1;
                links.iter().for_each(|&link| self.network.break_off(link));
            }
        }
        Ok(())
    }

    fn finish(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(who) => who.iter().try_for_each(|&one| self.managers[one].revive()),
            Fault::Stop(who) => who.iter().try_for_each(|&one| self.managers[one].resume()),
            Fault::Cut(links) => {
                links.iter().for_each(|&link| self.network.heal(link));
                Ok(())
            }
            Fault::Slow(links, delay) => {
                links
                    .iter()
                    .for_each(|&link| self.network.speed_up(link, *delay));
                Ok(())
            }
            Fault::Break(_) => Ok(()),
        }
    }

    /// Waits until all managers have applied the same index. Fails if their stores differ at this index.
    async fn agreed(&mut self) -> anyhow::Result<()> {
        let give_up = Instant::now() + RECOVERY;
        loop {
            let mut states = Vec::new();
            for manager in &mut self.managers {
                states.push(manager.state().await.with_context(|| {
                    format!("asking a manager; see {}", manager.log().display())
                })?);
            }
            let (index, digest) = &states[0];
            if states.iter().all(|(other, _)| other == index) {
                if states.iter().all(|(_, other)| other == digest) {
                    return Ok(());
                }
                bail!("the stores differ at the same index: {states:?}");
            }
            if Instant::now() > give_up {
                bail!("the managers have different indexes after {RECOVERY:?}: {states:?}");
            }
            sleep(POLL).await;
        }
    }

    /// Waits for a leader and returns all configs.
    async fn stored(&self) -> anyhow::Result<Vec<Config>> {
        let give_up = Instant::now() + RECOVERY;
        loop {
            let err = match timeout(RECOVERY, self.list()).await {
                Ok(Ok(configs)) => return Ok(configs),
                Ok(Err(err)) => err,
                Err(err) => err.into(),
            };
            if Instant::now() > give_up {
                return Err(err);
            }
            sleep(POLL).await;
        }
    }

    async fn list(&self) -> anyhow::Result<Vec<Config>> {
        let mut client = control::connect(&self.managers[0].socket(), false).await?;
        let filters = Filters {
            name_prefixes: vec!["chaos-".to_owned()],
            ..Default::default()
        };
        let request = ListConfigsRequest {
            filters: Some(filters),
        };
        Ok(client.list_configs(request).await?.into_inner().configs)
    }
}

/// Returns the address of manager `number`. Each run uses loopback addresses of its own, where no outgoing connection
/// can occupy the port.
fn address(number: u8) -> SocketAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    let ip = Ipv4Addr::new(127, 128 | high, low, number + 1);
    SocketAddr::new(IpAddr::V4(ip), 4242)
}

/// Compares the stored configs with the expectations of each client. Returns all differences.
fn settle(ledgers: Vec<(String, Ledger)>, stored: &[Config]) -> Vec<(ledger::Fault, String)> {
    let mut all = Vec::new();
    for (prefix, ledger) in ledgers {
        let own = |config: &&Config| config.spec().annotations().name.starts_with(&prefix);
        let own: Vec<_> = stored.iter().filter(own).cloned().collect();
        all.extend(ledger.settle(&own));
    }
    all
}

/// Sets the number of log entries between two snapshots, and the number that is kept after one. Returns the cluster
/// object from before the change.
async fn set_snapshots(
    mut client: ControlClient<Channel>,
    interval: u64,
    kept: u64,
) -> anyhow::Result<Cluster> {
    let listed = client.list_clusters(ListClustersRequest::default()).await?;
    let cluster = listed.into_inner().clusters.into_iter().next();
    let cluster = cluster.context("a new cluster without a cluster object")?;
    let mut spec = cluster.spec().clone();
    spec.raft_mut().snapshot_interval = interval;
    spec.raft_mut().log_entries_for_slow_followers = kept;
    let request = UpdateClusterRequest {
        cluster_id: cluster.id.clone(),
        cluster_version: cluster.meta().version,
        spec: Some(spec),
        rotation: None,
    };
    client.update_cluster(request).await?;
    Ok(cluster)
}
