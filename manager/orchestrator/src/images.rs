//! Decides which nodes store the images of the cluster, and which images are no longer needed.
//!
//! A record lists the nodes that have all blobs of its image. A node that is down stays in it, because it may return with
//! the only copy.

use std::{
    cell::LazyCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use skep_model::{
    ability::Ability,
    cluster_image::{self, BUILT_BY, DOMAIN, MAX_NAMES, PUSHED, id, needed, owner, parts},
    image::without_digest,
    labels::STACK,
    resource::{self, Record},
    service::container,
};
use skep_proto::{
    skep::ClusterImage,
    v1::{Node, NodeRole, Resource, Service, ServiceSpec, node_status::State},
};
use skep_store::{By, Snapshot, Task};

use crate::{extensions, image_needs::Needs, reconciler::Plan};

/// The number of nodes that store each image.
pub const COPIES: usize = 2;

/// The largest number of blobs in all images. Those of a node must fit into one message.
pub const MAX_BLOBS: usize = 40_000;

/// The seconds for which an unused image stays after its push. A deploy may be about to use it.
const GRACE: i64 = 600;

fn prefix() -> String {
    resource::name::<ClusterImage>("")
}

/// Returns the images among some resources.
pub fn among<'a>(resources: impl Iterator<Item = &'a Arc<Resource>>) -> Vec<ClusterImage> {
    resources.filter_map(|it| resource::read(it).ok()).collect()
}

/// Returns the query for the records of images.
pub fn records() -> By<'static> {
    By::name_prefix(&prefix())
}

/// Returns all images.
pub fn all(snapshot: &Snapshot) -> Vec<ClusterImage> {
    among(snapshot.find::<Resource>(records()))
}

/// Checks the description of an image that a client pushes. An image that the cluster has recorded is always valid: a
/// restore also pushes those whose names a later release has taken.
///
/// # Errors
/// Returns the first mistake.
pub fn check(snapshot: &Snapshot, image: &ClusterImage) -> Result<(), String> {
    let is_same = |stored: &ClusterImage| {
        stored.blobs == image.blobs
            && stored.names == image.names
            && stored.architecture == image.architecture
    };
    match cluster_image::check(image) {
        Err(_) if all(snapshot).iter().any(is_same) => Ok(()),
        checked => checked,
    }
}

/// Whether an image was ever pushed, and this version can read all records. Otherwise no blob may be deleted.
pub fn are_known(snapshot: &Snapshot) -> bool {
    let mut records = snapshot.find::<Resource>(records());
    extensions::exists::<ClusterImage>(snapshot)
        && records.all(|it| resource::read::<ClusterImage>(it).is_ok())
}

/// Returns the nodes that store an image and are not down.
pub fn holders<'a>(snapshot: &Snapshot, image: &'a ClusterImage) -> Vec<&'a str> {
    let is_up = |id: &&str| {
        let node = snapshot.get::<Node>(id);
        node.is_some_and(|it| it.status().state() != State::Down)
    };
    image
        .node_ids
        .iter()
        .map(String::as_str)
        .filter(is_up)
        .collect()
}

/// Returns the nodes that can store an image now. The best is first: the one that has most of it, and else a manager.
pub fn candidates(snapshot: &Snapshot, image: &ClusterImage) -> Vec<String> {
    let (images, mut has) = (all(snapshot), HashMap::<&str, BTreeMap<&str, u64>>::new());
    for other in &images {
        let shared = other.blobs.iter().filter(|it| image.blobs.contains(it));
        for node_id in &other.node_ids {
            let blobs = shared.clone().map(|it| (&*it.digest, it.size));
            has.entry(node_id).or_default().extend(blobs);
        }
    }
    let nodes = snapshot.all::<Node>();
    let mut nodes: Vec<_> = nodes
        .filter(|it| it.status().state() == State::Ready && Ability::ClusterImages.is_on(it))
        .collect();
    nodes.sort_by_cached_key(|it| {
        let bytes = has.get(&*it.id).map_or(0, |it| it.values().sum::<u64>());
        (
            Reverse(bytes),
            it.role() != NodeRole::Manager,
            it.id.clone(),
        )
    });
    nodes.into_iter().map(|it| it.id.clone()).collect()
}

/// Whether a further node can store an image now or soon. A new leader does not know yet which nodes are ready.
pub fn has_prospects(snapshot: &Snapshot, image: &ClusterImage) -> bool {
    snapshot.all::<Node>().any(|it| {
        matches!(it.status().state(), State::Ready | State::Unknown)
            && Ability::ClusterImages.is_on(it)
            && !image.node_ids.contains(&it.id)
    })
}

/// Returns the IDs of the images and uploads that the tasks of a node have.
pub fn of_tasks(snapshot: &Snapshot, node_id: &str) -> BTreeSet<String> {
    let tasks = snapshot.find::<Task>(By::node(node_id));
    tasks.flat_map(|task| needed(task.spec())).collect()
}

/// Returns the image with this ID.
pub fn get(snapshot: &Snapshot, image_id: &str) -> Option<ClusterImage> {
    resource::read(
        snapshot
            .find::<Resource>(By::name(&(prefix() + image_id)))
            .next()?,
    )
    .ok()
}

/// Returns the reference by which a node knows an image for several processors. `None` for other images.
pub fn for_node(snapshot: &Snapshot, reference: &str, node_id: &str) -> Option<String> {
    let image = get(snapshot, cluster_image::parse(reference)?.digest?)?;
    let own = cluster_image::architecture(snapshot.get::<Node>(node_id)?);
    let part = parts(&image)
        .into_iter()
        .find(|part| part.architecture == own)?;
    (id(&part) != id(&image)).then(|| format!("{}@{}", without_digest(reference), id(&part)))
}

/// Returns those of `images` whose blobs a node must not delete.
pub fn kept<'a>(
    snapshot: &Snapshot,
    images: &'a [ClusterImage],
    node_id: &str,
) -> Vec<&'a ClusterImage> {
    let running = of_tasks(snapshot, node_id);
    // A node that has lost some blobs of an image keeps the others, until enough nodes have the whole image.
    let is_kept = |it: &&ClusterImage| {
        it.node_ids.iter().any(|it| it == node_id)
            || it.node_ids.len() < COPIES
            || running.contains(id(it))
    };
    images.iter().filter(is_kept).collect()
}

/// Returns the name of a service whose current spec has an image of this name.
fn service_with<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a str> {
    let has = |spec: &ServiceSpec, name: &str| {
        container(spec.task())
            .is_some_and(|container| container.image.starts_with(&format!("{DOMAIN}/{name}@")))
    };
    let mut specs = snapshot.all::<Service>().map(|it| it.spec());
    let found = specs.find(|spec| {
        let stack = spec.annotations().labels.get(STACK).map(String::as_str);
        has(spec, name)
            || owner(name).is_some_and(|(owner, short)| stack == Some(owner) && has(spec, short))
    })?;
    Some(&found.annotations().name)
}

/// Whether only deploys have stored an image, so that it goes with the last revision that needs it.
fn is_built(record: &Resource) -> bool {
    let labels = &record.annotations().labels;
    labels.contains_key(BUILT_BY) && !labels.contains_key(PUSHED)
}

/// Plans the result of `edit` for each record. An image for which it returns false is removed.
fn change(
    snapshot: &Snapshot,
    mut edit: impl FnMut(&mut ClusterImage, &Resource) -> bool,
) -> Result<Plan, String> {
    let mut plan = Plan::default();
    for record in snapshot.find::<Resource>(records()) {
        let old = Record::<ClusterImage>::of(record);
        // Without its record, the blobs of an image would be deleted. So a damaged record is not replaced.
        let whole = old.check_writable().and(old.value());
        let mut new = whole.map_err(|error| error.to_string())?.clone();
        if !edit(&mut new, record) {
            plan.remove(record);
        } else if new != *old {
            plan.update(old.with(&new).map_err(|error| error.to_string())?);
        }
    }
    Ok(plan)
}

/// Stores an image whose nodes have it, and takes its names from other images.
///
/// # Errors
/// If it would exceed a limit, or a record is too new.
pub fn push(snapshot: &Snapshot, image: &ClusterImage) -> Result<Plan, String> {
    let (mut count, mut is_new, mut whole) = (0, true, image.clone());
    let mut plan = change(snapshot, |it, record| {
        count += it.blobs.len();
        it.names.retain(|name| !image.names.contains(name));
        if id(it) == id(image) {
            is_new = false;
            // A pipeline gives the same content a new name for each commit.
            if is_built(record) && it.names.len() + image.names.len() > MAX_NAMES {
                let needs = Needs::of(snapshot);
                it.names.retain(|name| needs.has_name(name));
            }
            whole.names.append(&mut it.names);
            whole.names.sort();
            it.clone_from(&whole);
        }
        true
    })?;
    check(snapshot, &whole)?;
    if !is_new {
        return Ok(plan);
    }
    if count + image.blobs.len() > MAX_BLOBS {
        return Err(format!(
            "a cluster can store at most {MAX_BLOBS} layers; remove some images with \
             `swarmctl image rm`"
        ));
    }
    extensions::register::<ClusterImage>(snapshot, &mut plan);
    plan.create(resource::new(prefix() + id(image), image, None));
    Ok(plan)
}

/// Removes a name, and an image that nothing else needs. Also describes what keeps the image.
///
/// # Errors
/// If a service has its image by this name. The next deploy would look for it in a registry.
pub fn remove(snapshot: &Snapshot, name: &str) -> Result<(Plan, Option<String>), String> {
    if let Some(service) = service_with(snapshot, name) {
        return Err(format!(
            "the service {service} uses the image {name}; update or remove that service first"
        ));
    }
    let mut kept_for = None;
    let plan = change(snapshot, |it, _| {
        if it.names.extract_if(.., |it| it == name).count() == 0 || !it.names.is_empty() {
            return true;
        }
        kept_for = Needs::of(snapshot).user(id(it)).map(str::to_owned);
        kept_for.is_some()
    })?;
    Ok((plan, kept_for))
}

/// Records whether a node has all blobs of an image.
///
/// # Errors
/// If a record is too new.
pub fn set_holder(
    snapshot: &Snapshot,
    image: &ClusterImage,
    node_id: &str,
    has_it: bool,
) -> Result<Plan, String> {
    change(snapshot, |stored, _| {
        note_holder(stored, image, node_id, has_it);
        true
    })
}

pub(crate) fn note_holder(
    stored: &mut ClusterImage,
    image: &ClusterImage,
    node_id: &str,
    has_it: bool,
) {
    // Another push may have packed the same image differently.
    if stored.blobs == image.blobs {
        stored.node_ids.retain(|it| it != node_id);
        stored.node_ids.extend(has_it.then(|| node_id.to_owned()));
    }
}

/// Forgets spare copies, and the unused images that have no name or come from deploys. `now` is in seconds since 1970.
///
/// # Errors
/// If a record is too new.
pub fn tidy(snapshot: &Snapshot, now: i64) -> Result<Plan, String> {
    let needs = LazyCell::new(|| Needs::of(snapshot));
    change(snapshot, |image, record| {
        forget_spare_holders(snapshot, image);
        let is_recent = now - image.pushed.map_or(0, |time| time.seconds) < GRACE;
        if is_recent || !image.names.is_empty() && !is_built(record) {
            return true;
        }
        // A name says which stacks may run the image, so the last ones stay while it is needed.
        if image.names.iter().any(|name| needs.has_name(name)) {
            image.names.retain(|name| needs.has_name(name));
        }
        needs.user(id(image)).is_some()
    })
}

/// Forgets removed nodes, and the copies that are left over after a node has returned.
pub(crate) fn forget_spare_holders(snapshot: &Snapshot, image: &mut ClusterImage) {
    image
        .node_ids
        .retain(|id| snapshot.get::<Node>(id).is_some());
    // A new leader does not know yet which nodes are down, so only those that are ready count.
    let is_ready = |id: &&String| {
        let node = snapshot.get::<Node>(id);
        node.is_some_and(|it| it.status().state() == State::Ready)
    };
    // The newest copies stay, because they were checked last.
    let ready = image.node_ids.iter().rev().filter(is_ready);
    let spare: Vec<_> = ready.skip(COPIES).cloned().collect();
    image.node_ids.retain(|id| !spare.contains(id));
}
