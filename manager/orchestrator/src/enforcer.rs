//! The constraint enforcer. It rejects tasks whose node has changed so that it does not meet their
//! requirements any more.

use std::{collections::HashSet, sync::Arc};

use skep_model::reason::Ended;
use skep_proto::v1::{Node, TaskState, node_spec::Availability};
use skep_store::{By, Kind, Snapshot, Task};

use super::facts::{affected_nodes, created_at, is_live, is_on_node};
use crate::{
    facts::meets_constraints,
    reconciler::{Plan, Reconciler, Trigger, View},
    scheduler::Free,
    time::Time,
};

/// The constraint enforcer. The orchestrator replaces the tasks that it rejects.
#[derive(Debug)]
pub(super) struct Enforcer;

impl Reconciler for Enforcer {
    fn name(&self) -> &'static str {
        "constraint enforcer"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn plan(&mut self, view: &View<'_>) -> Plan {
        let mut plan = Plan::default();
        // Paused and drained nodes are left alone, as in SwarmKit.
        let nodes =
            affected_nodes(view).filter(|node| node.spec().availability() == Availability::Active);
        // Reading all tasks once is several times faster than finding those of each node.
        let concerned = (!matches!(view.trigger, Trigger::Changes(_))).then(|| {
            let tasks = view.snapshot.all::<Task>();
            let tasks = tasks.filter(|task| has_requirements(task));
            tasks.map(|task| &*task.node_id).collect::<HashSet<_>>()
        });
        for node in
            nodes.filter(|node| concerned.as_ref().is_none_or(|ids| ids.contains(&*node.id)))
        {
            for task in violating(view.snapshot, node) {
                reject(task, view.now, &mut plan);
            }
        }
        plan
    }
}

/// Whether there can be a node that does not suit the task.
fn has_requirements(task: &Task) -> bool {
    let (placement, resources) = (
        task.spec().placement.as_ref(),
        task.spec().resources.as_ref(),
    );
    placement.is_some_and(|placement| !placement.constraints.is_empty())
        || resources.is_some_and(|resources| resources.reservations.is_some())
        || !task.assigned_generic_resources.is_empty()
}

/// Returns the tasks whose constraints or reservations the node no longer meets. Older tasks have the first claim on
/// its resources.
fn violating<'a>(snapshot: &'a Snapshot, node: &'a Node) -> Vec<&'a Arc<Task>> {
    let mut tasks: Vec<_> = snapshot
        .find::<Task>(By::node(&node.id))
        .filter(|task| is_live(task) && is_on_node(task))
        .collect();
    tasks.sort_by_key(|task| (created_at(task), &task.id));
    // The resources of a node without a description are unknown, so they are not checked.
    let resources = node
        .description
        .as_ref()
        .and_then(|description| description.resources.as_ref());
    let mut free = resources.map(|resources| Free::of(Some(resources)));
    tasks.retain(|task| {
        let fits = free.as_ref().is_none_or(|free| free.holds(task));
        let is_met = fits && meets_constraints(snapshot, node, task);
        if let Some(free) = free.as_mut().filter(|_| is_met) {
            free.take(task);
        }
        !is_met
    });
    tasks
}

fn reject(task: &Arc<Task>, now: Time, plan: &mut Plan) {
    let mut task = Task::clone(task);
    let status = task.status_mut();
    status.set_state(TaskState::Rejected);
    status.message = "task rejected by constraint enforcer".to_owned();
    status.err = Ended::Constraints.text().to_owned();
    status.timestamp = Some(now.into());
    plan.update(task);
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        GenericResource, GlobalJob, JobStatus, NamedGenericResource, Placement,
        ResourceRequirements, Resources, Service, generic_resource::Resource, service_spec::Mode,
    };

    use super::*;
    use crate::{
        facts::state,
        world::{SERVICE, World, service, service_of},
    };

    fn nodes(world: &World) -> Vec<String> {
        let running = world.running().into_iter();
        running.map(|task| task.node_id.clone()).collect()
    }

    fn label(world: &mut World, id: &str, value: &str) {
        world.change::<Node>(id, |node| {
            let labels = &mut node.spec_mut().annotations_mut().labels;
            labels.insert("zone".to_owned(), value.to_owned());
        });
    }

    #[test]
    fn a_new_leader_rejects_what_the_last_one_has_not() {
        let mut world = World::with_nodes(1);
        label(&mut world, "n0", "a");
        let mut service = service(1);
        let placement = service
            .spec_mut()
            .task_mut()
            .placement
            .get_or_insert_default();
        placement.constraints = vec!["node.labels.zone==a".to_owned()];
        world.create(service);
        world.settle();
        label(&mut world, "n0", "b");
        let view = View {
            snapshot: &world.snapshot(),
            trigger: &Trigger::Resync,
            now: world.now(),
        };
        assert_eq!(Enforcer.plan(&view).writes.len(), 1);
    }

    #[test]
    fn r54_a_task_leaves_a_node_whose_label_has_changed() {
        let mut world = World::with_nodes(2);
        label(&mut world, "n0", "a");
        let mut service = service(2);
        service.spec_mut().task_mut().placement = Some(Placement {
            constraints: vec!["node.labels.zone==a".to_owned()],
            ..Placement::default()
        });
        world.create(service);
        world.settle();
        let first = world.running()[0].clone();
        world.report(&first.id, TaskState::Complete).unwrap();
        world.rest();
        assert_eq!(nodes(&world), ["n0", "n0"]);
        label(&mut world, "n1", "a");
        label(&mut world, "n0", "b");
        world.rest();
        assert_eq!(nodes(&world), ["n1", "n1"]);
        let rejected = world
            .tasks()
            .into_iter()
            .filter(|task| state(task) == TaskState::Rejected);
        let errors: Vec<_> = rejected.map(|task| task.status().err.clone()).collect();
        assert_eq!(errors, ["assigned node no longer meets constraints"; 2]);
    }

    #[test]
    fn r54_the_constraints_that_the_service_has_now_count_and_ended_tasks_stay() {
        let mut world = World::with_nodes(2);
        let mut job = service_of(Mode::GlobalJob(GlobalJob {}));
        job.job_status = Some(JobStatus::default());
        job.spec_mut().task_mut().placement = Some(Placement {
            constraints: vec!["node.labels.zone!=b".to_owned()],
            ..Placement::default()
        });
        world.create(job);
        world.rest();
        let ended = world.tasks();
        assert!(ended.iter().all(|task| state(task) == TaskState::Complete));
        label(&mut world, "n0", "b");
        world.rest();
        assert_eq!(
            world.tasks(),
            ended,
            "a job that has ended keeps its result"
        );

        world.remove::<Service>(SERVICE);
        world.rest();
        let mut service = service(2);
        service.spec_mut().task_mut().placement = Some(Placement {
            constraints: vec!["node.labels.zone!=c".to_owned()],
            ..Placement::default()
        });
        world.create(service);
        world.settle();
        // Remove the constraint from the service. Its tasks still have the old constraint.
        world.update_service(|service| service.spec_mut().task_mut().placement = None);
        let before = world.tasks();
        label(&mut world, "n0", "c");
        world.rest();
        assert_eq!(world.tasks(), before);
    }

    /// Creates a cluster of one node with 4 CPUs and two GPUs, and two tasks that reserve half of them.
    fn with_gpus() -> World {
        let mut world = World::with_nodes(1);
        world.change::<Node>("n0", |node| set_resources(node, 4, &["gpu-1", "gpu-2"]));
        let mut service = service(2);
        let gpu = skep_proto::v1::DiscreteGenericResource {
            kind: "gpu".to_owned(),
            value: 1,
        };
        service.spec_mut().task_mut().resources = Some(ResourceRequirements {
            reservations: Some(Resources {
                nano_cpus: 2,
                generic: vec![GenericResource {
                    resource: Some(Resource::DiscreteResourceSpec(gpu)),
                }],
                ..Resources::default()
            }),
            ..ResourceRequirements::default()
        });
        world.create(service);
        world.settle();
        assert_eq!(world.running().len(), 2);
        world
    }

    fn set_resources(node: &mut Node, nano_cpus: i64, gpus: &[&str]) {
        let generic = gpus.iter().map(|gpu| GenericResource {
            resource: Some(Resource::NamedResourceSpec(NamedGenericResource {
                kind: "gpu".to_owned(),
                value: (*gpu).to_owned(),
            })),
        });
        node.description.get_or_insert_default().resources = Some(Resources {
            nano_cpus,
            generic: generic.collect(),
            ..Resources::default()
        });
    }

    #[test]
    fn r54_only_the_task_whose_resources_are_gone_is_evicted() {
        let mut world = with_gpus();
        world.change::<Node>("n0", |node| set_resources(node, 3, &["gpu-1", "gpu-2"]));
        world.settle();
        assert_eq!(world.running().len(), 1, "one CPU less");

        let mut world = with_gpus();
        world.change::<Node>("n0", |node| set_resources(node, 4, &["gpu-2", "gpu-3"]));
        world.rest();
        let mut gpus: Vec<_> = world
            .running()
            .iter()
            .map(|task| format!("{:?}", task.assigned_generic_resources))
            .collect();
        gpus.sort();
        assert!(
            gpus[0].contains("gpu-2") && gpus[1].contains("gpu-3"),
            "{gpus:?}"
        );
    }

    #[test]
    fn a_paused_node_and_one_without_a_description_keep_their_tasks() {
        let mut world = with_gpus();
        world.change::<Node>("n0", |node| node.description = None);
        world.availability("n0", Availability::Pause);
        world.change::<Node>("n0", |node| set_resources(node, 0, &[]));
        world.settle();
        assert_eq!(world.running().len(), 2);
    }

    #[test]
    fn a_new_constraint_is_left_to_the_update() {
        let mut world = World::with_nodes(2);
        world.create(service(4));
        world.settle();
        world.update_service(|service| {
            let placement = service
                .spec_mut()
                .task_mut()
                .placement
                .get_or_insert_default();
            placement.constraints = vec!["node.labels.zone==mistyped".to_owned()];
        });
        world.settle();
        world.change_leader();
        world.settle_with(|world| assert_eq!(world.running().len(), 3));
    }

    #[test]
    fn a_constraint_that_was_added_without_a_restart_applies_later() {
        let mut world = World::with_nodes(2);
        world.create(service(2));
        world.settle();
        world.update_service(|service| {
            let placement = service
                .spec_mut()
                .task_mut()
                .placement
                .get_or_insert_default();
            placement.constraints = vec!["node.labels.zone!=b".to_owned()];
        });
        world.rest();
        label(&mut world, "n0", "b");
        world.rest();
        assert_eq!(nodes(&world), ["n1", "n1"]);
    }
}
