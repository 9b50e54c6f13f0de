//! Sends the user's files that the cluster lacks.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Seek as _, Write as _},
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::Arc,
};

use prost::Message as _;
use skep_archives::digest::Measured;
use skep_client::Client;
use skep_compose::{Project, Source};
use skep_model::{cluster_image, upload};
use skep_proto::skep::{Blob, ClusterImage, UploadManifest};
use skep_stack::{Plan, State, planner::Planned, rules::Scanned};

use super::scan::{self, Checkout, Listing};
use crate::{
    Error,
    commands::{
        Session,
        image::{prepared::Prepared, transfer::push},
    },
};

/// The sources of a stack, with their content.
#[derive(Default)]
pub(super) struct Uploads {
    sources: Vec<Source>,
    listings: Vec<Listing>,
    pub scanned: Vec<Scanned>,
}

impl Uploads {
    /// Reads the sources, unless it has read the same ones. `requested` has the paths of `--upload`.
    pub fn read(
        &mut self,
        project: &Project,
        sources: &[Source],
        requested: &[PathBuf],
    ) -> Result<(), Error> {
        let refuse = |why: String| Error::from(skep_stack::Error::mistakes(vec![why]));
        let mut paths = Vec::new();
        for path in requested {
            let is_meant = |source: &&Source| {
                source.volume.is_some()
                    && source
                        .path
                        .canonicalize()
                        .ok()
                        .is_some_and(|real| path.canonicalize().is_ok_and(|own| own == real))
            };
            let found = sources
                .iter()
                .find(is_meant)
                .map(|source| source.path.clone());
            paths.push(found.ok_or_else(|| {
                refuse(format!(
                    "--upload {}: it does not exist, or no service can write to it",
                    path.display()
                ))
            })?);
        }
        if self.sources == sources {
            return Ok(());
        }
        let checkout = Checkout {
            user: std::fs::metadata(&project.directory)?.uid(),
            umask: project.umask,
        };
        self.listings = scan::list(sources, &paths, checkout).map_err(refuse)?;
        let scanned = self.listings.iter().zip(sources).map(|(listing, source)| {
            listing
                .scan(&project.name)
                .map_err(|error| refuse(format!("{} cannot be read: {error}", source.name)))
        });
        self.scanned = scanned.collect::<Result<_, _>>()?;
        self.sources = sources.to_vec();
        Ok(())
    }

    /// Returns the positions of the sources that a plan needs and no node has.
    pub fn missing(&self, state: &State, plan: &Plan) -> Vec<usize> {
        let mut needed = BTreeSet::from_iter(
            plan.steps
                .iter()
                .flat_map(|step| cluster_image::needed(step.spec.task())),
        );
        for image in state
            .images
            .iter()
            .filter(|image| !image.node_ids.is_empty())
        {
            needed.remove(cluster_image::id(image));
        }
        let is_missing = |position: &usize| {
            !self.scanned[*position].id.is_empty() && needed.remove(&self.scanned[*position].id)
        };
        (0..self.scanned.len()).filter(is_missing).collect()
    }

    pub fn name(&self, position: usize) -> &str {
        &self.sources[position].name
    }

    pub async fn push(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        Planned { state, plan, .. }: &Planned,
        position: usize,
        is_quiet: bool,
    ) -> Result<(), Error> {
        let (name, scanned) = (self.name(position), &self.scanned[position]);
        let writer = plan
            .steps
            .iter()
            .find_map(|step| upload::writer(step.spec.task(), &scanned.id));
        let pack = || {
            let mut manifest = tempfile::tempfile()?;
            manifest.write_all(
                &UploadManifest {
                    stack: state.stack.clone(),
                    files: scanned.files.clone(),
                }
                .encode_to_vec(),
            )?;
            let files = [manifest, self.listings[position].pack(scanned, writer)?];
            Ok((
                files.iter().map(describe).collect::<io::Result<_>>()?,
                files,
            ))
        };
        let (blobs, files) = pack()
            .map_err(|error: io::Error| Error::Stack(format!("cannot upload {name}: {error}")))?;
        let prepared = Prepared {
            image: ClusterImage {
                blobs,
                architecture: upload::ARCHITECTURE.to_owned(),
                ..Default::default()
            },
            label: name.to_owned(),
            read: Arc::new(move |position, send| {
                let mut file = &files[position];
                file.rewind()?;
                send(&mut file)
            }),
        };
        push(session, client, &prepared, is_quiet).await.map(drop)
    }
}

fn describe(mut file: &File) -> io::Result<Blob> {
    file.rewind()?;
    Ok(Blob {
        digest: Measured::new(file, u64::MAX).finish()?.to_string(),
        size: file.metadata()?.len(),
    })
}
