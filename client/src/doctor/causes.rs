//! Finds the common cause of findings, so that it gives one message.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{constraint, disk_fault, https::is_proxy, node, reason::Waiting};
use skep_proto::v1::{Node, Service, Task, node_spec::Availability, node_status::State};

use super::{
    advice,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};

/// Returns the reason why a node takes no tasks, if there is one.
pub(super) fn absence(node: &Node) -> Option<Topic> {
    match (node.status().state(), node.spec().availability()) {
        (State::Down, _) => Some(Kind::NodeDown.of(node::name(node))),
        _ if disk_fault::is_reported(node) => Some(Kind::DiskFault.of(node::name(node))),
        (_, Availability::Active) => None,
        _ => Some(Kind::NodeDrained.on(node::name(node))),
    }
}

/// Returns the absence of the node that a service needs: one that has run it, or any if all that suit it are absent.
pub(super) fn of_service(facts: &Facts, service: &Service, tasks: &[&Task]) -> Option<Topic> {
    let placement = service.spec().task().placement.as_ref();
    let texts = placement.map_or(&[][..], |placement| &placement.constraints);
    let constraints = constraint::parse(texts).ok()?;
    let suits = |node: &&Node| {
        constraints
            .iter()
            .all(|constraint| constraint.matches(node))
    };
    let suitable = facts.nodes.iter().filter(suits);
    let used = BTreeSet::from_iter(tasks.iter().map(|task| &task.node_id));
    let left = suitable
        .clone()
        .filter(|node| used.contains(&node.id))
        .find_map(absence);
    left.or_else(|| {
        let absences: Option<Vec<Topic>> = suitable.map(absence).collect();
        absences?.into_iter().next()
    })
}

/// Returns the absence of the node for which a task waits. `tasks` are all those of its service.
pub(super) fn of_task(
    facts: &Facts,
    service: &Service,
    task: &Task,
    tasks: &[&Task],
) -> Option<Topic> {
    match Waiting::of(&task.status().err)? {
        Waiting::Volume { node: name, .. } => {
            let named = facts.nodes.iter().filter(|node| node::name(node) == name);
            named.filter_map(absence).next()
        }
        Waiting::NoNode { .. } => of_service(facts, service, tasks),
        _ => None,
    }
}

/// Joins the findings of different checks. It runs after all of them.
pub(super) fn link(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    link_proxy(facts, findings);
    link_paths(findings);
    // A drained node is only a problem while something waits for it. A machine with two nodes has one finding.
    let mut incidents = BTreeSet::from_iter(
        findings
            .iter()
            .map(|finding| finding.topic.incident.clone()),
    );
    for node in &facts.nodes {
        let topic = absence(node)
            .filter(|topic| topic.kind == Kind::NodeDrained && incidents.remove(&topic.id));
        findings.extend(topic.map(|topic| drained(facts, node, topic)));
    }
}

/// The proxy is missing for the reason that its service has.
fn link_proxy(facts: &Facts, findings: &mut [Diagnosis]) {
    let mut services = facts
        .services
        .iter()
        .map(|service| service.spec().annotations());
    let proxy = services.find(|annotations| is_proxy(annotations));
    let id = proxy.map(|annotations| Kind::Service.of(&annotations.name).id);
    let cause = findings
        .iter()
        .find(|finding| Some(&finding.topic.id) == id.as_ref());
    let cause = cause.map(|finding| finding.topic.clone());
    if let Some(finding) = findings
        .iter_mut()
        .find(|finding| finding.topic.kind == Kind::Proxy)
    {
        finding.topic = finding.topic.clone().caused_by(cause);
    }
}

/// One firewall breaks the paths to and from all other nodes. So a path belongs to its end with more broken paths.
fn link_paths(findings: &mut [Diagnosis]) {
    let ends = |finding: &Diagnosis| match finding.topic.kind {
        Kind::Path => Vec::from_iter(finding.topic.object().split('/').map(str::to_owned)),
        _ => Vec::new(),
    };
    let mut counts = BTreeMap::<String, usize>::new();
    for end in findings.iter().flat_map(ends) {
        *counts.entry(end).or_default() += 1;
    }
    for finding in findings {
        let counted = ends(finding).into_iter().map(|end| (counts[&end], end));
        if let Some((2.., node)) = counted.max() {
            finding.topic.incident = Kind::Path.of(&node).id;
        }
    }
}

fn drained(facts: &Facts, node: &Node, topic: Topic) -> Diagnosis {
    let name = node::name(node);
    let state = match node.spec().availability() {
        Availability::Pause => "paused",
        _ => "drained",
    };
    Diagnosis {
        severity: Severity::Warning,
        topic,
        problem: format!("{name} is {state}"),
        consequence: "Tasks that need it or its volumes wait.".to_owned(),
        remedy: format!(
            "{}, or let other nodes take over (swarmctl node drain --move-volumes {})",
            advice::revive(facts, node).unwrap_or_default(),
            advice::machine_name(facts, node)
        ),
    }
}
