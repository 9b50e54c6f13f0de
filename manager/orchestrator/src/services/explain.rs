//! Explains why updates, restarts and moves of tasks are waiting.
//!
//! The reasons are not stored. They are computed on request by the same functions that make the decisions.

use std::{collections::BTreeSet, sync::Arc};

use skep_proto::v1::{Node, Service, service_spec::Mode};
use skep_store::{By, Snapshot, Task};

pub use super::wait::Wait;

use super::{
    context::Context,
    demand::Demand,
    global, modes, moves,
    quorum::{Cause, Gate},
    restart, slots,
    update::Update,
    wait::{name, name_of},
    warnings,
};
use crate::{
    facts::{is_live, is_on_node},
    slot_id::{SlotId, has_slot_per_node},
    time::Time,
};

/// Something that a task waits for.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskWait {
    /// The task.
    pub task: Arc<Task>,
    /// Its name, such as `web.2`.
    pub name: String,
    /// The reason why the task waits.
    pub wait: Wait,
}

/// Everything that a service waits for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Waits {
    /// The reasons why the update, the rollback or the run of a job waits. Also why a global service has no node.
    pub update: Vec<Wait>,
    /// The reasons why tasks wait. A task without a node has its reason in its status instead.
    pub tasks: Vec<TaskWait>,
}

/// Returns what a service waits for.
pub fn service(snapshot: &Snapshot, service: &Service, now: Time) -> Waits {
    let sides = Default::default();
    let context = Context::new(snapshot, service, &sides, now);
    let iteration = context.job_iteration();
    let tasks = snapshot.find::<Task>(By::service(&service.id));
    let tasks = tasks.filter(|task| task.job_iteration == iteration);
    let slots = slots::group(tasks, has_slot_per_node(service));
    let held = slots.iter().filter(|slot| !slot.holders().is_empty());
    let Demand {
        staying, leaving, ..
    } = modes::demand(&context, held.collect());
    let update = Update::of(&context, &staying);
    let turns = Default::default();
    let gate = Gate::of(&context, &turns);
    let mut tasks = moves::waits(&context, &staying, &update, gate.as_ref());
    tasks.extend(leaving.iter().filter_map(|slot| {
        let task = gate.as_ref()?.drained(slot)?;
        let obstacle = gate.as_ref()?.obstacle(slot, Cause::Move(task))?;
        Some((*slot, task, Wait::new(obstacle.to_string(), None)))
    }));
    for slot in &staying {
        tasks.extend(restart::waits(&context, slot));
    }
    let tasks = tasks.into_iter().map(|(slot, task, wait)| TaskWait {
        name: name(&context, slot),
        task: task.clone(),
        wait,
    });
    let stalled = warnings::concurrency(service.spec());
    let stalled = stalled.map(|text| Wait::new(format!("a higher limit, because {text}"), None));
    let is_empty = staying.is_empty() && matches!(service.spec().mode, Some(Mode::Global(_)));
    let unplaced = is_empty.then(|| global::wait(&context)).flatten();
    Waits {
        update: unplaced
            .into_iter()
            .chain(gate.and_then(|gate| update.obstacle(&context, &gate)))
            .chain(update.waits(&context))
            .chain(stalled)
            .collect(),
        tasks: tasks.collect(),
    }
}

/// Returns what the tasks on a node wait for, for example before they leave it.
pub fn node(snapshot: &Snapshot, node: &Node, now: Time) -> Vec<TaskWait> {
    let tasks = || snapshot.find::<Task>(By::node(&node.id));
    let services: BTreeSet<_> = tasks().map(|task| &task.service_id).collect();
    let services = services
        .into_iter()
        .filter_map(|id| snapshot.get::<Service>(id));
    let mut waits: Vec<_> = services
        .flat_map(|found| service(snapshot, found, now).tasks)
        .filter(|wait| wait.task.node_id == node.id)
        .collect();
    let stopping = tasks().filter(|task| is_on_node(task) && !is_live(task));
    waits.extend(stopping.map(|task| TaskWait {
        name: name_of(
            &task.service_annotations().name,
            &SlotId::of(snapshot, task),
        ),
        task: task.clone(),
        wait: Wait::new("its command to stop", None),
    }));
    waits
}
