//! Answers for a stack what happens if a server dies: what stays up, what waits, and how much data is lost.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use humantime::format_duration;
use skep_client::{Client, inventory, standbys};
use skep_model::{
    node,
    service::{is_global, is_job},
    units::rounded,
    volume::{
        account::{Account, Fault, Loss, Newest, Step},
        standby::{LEASE, MARGIN, age},
        starts_empty,
    },
};
use skep_proto::{
    Timestamp,
    skep::{BackupRecord, LocalVolume, Standby},
    v1::{Node, NodeRole, Service, TaskState, node_spec::Availability},
};
use skep_proto_internal::inventory::InventoryDepth;

use crate::{Error, State, rules::allows, state};

/// The effects of the death of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The name of its node.
    pub node: String,
    /// One for each running service, and then for each volume that loses data.
    pub effects: Vec<Effect>,
}

/// The effect on one service or volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// The name of the service or volume.
    pub name: String,
    /// The consequence for that service or volume.
    pub fate: Fate,
}

/// The consequence of a server's death for a service or a volume. Nodes and volumes are given by their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// A task runs on another node.
    StaysUp,
    /// A new task starts on another node.
    Restarts,
    /// The service continues on this node's standby by itself.
    FailsOver(String),
    /// The service waits until a user fails this volume over.
    WaitsForFailover(String),
    /// The service waits, because no standby has this volume.
    WaitsForData(String),
    /// The service waits, because no other node may run it.
    WaitsForNode,
    /// The managers can neither replace its task nor renew its lease.
    WaitsForQuorum,
    /// The volume loses the writes of up to this time, and continues on its standby.
    LosesWrites(Duration),
    /// The volume loses the writes that its standby has and its primary lacks.
    LosesNewerCopy,
    /// No other node has the volume.
    LosesAll {
        /// Its size in bytes.
        size: Option<u64>,
        /// The age of its last backup.
        backup: Option<Duration>,
    },
    /// The volume loses the snapshots that users have taken.
    LosesSnapshots,
}

impl Fate {
    /// Returns the word by which programs tell the fates apart.
    pub fn word(&self) -> &'static str {
        match self {
            Self::StaysUp => "stays-up",
            Self::Restarts => "restarts",
            Self::FailsOver(_) => "fails-over",
            Self::WaitsForFailover(_)
            | Self::WaitsForData(_)
            | Self::WaitsForNode
            | Self::WaitsForQuorum => "waits",
            Self::LosesWrites(_) | Self::LosesNewerCopy => "loses-writes",
            Self::LosesAll { .. } => "lost",
            Self::LosesSnapshots => "loses-snapshots",
        }
    }
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = |time: &Duration| format_duration(Duration::from_secs(time.as_secs()));
        match self {
            Self::StaysUp => f.write_str("stays up"),
            Self::Restarts => f.write_str("restarts on another server"),
            Self::FailsOver(node) => write!(f, "fails over to {node} automatically"),
            Self::WaitsForFailover(volume) => {
                write!(f, "waits for `swarmctl volume failover {volume}`")
            }
            Self::WaitsForData(volume) => {
                write!(f, "waits, because {volume} has no usable standby")
            }
            Self::WaitsForNode => f.write_str("waits, because no other server may run it"),
            Self::WaitsForQuorum => f.write_str("waits, because the managers lose their quorum"),
            Self::LosesWrites(time) => write!(f, "loses up to {} of writes", span(time)),
            Self::LosesNewerCopy => f.write_str("loses the writes that only its standby has"),
            Self::LosesAll { size, backup } => {
                let size = size
                    .and_then(|size| size.try_into().ok())
                    .map_or("its data".to_owned(), rounded);
                match backup {
                    Some(age) => {
                        write!(f, "loses all {size}; its last backup is {} old", span(age))
                    }
                    None => write!(f, "loses all {size}, and has no backup"),
                }
            }
            Self::LosesSnapshots => f.write_str("loses its snapshots"),
        }
    }
}

/// Returns the outage of each server that is up, ordered by name.
///
/// # Errors
/// Fails if there is no such stack, or the caller may not ask the nodes for its volumes.
pub async fn read(client: &Client, stack: &str) -> Result<Vec<Outage>, Error> {
    let state = State::read(client, stack).await?;
    if state.own_services().next().is_none() {
        return Err(state::unknown(stack));
    }
    let account = Account(inventory::read(client, Vec::new(), InventoryDepth::Measure).await?);
    if account.volumes.is_empty() && !state.volumes.is_empty() {
        return Err(Error::Refused(
            "this login may not ask the servers for their volumes; use the login of a user"
                .to_owned(),
        ));
    }
    let backups = standbys::backups(client).await;
    let facts = Facts {
        state: &state,
        account: &account,
        backups: &backups,
        now: SystemTime::now().into(),
    };
    let mut all = Vec::from_iter(
        state
            .nodes
            .iter()
            .filter(|node| !state.is_down(&node.id))
            .map(|node| facts.outage(node)),
    );
    all.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(all)
}

/// Everything on which an outage depends.
pub(crate) struct Facts<'a> {
    pub state: &'a State,
    pub account: &'a Account,
    pub backups: &'a BackupRecord,
    pub now: Timestamp,
}

impl Facts<'_> {
    pub fn outage(&self, dead: &Node) -> Outage {
        let losses = self.account.losses(Step::LoseNode(&dead.id));
        let services = self.state.own_services().filter_map(|service| {
            Some(Effect {
                name: service.spec().annotations().name.clone(),
                fate: self.of_service(service, dead, &losses)?,
            })
        });
        let by_volume = losses.iter().flat_map(|loss| match *loss {
            // The account names only the first volume of such a standby.
            Loss::LastStandby(standby, _) => {
                let names = standby
                    .volumes
                    .iter()
                    .filter(|name| !matches!(self.account.newest(name), Newest::Primary(_)));
                names.map(|name| Loss::LastStandby(standby, name)).collect()
            }
            loss => vec![loss],
        });
        let mut effects = Vec::from_iter(services);
        for effect in by_volume.filter_map(|loss| self.of_loss(loss)) {
            // A node can have several standbys of one volume.
            if !effects.contains(&effect) {
                effects.push(effect);
            }
        }
        Outage {
            node: node::name(dead).to_owned(),
            effects,
        }
    }

    fn survives(&self, node: &Node, dead: &Node) -> bool {
        node.id != dead.id && self.state.is_ready(&node.id)
    }

    fn keeps_quorum(&self, dead: &Node) -> bool {
        let managers = self
            .state
            .nodes
            .iter()
            .filter(|node| node.role() == NodeRole::Manager);
        managers
            .clone()
            .filter(|node| node.id != dead.id && !self.state.is_down(&node.id))
            .count()
            > managers.count() / 2
    }

    /// Returns `None` for a job, and for a service that does not run now.
    fn of_service(&self, service: &Service, dead: &Node, losses: &[Loss<'_>]) -> Option<Fate> {
        let (spec, name) = (service.spec(), &service.spec().annotations().name);
        let running = self.state.tasks_of(service).filter(|task| {
            task.status().state() == TaskState::Running && !self.state.is_down(&task.node_id)
        });
        let node_ids = Vec::from_iter(running.map(|task| &task.node_id));
        if is_job(spec) || node_ids.is_empty() {
            return None;
        }
        let has_survivor = node_ids.iter().any(|id| **id != dead.id);
        let has_lease = self.account.standbys.iter().any(|standby| {
            standby.services.contains(name)
                && standby.max_loss.is_some()
                && standby.no_failover.is_empty()
        });
        if (has_lease || !has_survivor) && !self.keeps_quorum(dead) {
            return Some(Fate::WaitsForQuorum);
        }
        if has_survivor {
            return Some(Fate::StaysUp);
        }
        let binds = |copy: &LocalVolume| {
            let is_owned = copy.record.as_ref().is_some_and(|record| {
                !record.services.is_empty() && !record.earlier_service_ids.contains(&service.id)
            });
            is_owned && copy.users.contains(name) && !starts_empty(spec)
        };
        let mut successor = None;
        for loss in losses {
            match *loss {
                Loss::Primary(copy) if binds(copy) => {
                    return Some(Fate::WaitsForData(copy.name.clone()));
                }
                Loss::RecentWrites(copy, standby) if binds(copy) => {
                    _ = successor.get_or_insert((copy, standby))
                }
                _ => {}
            }
        }
        let can_run = |node: &Node| {
            self.survives(node, dead)
                && node.spec().availability() == Availability::Active
                && allows(spec, node)
                && successor.is_none_or(|(_, standby)| standby.node_id == node.id)
        };
        Some(match successor {
            _ if is_global(spec) || !self.state.nodes.iter().any(can_run) => Fate::WaitsForNode,
            None => Fate::Restarts,
            Some((_, standby)) if self.is_automatic(standby) => {
                Fate::FailsOver(self.state.node_name(&standby.node_id).to_owned())
            }
            Some((copy, _)) => Fate::WaitsForFailover(copy.name.clone()),
        })
    }

    /// Returns the age of a standby's newest recovery point, or the age that it reaches before the next sync.
    fn lag(&self, standby: &Standby) -> Duration {
        let interval = standby
            .interval
            .and_then(|interval| interval.try_into().ok());
        standby
            .point
            .as_ref()
            .map(|point| age(point, self.now))
            .max(interval)
            .unwrap_or_default()
    }

    fn is_automatic(&self, standby: &Standby) -> bool {
        let max_loss = standby
            .max_loss
            .and_then(|loss| Duration::try_from(loss).ok());
        let mut damaged = self
            .account
            .standby_report(standby)
            .into_iter()
            .flat_map(|report| &report.damaged);
        standby.no_failover.is_empty()
            && damaged.all(|file| !file.point_id.is_empty())
            && max_loss.is_some_and(|max_loss| self.lag(standby) + LEASE + MARGIN <= max_loss)
    }

    fn of_loss(&self, loss: Loss<'_>) -> Option<Effect> {
        let all = |copy: &LocalVolume, size: Option<u64>| {
            let time = self
                .backups
                .volumes
                .get(&copy.name)
                .filter(|_| copy.main)
                .and_then(|backup| backup.time);
            Fate::LosesAll {
                size,
                backup: time.map(|time| {
                    Duration::from_secs(
                        self.now
                            .seconds
                            .saturating_sub(time.seconds)
                            .try_into()
                            .unwrap_or(0),
                    )
                }),
            }
        };
        let (copy, fate) = match loss {
            Loss::Primary(copy) => {
                let size = copy.stored.as_ref().and_then(|stored| stored.size);
                (copy, all(copy, size))
            }
            Loss::RecentWrites(copy, standby) => (copy, Fate::LosesWrites(self.lag(standby))),
            Loss::LastStandby(_, name) => {
                let copy = self.account.primary(name)?;
                match self.account.fault(copy) {
                    Some(Fault::Behind) => (copy, Fate::LosesNewerCopy),
                    // The size of this primary is not that of the standby.
                    _ => (copy, all(copy, None)),
                }
            }
            Loss::Snapshots(standby) => (
                self.account.primary(standby.volumes.first()?)?,
                Fate::LosesSnapshots,
            ),
            Loss::Stale(..) | Loss::Untracked(_) => return None,
        };
        let mut own = self.state.own_services().map(|service| service.spec());
        own.any(|spec| copy.users.contains(&spec.annotations().name) && !starts_empty(spec))
            .then(|| Effect {
                name: copy.name.clone(),
                fate,
            })
    }
}
