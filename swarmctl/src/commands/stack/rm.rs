//! `swarmctl stack rm`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::Client;
use skep_model::rights::Level;
use skep_proto::skep::VolumeRecord;
use skep_stack::{
    KeptPayload, Removal, State,
    teardown::{self, Purge},
    variables::{self, Detail},
};

use super::lock::with_lock;
use crate::{
    Error,
    commands::{Session, many::Many, project::or_this_stack},
};

/// Removes stacks with their history, and waits until their tasks have stopped.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Also delete the volumes of the stack with their data, its stored variables, and its own images. External volumes and directories of nodes stay
    #[arg(short, long)]
    volumes: bool,
    /// Do not ask before data is deleted
    #[arg(short, long)]
    yes: bool,
    /// Names of stacks [default: the stack of this directory]
    #[arg(value_name = "STACK", value_parser = NonEmptyStringValueParser::new())]
    stacks: Vec<String>,
}

impl Rm {
    pub(super) async fn run(mut self, session: &mut Session<'_>) -> Result<(), Error> {
        if self.stacks.is_empty() {
            self.stacks.push(or_this_stack(None)?);
        }
        let (client, mut many) = (session.connect().await?, Many::default());
        for stack in &self.stacks {
            session.require(Level::Admin, Some(stack))?;
            let stored = variables::list(&client, stack, Detail::Names).await?;
            let count = stored.as_ref().map_or(0, Vec::len);
            let doomed = self.doomed(session, &client, stack, count).await?;
            let has_remains = !doomed.is_empty() || self.volumes && count > 0;
            let purge = self.volumes.then(|| Purge {
                volumes: doomed,
                variables: stored.is_some(),
            });
            let work = async |session: &mut Session<'_>, lock: &_| {
                report(
                    session,
                    teardown::run(&client, stack, purge.as_ref(), has_remains, lock).await?,
                )?;
                if !self.volumes && count > 0 {
                    session.print_line(&format!("The stored variables stay. `swarmctl stack rm --volumes {stack}` deletes them with the data."))?;
                }
                Ok(())
            };
            match with_lock(session, &client, stack, work).await {
                Ok(()) => writeln!(session.io.out, "{stack}")?,
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                Err(error) => many.failed(error),
            }
        }
        many.finish(session)
    }

    /// Returns the copies that `--volumes` deletes, if the user agrees.
    async fn doomed(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        stack: &str,
        variables: usize,
    ) -> Result<Vec<VolumeRecord>, Error> {
        if !self.volumes {
            return Ok(Vec::new());
        }
        let state = State::read(client, stack).await?;
        let copies = Vec::from_iter(skep_stack::volumes_of(&state).into_iter().cloned());
        let names = copies
            .iter()
            .map(|copy| format!("{} on {}", copy.name, state.node_name(&copy.node_id)));
        let stored = (variables > 0).then(|| format!("the stored variables of {stack}"));
        let names = Vec::from_iter(names.chain(stored));
        if !names.is_empty() && !self.yes {
            session
                .io
                .confirm(&format!("Delete all data in {}?", names.join(", ")))?;
        }
        Ok(copies)
    }
}

/// Names what has stayed.
fn report(session: &mut Session<'_>, removal: Removal) -> Result<(), Error> {
    let Removal {
        volumes,
        payloads,
        failures,
        ..
    } = removal;
    let mut many = Many::default();
    failures
        .into_iter()
        .for_each(|error| many.failed(error.into()));
    for KeptPayload { kind, name } in payloads {
        session.print_line(&format!(
            "The {kind} {name} stays, because `swarmctl deploy` did not create it. `swarmctl {kind} rm {name}` deletes it."
        ))?;
    }
    if !volumes.is_empty() {
        let names = Vec::from_iter(volumes).join(", ");
        session.print_line(&format!(
            "These volumes stay: {names}. `swarmctl volume rm` deletes them."
        ))?;
    }
    many.finish(session)
}
