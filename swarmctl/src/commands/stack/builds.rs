//! Builds the images of a stack, and pushes them to the cluster.

use clap::Args;
use skep_client::Client;
use skep_model::{cluster_image, image::Reference};
use skep_proto::skep::ClusterImage;
use skep_stack::{
    State,
    builds::{BuildPolicy, Order},
    image_names, origins,
    processors::{Need, Target},
};

use crate::{
    Error,
    commands::{
        Session,
        image::{
            builder::{Builder, BuilderFlag},
            prepared::Prepared,
            push::Pusher,
            transfer::push,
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
    pub(super) fn policy(&self) -> BuildPolicy {
        match (self.build, self.no_build) {
            (true, _) => BuildPolicy::All,
            (_, true) => BuildPolicy::Nothing,
            _ => BuildPolicy::Own,
        }
    }

    /// Builds all images, and changes nothing in the cluster.
    pub(super) fn run(
        &self,
        session: &mut Session<'_>,
        orders: &[Order],
        state: &State,
        quiet: bool,
    ) -> Result<Built, Error> {
        let (builder, pusher) = (self.builder.find()?, Pusher::new(state.nodes.clone())?);
        session.io.out.flush()?;
        let mut built = Built::default();
        for order in orders {
            let (image, results) = (&order.build.image, build(session, order, builder, quiet)?);
            let name = cluster_image::name(image).unwrap_or_default();
            let find = |mut ids: Vec<String>| {
                ids.sort();
                let mut images = state
                    .images
                    .iter()
                    .filter(|stored| stored.names.contains(&name) && !stored.node_ids.is_empty());
                images.find(|stored| part_ids(stored) == ids).cloned()
            };
            if let Some(stored) = find(results.iter().map(|result| result.id.clone()).collect()) {
                built.stored.push(stored);
                continue;
            }
            let mut parts = Vec::new();
            for Made { target, id } in &results {
                // Another build may have moved the name meanwhile.
                let found = pusher.prepare_for(
                    target.architecture(),
                    &builder.save(id)?.into(),
                    image,
                    Some(image),
                )?;
                parts.extend(found);
            }
            let prepared = Prepared::join(parts);
            // With containerd's store, Docker reports another ID than the archive has.
            match find(part_ids(&prepared.image)) {
                Some(stored) => built.stored.push(stored),
                None => built.new.push(prepared),
            }
        }
        Ok(built)
    }
}

/// Returns the sorted IDs that a builder has for the parts of an image.
fn part_ids(image: &ClusterImage) -> Vec<String> {
    let mut ids = Vec::from_iter(
        cluster_image::parts(image)
            .iter()
            .map(|part| cluster_image::id(part).to_owned()),
    );
    ids.sort();
    ids
}

/// The result of the build for one processor.
struct Made<'a> {
    target: &'a Target,
    id: String,
}

/// Builds an image. An optional processor may fail if another one succeeds.
fn build<'a>(
    session: &mut Session<'_>,
    order: &'a Order,
    builder: Builder,
    quiet: bool,
) -> Result<Vec<Made<'a>>, Error> {
    let (mut made, mut failed) = (Vec::new(), Vec::new());
    let targets = Vec::from_iter(order.built_targets());
    for &target in &targets {
        let mut build = order.build.clone();
        // The next build takes the name, and containerd's store forgets an image without one.
        if let Some(image) = Reference::parse(&order.build.image).filter(|_| targets.len() > 1) {
            build.flags.push(format!(
                "--tag={}:skep-{}",
                image.name,
                target.architecture()
            ));
        }
        let built = builder
            .build(&build, &target.platform, quiet)
            .and_then(|id| {
                // With a base image that lacks the platform, builders only warn.
                let found = (targets.len() > 1)
                    .then(|| builder.architecture(&id))
                    .flatten();
                match found.filter(|found| found != target.architecture()) {
                    Some(other) => Err(Error::Image(format!(
                        "the base image of {} is only for {other}",
                        order.build.image
                    ))),
                    None => Ok(id),
                }
            });
        match built {
            Ok(id) => made.push(Made { target, id }),
            Err(_) if target.need == Need::Optional && failed.len() + 1 < targets.len() => {
                failed.push(target.left_out(&order.build.image));
            }
            Err(error) if targets.len() > 1 && target.need == Need::Required => {
                return Err(Error::Image(format!(
                    "{error}. The service needs {} for {}; a builder needs QEMU for other architectures, and \
                         `platform` in the file chooses one",
                    target.platform,
                    target.nodes.join(", ")
                )));
            }
            Err(error) => return Err(error),
        }
    }
    session.print_warnings(&failed)?;
    Ok(made)
}

/// The images of a deploy.
#[derive(Default)]
pub(super) struct Built {
    pub stored: Vec<ClusterImage>,
    pub new: Vec<Prepared>,
}

impl Built {
    /// Pushes the new images. That moves their names, so it needs the lock of the stack. They belong to the stack if the
    /// caller `is_limited`, if they replace such images, or if other stacks use their names for other images.
    pub(super) async fn push(
        mut self,
        session: &mut Session<'_>,
        client: &Client,
        state: &State,
        orders: &[Order],
        is_limited: bool,
        is_quiet: bool,
    ) -> Result<Vec<ClusterImage>, Error> {
        for mut prepared in self.new {
            let names = prepared.image.names.clone();
            let is_contested = |order: &&Order| {
                cluster_image::name(&order.build.image).is_some_and(|name| names.contains(&name))
                    && image_names::is_contested(state, &order.build)
            };
            if is_limited || names.iter().any(|name| state.has_own_image(name)) {
                prepared.give_to(&state.stack);
            } else if let Some(Order { build, .. }) = orders.iter().find(is_contested) {
                session.print_line(&format!(
                    "Only {} gets this build of {}, because other services use that name.",
                    state.stack, build.image
                ))?;
                prepared.give_to(&state.stack);
            }
            let pushed = push(session, client, &prepared, is_quiet).await?;
            origins::record(client, &pushed, Some(&state.stack)).await?;
            self.stored.push(ClusterImage { names, ..pushed });
        }
        Ok(self.stored)
    }
}
