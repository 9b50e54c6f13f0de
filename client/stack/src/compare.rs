//! Compares the spec from a file with the stored one. Clients and managers write the same settings in different ways,
//! and none of these differences may replace a task.

use std::fmt::Debug;

use skep_model::{
    forms,
    image::Reference,
    labels::{IGNORE_QUORUM, IMAGE_FACTS},
    service::container,
    stack::IMAGE,
    upload::Upload,
};
use skep_proto::v1::{
    ContainerSpec, Mount, ServiceSpec, secret_reference::Target, task_spec::Runtime,
};

use crate::{state::State, versions};

/// Returns a stored spec with names instead of IDs, as a file has it.
pub(crate) fn by_name(state: &State, stored: &ServiceSpec) -> ServiceSpec {
    let mut spec = stored.clone();
    // It belongs to one update, and so to no revision.
    spec.annotations_mut().labels.remove(IGNORE_QUORUM.name);
    for attachment in &mut spec.task_mut().networks {
        if let Some(network) = state.networks.iter().find(|it| it.id == attachment.target) {
            attachment
                .target
                .clone_from(&network.spec().annotations().name);
        }
    }
    for (_, id, _) in versions::references_mut(&mut spec) {
        id.clear();
    }
    spec
}

/// The opposite of [`by_name`]. All objects must exist.
pub(crate) fn by_id(state: &State, mut spec: ServiceSpec) -> ServiceSpec {
    for attachment in &mut spec.task_mut().networks {
        if let Some(network) = state.network(&attachment.target) {
            attachment.target.clone_from(&network.id);
        }
    }
    for (kind, id, name) in versions::references_mut(&mut spec) {
        if let Some(stored) = state.payload(kind, name) {
            stored.id.clone_into(id);
        }
    }
    spec
}

/// Returns the spec for an update, and the names of the settings that it changes. It keeps what a file cannot say: the
/// login of the registry, and the digest that `docker stack deploy` has found for an unchanged image.
pub(crate) fn update(
    wanted: &ServiceSpec,
    stored: &ServiceSpec,
) -> (ServiceSpec, Vec<&'static str>) {
    let mut spec = wanted.clone();
    let (task, old_task) = (spec.task_mut(), stored.task());
    task.force_update = old_task.force_update;
    task.resource_references
        .clone_from(&old_task.resource_references);
    if let (Some(Runtime::Container(new)), Some(old)) = (&mut task.runtime, container(old_task)) {
        new.pull_options = new.pull_options.take().or_else(|| old.pull_options.clone());
        if keeps_image(wanted, stored) {
            new.image.clone_from(&old.image);
            let placement = task.placement.get_or_insert_default();
            // `docker stack deploy` stores the platforms of the image together with its digest.
            if let Some(old) = old_task
                .placement
                .as_ref()
                .filter(|_| placement.platforms.is_empty() && old.image.contains('@'))
            {
                placement.platforms.clone_from(&old.platforms);
            }
        }
    }
    let (new, old) = (canonical(&spec), canonical(stored));
    // An engine that leads compares specs exactly.
    if new.task == old.task {
        spec.task.clone_from(&stored.task);
    }
    if new.endpoint == old.endpoint {
        spec.endpoint.clone_from(&stored.endpoint);
    }
    (spec, differences(&new, &old))
}

/// Whether an update leaves the stored reference of the image as it is.
pub(crate) fn keeps_image(wanted: &ServiceSpec, stored: &ServiceSpec) -> bool {
    let containers = container(stored.task()).zip(container(wanted.task()));
    wanted.annotations().labels.get(IMAGE) == stored.annotations().labels.get(IMAGE)
        && containers.is_some_and(|(old, new)| is_pinned_form(&old.image, &new.image))
}

/// Whether `stored` is `wanted`, perhaps with a digest or in another spelling.
fn is_pinned_form(stored: &str, wanted: &str) -> bool {
    let parts = |it: &Reference<'_>| {
        (
            it.registry().to_owned(),
            it.repository(),
            it.tag.unwrap_or("latest").to_owned(),
        )
    };
    let both = Reference::parse(stored).zip(Reference::parse(wanted));
    both.is_some_and(|(stored, wanted)| {
        parts(&stored) == parts(&wanted) && wanted.digest.is_none_or(|it| stored.digest == Some(it))
    })
}

/// Returns the names of the settings in which two revisions of a service differ.
pub(crate) fn settings(new: &ServiceSpec, old: &ServiceSpec) -> Vec<&'static str> {
    differences(&canonical(new), &canonical(old))
}

fn canonical(spec: &ServiceSpec) -> ServiceSpec {
    fn sort<T: Debug>(items: &mut [T]) {
        items.sort_by_cached_key(|it| format!("{it:?}"));
    }
    let mut spec = spec.clone();
    forms::fill(&mut spec);
    let mut task = forms::canonical(spec.task());
    task.networks.iter_mut().for_each(|it| it.aliases.sort());
    sort(&mut task.networks);
    if let Some(Runtime::Container(container)) = &mut task.runtime {
        for Target::File(file) in container.secrets.iter_mut().flat_map(|it| &mut it.target) {
            file.name = file
                .name
                .strip_prefix("/run/secrets/")
                .unwrap_or(&file.name)
                .to_owned();
        }
        for mount in &mut container.mounts {
            // `docker stack deploy` keeps the slash of `/data/`.
            mount
                .target
                .truncate(mount.target.trim_end_matches('/').len());
        }
        sort(&mut container.mounts);
        sort(&mut container.secrets);
        sort(&mut container.configs);
        container.env.sort();
        container.hosts.sort();
    }
    spec.task = Some(task);
    sort(&mut spec.endpoint.get_or_insert_default().ports);
    for rollout in spec.update.iter_mut().chain(&mut spec.rollback) {
        rollout.delay.get_or_insert_default();
    }
    spec
}

fn without_uploads(container: &ContainerSpec) -> Vec<Mount> {
    let mut mounts = container.mounts.clone();
    for mount in &mut mounts {
        if let Some(upload) = Upload::of(mount) {
            Upload {
                id: String::new(),
                ..upload
            }
            .set(mount);
        }
    }
    mounts
}

fn differences(new: &ServiceSpec, old: &ServiceSpec) -> Vec<&'static str> {
    let labels = |spec: &ServiceSpec| {
        let mut labels = spec.annotations().labels.clone();
        labels.retain(|label, _| ![IMAGE, IMAGE_FACTS.name].contains(&label.as_str()));
        labels
    };
    let (task, old_task) = (new.task(), old.task());
    let none = ContainerSpec::default();
    let (it, was) = (
        container(task).unwrap_or(&none),
        container(old_task).unwrap_or(&none),
    );
    let known = [
        ("image", it.image != was.image),
        (
            "command",
            (&it.command, &it.args) != (&was.command, &was.args),
        ),
        ("environment", it.env != was.env),
        ("secrets", it.secrets != was.secrets),
        ("configs", it.configs != was.configs),
        ("volumes", without_uploads(it) != without_uploads(was)),
        (
            "files",
            it.mounts != was.mounts && without_uploads(it) == without_uploads(was),
        ),
        ("healthcheck", it.healthcheck != was.healthcheck),
        (
            "labels",
            it.labels != was.labels || labels(new) != labels(old),
        ),
        ("registry login", it.pull_options != was.pull_options),
        ("networks", task.networks != old_task.networks),
        ("ports", new.endpoint != old.endpoint),
        ("replicas", new.mode != old.mode),
        ("resources", task.resources != old_task.resources),
        ("placement", task.placement != old_task.placement),
        ("restart policy", task.restart != old_task.restart),
        (
            "update policy",
            (new.update, new.rollback) != (old.update, old.rollback),
        ),
    ];
    let is_new = |spec: &ServiceSpec| skep_model::compose::follows(spec.task());
    let known = known
        .into_iter()
        .chain([("rules of Compose", is_new(new) != is_new(old))]);
    let mut names: Vec<_> = known.filter(|it| it.1).map(|it| it.0).collect();
    if names.is_empty() && new != old {
        names.push("settings");
    }
    names
}
