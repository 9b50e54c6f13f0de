//! Decides which images of registries the cluster copies, and who gets a copy.
//!
//! A copy is made from the image that a task runs, so it needs no registry. Its blobs are kept like those of a
//! [pushed image](crate::images). It lives as long as a service of one of its stacks names the original.

use std::collections::BTreeMap;

use skep_model::{
    ability::Ability,
    cluster_image::{self, id},
    features::IMAGE_CACHE,
    image_copy::use_of,
    labels::COPY_IMAGE,
    resource::{self, Record},
};
use skep_proto::{
    skep::ClusterImage,
    v1::{Cluster, Node, Resource, Service, TaskState, node_status::State},
};
use skep_proto_internal::image_cache::{ImageCopy, ImageUse};
use skep_store::{By, Snapshot, Task};

use crate::{
    extensions,
    images::{self, MAX_BLOBS},
    reconciler::Plan,
};

/// The seconds for which a task must have run. A release that crashes needs no copy.
const PROVEN: i64 = 10;

/// A running task whose image the cluster should have.
#[derive(Clone, Debug, PartialEq)]
pub struct Original {
    /// The stack and the reference.
    pub used: ImageUse,
    /// The architecture of the node.
    pub architecture: String,
    /// The ID of the node.
    pub node_id: String,
    /// The ID of the task. A later task may have pulled a tag that has moved.
    pub task_id: String,
}

fn records(snapshot: &Snapshot) -> impl Iterator<Item = Record<ImageCopy>> {
    let found = snapshot.find::<Resource>(By::name_prefix(&resource::name::<ImageCopy>("")));
    found.map(Record::of)
}

/// Returns all copies.
pub fn all(snapshot: &Snapshot) -> Vec<ImageCopy> {
    records(snapshot)
        .filter_map(|record| record.value().ok().cloned())
        .collect()
}

/// Returns the copy that a stack may run on an architecture.
pub fn find(snapshot: &Snapshot, used: &ImageUse, architecture: &str) -> Option<ClusterImage> {
    let own = all(snapshot)
        .into_iter()
        .filter(|copy| copy.uses.contains(used));
    own.filter_map(|copy| copy.image)
        .find(|image| image.architecture == architecture)
}

/// Whether a node has a task with this use.
pub fn is_assigned(snapshot: &Snapshot, node_id: &str, used: &ImageUse) -> bool {
    let mut tasks = snapshot.find::<Task>(By::node(node_id));
    tasks.any(|task| use_of(task.service_annotations(), task.spec()).as_ref() == Some(used))
}

/// Returns the services whose images are copied.
fn services(snapshot: &Snapshot) -> impl Iterator<Item = &Service> {
    let default = snapshot
        .all::<Cluster>()
        .find_map(|cluster| COPY_IMAGE.get(&cluster.spec().annotations().labels));
    let is_copied = move |service: &&Service| {
        let own = COPY_IMAGE.get(&service.spec().annotations().labels);
        skep_model::compose::follows(service.spec().task()) && own.or(default) != Some(false)
    };
    snapshot
        .all::<Service>()
        .map(|service| &**service)
        .filter(is_copied)
}

/// Returns the newest proven task for each use and architecture. `now` is in seconds since 1970.
pub fn originals(snapshot: &Snapshot, now: i64) -> Vec<Original> {
    // A single node has the original.
    if snapshot
        .all::<Node>()
        .filter(|node| Ability::ClusterImages.is_on(node))
        .nth(1)
        .is_none()
    {
        return Vec::new();
    }
    let mut tasks = Vec::from_iter(
        services(snapshot).flat_map(|service| snapshot.find::<Task>(By::service(&service.id))),
    );
    let created = |task: &Task| task.meta().created_at.map_or(0, |time| time.seconds);
    tasks.retain(|task| {
        let status = task.status();
        let since = status
            .applied_at
            .or(status.timestamp)
            .map_or(0, |time| time.seconds);
        // A cron job needs its image again.
        status.state() == TaskState::Complete && task.job_iteration.is_some()
            || status.state() == TaskState::Running
                && task.desired_state() == TaskState::Running
                && now - since >= PROVEN
    });
    tasks.sort_by_key(|task| (created(task), &task.id));
    let originals = tasks.into_iter().filter_map(|task| {
        let node = snapshot.get::<Node>(&task.node_id)?;
        (node.status().state() == State::Ready && IMAGE_CACHE.is_on(node)).then_some(())?;
        Some(Original {
            used: use_of(task.service_annotations(), task.spec())?,
            architecture: cluster_image::architecture(node).to_owned(),
            node_id: node.id.clone(),
            task_id: task.id.clone(),
        })
    });
    let key = |original: &Original| {
        [
            &original.used.stack,
            &original.used.reference,
            &original.architecture,
        ]
        .map(String::clone)
    };
    let newest = BTreeMap::from_iter(originals.map(|original| (key(&original), original)));
    let wanted = wanted(snapshot);
    newest
        .into_values()
        .filter(|original| wanted.contains(&original.used))
        .collect()
}

/// Returns the uses by the current specs, and by the previous ones, to which a failed update returns.
fn wanted(snapshot: &Snapshot) -> Vec<ImageUse> {
    let specs =
        services(snapshot).flat_map(|service| service.spec.iter().chain(&service.previous_spec));
    specs
        .filter_map(|spec| use_of(spec.annotations(), spec.task()))
        .collect()
}

/// Plans the result of `edit` for each record. A copy without uses or nodes is removed.
fn change(snapshot: &Snapshot, mut edit: impl FnMut(&mut ImageCopy)) -> Plan {
    let mut plan = Plan::default();
    for record in records(snapshot).filter(|record| record.check_writable().is_ok()) {
        let mut new = ImageCopy::clone(&record);
        edit(&mut new);
        if new.uses.is_empty()
            || new
                .image
                .as_ref()
                .is_none_or(|image| image.node_ids.is_empty())
        {
            plan.remove(record.resource());
        } else if new != *record
            && let Ok(changed) = record.with(&new)
        {
            plan.update(changed);
        }
    }
    plan
}

/// Gives a use the copy that the node of `original` has answered with.
///
/// # Errors
/// If the answer is not valid, or the cluster has too many layers.
pub fn save(
    snapshot: &Snapshot,
    original: &Original,
    exported: &ImageCopy,
) -> Result<Plan, String> {
    let is_same = |copy: &ImageCopy| {
        let [stored, new] = [copy, exported].map(|copy| copy.image.as_ref().map(id));
        new.map_or(copy.source_id == exported.source_id, |_| stored == new)
    };
    let (mut is_new, mut count) = (
        true,
        images::all(snapshot)
            .iter()
            .map(|image| image.blobs.len())
            .sum::<usize>(),
    );
    let mut plan = change(snapshot, |copy| {
        let is_own = copy
            .image
            .as_ref()
            .is_some_and(|image| image.architecture == original.architecture);
        count += copy.image.as_ref().map_or(0, |image| image.blobs.len());
        if is_own && is_same(copy) && std::mem::take(&mut is_new) {
            copy.uses
                .extend((!copy.uses.contains(&original.used)).then(|| original.used.clone()));
        } else if is_own {
            copy.uses.retain(|used| *used != original.used);
        }
    });
    if !is_new {
        return Ok(plan);
    }
    let image = ClusterImage {
        blobs: exported
            .image
            .clone()
            .ok_or("the copy was removed meanwhile")?
            .blobs,
        architecture: original.architecture.clone(),
        node_ids: vec![original.node_id.clone()],
        ..Default::default()
    };
    cluster_image::check(&ClusterImage {
        names: vec!["copy:1".to_owned()],
        ..image.clone()
    })?;
    // Pushes have no other place to go, so they keep half of the limit.
    if count + image.blobs.len() > MAX_BLOBS / 2 {
        return Err("the cluster stores too many layers; run `swarmctl image prune`".to_owned());
    }
    // Nodes delete unused blobs only once the kind of pushed images exists.
    extensions::register::<ClusterImage>(snapshot, &mut plan);
    extensions::register::<ImageCopy>(snapshot, &mut plan);
    let name = resource::name::<ImageCopy>(id(&image));
    let copy = ImageCopy {
        image: Some(image),
        source_id: exported.source_id.clone(),
        uses: vec![original.used.clone()],
    };
    plan.create(resource::new(name, &copy, None));
    Ok(plan)
}

/// Records whether a node has all blobs of a copy.
pub fn set_holder(snapshot: &Snapshot, image: &ClusterImage, node_id: &str, has_it: bool) -> Plan {
    change(snapshot, |copy| {
        images::note_holder(copy.image.get_or_insert_default(), image, node_id, has_it)
    })
}

/// Forgets the uses that have ended, and spare nodes.
pub fn tidy(snapshot: &Snapshot) -> Plan {
    let wanted = std::cell::LazyCell::new(|| wanted(snapshot));
    change(snapshot, |copy| {
        copy.uses.retain(|used| wanted.contains(used));
        images::forget_spare_holders(snapshot, copy.image.get_or_insert_default());
    })
}
