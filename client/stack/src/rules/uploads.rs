//! Decides which of the user's files a volume gets.

use std::collections::BTreeMap;

use skep_compose::{Source, Stack};
use skep_model::upload::{self, Mode, Upload};
use skep_proto::skep::{CompareUploadRequest, UploadChanges, UploadManifest};

use super::{
    answers::Findings,
    wanted::{Copied, Extras, Scanned, Wishes, container_mut, ruled_mut},
};
use crate::State;

/// The number of files that an error names.
const MAX_NAMED: usize = 10;

/// Returns the uploads that the volumes of the stack have now, by their names.
fn stored(state: &State) -> BTreeMap<&str, Upload> {
    let mounts = state
        .own_services()
        .flat_map(|service| upload::of_task(service.spec().task()));
    mounts
        .map(|(mount, upload)| (&*mount.source, upload))
        .collect()
}

/// Whether a volume gets the changes of its directory.
fn follows(scanned: &Scanned, stored: Option<&Upload>) -> bool {
    scanned.has_content
        && !scanned.has_database
        && stored.is_none_or(|upload| upload.mode == Mode::Follow)
}

pub(super) fn questions(
    state: &State,
    stack: &Stack,
    wishes: &Wishes,
) -> Vec<CompareUploadRequest> {
    let stored = stored(state);
    let ask = |(source, scanned): (&Source, &Scanned)| {
        let volume = source.volume.clone()?;
        let old = stored.get(&*volume);
        (follows(scanned, old) && old.is_none_or(|old| old.id != scanned.id)).then_some(())?;
        Some(CompareUploadRequest {
            node_id: state
                .copies(&volume)
                .max_by_key(|copy| !copy.services.is_empty())?
                .node_id
                .clone(),
            manifest: Some(UploadManifest {
                files: scanned.files.clone(),
                ..Default::default()
            }),
            overwrite: scanned.is_requested,
            volume,
        })
    };
    stack
        .sources
        .iter()
        .zip(&wishes.sources)
        .filter_map(ask)
        .collect()
}

pub(super) fn complete(
    state: &State,
    stack: &mut Stack,
    wishes: &Wishes,
    findings: &Findings,
    extras: &mut Extras,
) {
    let stored = stored(state);
    let decide = |(source, scanned): (&Source, &Scanned)| match &source.volume {
        Some(volume) => {
            let case = Case {
                source,
                scanned,
                volume,
                stored: stored.get(&**volume),
                exists: state.copies(volume).next().is_some() || wishes.adopted.is_some(),
            };
            case.decide(findings.uploads.get(volume), extras)
        }
        None => Upload {
            id: scanned.id.clone(),
            mode: Mode::Copy,
        },
    };
    let uploads = Vec::from_iter(stack.sources.iter().zip(&wishes.sources).map(decide));
    let containers = ruled_mut(&mut stack.spec.services).filter_map(container_mut);
    for mount in containers.flat_map(|container| &mut container.mounts) {
        let position = Upload::of(mount).and_then(|upload| upload.id.parse::<usize>().ok());
        if let Some(upload) = position.and_then(|position| uploads.get(position)) {
            upload.set(mount);
        }
    }
}

/// A directory that fills a volume.
struct Case<'a> {
    source: &'a Source,
    scanned: &'a Scanned,
    volume: &'a str,
    stored: Option<&'a Upload>,
    /// Whether a node has the volume, or gets it from an adopted project.
    exists: bool,
}

impl Case<'_> {
    fn decide(
        &self,
        changes: Option<&Result<UploadChanges, String>>,
        extras: &mut Extras,
    ) -> Upload {
        let Self {
            source,
            scanned,
            volume,
            ..
        } = self;
        let (name, tell) = (&source.name, |text: String| {
            source.place.problem(text).to_string()
        });
        let once = |id: &str| Upload {
            id: id.to_owned(),
            mode: Mode::Once,
        };
        let is_data =
            changes.is_some_and(|changes| changes.as_ref().is_ok_and(|changes| changes.is_data));
        if follows(scanned, self.stored) && !is_data {
            self.report(changes, extras);
            return Upload {
                id: scanned.id.clone(),
                mode: Mode::Follow,
            };
        }
        let is_repeated = self.stored.is_some_and(|stored| stored.id == scanned.id);
        if scanned.is_requested && self.exists && !is_repeated {
            extras.errors.push(tell(format!(
                "the volume {volume} has the data of its service, and gets no uploads; add files with `swarmctl cp`, or delete all its data and put {name} in its place with `tar -C {name} -c . | swarmctl volume import --yes {volume} -`"
            )));
        }
        match self.stored {
            Some(stored) if self.exists || !scanned.is_requested => {
                if stored.mode == Mode::Follow {
                    let why = if scanned.has_database {
                        "holds a database"
                    } else {
                        "is missing or empty"
                    };
                    extras.warnings.push(tell(format!(
                        "{name} {why}, so nothing is copied; {volume} keeps its files"
                    )));
                }
                if stored.mode == Mode::Once && scanned.has_content && !scanned.has_database {
                    extras.warnings.push(tell(format!(
                        "{name} is not copied, because {volume} has only the data of its service; `swarmctl cp` adds files"
                    )));
                }
                stored.clone()
            }
            _ if self.exists => once(""),
            _ if scanned.has_database && !scanned.is_requested && source.is_absolute => {
                let path = source.path.display();
                extras.errors.push(tell(format!(
                    "{name} is inside the project, and holds a database; to upload it, stop the process that uses it and add \
                     --upload {name}. To use that directory of a node, run `swarmctl volume create {path} --node NODE`"
                )));
                once("")
            }
            _ if scanned.has_database && !scanned.is_requested => {
                extras.warnings.push(tell(format!(
                    "{name} holds a database, which is not uploaded, so the service starts empty; to start with it, \
                     stop the process that uses it, and give --upload {name} to the first deploy, or later give a tar archive of it to \
                     `swarmctl volume import {volume} FILE`"
                )));
                once("")
            }
            _ => once(&scanned.id),
        }
    }

    fn report(&self, changes: Option<&Result<UploadChanges, String>>, extras: &mut Extras) {
        let (name, volume) = (&self.source.name, self.volume);
        let changes = match changes {
            Some(Ok(changes)) => changes,
            Some(Err(why)) => return extras.warnings.push(format!("cannot compare {name} with {volume}, so files that the service has changed stay as they are: {why}")),
            None => return,
        };
        let is_file =
            self.scanned.files.keys().next_back().is_some_and(|last| {
                self.scanned.files.len() == 2 && self.source.path.ends_with(last)
            });
        let shown = |path: &String| {
            if is_file {
                name.clone()
            } else {
                format!("{name}/{path}")
            }
        };
        let files = Vec::from_iter(changes.conflicts.iter().take(MAX_NAMED).map(shown)).join(", ");
        match (files.is_empty(), self.scanned.is_requested) {
            (true, _) => {}
            (false, true) => extras.warnings.push(format!("the service loses its version of {files}")),
            (false, false) => extras.errors.push(format!(
                "both you and the service have changed {files}; fetch its version with `swarmctl cp`. With --upload {name}, your version or deletion wins"
            )),
        }
        let is_directory = |path: &&String| {
            self.scanned
                .files
                .get(*path)
                .is_some_and(|file| file.content == upload::DIRECTORY)
        };
        let changed = changes.changed.iter().filter(|path| !is_directory(path));
        let (files, deleted): (Vec<_>, Vec<_>) =
            changed.partition(|path| self.scanned.files.contains_key(*path));
        extras.copied.push(Copied {
            volume: volume.to_owned(),
            files: files.into_iter().map(shown).collect(),
            deleted: deleted.into_iter().map(shown).collect(),
        });
    }
}
