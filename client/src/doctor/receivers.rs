//! Checks that notifications arrive.

use skep_model::{node, notify::Format};
use skep_proto::v1::{Node, NodeRole};

use super::{
    advice,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};
use crate::notify::ReceiverState;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let consequence = "You may not be notified of the next problem.";
    for receiver in &facts.receivers {
        let (name, error) = (&receiver.name, &receiver.delivery.error);
        findings.extend((!error.is_empty()).then(|| Diagnosis {
            topic: Kind::Receiver.of(name),
            severity: Severity::Warning,
            problem: format!("the receiver {name} does not get its notifications: {error}"),
            consequence: consequence.to_owned(),
            remedy: format!(
                "fix the cause, and try it (swarmctl notify test {name}), or remove it (swarmctl notify rm {name})"
            ),
        }));
    }
    let managers = facts
        .nodes
        .iter()
        .filter(|node| node.role() == NodeRole::Manager);
    let cannot_send = |node: &Node, state: &ReceiverState| {
        node.description.is_some()
            && Format::of(&state.receiver).is_some_and(|format| !format.feature().is_on(node))
    };
    let missed = facts
        .receivers
        .iter()
        .filter(|state| managers.clone().any(|node| cannot_send(node, state)));
    let missed = Vec::from_iter(missed.map(|state| &*state.name)).join(", ");
    let old = managers.filter(|node| facts.receivers.iter().any(|state| cannot_send(node, state)));
    let old = Vec::from_iter(old.map(node::name)).join(", ");
    if !old.is_empty() {
        findings.push(Diagnosis {
            topic: Kind::NoNotifier.of(""),
            severity: Severity::Warning,
            problem: format!("as a leader, {old} would send no notifications to {missed}"),
            consequence: consequence.to_owned(),
            remedy: advice::takeover(facts)
                .unwrap_or_else(|| "upgrade all managers: swarmctl cluster upgrade".to_owned()),
        });
    }
}
