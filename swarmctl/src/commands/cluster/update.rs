//! `swarmctl cluster update`.

use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum, builder::NonEmptyStringValueParser, value_parser};
use skep_client::lookup;
use skep_model::{
    features::RESERVES,
    labels::{self, STRATEGY},
    link_local::Block,
    node,
    rights::Stacks,
};
use skep_proto::v1::{Cluster, ClusterSpec, KeyRotation, Node, NodeRole};

use super::{change, key};
use crate::{
    Error,
    commands::Session,
    servers::View,
    spec::{LogFlags, STRATEGIES, values},
};

/// Changes settings of the cluster. All other settings stay as they are.
#[derive(Debug, Args)]
// Without this, the usage line would list all flags of the group.
#[command(override_usage = "swarmctl cluster update [OPTIONS] [CLUSTER]")]
#[command(group(ArgGroup::new("change").required(true).multiple(true).args([
    "autolock", "cert_expiry", "dispatcher_heartbeat", "task_history_limit", "snapshot_interval",
    "max_snapshots", "log_entries_for_slow_followers", "heartbeat_tick", "election_tick",
    "log_driver", "log_options", "rotate_join_token", "strategy", "mix_networks", "encrypt_networks",
    "reserve", "block_link_local", "allow_link_local",
])))]
pub(crate) struct Update {
    /// Require the unlock key after a restart of a manager. Enabling this prints the key
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    autolock: Option<bool>,
    /// Validity of new node certificates, at least 1h
    #[arg(long, alias = "certexpiry", value_name = "TIME", value_parser = values::duration)]
    cert_expiry: Option<Duration>,
    /// Time between two heartbeats of a node
    #[arg(long, alias = "heartbeatperiod", value_name = "TIME", value_parser = values::duration)]
    dispatcher_heartbeat: Option<Duration>,
    /// Number of tasks in the history of each replica, including the running one. -1 keeps all
    #[arg(long, alias = "taskhistory", value_name = "N", allow_negative_numbers = true,
        value_parser = value_parser!(i64).range(-1..))]
    task_history_limit: Option<i64>,
    /// Placement strategy for services that do not set one
    #[arg(long, value_name = "NAME", value_parser = STRATEGIES)]
    strategy: Option<String>,
    /// Let Skep nodes and stock engines share overlay networks
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    mix_networks: Option<bool>,
    /// Encrypt all overlay networks with WireGuard, including the routing mesh
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypt_networks: Option<bool>,
    /// Keep memory, processes and disk space from containers, for the system and swarmd
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    reserve: Option<bool>,
    /// Keep the new containers of these stacks from link-local addresses, such as a provider's metadata service
    #[arg(long, value_name = "WHOSE", value_parser = Block::WORDS)]
    block_link_local: Option<String>,
    /// Exempt these stacks from that block, instead of the present ones. A name can end with *, and "" means none
    #[arg(long, value_name = "STACK,...", value_parser = stacks)]
    allow_link_local: Option<String>,
    /// Number of Raft log entries between two snapshots
    #[arg(long, value_name = "N")]
    snapshot_interval: Option<u64>,
    /// Number of older Raft snapshots to keep. Skep managers accept only 0
    #[arg(long, value_name = "N")]
    max_snapshots: Option<u64>,
    /// Number of Raft log entries to keep after a snapshot, for managers that lag
    #[arg(long, value_name = "N")]
    log_entries_for_slow_followers: Option<u64>,
    /// Raft ticks between two heartbeats of the leader
    #[arg(long, value_name = "N")]
    heartbeat_tick: Option<u32>,
    /// Raft ticks without a heartbeat before managers elect a new leader
    #[arg(long, value_name = "N")]
    election_tick: Option<u32>,
    /// The log driver for services that do not set one.
    #[command(flatten)]
    log: LogFlags,
    /// Create a new join token and print it. The old one stops working
    #[arg(long, value_name = "ROLE")]
    rotate_join_token: Vec<Token>,
    /// ID, name or unique ID prefix of the cluster
    #[arg(
        value_name = "CLUSTER",
        default_value = "default",
        value_parser = NonEmptyStringValueParser::new()
    )]
    cluster: String,
}

/// The role that a join token gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Token {
    /// Workers
    Worker,
    /// Managers
    Manager,
}

impl Update {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let found = lookup::cluster(&client, &self.cluster).await?;
        let blocks = self
            .block_link_local
            .as_deref()
            .is_some_and(|block| block != Block::Off.word());
        if blocks || self.reserve == Some(true) {
            check_versions(&View::read(&client).await?.nodes)?;
        }
        let was_locked = found.spec().encryption_config().auto_lock_managers;
        let rotation = KeyRotation {
            worker_join_token: self.rotate_join_token.contains(&Token::Worker),
            manager_join_token: self.rotate_join_token.contains(&Token::Manager),
            ..Default::default()
        };
        let cluster = change(&client, found, rotation, |spec| self.edit(spec)).await?;
        session.print_result(&cluster, &self.cluster)?;
        if !session.is_for_people() {
            return Ok(());
        }
        self.show_tokens(session, &cluster)?;
        let is_locked = cluster.spec().encryption_config().auto_lock_managers;
        if self.autolock.is_none() || !is_locked || was_locked {
            return Ok(());
        }
        match key::current(&client).await? {
            Some(key) => key::show(session, &key),
            None => Ok(()),
        }
    }

    fn edit(&self, spec: &mut ClusterSpec) {
        if let Some(autolock) = self.autolock {
            spec.encryption_config_mut().auto_lock_managers = autolock;
        }
        if let Some(expiry) = self.cert_expiry {
            spec.ca_config_mut().node_cert_expiry = Some(values::wire(expiry));
        }
        if let Some(period) = self.dispatcher_heartbeat {
            spec.dispatcher_mut().heartbeat_period = Some(values::wire(period));
        }
        if let Some(limit) = self.task_history_limit {
            spec.orchestration_mut().task_history_retention_limit = limit;
        }
        if let Some(strategy) = &self.strategy {
            let labels = &mut spec.annotations_mut().labels;
            labels.insert(STRATEGY.name.to_owned(), strategy.clone());
        }
        for (label, value) in [
            (labels::MIX.name, self.mix_networks),
            (labels::ENCRYPT.name, self.encrypt_networks),
            (labels::RESERVE.name, self.reserve),
        ] {
            let labels = &mut spec.annotations_mut().labels;
            labels.extend(value.map(|it| (label.to_owned(), it.to_string())));
        }
        for (label, value) in [
            (labels::BLOCK_LINK_LOCAL.name, &self.block_link_local),
            (labels::LINK_LOCAL_STACKS.name, &self.allow_link_local),
        ] {
            let labels = &mut spec.annotations_mut().labels;
            match value.as_deref() {
                None => {}
                Some("") => _ = labels.remove(label),
                Some(value) => _ = labels.insert(label.to_owned(), value.to_owned()),
            }
        }
        let raft = spec.raft_mut();
        for (place, said) in [
            (&mut raft.snapshot_interval, self.snapshot_interval),
            (&mut raft.keep_old_snapshots, self.max_snapshots),
            (
                &mut raft.log_entries_for_slow_followers,
                self.log_entries_for_slow_followers,
            ),
        ] {
            *place = said.unwrap_or(*place);
        }
        raft.heartbeat_tick = self.heartbeat_tick.unwrap_or(raft.heartbeat_tick);
        raft.election_tick = self.election_tick.unwrap_or(raft.election_tick);
        if self.log.is_said() {
            self.log.change(&mut spec.task_defaults_mut().log_driver);
        }
    }

    /// Prints the tokens that were replaced.
    fn show_tokens(&self, session: &mut Session<'_>, cluster: &Cluster) -> Result<(), Error> {
        let tokens = cluster.root_ca().join_tokens();
        for (token, role, text) in [
            (Token::Worker, "worker", &tokens.worker),
            (Token::Manager, "manager", &tokens.manager),
        ] {
            if self.rotate_join_token.contains(&token) {
                writeln!(
                    session.io.out,
                    "\nTo join as a {role} a node needs this token from now on:\n\n    {text}"
                )?;
            }
        }
        Ok(())
    }
}

/// Checks a list of stacks, which may be empty.
fn stacks(text: &str) -> Result<String, String> {
    let mut patterns = text.split(',').filter(|_| !text.is_empty());
    patterns.try_for_each(|pattern| pattern.trim().parse::<Stacks>().map(drop))?;
    Ok(text.to_owned())
}

/// Refuses the reserves and the block of link-local addresses while a node would ignore them.
fn check_versions(nodes: &[Node]) -> Result<(), Error> {
    let is_manager = |node: &Node| node.role() == NodeRole::Manager;
    let mut old = nodes
        .iter()
        .filter(|node| RESERVES.needs_upgrade(node) || is_manager(node) && !RESERVES.is_on(node));
    old.next().map_or(Ok(()), |node| {
        Err(Error::Usage(format!(
            "{} is a Docker manager or has an older swarmd, which would ignore this setting; upgrade it first with `swarmctl cluster upgrade`",
            node::name(node)
        )))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        update: Update,
    }

    fn autolock(words: &[&str]) -> Result<(Option<bool>, String), clap::Error> {
        let words = ["update"].iter().chain(words);
        let update = Line::try_parse_from(words)?.update;
        Ok((update.autolock, update.cluster))
    }

    #[test]
    fn the_lock_is_turned_on_and_off() {
        for (words, expected) in [
            (&["--autolock"][..], (true, "default")),
            (&["--autolock=true"], (true, "default")),
            (&["--autolock=false", "c1"], (false, "c1")),
            // Without `=`, the next word is the name of a cluster.
            (&["--autolock", "c1"], (true, "c1")),
        ] {
            let (lock, cluster) = autolock(words).unwrap();
            assert_eq!((lock, cluster.as_str()), (Some(expected.0), expected.1));
        }
        assert!(autolock(&[]).is_err(), "at least one flag is required");
        assert!(autolock(&["--autolock=maybe"]).is_err());
    }

    #[test]
    fn every_flag_reaches_its_field() {
        let line = "update --cert-expiry=720h --dispatcher-heartbeat=10s --task-history-limit=-1 \
                    --snapshot-interval=5 --max-snapshots=1 --log-entries-for-slow-followers=6 \
                    --heartbeat-tick=2 --election-tick=20 --log-driver=syslog --log-opt=a=b \
                    --strategy=binpack --mix-networks=false --encrypt-networks --reserve \
                    --block-link-local=stacks --allow-link-local=shop,tools-*";
        let update = Line::try_parse_from(line.split_whitespace())
            .unwrap()
            .update;
        let mut spec = ClusterSpec::default();
        spec.encryption_config_mut().auto_lock_managers = true;
        update.edit(&mut spec);
        assert!(
            spec.encryption_config().auto_lock_managers,
            "no flag changes it"
        );
        let seconds = |span: Option<skep_proto::Duration>| span.unwrap().seconds;
        assert_eq!(seconds(spec.ca_config().node_cert_expiry), 720 * 3600);
        assert_eq!(seconds(spec.dispatcher().heartbeat_period), 10);
        assert_eq!(spec.orchestration().task_history_retention_limit, -1);
        assert_eq!(spec.annotations().labels[STRATEGY.name], "binpack");
        let labels =
            [labels::MIX.name, labels::ENCRYPT.name].map(|it| &spec.annotations().labels[it]);
        assert_eq!(labels, ["false", "true"]);
        let names = [
            labels::RESERVE.name,
            labels::BLOCK_LINK_LOCAL.name,
            labels::LINK_LOCAL_STACKS.name,
        ];
        assert_eq!(
            names.map(|name| &spec.annotations().labels[name]),
            ["true", "stacks", "shop,tools-*"]
        );
        let raft = spec.raft();
        assert_eq!((raft.snapshot_interval, raft.keep_old_snapshots), (5, 1));
        assert_eq!(raft.log_entries_for_slow_followers, 6);
        assert_eq!((raft.heartbeat_tick, raft.election_tick), (2, 20));
        let driver = spec.task_defaults().log_driver.clone().unwrap();
        assert_eq!((driver.name.as_str(), driver.options.len()), ("syslog", 1));
    }
}
