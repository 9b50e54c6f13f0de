//! `swarmctl stack rm`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::Client;
use skep_proto::skep::{RemoveLocalVolumeRequest, VolumeRecord};
use skep_stack::{Lock, Removal, State, state};

use super::lock::with_lock;
use crate::{
    Error,
    commands::{Session, many::Many, project::or_this_stack},
};

/// Removes stacks with their history, and waits until their tasks have stopped.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Also delete the volumes of the stack with their data. External ones and directories of nodes stay
    #[arg(short, long)]
    volumes: bool,
    /// Do not ask before data is deleted
    #[arg(short, long)]
    yes: bool,
    /// Names of stacks [default: that of this directory]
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
            let doomed = self.doomed(session, &client, stack).await?;
            let work = async |session: &mut Session<'_>, lock: &_| {
                remove(session, &client, stack, &doomed, lock).await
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
    ) -> Result<Vec<VolumeRecord>, Error> {
        if !self.volumes {
            return Ok(Vec::new());
        }
        let state = State::read(client, stack).await?;
        let copies = Vec::from_iter(skep_stack::volumes_of(&state).into_iter().cloned());
        let names = copies
            .iter()
            .map(|copy| format!("{} on {}", copy.name, state.node_name(&copy.node_id)));
        if !copies.is_empty() && !self.yes {
            session.io.confirm(&format!(
                "Delete all data in {}?",
                Vec::from_iter(names).join(", ")
            ))?;
        }
        Ok(copies)
    }
}

async fn remove(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    doomed: &[VolumeRecord],
    lock: &Lock,
) -> Result<(), Error> {
    let Removal {
        mut volumes,
        failures,
    } = match skep_stack::remove(client, stack, lock).await {
        // An earlier command has left only the volumes.
        Err(skep_stack::Error::Refused(_))
            if !doomed.is_empty() && state::all_services(client, Some(stack)).await?.is_empty() =>
        {
            Removal::default()
        }
        removed => removed?,
    };
    let mut many = Many::default();
    failures
        .into_iter()
        .for_each(|error| many.failed(error.into()));
    for copy in doomed {
        let request = RemoveLocalVolumeRequest {
            name: copy.name.clone(),
            node_id: copy.node_id.clone(),
            force: false,
        };
        match client.local_volumes().remove_local_volume(request).await {
            Ok(_) => drop(volumes.remove(&copy.name)),
            Err(status) => many.failed(status.into()),
        }
    }
    if !volumes.is_empty() {
        let names = Vec::from_iter(volumes).join(", ");
        session.print_line(&format!(
            "These volumes stay: {names}. `swarmctl volume rm` deletes them."
        ))?;
    }
    many.finish(session)
}
