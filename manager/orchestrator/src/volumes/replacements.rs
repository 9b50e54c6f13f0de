//! Decides which copies an import, a choice, a revert or a failover replaces.

use std::fmt;

use skep_model::volume::role::Cause;
use skep_proto::skep::{StandbyPoint, StandbyRecord};
use skep_store::Snapshot;

use super::{Switch, Users, check_managers, check_writable, copy_on};

/// The reason why the content of a volume cannot be replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The volume with this name has no primary, and the user has named no node.
    NoNode(String),
    /// The node of the standby has the primary of this volume.
    SameNode(String),
    /// This volume of a recovery point has left the group.
    OtherGroup(String),
    /// The records forbid it, for this reason.
    Records(String),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNode(name) => {
                write!(f, "no node has the volume {name} yet; name one with --node")
            }
            Self::SameNode(name) => write!(
                f,
                "cannot fail over, because the standby is on the same node as the volume {name} itself; return to a \
                 recovery point with `swarmctl volume revert`"
            ),
            Self::OtherGroup(name) => write!(
                f,
                "the recovery point has the volume {name}, which no longer belongs to the same group of volumes; \
                 give the service its earlier volumes first"
            ),
            Self::Records(why) => f.write_str(why),
        }
    }
}

/// Returns the switch to new content on a node. That is the node of the primary if the ID is empty.
///
/// # Errors
/// Fails if the node is not clear, or a manager could not follow.
pub fn replace(snapshot: &Snapshot, name: &str, node_id: &str) -> Result<Switch, Refusal> {
    check_writable(snapshot, name).map_err(Refusal::Records)?;
    let primary = match Users::of(snapshot).main(name) {
        Err(why) if node_id.is_empty() => return Err(Refusal::Records(why)),
        primary => primary.ok().flatten().map(|copy| copy.node_id.clone()),
    };
    let to = match node_id {
        "" => primary
            .clone()
            .ok_or_else(|| Refusal::NoNode(name.to_owned()))?,
        id => id.to_owned(),
    };
    let from = primary.filter(|id| *id != to);
    if from.is_some() {
        check_managers(snapshot).map_err(Refusal::Records)?;
    }
    Ok(Switch {
        name: name.to_owned(),
        from,
        to,
        stored: 0,
        cause: Cause::Replacement,
    })
}

/// Returns the switches that make a recovery point the primaries on the node of its standby.
///
/// # Errors
/// Fails if that would overwrite a primary.
pub fn fail_over(
    snapshot: &Snapshot,
    standby: &StandbyRecord,
    point: &StandbyPoint,
    cause: Cause,
) -> Result<Vec<Switch>, Refusal> {
    let users = Users::of(snapshot);
    let switch = |name: String| {
        if copy_on(snapshot, &name, &standby.node_id).is_some_and(|copy| !copy.outdated) {
            return Err(Refusal::SameNode(name));
        }
        let from = users
            .main(&name)
            .map_err(Refusal::Records)?
            .map(|copy| copy.node_id.clone());
        Ok(Switch {
            name,
            from,
            to: standby.node_id.clone(),
            stored: 0,
            cause,
        })
    };
    point
        .sources
        .iter()
        .map(|source| switch(source.name.clone()))
        .collect()
}

/// Returns the switches that give the primaries the content of a recovery point. All have the same node.
///
/// # Errors
/// Fails if the standby could not keep the present content of these volumes.
pub fn revert(
    snapshot: &Snapshot,
    standby: &StandbyRecord,
    point: &StandbyPoint,
) -> Result<Vec<Switch>, Refusal> {
    let (users, mut switches) = (Users::of(snapshot), Vec::<Switch>::new());
    for name in point.sources.iter().map(|source| &source.name) {
        let to = &users.find(name, "").map_err(Refusal::Records)?.node_id;
        if !standby.volumes.contains(name) || switches.iter().any(|other| other.to != *to) {
            return Err(Refusal::OtherGroup(name.clone()));
        }
        switches.push(replace(snapshot, name, to)?);
    }
    Ok(switches)
}
