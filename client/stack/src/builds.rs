//! Decides which images a deploy builds. This module does no I/O.

use skep_compose::Build;
use skep_model::{cluster_image, image::without_digest, service::container};
use skep_proto::{Timestamp, skep::ClusterImage};

use crate::{
    Error, State,
    processors::{Need, Target},
};

/// The images that a deploy builds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BuildPolicy {
    /// Those that no service gets from a registry.
    #[default]
    Own,
    /// All that have a `build`.
    All,
    /// None.
    Nothing,
}

/// An image to build, with its architectures.
#[derive(Debug)]
pub struct Order {
    /// The image.
    pub build: Build,
    /// The architectures of the nodes that could run it.
    pub targets: Vec<Target>,
}

fn is_built(target: &Target) -> bool {
    matches!(target.need, Need::Required | Need::Optional)
}

impl Order {
    /// Returns the architectures for which it is built.
    pub fn built_targets(&self) -> impl Iterator<Item = &Target> {
        self.targets.iter().filter(|target| is_built(target))
    }

    /// Names the nodes for which it is not built.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let left = self.targets.iter().filter(|target| !is_built(target));
        left.map(|target| target.left_out(&self.build.image))
    }
}

impl BuildPolicy {
    /// Leaves the builds that a deploy runs. Returns warnings about others.
    ///
    /// # Errors
    /// If an image that only has a default name does not exist. A registry would have that of a stranger.
    pub(crate) fn choose(
        self,
        builds: &mut Vec<Build>,
        stored: &[ClusterImage],
    ) -> Result<Vec<String>, Error> {
        let (mut warnings, mut chosen) = (Vec::new(), Vec::new());
        for build in builds.drain(..) {
            let image = &build.image;
            if self == Self::Nothing {
                let name = cluster_image::name(image).unwrap_or_default();
                if !build.is_named && !stored.iter().any(|image| image.names.contains(&name)) {
                    return Err(Error::Refused(format!(
                        "the cluster has no image {image}; push it, or deploy without --no-build"
                    )));
                }
            } else if build.is_pulled && self != Self::All {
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
    pub(crate) fn restored(self, state: &State) -> Vec<ClusterImage> {
        let last = state
            .history
            .iter()
            .rfind(|revision| revision.rollback_to != 0);
        let (Self::Nothing, Some(last)) = (self, last) else {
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
}
