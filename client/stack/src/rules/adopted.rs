//! Finds the volume or directory in which a stack gets each mount of the Compose project that it adopts.

use std::path::{Path, PathBuf};

use skep_compose::{Source, Stack};
use skep_model::{
    compose::service_name,
    service::{container, is_global},
    team::is_volume_of,
    template,
    upload::{Mode, Upload},
    volume::{self, directory},
};
use skep_proto::v1::{Mount, ServiceSpec, Task, mount::Type};
use skep_proto_internal::adoption::{
    ComposeContainer, ComposeMount, ComposeProject, DataTransfer, compose_mount::Kind,
};

use super::{
    answers::Findings,
    wanted::{Extras, Home, Wishes, first_task, ruled},
};
use crate::State;

/// A mount of a container, with the one that its service has at the same target.
pub(crate) struct Pair<'a> {
    pub container: &'a ComposeContainer,
    pub old: &'a ComposeMount,
    pub spec: &'a ServiceSpec,
    pub new: Option<&'a Mount>,
}

fn spec_of<'a>(
    name: &str,
    stack: &'a Stack,
    container: &ComposeContainer,
) -> Option<&'a ServiceSpec> {
    let name = service_name(name, &container.service);
    ruled(stack).find(|spec| spec.annotations().name == name)
}

/// Returns the mounts of all containers that the stack with this name has a service for.
pub(crate) fn pairs<'a>(
    name: &str,
    stack: &'a Stack,
    project: &'a ComposeProject,
) -> Vec<Pair<'a>> {
    let mut pairs = Vec::new();
    for own in &project.containers {
        let Some(spec) = spec_of(name, stack, own) else {
            continue;
        };
        for old in &own.mounts {
            let mut mounts = container(spec.task())
                .into_iter()
                .flat_map(|container| &container.mounts);
            let new = mounts.find(|mount| Path::new(&mount.target) == Path::new(&old.target));
            pairs.push(Pair {
                container: own,
                old,
                spec,
                new,
            });
        }
    }
    pairs
}

impl Pair<'_> {
    /// Returns the path on the node that corresponds to the whole new volume. `None` if the mounts do not fit.
    pub fn root(&self, source: Option<&Source>) -> Option<PathBuf> {
        let path = Path::new(&self.old.source);
        let options = self.new?.volume_options.as_ref();
        let subpath = Path::new(options.map_or("", |options| &options.subpath));
        match self.old.kind() {
            Kind::Bind if !path.ends_with(subpath) => None,
            Kind::Bind if source.is_none_or(|source| !source.is_file) => path
                .ancestors()
                .nth(subpath.iter().count())
                .map(Path::to_owned),
            _ => Some(path.to_owned()),
        }
    }

    fn volume(&self, mount: &Mount) -> String {
        let slot = if is_global(self.spec) {
            0
        } else {
            self.container.number
        };
        let task = Task {
            slot,
            ..first_task(self.spec)
        };
        template::expand_value(&mount.source, &task, &Default::default()).unwrap_or_default()
    }

    fn refusal(&self) -> String {
        let ComposeMount {
            name,
            source,
            target,
            ..
        } = self.old;
        format!(
            "the container {} has {} at {target}, and {} would not get that data; give the service the same mount",
            self.container.name,
            if name.is_empty() { source } else { name },
            self.spec.annotations().name
        )
    }
}

pub(super) fn complete(
    state: &State,
    stack: &Stack,
    project: &ComposeProject,
    extras: &mut Extras,
) {
    for container in project
        .containers
        .iter()
        .filter(|own| spec_of(&state.stack, stack, own).is_none())
    {
        let text = format!(
            "the file has no active service {} for the container {}",
            container.service, container.name
        );
        match container.is_running {
            true => extras.errors.push(format!(
                "{text}; add the same -f and --profile as on the server, or stop that container"
            )),
            false => extras
                .warnings
                .push(format!("{text}, so its data is not taken over")),
        }
    }
    for pair in pairs(&state.stack, stack, project) {
        if take(state, stack, project, &pair, extras).is_none() {
            extras.errors.push(pair.refusal());
        }
    }
    check_overlaps(extras);
    for name in &extras.adopted {
        if let Some(other) = state.home(name).filter(|id| *id != project.node_id) {
            extras.errors.push(format!(
                "the cluster has {name} on {}, and Compose has it on {}; if you do not need the former, delete it with `swarmctl volume rm {name}`",
                state.node_name(other), state.node_name(&project.node_id)
            ));
        }
    }
}

/// Stops a first deploy that would get a project's named volume without the data of its relative paths.
/// `docker compose down` leaves both, and no container by which the project could be found.
pub(super) fn check_leftovers(
    state: &State,
    stack: &Stack,
    wishes: &Wishes,
    findings: &Findings,
    extras: &mut Extras,
) {
    let is_new = |name: &str| state.copies(name).next().is_none();
    let left = findings.account.volumes.iter().find(|copy| {
        let has_files = copy.stored.as_ref().is_some_and(|stored| !stored.empty);
        has_files && is_volume_of(&copy.name, &state.stack) && is_new(&copy.name)
    });
    let Some(left) = left.filter(|_| !state.has_stack() && !wishes.no_adopt) else {
        return;
    };
    for (source, scanned) in stack.sources.iter().zip(&wishes.sources) {
        if !source.volume.as_deref().is_some_and(is_new) {
            continue;
        }
        let text = format!(
            "{} has files in {}, so it may also have data in {} that the stack does not get; to take both over, run `docker compose create` \
             there, and then `swarmctl deploy --adopt`",
            state.node_name(&left.node_id),
            left.name,
            source.name
        );
        match scanned.has_content && (scanned.is_requested || !scanned.has_database) {
            true => extras.warnings.push(text),
            false => extras
                .errors
                .push(format!("{text}. To start it empty, add --no-adopt")),
        }
    }
}

/// Returns `None` if the service would lose the data of the mount.
fn take(
    state: &State,
    stack: &Stack,
    project: &ComposeProject,
    pair: &Pair<'_>,
    extras: &mut Extras,
) -> Option<()> {
    let old = pair.old;
    let is_data = old.is_writable && !old.source.ends_with(".sock");
    let Some(new) = pair
        .new
        .filter(|new| Upload::of(new).is_none_or(|upload| upload.mode != Mode::Copy))
    else {
        // The volumes of an image are known only after its build. A comparison checks a read-only copy.
        let image = container(pair.spec.task())?.image.as_str();
        let is_unbuilt =
            old.kind() == Kind::Volume && stack.builds.iter().any(|build| build.image == image);
        return (!is_data || is_unbuilt || pair.new.is_some()).then_some(());
    };
    if let Some(path) = directory::of(new) {
        let is_same = if old.kind() == Kind::Bind {
            Path::new(path) == Path::new(&old.source)
        } else {
            old.name == new.source
        };
        extras
            .adopted
            .extend(directory::name(path).filter(|_| is_data));
        return (is_same || !is_data).then_some(());
    }
    let is_local = volume::local(pair.spec.task()).any(|(mount, _)| mount == new);
    if new.r#type() != Type::Volume || old.kind() == Kind::External || !is_local {
        return (!is_data || old.kind() == Kind::External && old.name == new.source).then_some(());
    }
    let volume = pair.volume(new);
    let source = stack
        .sources
        .iter()
        .find(|source| source.volume.as_ref() == Some(&volume));
    let root = pair.root(source)?;
    let transfer = DataTransfer {
        is_file: source.is_some_and(|source| source.is_file),
        keeps_source: Path::new(&project.directory).starts_with(&root),
        source: root.to_string_lossy().into_owned(),
        volume: volume.clone(),
        ..Default::default()
    };
    if !extras.transfers.contains(&transfer) {
        extras.transfers.push(transfer);
    }
    if state.copies(&volume).next().is_none() {
        extras.homes.insert(Home {
            name: volume.clone(),
            node_id: project.node_id.clone(),
        });
    }
    extras.adopted.insert(volume);
    Some(())
}

/// Refuses data that would go to two places, and a volume that would get two sources.
fn check_overlaps(extras: &mut Extras) {
    for (position, one) in extras.transfers.iter().enumerate() {
        let overlaps = |other: &str| {
            Path::new(&one.source).starts_with(other) || Path::new(other).starts_with(&one.source)
        };
        for other in extras.transfers[..position]
            .iter()
            .filter(|other| other.volume == one.volume || overlaps(&other.source))
        {
            extras.errors.push(format!(
                "{} would become {}, and {} would become {}; use the same mounts as on the server",
                other.source, other.volume, one.source, one.volume
            ));
        }
        let directories = extras
            .adopted
            .iter()
            .filter(|name| directory::is_directory(name));
        for inner in directories.filter(|name| Path::new(name).starts_with(&one.source)) {
            extras.errors.push(format!(
                "{} would become a volume, and a service also mounts {inner} by its absolute path; write both paths in the same way",
                one.source
            ));
        }
    }
}
