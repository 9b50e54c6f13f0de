//! The decisions about a slot that depend on its local volumes.

use skep_model::{reason::free_from_volume, volume::Scope};
use skep_proto::v1::{ReplicatedService, TaskState, service_spec::Mode};
use skep_store::Task;

use super::{context::Context, demand::Demand, restart, slots::Slot, wait::Wait};
use crate::{
    facts::{desire, is_on_node},
    reconciler::Plan,
    volumes::{Site, closed_copy, first_copy, is_tied, of_service},
};

/// Replaces the tasks whose copy of a volume is held or outdated. Returns whether there were any.
///
/// Like a move, this does not depend on the restart policy.
pub(super) fn vacate(context: &Context<'_>, slot: &Slot<'_>, plan: &mut Plan) -> bool {
    let closed = slot.live().filter(|task| is_on_node(task));
    let closed: Vec<_> = closed
        .filter_map(|task| Some((task, closed_copy(context.snapshot, task)?)))
        .collect();
    let Some((newest, _)) = closed.last() else {
        return false;
    };
    if slot.live().count() == closed.len() {
        // Of an old and a new task, the one that has not failed an update goes on.
        let model = if context.is_paused() {
            closed[0].0
        } else {
            newest
        };
        plan.create(restart::successor(context, slot, model));
    }
    for (task, _) in closed {
        desire(plan, task, TaskState::Shutdown);
    }
    true
}

/// Keeps only the slot on the first copy, if a service returns to one replica. Without such a slot, all leave, and the
/// next plan creates one.
pub(super) fn back_to_one<'a, 'b>(
    context: &Context<'_>,
    held: &[&'b Slot<'a>],
) -> Option<Demand<'a, 'b>> {
    if held.len() < 2
        || context.service.spec().mode != Some(Mode::Replicated(ReplicatedService { replicas: 1 }))
    {
        return None;
    }
    let (copy, mut leaving) = (
        first_copy(context.snapshot, context.service)?,
        held.to_vec(),
    );
    let kept = held
        .iter()
        .position(|slot| slot.live().any(|it| it.node_id == copy.node_id));
    let staying = Vec::from_iter(kept.map(|index| leaving.remove(index)));
    Some(Demand::new(staying, leaving, std::iter::empty(), 0))
}

/// Keeps the lowest slots if each has a volume of its own, because a new deployment gets their volumes.
pub(super) fn lowest_slots<'a, 'b>(
    context: &Context<'_>,
    held: &[&'b Slot<'a>],
    replicas: u64,
) -> Option<Demand<'a, 'b>> {
    let replicas = usize::try_from(replicas)
        .ok()
        .filter(|it| *it < held.len())?;
    of_service(context.service)
        .iter()
        .find(|it| it.scope == Scope::Slot)?;
    let mut staying = held.to_vec();
    staying.sort_by_key(|slot| &slot.id);
    let leaving = staying.split_off(replicas);
    Some(Demand::new(staying, leaving, std::iter::empty(), 0))
}

/// Returns why a task stays on its drained node.
pub(super) fn stays(context: &Context<'_>, task: &Task) -> Option<Wait> {
    let site = Some(task)
        .filter(|task| is_tied(task))
        .map(|it| Site::of(context.snapshot, it))?;
    let name = &site.bound().filter(|it| it.node_id == task.node_id)?.name;
    Some(Wait::new(
        format!(
            "its volume {name} to leave the node: {}",
            free_from_volume(name)
        ),
        None,
    ))
}
