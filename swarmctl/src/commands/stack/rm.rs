//! `swarmctl stack rm`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, resources};
use skep_model::{cluster_image, rights::Level};
use skep_proto::skep::{ClusterImage, RemoveImageRequest, RemoveLocalVolumeRequest, VolumeRecord};
use skep_proto_internal::variables::ChangeVariablesRequest;
use skep_stack::{
    KeptPayload, Lock, Removal, State,
    retry::{self, outlast},
    state,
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
            let work = async |session: &mut Session<'_>, lock: &_| {
                let has_remains = !doomed.is_empty() || self.volumes && count > 0;
                remove(session, &client, stack, &doomed, has_remains, lock).await?;
                if self.volumes {
                    remove_images(&client, stack).await?;
                }
                if self.volumes && stored.is_some() {
                    let request = ChangeVariablesRequest {
                        stack: stack.clone(),
                        purge: true,
                        ..Default::default()
                    };
                    variables::change(&client, request).await?;
                } else if count > 0 {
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

/// Removes the images that only this stack can run.
async fn remove_images(client: &Client, stack: &str) -> Result<(), Error> {
    let names = outlast(|_| resources::list::<ClusterImage>(client))
        .await?
        .into_iter()
        .flat_map(|(_, image)| image.names);
    for name in
        names.filter(|name| cluster_image::owner(name).is_some_and(|(owner, _)| owner == stack))
    {
        let request = &RemoveImageRequest { name };
        retry::write(|| async move { client.images().remove_image(request.clone()).await }).await?;
    }
    Ok(())
}

async fn remove(
    session: &mut Session<'_>,
    client: &Client,
    stack: &str,
    doomed: &[VolumeRecord],
    has_remains: bool,
    lock: &Lock,
) -> Result<(), Error> {
    let Removal {
        mut volumes,
        payloads,
        failures,
        mut history,
    } = match skep_stack::remove(client, stack, lock).await {
        // An earlier command has left only the volumes or the variables.
        Err(skep_stack::Error::Refused(_))
            if has_remains && state::all_services(client, Some(stack)).await?.is_empty() =>
        {
            Removal::default()
        }
        removed => removed?,
    };
    let mut many = Many::default();
    failures
        .into_iter()
        .for_each(|error| many.failed(error.into()));
    let nodes = state::nodes(client).await?;
    for copy in doomed {
        let request = &RemoveLocalVolumeRequest {
            name: copy.name.clone(),
            node_id: copy.node_id.clone(),
            // A node that has left can never delete its copy.
            force: nodes.iter().all(|node| node.id != copy.node_id),
        };
        match retry::write(|| async move {
            client
                .local_volumes()
                .remove_local_volume(request.clone())
                .await
        })
        .await
        {
            Ok(()) => drop(volumes.remove(&copy.name)),
            Err(error) => {
                many.failed(error.into());
                // The revisions stay for the next attempt.
                history.clear();
            }
        }
    }
    for revision in &history {
        skep_stack::history::remove(client, stack, revision).await?;
    }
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
