//! `swarmctl image prune`.

use clap::Args;
use skep_client::resources;
use skep_model::{cluster_image, rights::Level};
use skep_proto::skep::{ClusterImage, RemoveImageRequest, StackRevision};
use skep_proto_internal::image_cache::{
    RemoveUnusedImagesRequest, image_caches_client::ImageCachesClient,
};
use skep_stack::{image_names, state};
use tonic::Code;

use super::refused;
use crate::{Error, commands::Session, output::one_line};

/// Removes the images that no service and no revision needs. For an admin of the cluster, the nodes also remove those that
/// Skep has pulled or loaded.
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Only list the names that would go
    #[arg(long)]
    dry_run: bool,
}

impl Prune {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let images = resources::list::<ClusterImage>(&client).await?;
        let (services, revisions) = (
            state::all_services(&client, None).await?,
            resources::list::<StackRevision>(&client).await?,
        );
        let mut names = image_names::unused(
            images.iter().map(|(_, image)| image),
            &services,
            revisions.iter().map(|(_, revision)| revision),
        );
        names.retain(|name| match cluster_image::owner(name) {
            Some((stack, _)) => session.require(Level::Deployer, Some(stack)).is_ok(),
            None => session.require(Level::Admin, None).is_ok(),
        });
        names
            .iter()
            .try_for_each(|name| writeln!(session.io.out, "{}", one_line(name)))?;
        if self.dry_run {
            return Ok(());
        }
        if !names.is_empty() && !self.yes {
            session
                .io
                .confirm("Remove these images from the cluster?")?;
        }
        for name in names {
            client
                .images()
                .remove_image(RemoveImageRequest { name })
                .await
                .map_err(refused)?;
        }
        if session.require(Level::Admin, None).is_err() {
            return Ok(());
        }
        match ImageCachesClient::new(client.channel()).remove_unused_images(RemoveUnusedImagesRequest {}).await {
            Ok(swept) => {
                session.print_warnings(&swept.get_ref().failures)?;
                session.print_line(&format!("Unused images removed from nodes: {}.", swept.get_ref().removed))
            }
            Err(status) if status.code() == Code::Unimplemented => {
                session.print_warnings(&["the nodes keep their images, because the leader is a Docker engine or has an older swarmd".to_owned()])
            }
            Err(status) => Err(status.into()),
        }
    }
}
