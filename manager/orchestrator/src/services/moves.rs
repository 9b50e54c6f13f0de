//! Moves of running tasks to other nodes: away from drained nodes and faulty disks and, if the service asks for it,
//! to nodes that have joined or returned.
//!
//! A move is done like an update: at most `parallelism` slots at a time, and in the order that the update
//! settings of the service request. So a drained node never takes a service down. If there is no room
//! elsewhere, the remaining tasks stay where they are. SwarmKit stops all tasks of a drained node at once.

use std::{collections::HashMap, sync::Arc};

use skep_proto::v1::{Node, TaskState};
use skep_store::Task;

use super::{
    context::Context,
    evacuation, exchange,
    global::Requirements,
    quorum::{Cause, Gate},
    restart::{self, has_left, is_leaving},
    slots::Slot,
    update::Update,
    volumes,
    wait::{self, Wait},
};
use crate::{facts::state, reconciler::Plan, scheduler, slot_id::SlotId, volumes::is_tied};

/// The slots of a service whose tasks must leave drained nodes.
struct Moves<'a, 'b> {
    /// The slots that have not begun to move, with the tasks that must leave.
    waiting: Vec<(&'b Slot<'a>, &'a Arc<Task>)>,
    /// The slots whose new task is not running yet.
    moving: Vec<&'b Slot<'a>>,
    /// The slots whose task is bound to its node by a volume.
    staying: Vec<(&'b Slot<'a>, &'a Arc<Task>, Wait)>,
}

impl<'a, 'b> Moves<'a, 'b> {
    fn of(context: &Context<'_>, slots: &[&'b Slot<'a>]) -> Self {
        let (mut waiting, mut moving, mut staying) = (Vec::new(), Vec::new(), Vec::new());
        for slot in slots {
            let leaving = slot.live().find(|task| is_leaving(context, task));
            match (leaving, slot.live().nth(1)) {
                (Some(task), None) => match volumes::stays(context, task) {
                    Some(wait) => staying.push((*slot, task, wait)),
                    None => waiting.push((*slot, task)),
                },
                (Some(_), Some(_)) => moving.push(*slot),
                (None, _) if has_left(context, slot) => moving.push(*slot),
                (None, _) => {}
            }
        }
        Self {
            waiting,
            moving,
            staying,
        }
    }
}

/// Plans the next moves. `is_free` tells for each slot whether no other decision has claimed it.
///
/// Returns whether no move is due.
pub(super) fn plan(
    context: &Context<'_>,
    slots: &[&Slot<'_>],
    update: &Update<'_, '_>,
    gate: Option<&Gate<'_>>,
    is_free: impl Fn(&SlotId) -> bool,
    plan: &mut Plan,
) -> bool {
    let mut moves = Moves::of(context, slots);
    if moves.waiting.is_empty() {
        moves.waiting = evacuation::due(context, slots, plan);
    }
    // With `rebalance`, planning is never done: a change in any slot can make another move necessary.
    let is_done = moves.waiting.is_empty()
        && moves.moving.is_empty()
        && moves.staying.is_empty()
        && !context.settings.rebalance;
    if moves.waiting.is_empty() && context.settings.rebalance {
        moves.waiting.extend(crowded(context, slots));
    }
    let next = match gate {
        Some(_) => usize::MAX,
        None => update.room(context, moves.moving.len()),
    };
    for (slot, task) in moves.waiting.into_iter().take(next) {
        if is_free(&slot.id) && gate.is_none_or(|gate| gate.admits(slot, Cause::Move(task))) {
            exchange::begin(context, slot, restart::successor(context, slot, task), plan);
        }
    }
    is_done
}

/// Returns what the tasks that must leave a drained node wait for.
pub(super) fn waits<'a, 'b>(
    context: &Context<'_>,
    slots: &[&'b Slot<'a>],
    update: &Update<'_, '_>,
    gate: Option<&Gate<'_>>,
) -> Vec<(&'b Slot<'a>, &'a Arc<Task>, Wait)> {
    let moves = Moves::of(context, slots);
    let next = update.room(context, moves.moving.len());
    let turn = match moves.moving.first() {
        Some(slot) => wait::start_of(context, slot),
        None => "the update of its service".to_owned(),
    };
    let waiting = moves.waiting.iter().enumerate();
    let waiting = waiting.filter_map(|(position, &(slot, task))| {
        let reason = match gate {
            Some(gate) => gate.obstacle(slot, Cause::Move(task))?.to_string(),
            None => (position >= next).then(|| turn.clone())?,
        };
        Some((slot, task, Wait::new(reason, None)))
    });
    let moving = moves.moving.iter().filter_map(|slot| {
        let task = slot.live().find(|task| is_leaving(context, task))?;
        let reason = wait::start_of(context, slot);
        Some((*slot, task, Wait::new(reason, None)))
    });
    waiting.chain(moving).chain(moves.staying).collect()
}

/// Returns a slot on the node with the most tasks of the service. Returns `None` unless another suitable node has at
/// least two tasks fewer.
fn crowded<'a, 'b>(
    context: &Context<'a>,
    slots: &[&'b Slot<'a>],
) -> Option<(&'b Slot<'a>, &'a Arc<Task>)> {
    let mut running = HashMap::<&str, Vec<_>>::new();
    for slot in slots {
        match slot.live().collect::<Vec<_>>()[..] {
            [task] if state(task) == TaskState::Running => {
                running
                    .entry(&task.node_id)
                    .or_default()
                    .push((*slot, task));
            }
            // The number of tasks on each node is not known before all of them are running.
            _ => return None,
        }
    }
    let count = |node: &Node| running.get(node.id.as_str()).map_or(0, Vec::len);
    let (_, most) = running
        .iter()
        .max_by_key(|(id, tasks)| (tasks.len(), **id))?;
    let &(slot, task) = most.last()?;
    // The scheduler places the successor by the current labels of the service. If it chose the same node again, the
    // task would be restarted for ever.
    let successor = Task {
        node_id: task.node_id.clone(),
        ..restart::successor(context, slot, task)
    };
    if is_tied(&successor) || !scheduler::spreads_evenly(context.snapshot, &successor) {
        return None;
    }
    let requirements = Requirements::of(context);
    let has_room = context.snapshot.all::<Node>().any(|node| {
        count(node) + 2 <= most.len()
            && requirements.are_met_by(node)
            && scheduler::would_leave_for(context.snapshot, &successor, node, context.now)
    });
    has_room.then_some((slot, task))
}
