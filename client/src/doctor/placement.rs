//! Checks for tasks that do not start, and for global services without a node.

use skep_model::{constraint, node};
use skep_proto::v1::{Node, Service, Task, TaskState, service_spec::Mode};

use super::{
    advice,
    facts::Facts,
    finding::{Finding, Severity},
};

/// A task is reported if it is still not running this many seconds after its creation.
const MAX_START_SECONDS: i64 = 60;

/// The same for a task that waits for the node of its volume. Only an election ends such a wait without help.
const MAX_VOLUME_SECONDS: i64 = 3;

/// The beginning of the scheduler's reason if a task waits for the node of its volume.
const VOLUME: &str = "no suitable node (its volume ";

pub(super) fn check(facts: &Facts, service: &Service, tasks: &[&Task]) -> Option<Finding> {
    without_node(facts, service).or_else(|| missing_tasks(facts, service, tasks))
}

fn without_node(facts: &Facts, service: &Service) -> Option<Finding> {
    let reason = facts.unplaced.get(&service.id)?;
    let name = &service.spec().annotations().name;
    Some(Finding {
        severity: Severity::Critical,
        check: "services",
        problem: format!("the global service {name} waits for {reason}"),
        consequence: "It runs nowhere.".to_owned(),
        remedy: more_nodes(facts, service).unwrap_or_else(|| {
            format!("remove this cause on a node, or change the service: swarmctl service update {name} OPTIONS")
        }),
    })
}

fn missing_tasks(facts: &Facts, service: &Service, tasks: &[&Task]) -> Option<Finding> {
    let status = facts.statuses.get(&service.id)?;
    let (running, desired) = (status.running_tasks, status.desired_tasks);
    let waiting = tasks.iter().filter(|task| {
        let limit = match task.status().err.starts_with(VOLUME) {
            true => MAX_VOLUME_SECONDS,
            false => MAX_START_SECONDS,
        };
        task.desired_state() <= TaskState::Running
            && task.status().state() < TaskState::Running
            && facts.seconds_since(task.meta().created_at) > limit
    });
    let reason = waiting.map(|task| &*task.status().err).max()?;
    // With start-first, all old tasks can run while an update waits for a new one.
    if running >= desired && reason.is_empty() {
        return None;
    }
    let name = &service.spec().annotations().name;
    let (reason, remedy) = split_advice(facts, reason).unwrap_or_else(|| {
        let is_replicated = matches!(service.spec().mode, Some(Mode::Replicated(_)));
        let is_full = reason.starts_with("no suitable node") && (1..desired).contains(&running);
        let remedy = more_nodes(facts, service).unwrap_or_else(|| match is_replicated && is_full {
            true => {
                format!("add nodes, or run fewer tasks: swarmctl service scale {name}={running}")
            }
            false => format!("swarmctl service ps {name}"),
        });
        (reason, remedy)
    });
    Some(Finding {
        severity: match running {
            0 => Severity::Critical,
            _ => Severity::Warning,
        },
        check: "services",
        problem: match reason {
            "" => format!("{running} of {desired} tasks of {name} run"),
            _ if running >= desired => format!("a new task of {name} waits: {reason}"),
            _ => format!("{running} of {desired} tasks of {name} run: {reason}"),
        },
        consequence: "The other tasks wait, or fail when they start.".to_owned(),
        remedy,
    })
}

/// Splits a reason of the scheduler into the problem and the remedy, if it has one.
fn split_advice<'a>(facts: &Facts, reason: &'a str) -> Option<(&'a str, String)> {
    if let Some((reason, commands)) = reason.rsplit_once("; move it with ") {
        return Some((reason, volume(facts, reason, commands)));
    }
    if let Some((reason, command)) = reason.rsplit_once(". To stop it first: ") {
        return Some((
            reason,
            format!("stop the old task first: swarmctl {command}"),
        ));
    }
    let end = reason.find(')').filter(|_| reason.starts_with(VOLUME))?;
    let (reason, remedy) = reason.split_at(end + 1);
    Some((
        reason,
        remedy.trim_start_matches([';', ':', ' ']).to_owned(),
    ))
}

/// Returns the advice for a task that waits for its volume. The scheduler's `commands` do without the volume's node.
fn volume(facts: &Facts, reason: &str, commands: &str) -> String {
    let mut holders = facts.volumes.iter().filter_map(|record| {
        let node = facts.node(&record.node_id)?;
        let start = format!("{VOLUME}{} is on {},", record.name, node::name(node));
        (!record.outdated && reason.starts_with(&start)).then_some(node)
    });
    match holders.find_map(|it| advice::revive(facts, it)) {
        Some(revive) => format!("{revive}. Or move the volume with {commands}"),
        None => format!("move the volume with {commands}"),
    }
}

/// Returns the advice if the constraints of a service leave no node that gets tasks.
fn more_nodes(facts: &Facts, service: &Service) -> Option<String> {
    let placement = service.spec().task().placement.as_ref();
    let texts = placement.map_or(&[][..], |it| &it.constraints);
    let constraints = constraint::parse(texts).ok()?;
    let mut pairs = texts.iter().zip(&constraints);
    if let Some((text, _)) = pairs.find(|(_, it)| !facts.nodes.iter().any(|node| it.matches(node)))
    {
        let (text, name) = (advice::quoted(text), &service.spec().annotations().name);
        return Some(format!(
            "label or add such a node, or drop the constraint: swarmctl service update --constraint-rm {text} {name}"
        ));
    }
    let is_allowed = |node: &&Node| constraints.iter().all(|it| it.matches(node));
    let allowed = facts.nodes.iter().filter(is_allowed);
    let advice: Option<Vec<_>> = allowed.map(|it| advice::revive(facts, it)).collect();
    advice?.into_iter().min()
}
