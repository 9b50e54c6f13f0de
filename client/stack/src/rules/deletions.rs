//! Finds the uploaded files that a deploy would take away from services.

use std::{collections::BTreeSet, path::Path};

use skep_compose::Stack;
use skep_model::{
    cluster_image,
    service::container,
    upload::{self, Mode, Upload},
};
use skep_proto::v1::{ContainerSpec, Mount, config_reference, secret_reference};

use super::{
    answers::Findings,
    wanted::{Deleted, Deletion, Scanned, Wishes, ruled},
};
use crate::State;

/// The size of a tar archive with a directory and one empty file, in bytes.
const EMPTY_ARCHIVE: u64 = 4 * 512;

/// Returns the deletions. The uploads of the mounts must still have the positions of their sources as IDs.
pub(super) fn find(
    state: &State,
    stack: &Stack,
    wishes: &Wishes,
    findings: &Findings,
) -> Vec<Deletion> {
    let mut deletions = Vec::new();
    for spec in ruled(stack).filter(|spec| wishes.includes(&spec.annotations().name)) {
        let stored = state
            .service(&spec.annotations().name)
            .and_then(|service| container(service.spec().task()));
        for (mount, upload) in upload::of_task(spec.task()) {
            let position = upload.id.parse::<usize>().ok();
            let Some((source, scanned)) = position.and_then(|position| {
                stack
                    .sources
                    .get(position)
                    .zip(wishes.sources.get(position))
            }) else {
                continue;
            };
            let deleted = match findings.uploads.get(&mount.source) {
                Some(Ok(changes)) => missing(&changes.changed, scanned),
                Some(Err(_)) => Some(Deleted::Unknown),
                None => stored
                    .filter(|stored| is_emptied(state, stored, mount, scanned))
                    .map(|_| Deleted::All),
            };
            let deletion = deleted.map(|deleted| Deletion {
                source: source.clone(),
                deleted,
            });
            deletions.extend(deletion.filter(|deletion| !deletions.contains(deletion)));
        }
    }
    deletions
}

/// Returns the changed paths that the new upload lacks, without the directories above them.
fn missing(changed: &[String], scanned: &Scanned) -> Option<Deleted> {
    let paths = changed
        .iter()
        .filter(|path| !scanned.files.contains_key(*path))
        .map(Path::new);
    let parents = BTreeSet::from_iter(paths.clone().filter_map(Path::parent));
    let files = Vec::from_iter(
        paths
            .filter(|path| !parents.contains(path))
            .map(Path::to_owned),
    );
    (!files.is_empty()).then_some(Deleted::Files(files))
}

/// Whether a directory without content takes the place of a file or of a read-only copy.
fn is_emptied(state: &State, stored: &ContainerSpec, mount: &Mount, scanned: &Scanned) -> bool {
    let is_directory = |mount: &Mount| {
        mount
            .volume_options
            .as_ref()
            .is_none_or(|options| options.subpath.is_empty())
    };
    if scanned.has_content || !is_directory(mount) {
        return false;
    }
    let has_content = |id: &str| {
        let image = state
            .images
            .iter()
            .find(|image| cluster_image::id(image) == id);
        image
            .and_then(|image| image.blobs.last())
            .is_some_and(|archive| archive.size > EMPTY_ARCHIVE)
    };
    if let Some(old) = stored.mounts.iter().find(|old| old.target == mount.target) {
        return Upload::of(old).is_some_and(|upload| {
            !is_directory(old)
                || upload.mode == Mode::Copy && upload.id != scanned.id && has_content(&upload.id)
        });
    }
    let secrets = stored
        .secrets
        .iter()
        .flat_map(|secret| &secret.target)
        .map(|secret_reference::Target::File(file)| file);
    let configs = stored
        .configs
        .iter()
        .filter_map(|config| match &config.target {
            Some(config_reference::Target::File(file)) => Some(file),
            _ => None,
        });
    secrets
        .chain(configs)
        .any(|file| Path::new(&file.name).starts_with(&mount.target))
}
