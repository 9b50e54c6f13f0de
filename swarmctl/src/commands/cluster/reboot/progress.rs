//! The progress of a reboot. It is a label of each node, so any admin can continue an interrupted command.

use std::fmt;

use jiff::Timestamp;
use skep_proto::v1::{Node, NodeSpec, node_spec::Availability};

use crate::servers::View;

const LABEL: &str = "skep.reboot";

/// A later command is a new reboot, and not the repetition of one that was given up.
const MAX_AGE_SECONDS: i64 = 24 * 3600;

/// The last step that a server has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Draining,
    /// The text is the ID of the boot that must end.
    Rebooting(String),
    /// The node has its availability again, and the applications may not be whole yet.
    Returning,
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub stage: Stage,
    /// The availability that the node had before.
    pub availability: Availability,
    /// The time of the last change, in seconds since 1970.
    time: i64,
}

impl Progress {
    pub fn new(stage: Stage, availability: Availability) -> Self {
        let time = Timestamp::now().as_second();
        Self {
            stage,
            availability,
            time,
        }
    }

    /// Returns `None` for a node whose turn has not come.
    pub fn of(node: &Node) -> Option<Self> {
        let progress = Self::parse(node.spec().annotations().labels.get(LABEL)?)?;
        let is_old = Timestamp::now().as_second().saturating_sub(progress.time) > MAX_AGE_SECONDS;
        match progress.stage {
            Stage::Returning | Stage::Done if is_old => None,
            // The node is still drained, and must get its availability back.
            Stage::Rebooting(_) if is_old => Some(Self {
                stage: Stage::Draining,
                ..progress
            }),
            _ => Some(progress),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let words = Vec::from_iter(text.split(' '));
        let [time, availability, stage @ ..] = &words[..] else {
            return None;
        };
        Some(Self {
            stage: match stage {
                ["draining"] => Stage::Draining,
                ["rebooting", boot] => Stage::Rebooting((*boot).to_owned()),
                ["returning"] => Stage::Returning,
                ["done"] => Stage::Done,
                _ => return None,
            },
            availability: Availability::from_str_name(availability)?,
            time: time.parse().ok()?,
        })
    }

    pub fn store(&self, spec: &mut NodeSpec) {
        spec.annotations_mut()
            .labels
            .insert(LABEL.to_owned(), self.to_string());
    }

    pub fn forget(spec: &mut NodeSpec) {
        spec.annotations_mut().labels.remove(LABEL);
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", self.time, self.availability.as_str_name())?;
        match &self.stage {
            Stage::Draining => f.write_str("draining"),
            Stage::Rebooting(boot) => write!(f, "rebooting {boot}"),
            Stage::Returning => f.write_str("returning"),
            Stage::Done => f.write_str("done"),
        }
    }
}

pub(super) fn stage(view: &View, node_id: &str) -> Option<Stage> {
    Some(Progress::of(view.node(node_id)?)?.stage)
}

pub(super) fn is_done(view: &View, node_id: &str) -> bool {
    stage(view, node_id) == Some(Stage::Done)
}

/// Whether an earlier command has stopped in the middle of this node's turn.
pub(super) fn is_interrupted(view: &View, node_id: &str) -> bool {
    stage(view, node_id).is_some_and(|stage| stage != Stage::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_reboot_starts_anew_but_keeps_the_availability() {
        let rebooting = Stage::Rebooting("b1".to_owned());
        for (stage, age, expected) in [
            (rebooting.clone(), 60, Some(rebooting.clone())),
            (Stage::Done, 60, Some(Stage::Done)),
            (rebooting, MAX_AGE_SECONDS + 1, Some(Stage::Draining)),
            (Stage::Done, MAX_AGE_SECONDS + 1, None),
        ] {
            let (mut node, mut progress) =
                (Node::default(), Progress::new(stage, Availability::Pause));
            progress.time -= age;
            progress.store(node.spec_mut());
            let found = Progress::of(&node).map(|found| (found.stage, found.availability));
            assert_eq!(found, expected.map(|stage| (stage, Availability::Pause)));
        }
    }
}
