//! Keeps the builds of one stack from replacing the images of others. This module does no I/O.
//!
//! An admin's build gets a name that all stacks share, and a shared name hides the same name in a registry.

use std::collections::BTreeSet;

use skep_compose::Build;
use skep_model::{
    cluster_image,
    image::without_digest,
    labels::{IMAGE_FACTS, STACK},
    service::container,
};
use skep_proto::{
    skep::{ClusterImage, StackRevision},
    v1::{Service, ServiceSpec, TaskState},
};

use crate::{Action, Error, State, Step, origins::Origin};

fn reference(spec: &ServiceSpec) -> &str {
    container(spec.task()).map_or("", |container| &container.image)
}

/// Returns the names of the images that no service and no revision needs.
pub fn unused<'a>(
    images: impl Iterator<Item = &'a ClusterImage>,
    services: &'a [Service],
    revisions: impl Iterator<Item = &'a StackRevision>,
) -> Vec<String> {
    let stored = services
        .iter()
        .flat_map(|service| service.spec.iter().chain(&service.previous_spec));
    let recorded = revisions
        .flat_map(|revision| &revision.spec().services)
        .map(|service| service.spec());
    let needed = BTreeSet::from_iter(
        stored
            .chain(recorded)
            .filter_map(|spec| cluster_image::of_task(spec.task())),
    );
    let unused = images.filter(|image| !needed.contains(cluster_image::id(image)));
    // The name may have moved to a newer image, which the next deploy of that service gets.
    let running = BTreeSet::from_iter(services.iter().filter_map(|service| name(service.spec())));
    let is_free = |name: &String| {
        !running.contains(cluster_image::owner(name).map_or(name.as_str(), |(_, short)| short))
    };
    unused
        .flat_map(|image| image.names.clone())
        .filter(is_free)
        .collect()
}

fn name(spec: &ServiceSpec) -> Option<String> {
    cluster_image::name(without_digest(reference(spec)))
}

/// Returns the name of an image without its tag. A service may move to another tag at any time.
fn repository(reference: &str) -> Option<String> {
    Some(
        cluster_image::name(without_digest(reference))?
            .rsplit_once(':')?
            .0
            .to_owned(),
    )
}

/// Returns the origin of a service's image. `None` if that comes from a registry.
fn origin(state: &State, spec: &ServiceSpec) -> Option<Origin> {
    Some(
        state
            .origins
            .get(cluster_image::of_task(spec.task())?)
            .cloned()
            .unwrap_or_default(),
    )
}

/// Whether a build must belong to its stack, because other services get an image of that name from elsewhere.
pub fn is_contested(state: &State, build: &Build) -> bool {
    let wanted = repository(&build.image);
    let users = state
        .services
        .iter()
        .filter(|service| repository(reference(service.spec())) == wanted);
    let (own, others): (Vec<_>, Vec<_>) =
        users.partition(|service| state.owns(service.spec().annotations()));
    let created = |service: &Service| {
        service
            .meta()
            .created_at
            .map(|time| (time.seconds, time.nanos))
    };
    let runs_shared =
        |service: &&Service| origin(state, service.spec()).is_some_and(|origin| !origin.is_private);
    let (mut has_registry_user, mut has_follower) = (false, false);
    for other in others {
        // Without a recorded origin, the stack that has had the image first counts as its builder.
        let is_first = |service: &&Service| {
            origin(state, service.spec()).is_some() && created(service) < created(other)
        };
        match origin(state, other.spec()) {
            None => has_registry_user |= build.is_named,
            Some(Origin {
                is_private: true, ..
            }) => {}
            // A push may have shared a build that was private.
            Some(Origin {
                built_by: Some(stack),
                is_pushed,
                ..
            }) if stack == state.stack && (!is_pushed || own.iter().any(runs_shared)) => {
                has_follower = true
            }
            Some(Origin {
                built_by: None,
                is_pushed,
                ..
            }) if !build.is_named || !is_pushed && own.iter().any(is_first) => has_follower = true,
            Some(_) => return true,
        }
    }
    // Followers need the shared name, and `keeps_registry` protects the others.
    has_registry_user && !has_follower
}

/// Returns the origin of the image with a shared name, if that may be the build of another stack.
fn foreign<'a>(state: &'a State, name: &String) -> Option<&'a Origin> {
    let image = state
        .images
        .iter()
        .find(|image| image.names.contains(name))?;
    let origin = state.origins.get(cluster_image::id(image))?;
    let is_own = state.has_own_image(name) || origin.built_by.as_ref() == Some(&state.stack);
    (!is_own && !origin.is_pushed).then_some(origin)
}

/// Whether a service gets its image from a registry. One whose tasks are all rejected may be waiting for a push.
fn pulls(state: &State, service: &Service) -> bool {
    let mut states = state.tasks_of(service).map(|task| task.status().state());
    origin(state, service.spec()).is_none()
        && (service
            .spec()
            .annotations()
            .labels
            .contains_key(IMAGE_FACTS.name)
            || states.clone().any(|state| state == TaskState::Running)
            || states.all(|state| state != TaskState::Rejected))
}

/// Whether a service must get its image from the registry, although the cluster has an image of that name.
pub(crate) fn keeps_registry(state: &State, wanted: &ServiceSpec) -> bool {
    let text = reference(wanted);
    if cluster_image::parse(text).is_some()
        || cluster_image::name(text).is_none_or(|name| foreign(state, &name).is_none())
    {
        return false;
    }
    let is_user = |service: &&Service| repository(reference(service.spec())) == repository(text);
    match state.service(&wanted.annotations().name).filter(is_user) {
        Some(stored) => pulls(state, stored),
        None => state
            .own_services()
            .filter(is_user)
            .any(|service| pulls(state, service)),
    }
}

/// Whether a stack would newly get the build of a removed stack in place of an image that names its registry.
fn is_leftover(state: &State, spec: &ServiceSpec) -> bool {
    let written = spec
        .annotations()
        .labels
        .get(skep_model::stack::IMAGE)
        .map_or("", String::as_str);
    let has_registry = written
        .split_once('/')
        .is_some_and(|(host, _)| host.contains(['.', ':']) && host != cluster_image::DOMAIN);
    let exists = |stack| {
        state
            .services
            .iter()
            .any(|service| service.spec().annotations().labels.get(STACK) == Some(stack))
    };
    has_registry
        && cluster_image::name(written)
            .and_then(|name| foreign(state, &name)?.built_by.as_ref())
            .is_some_and(|stack| !exists(stack))
        && !state
            .own_services()
            .any(|service| repository(reference(service.spec())) == repository(written))
}

/// Returns a warning for each image of the cluster that the steps avoid.
///
/// # Errors
/// Fails if a step cannot avoid it: the leader resolves each new reference to the image of the cluster.
pub fn check(state: &State, steps: &[Step], builds: &[Build]) -> Result<Vec<String>, Error> {
    let built = BTreeSet::from_iter(
        builds
            .iter()
            .filter_map(|build| cluster_image::name(&build.image)),
    );
    let (mut warnings, mut errors) = (Vec::new(), Vec::new());
    for step in steps {
        let Some(name) = name(&step.spec).filter(|name| !built.contains(name)) else {
            continue;
        };
        if !keeps_registry(state, &step.spec) && !is_leftover(state, &step.spec) {
            continue;
        }
        let (service, domain) = (step.name(), cluster_image::DOMAIN);
        let advice = format!(
            "the cluster's image {name}, which another stack may have built; remove that image with `swarmctl image \
             rm {name}`, or choose it with `image: {domain}/{name}`"
        );
        let stored = step
            .stored
            .as_ref()
            .filter(|_| step.action != Action::Recreate);
        match stored.is_some_and(|stored| reference(stored.spec()) == reference(&step.spec)) {
            true => warnings.push(format!(
                "{service} keeps the image from its registry, and not {advice}"
            )),
            false => errors.push(format!("{service} would get {advice}")),
        }
    }
    match errors.is_empty() {
        true => Ok(warnings),
        false => Err(Error::mistakes(errors)),
    }
}
