//! The slots of jobs. A job's tasks run once, and are restarted only if they fail.

use skep_proto::v1::{Node, ReplicatedJob, node_spec::Availability, node_status};

use super::{context::Context, demand::Demand, global::Requirements, slots::Slot};
use crate::{
    facts::{is_invalid, node_of},
    ids::NodeId,
    slot_id::SlotId,
    time::Time,
};

/// Returns the slots of a replicated job: one for each completion, numbered from 0. At most
/// `max_concurrent` of them are live at the same time.
pub(super) fn replicated<'a, 'b>(job: &ReplicatedJob, held: Vec<&'b Slot<'a>>) -> Demand<'a, 'b> {
    let live = held.iter().filter(|slot| slot.live().next().is_some());
    let free = job.max_concurrent.saturating_sub(live.count() as u64);
    let numbers = (0..job.total_completions).map(SlotId::Number);
    Demand::new(held, Vec::new(), numbers, free)
}

/// Returns the slots of a global job: one on each suitable node that is ready and active.
///
/// Nodes that joined after the start of the job do not run it. SwarmKit has the same rule.
pub(super) fn global<'a, 'b>(context: &Context<'_>, held: Vec<&'b Slot<'a>>) -> Demand<'a, 'b> {
    let requirements = Requirements::of(context);
    let (leaving, staying): (Vec<_>, Vec<_>) = held.into_iter().partition(|slot| {
        // Tasks that have ended stay as the result of the job.
        slot.live().any(|task| {
            let node = node_of(context.snapshot, task);
            is_invalid(node) || node.is_some_and(|node| requirements.is_on_other_side(node))
        })
    });
    let started = started(context);
    let suitable = context.snapshot.all::<Node>().filter(|node| {
        requirements.are_met_by(node)
            && !requirements.is_served(context, node, &staying)
            && node.status().state() == node_status::State::Ready
            && node.spec().availability() == Availability::Active
            && node.meta().created_at.map(Time::from) <= Some(started)
    });
    let suitable = Vec::from_iter(suitable).into_iter();
    Demand::new(
        staying,
        leaving,
        suitable.map(|node| SlotId::Node(NodeId::of(node).clone())),
        u64::MAX,
    )
}

/// Returns the time at which the current iteration of the job was requested.
pub(super) fn started(context: &Context<'_>) -> Time {
    let status = context.service.job_status.as_ref();
    status
        .and_then(|status| status.last_execution)
        .or(context.service.meta().created_at)
        .map(Time::from)
        .unwrap_or_default()
}
