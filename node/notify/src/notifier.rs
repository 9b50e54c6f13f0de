//! Examines the cluster when that is due, and starts the deliveries.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use skep_client::{Access, Caller, Client, doctor, resources};
use skep_model::resource;
use skep_proto::skep::{DeliveryRecord, NotifySettings, Receiver, receiver::Kind};
use skep_store::{Snapshot, Task};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::{debug, info, warn};

use crate::{
    Findings, courier,
    message::{Letter, News, Sender},
    sightings::{Sightings, Told},
    stored,
};

const TICK: Duration = Duration::from_secs(1);
/// The pause between two examinations, and its growth with each task of the cluster.
const PERIOD: Duration = Duration::from_secs(10);
const PER_TASK: Duration = Duration::from_millis(2);
/// The time in which the nodes tell a new leader all that the old one knew.
const SETTLING: Duration = Duration::from_secs(60);
const HEARTBEAT: Duration = Duration::from_secs(60);
/// The pause after a failed delivery.
const RETRY: Duration = Duration::from_secs(30);

/// The settings of a notifier.
pub struct Config {
    /// The control socket of this node.
    pub control_socket: PathBuf,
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

/// The state of the deliveries to one receiver.
struct Line {
    /// Has at most one task. That returns `None` if it has failed, and otherwise the new value of `outage`.
    delivery: JoinSet<Option<Told>>,
    /// Nothing but a test is sent before this time.
    quiet_until: Instant,
    /// The incidents that this manager has sent without a leader. They are only in memory, because the store takes no write then.
    outage: Told,
    /// The number of the last test that was started.
    tests: Option<u64>,
}

struct Notifier {
    client: Client,
    sender: Sender,
    /// `None` while another manager leads.
    leading: Option<Sightings>,
    outage: Sightings,
    next_examination: Instant,
    /// The version of the newest revision of any stack.
    seen: u64,
    /// By the ID of the secret, which tells a receiver from an earlier one with its name.
    lines: BTreeMap<String, Line>,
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
            leading: None,
            outage: Sightings::new(Instant::now(), Duration::ZERO),
            next_examination: Instant::now(),
            seen: 0,
            lines: BTreeMap::new(),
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
        let orphans = orphans(&snapshot, &settings);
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
        let (settings, now) = (stored::settings(&local.snapshot), Instant::now());
        let mutes = stored::mutes(&settings);
        let exists = |id: &String| {
            settings
                .receivers
                .values()
                .any(|receiver| receiver.secret_id == *id)
        };
        self.lines.retain(|id, _| exists(id));
        for (name, receiver) in &settings.receivers {
            let line = self
                .lines
                .entry(receiver.secret_id.clone())
                .or_insert_with(|| Line {
                    delivery: JoinSet::new(),
                    quiet_until: now,
                    outage: Told::new(),
                    tests: None,
                });
            match line.delivery.try_join_next() {
                Some(Ok(Some(outage))) => line.outage = outage,
                Some(_) => line.quiet_until = now + RETRY,
                None if line.delivery.is_empty() => {}
                None => continue,
            }
            let stored = stored::record::<DeliveryRecord>(&local.snapshot, &receiver.secret_id);
            let mut record = stored.as_deref().cloned().unwrap_or_default();
            let leading = self.leading.as_ref().filter(|_| local.is_leading);
            let (is_heartbeat, is_due) =
                (receiver.kind() == Kind::Heartbeat, now >= line.quiet_until);
            let is_test = leading.is_some()
                && record.tests != receiver.tests
                && (is_due || line.tests != Some(receiver.tests));
            let (mut outage, mut news) = (line.outage.clone(), News::default());
            let mut is_stored = true;
            if is_test {
                (record.tests, line.tests) = (receiver.tests, Some(receiver.tests));
            } else if is_due && is_heartbeat && leading.is_some_and(Sightings::is_current) {
                line.quiet_until = now + HEARTBEAT;
            } else if is_due && !is_heartbeat {
                news = self.outage.news(&mut outage, &mutes);
                is_stored = news.is_empty();
                if let Some(sightings) = leading.filter(|_| is_stored) {
                    news = sightings.news(&mut record.told, &mutes);
                }
                if news.is_empty() {
                    continue;
                }
            } else {
                continue;
            }
            let delivery = Delivery {
                name: name.clone(),
                receiver: receiver.clone(),
                url: stored::url(&local.snapshot, &receiver.secret_id),
                letter: news.letter(receiver.kind(), &self.sender),
                record: is_stored.then_some(record),
            };
            let client = self.client.clone();
            line.delivery
                .spawn(async move { delivery.run(&client).await.then_some(outage) });
        }
    }
}

/// Returns the names of the records whose receivers were removed.
fn orphans(snapshot: &Snapshot, settings: &NotifySettings) -> Vec<String> {
    let prefix = resource::name::<DeliveryRecord>("");
    let names = stored::all::<DeliveryRecord>(snapshot);
    let names = names.filter_map(|record| record.annotations().name.strip_prefix(&prefix));
    let is_orphan = |id: &&str| {
        settings
            .receivers
            .values()
            .all(|receiver| receiver.secret_id != *id)
    };
    names.filter(is_orphan).map(str::to_owned).collect()
}

struct Delivery {
    name: String,
    receiver: Receiver,
    url: Option<String>,
    letter: Letter,
    /// The record after a success. `None` if this manager cannot store one.
    record: Option<DeliveryRecord>,
}

impl Delivery {
    /// Returns whether the letter has arrived, and that is recorded.
    async fn run(self, client: &Client) -> bool {
        let (receiver, is_message) = (&self.name, self.receiver.kind() != Kind::Heartbeat);
        let sent = match &self.url {
            Some(url) => courier::send(url, self.letter).await,
            None => Err("the secret with its URL was removed; add the receiver again".to_owned()),
        };
        match &sent {
            Ok(()) if is_message => info!(receiver, "sent a notification"),
            Ok(()) => debug!(receiver, "sent a heartbeat"),
            Err(error) => warn!(receiver, error, "cannot notify a receiver"),
        }
        let Some(new) = self.record else {
            return sent.is_ok();
        };
        let note = |record: &mut DeliveryRecord| {
            let old = record.clone();
            (record.tests, record.error) = (new.tests, sent.clone().err().unwrap_or_default());
            if sent.is_ok() && is_message {
                (record.told, record.sent_at) = (new.told, Some(SystemTime::now().into()));
            }
            *record != old
        };
        let noted = resources::change_if(client, &self.receiver.secret_id, None, note).await;
        let noted =
            noted.inspect_err(|error| warn!(receiver, %error, "cannot record a notification"));
        sent.is_ok() && noted.is_ok()
    }
}
