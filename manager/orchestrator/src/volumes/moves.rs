//! Checks a move against what the nodes have on their disks.

use std::fmt;

use skep_model::volume::{
    account::{Account, Divergence, Emptied, Fault, Loss, Step},
    history::Conflict,
    role::Cause,
};
use skep_proto_internal::inventory::inventory_node::State;

use super::changes::{Move, Switch};

/// The reason why a move stops before it changes anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    volume: String,
    /// The name of the node with the problem.
    node: String,
    /// The problem.
    pub problem: Problem,
}

/// The state of a disk that forbids a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// One of the two nodes has not answered.
    Unreachable,
    /// The source is not the copy that the records describe.
    WrongSource,
    /// The source lacks writes that its standby has.
    Behind,
    /// The source is empty, and its standby has files.
    Emptied,
    /// The source is empty, and a stale copy has files.
    EmptiedAfterMove(Box<Emptied>),
    /// The move would overwrite data that no other copy has.
    OtherData(Divergence),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            volume,
            node,
            problem,
        } = self;
        match problem {
            Problem::Unreachable => write!(
                f,
                "node {node} is not connected, or cannot list its volumes; see `swarmctl doctor`"
            ),
            Problem::WrongSource => write!(
                f,
                "the node has a different copy of {volume} than the cluster expects; see `swarmctl volume inspect {volume}`"
            ),
            Problem::Emptied => write!(
                f,
                "{volume} is empty on {node}; continue on its standby with `swarmctl volume failover {volume}`, or \
                 start empty with `swarmctl volume use {volume} --empty --node {node}`"
            ),
            Problem::EmptiedAfterMove(emptied) => write!(f, "{emptied}; {}", emptied.remedy()),
            Problem::Behind => {
                let conflict = Conflict { volume, node };
                write!(f, "{conflict}; first {}", conflict.remedy())
            }
            Problem::OtherData(why) => write!(
                f,
                "{node} has other data in a volume {volume}: {why}; continue with that data by `swarmctl volume use {volume} --node {node}`, \
                 or remove it with `swarmctl volume rm {volume} --node {node}`"
            ),
        }
    }
}

impl Move {
    /// Returns the switches that end the move.
    ///
    /// # Errors
    /// Fails unless the old node has the right data, and the new node loses none.
    pub fn check(&self, account: &Account) -> Result<Vec<Switch>, Refusal> {
        self.names
            .iter()
            .map(|name| self.check_volume(account, name))
            .collect()
    }

    fn check_volume(&self, account: &Account, name: &str) -> Result<Switch, Refusal> {
        let refuse = |node_id, problem| {
            Err(Refusal {
                volume: name.to_owned(),
                node: account.node_name(node_id).to_owned(),
                problem,
            })
        };
        let (from, to) = (&*self.from, &*self.to.id);
        if let Some(id) = [from, to]
            .into_iter()
            .find(|id| account.node_state(id) != Some(State::Answered))
        {
            return refuse(id, Problem::Unreachable);
        }
        let source = account.copy(name, from);
        let generation = source
            .and_then(|source| source.record.as_ref())
            .map(|record| record.generation);
        match source.map_or(Some(Fault::Missing), |source| account.fault(source)) {
            Some(Fault::Emptied) if account.only_on_standby(name).is_some() => {
                return refuse(from, Problem::Emptied);
            }
            None | Some(Fault::Emptied) => {}
            // No task may have got far enough to create it. Otherwise its node refuses to send it.
            Some(Fault::Missing) if generation == Some(0) => {}
            Some(Fault::Behind) => return refuse(from, Problem::Behind),
            Some(_) => return refuse(from, Problem::WrongSource),
        }
        if let Some(emptied) = account
            .emptied_after_move(name)
            .filter(|emptied| !emptied.has_restarted)
        {
            return refuse(from, Problem::EmptiedAfterMove(emptied.into()));
        }
        let target = account
            .copy(name, to)
            .filter(|target| target.stored.is_some());
        match target.and_then(|target| account.losses(Step::DeleteCopy(target)).pop()) {
            Some(Loss::Stale(_, why)) => refuse(to, Problem::OtherData(why)),
            Some(_) => refuse(to, Problem::OtherData(Divergence::Replaced)),
            None => Ok(Switch {
                name: name.to_owned(),
                from: Some(from.to_owned()),
                to: to.to_owned(),
                stored: target
                    .and_then(|target| target.stored.as_ref())
                    .map_or(0, |stored| stored.generation),
                cause: Cause::Move,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use skep_proto::{
        skep::{LocalVolume, StoredVolume, VolumeRecord},
        v1::Node,
    };
    use skep_proto_internal::inventory::{Inventory, InventoryNode};

    /// Checks a move back to the copy that an earlier move has left.
    fn problem(edit: fn(&mut Inventory)) -> Option<Problem> {
        let copy = |node_id: &str, generation, outdated| LocalVolume {
            name: "data".into(),
            node_id: node_id.into(),
            answered: true,
            record: Some(VolumeRecord {
                generation,
                outdated,
                lineage: "m".into(),
                ..Default::default()
            }),
            stored: Some(StoredVolume {
                generation,
                outdated,
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut inventory = Inventory {
            volumes: vec![copy("from", 1, false), copy("to", 0, true)],
            nodes: ["from", "to"]
                .map(|id| InventoryNode {
                    id: id.into(),
                    ..Default::default()
                })
                .into(),
            ..Default::default()
        };
        edit(&mut inventory);
        let planned = Move {
            names: vec!["data".into()],
            from: "from".into(),
            to: Node {
                id: "to".into(),
                ..Default::default()
            }
            .into(),
        };
        planned
            .check(&Account(inventory))
            .err()
            .map(|refusal| refusal.problem)
    }

    #[test]
    fn a_move_needs_its_source_and_overwrites_only_an_ancestor() {
        assert_eq!(problem(|_| ()), None);
        assert_eq!(
            problem(|all| all.nodes[1].set_state(State::Down)),
            Some(Problem::Unreachable)
        );
        assert_eq!(
            problem(|all| all.volumes[0].stored = None),
            Some(Problem::WrongSource)
        );
        assert_eq!(
            problem(|all| all.volumes[1].record = None),
            Some(Problem::OtherData(Divergence::Replaced))
        );
        assert_eq!(
            problem(|all| all.volumes[0].stored.as_mut().unwrap().empty = true),
            Some(Problem::OtherData(Divergence::SuccessorLost))
        );
    }
}
