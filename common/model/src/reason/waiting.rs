//! Why the scheduler gives no node to a task.

use std::fmt;

use super::Hold;
use crate::volume::directory::is_directory;

/// The reason why a task has no node. Its text is the error in the status of the task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// No node passes the filters.
    NoNode {
        /// The number of nodes that each filter has refused, in SwarmKit's words.
        counts: String,
        /// The missing requirement, and the nodes that come closest.
        details: String,
        /// The name of the service, if the task needs the place of the one that it replaces.
        replaces: Option<String>,
    },
    /// The task can only run on one node, such as that of a global service, and that node fails a filter.
    OwnNode {
        /// The filter, and what is missing.
        details: String,
        /// As in [`Self::NoNode`].
        replaces: Option<String>,
    },
    /// The task must run where its volume is, and cannot.
    Volume {
        /// The name of the volume.
        name: String,
        /// The name of its node.
        node: String,
        /// The reason why the task cannot run on that node.
        obstacle: Obstacle,
    },
    /// An operation has stopped the tasks of the volume with this name.
    Held(String, Hold),
    /// The only node for the task has an outdated copy of its volume.
    Outdated {
        /// The name of the volume.
        name: String,
        /// The name of the node.
        node: String,
    },
    /// A task of the same slot is still stopping on the node with this name.
    EarlierTask(String),
}

/// The reason why a task cannot run on the node of its volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The node takes no tasks.
    Absent {
        /// Its state.
        state: Absence,
        /// The ID of a newer node with the same name.
        successor: Option<String>,
    },
    /// The node fails a filter.
    Unfit {
        /// The filter, and what is missing.
        details: String,
        /// As in [`Waiting::NoNode`].
        replaces: Option<String>,
    },
    /// The node is no member any more.
    Left,
    /// The node is down or has left, and another one has a standby.
    Lost,
    /// Another volume of the task is on another node.
    Apart {
        /// The name of that volume.
        name: String,
        /// The name of that node.
        node: String,
    },
    /// Another volume of the task is outdated or held there.
    Closed,
}

/// The state of a node that takes no tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// It has missed its heartbeats.
    Down,
    /// Its availability is `pause`.
    Paused,
    /// Its availability is `drain`.
    Drained,
    /// It has not connected yet.
    NotReady,
}

impl Absence {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Paused => "is paused",
            Self::Drained => "is drained",
            Self::NotReady => "is not ready",
        }
    }
}

pub(super) const NO_NODE: &str = "no suitable node";
pub(super) const OLD_TASK: &str = "; the old task stays until this one runs";
const STOP_FIRST: &str = "service update --update-order stop-first";

/// Returns SwarmKit's text for a task without a node. `counts` can be empty.
pub fn no_node(counts: &str) -> String {
    match counts {
        "" => NO_NODE.to_owned(),
        counts => format!("{NO_NODE} ({counts})"),
    }
}

impl Waiting {
    /// Returns the text without the [remedy](Self::remedy) at its end.
    pub fn problem(&self) -> String {
        let after = |separator: &str, text: &str| match text {
            "" => String::new(),
            text => format!("{separator}{text}"),
        };
        match self {
            Self::NoNode {
                counts,
                details,
                replaces,
            } => {
                no_node(counts) + &after(": ", details) + replaces.as_ref().map_or("", |_| OLD_TASK)
            }
            Self::OwnNode { details, replaces } => {
                details.clone() + replaces.as_ref().map_or("", |_| OLD_TASK)
            }
            Self::Volume {
                name,
                node,
                obstacle,
            } => {
                let start = format!("{NO_NODE} (its volume {name} is on {node}");
                match obstacle {
                    Obstacle::Absent { state, successor } => {
                        let hint = successor.as_ref().map(|id| joined_again(name, id));
                        let hint = after("; ", &hint.unwrap_or_default());
                        format!("{start}, which {}){hint}", state.text())
                    }
                    Obstacle::Unfit { details, replaces } => {
                        let advice = replaces.as_deref().map(stop_first).unwrap_or_default();
                        let advice = after(OLD_TASK, &advice);
                        format!("{start}, which cannot run the task): {details}{advice}")
                    }
                    Obstacle::Lost => format!("{start}, which is lost)"),
                    Obstacle::Left => format!("{start}, which has left the cluster)"),
                    Obstacle::Apart { name, node } => format!("{start}, and {name} is on {node})"),
                    Obstacle::Closed => format!("{start}, where another one is outdated or busy)"),
                }
            }
            Self::Held(name, hold) => format!("the volume {name} is {hold}"),
            Self::Outdated { name, node } => format!(
                "the copy of the volume {name} on {node} is outdated; remove it with `swarmctl volume rm {name} --node {node}`"
            ),
            Self::EarlierTask(node) => format!("an earlier task still uses its volume on {node}"),
        }
    }

    /// Returns what users can do, as a sentence of its own.
    pub fn remedy(&self) -> Option<String> {
        Some(match self {
            Self::NoNode { replaces, .. } | Self::OwnNode { replaces, .. } => format!(
                "stop the old task first: swarmctl {STOP_FIRST} {}",
                replaces.as_ref()?
            ),
            Self::Volume { name, obstacle, .. } => match obstacle {
                Obstacle::Absent { .. } | Obstacle::Unfit { .. } => {
                    format!("move the volume with {}", moves(name))
                }
                Obstacle::Left => after_removal(name),
                Obstacle::Lost => format!(
                    "wait for it, or continue on the standby with `swarmctl volume failover {name}`"
                ),
                Obstacle::Apart { .. } => free_from_volume("VOLUME"),
                Obstacle::Closed => "see `swarmctl volume ls`".to_owned(),
            },
            _ => return None,
        })
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem())?;
        let remedy = || self.remedy().unwrap_or_default();
        match self {
            Self::NoNode {
                replaces: Some(service),
                ..
            }
            | Self::OwnNode {
                replaces: Some(service),
                ..
            } => f.write_str(&stop_first(service)),
            Self::Volume { name, obstacle, .. } => match obstacle {
                Obstacle::Left | Obstacle::Lost => write!(f, "; {}", remedy()),
                Obstacle::Apart { .. } | Obstacle::Closed => write!(f, ": {}", remedy()),
                _ => write!(f, "; {}", free_from_volume(name)),
            },
            _ => Ok(()),
        }
    }
}

fn stop_first(service: &str) -> String {
    format!(". To stop it first: {STOP_FIRST} {service}")
}

/// Returns the advice for a volume whose node has left the cluster.
pub fn after_removal(volume: &str) -> String {
    format!(
        "{}; otherwise {}",
        joined_again(volume, "NODE"),
        replacements(volume)
    )
}

fn joined_again(volume: &str, node: &str) -> String {
    format!("if that machine has joined again, run `swarmctl volume use {volume} --node {node}`")
}

/// Returns the advice for a task that must leave the node of a volume.
pub fn free_from_volume(volume: &str) -> String {
    format!("move it with {}", moves(volume))
}

fn moves(volume: &str) -> String {
    let others = replacements(volume);
    if is_directory(volume) {
        return format!("your own tools: {others}");
    }
    format!("`swarmctl volume move {volume} --to NODE` while its node is up, {others}")
}

/// Returns the commands that help without the node of a volume.
fn replacements(volume: &str) -> String {
    if is_directory(volume) {
        return format!(
            "put its files on another node and run `swarmctl volume use {volume} --node NODE`, or start without them by adding --empty"
        );
    }
    format!(
        "restore it with `swarmctl volume import {volume} FILE --node NODE`, or start empty with `swarmctl volume use {volume} --empty --node NODE`"
    )
}
