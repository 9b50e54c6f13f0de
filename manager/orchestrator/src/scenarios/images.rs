//! The records of the images that the cluster stores.

use skep_model::{
    ability,
    cluster_image::{BUILT_BY, MAX_NAMES, PUSHED, id},
    features,
    labels::{COMPOSE, COPY_IMAGE, STACK},
    resource,
};
use skep_proto::{
    skep::{Blob, ClusterImage, StackRevision, StackService, StackSpec},
    v1::{
        Node, Platform, Resource, ServiceSpec, node_status::State, service_spec::Mode,
        task_spec::Runtime,
    },
};
use skep_proto_internal::image_cache::{ImageCopy, ImageUse};

use crate::{
    image_copies, images,
    reconciler::Plan,
    world::{SERVICE, World, service},
};

/// A time long after the pushes.
const LATER: i64 = 86_400;

fn apply(world: &mut World, decide: impl FnOnce(&skep_store::Snapshot) -> Result<Plan, String>) {
    let mut writes = decide(&world.snapshot()).unwrap().writes.into_iter();
    world
        .update(|tx| writes.try_for_each(|it| it.apply(tx)))
        .unwrap();
}

fn push(world: &mut World, digit: &str, name: &str) -> ClusterImage {
    let image = ClusterImage {
        blobs: vec![Blob {
            digest: format!("sha256:{}", digit.repeat(64)),
            size: 1,
        }],
        names: vec![name.to_owned()],
        node_ids: vec!["n0".to_owned(), "n1".to_owned()],
        ..Default::default()
    };
    apply(world, |it| images::push(it, &image));
    image
}

fn count_after_tidying(world: &mut World, now: i64) -> usize {
    apply(world, |it| images::tidy(it, now));
    images::all(&world.snapshot()).len()
}

#[test]
fn a_replaced_image_stays_while_it_is_recent_or_a_service_or_the_history_has_it() {
    let mut world = World::with_nodes(2);
    let old = push(&mut world, "a", "app:1");
    push(&mut world, "b", "app:1");
    assert_eq!(count_after_tidying(&mut world, 1), 2);

    // Like a scheduled job, the service has no task.
    world.create(service(0));
    world.set_image(&format!("skep.internal/app:1@{}", id(&old)));
    assert_eq!(count_after_tidying(&mut world, LATER), 2);

    let spec: Option<ServiceSpec> = world.service().spec.clone();
    let services = vec![StackService {
        spec,
        ..Default::default()
    }];
    let revision = StackRevision {
        spec: Some(StackSpec {
            services,
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut record = Resource {
        id: "revision".to_owned(),
        kind: "skep.revision".to_owned(),
        payload: Some(resource::payload(&revision)),
        ..Default::default()
    };
    record.annotations_mut().name = resource::name::<StackRevision>("shop/1");
    let mut extension = skep_proto::v1::Extension {
        id: "revisions".to_owned(),
        ..Default::default()
    };
    extension.annotations_mut().name.clone_from(&record.kind);
    world.create(extension);
    world.create(record);
    world.remove::<skep_proto::v1::Service>(SERVICE);
    assert_eq!(count_after_tidying(&mut world, LATER), 2);

    world.remove::<Resource>("revision");
    assert_eq!(count_after_tidying(&mut world, LATER), 1);
    assert_eq!(images::all(&world.snapshot())[0].names, ["app:1"]);
}

#[test]
fn a_copy_on_a_node_that_is_down_is_remembered_until_enough_others_are_ready() {
    let mut world = World::with_nodes(3);
    let image = push(&mut world, "a", "app:1");
    let nodes = |world: &mut World| {
        count_after_tidying(world, LATER);
        images::all(&world.snapshot())[0].node_ids.clone()
    };
    world.node_state("n0", State::Down);
    assert_eq!(images::holders(&world.snapshot(), &image), ["n1"]);
    apply(&mut world, |it| images::set_holder(it, &image, "n2", true));
    assert_eq!(nodes(&mut world), ["n0", "n1", "n2"]);
    world.node_state("n0", State::Ready);
    assert_eq!(nodes(&mut world), ["n1", "n2"]);
    world.remove::<Node>("n1");
    assert_eq!(nodes(&mut world), ["n2"]);
}

#[test]
fn a_node_knows_an_image_for_several_processors_by_its_part() {
    let mut world = World::with_nodes(2);
    let single = push(&mut world, "a", "app:1");
    let mut node = crate::world::node("arm");
    let platform = node
        .description
        .get_or_insert_default()
        .platform
        .get_or_insert_default();
    platform.architecture = "aarch64".to_owned();
    world.create(node);
    let blob = |digit: &str| Blob {
        digest: format!("sha256:{}", digit.repeat(64)),
        size: 1,
    };
    let parts = [("amd64", "1"), ("arm64", "2")].map(|(architecture, config)| ClusterImage {
        architecture: architecture.to_owned(),
        blobs: vec![blob(config)],
        ..single.clone()
    });
    let whole = skep_model::cluster_image::join(&blob("0"), &parts);
    apply(&mut world, |snapshot| images::push(snapshot, &whole));
    let reference = |image| format!("skep.internal/app:1@{}", id(image));
    let on_arm = |image| images::for_node(&world.snapshot(), &reference(image), "arm");
    assert_eq!(
        (on_arm(&whole), on_arm(&single)),
        (Some(reference(&parts[1])), None)
    );
}

#[test]
fn a_global_service_leaves_out_the_processors_that_its_image_lacks() {
    let mut world = World::with_nodes(0);
    for name in ["x86_64", "aarch64"] {
        let mut node = crate::world::node(name);
        let description = node.description.get_or_insert_default();
        description.platform.get_or_insert_default().architecture = name.to_owned();
        world.create(node);
    }
    let mut service = service(1);
    service.spec_mut().mode = Some(Mode::Global(Default::default()));
    let platform = Platform {
        architecture: "arm64".to_owned(),
        ..Default::default()
    };
    service
        .spec_mut()
        .task_mut()
        .placement
        .get_or_insert_default()
        .platforms = vec![platform];
    world.create(service);
    world.set_image(&format!("skep.internal/app:1@sha256:{}", "a".repeat(64)));
    world.rest();
    let snapshot = world.snapshot();
    let nodes = snapshot
        .all::<skep_store::Task>()
        .map(|task| &*task.node_id);
    assert_eq!(Vec::from_iter(nodes), ["aarch64"]);
}

fn label(world: &mut World, image: &ClusterImage, name: &str) {
    let snapshot = world.snapshot();
    let mut records = snapshot.find::<Resource>(images::records());
    let record = records
        .find(|record| record.annotations().name.ends_with(id(image)))
        .unwrap();
    world.change::<Resource>(&record.id, |record| {
        drop(
            record
                .annotations_mut()
                .labels
                .insert(name.to_owned(), String::new()),
        )
    });
}

#[test]
fn a_built_image_and_its_names_go_with_their_last_user() {
    let mut world = World::with_nodes(2);
    let [built, pushed] = ["a", "b"].map(|digit| push(&mut world, digit, &format!("app:{digit}")));
    push(&mut world, "c", "app:older");
    for (image, name) in [(&built, BUILT_BY), (&pushed, BUILT_BY), (&pushed, PUSHED)] {
        label(&mut world, image, name);
    }
    world.create(service(0));
    world.set_image(&format!("skep.internal/app:a@{}", id(&built)));
    for commit in 0..2 * MAX_NAMES {
        push(&mut world, "a", &format!("app:{commit}"));
    }
    assert_eq!(count_after_tidying(&mut world, LATER), 3);
    assert_eq!(
        images::get(&world.snapshot(), id(&built)).unwrap().names,
        ["app:a"]
    );
    world.remove::<skep_proto::v1::Service>(SERVICE);
    assert_eq!(count_after_tidying(&mut world, 1), 3);
    assert_eq!(count_after_tidying(&mut world, LATER), 2);
    assert!(images::get(&world.snapshot(), id(&built)).is_none());
}

#[test]
fn a_copy_serves_only_the_stack_that_has_run_it_and_goes_with_its_service() {
    let mut world = World::with_nodes(2);
    for node_id in ["n0", "n1"] {
        world.change::<Node>(node_id, |node| {
            let description = node.description.get_or_insert_default();
            let labels = &mut description.engine.get_or_insert_default().labels;
            labels.insert(features::FEATURES.to_owned(), features::of_this_version());
            ability::report(description, ability::Ability::ALL);
        });
    }
    let mut app = service(1);
    app.spec_mut()
        .annotations_mut()
        .labels
        .insert(STACK.to_owned(), "shop".to_owned());
    if let Some(Runtime::Container(container)) = &mut app.spec_mut().task_mut().runtime {
        container
            .labels
            .insert(COMPOSE.name.to_owned(), "true".to_owned());
    }
    world.create(app);
    world.settle();
    let originals = |world: &World| image_copies::originals(&world.snapshot(), i64::MAX / 2);
    let original = originals(&world).pop().unwrap();
    let exported = |digit: &str| ImageCopy {
        image: Some(ClusterImage {
            blobs: vec![Blob {
                digest: format!("sha256:{}", digit.repeat(64)),
                size: 1,
            }],
            ..Default::default()
        }),
        source_id: digit.to_owned(),
        uses: Vec::new(),
    };
    let found = |world: &World, stack: &str| {
        let used = ImageUse {
            stack: stack.to_owned(),
            ..original.used.clone()
        };
        image_copies::find(&world.snapshot(), &used, &original.architecture)
            .map(|image| id(&image)[7..8].to_owned())
    };
    // The tag moves, and a later task has the new image.
    for digit in ["a", "b"] {
        apply(&mut world, |snapshot| {
            image_copies::save(snapshot, &original, &exported(digit))
        });
        apply(&mut world, |snapshot| Ok(image_copies::tidy(snapshot)));
        assert_eq!(
            (found(&world, "shop").as_deref(), found(&world, "blog")),
            (Some(digit), None)
        );
        assert_eq!(image_copies::all(&world.snapshot()).len(), 1);
    }
    assert!(image_copies::is_assigned(
        &world.snapshot(),
        &original.node_id,
        &original.used
    ));
    world.update_service(|service| {
        drop(
            service
                .spec_mut()
                .annotations_mut()
                .labels
                .insert(COPY_IMAGE.name.to_owned(), "false".to_owned()),
        )
    });
    apply(&mut world, |snapshot| Ok(image_copies::tidy(snapshot)));
    assert!(originals(&world).is_empty() && image_copies::all(&world.snapshot()).is_empty());
}
