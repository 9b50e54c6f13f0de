//! The commands that several checks advise.

use skep_model::{
    labels::STACK,
    machine::{self, Pairs},
    node,
    reason::Notice,
};
use skep_proto::v1::{
    Node, NodeRole, Service, Task, TaskState, node_spec::Availability, node_status::State,
};

use super::facts::{Facts, is_engine};

/// Returns the advice for a change of managers while Docker engines are among them. A demotion in the wrong order would
/// stop the services for managers.
pub(super) fn takeover(facts: &Facts) -> Option<String> {
    let mut managers = facts
        .nodes
        .iter()
        .filter(|it| it.role() == NodeRole::Manager);
    let advice = "finish the takeover from Docker (swarmctl takeover), or undo it";
    managers.any(is_engine).then(|| advice.to_owned())
}

/// Returns the advice for a failed task. One that could not start has no log, and a health check has its own output.
pub(super) fn cause(service: &str, failed: Option<&Task>) -> String {
    let logs = format!("swarmctl service logs --since 24h {service}");
    match failed.map(|task| task.status()) {
        Some(status) if status.state() == TaskState::Rejected => "fix that cause".to_owned(),
        Some(status) if Notice::FailedChecks.rest(&status.err).is_some() => {
            format!("fix the health check, or the problem that it reports ({logs})")
        }
        _ => format!("find the cause ({logs}), fix it"),
    }
}

/// Returns the command that undoes the last update. After a failed deploy, only that for the stack ends its finding.
pub(super) fn rollback(facts: &Facts, service: &Service) -> String {
    let annotations = service.spec().annotations();
    let deploy = facts.deploy_of(service);
    let has_failed = deploy.is_some_and(|deploy| deploy.has_failed() && deploy.revision.number > 1);
    match annotations.labels.get(STACK).filter(|_| has_failed) {
        Some(stack) => format!("swarmctl stack rollback {}", word(stack)),
        None => format!("swarmctl service rollback {}", annotations.name),
    }
}

/// Returns the command that starts a node, with the machine on which it must run.
pub(super) fn start(node: &Node) -> String {
    let unit = if is_engine(node) { "docker" } else { "swarmd" };
    format!("on {}: systemctl start {unit}", node::name(node))
}

/// Returns the number of nodes with the name of this one, including itself.
fn namesakes(facts: &Facts, node: &Node) -> usize {
    let name = node::name(node);
    let is_same = |other: &&Node| node::name(other) == name || node::hostname(other) == name;
    facts.nodes.iter().filter(is_same).count()
}

/// Returns the name of a node for a command. Only an ambiguous name is replaced by the ID.
pub(super) fn node_name(facts: &Facts, id: &str) -> String {
    let node = facts.node(id).filter(|node| namesakes(facts, node) == 1);
    word(node.map_or(id, node::name))
}

/// Returns the name of a node's machine for a command. That name, or else the ID of the engine, means both daemons.
pub(super) fn machine_name(facts: &Facts, node: &Node) -> String {
    match Pairs::among(&facts.nodes).of(&node.id) {
        Some(pair) if namesakes(facts, node) == 2 => word(node::name(&pair.swarmd)),
        Some(pair) => pair.engine.id.clone(),
        None => node_name(facts, &node.id),
    }
}

/// Returns the command that removes nodes.
pub(super) fn remove(facts: &Facts, nodes: &[&Node]) -> String {
    let name = |node: &Node| match nodes {
        // `node demote` refuses the name of a machine whose engine is a manager.
        [engine, swarmd]
            if machine::swarmd_id(engine) == Some(&swarmd.id)
                && engine.spec().desired_role() == NodeRole::Worker
                && namesakes(facts, node) == 2 =>
        {
            machine_name(facts, node)
        }
        _ => node_name(facts, &node.id),
    };
    let names = |only_managers: bool| {
        let nodes = nodes.iter();
        let nodes =
            nodes.filter(|node| !only_managers || node.spec().desired_role() == NodeRole::Manager);
        let mut names = Vec::from_iter(nodes.map(|node| name(node)));
        names.dedup();
        names.join(" ")
    };
    match (&*names(true), names(false)) {
        ("", all) => format!("swarmctl node rm {all}"),
        (managers, all) => format!("swarmctl node demote {managers} && swarmctl node rm {all}"),
    }
}

/// Returns the advice that lets a node get tasks again. `None` if it is active and not down.
pub(super) fn revive(facts: &Facts, node: &Node) -> Option<String> {
    let name = node::name(node);
    if node.status().state() == State::Down {
        return Some(format!("start {name} ({})", start(node)));
    }
    // A `swarmd` alone would start the engine's tasks with other volumes.
    (node.spec().availability() != Availability::Active).then(|| {
        format!(
            "activate {name} (swarmctl node activate {})",
            machine_name(facts, node)
        )
    })
}

/// Returns a name or a path for a command. It has quotes only if it needs them.
pub(super) fn word(text: &str) -> String {
    match text
        .chars()
        .all(|letter| letter.is_ascii_alphanumeric() || "/._-".contains(letter))
    {
        true => text.to_owned(),
        false => quoted(text),
    }
}

/// Returns a text as one word for a shell.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
