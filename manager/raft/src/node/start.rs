//! Starting a member from its log.

use std::collections::{BTreeMap, BTreeSet};

use skep_security::Tls;
use skep_store::Store;
use tokio::{
    sync::mpsc,
    time::{MissedTickBehavior, interval},
};

use super::{
    Inputs, MAX_EVENTS, Node, addresses::Moved, proposals, settings::Settings,
    snapshots::SnapshotTask,
};
use crate::{
    Config, Error, LocalMember, Ticks,
    core::Core,
    disk::Disk,
    log::{Loaded, LogStore},
    member::Membership,
    peers::Peers,
    replica::ReplicaConfig,
};

impl Node {
    /// Loads the log and creates the member that it describes, or a new one if the log is empty.
    pub(crate) fn start(
        config: &Config,
        store: Store,
        tls: Tls,
        mut log: Box<dyn LogStore>,
        inputs: Inputs,
    ) -> Result<Self, Error> {
        let (loaded, local) = prepare(config, log.as_mut())?;
        let ticks_of_group = Ticks::of_log(&loaded);
        let settings = Settings::new(ticks_of_group, loaded.last_index());
        let (proposer, proposals) = proposals::queue();
        let core = Core::new(
            &ReplicaConfig::with_ticks(local.raft_id, ticks_of_group),
            loaded,
            log.rotation(),
            store,
            proposer,
            rand::random(),
        )?;
        let (event_sender, events) = mpsc::channel(MAX_EVENTS);
        let mut ticks = interval(config.tick);
        // After a stall, the missed ticks must not come at once. They would cause an election.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut node = Self {
            core,
            local,
            peers: Peers::new(tls, event_sender),
            snapshots: SnapshotTask::new(log.snapshot_writer()),
            disk: Disk::spawn(log)?,
            ticks,
            inputs,
            events,
            proposals,
            moved: Moved::default(),
            confirmed: BTreeMap::new(),
            settings,
            status_changed: true,
            leaderless_since: None,
        };
        node.publish_snapshot_size();
        node.connect();
        node.execute_outputs()?;
        node.publish_status();
        Ok(node)
    }
}

/// Loads the log. An empty one gets an identity, and the first member of a group also gets its first
/// entry.
fn prepare(config: &Config, log: &mut dyn LogStore) -> Result<(Loaded, LocalMember), Error> {
    let mut loaded = log.load()?;
    let local = match loaded.member.take() {
        Some(mut found) => {
            found.check_owner(&config.node_id, &config.cluster_id)?;
            if found.addr != config.addr {
                found.addr.clone_from(&config.addr);
                log.set_member(&found)?;
            }
            found
        }
        None if !loaded.is_empty() => {
            return Err(Error::malformed("raft log", "it does not name its member"));
        }
        None => {
            let (raft_id, peers) = match &config.join {
                Some(join) => (join.raft_id, join.members.clone()),
                None => (Membership::fresh_id(&[], &BTreeSet::new()), Vec::new()),
            };
            let local = LocalMember {
                raft_id,
                node_id: config.node_id.clone(),
                addr: config.addr.clone(),
                cluster_id: config.cluster_id.clone(),
                peers,
                ..LocalMember::default()
            };
            log.set_member(&local)?;
            local
        }
    };
    if loaded.is_empty() && local.peers.is_empty() {
        log.append(&local.bootstrap())?;
        loaded = log.load()?;
    }
    Ok((loaded, local))
}
