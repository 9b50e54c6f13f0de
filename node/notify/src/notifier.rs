//! Examines the cluster when that is due, and starts the deliveries.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use skep_client::{Access, Caller, Client, doctor, resources};
use skep_proto::skep::DeliveryRecord;
use skep_store::{Snapshot, Task};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::{
    Findings,
    delivery::{Delivery, OutageFile},
    letter::Sender,
    line::{Errand, Line, Outcome, View},
    sightings::Sightings,
    stored,
};

const TICK: Duration = Duration::from_secs(1);
/// The pause between two examinations, and its growth with each task of the cluster.
const PERIOD: Duration = Duration::from_secs(10);
const PER_TASK: Duration = Duration::from_millis(2);
/// The time in which the nodes tell a new leader all that the old one knew.
const SETTLING: Duration = Duration::from_secs(60);

/// The settings of a notifier.
pub struct Config {
    /// The control socket of this node.
    pub control_socket: PathBuf,
    /// The directory for what was sent without a leader. It need not exist.
    pub outage_dir: PathBuf,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The name of this node.
    pub hostname: String,
    /// Gets the findings if the node serves metrics. Without this and without receivers, nothing is examined.
    pub metrics: Option<Findings>,
}

/// The state of the manager on this node.
pub struct Local {
    /// Its store.
    pub snapshot: Snapshot,
    /// Whether it leads.
    pub is_leading: bool,
    /// Whether it knows a leader.
    pub has_leader: bool,
}

/// The way to one receiver.
struct Route {
    line: Line,
    /// Has at most one task.
    delivery: JoinSet<Outcome>,
}

struct Notifier {
    client: Client,
    sender: Sender,
    outage_dir: PathBuf,
    /// `None` while another manager leads.
    leading: Option<Sightings>,
    outage: Sightings,
    next_examination: Instant,
    /// The version of the newest revision of any stack.
    seen: u64,
    /// By the ID of the secret, which tells a receiver from an earlier one with its name.
    routes: BTreeMap<String, Route>,
}

/// Runs for ever. `local` returns `None` while the node is a worker.
pub async fn run(config: Config, local: impl Fn() -> Option<Local>) {
    let mut notifier = None;
    loop {
        sleep(TICK).await;
        match (local(), &mut notifier) {
            (None, _) => notifier = None,
            (Some(local), None) => {
                if config.metrics.is_some()
                    || !stored::settings(&local.snapshot).receivers.is_empty()
                {
                    notifier = Notifier::connect(&config).await;
                }
            }
            (Some(before), Some(notifier)) => {
                Box::pin(notifier.examine(before, config.metrics.is_some())).await;
                local().inspect(|now| notifier.deliver(now));
            }
        }
        if let Some(metrics) = &config.metrics {
            let leading = notifier.iter().flat_map(|notifier| &notifier.leading);
            metrics.set(leading.flat_map(Sightings::findings));
        }
    }
}

impl Notifier {
    async fn connect(config: &Config) -> Option<Self> {
        let caller = Caller {
            name: "notifications".to_owned(),
            access: Access::default(),
        };
        Some(Self {
            client: Client::connect_as(&config.control_socket, &caller)
                .await
                .ok()?,
            sender: Sender {
                cluster_id: config.cluster_id.clone(),
                manager: config.hostname.clone(),
            },
            outage_dir: config.outage_dir.clone(),
            leading: None,
            outage: Sightings::new(Instant::now(), Duration::ZERO),
            next_examination: Instant::now(),
            seen: 0,
            routes: BTreeMap::new(),
        })
    }

    async fn examine(&mut self, local: Local, has_metrics: bool) {
        let (
            Local {
                snapshot,
                is_leading,
                has_leader,
            },
            now,
        ) = (local, Instant::now());
        let settings = stored::settings(&snapshot);
        let is_wanted = has_metrics || !settings.receivers.is_empty();
        if has_leader {
            self.outage.observe(Vec::new(), Vec::new(), now);
        }
        let sightings = if is_leading && is_wanted {
            self.leading
                .get_or_insert_with(|| Sightings::new(now, SETTLING))
        } else {
            self.leading = None;
            if has_leader || settings.receivers.is_empty() {
                // An election needs no examination.
                self.next_examination = now + PERIOD / 2;
                return;
            }
            &mut self.outage
        };
        let has_failure = is_leading && stored::has_new_failure(&snapshot, &mut self.seen);
        if now < self.next_examination && !has_failure {
            return;
        }
        let tasks = u32::try_from(snapshot.count::<Task>()).unwrap_or(u32::MAX);
        let orphans = stored::orphans(&snapshot);
        drop(snapshot);
        match doctor::examine(&self.client, &[]).await {
            Ok(report) if report.is_complete == is_leading => {
                sightings.observe(report.diagnoses, report.absent_nodes, now);
            }
            Ok(_) => sightings.miss(),
            Err(error) => {
                warn!(%error, "cannot examine the cluster");
                sightings.miss();
            }
        }
        self.next_examination = Instant::now().max(now + PERIOD + PER_TASK * tasks);
        for name in orphans.iter().filter(|_| is_leading) {
            // The next examination tries again.
            let _ = resources::remove::<DeliveryRecord>(&self.client, name).await;
        }
    }

    fn deliver(&mut self, local: &Local) {
        let settings = stored::settings(&local.snapshot);
        let view = View {
            leading: self.leading.as_ref().filter(|_| local.is_leading),
            outage: &self.outage,
            mutes: &stored::mutes(&settings),
            now: Instant::now(),
        };
        self.routes
            .retain(|id, _| stored::has_receiver(&settings, id));
        for (name, receiver) in &settings.receivers {
            let outage_file = OutageFile::of(&self.outage_dir, receiver);
            let route = self.routes.entry(receiver.secret_id.clone());
            let Route { line, delivery } = route.or_insert_with(|| Route {
                line: Line::new(view.now, outage_file.read()),
                delivery: JoinSet::new(),
            });
            match delivery.try_join_next() {
                // The next letter waits for a snapshot that has the record of this delivery.
                Some(ended) => line.finish(ended.unwrap_or(Outcome::Failed), view.now),
                None if delivery.is_empty() => {
                    let record =
                        stored::record::<DeliveryRecord>(&local.snapshot, &receiver.secret_id);
                    let record = record.as_deref().cloned().unwrap_or_default();
                    if let Some(Errand { news, receipt }) = line.next(receiver, record, &view) {
                        let due = Delivery {
                            name: name.clone(),
                            receiver: receiver.clone(),
                            url: stored::url(&local.snapshot, &receiver.secret_id),
                            news,
                            sender: self.sender.clone(),
                            receipt,
                            outage_file,
                        };
                        delivery.spawn(due.run(self.client.clone()));
                    }
                }
                None => {}
            }
        }
    }
}
