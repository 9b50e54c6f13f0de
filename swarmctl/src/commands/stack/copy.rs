//! `swarmctl stack copy`.

use std::time::Duration;

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_model::rights::Level;
use skep_proto_internal::inventory::{
    CopyVolumesRequest, volume_copies_client::VolumeCopiesClient,
};
use skep_stack::{Lock, Options, State, data_copy};

use super::lock::{self, with_lock};
use crate::{Error, commands::Session, spec::values};

/// Replaces the data of a stack by a copy of another's, such as that of staging by production's. The source keeps serving.
/// The earlier data of the target stays in volumes of its own.
#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// Do not ask before data is replaced
    #[arg(short, long)]
    yes: bool,
    /// Only show which volumes would be copied
    #[arg(long)]
    dry_run: bool,
    /// Fail if no further task of the target becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    timeout: Duration,
    /// The stack that has the data
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    source: String,
    /// The stack that gets the copy
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    target: String,
}

impl Copy {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, source, target) = (session.connect().await?, &self.source, &self.target);
        session.require(Level::Admin, Some(source))?;
        session.require(Level::Admin, Some(target))?;
        let (from, to) = tokio::try_join!(
            Box::pin(State::read(&client, source)),
            Box::pin(State::read(&client, target))
        )?;
        let plan = data_copy::plan(&from, &to)?;
        for (to, from) in &plan.sources {
            writeln!(session.io.out, "{from} -> {to}")?;
        }
        session.print_warnings(&plan.warnings)?;
        if self.dry_run {
            return Ok(());
        }
        if !self.yes {
            session.io.confirm(&format!(
                "Replace the data of {target} by that of {source}?"
            ))?;
        }
        let work = async |session: &mut Session<'_>, _: &Lock| {
            let request = CopyVolumesRequest {
                stack: target.clone(),
                sources: plan.sources,
            };
            let kept = VolumeCopiesClient::new(client.channel())
                .copy_volumes(request)
                .await?
                .into_inner()
                .kept;
            if !kept.is_empty() {
                session.print_line(&format!(
                    "The earlier data is in {}. `swarmctl volume rm` deletes it.",
                    kept.join(", ")
                ))?;
            }
            let options = Options {
                detach: false,
                ignore_quorum: false,
                timeout: self.timeout,
            };
            let report = &mut |event| lock::print(session, target, 0, event);
            match Box::pin(skep_stack::await_tasks(&client, target, options, report)).await {
                // A rollback would not bring the data back.
                Err(skep_stack::Error::Failed { cause, .. }) => Err(Error::Rollout(format!(
                    "{cause}\n{target} has the data of {source} now, so it may need the database password of {source}; set that, and deploy. \
                     To get earlier data back: swarmctl volume export EARLIER | swarmctl volume import --yes VOLUME"
                ))),
                result => Ok(result?),
            }
        };
        with_lock(session, &client, target, work).await?;
        session.print_line(&format!("{target} runs with the data of {source}."))
    }
}
