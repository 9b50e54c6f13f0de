//! The rule for destroying: a step may go ahead unasked only if it loses nothing.

use std::fmt;

use skep_proto::skep::{LocalVolume, Standby};

use super::copies::{Account, Fault, Newest};
use crate::volume::{is_ancestor, role::Role, standby::point_kind::PointKind};

/// A step after which the cluster no longer has some copies.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// A copy is deleted or overwritten.
    DeleteCopy(&'a LocalVolume),
    /// A standby is deleted, with its recovery points.
    DeleteStandby(&'a Standby),
    /// The node with this ID is removed, or dies with its disks.
    LoseNode(&'a str),
}

/// Data that no remaining copy has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Loss<'a> {
    /// All data of a copy that tasks use.
    Primary(&'a LocalVolume),
    /// The writes to a primary after the newest recovery point of this standby.
    RecentWrites(&'a LocalVolume, &'a Standby),
    /// A stale copy that no intact primary continues.
    Stale(&'a LocalVolume, Divergence),
    /// A volume with files and without a record.
    Untracked(&'a LocalVolume),
    /// A standby that may have the newest data of the volume with this name.
    LastStandby(&'a Standby, &'a str),
    /// The snapshots that users have taken on a standby.
    Snapshots(&'a Standby),
}

/// The reason why a stale copy may have data of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Divergence {
    /// No move has carried its data to the primary.
    Replaced,
    /// A program has changed it since the move, or can do so now.
    Modified,
    /// The copy to which it was moved is unreachable, empty or damaged.
    SuccessorLost,
    /// The copy to which it was moved has lost all files, and tasks have gone on without them.
    SuccessorReset,
    /// It is of no use without another copy from the same move, which has data of its own.
    Sibling,
}

impl fmt::Display for Divergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Replaced => "it may have writes that no other copy has",
            Self::Modified => "another program has used it since the move",
            Self::SuccessorLost => "the copy that it was moved to is unavailable or empty",
            Self::SuccessorReset => "the copy that it was moved to has lost all files since",
            Self::Sibling => "it belongs with another stale copy that may have data of its own",
        })
    }
}

impl Account {
    /// Returns what a step would lose.
    pub fn losses<'a>(&'a self, step: Step<'a>) -> Vec<Loss<'a>> {
        match step {
            Step::DeleteCopy(copy) => Vec::from_iter(self.of_copy(copy)),
            Step::DeleteStandby(standby) => self.of_standby(standby),
            Step::LoseNode(id) => {
                let copies = self.volumes.iter().filter(|copy| copy.node_id == id);
                let standbys = self.standbys.iter().filter(|standby| standby.node_id == id);
                copies
                    .filter_map(|copy| self.of_copy(copy))
                    .chain(standbys.flat_map(|standby| self.of_standby(standby)))
                    .collect()
            }
        }
    }

    fn of_copy<'a>(&'a self, copy: &'a LocalVolume) -> Option<Loss<'a>> {
        let stored = copy.stored.as_ref();
        if stored.is_some_and(|stored| stored.external) {
            return None;
        }
        match copy.record.as_ref().map(Role::of) {
            None => stored
                .is_some_and(|stored| !stored.empty)
                .then_some(Loss::Untracked(copy)),
            Some(Role::Uploaded) => None,
            Some(Role::Stale(_)) => Some(Loss::Stale(copy, self.divergence(copy)?)),
            Some(Role::Primary) => {
                let has_volume = |standby: &&Standby| {
                    let mut sources = standby.point.iter().flat_map(|point| &point.sources);
                    standby.source_node_id == copy.node_id
                        && sources.any(|source| source.name == copy.name)
                };
                let standby = self.best_standby(&copy.name).filter(has_volume);
                Some(standby.map_or(Loss::Primary(copy), |standby| {
                    Loss::RecentWrites(copy, standby)
                }))
            }
        }
    }

    fn divergence(&self, stale: &LocalVolume) -> Option<Divergence> {
        self.own_divergence(stale).or_else(|| {
            let own = self.sealing_move(stale)?;
            let mut siblings = self.volumes.iter().filter(|other| {
                other.node_id == stale.node_id
                    && !other.main
                    && self.sealing_move(other) == Some(own)
            });
            siblings
                .any(|other| self.own_divergence(other).is_some())
                .then_some(Divergence::Sibling)
        })
    }

    fn own_divergence(&self, stale: &LocalVolume) -> Option<Divergence> {
        let continues = |other: &&LocalVolume| {
            let records = stale.record.as_ref().zip(other.record.as_ref());
            records.is_some_and(|(old, present)| is_ancestor(old, stale.stored.as_ref(), present))
        };
        let Some(successor) = self.copies(&stale.name).find(continues) else {
            return Some(Divergence::Replaced);
        };
        let is_empty = |copy: &LocalVolume| copy.stored.as_ref().is_some_and(|stored| stored.empty);
        let reset_id = |copy| Some(&self.report(copy)?.history.as_ref()?.reset_id);
        let is_reset =
            reset_id(successor).is_some_and(|id| !id.is_empty() && reset_id(stale) != Some(id));
        if is_reset && stale.stored.as_ref().is_some_and(|stored| !stored.empty) {
            return Some(Divergence::SuccessorReset);
        }
        if self
            .report(stale)
            .is_some_and(|report| report.modified && !is_empty(stale) || !report.writers.is_empty())
        {
            return Some(Divergence::Modified);
        }
        let is_lost = self.fault(successor).is_some() || is_empty(successor);
        (is_lost && !is_empty(stale)).then_some(Divergence::SuccessorLost)
    }

    fn of_standby<'a>(&'a self, standby: &'a Standby) -> Vec<Loss<'a>> {
        let may_have_data =
            !standby.answered || standby.point.is_some() || !standby.kept.is_empty();
        let is_last = |name: &&String| match self.newest(name) {
            Newest::Primary(_) => false,
            // The user has deleted one volume of the group.
            Newest::Standby(_, Fault::Missing) | Newest::Nowhere(Fault::Missing)
                if self.primary(name).is_none() =>
            {
                standby.source_is_down
            }
            _ => true,
        };
        let last = standby
            .volumes
            .iter()
            .filter(|_| may_have_data && standby.node_id != standby.source_node_id)
            .find(is_last);
        let has_snapshots = standby
            .kept
            .iter()
            .any(|point| PointKind::of(point) == PointKind::Manual);
        let last = last.map(|name| Loss::LastStandby(standby, name));
        last.into_iter()
            .chain(has_snapshots.then_some(Loss::Snapshots(standby)))
            .collect()
    }
}
