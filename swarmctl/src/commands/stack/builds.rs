//! Builds the images of a stack, and pushes them to the cluster.

use clap::Args;
use skep_client::Client;
use skep_compose::Build;
use skep_model::cluster_image;
use skep_proto::skep::ClusterImage;

use crate::{
    Error,
    commands::{
        Session,
        image::{
            builder::BuilderFlag,
            push::{Prepared, Pusher},
        },
    },
};

#[derive(Debug, Args)]
pub(super) struct BuildFlags {
    /// Also build the images that services have got from a registry so far
    #[arg(long)]
    build: bool,
    /// Build nothing: use the images that the cluster or a registry has
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    #[command(flatten)]
    builder: BuilderFlag,
}

impl BuildFlags {
    /// Leaves the builds that a deploy runs. Returns warnings about others.
    ///
    /// # Errors
    /// If an image that only has a default name does not exist. A registry would have that of a stranger.
    pub(super) fn choose(
        &self,
        builds: &mut Vec<Build>,
        stored: &[ClusterImage],
    ) -> Result<Vec<String>, Error> {
        let (mut warnings, mut chosen) = (Vec::new(), Vec::new());
        for build in builds.drain(..) {
            let image = &build.image;
            if self.no_build {
                let name = cluster_image::name(image).unwrap_or_default();
                if !build.is_named && !stored.iter().any(|it| it.names.contains(&name)) {
                    return Err(Error::Stack(format!(
                        "the cluster has no image {image}; push it, or deploy without --no-build"
                    )));
                }
            } else if build.is_pulled && !self.build {
                warnings.push(format!(
                    "{image} still comes from its registry; --build builds it here"
                ));
            } else {
                chosen.push(build);
            }
        }
        *builds = chosen;
        Ok(warnings)
    }

    /// Builds all images, and changes nothing in the cluster.
    pub(super) async fn run(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        builds: &[Build],
        stored: &[ClusterImage],
        quiet: bool,
    ) -> Result<Built, Error> {
        let (builder, pusher) = (self.builder.find()?, Pusher::new(client).await?);
        session.io.out.flush()?;
        let (platform, mut built) = (pusher.platform().to_string(), Built::default());
        for build in builds {
            let id = builder.build(build, build.platform.as_ref().unwrap_or(&platform), quiet)?;
            let name = cluster_image::name(&build.image).unwrap_or_default();
            let is_same = |it: &&ClusterImage| {
                cluster_image::id(it) == id && it.names.contains(&name) && !it.node_ids.is_empty()
            };
            match stored.iter().find(is_same) {
                Some(image) => built.stored.push(image.clone()),
                // Another build may have moved the name meanwhile.
                None => built.new.extend(pusher.prepare(
                    builder.save(&id)?,
                    &build.image,
                    Some(&build.image),
                )?),
            }
        }
        Ok(built)
    }
}

/// The images of a deploy.
#[derive(Default)]
pub(super) struct Built {
    pub stored: Vec<ClusterImage>,
    pub new: Vec<Prepared>,
}

impl Built {
    /// Pushes the new images. That moves their names, so it needs the lock of the stack.
    pub(super) async fn push(
        mut self,
        session: &mut Session<'_>,
        client: &Client,
    ) -> Result<Vec<ClusterImage>, Error> {
        for image in self.new {
            self.stored
                .push(Pusher::new(client).await?.push(session, &image).await?);
        }
        Ok(self.stored)
    }
}
