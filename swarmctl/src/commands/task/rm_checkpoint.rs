//! `swarmctl task rm-checkpoint`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::lookup;
use skep_proto::skep::RemoveCheckpointRequest;

use crate::{
    Error,
    commands::{Session, many::Many},
};

/// Removes checkpoints of a task.
///
/// The checkpoints of a task that ends are removed with it.
#[derive(Debug, Args)]
pub(crate) struct RmCheckpoint {
    /// ID, name or unique ID prefix of a task
    #[arg(value_name = "TASK", value_parser = NonEmptyStringValueParser::new())]
    task: String,
    /// Names of checkpoints
    #[arg(required = true, value_name = "CHECKPOINT", value_parser = NonEmptyStringValueParser::new())]
    checkpoints: Vec<String>,
}

impl RmCheckpoint {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let task_id = lookup::task(&client, &self.task).await?.id;
        let mut many = Many::default();
        for name in self.checkpoints {
            let request = RemoveCheckpointRequest {
                task_id: task_id.clone(),
                name: name.clone(),
            };
            match client.checkpoints().remove_checkpoint(request).await {
                Ok(_) => many.done(session, &name)?,
                Err(status) => many.failed(status.into()),
            }
        }
        many.finish(session)
    }
}
