//! Builds the images of a stack, and pushes them to the cluster.

use clap::Args;
use skep_client::Client;
use skep_compose::Build;
use skep_model::{cluster_image, image::without_digest, service::container};
use skep_proto::{Timestamp, skep::ClusterImage};
use skep_stack::State;

use crate::{
    Error,
    commands::{
        Session,
        image::{
            builder::BuilderFlag,
            push::{Prepared, Pusher, push},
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

    /// Returns the images to which a rollback has returned, under their names. Without a build, the next deploy keeps
    /// them, unless another one was pushed since.
    pub(super) fn restored(&self, state: &State) -> Vec<ClusterImage> {
        let Some(last) = state
            .history
            .iter()
            .rfind(|revision| self.no_build && revision.rollback_to != 0)
        else {
            return Vec::new();
        };
        let seconds = |time: Option<Timestamp>| time.map(|time| time.seconds);
        let restored = state.own_services().filter_map(|service| {
            let reference = &container(service.spec().task())?.image;
            let (name, id) = (
                cluster_image::name(without_digest(reference))?,
                cluster_image::parse(reference)?.digest?,
            );
            let named = state
                .images
                .iter()
                .find(|image| image.names.contains(&name))?;
            let running = state
                .images
                .iter()
                .find(|image| cluster_image::id(image) == id)?;
            (seconds(named.pushed) <= seconds(last.time)).then(|| ClusterImage {
                names: vec![name],
                ..running.clone()
            })
        });
        restored.collect()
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
            let find = |id: &str| {
                let mut images = stored
                    .iter()
                    .filter(|image| image.names.contains(&name) && !image.node_ids.is_empty());
                images.find(|image| cluster_image::id(image) == id).cloned()
            };
            if let Some(image) = find(&id) {
                built.stored.push(image);
                continue;
            }
            // Another build may have moved the name meanwhile.
            for prepared in pusher.prepare(builder.save(&id)?, &build.image, Some(&build.image))? {
                // With containerd's store, Docker reports another ID than the archive has.
                match find(cluster_image::id(&prepared.image)) {
                    Some(image) => built.stored.push(image),
                    None => built.new.push(prepared),
                }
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
    /// Pushes the new images. That moves their names, so it needs the lock of the stack. They belong to the stack if the
    /// caller `is_limited`, or if they replace such images.
    pub(super) async fn push(
        mut self,
        session: &mut Session<'_>,
        client: &Client,
        state: &State,
        is_limited: bool,
    ) -> Result<Vec<ClusterImage>, Error> {
        for mut prepared in self.new {
            let names = prepared.image.names.clone();
            if is_limited || names.iter().any(|name| state.has_own_image(name)) {
                prepared.give_to(&state.stack);
            }
            let pushed = push(session, client, &prepared).await?;
            self.stored.push(ClusterImage { names, ..pushed });
        }
        Ok(self.stored)
    }
}
