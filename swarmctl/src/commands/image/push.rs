//! `swarmctl image push`.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use clap::Args;
use skep_archives::{Archive, Packed, Platform};
use skep_model::{ability::Ability, cluster_image, constraint::go_architecture, node};
use skep_proto::{
    skep::{Blob, ClusterImage},
    v1::Node,
};
use skep_stack::{origins, processors::can_join};

use super::{builder::BuilderFlag, not_a_name, prepared::Prepared, transfer::push};
use crate::{Error, commands::Session};

/// Sends the layers of an image that the cluster lacks. Services that are created or deployed with its name then get it
/// from the cluster.
#[derive(Debug, Args)]
pub(crate) struct Push {
    /// Name of an image on this machine, or the path of an archive or an OCI layout, or - for the standard input
    #[arg(value_name = "NAME|ARCHIVE")]
    source: String,
    /// Name in the cluster [default: the names that the image has]
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Only this stack gets the image [default for a deployer: its only stack]
    #[arg(long, value_name = "STACK")]
    stack: Option<String>,
    #[command(flatten)]
    builder: BuilderFlag,
}

impl Push {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let pusher = Pusher::new(skep_stack::state::nodes(&client).await?)?;
        let path = Path::new(if self.source == "-" {
            "/dev/stdin"
        } else {
            &self.source
        });
        // The directory of a project often has the name of its image.
        let is_layout = ["index.json", "manifest.json"]
            .iter()
            .any(|it| path.join(it).exists());
        let is_archive = is_layout
            || (path.exists() && !path.is_dir())
            || (!self.source.contains(':')
                && [".tar", ".tar.gz", ".tgz"]
                    .iter()
                    .any(|it| self.source.ends_with(it)));
        let (archive, name) = if is_archive || cluster_image::name(&self.source).is_none() {
            let unreadable = |error| Error::Image(format!("{}: {error}", self.source));
            (Archive::open(path).map_err(unreadable)?, self.name.as_ref())
        } else {
            // Without a tag, `docker save` would export all tags.
            let parsed = skep_model::image::Reference::parse(&self.source);
            let tagged = parsed
                .map(|it| format!("{}:{}", it.name, it.version()))
                .unwrap_or_default();
            (
                self.builder.find()?.save(&tagged)?,
                self.name.as_ref().or(Some(&self.source)),
            )
        };
        for mut image in pusher.prepare(archive, &self.source, name.map(String::as_str))? {
            self.stack.iter().for_each(|stack| image.give_to(stack));
            let pushed = push(session, &client, &image, false).await?;
            origins::record(&client, &pushed, None).await?;
            session.print_warnings(pusher.left_out(&image).as_slice())?;
        }
        Ok(())
    }
}

/// Reads images for the nodes of a cluster.
pub(crate) struct Pusher {
    /// The architectures of the nodes that can run pushed images. The most frequent one is first.
    architectures: Vec<String>,
    nodes: Vec<Node>,
}

impl Pusher {
    pub(crate) fn new(nodes: Vec<Node>) -> Result<Self, Error> {
        let mut counts = BTreeMap::<String, usize>::new();
        for node in nodes.iter().filter(|it| Ability::ClusterImages.is_on(it)) {
            *counts
                .entry(cluster_image::architecture(node).to_owned())
                .or_default() += 1;
        }
        let mut architectures: Vec<_> = counts.keys().cloned().collect();
        architectures.sort_by_key(|it| std::cmp::Reverse(counts[it]));
        match architectures.is_empty() {
            true => Err(Error::Image("no node can store images; that needs a current swarmd with the executor oci or docker".to_owned())),
            false => Ok(Self { architectures, nodes }),
        }
    }

    /// Returns a warning that names the nodes for which an image has no part.
    fn left_out(&self, prepared: &Prepared) -> Option<String> {
        let processors = &prepared.image.architecture;
        let able = self
            .nodes
            .iter()
            .filter(|node| Ability::ClusterImages.is_on(node));
        let left = able.filter(|node| {
            processors
                .split(',')
                .all(|own| own != cluster_image::architecture(node))
        });
        let names = Vec::from_iter(left.map(node::name));
        (!names.is_empty()).then(|| {
            format!(
                "{} is for {processors}, so it does not run on {}",
                prepared.label,
                names.join(", ")
            )
        })
    }

    /// Reads all images of an archive, each for as many processors of the nodes as it has. Errors call the archive
    /// `source`. With `name`, it must have one image, which gets only this name. Blocks.
    fn prepare(
        &self,
        archive: Archive,
        source: &str,
        name: Option<&str>,
    ) -> Result<Vec<Prepared>, Error> {
        let (archive, mut groups, mut first_error) =
            (Arc::new(archive), BTreeMap::<_, Vec<Prepared>>::new(), None);
        for architecture in &self.architectures {
            let found = self.prepare_for(architecture, &archive, source, name);
            for part in found
                .map_err(|error| _ = first_error.get_or_insert(error))
                .unwrap_or_default()
            {
                let group = groups.entry(part.image.names.clone()).or_default();
                let is_new = group
                    .iter()
                    .all(|other| other.image.architecture != part.image.architecture);
                if group.is_empty() || is_new && can_join(&self.nodes) {
                    group.push(part);
                }
            }
        }
        match first_error.filter(|_| groups.is_empty()) {
            Some(error) => Err(error),
            None => Ok(groups.into_values().map(Prepared::join).collect()),
        }
    }

    /// As [`Self::prepare`], for one processor.
    pub(crate) fn prepare_for(
        &self,
        architecture: &str,
        archive: &Arc<Archive>,
        source: &str,
        name: Option<&str>,
    ) -> Result<Vec<Prepared>, Error> {
        let platform = Platform {
            os: "linux".to_owned(),
            architecture: architecture.to_owned(),
            variant: String::new(),
        };
        let found = archive
            .images(&platform)
            .map_err(|error| Error::Image(format!("{source}: {error}")))?;
        if name.is_some() && found.len() > 1 {
            return Err(Error::Usage(
                "the archive has several images, so they cannot have one name; leave out --as"
                    .to_owned(),
            ));
        }
        let prepare = |packed| {
            let (image, archive) = (self.describe(&packed, name)?, archive.clone());
            Ok(Prepared::new(
                image,
                Arc::new(move |position, send| {
                    send(&mut archive.read(&packed, position).map_err(io::Error::other)?)
                }),
            ))
        };
        found.into_iter().map(prepare).collect()
    }

    fn describe(&self, packed: &Packed, name: Option<&str>) -> Result<ClusterImage, Error> {
        let names: Vec<&str> = name.map_or_else(
            || packed.names.iter().map(String::as_str).collect(),
            |it| vec![it],
        );
        let Some(first) = names.first() else {
            return Err(Error::Usage(
                "the image in the archive has no name; give it one with --as".to_owned(),
            ));
        };
        let architecture = go_architecture(&packed.platform.architecture).to_owned();
        if !self.architectures.contains(&architecture) {
            return Err(Error::Image(format!(
                "{first} is for the architecture {architecture:?}, which no node has; build it with --platform \
                 linux/{}",
                self.architectures[0]
            )));
        }
        let blobs = packed
            .blobs
            .iter()
            .cloned()
            .map(|(digest, size)| Blob { digest, size });
        let names = names
            .iter()
            .map(|it| cluster_image::name(it).ok_or_else(|| not_a_name(it)));
        Ok(ClusterImage {
            blobs: blobs.collect(),
            names: names.collect::<Result<_, _>>()?,
            architecture,
            ..Default::default()
        })
    }
}
