//! `swarmctl task move`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup};
use skep_model::task::short_name;
use skep_proto::{
    skep::{CheckpointResult, MoveTaskRequest},
    v1::{GetNodeRequest, Task},
};

use super::checkpoint::{OptionFlags, OutputFlags, after};
use crate::{Error, commands::Session, output::node_name};

/// Moves a running task to another node, where it continues with its memory.
///
/// Both nodes need the executor `oci`, the runtime `runc` and CRIU. Tasks with volumes, directories of their node or
/// overlay networks cannot move. If the move fails, the task continues on its old node.
#[derive(Debug, Args)]
pub(crate) struct Move {
    /// ID, hostname or unique ID prefix of the new node. By default, the scheduler chooses one
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    to: Option<String>,
    #[command(flatten)]
    options: OptionFlags,
    #[command(flatten)]
    output: OutputFlags,
    /// ID, name or unique ID prefix of a running task
    #[arg(value_name = "TASK", value_parser = NonEmptyStringValueParser::new())]
    task: String,
}

impl Move {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let task = lookup::task(&client, &self.task).await?;
        let node_id = match &self.to {
            Some(wanted) => lookup::node(&client, wanted).await?.id,
            None => String::new(),
        };
        let (result, text) =
            move_task(session, &client, &task, node_id, self.options, self.output).await?;
        session.print_result(&result, &text)
    }
}

/// Moves a task. The scheduler chooses the node if `node_id` is empty. Returns the result, and a sentence about it.
pub(crate) async fn move_task(
    session: &mut Session<'_>,
    client: &Client,
    task: &Task,
    node_id: String,
    options: OptionFlags,
    output: OutputFlags,
) -> Result<(CheckpointResult, String), Error> {
    let request = MoveTaskRequest {
        task_id: task.id.clone(),
        node_id,
        options: Some(options.options(false)),
    };
    let answers = client.checkpoints().move_task(request).await?;
    let result = output.follow(session, answers.into_inner()).await?;
    let request = GetNodeRequest {
        node_id: result.node_id.clone(),
    };
    let node = client.control().get_node(request).await?.into_inner().node;
    let node = node
        .as_ref()
        .map_or_else(|| result.node_id.clone(), node_name);
    let text = format!("{} runs on {node}{}", short_name(task), after(result.pause));
    Ok((result, text))
}
