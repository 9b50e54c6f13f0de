//! Finds the copies of a volume, and the newest among them.

use std::ops::Deref;

use skep_proto::skep::{LocalVolume, PointSource, Standby, VolumeRecord};
use skep_proto_internal::inventory::{
    Inventory, StandbyReport, VolumeGroup, VolumeReport, inventory_node::State,
};

use crate::volume::{
    directory::is_directory,
    history::{self, Relation},
    role::Role,
};

/// An inventory, with the questions that it answers.
#[derive(Clone, Debug, Default)]
pub struct Account(pub Inventory);

impl Deref for Account {
    type Target = Inventory;

    fn deref(&self) -> &Inventory {
        &self.0
    }
}

/// The reason why a primary may not have the newest data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its node has not answered.
    Unreachable,
    /// It has no record, or its node does not find it.
    Missing,
    /// It has no file, unlike its standby.
    Emptied,
    /// Its disk has another generation than its record.
    WrongGeneration,
    /// Its history lacks syncs that a standby has received.
    Behind,
}

/// The copy with the newest data that the cluster can get.
#[derive(Clone, Copy, Debug)]
pub enum Newest<'a> {
    /// The primary is intact.
    Primary(&'a LocalVolume),
    /// The primary has this fault, and a standby has a recovery point.
    Standby(&'a Standby, Fault),
    /// The primary has this fault, and no standby can replace it.
    Nowhere(Fault),
}

impl Account {
    /// Returns the copies of a volume on all nodes, without its standbys.
    pub fn copies<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a LocalVolume> {
        self.volumes.iter().filter(move |copy| copy.name == name)
    }

    /// Returns the copy on a node.
    pub fn copy(&self, name: &str, node_id: &str) -> Option<&LocalVolume> {
        self.copies(name).find(|copy| copy.node_id == node_id)
    }

    /// Returns the copy that a command means if it names no node.
    pub fn primary(&self, name: &str) -> Option<&LocalVolume> {
        self.copies(name).find(|copy| copy.main)
    }

    /// Returns the other copies with files that no task uses, although no command has replaced them by this primary.
    pub fn hidden_by<'a>(&'a self, primary: &LocalVolume) -> impl Iterator<Item = &'a LocalVolume> {
        self.copies(&primary.name).filter(|copy| {
            let has_files = copy
                .stored
                .as_ref()
                .is_some_and(|stored| !stored.empty && !stored.outdated && !stored.external);
            // A copy without a record may have only uploaded files, if the primary has nothing else.
            let role = copy
                .record
                .as_ref()
                .or(primary.record.as_ref())
                .map(Role::of);
            has_files
                && !copy.main
                && copy.users.is_empty()
                && role == Some(Role::Primary)
                && !is_directory(&copy.name)
        })
    }

    /// Returns the standbys of a volume that have a node.
    pub fn standbys_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Standby> {
        self.standbys.iter().filter(move |standby| {
            !standby.id.is_empty() && standby.volumes.iter().any(|own| own == name)
        })
    }

    /// Returns the group of a volume's primary.
    pub fn group(&self, name: &str) -> Option<&VolumeGroup> {
        self.groups
            .iter()
            .find(|group| group.members.iter().any(|member| member.name == name))
    }

    /// Returns the primaries of the other volumes and directories that belong with a volume.
    pub fn siblings<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a LocalVolume> {
        let members = self
            .group(name)
            .into_iter()
            .flat_map(|group| &group.members);
        members
            .filter(move |member| member.name != name)
            .filter_map(|member| self.primary(&member.name))
    }

    /// Returns the report of a copy. An older node sends none.
    pub fn report(&self, copy: &LocalVolume) -> Option<&VolumeReport> {
        self.volume_reports
            .iter()
            .find(|report| report.name == copy.name && report.node_id == copy.node_id)
    }

    /// Returns the ID of the move that has left a copy behind.
    pub(super) fn sealing_move(&self, copy: &LocalVolume) -> Option<&String> {
        Some(&self.report(copy)?.history.as_ref()?.seal.as_ref()?.move_id)
    }

    /// Returns the report of a standby. An older node sends none.
    pub fn standby_report(&self, standby: &Standby) -> Option<&StandbyReport> {
        self.standby_reports
            .iter()
            .find(|report| report.standby_id == standby.id)
    }

    /// Returns the name of a node, or its ID if it has left.
    pub fn node_name<'a>(&'a self, id: &'a str) -> &'a str {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .map_or(id, |node| &node.name)
    }

    /// Returns whether a node has answered, or why not. `None` if it has left, or was not asked.
    pub fn node_state(&self, id: &str) -> Option<State> {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .map(|node| node.state())
    }

    /// Returns the copy with the newest data of a volume.
    pub fn newest(&self, name: &str) -> Newest<'_> {
        let fault = match self
            .primary(name)
            .map(|primary| (primary, self.fault(primary)))
        {
            Some((primary, None)) => return Newest::Primary(primary),
            Some((_, Some(fault))) => fault,
            None => Fault::Missing,
        };
        self.best_standby(name)
            .map_or(Newest::Nowhere(fault), |standby| {
                Newest::Standby(standby, fault)
            })
    }

    /// Returns the standby to which a volume would fail over now.
    pub fn best_standby(&self, name: &str) -> Option<&Standby> {
        let usable = self.standbys_of(name).filter(|standby| {
            standby.answered && standby.point.is_some() && standby.node_id != standby.source_node_id
        });
        usable.max_by_key(|standby| {
            let time = standby
                .point
                .as_ref()
                .and_then(|point| point.time)
                .unwrap_or_default();
            let is_ahead = standby
                .volumes
                .iter()
                .filter_map(|name| self.primary(name))
                .any(|primary| self.is_behind(primary, standby));
            (is_ahead, time.seconds, time.nanos)
        })
    }

    /// Returns the standby with the files of a volume whose next task would start empty, although no command has asked for that.
    pub fn only_on_standby(&self, name: &str) -> Option<&Standby> {
        let is_emptied = |source: &PointSource| {
            let stored = self
                .primary(&source.name)
                .and_then(|copy| copy.stored.as_ref());
            self.source(&source.name) == Some(source) && stored.is_some_and(|stored| stored.empty)
        };
        let standby = self
            .best_standby(name)
            .filter(|standby| self.has_files(standby, name))?;
        let is_lost = match self.primary(name) {
            // Otherwise the user has deleted one volume of the group.
            None => standby.source_is_down,
            // One empty volume of several can be a queue.
            Some(_) => standby.point.as_ref()?.sources.iter().all(is_emptied),
        };
        is_lost.then_some(standby)
    }

    /// Whether a copy is missing, and its node would create an empty one instead of keeping the tasks waiting.
    pub fn is_created_anew(&self, copy: &LocalVolume) -> bool {
        let is_original = |record: &VolumeRecord| record.generation == 0;
        self.fault(copy) == Some(Fault::Missing)
            && copy.record.as_ref().is_some_and(is_original)
            && self.report(copy).is_none_or(|report| !report.is_missed)
    }

    /// Checks a copy that tasks use against its disk and its standbys.
    pub fn fault(&self, copy: &LocalVolume) -> Option<Fault> {
        let Some(stored) = &copy.stored else {
            return Some(if copy.answered {
                Fault::Missing
            } else {
                Fault::Unreachable
            });
        };
        let generation = copy.record.as_ref().map_or(0, |record| record.generation);
        let standbys = || {
            self.standbys_of(&copy.name)
                .filter(|standby| standby.source_node_id == copy.node_id)
        };
        if stored.outdated || stored.generation != generation {
            Some(Fault::WrongGeneration)
        } else if standbys().any(|standby| self.is_behind(copy, standby)) {
            Some(Fault::Behind)
        } else {
            (stored.empty && standbys().any(|standby| self.has_files(standby, &copy.name)))
                .then_some(Fault::Emptied)
        }
    }

    fn source(&self, name: &str) -> Option<&PointSource> {
        self.group(name)?
            .members
            .iter()
            .find(|member| member.name == name)
    }

    fn is_behind(&self, primary: &LocalVolume, standby: &Standby) -> bool {
        let compare = || {
            let history = self.report(primary)?.history.as_ref();
            Some(history::compare(
                self.source(&primary.name)?,
                history,
                standby.point.as_ref()?,
                self.standby_report(standby)?,
            ))
        };
        compare() == Some(Relation::Behind)
    }

    fn has_files(&self, standby: &Standby, name: &str) -> bool {
        let mut sources = standby.point.iter().flat_map(|point| &point.sources);
        standby.answered
            && sources.any(|source| source.name == name)
            && match self.standby_report(standby) {
                Some(report) => report.empty.iter().all(|empty| empty != name),
                // A sync fails if the primary is empty and the standby is not.
                None => !standby.error.is_empty(),
            }
    }
}
