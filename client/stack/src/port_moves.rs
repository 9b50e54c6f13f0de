//! Orders the services between which a deploy moves a published port. This module does no I/O.

use std::collections::BTreeSet;

use skep_proto::{
    skep::{StackDependency, stack_dependency::Condition},
    v1::{PortConfig, ServiceSpec, port_config::PublishMode},
};

use crate::step::{Action, Step};

/// Lets each step wait for the services whose ports it takes. Returns an error for each move that has no such order.
///
/// The managers refuse a port that another service has. A failed update of that service also needs its port back.
pub(crate) fn order(steps: &mut [Step]) -> Vec<String> {
    let mut errors = Vec::new();
    for taker in 0..steps.len() {
        for owner in (0..steps.len()).filter(|&owner| owner != taker) {
            let Some(port) = moved_port(&steps[owner], &steps[taker]) else {
                continue;
            };
            let (from, to) = (steps[owner].name(), steps[taker].name());
            if waits_for(steps, from, to) {
                errors.push(format!(
                    "{to} takes the port {port} from {from}, but {from} must wait for {to}; deploy once without that \
                     port, and then add it"
                ));
            } else if !waits_for(steps, to, from) {
                let dependency = StackDependency {
                    service: from.to_owned(),
                    condition: Condition::Started.into(),
                };
                steps[taker].dependencies.push(dependency);
            }
        }
    }
    errors
}

/// Returns the number of a port that `owner` gives up, and that `taker` cannot publish until then.
fn moved_port(owner: &Step, taker: &Step) -> Option<u32> {
    let stored = owner.stored.as_ref()?;
    let moved = published(&taker.spec).find(|port| {
        let blocks = |spec: &ServiceSpec| published(spec).any(|other| conflict(port, other));
        blocks(stored.spec()) && !blocks(&owner.spec)
    });
    moved.map(|port| port.published_port)
}

fn published(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports.filter(|port| port.published_port != 0)
}

/// Whether two services cannot have these ports at the same time. With host-mode ports, they can use different nodes.
fn conflict(one: &PortConfig, other: &PortConfig) -> bool {
    (one.published_port, one.protocol) == (other.published_port, other.protocol)
        && [one, other]
            .iter()
            .any(|port| port.publish_mode() != PublishMode::Host)
}

/// Whether the change of the service `waiter` begins only after that of `other`, directly or through further services.
fn waits_for(steps: &[Step], waiter: &str, other: &str) -> bool {
    let (mut open, mut reached) = (vec![waiter], BTreeSet::new());
    while let Some(name) = open.pop() {
        // An unchanged service waits for nothing.
        let step = steps
            .iter()
            .find(|step| step.name() == name && step.action != Action::Keep);
        for dependency in step.iter().flat_map(|step| &step.dependencies) {
            if reached.insert(dependency.service.as_str()) {
                open.push(&dependency.service);
            }
        }
    }
    reached.contains(other)
}
