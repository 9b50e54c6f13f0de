//! Services with the rules of Compose.

use skep_model::{
    ability::{self, Ability},
    compose::FIXED_ADDRESSES,
    labels,
    reason::Hold,
    upload::{self, Upload},
    volume::anonymous,
};
use skep_proto::v1::{
    Mount, Node, PluginDescription, Service, TaskState, UpdateConfig, mount::Type,
    node_status::State, task_spec::Runtime, update_config::FailureAction,
    update_status::UpdateState,
};

use super::{
    SECOND,
    volumes::{commit, force, named, nodes, nodes_of, with_volumes},
};
use crate::{
    volumes,
    world::{World, attach, network, service},
};

/// Returns three nodes, of which the first `able` follow the rules.
fn world(able: usize) -> World {
    let mut world = World::with_nodes(3);
    for number in 0..able {
        world.change::<Node>(&format!("n{number}"), |node| {
            let description = node.description.get_or_insert_default();
            let overlay = PluginDescription {
                r#type: "Network".into(),
                name: "overlay".into(),
            };
            description
                .engine
                .get_or_insert_default()
                .plugins
                .push(overlay);
            ability::report(description, Ability::ALL);
        });
    }
    world
}

fn mount(source: &str) -> Mount {
    let kind = if source.starts_with('/') {
        Type::Bind
    } else {
        Type::Volume
    };
    Mount {
        r#type: kind.into(),
        source: source.to_owned(),
        ..Mount::default()
    }
}

fn ruled(replicas: u64, mounts: impl IntoIterator<Item = Mount>) -> Service {
    let mut service = service(replicas);
    if let Some(Runtime::Container(container)) = &mut service.spec_mut().task_mut().runtime {
        container
            .labels
            .insert(labels::COMPOSE.name.into(), "true".into());
        container.mounts.extend(mounts);
    }
    service
}

fn labelled(mut service: Service, label: &str, value: &str) -> Service {
    service
        .spec_mut()
        .annotations_mut()
        .labels
        .insert(label.into(), value.into());
    service
}

fn uploaded() -> Mount {
    let mut mount = mount("settings");
    Upload {
        id: String::new(),
        mode: upload::Mode::Follow,
    }
    .set(&mut mount);
    mount
}

/// Changes the image, and keeps the mounts.
fn release(world: &mut World, image: &str) {
    world.update_service(|service| {
        if let Some(Runtime::Container(container)) = &mut service.spec_mut().task_mut().runtime {
            image.clone_into(&mut container.image);
        }
    });
}

#[test]
fn no_task_goes_to_a_node_that_would_ignore_the_rules() {
    let mut world = world(1);
    world.create(ruled(3, []));
    world.rest();
    assert_eq!(nodes(&world), ["n0"; 3]);
}

#[test]
fn only_data_that_would_be_lost_keeps_tasks_waiting_for_a_dead_node() {
    let kept = || anonymous::mount("/data", "web", None);
    for (replicas, mount, spread, is_bound) in [
        (1, mount("/srv/db"), 1, true),
        (3, mount("/srv/db"), 1, true),
        (3, mount("data"), 1, true),
        (1, kept(), 1, true),
        (3, kept(), 3, false),
        (
            1,
            Mount {
                readonly: true,
                ..mount("/srv/db")
            },
            1,
            false,
        ),
        (3, mount("/var/log/app"), 3, false),
        (3, uploaded(), 1, false),
    ] {
        let mut world = world(3);
        world.create(ruled(replicas, [mount.clone()]));
        world.rest();
        let before = nodes(&world);
        assert_eq!(super::by_node(&world).len(), spread, "{mount:?}");
        if is_bound || mount == kept() {
            force(&mut world);
            assert_eq!(nodes(&world), before, "{mount:?}");
        }
        world.node_state("n0", State::Down);
        world.pass(600 * SECOND);
        let expected = if is_bound { 0 } else { before.len() };
        assert_eq!(nodes(&world).len(), expected, "{replicas} {mount:?}");
    }
}

#[test]
fn a_write_makes_data_of_an_uploaded_directory() {
    let fails = |world: &mut World| {
        world
            .agents
            .broken
            .insert("bad".to_owned(), TaskState::Rejected);
        release(world, "bad");
        world.pass(60 * SECOND);
        world.update_state()
    };
    let (mut world, mut service) = (
        world(3),
        labelled(ruled(1, [uploaded()]), labels::UNLESS_WRITTEN.name, "true"),
    );
    service.spec_mut().update = Some(UpdateConfig {
        failure_action: FailureAction::Rollback.into(),
        ..Default::default()
    });
    world.create(service);
    world.rest();
    assert_eq!(fails(&mut world), UpdateState::RollbackCompleted);
    let plan = volumes::mark_written(&world.snapshot(), &["settings".to_owned()], "n0");
    commit(&mut world, plan);
    assert_eq!(fails(&mut world), UpdateState::Paused);
    release(&mut world, "v2");
    world.pass(60 * SECOND);
    assert_eq!(nodes(&world), ["n0"]);
    world.node_state("n0", State::Down);
    world.pass(600 * SECOND);
    assert!(nodes(&world).is_empty());
}

#[test]
fn neighbours_meet_on_one_node_before_the_service_that_needs_both() {
    let mut world = world(3);
    for (name, sources) in [("app", &["b"][..]), ("db", &["a"]), ("backup", &["a", "b"])] {
        let service = named(name, ruled(1, sources.iter().map(|source| mount(source))));
        world.create(labelled(service, labels::NEAR.name, "a"));
        world.rest();
        assert_eq!(nodes_of(&world, name), ["n0"], "{name}");
    }
}

#[test]
fn a_fixed_address_waits_for_its_task_and_follows_it_from_a_dead_node() {
    let (mut world, mut blue) = (world(3), network("blue", "10.9.0.0/24"));
    blue.spec_mut()
        .annotations_mut()
        .labels
        .insert(FIXED_ADDRESSES.into(), "10.9.0.4".into());
    world.create(blue);
    let (mut others, mut resolver) = (named("others", ruled(6, [])), ruled(1, []));
    for service in [&mut others, &mut resolver] {
        service.spec_mut().task_mut().networks = attach(&["blue"]);
    }
    resolver.spec_mut().task_mut().networks[0].addresses = vec!["10.9.0.4".into()];
    for service in [others, resolver] {
        world.create(service);
        world.rest();
    }
    let address = |world: &World| world.running()[0].networks[0].addresses.concat();
    assert_eq!(address(&world), "10.9.0.4/24");
    force(&mut world);
    assert_eq!(address(&world), "10.9.0.4/24");
    world.node_state(&nodes(&world)[0], State::Down);
    world.pass(60 * SECOND);
    assert_eq!(address(&world), "10.9.0.4/24");
}

/// Gives a volume content on a node, as an import into a new cluster does. No service is recorded as its owner.
fn import(world: &mut World, name: &str, node_id: &str) {
    let switch = volumes::replacements::replace(&world.snapshot(), name, node_id).unwrap();
    let plan = volumes::switch(&world.snapshot(), &[switch], "staged").unwrap();
    commit(world, plan);
}

fn read_only(source: &str) -> Mount {
    Mount {
        readonly: true,
        ..mount(source)
    }
}

#[test]
fn a_reader_creates_no_empty_copy_of_a_volume_that_has_data_on_another_node() {
    for is_imported in [true, false] {
        let mut world = world(3);
        import(&mut world, "wal", "n1");
        if is_imported {
            import(&mut world, "data", "n0");
        } else {
            world.create(named("removed", ruled(1, [mount("data")])));
            world.rest();
            assert_eq!(nodes_of(&world, "removed"), ["n0"]);
            world.remove::<Service>("removed");
            world.rest();
        }
        let reader = labelled(ruled(1, [read_only("data")]), labels::NEAR.name, "wal");
        world.create(named("dump", reader));
        world.rest();
        world.create(ruled(1, [mount("data"), mount("wal")]));
        world.rest();
        assert_eq!(volumes::copies(&world.snapshot(), "data").len(), 1);
        assert!(nodes_of(&world, "dump").is_empty() && nodes(&world).is_empty());
    }
}

#[test]
fn a_volume_that_only_readers_have_used_holds_no_task_back() {
    let mut world = world(3);
    for (name, node_id) in [("first", "n0"), ("second", "n1")] {
        import(&mut world, name, node_id);
        world.create(named(name, ruled(1, [mount(name), read_only("fonts")])));
        world.rest();
        assert_eq!(nodes_of(&world, name), [node_id]);
    }
}

#[test]
fn a_writer_gets_the_users_copy_although_a_reader_has_created_another() {
    for is_imported in [true, false] {
        let mut world = world(3);
        if is_imported {
            import(&mut world, "data", "n2");
        } else {
            // `volume create` tracks a directory that may have files already.
            let plan = volumes::adopt(&world.snapshot(), "data", "n2", 0).unwrap();
            commit(&mut world, plan);
        }
        world.pass(SECOND);
        let mut reader = named("dump", ruled(1, [read_only("data")]));
        let placement = reader
            .spec_mut()
            .task_mut()
            .placement
            .get_or_insert_default();
        placement.constraints.push("node.id==n0".into());
        world.create(reader);
        world.rest();
        assert_eq!(nodes_of(&world, "dump"), ["n0"]);
        world.create(ruled(1, [mount("data")]));
        world.rest();
        assert_eq!(nodes(&world), ["n2"]);
    }
}

#[test]
fn an_imported_copy_comes_first_only_until_the_replicas_have_left_it() {
    for is_imported_last in [false, true] {
        let mut world = world(3);
        if !is_imported_last {
            import(&mut world, "data", "n0");
        }
        // Without the rules of Compose, each node has a copy of its own.
        world.create(named("replicas", with_volumes(service(3), &["data"])));
        world.rest();
        assert_eq!(nodes_of(&world, "replicas").len(), 3);
        for state in [State::Down, State::Ready] {
            world.change::<Node>("n0", |node| node.status_mut().set_state(state));
            world.rest();
        }
        assert!(!nodes_of(&world, "replicas").contains(&"n0".to_owned()));
        world.remove::<Service>("replicas");
        world.rest();
        if is_imported_last {
            let snapshot = world.snapshot();
            let switch = volumes::replacements::replace(&snapshot, "data", "n0").unwrap();
            let copies = switch.nodes().map(|node_id| ("data", node_id));
            let hold = volumes::hold(&snapshot, copies, &Hold::Replacement).unwrap();
            commit(&mut world, hold);
            import(&mut world, "data", "n0");
        }
        world.create(ruled(1, [mount("data")]));
        world.rest();
        assert_eq!(nodes(&world) == ["n0"], is_imported_last);
    }
}
