//! Finds the volumes that have lost their files after a move, so that only a stale copy has them.

use std::fmt;

use skep_proto::skep::LocalVolume;

use super::{
    copies::Account,
    loss::{Divergence, Loss, Step},
};

/// A primary that has lost all files of a stale copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Emptied {
    volume: String,
    /// The name of the primary's node.
    node: String,
    /// The name of the stale copy's node.
    stale_node: String,
    /// Whether tasks have gone on without the files. Otherwise they wait.
    pub has_restarted: bool,
}

impl Emptied {
    /// Returns the two commands between which the user must choose.
    pub fn remedy(&self) -> String {
        let Self {
            volume,
            node,
            stale_node,
            ..
        } = self;
        let go_on = match self.has_restarted {
            true => {
                format!("delete that copy with `swarmctl volume rm {volume} --node {stale_node}`")
            }
            false => {
                format!("start empty with `swarmctl volume use {volume} --empty --node {node}`")
            }
        };
        format!(
            "go back to the stale copy with `swarmctl volume use {volume} --node {stale_node}`, or {go_on}"
        )
    }
}

impl fmt::Display for Emptied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            volume,
            node,
            stale_node,
            ..
        } = self;
        write!(
            f,
            "the volume {volume} on {node} has lost all files since its move from {stale_node}"
        )
    }
}

impl Account {
    /// Compares the primary of a volume with the newest stale copy that may have files.
    pub fn emptied_after_move(&self, name: &str) -> Option<Emptied> {
        let primary = self.primary(name)?;
        let lacking = self.copies(name).filter_map(|stale| {
            let has_restarted = match self.losses(Step::DeleteCopy(stale)).pop()? {
                Loss::Stale(_, Divergence::SuccessorReset) => true,
                Loss::Stale(_, Divergence::SuccessorLost) if self.is_group_empty(primary) => false,
                _ => return None,
            };
            (stale.stored.is_some() || !stale.answered).then_some((stale, has_restarted))
        });
        let (stale, has_restarted) = lacking
            .max_by_key(|(stale, _)| stale.record.as_ref().map(|record| record.generation))?;
        Some(Emptied {
            volume: name.to_owned(),
            node: self.node_name(&primary.node_id).to_owned(),
            stale_node: self.node_name(&stale.node_id).to_owned(),
            has_restarted,
        })
    }

    /// Whether all volumes whose files came in one move with this one are empty. One of several can be a queue.
    fn is_group_empty(&self, primary: &LocalVolume) -> bool {
        let move_id = |copy| Some(&self.report(copy)?.history.as_ref()?.move_id);
        let Some(own) = move_id(primary).filter(|id| !id.is_empty()) else {
            return false;
        };
        self.volumes
            .iter()
            .filter(|copy| copy.node_id == primary.node_id && move_id(copy) == Some(own))
            .all(|copy| copy.stored.as_ref().is_some_and(|stored| stored.empty))
    }
}
