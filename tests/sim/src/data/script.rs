//! The steps of a run, one in each line. `STEP & 300 OTHER` starts the other one 300 milliseconds after the first.

use std::{fs, time::Duration};

use clap::ValueEnum as _;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::{sleep, timeout};

use super::{
    checkup,
    cluster::Cluster,
    disk::{DiskFault, GROUP},
    ledger,
    node::Presence,
    operator,
};

const STEPS: usize = 20;

/// The commands that ask no question. A second user may run one at any time.
const SAFE_COMMANDS: &[&str] = &[
    "deploy --prune",
    "deploy --force",
    "stack rollback shop --prune",
    "stack stop shop",
    "stack start shop",
    "stack rm shop",
    "volume move VOLUME",
    "volume move VOLUME --to ROLE",
    "volume snapshot VOLUME",
    "volume export VOLUME VOLUME.tar",
    "volume export VOLUME VOLUME.tar --frozen",
    "volume export VOLUME VOLUME.tar --live",
    "volume create VOLUME --node ROLE",
    "volume bind",
    "cluster export cluster.tar",
    "node drain ROLE",
    "node drain ROLE --move-volumes",
    "node activate ROLE",
    "node rm ROLE --force",
];

const DESTRUCTIVE_COMMANDS: &[&str] = &[
    "volume failover VOLUME",
    "volume revert VOLUME POINT",
    "volume use VOLUME --node ROLE",
    "volume use VOLUME --node ROLE --empty",
    "volume import VOLUME VOLUME.tar",
    "volume import VOLUME cluster.tar --node ROLE",
    "volume rm VOLUME",
    "volume rm VOLUME --node ROLE",
    "volume rm VOLUME --node ROLE --force",
    "volume rm VOLUME --standby",
    "volume rm VOLUME --point POINT",
    "volume prune",
    "volume prune --all",
    "stack rm shop --volumes",
];

/// The faults that can strike during a command.
const OUTAGES: &[&str] = &[
    "cut-off ROLE",
    "power-off ROLE",
    "crash-daemon ROLE",
    "crash-tasks ROLE",
    "fill-disk ROLE",
    "elect 1",
    "elect 30",
];

/// Returns the random script of a seed. It uses only a part of the commands and faults, so that these meet more often.
pub(super) fn draw(seed: u64) -> String {
    let rng = &mut StdRng::seed_from_u64(seed);
    let disk_faults = DiskFault::value_variants()
        .iter()
        .filter_map(DiskFault::to_possible_value);
    let disk_faults = Vec::from_iter(
        disk_faults
            .map(|fault| format!("{} ROLE", fault.get_name()))
            .chain(["write-stale ROLE".to_owned()]),
    );
    let disk_faults = Vec::from_iter(disk_faults.iter().map(String::as_str));
    let [safe, destructive, outages, disk_faults] =
        [SAFE_COMMANDS, DESTRUCTIVE_COMMANDS, OUTAGES, &disk_faults]
            .map(|all| Vec::from_iter(all.sample(rng, all.len() / 2).copied()));
    let mut lines = vec![
        file(rng),
        "swarmctl deploy".to_owned(),
        "wait 25".to_owned(),
        "save-image PRIMARY".to_owned(),
    ];
    lines.push(format!(
        "swarmctl {}",
        fill(
            &[
                "cluster export cluster.tar",
                "volume export VOLUME VOLUME.tar --frozen"
            ],
            rng
        )
    ));
    // Otherwise few faults would meet a stale copy.
    if rng.random_ratio(1, 3) {
        lines.push("swarmctl volume move shop_data".to_owned());
    }
    for _ in 0..STEPS {
        let command = format!(
            "swarmctl {}",
            fill(if rng.random() { &safe } else { &destructive }, rng)
        );
        let moment = rng.random_range(0..60_u64).pow(2);
        lines.push(match rng.random_range(0..24) {
            0..8 => command,
            8..11 => format!("{command} & {moment} {}", fill(&outages, rng)),
            11 => format!("{command} & {moment} interrupt"),
            12 => format!("{command} & {moment} swarmctl {}", fill(&safe, rng)),
            13 => format!("{}\nswarmctl deploy --prune", file(rng)),
            14..16 => fill(&outages, rng),
            16..18 => fill(&disk_faults, rng),
            18..20 => "heal".to_owned(),
            20..23 => format!("wait {}", rng.random_range(5..60)),
            _ => "checkup".to_owned(),
        });
        let is_stopped = lines
            .iter()
            .rev()
            .take_while(|line| !line.contains("deploy"))
            .any(|line| line.contains("stack rm") || line.contains("stack stop"));
        if is_stopped && rng.random_ratio(1, 3) {
            lines.push("swarmctl deploy --prune".to_owned());
        }
    }
    lines.extend(["checkup", "heal", "swarmctl deploy --prune", "checkup"].map(str::to_owned));
    lines.join("\n")
}

fn pick<'a>(all: &[&'a str], rng: &mut StdRng) -> &'a str {
    all[rng.random_range(0..all.len())]
}

fn fill(templates: &[&str], rng: &mut StdRng) -> String {
    let volume = pick(
        &[
            GROUP[0],
            GROUP[0],
            GROUP[0],
            GROUP[1],
            GROUP[1],
            "shop_dumps",
            "shop_posts",
        ],
        rng,
    );
    pick(templates, rng).replace("VOLUME", volume).replace(
        "ROLE",
        pick(&["PRIMARY", "PRIMARY", "STANDBY", "OTHER"], rng),
    )
}

fn file(rng: &mut StdRng) -> String {
    let mut words = vec![
        "file",
        pick(
            &[
                "plain",
                "standby",
                "standby",
                "standby failover",
                "standby failover",
            ],
            rng,
        ),
    ];
    words.extend(
        ["sidecar", "blog", "updated", "renamed"]
            .into_iter()
            .filter(|_| rng.random_ratio(2, 5)),
    );
    words.join(" ")
}

fn number(word: &str) -> u64 {
    word.parse()
        .unwrap_or_else(|_| panic!("{word} is not a number"))
}

/// Runs a line, and checks the disks afterwards.
pub(super) async fn play(cluster: &Cluster, line: &str) {
    let words = Vec::from_iter(line.split_whitespace().map(|word| cluster.resolve(word)));
    let words = Vec::from_iter(words.iter().map(String::as_str));
    cluster.oracle.lock().note(words.join(" "));
    let (first, rest) = words.split_at(
        words
            .iter()
            .position(|word| *word == "&")
            .unwrap_or(words.len()),
    );
    let first = Box::pin(step(cluster, first));
    match rest {
        [_, moment, "interrupt"] => {
            drop(timeout(Duration::from_millis(number(moment)), first).await)
        }
        [_, moment, second @ ..] => {
            let second = async {
                sleep(Duration::from_millis(number(moment))).await;
                Box::pin(step(cluster, second)).await;
            };
            tokio::join!(first, second);
        }
        _ => first.await,
    }
    sleep(Duration::from_secs(2)).await;
    cluster.oracle.lock().audit();
}

async fn step(cluster: &Cluster, words: &[&str]) {
    match words {
        ["swarmctl", arguments @ ..] => _ = operator::swarmctl(cluster, arguments).await,
        ["expect", word, arguments @ ..] => {
            let error = operator::swarmctl(cluster, arguments).await.err();
            assert!(
                error
                    .as_ref()
                    .map_or(*word == "success", |error| error.contains(word)),
                "{words:?}: {error:?}"
            );
        }
        ["file", features @ ..] => operator::write_file(features),
        ["checkup"] => checkup::run(cluster).await,
        ["wait", seconds] => sleep(Duration::from_secs(number(seconds))).await,
        ["elect", seconds] => {
            cluster
                .managers
                .elect(Duration::from_secs(number(seconds)))
                .await
        }
        ["heal"] => {
            for node in &cluster.workers {
                node.set_presence(Presence::Online);
                *node.is_full.lock() = false;
            }
        }
        ["cut-off", node] => cluster.node(node).set_presence(Presence::CutOff),
        ["power-off", node] => cluster.node(node).set_presence(Presence::PoweredOff),
        ["crash-daemon", node] => cluster.node(node).crash.notify_one(),
        ["crash-tasks", node] => cluster.node(node).kill_containers(),
        ["fill-disk", node] => *cluster.node(node).is_full.lock() = true,
        ["write-stale", node] => write_stale(cluster, node),
        [fault, node] => {
            let fault = DiskFault::from_str(fault, false).unwrap_or_else(|error| panic!("{error}"));
            cluster.suffer(cluster.node(node), fault).await;
        }
        _ => panic!("{words:?} is not a step"),
    }
}

/// Runs the database outside of Skep on the copies of a node, unless tasks have them.
fn write_stale(cluster: &Cluster, node: &str) {
    let (disk, mut oracle) = (cluster.node(node).disk, cluster.oracle.lock());
    let stale = |name: &&str| {
        oracle.primary(name).filter(|primary| primary.0 != node)?;
        Some(((*name).to_owned(), disk.content(name)?))
    };
    if let Some(found) = GROUP.iter().map(stale).collect() {
        let text = ledger::text(oracle.ledger.append(found));
        for name in GROUP {
            // The size shows the change, because the kernel's clock may not have ticked since the last one.
            let file = disk.volumes().join(name).join(ledger::FILE);
            fs::write(file, text.clone() + " outside")
                .expect("the directory of the run is writable");
        }
    }
}
