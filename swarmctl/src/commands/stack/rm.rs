//! `swarmctl stack rm`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::Client;
use skep_stack::{Lock, Removal};

use super::lock::with_lock;
use crate::{
    Error,
    commands::{Session, many::Many},
};

/// Removes stacks with their history, and waits until their tasks have stopped. Volumes stay.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Names of stacks
    #[arg(required = true, value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    stacks: Vec<String>,
}

impl Rm {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (client, mut many) = (session.connect().await?, Many::default());
        for stack in &self.stacks {
            let work = async |session: &mut Session<'_>, lock: &_| {
                remove(session, &client, stack, lock).await
            };
            match with_lock(session, &client, stack, work).await {
                Ok(()) => writeln!(session.io.out, "{stack}")?,
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }
}

async fn remove(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    lock: &Lock,
) -> Result<(), Error> {
    let Removal { volumes, failures } = skep_stack::remove(client, stack, lock).await?;
    let mut many = Many::default();
    failures
        .into_iter()
        .for_each(|error| many.failed(error.into()));
    if !volumes.is_empty() {
        let names = Vec::from_iter(volumes).join(", ");
        session.print_line(&format!(
            "These volumes stay: {names}. `swarmctl volume rm` deletes them."
        ))?;
    }
    many.finish(session)
}
