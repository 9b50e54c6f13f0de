//! Images that the cluster stores itself, and the references by which specs name them.
//!
//! A spec names such an image as `skep.internal/NAME:TAG@ID`. So the spec alone tells that its tasks need a node that
//! can get the image, and a later push of the same name does not change them.
//!
//! An image for several processors is one record, so it is stored, named and removed as a whole. Its first blob lists its
//! parts, and stands again before each further one. Nodes see only their [part](parts).

use std::collections::BTreeSet;

use skep_proto::{
    skep::{Blob, ClusterImage},
    v1::{Node, Platform, TaskSpec, task_spec::Runtime},
};

use crate::{
    constraint::go_architecture,
    image::{DOCKER_HUB, Reference},
    resource::Kind,
    service::container,
    upload,
};

/// The registry in references to images of the cluster. No node connects to it.
pub const DOMAIN: &str = "skep.internal";

/// The start of the names that belong to a stack: `skep-stack/shop/app:1`. A field for that would keep older leaders from
/// rewriting the record.
const OF_STACK: &str = "skep-stack/";

/// The label of an image's record after `image push`. Older leaders keep labels when they rewrite the record.
pub const PUSHED: &str = "skep.image.pushed";
/// The label of an image's record with the stack whose deploy has stored it first.
pub const BUILT_BY: &str = "skep.image.built-by";

/// The largest number of layers of an image. Docker has the same limit.
const MAX_LAYERS: usize = 128;
/// The largest number of processors of an image.
const MAX_PROCESSORS: usize = 8;
/// The largest number of names of an image.
pub const MAX_NAMES: usize = 64;
/// The largest blob in bytes.
const MAX_BLOB: u64 = 64 << 30;

impl Kind for ClusterImage {
    const NAME: &'static str = "skep.image";
    const VERSION: u32 = 1;
}

/// Returns the ID of an image, `sha256:…`.
pub fn id(image: &ClusterImage) -> &str {
    image.blobs.first().map_or("", |it| &it.digest)
}

/// Returns the processor of a node, as images name it. Empty if it has not told that.
pub fn architecture(node: &Node) -> &str {
    let platform = node
        .description
        .as_ref()
        .and_then(|description| description.platform.as_ref());
    platform.map_or("", |platform| go_architecture(&platform.architecture))
}

/// Returns the image of each processor, with the names and the nodes of the whole.
pub fn parts(image: &ClusterImage) -> Vec<ClusterImage> {
    if !image.architecture.contains(',') {
        return vec![image.clone()];
    }
    let lists = image.blobs.split(|blob| blob.digest == id(image)).skip(1);
    Vec::from_iter(
        lists
            .zip(image.architecture.split(','))
            .map(|(blobs, architecture)| ClusterImage {
                blobs: blobs.to_vec(),
                names: image.names.clone(),
                architecture: architecture.to_owned(),
                node_ids: image.node_ids.clone(),
                pushed: image.pushed,
            }),
    )
}

/// Reverses [`parts`]. `list` must be a blob that only these parts have.
pub fn join(list: &Blob, parts: &[ClusterImage]) -> ClusterImage {
    let blobs = parts
        .iter()
        .flat_map(|part| [list].into_iter().chain(&part.blobs));
    ClusterImage {
        blobs: blobs.cloned().collect(),
        names: parts
            .iter()
            .take(1)
            .flat_map(|part| part.names.clone())
            .collect(),
        architecture: Vec::from_iter(parts.iter().map(|part| &*part.architecture)).join(","),
        ..Default::default()
    }
}

/// Returns the name under which the cluster stores the image of a reference: `app` and `docker.io/library/app:latest`
/// are both `app:latest`. `None` if the reference is not valid or has a digest.
pub fn name(reference: &str) -> Option<String> {
    let parsed = Reference::parse(reference).filter(|it| it.digest.is_none() && !it.is_id())?;
    let (path, tag) = (parsed.repository(), parsed.version());
    let name = match parsed.registry() {
        DOMAIN => format!("{path}:{tag}"),
        DOCKER_HUB => format!("{}:{tag}", path.strip_prefix("library/").unwrap_or(&path)),
        // A path has no colon.
        other => format!("{}/{path}:{tag}", other.to_lowercase().replace(':', "-")),
    };
    Reference::parse(&format!("{DOMAIN}/{name}"))?;
    Some(name)
}

/// Returns the whole name of a stack's own image.
pub fn in_stack(stack: &str, name: &str) -> String {
    format!("{OF_STACK}{stack}/{name}")
}

/// Reverses [`in_stack`]: returns the stack and the short name. `None` for a name that all stacks have.
pub fn owner(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix(OF_STACK)?.split_once('/')
}

/// Returns images with the names that they have for a stack. Its own ones also have their short names, which no other
/// image keeps.
pub fn seen_by(stack: &str, mut images: Vec<ClusterImage>) -> Vec<ClusterImage> {
    let short = |name: &String| {
        Some(
            owner(name)
                .filter(|(owner, _)| *owner == stack)?
                .1
                .to_owned(),
        )
    };
    let own = BTreeSet::from_iter(
        images
            .iter()
            .flat_map(|image| &image.names)
            .filter_map(short),
    );
    for image in &mut images {
        let added = Vec::from_iter(image.names.iter().filter_map(short));
        image.names.retain(|name| {
            !own.contains(name) && owner(name).is_none_or(|(owner, _)| owner == stack)
        });
        image.names.extend(added);
    }
    images
}

/// Returns a reference if it names an image of the cluster.
pub fn parse(reference: &str) -> Option<Reference<'_>> {
    // The scheduler asks this for each task, and most of them have other images.
    reference.strip_prefix(DOMAIN)?.strip_prefix('/')?;
    Reference::parse(reference)
}

/// Returns the ID of the image of a task, if the cluster stores that image.
pub fn of_task(task: &TaskSpec) -> Option<&str> {
    parse(&container(task)?.image)?.digest
}

/// Returns the IDs of the stored image and of the uploads that a task needs.
pub fn needed(task: &TaskSpec) -> impl Iterator<Item = String> {
    let uploads = upload::of_task(task).map(|(_, upload)| upload.id);
    uploads.chain(of_task(task).map(str::to_owned))
}

/// Makes a task use the first of `images` that has the name of its image, on nodes with the right processor. A name that
/// none of them has stays that of a registry.
///
/// # Errors
/// If the task asks for an image of the cluster that is not among `images`.
pub fn pin(task: &mut TaskSpec, images: &[ClusterImage]) -> Result<(), String> {
    let Some(Runtime::Container(container)) = &mut task.runtime else {
        return Ok(());
    };
    let (text, own) = (&container.image, parse(&container.image));
    let missing = || format!("the cluster has no image {text}; `swarmctl image push` stores one");
    if let Some(wanted) = own.and_then(|it| it.digest) {
        let exists = images.iter().any(|it| id(it) == wanted);
        return exists.then_some(()).ok_or_else(missing);
    }
    let found = name(text).and_then(|name| {
        let image = images.iter().find(|it| it.names.contains(&name))?;
        Some((name, image))
    });
    let Some((name, image)) = found else {
        return own.map_or(Ok(()), |_| Err(missing()));
    };
    container.image = format!("{DOMAIN}/{name}@{}", id(image));
    task.placement.get_or_insert_default().platforms =
        Vec::from_iter(image.architecture.split(',').map(|architecture| Platform {
            architecture: architecture.to_owned(),
            os: "linux".to_owned(),
        }));
    Ok(())
}

/// Frees a task with another image from the processor that [`pin`] has chosen for its `old` spec. A client that has looked
/// up the digest of the new image has chosen the platforms itself.
pub fn unpin(task: &mut TaskSpec, old: &TaskSpec) {
    let is_resolved = container(task).is_some_and(|it| it.image.contains('@'));
    if of_task(old).is_some()
        && !is_resolved
        && let (Some(new), Some(old)) = (&mut task.placement, &old.placement)
        && new.platforms == old.platforms
    {
        new.platforms.clear();
    }
}

/// Checks the description of an image that a client pushes.
///
/// # Errors
/// Returns the first mistake.
pub fn check(image: &ClusterImage) -> Result<(), String> {
    let count = image.architecture.split(',').count();
    if count > MAX_PROCESSORS || image.architecture.len() > 32 * count {
        return Err(format!(
            "an image can have at most {MAX_PROCESSORS} architectures, with names of at \
             most 32 bytes"
        ));
    }
    let (parts, lists) = (
        parts(image),
        image.blobs.iter().filter(|blob| blob.digest == id(image)),
    );
    if count > 1
        && (lists.count() != count
            || BTreeSet::from_iter(parts.iter().map(|part| &part.architecture)).len() != count)
    {
        return Err("the image does not have one part for each of its architectures".to_owned());
    }
    if parts
        .iter()
        .any(|part| part.blobs.is_empty() || part.blobs.len() > MAX_LAYERS + 1)
    {
        return Err(format!(
            "an image needs a configuration, and can have at most {MAX_LAYERS} layers"
        ));
    }
    // Everybody can use an image by its name. So an upload has none.
    if image.names.is_empty() != upload::is_upload(image) || image.names.len() > MAX_NAMES {
        return Err(format!("an image needs 1 to {MAX_NAMES} names"));
    }
    let is_name = |it: &String| name(&format!("{DOMAIN}/{it}")).as_ref() == Some(it);
    if let Some(wrong) = image.names.iter().find(|it| !is_name(it)) {
        return Err(format!("{wrong:.300?} is not of the form NAME:TAG"));
    }
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"_,".contains(&byte);
    if !image.architecture.bytes().all(is_word) {
        return Err("the architecture of the image is not valid".to_owned());
    }
    image.blobs.iter().try_for_each(check_blob)
}

/// Checks the description of a blob.
///
/// # Errors
/// If its digest is not one of SHA-256, or it is too large.
pub fn check_blob(blob: &Blob) -> Result<(), String> {
    if !Reference::parse(&blob.digest).is_some_and(|it| it.is_id()) {
        return Err("a blob needs a SHA-256 digest".to_owned());
    }
    match blob.size > MAX_BLOB {
        true => Err(format!("a layer can have at most {} GiB", MAX_BLOB >> 30)),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::ContainerSpec;

    use super::*;

    fn image(name: &str) -> ClusterImage {
        ClusterImage {
            blobs: vec![Blob {
                digest: format!("sha256:{}", "a".repeat(64)),
                size: 1,
            }],
            names: vec![name.to_owned()],
            architecture: "arm64".to_owned(),
            ..Default::default()
        }
    }

    fn pinned(reference: &str) -> Result<String, String> {
        let mut task = TaskSpec {
            runtime: Some(Runtime::Container(ContainerSpec {
                image: reference.to_owned(),
                ..Default::default()
            })),
            ..Default::default()
        };
        pin(&mut task, &[image("app:latest")])?;
        Ok(container(&task).unwrap().image.clone())
    }

    #[test]
    fn each_spelling_of_a_pushed_name_is_pinned_and_other_images_stay() {
        let whole = format!("skep.internal/app:latest@{}", id(&image("")));
        for text in [
            "app",
            "docker.io/library/app:latest",
            "skep.internal/app",
            &whole,
        ] {
            assert_eq!(pinned(text).unwrap(), whole);
        }
        let by_digest = format!("app@sha256:{}", "b".repeat(64));
        for text in [
            "app:2",
            "example.com/app",
            "skep.internal.example.com/app",
            &by_digest,
        ] {
            assert_eq!(pinned(text).unwrap(), text);
        }
        for text in ["skep.internal/app:2", &format!("skep.internal/{by_digest}")] {
            assert!(pinned(text).unwrap_err().contains("has no image"));
        }
    }

    #[test]
    fn an_image_for_several_processors_has_a_part_and_a_platform_for_each() {
        let blob = |digit: &str| Blob {
            digest: format!("sha256:{}", digit.repeat(64)),
            size: 1,
        };
        let part = |architecture: &str, config| ClusterImage {
            architecture: architecture.to_owned(),
            blobs: vec![blob(config), blob("e")],
            ..image("app:latest")
        };
        let both = [part("amd64", "1"), part("arm64", "2")];
        let whole = join(&blob("0"), &both);
        assert_eq!(
            (check(&whole), id(&whole), parts(&whole)),
            (Ok(()), &*blob("0").digest, both.to_vec())
        );
        let container = ContainerSpec {
            image: "app".to_owned(),
            ..Default::default()
        };
        let mut task = TaskSpec {
            runtime: Some(Runtime::Container(container)),
            ..Default::default()
        };
        pin(&mut task, std::slice::from_ref(&whole)).unwrap();
        assert_eq!(task.placement.unwrap().platforms[1].architecture, "arm64");
        for architecture in ["amd64,amd64", "amd64,arm64,arm"] {
            assert!(
                check(&ClusterImage {
                    architecture: architecture.to_owned(),
                    ..whole.clone()
                })
                .is_err()
            );
        }
        assert!(
            check(&ClusterImage {
                blobs: whole.blobs[..4].to_vec(),
                ..whole
            })
            .is_err()
        );
    }

    #[test]
    fn a_name_with_a_registry_is_accepted_in_the_form_that_it_gets() {
        let stored = name("Registry.example.com:5000/a/b").unwrap();
        assert_eq!(stored, "registry.example.com-5000/a/b:latest");
        assert_eq!(check(&image(&stored)), Ok(()));
        assert!(check(&image("app")).is_err());
        let mut escaping = image("app:1");
        escaping.blobs[0].digest = "sha256:../x".to_owned();
        assert!(check(&escaping).is_err());
    }
}
