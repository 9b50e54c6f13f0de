//! Decides which volumes change together when the user chooses another copy.

use std::fmt;

use skep_proto::skep::LocalVolume;
use skep_proto_internal::inventory::inventory_node::State;

use super::copies::Account;
use crate::volume::{
    directory::is_directory,
    role::{Cause, Role},
};

/// A volume of which a node has no copy from the same moment as the chosen one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    chosen: String,
    other: String,
    node: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            chosen,
            other,
            node,
        } = self;
        write!(
            f,
            "{chosen} belongs with {other}, and {node} has no copy of {other} from the same moment; first restore it with \
             `swarmctl volume import {other} FILE --node {node}`, or start it empty with `swarmctl volume use {other} --empty --node {node}`"
        )
    }
}

/// A choice of a host directory that would give tasks something else than the user has asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WrongDirectory {
    /// The tasks would start empty.
    #[error(
        "{node} has no {path}; copy the data there first, or start empty with `swarmctl volume use {path} --empty --node {node}`"
    )]
    Missing {
        /// The path of the directory.
        path: String,
        /// The name of the node.
        node: String,
    },
    /// The tasks would not start empty.
    #[error(
        "{path} has files on {node}, and Skep deletes none in a host directory; remove them yourself, or leave out --empty"
    )]
    HasFiles {
        /// The path of the directory.
        path: String,
        /// The name of the node.
        node: String,
    },
}

impl Account {
    /// Checks a host directory on the node that the user has chosen for it.
    ///
    /// # Errors
    /// Fails if it is missing and should have data, or has files and should be empty.
    pub fn check_chosen_directory(
        &self,
        name: &str,
        node_id: &str,
        wants_empty: bool,
    ) -> Result<(), WrongDirectory> {
        if !is_directory(name) || self.node_state(node_id) != Some(State::Answered) {
            return Ok(());
        }
        let (path, node) = (name.to_owned(), self.node_name(node_id).to_owned());
        match self
            .copy(name, node_id)
            .and_then(|copy| copy.stored.as_ref())
        {
            None if !wants_empty => Err(WrongDirectory::Missing { path, node }),
            Some(stored) if wants_empty && !stored.empty && !stored.external => {
                Err(WrongDirectory::HasFiles { path, node })
            }
            _ => Ok(()),
        }
    }

    /// Returns the other copies on a node that tasks must get together with its copy of a volume.
    ///
    /// Host directories are never among them, because only the user knows what they contain.
    ///
    /// # Errors
    /// Fails if the tasks would get volumes from different moments.
    pub fn chosen_with(&self, name: &str, node_id: &str) -> Result<Vec<&LocalVolume>, Mismatch> {
        if is_directory(name) || self.node_state(node_id) != Some(State::Answered) {
            return Ok(Vec::new());
        }

        let (chosen, mut others) = (self.copy(name, node_id), Vec::new());
        for primary in self
            .siblings(name)
            .filter(|primary| !is_directory(&primary.name))
        {
            let there = self
                .copy(&primary.name, node_id)
                .filter(|copy| copy.stored.is_some());
            if primary.node_id == node_id {
                // An empty one may be the mount point of a missing disk, for which its tasks must keep waiting.
                others.extend(there.filter(|copy| has_files(copy)));
                continue;
            }
            let matches = |copy: &&LocalVolume| {
                (copy.record.is_some() || has_files(copy) || !has_files(primary))
                    && chosen.is_none_or(|chosen| self.is_same_moment(chosen, copy))
            };
            let is_optional = self.is_left_over(primary, name)
                || primary.record.as_ref().map(Role::of) == Some(Role::Uploaded);
            match there.filter(matches) {
                Some(copy) => others.push(copy),
                None if is_optional => {}
                None => {
                    return Err(Mismatch {
                        chosen: name.to_owned(),
                        other: primary.name.clone(),
                        node: self.node_name(node_id).to_owned(),
                    });
                }
            }
        }
        Ok(others)
    }

    /// Whether a command has replaced one of two copies alone, and tasks may not have used both since.
    pub fn may_differ(one: &LocalVolume, other: &LocalVolume) -> bool {
        let generation = |copy: &LocalVolume| copy.stored.as_ref().map(|stored| stored.generation);
        match (&one.record, &other.record) {
            _ if one.main && other.main => false,
            (Some(one), Some(other)) => one.staging_id != other.staging_id,
            _ => generation(one) != generation(other),
        }
    }

    /// Whether the tasks of a volume no longer need one of its siblings. A removed stack will need all of them again.
    pub fn is_left_over(&self, sibling: &LocalVolume, name: &str) -> bool {
        sibling.users.is_empty()
            && self
                .siblings(name)
                .chain(self.primary(name))
                .any(|copy| !copy.users.is_empty())
    }

    /// Whether two copies on one node were last used together, as far as their records and descriptions tell.
    fn is_same_moment(&self, chosen: &LocalVolume, other: &LocalVolume) -> bool {
        match [chosen, other].map(|copy| copy.record.as_ref().map(Role::of)) {
            [
                Some(Role::Stale(Cause::Move)),
                Some(Role::Stale(Cause::Move)),
            ] => self
                .sealing_move(chosen)
                .zip(self.sealing_move(other))
                .is_none_or(|(one, other)| one == other),
            [
                Some(Role::Primary | Role::Uploaded),
                Some(Role::Stale(Cause::Move)),
            ] => false,
            // An earlier command has replaced only the other volume, so the tasks have not run since.
            [Some(Role::Primary | Role::Uploaded), _] => true,
            [one, other] => one == other,
        }
    }
}

fn has_files(copy: &LocalVolume) -> bool {
    copy.stored.as_ref().is_some_and(|stored| !stored.empty)
}
