//! `swarmctl task restore`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_model::task::short_name;
use skep_proto::skep::RestoreCheckpointRequest;

use super::checkpoint::{OutputFlags, after};
use crate::{Error, commands::Session};

/// Restores a task from a checkpoint. The task loses all progress since that checkpoint.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    output: OutputFlags,
    /// ID, name or unique ID prefix of a task
    #[arg(value_name = "TASK", value_parser = NonEmptyStringValueParser::new())]
    task: String,
    /// Name of the checkpoint. The default is the newest one of the task
    #[arg(
        value_name = "CHECKPOINT",
        default_value = "",
        hide_default_value = true
    )]
    checkpoint: String,
}

impl Restore {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let task = lookup::task(&client, &self.task).await?;
        let request = RestoreCheckpointRequest {
            task_id: task.id.clone(),
            name: self.checkpoint.clone(),
        };
        let answers = client.checkpoints().restore_checkpoint(request).await?;
        let result = self.output.follow(session, answers.into_inner()).await?;
        let checkpoint = result.checkpoint.as_ref();
        let name = checkpoint.map_or(&self.checkpoint, |checkpoint| &checkpoint.name);
        let text = format!(
            "{} continues from checkpoint {name}{}",
            short_name(&task),
            after(result.pause)
        );
        session.print_result(&result, &text)
    }
}
