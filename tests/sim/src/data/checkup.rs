//! The rules about the doctor. The user knows nothing but its findings, and follows their remedies.

use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};

use rand::seq::SliceRandom as _;
use regex_lite::Regex;
use skep_client::{
    Client,
    doctor::{self, Diagnosis},
};
use skep_model::{labels::STANDBY, volume};
use skep_orchestrator::standbys;
use skep_proto::v1::{self, Service, service_spec::Mode};
use tokio::time::sleep;

use super::{
    cluster::Cluster,
    disk::{self, DiskFault, Place},
    ledger::Content,
    managers::{MANAGERS, SOCKET},
    node::{Node, Presence},
    operator::{self, INTERVAL},
};

const SILENT: &str = "the doctor is silent only if all is well";
const REPAIRS: &str = "the remedies of the doctor repair the cluster";

/// The time between two runs of the doctor.
const PAUSE: Duration = Duration::from_secs(15);

/// The number of runs in a row in which it may miss a fault, and of all runs.
const MAX_SILENT: usize = 10;
const MAX_RUNS: usize = 60;

/// The number of refusals in a row whose advice the user follows. A deploy can need a move, and that move free space.
const MAX_REFUSALS: usize = 2;

/// The advice that the user can follow.
static ADVICE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"swarmctl( [\w=-]+(\.[\w-]+)?)+|on node\d: systemctl start|mount (its|the) disk|free up space|add a node|joined again|deploy again").expect("it is valid")
});

/// The commands that repair nothing.
const READS: [&str; 7] = [
    " ps",
    " logs",
    " ls",
    " inspect",
    " points",
    "volume export",
    "doctor",
];

/// Follows the doctor until all is well.
pub(super) async fn run(cluster: &Cluster) {
    let client = Client::connect(Path::new(SOCKET))
        .await
        .expect("the socket accepts connections");
    let (mut silent, mut findings) = (0, Vec::new());
    for _ in 0..MAX_RUNS {
        findings = Box::pin(doctor::examine(&client, &[]))
            .await
            .expect("the cluster has a leader")
            .diagnoses;
        silent = if findings.is_empty() { silent + 1 } else { 0 };
        match (silent, ailment(cluster)) {
            (1.., None) => return,
            (MAX_SILENT.., Some(ailment)) => return cluster.oracle.lock().fail(SILENT, ailment),
            _ => {}
        }

        let texts = findings
            .iter()
            .map(describe)
            .inspect(|text| cluster.oracle.lock().note(format_args!("doctor: {text}")));
        // A command may refuse, and name the step that must come first.
        let mut advice = texts.collect();
        for _ in 0..=MAX_REFUSALS {
            advice = follow(cluster, advice).await.err().unwrap_or_default();
        }
        sleep(PAUSE).await;
        cluster.oracle.lock().audit();
    }
    let texts = findings.iter().map(describe);
    cluster
        .oracle
        .lock()
        .fail(REPAIRS, Vec::from_iter(texts).join("\n"));
}

fn describe(finding: &Diagnosis) -> String {
    format!("{} -> {}", finding.problem, finding.remedy)
}

/// Tries the remedies in some texts in a random order, until one succeeds. Otherwise returns their errors.
async fn follow(cluster: &Cluster, texts: Vec<String>) -> Result<(), Vec<String>> {
    let found = texts
        .iter()
        .flat_map(|text| ADVICE.find_iter(text))
        .map(|found| found.as_str());
    let (mut remedies, mut errors) = (Vec::from_iter(BTreeSet::from_iter(found)), Vec::new());
    remedies.retain(|remedy| {
        !READS
            .iter()
            .any(|read| format!("{remedy} ").contains(&format!("{read} ")))
    });
    remedies.shuffle(&mut rand::rng());
    for remedy in remedies {
        let Err(error) = apply(cluster, remedy).await else {
            cluster.oracle.lock().count("remedies");
            return Ok(());
        };
        errors.push(error);
    }
    Err(errors)
}

async fn apply(cluster: &Cluster, remedy: &str) -> Result<(), String> {
    // The managers of this cluster cannot run tasks, so the user activates a worker instead.
    let remedy = MANAGERS
        .iter()
        .fold(remedy.to_owned(), |text, name| text.replace(name, "NODE"));
    let archive = format!("{}.tar", remedy.split(' ').nth(3).unwrap_or_default());
    let archive = if Path::new(&archive).exists() {
        archive
    } else {
        "cluster.tar".to_owned()
    };
    let words = Vec::from_iter(
        remedy
            .replace("FILE", &archive)
            .split(' ')
            .map(|word| cluster.resolve(word)),
    );
    cluster
        .oracle
        .lock()
        .note(format_args!("remedy: {}", words.join(" ")));
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["swarmctl", "cluster", "export"] => {
            return operator::swarmctl(cluster, &["cluster", "export", "cluster.tar"]).await;
        }
        ["deploy", "again"] => return operator::swarmctl(cluster, &["deploy", "--prune"]).await,
        ["add" | "joined", ..] => {
            let is_removed = |node: &&Arc<Node>| {
                cluster
                    .managers
                    .snapshot()
                    .get::<v1::Node>(&node.id.lock())
                    .is_none()
            };
            cluster
                .workers
                .iter()
                .find(is_removed)
                .ok_or("no server is left")?
                .set_presence(Presence::Online);
        }
        ["swarmctl", ref arguments @ ..] => return operator::swarmctl(cluster, arguments).await,
        ["on", node, ..] => cluster
            .node(node.trim_end_matches(':'))
            .set_presence(Presence::Online),
        ["mount", ..] => match cluster.workers.iter().find(|node| !node.disk.is_mounted()) {
            Some(node) => cluster.suffer(node, DiskFault::Mount).await,
            None => return Err("no disk is left".to_owned()),
        },
        _ => cluster
            .workers
            .iter()
            .for_each(|node| *node.is_full.lock() = false),
    }
    Ok(())
}

/// Describes something that is not well, judged by the writes and the disks.
fn ailment(cluster: &Cluster) -> Option<String> {
    let (snapshot, copies, oracle) = (
        cluster.managers.snapshot(),
        disk::scan(),
        cluster.oracle.lock(),
    );
    let recorded = copies.iter().filter(|found| matches!(&found.place, Place::Standby { id, .. } if standbys::find(&snapshot, id).is_ok()));
    if let Some(rotten) = recorded
        .clone()
        .find(|found| found.content == Content::Damaged && !oracle.has_accepted_damage)
    {
        return Some(format!("{} is damaged", rotten.dir.display()));
    }
    let specs = snapshot.all::<Service>().map(|service| service.spec());
    for spec in
        specs.filter(|spec| matches!(&spec.mode, Some(Mode::Replicated(mode)) if mode.replicas > 0))
    {
        for name in volume::named(spec.task())
            .filter(|mount| !mount.readonly)
            .map(|mount| &mount.source)
        {
            let Some(newest) = oracle
                .expected(name)
                .filter(|newest| oracle.ledger.age(*newest) < Duration::from_secs(2))
            else {
                return Some(format!("no task writes to {name}"));
            };
            let has_standby = recorded.clone().any(|found| {
                found.volume == *name
                    && oracle
                        .primary(name)
                        .is_some_and(|primary| primary.0 != found.node)
                    && cluster.node(found.node).presence() == Presence::Online
                    && oracle.ledger.covers(name, newest, found.content)
                    && oracle.ledger.age(found.content) < 2 * INTERVAL
            });
            if STANDBY.get(&spec.annotations().labels).is_some() && !has_standby {
                return Some(format!("no standby has recent writes of {name}"));
            }
        }
    }
    None
}
