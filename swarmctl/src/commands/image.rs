//! `swarmctl image`: the images that the cluster stores itself.

pub(super) mod builder;
mod level;
mod ls;
pub(super) mod prepared;
mod prune;
pub(super) mod push;
pub(super) mod transfer;

use clap::{Args, Subcommand};
use skep_model::cluster_image;
use skep_proto::skep::RemoveImageRequest;

use crate::{Error, commands::Session};

/// The commands for images.
#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// Store an image in the cluster, so that services need no registry for it
    Push(push::Push),
    /// List the images that the cluster stores
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Remove the images that no service and no revision needs
    Prune(prune::Prune),
    /// Remove images from the cluster
    #[command(visible_alias = "remove")]
    Rm(Rm),
}

/// Removes names of images. An image goes with its last name, once no task and no history needs it.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Names, as `image ls` shows them
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Remove the images of this stack [default for a deployer: its only stack]
    #[arg(long, value_name = "STACK")]
    stack: Option<String>,
}

impl ImageCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        match self {
            Self::Push(command) => command.run(session).await,
            Self::Ls(command) => command.run(session).await,
            Self::Prune(command) => command.run(session).await,
            Self::Rm(command) => command.run(session).await,
        }
    }
}

impl Rm {
    async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        for name in self.names {
            // A name that had a registry with a port is listed in another spelling.
            let name = cluster_image::name(&name).ok_or_else(|| not_a_name(&name))?;
            let name = self
                .stack
                .as_ref()
                .map_or(name.clone(), |stack| cluster_image::in_stack(stack, &name));
            let request = RemoveImageRequest { name: name.clone() };
            let removed = client
                .images()
                .remove_image(request)
                .await
                .map_err(refused)?;
            writeln!(session.io.out, "{name}")?;
            let user = removed.into_inner().kept_for;
            if !user.is_empty() {
                session.print_line(&format!("Its content stays for {user}."))?;
            }
        }
        Ok(())
    }
}

fn not_a_name(text: &str) -> Error {
    Error::Usage(format!(
        "{text:?} is not the name of an image; use NAME[:TAG] in lower case"
    ))
}

fn refused(status: tonic::Status) -> Error {
    match status.code() {
        tonic::Code::Unimplemented => Error::Image(
            "the leader is a Docker engine or has an older swarmd, so the cluster stores no images; use a registry".to_owned(),
        ),
        _ => status.into(),
    }
}
