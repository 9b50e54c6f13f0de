//! Checks of requests and reports, and the search for a task and its node. Pure functions.

use std::fmt;

use skep_model::executor;
use skep_proto::{
    id,
    skep::{Checkpoint, CheckpointOptions, CheckpointProgress, NodeCommandResult},
    v1::{Node, TaskState, node_status},
};
use skep_store::{Kind, Snapshot, Task};
use tonic::Status;

use crate::control::ApiError;

/// The maximum length of the name of a checkpoint, in bytes.
const MAX_NAME: usize = 64;

/// The maximum length of texts from nodes, in characters.
const MAX_TEXT: usize = 1000;

/// The maximum number of checkpoints that a node can list.
const MAX_LISTED: usize = 1000;

/// A node, with its name for errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedNode {
    pub node_id: String,
    hostname: String,
}

impl NamedNode {
    pub fn of(node: &Node) -> Self {
        let description = node.description.as_ref();
        Self {
            node_id: node.id.clone(),
            hostname: description.map_or_else(String::new, |it| it.hostname.clone()),
        }
    }

    /// Creates the error for a node that receives no commands.
    pub fn not_listening(&self) -> Status {
        Status::unavailable(format!(
            "{self} does not listen for commands; it may just have started, or its version is too old"
        ))
    }

    /// Creates the error for a node that has lost its stream during a command.
    pub fn disconnected(&self) -> Status {
        Status::unavailable(format!("{self} has disconnected"))
    }
}

impl fmt::Display for NamedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hostname.as_str() {
            "" => write!(f, "node {}", self.node_id),
            hostname => write!(f, "node {hostname}"),
        }
    }
}

/// Returns a stored task that is running, and its node.
pub(crate) fn running_task<'a>(
    snapshot: &'a Snapshot,
    task_id: &str,
) -> Result<(&'a Task, &'a Node), Status> {
    if task_id.is_empty() {
        return Err(ApiError::missing().into());
    }
    let task = snapshot.get::<Task>(task_id);
    let task = task.ok_or_else(|| not_found(Kind::Task, task_id))?;
    let state = task.status().state();
    if state != TaskState::Running || task.desired_state() > TaskState::Complete {
        return Err(Status::failed_precondition(format!(
            "task {} is not running: its state is {}, and its desired state is {}",
            task.names().full(),
            state.as_str_name(),
            task.desired_state().as_str_name()
        )));
    }
    let node = snapshot.get::<Node>(&task.node_id);
    let node = node.ok_or_else(|| not_found(Kind::Node, &task.node_id))?;
    check_node(node)?;
    Ok((&**task, &**node))
}

/// Checks that a node can have checkpoints, and that it is up.
fn check_node(node: &Node) -> Result<(), Status> {
    let place = NamedNode::of(node);
    let description = node.description.clone().unwrap_or_default();
    if let Err(reason) = executor::checkpoints(&description) {
        return Err(Status::failed_precondition(format!(
            "{place} cannot have checkpoints: {reason}"
        )));
    }
    match node.status().state() {
        node_status::State::Down => Err(Status::unavailable(format!("{place} is down"))),
        _ => Ok(()),
    }
}

/// Whether a node can have checkpoints.
pub(crate) fn can_have_checkpoints(node: &Node) -> bool {
    let description = node.description.as_ref();
    description.is_some_and(|it| executor::checkpoints(it).is_ok())
}

/// Whether running tasks can move to and from a node.
pub(crate) fn has_moves(node: &Node) -> bool {
    node.description.as_ref().is_some_and(executor::has_moves)
}

pub(crate) fn not_found(kind: Kind, id: &str) -> Status {
    Status::not_found(format!("{} {id} not found", kind.as_str()))
}

/// Checks the name of a checkpoint. Nodes use it as the name of a directory.
pub(crate) fn check_name(name: &str) -> Result<(), Status> {
    match is_name(name) {
        true => Ok(()),
        false => Err(Status::invalid_argument(format!(
            "'{}' is not a valid name for a checkpoint; use up to {MAX_NAME} letters, digits, '_', '.' and '-', and \
             begin with a letter or digit",
            shorten(name.to_owned())
        ))),
    }
}

fn is_name(name: &str) -> bool {
    let is_inner = |c: u8| c.is_ascii_alphanumeric() || b"_.-".contains(&c);
    name.len() <= MAX_NAME
        && name.bytes().all(is_inner)
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
}

pub(crate) fn check_options(options: Option<&CheckpointOptions>) -> Result<(), Status> {
    let mut namespaces = options.iter().flat_map(|it| &it.empty_namespaces);
    match namespaces.find(|name| *name != "network") {
        None => Ok(()),
        Some(name) => Err(Status::invalid_argument(format!(
            "a checkpoint cannot omit the namespace '{}'; list only 'network' as an empty namespace",
            shorten(name.clone())
        ))),
    }
}

/// Limits the size of a report. Its numbers are not checked, because nothing depends on them.
pub(crate) fn bounded_progress(progress: CheckpointProgress) -> CheckpointProgress {
    let result = progress.result.map(|mut result| {
        // The manager uses only the pause duration from this result.
        result.checkpoint = None;
        result.task_id.clear();
        result.node_id.clear();
        result
    });
    CheckpointProgress {
        step: shorten(progress.step),
        result,
        ..progress
    }
}

/// Limits the size of a result, and removes checkpoints whose names or IDs are invalid.
pub(crate) fn bounded_result(result: NodeCommandResult) -> NodeCommandResult {
    let checkpoints = result.checkpoints.into_iter().filter(|checkpoint| {
        let service_id = &checkpoint.service_id;
        is_name(&checkpoint.name)
            && is_id(&checkpoint.task_id)
            && (service_id.is_empty() || is_id(service_id))
            && check_options(checkpoint.options.as_ref()).is_ok()
    });
    let checkpoints = checkpoints.take(MAX_LISTED).map(|checkpoint| Checkpoint {
        // The manager fills in the node ID itself, and does not trust the reported one.
        node_id: String::new(),
        error: shorten(checkpoint.error),
        creator: shorten(checkpoint.creator),
        options: checkpoint.options.map(|options| CheckpointOptions {
            // Only one namespace is valid, but a node could repeat it many times.
            empty_namespaces: options.empty_namespaces.into_iter().take(1).collect(),
            ..options
        }),
        ..checkpoint
    });
    NodeCommandResult {
        code: result.code,
        error: shorten(result.error),
        checkpoints: checkpoints.collect(),
    }
}

fn is_id(text: &str) -> bool {
    id::is_valid(text)
}

/// Truncates a text, and frees the memory of the removed part.
pub(crate) fn shorten(text: String) -> String {
    match text.char_indices().nth(MAX_TEXT) {
        Some((end, _)) => text[..end].to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn names_are_safe_as_directories() {
        for name in ["a", "before-update_1.2", &"x".repeat(MAX_NAME)] {
            assert!(check_name(name).is_ok(), "{name}");
        }
        let long = "x".repeat(MAX_NAME + 1);
        for name in [
            "", ".", "..", ".hidden", "-rf", "a/b", "a b", "ä", "a\n", &long,
        ] {
            let refusal = check_name(name).unwrap_err();
            assert_eq!(refusal.code(), Code::InvalidArgument, "{name}");
        }
    }

    #[test]
    fn a_report_cannot_fill_the_memory() {
        let id = id::random();
        let checkpoint = |name: &str, task_id: &str| Checkpoint {
            name: name.to_owned(),
            task_id: task_id.to_owned(),
            node_id: "another".to_owned(),
            error: "ä".repeat(MAX_TEXT * 2),
            ..Checkpoint::default()
        };
        let mut checkpoints = vec![checkpoint("../../etc", &id), checkpoint("a", "no ID")];
        checkpoints.extend((0..MAX_LISTED * 2).map(|_| checkpoint("good", &id)));
        let result = bounded_result(NodeCommandResult {
            code: 13,
            error: "x".repeat(MAX_TEXT * 2),
            checkpoints,
        });
        assert_eq!(result.error.len(), MAX_TEXT);
        assert_eq!(result.checkpoints.len(), MAX_LISTED);
        let first = &result.checkpoints[0];
        assert_eq!((&*first.name, &*first.node_id), ("good", ""));
        assert_eq!(first.error.chars().count(), MAX_TEXT);
    }
}
