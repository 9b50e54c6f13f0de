//! Stacks that use the same name for different images.

use skep_compose::Build;
use skep_proto::skep::{Blob, ClusterImage};

use super::*;
use crate::{image_names, origins::Origin};

const SITE: &str = "services: {web: {image: 'example.com/site:1'}}";

fn built(stack: &str) -> Origin {
    Origin {
        built_by: Some(stack.to_owned()),
        ..Default::default()
    }
}

fn pushed() -> Origin {
    Origin {
        is_pushed: true,
        ..Default::default()
    }
}

/// Gives the shared name to a new image.
fn store(cluster: &mut Cluster, origin: Origin) {
    let digest = format!("sha256:{:064}", cluster.0.origins.len());
    cluster.0.origins.insert(digest.clone(), origin);
    cluster.0.images = vec![ClusterImage {
        blobs: vec![Blob { digest, size: 1 }],
        names: vec!["example.com/site:1".to_owned()],
        ..Default::default()
    }];
}

/// Returns whether the deploy has changed something, or `None` if it was refused.
fn deploy(cluster: &mut Cluster, file: &str) -> Option<bool> {
    let (state, mut stack) = (&cluster.0, cluster.convert(file));
    crate::versions::pin_images(state, &mut stack, &state.images).ok()?;
    let plan = Plan::new(state, stack.spec, stack.payloads, Choices::default()).unwrap();
    image_names::check(state, &plan.steps, &stack.builds).ok()?;
    cluster.apply(&plan, Outcome::Done);
    Some(!plan.changes_nothing())
}

#[test]
fn only_a_push_or_a_choice_takes_a_service_from_its_registry() {
    for (before, origin, after, expected) in [
        (SITE, Origin::default(), SITE, Some(false)),
        (SITE, built("preview"), SITE, Some(false)),
        (SITE, pushed(), SITE, Some(true)),
        (
            SITE,
            built("preview"),
            &*SITE.replace("example", "skep.internal/example"),
            Some(true),
        ),
        (
            SITE,
            built("preview"),
            &*SITE.replace("image", "build: ., image"),
            Some(true),
        ),
        (
            SITE,
            Origin::default(),
            &*SITE.replace("web", "worker"),
            None,
        ),
        (&*SITE.replace(":1", ":0"), Origin::default(), SITE, None),
        ("services: {db: {image: db}}", built("preview"), SITE, None),
        (
            "services: {db: {image: db}}",
            Origin::default(),
            SITE,
            Some(true),
        ),
    ] {
        let mut cluster = Cluster::after(&[before]);
        store(&mut cluster, origin.clone());
        assert_eq!(
            deploy(&mut cluster, after),
            expected,
            "{before} {origin:?} {after}"
        );
    }
}

#[test]
fn a_service_that_uses_shared_builds_follows_them() {
    let mut cluster = Cluster::new();
    for origin in [Origin::default(), built("staging")] {
        store(&mut cluster, origin);
        assert_eq!(deploy(&mut cluster, SITE), Some(true));
    }
}

#[test]
fn a_build_is_shared_unless_others_get_its_name_from_elsewhere() {
    for (origin, image, expected) in [
        (None, "example.com/site:1", true),
        (None, "example.com/site:2", true),
        (None, "example.com/other:1", false),
        (Some(pushed()), "example.com/site:1", true),
        (Some(Origin::default()), "example.com/site:1", true),
        (Some(built("shop")), "example.com/site:1", true),
        (Some(built("preview")), "example.com/site:1", false),
        (
            Some(Origin {
                is_pushed: true,
                ..built("preview")
            }),
            "example.com/site:1",
            true,
        ),
    ] {
        let mut cluster = Cluster::new();
        let mut file = SITE.to_owned();
        if let Some(origin) = origin.clone() {
            store(&mut cluster, origin);
            file = file.replace("example", "skep.internal/example");
        }
        deploy(&mut cluster, &file).unwrap();
        let build = Build {
            image: image.to_owned(),
            is_named: true,
            ..Default::default()
        };
        assert!(!image_names::is_contested(&cluster.0, &build));
        cluster.0.stack = "preview".to_owned();
        assert_eq!(
            image_names::is_contested(&cluster.0, &build),
            expected,
            "{origin:?} {image}"
        );
    }
}
