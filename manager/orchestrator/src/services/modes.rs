//! Selects the rules for the mode of a service.

use skep_proto::v1::service_spec::Mode;

use super::{context::Context, demand::Demand, global, jobs, replicated, slots::Slot, volumes};

/// Determines what a service needs. `held` are its present slots, without dead ones.
pub(super) fn demand<'a, 'b>(context: &Context<'_>, held: Vec<&'b Slot<'a>>) -> Demand<'a, 'b> {
    let spec = context.service.spec();
    match &spec.mode {
        Some(Mode::Replicated(service)) => volumes::back_to_one(context, &held)
            .or_else(|| volumes::lowest_slots(context, &held, service.replicas))
            .unwrap_or_else(|| replicated::demand(held, service.replicas).paced(spec)),
        Some(Mode::Global(_)) => global::demand(context, held),
        Some(Mode::ReplicatedJob(job)) => jobs::replicated(job, held).paced(spec),
        Some(Mode::GlobalJob(_)) => jobs::global(context, held),
        // The API refuses services without a mode.
        None => Demand::new(held, Vec::new(), std::iter::empty(), 0),
    }
}
