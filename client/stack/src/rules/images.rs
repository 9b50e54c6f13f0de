//! The volumes, health checks and digests of images.

use std::{collections::BTreeMap, path::Path};

use serde::{Deserialize, Serialize};
use skep_compose::Stack;
use skep_model::{
    cluster_image, compose,
    image::without_digest,
    labels::{COMPOSE, IMAGE_FACTS, NEAR, SHARED, SHARES, TOGETHER},
    service::container,
    upload::{Mode, Upload},
    volume::{self, anonymous},
};
use skep_proto::{
    skep::DescribeImageRequest,
    v1::{ContainerSpec, ServiceSpec, mount::Type},
};

use super::{
    answers::Findings,
    wanted::{Extras, Wishes, container_mut, ruled, ruled_mut},
};
use crate::{State, compare};

/// What a deploy has found in an image. A label of the service has it, so an unchanged file asks no registry.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Facts {
    /// The reference in the spec.
    image: String,
    digest: String,
    volumes: Vec<String>,
    pub has_health_check: bool,
}

impl Facts {
    pub fn of(spec: &ServiceSpec) -> Option<Self> {
        serde_json::from_str(&IMAGE_FACTS.get(&spec.annotations().labels)?).ok()
    }
}

fn image(spec: &ServiceSpec) -> &str {
    container(spec.task()).map_or("", |container| &container.image)
}

fn stored<'a>(state: &'a State, spec: &ServiceSpec) -> Option<&'a ServiceSpec> {
    Some(state.service(&spec.annotations().name)?.spec())
}

/// Returns the reference that the service has after the deploy, unless its tag is followed.
pub(super) fn reference<'a>(state: &'a State, spec: &'a ServiceSpec, wishes: &Wishes) -> &'a str {
    match stored(state, spec) {
        Some(old)
            if !wishes.renews(&spec.annotations().name) && compare::keeps_image(spec, old) =>
        {
            image(old)
        }
        _ => image(spec),
    }
}

/// Returns the facts of the stored service, if they still hold.
fn known(state: &State, spec: &ServiceSpec, wishes: &Wishes) -> Option<Facts> {
    let facts = Facts::of(stored(state, spec)?)?;
    (facts.image == reference(state, spec, wishes) && !wishes.renews(&spec.annotations().name))
        .then_some(facts)
}

/// `needs_answer` names the services whose images are looked up although their facts are known.
pub(super) fn questions(
    state: &State,
    stack: &Stack,
    wishes: &Wishes,
    needs_answer: impl Fn(&ServiceSpec) -> bool,
) -> BTreeMap<String, DescribeImageRequest> {
    let mut questions = BTreeMap::new();
    for spec in ruled(stack).filter(|spec| wishes.includes(&spec.annotations().name)) {
        let reference = reference(state, spec, wishes).to_owned();
        let is_unbuilt = stack.builds.iter().any(|build| build.image == reference);
        let is_new = known(state, spec, wishes).is_none();
        if (is_new || needs_answer(spec)) && !is_unbuilt {
            let specs = [spec].into_iter().chain(stored(state, spec));
            let login = specs
                .filter_map(|spec| container(spec.task())?.pull_options.clone())
                .next();
            let registry_auth = login.unwrap_or_default().registry_auth;
            questions.insert(
                reference.clone(),
                DescribeImageRequest {
                    reference,
                    registry_auth,
                },
            );
        }
    }
    questions
}

pub(super) fn complete(
    state: &State,
    stack: &mut Stack,
    wishes: &Wishes,
    findings: &Findings,
    extras: &mut Extras,
) {
    for spec in ruled_mut(&mut stack.spec.services) {
        let name = spec.annotations().name.clone();
        let (text, old) = (
            reference(state, spec, wishes).to_owned(),
            stored(state, spec).and_then(Facts::of),
        );
        let mut facts = known(state, spec, wishes);
        match findings.images.get(&text).filter(|_| facts.is_none()) {
            Some(Ok(found)) => {
                facts = Some(Facts {
                    image: text.clone(),
                    digest: found.digest.clone(),
                    volumes: found.volumes.clone(),
                    has_health_check: found.has_health_check,
                });
            }
            Some(Err(why)) if wishes.pull => extras
                .errors
                .push(format!("--pull cannot follow {text}: {why}")),
            Some(Err(why)) => extras
                .warnings
                .push(format!("cannot look up {text}: {why}")),
            None => {}
        }
        let follows_tag = wishes.pull && wishes.includes(&name) && !text.contains('@');
        if let (Some(facts), Some(container)) =
            (facts.as_mut().filter(|_| follows_tag), container_mut(spec))
        {
            match &old {
                _ if facts.digest.is_empty() => extras
                    .warnings
                    .push(format!("--pull finds {text} in no registry")),
                // The tag has not moved, so the tasks stay.
                Some(old) if old.digest == facts.digest && without_digest(&old.image) == text => {
                    facts.image.clone_from(&old.image)
                }
                _ => facts.image = format!("{text}@{}", facts.digest),
            }
            container.image.clone_from(&facts.image);
        }
        let label = facts
            .as_ref()
            .and_then(|facts| serde_json::to_string(facts).ok());
        spec.annotations_mut()
            .labels
            .extend(label.map(|label| (IMAGE_FACTS.name.to_owned(), label)));
        // Without an answer, the volumes of the last image stay.
        let volumes = facts.or(old).unwrap_or_default().volumes;
        if let Some(container) = container_mut(spec) {
            let targets = Vec::from_iter(
                volumes
                    .iter()
                    .filter(|target| needs_volume(container, Path::new(target))),
            );
            let mounts = targets
                .into_iter()
                .map(|target| anonymous::mount(target, &name, Some(&state.stack)));
            container.mounts.extend(mounts);
        }
    }
}

/// Whether a `VOLUME` of an image needs a volume of its own. Inside of another one, that would hide data.
fn needs_volume(container: &ContainerSpec, target: &Path) -> bool {
    let above = container
        .mounts
        .iter()
        .filter(|mount| target.starts_with(&mount.target));
    above
        .max_by_key(|mount| mount.target.len())
        .is_none_or(|mount| {
            let is_copy = Upload::of(mount).is_some_and(|upload| upload.mode == Mode::Copy);
            Path::new(&mount.target) != target
                && (is_copy || mount.r#type() == Type::Tmpfs || anonymous::is_kept(mount))
        })
}

/// Makes the spec of an earlier revision run the image that it had then, on the data that the service has now.
pub(crate) fn for_rollback(spec: &mut ServiceSpec, stored: &ServiceSpec) {
    let (old, new) = (
        Facts::of(spec).unwrap_or_default(),
        Facts::of(stored).unwrap_or_default(),
    );
    let is_exact = image(spec).contains('@') || cluster_image::parse(image(spec)).is_some();
    if !is_exact && !old.digest.is_empty() && old.digest != new.digest {
        let facts = Facts {
            image: format!("{}@{}", image(spec), old.digest),
            ..old
        };
        let label = serde_json::to_string(&facts).unwrap_or_default();
        spec.annotations_mut()
            .labels
            .insert(IMAGE_FACTS.name.to_owned(), label);
        container_mut(spec)
            .into_iter()
            .for_each(|container| container.image.clone_from(&facts.image));
    }
    if compose::follows(spec.task()) || !compose::follows(stored.task()) {
        return;
    }
    // With the rules of Swarm, the service would start empty.
    let labels = stored.annotations().labels.iter();
    let labels = labels
        .filter(|(label, _)| [NEAR.name, SHARES.name, TOGETHER.name].contains(&label.as_str()));
    spec.annotations_mut()
        .labels
        .extend(labels.map(|(label, value)| (label.clone(), value.clone())));
    let (Some(container), Some(present)) = (container_mut(spec), container(stored.task())) else {
        return;
    };
    for label in [COMPOSE.name, SHARED.name] {
        container.labels.extend(
            present
                .labels
                .get_key_value(label)
                .map(|(label, value)| (label.clone(), value.clone())),
        );
    }
    for kept in volume::named(stored.task()).filter(|mount| anonymous::is_kept(mount)) {
        container.mounts.retain(|mount| {
            mount.target != kept.target
                || mount.r#type() != Type::Volume
                || !mount.source.is_empty()
        });
        if container
            .mounts
            .iter()
            .all(|mount| mount.target != kept.target)
        {
            container.mounts.push(kept.clone());
        }
    }
}
