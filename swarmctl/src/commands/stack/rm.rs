//! `swarmctl stack rm`.

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, resources};
use skep_model::{cluster_image, rights::Level};
use skep_proto::{
    skep::{ClusterImage, RemoveImageRequest, RemoveLocalVolumeRequest, VolumeRecord},
    v1::ListNodesRequest,
};
use skep_stack::{KeptPayload, Lock, Removal, State, state};

use super::lock::with_lock;
use crate::{
    Error,
    commands::{Session, many::Many, project::or_this_stack},
};

/// Removes stacks with their history, and waits until their tasks have stopped.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Also delete the volumes of the stack with their data, and its own images. External volumes and directories of nodes stay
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
            let doomed = self.doomed(session, &client, stack).await?;
            let work = async |session: &mut Session<'_>, lock: &_| {
                remove(session, &client, stack, &doomed, lock).await?;
                match self.volumes {
                    true => remove_images(&client, stack).await,
                    false => Ok(()),
                }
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

/// Removes the images that only this stack can run.
async fn remove_images(client: &Client, stack: &str) -> Result<(), Error> {
    let names = resources::list::<ClusterImage>(client)
        .await?
        .into_iter()
        .flat_map(|(_, image)| image.names);
    for name in
        names.filter(|name| cluster_image::owner(name).is_some_and(|(owner, _)| owner == stack))
    {
        client
            .images()
            .remove_image(RemoveImageRequest { name })
            .await?;
    }
    Ok(())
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
        payloads,
        failures,
        mut history,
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
    let nodes = client
        .control()
        .list_nodes(ListNodesRequest::default())
        .await?
        .into_inner()
        .nodes;
    for copy in doomed {
        let request = RemoveLocalVolumeRequest {
            name: copy.name.clone(),
            node_id: copy.node_id.clone(),
            // A node that has left can never delete its copy.
            force: nodes.iter().all(|node| node.id != copy.node_id),
        };
        match client.local_volumes().remove_local_volume(request).await {
            Ok(_) => drop(volumes.remove(&copy.name)),
            Err(status) => {
                many.failed(status.into());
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
