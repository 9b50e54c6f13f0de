//! Reads and describes the standbys of volumes.

use clap::Args;
use skep_client::{Client, standbys};
use skep_model::{labels::STANDBY, volume::standby::pause_of};
use skep_proto::{
    ALLOW_DAMAGED,
    skep::{Standby, StandbyPoint},
    v1::ListNodesRequest,
};
use tonic::{Request, Status};

use crate::{
    Error,
    commands::Session,
    output::{NodeNames, ago, moment},
};

/// Standbys, with the names of their nodes.
pub(super) struct Standbys {
    pub all: Vec<Standby>,
    nodes: NodeNames,
}

impl Standbys {
    /// Reads the standbys of one volume, or of all if the name is empty.
    pub async fn read(client: &Client, name: &str) -> Result<Self, Error> {
        let all = standbys::list(client, name).await?;
        let nodes = match all.is_empty() {
            true => Vec::new(),
            false => {
                client
                    .control()
                    .list_nodes(ListNodesRequest::default())
                    .await?
                    .into_inner()
                    .nodes
            }
        };
        Ok(Self {
            all,
            nodes: NodeNames::new(&nodes),
        })
    }

    /// Like [`Self::read`], for a volume that must have one.
    pub async fn of(client: &Client, name: &str) -> Result<Self, Error> {
        let mut standbys = Self::read(client, name).await?;
        standbys.all.retain(|standby| !standby.id.is_empty());
        match standbys.all.is_empty() {
            true => Err(missing(name)),
            false => Ok(standbys),
        }
    }

    pub fn node<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes.get(id)
    }

    /// Returns a text such as `node-2, 12 seconds ago, pause 40 ms`, if the copy on a node has a standby.
    pub fn summary(&self, volume: &str, node_id: &str) -> Option<String> {
        let standby =
            standbys::of(&self.all, volume).filter(|standby| standby.source_node_id == node_id)?;
        let mut parts = Vec::from_iter(
            (!standby.id.is_empty()).then(|| self.node(&standby.node_id).to_owned()),
        );
        match &standby.point {
            Some(point) => {
                parts.extend(
                    point
                        .time
                        .and_then(|time| ago(&time, jiff::Timestamp::now())),
                );
                parts.push(format!("pause {} ms", pause_of(point).as_millis()));
            }
            None if standby.answered || standby.id.is_empty() => {
                parts.push("no recovery point".to_owned())
            }
            None => parts.push("no answer".to_owned()),
        }
        parts.extend((!standby.error.is_empty()).then(|| "failing".to_owned()));
        Some(parts.join(", "))
    }

    /// Prints the last errors, and the standbys that get no new points.
    pub fn print_problems(&self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut lines = Vec::new();
        for standby in &self.all {
            let names = if standby.volumes.is_empty() {
                &standby.services
            } else {
                &standby.volumes
            };
            let (all, first) = (names.join(", "), names.first().map_or("", String::as_str));
            if !standby.error.is_empty() {
                let which = if standby.replaced {
                    "an earlier"
                } else {
                    "the"
                };
                lines.push(format!("{which} standby of {all}: {}", standby.error));
            }
            if !standby.no_failover.is_empty() {
                lines.push(format!(
                    "{all} would not fail over automatically: {}",
                    standby.no_failover
                ));
            }
            if standby.services.is_empty() && !standby.replaced {
                lines.push(format!("no service asks for the standby of {all} any more; set the label {STANDBY} again, or delete it: swarmctl volume rm --standby {first}"));
            }
        }
        session.print_warnings(&lines)
    }
}

pub(super) fn missing(name: &str) -> Error {
    let advice = format!(
        "check that name with `swarmctl volume ls`, and that its service has the label {STANDBY}"
    );
    Status::not_found(format!("there is no standby of {name}; {advice}")).into()
}

/// Returns a text such as `data, wal as of 2026-03-01T10:00:00Z (2 minutes ago)`.
pub(super) fn describe(point: &StandbyPoint) -> String {
    let (names, time) = (
        point.sources.iter().map(|source| &*source.name),
        point.time.unwrap_or_default(),
    );
    format!(
        "{} as of {} ({})",
        Vec::from_iter(names).join(", "),
        moment(&time).unwrap_or_default(),
        ago(&time, jiff::Timestamp::now()).unwrap_or_default()
    )
}

/// The flag that accepts a recovery point with damaged files.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Damage {
    /// Use the recovery point even if some of its files differ from their checksums
    #[arg(long)]
    allow_damaged: bool,
}

impl Damage {
    pub fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if self.allow_damaged {
            request.metadata_mut().insert(ALLOW_DAMAGED, 1.into());
        }
        request
    }
}

/// Returns the names of the volumes in a recovery point.
pub(super) fn volumes(point: &StandbyPoint) -> Vec<&str> {
    point.sources.iter().map(|source| &*source.name).collect()
}
