//! Moves of running tasks with their memory: which tasks and nodes are accepted, and that no reconciler interferes.

use std::sync::Arc;

use skep_proto::v1::{
    EngineDescription, GenericResource, Mount, NamedGenericResource, NetworkAttachment, Node,
    Platform, ReplicatedJob, ResourceRequirements, Resources, Service, TaskState,
    generic_resource::Resource, mount, node_spec::Availability, service_spec::Mode,
    task_spec::Runtime,
};
use skep_store::{Error, Task};

use super::{SECOND, by_node, images, world};
use crate::{
    facts::state,
    ids::{NodeId, TaskId},
    live_move::{Refusal, check, find_node, hand_over},
    world::{SERVICE, World, network, node, service, service_of},
};

/// Moves a task to a node, as the managers do after its checkpoint was copied.
fn hand(world: &mut World, task_id: &str, node_id: &str) -> Result<(), Refusal> {
    let new_id = format!("moved-{task_id}");
    let (old, new) = (TaskId::new(task_id), TaskId::new(&new_id));
    let node = NodeId::new(node_id);
    let plan = hand_over(&world.snapshot(), &old, &node, &new, world.now())?;
    let written = world.update(|tx| {
        let mut writes = plan.writes.into_iter();
        writes.try_for_each(|write| write.apply(tx))
    });
    written.map_err(|error: Error| panic!("{error}"))
}

fn target(world: &World, task: &Task, only: Option<&str>) -> Result<String, String> {
    let only = only.map(NodeId::new);
    let found = find_node(
        &world.snapshot(),
        task,
        only.as_ref(),
        world.now(),
        |node| (node.id == "n9").then_some("no support for checkpoints"),
    );
    match found {
        Ok(node) => Ok(node.id.clone()),
        Err(refusal) => Err(refusal.to_string()),
    }
}

fn first(world: &World) -> Arc<Task> {
    world.running()[0].clone()
}

#[test]
fn a_moved_task_keeps_its_slot_and_nothing_else_happens() {
    let mut world = world(3, 3);
    let old = first(&world);
    world.availability("n0", Availability::Pause);
    let new_node = target(&world, &old, None).unwrap();
    hand(&mut world, &old.id, &new_node).unwrap();
    let mut least = 3;
    world.settle_with(|world| {
        // The new task counts from the moment in which it runs.
        least = least.min(world.running().len());
        assert!(world.tasks().len() <= 4, "{:?}", world.states());
    });
    assert_eq!(least, 2);
    world.change_leader();
    world.rest();
    assert_eq!(world.running().len(), 3);
    assert_eq!(world.tasks().len(), 4);
    let new = world
        .running()
        .into_iter()
        .find(|task| task.slot == old.slot);
    let new = new.unwrap();
    assert_eq!(new.id, format!("moved-{}", old.id));
    assert_eq!(
        (&*new.node_id, new.spec_version),
        (&*new_node, old.spec_version)
    );
    assert_eq!((&new.spec, &new.endpoint), (&old.spec, &old.endpoint));
    assert!(world.fresh_writes().is_empty());
    assert!(world.service().update_status.is_none());
}

#[test]
fn a_task_that_cannot_continue_is_replaced_after_the_delay() {
    let mut world = world(2, 1);
    let old = first(&world);
    let new_node = target(&world, &old, None).unwrap();
    hand(&mut world, &old.id, &new_node).unwrap();
    let moved = format!("moved-{}", old.id);
    world.report(&moved, TaskState::Failed).unwrap();
    world.pass(4 * SECOND);
    assert_eq!(world.running().len(), 0);
    world.pass(2 * SECOND);
    assert_eq!(world.running().len(), 1);
    assert_eq!(images(&world), ["v1"]);
}

#[test]
fn an_update_and_a_move_end_well_in_either_order() {
    for update_first in [false, true] {
        let mut world = world(3, 4);
        if update_first {
            world.set_image("v2");
            world.until(|world| images(world).contains(&"v2".to_owned()));
        }
        let moving = world.running().into_iter().find(|task| {
            // A task that the update is already replacing cannot move.
            check(&world.snapshot(), task).is_ok()
        });
        let moving = moving.unwrap();
        let new_node = target(&world, &moving, None).unwrap();
        hand(&mut world, &moving.id, &new_node).unwrap();
        if !update_first {
            world.set_image("v2");
        }
        world.rest();
        assert_eq!(images(&world), ["v2"; 4]);
    }
}

#[test]
fn a_drain_after_a_move_leaves_the_moved_task_alone() {
    let mut world = world(2, 2);
    let old = world
        .running()
        .into_iter()
        .find(|it| it.node_id == "n0")
        .unwrap();
    world.availability("n0", Availability::Pause);
    hand(&mut world, &old.id, "n1").unwrap();
    world.settle();
    let before = world.running();
    world.availability("n0", Availability::Drain);
    world.rest();
    assert_eq!(world.running(), before);
    assert_eq!(by_node(&world), [("n1".to_owned(), 2)].into());
}

#[test]
fn a_task_of_a_job_ends_once() {
    let mut world = World::with_nodes(2);
    world.create(service_of(Mode::ReplicatedJob(ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    })));
    world.until(|world| !world.running().is_empty());
    let old = first(&world);
    let new_node = target(&world, &old, None).unwrap();
    hand(&mut world, &old.id, &new_node).unwrap();
    world.rest();
    let ends: Vec<_> = world.tasks().iter().map(|task| state(task)).collect();
    assert_eq!(ends.len(), 2, "{ends:?}");
    assert!(ends.contains(&TaskState::Complete), "{ends:?}");
    assert!(ends.contains(&TaskState::Shutdown), "{ends:?}");
}

#[test]
fn tasks_that_depend_on_their_node_stay() {
    let mut plain = world(2, 1);
    let task = first(&plain);
    let refused =
        |world: &World, task: &Task| check(&world.snapshot(), task).unwrap_err().to_string();
    let with = |change: fn(&mut Task)| {
        let mut task = Task::clone(&task);
        change(&mut task);
        task
    };
    assert_eq!(check(&plain.snapshot(), &task), Ok(()));
    let mounted = |kind: mount::Type| {
        let mut task = Task::clone(&task);
        if let Some(Runtime::Container(container)) = &mut task.spec_mut().runtime {
            container.mounts = vec![Mount {
                r#type: kind.into(),
                target: "/data".to_owned(),
                ..Mount::default()
            }];
        }
        task
    };
    assert_eq!(
        check(&plain.snapshot(), &mounted(mount::Type::Tmpfs)),
        Ok(())
    );
    for (task, reason) in [
        (mounted(mount::Type::Bind), "at /data"),
        (mounted(mount::Type::Volume), "at /data"),
        (with(|task| task.service_id.clear()), "no service"),
        (
            with(|task| task.set_desired_state(TaskState::Shutdown)),
            "not running",
        ),
        (
            with(|task| task.status_mut().set_state(TaskState::Starting)),
            "not running",
        ),
        (
            with(|task| {
                task.networks = vec![
                    NetworkAttachment {
                        network: Some(network("net", "")),
                        ..NetworkAttachment::default()
                    }
                    .into(),
                ];
            }),
            "in the network",
        ),
    ] {
        let text = refused(&plain, &task);
        assert!(text.contains(reason), "{text}");
    }
    hand(&mut plain, &task.id, "n1")
        .or_else(|_| hand(&mut plain, &task.id, "n0"))
        .unwrap();
    let again = hand(&mut plain, &task.id, "n1").unwrap_err();
    assert_eq!(again.to_string(), "it is not running");
    plain.change::<Service>(SERVICE, |service| {
        service.spec_mut().mode = Some(Mode::Global(Default::default()));
    });
    assert!(refused(&plain, &task).contains("global"));
}

#[test]
fn a_refusal_names_what_the_nodes_lack() {
    let mut world = World::with_nodes(1);
    world.create(service(1));
    world.settle();
    let task = first(&world);
    assert_eq!(
        target(&world, &task, None),
        Err("no suitable node (there is no other node)".to_owned())
    );
    for id in ["n1", "n2", "n9"] {
        world.create(node(id));
    }
    world.change::<Node>("n1", |node| {
        node.description.get_or_insert_default().platform = Some(Platform {
            architecture: "aarch64".to_owned(),
            os: "linux".to_owned(),
        });
    });
    assert_eq!(target(&world, &task, None), Ok("n2".to_owned()));
    let set_engine = |world: &mut World, engine| {
        world.change::<Node>("n2", |node| {
            node.description.get_or_insert_default().engine = engine;
        });
    };
    // This engine has no bridge driver.
    set_engine(&mut world, Some(EngineDescription::default()));
    assert_eq!(
        target(&world, &task, Some("n2")),
        Err("no suitable node (another kind of network on 1 node)".to_owned())
    );
    set_engine(&mut world, None);
    world.availability("n2", Availability::Drain);
    assert_eq!(
        target(&world, &task, None),
        Err(
            "no suitable node (1 node not available for new tasks; another platform on 1 node; no support \
             for checkpoints on 1 node)"
                .to_owned()
        )
    );
    assert_eq!(
        target(&world, &task, Some("n9")),
        Err("no suitable node (no support for checkpoints on 1 node)".to_owned())
    );
    assert_eq!(
        target(&world, &task, Some("n0")),
        Err("it is on this node already".to_owned())
    );
}

#[test]
fn generic_resources_are_those_of_the_new_node() {
    let mut world = World::with_nodes(2);
    let gpu = |value: &str| GenericResource {
        resource: Some(Resource::NamedResourceSpec(NamedGenericResource {
            kind: "gpu".to_owned(),
            value: value.to_owned(),
        })),
    };
    for id in ["n0", "n1"] {
        world.change::<Node>(id, |node| {
            let description = node.description.get_or_insert_default();
            let resources = description.resources.get_or_insert_default();
            resources.generic = vec![gpu(&format!("gpu-of-{id}"))];
        });
    }
    let mut service = service(1);
    service.spec_mut().task_mut().resources = Some(ResourceRequirements {
        reservations: Some(Resources {
            generic: vec![GenericResource {
                resource: Some(Resource::DiscreteResourceSpec(
                    skep_proto::v1::DiscreteGenericResource {
                        kind: "gpu".to_owned(),
                        value: 1,
                    },
                )),
            }],
            ..Resources::default()
        }),
        ..ResourceRequirements::default()
    });
    world.create(service);
    world.settle();
    let old = first(&world);
    let new_node = target(&world, &old, None).unwrap();
    hand(&mut world, &old.id, &new_node).unwrap();
    world.settle();
    let expected = vec![gpu(&format!("gpu-of-{new_node}"))];
    assert_eq!(first(&world).assigned_generic_resources, expected);
}
