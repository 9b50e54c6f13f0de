//! Shows what Skep's nodes have found out about their overlay networks.

use std::{collections::BTreeMap, net::IpAddr};

use skep_model::{
    labels,
    node::{self, label},
    overlay,
};
use skep_proto::v1::{Node, node_status::State};

use super::{
    encryption::overlay_address,
    facts::Facts,
    finding::{Diagnosis, Severity},
    health,
    topic::{Kind, Topic},
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    // A node that is down has a finding already.
    let ready = facts
        .nodes
        .iter()
        .filter(|it| it.status().state() == State::Ready);
    let name = |id: &str| ready.clone().find(|it| it.id == id).map(node::name);
    let shared = shared_addresses(facts, ready.clone());
    let is_behind = |id: &String| shared.values().flatten().any(|node| node.id == *id);
    let has_other_cause =
        |id: &String| is_behind(id) || facts.node(id).is_some_and(health::is_impaired);
    for (address, nodes) in &shared {
        let names = Vec::from_iter(nodes.iter().map(|node| node::name(node))).join(", ");
        findings.push(Diagnosis {
            topic: Kind::SharedAddress.of(&address.to_string()),
            severity: Severity::Critical,
            problem: format!("{names} share the address {address}, as behind one NAT, and lose overlay traffic"),
            consequence: "Connections between their tasks and those of other nodes hang.".to_owned(),
            remedy: format!(
                "give each an address at which all nodes reach it, such as that of a VPN: swarmctl node update --label-add {}=ADDRESS NODE",
                labels::ADDRESS
            ),
        });
    }
    for report in &facts.reports {
        for problem in &report.problems {
            if !problem.peer_id.is_empty()
                && [&report.node_id, &problem.peer_id]
                    .into_iter()
                    .any(has_other_cause)
            {
                continue;
            }
            let (topic, severity, place, consequence) =
                match (name(&report.node_id), name(&problem.peer_id)) {
                    (Some(node), Some(peer)) => (
                        Topic {
                            reporter: Some(node.to_owned()),
                            ..Kind::Path.of(&format!("{node}/{peer}"))
                        },
                        Severity::Critical,
                        format!("from {node} to {peer}"),
                        "Connections between the tasks of these nodes hang.",
                    ),
                    (Some(node), None) if problem.peer_id.is_empty() => (
                        Kind::NodeNetwork.on(node),
                        Severity::Warning,
                        format!("on {node}"),
                        "Some traffic through this node does not reach its destination.",
                    ),
                    _ => continue,
                };
            findings.push(Diagnosis {
                severity,
                topic,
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
                .map(|reason| Diagnosis {
                    severity: Severity::Warning,
                    topic: Kind::NoEncryption.on(node::name(node)),
                    problem: format!(
                        "{} cannot encrypt networks: {reason}",
                        node::name(node).to_owned()
                    ),
                    consequence: "It gets no tasks with encrypted networks.".to_owned(),
                    remedy: format!(
                        "fix this cause, and restart the node (on {}: systemctl restart swarmd)",
                        node::name(node).to_owned()
                    ),
                }),
        );
        findings.extend(label(node, overlay::UNAVAILABLE).map(|reason| {
            Diagnosis {
                severity: Severity::Warning,
                topic: Kind::NoOverlays.on(node::name(node)),
                problem: format!(
                    "{} has no overlay networks: {reason}",
                    node::name(node).to_owned()
                ),
                consequence:
                    "It gets no tasks with networks, and publishes no ports of the routing mesh."
                        .to_owned(),
                remedy: format!(
                    "fix this cause, and restart the node (on {}: systemctl restart swarmd)",
                    node::name(node).to_owned()
                ),
            }
        }));
    }
}

/// Returns the groups of nodes with one address and one port to which paths fail.
fn shared_addresses<'a>(
    facts: &Facts,
    nodes: impl Iterator<Item = &'a Node>,
) -> BTreeMap<IpAddr, Vec<&'a Node>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for node in nodes.filter(|node| label(node, overlay::PORT).is_none()) {
        if let Some(address) = overlay_address(node) {
            groups.entry(address).or_default().push(node);
        }
    }
    let problems = facts.reports.iter().flat_map(|report| &report.problems);
    let is_lost = |node: &&Node| problems.clone().any(|problem| problem.peer_id == node.id);
    groups.retain(|_, nodes| nodes.len() > 1 && nodes.iter().any(is_lost));
    groups
}
