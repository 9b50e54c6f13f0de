//! Shows what Skep's nodes have found out about their overlay networks.

use skep_model::{
    labels,
    node::{self, label},
    overlay,
};
use skep_proto::v1::node_status::State;

use super::{
    facts::Facts,
    finding::{Finding, Severity},
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    // A node that is down has a finding already.
    let ready = facts
        .nodes
        .iter()
        .filter(|it| it.status().state() == State::Ready);
    let name = |id: &str| ready.clone().find(|it| it.id == id).map(node::name);
    for report in &facts.reports {
        for problem in &report.problems {
            let (severity, place, consequence) =
                match (name(&report.node_id), name(&problem.peer_id)) {
                    (Some(node), Some(peer)) => (
                        Severity::Critical,
                        format!("from {node} to {peer}"),
                        "Connections between the tasks of these nodes hang.",
                    ),
                    (Some(node), None) if problem.peer_id.is_empty() => (
                        Severity::Warning,
                        format!("on {node}"),
                        "Some traffic through this node does not reach its destination.",
                    ),
                    _ => continue,
                };
            findings.push(Finding {
                severity,
                check: "network",
                problem: format!("{place}: {}", problem.text),
                consequence: consequence.to_owned(),
                remedy: problem.remedy.clone(),
            });
        }
    }
    // Without such a service, nothing is missing.
    let mut endpoints = facts.services.iter().flat_map(|it| &it.endpoint);
    if facts.tasks.iter().all(|it| it.networks.is_empty())
        && endpoints.all(|it| it.virtual_ips.is_empty())
    {
        return;
    }
    let encrypts_all = facts
        .cluster
        .spec()
        .annotations()
        .labels
        .get(labels::ENCRYPT.name)
        .is_some_and(|it| it == "true");
    let mut drivers = facts.networks.iter().flat_map(|it| &it.0.driver_state);
    let encrypts = encrypts_all || drivers.any(|it| it.options.contains_key("encrypted"));
    for node in ready {
        findings.extend(
            label(node, overlay::NO_ENCRYPTION)
                .filter(|_| encrypts)
                .map(|reason| Finding {
                    severity: Severity::Warning,
                    check: "network",
                    problem: format!(
                        "{} cannot encrypt networks: {reason}",
                        node::name(node).to_owned()
                    ),
                    consequence: "It gets no tasks with encrypted networks.".to_owned(),
                    remedy: format!(
                        "remove this cause, and restart the node (on {}: systemctl restart swarmd)",
                        node::name(node).to_owned()
                    ),
                }),
        );
        findings.extend(label(node, overlay::UNAVAILABLE).map(|reason| {
            Finding {
                severity: Severity::Warning,
                check: "network",
                problem: format!(
                    "{} has no overlay networks: {reason}",
                    node::name(node).to_owned()
                ),
                consequence:
                    "It gets no tasks with networks, and publishes no ports of the routing mesh."
                        .to_owned(),
                remedy: format!(
                    "remove this cause, and restart the node (on {}: systemctl restart swarmd)",
                    node::name(node).to_owned()
                ),
            }
        }));
    }
}
