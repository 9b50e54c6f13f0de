//! A cluster that rehearses a restore.

use skep_model::{
    drill::{self, DRILL},
    executor::{OCI, PLUGIN},
    features::{DRILLS, FEATURES},
};
use skep_proto::v1::{Node, PluginDescription, task_spec::Runtime};
use skep_store::Task;

use super::{
    SECOND, by_node,
    health::{report, set},
    schedules::{SCHEDULE, cluster, job, tasks},
};
use crate::world::{World, service};

/// Makes the cluster a drill in which only `n1` can isolate tasks.
fn rehearse(world: &mut World) {
    set(world, DRILL, "production");
    for id in ["n0", "n1"] {
        report(world, id, FEATURES, Some(DRILLS.0));
    }
    world.change::<Node>("n1", |node| {
        let engine = &mut node.description.get_or_insert_default().engine;
        engine
            .get_or_insert_default()
            .plugins
            .push(PluginDescription {
                r#type: PLUGIN.into(),
                name: OCI.into(),
            });
    });
}

#[test]
fn a_task_is_marked_and_runs_only_where_it_can_be_isolated() {
    for (capability, running) in [("CAP_CHOWN", 2), ("CAP_NET_ADMIN", 0)] {
        let (mut world, mut service) = (World::with_nodes(2), service(2));
        rehearse(&mut world);
        if let Some(Runtime::Container(container)) = &mut service.spec_mut().task_mut().runtime {
            container.capability_add.push(capability.into());
        }
        world.create(service);
        world.settle();
        let all = world.running();
        let marked = all
            .iter()
            .filter_map(|task| drill::allowed(&task.to_wire()));
        assert_eq!(
            (all.len(), marked.count()),
            (running, running),
            "{capability}"
        );
        assert!(!by_node(&world).contains_key("n0"));
    }
}

#[test]
fn a_cron_job_gets_no_task() {
    let mut world = cluster(job(tasks(1), &[SCHEDULE]));
    rehearse(&mut world);
    world.advance(3600 * SECOND);
    world.settle();
    assert_eq!(world.snapshot().count::<Task>(), 0);
}
