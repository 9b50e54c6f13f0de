//! Checks for tasks that do not start, and for global services without a node.

use std::cell::LazyCell;

use skep_model::{
    constraint, node,
    reason::{Obstacle, Waiting, after_removal},
    volume::{self, split},
};
use skep_proto::{
    skep::VolumeRecord,
    v1::{Node, Service, Task, TaskState, service_spec::Mode},
};

use super::{
    advice, causes,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

/// A task is reported if it is still not running this many seconds after its creation.
pub(super) const MAX_START_SECONDS: i64 = 60;

/// A task that finds no node counts as a consequence of one that went down within this many seconds of its creation.
const SAME_TIME_SECONDS: i64 = 180;

/// The time for a task that waits for an absent node, or for the node of its volume. Only an election ends such a wait without help.
const MAX_NODE_SECONDS: i64 = 3;

pub(super) fn check(facts: &Facts, service: &Service, tasks: &[&Task]) -> Option<Diagnosis> {
    without_node(facts, service).or_else(|| missing_tasks(facts, service, tasks))
}

fn without_node(facts: &Facts, service: &Service) -> Option<Diagnosis> {
    let reason = facts.unplaced.get(&service.id)?;
    let name = &service.spec().annotations().name;
    Some(Diagnosis {
        severity: Severity::Critical,
        topic: Kind::Service.of(name).caused_by(causes::of_service(facts, service, &[])),
        problem: format!("the global service {name} waits for {reason}"),
        consequence: "The service runs on no node.".to_owned(),
        remedy: more_nodes(facts, service).unwrap_or_else(|| {
            format!("fix this cause on a node, or change the service: swarmctl service update {name} OPTIONS")
        }),
    })
}

fn missing_tasks(facts: &Facts, service: &Service, tasks: &[&Task]) -> Option<Diagnosis> {
    let status = facts.statuses.get(&service.id)?;
    let (running, desired) = (status.running_tasks, status.desired_tasks);
    let lacks_node = LazyCell::new(|| causes::of_service(facts, service, tasks).is_some());
    let waiting = tasks.iter().filter(|task| {
        let limit = match Waiting::of(&task.status().err) {
            Some(Waiting::Volume { .. }) => MAX_NODE_SECONDS,
            Some(Waiting::NoNode { .. }) if *lacks_node => MAX_NODE_SECONDS,
            _ => MAX_START_SECONDS,
        };
        task.desired_state() <= TaskState::Running
            && task.status().state() < TaskState::Running
            && facts.seconds_since(task.meta().created_at) > limit
    });
    let task = waiting.max_by_key(|task| &task.status().err)?;
    let reason = &*task.status().err;
    // With start-first, all old tasks can run while an update waits for a new one.
    if running >= desired && reason.is_empty() {
        return None;
    }
    let name = &service.spec().annotations().name;
    let waiting = Waiting::of(reason);
    let age = facts.seconds_since(task.meta().created_at);
    let absent = facts.down().find(|down| match &waiting {
        Some(Waiting::Volume { node, .. } | Waiting::EarlierTask(node)) => node::name(down) == node,
        _ => (facts.seconds_since(down.meta().updated_at) - age).abs() < SAME_TIME_SECONDS,
    });
    let cause =
        causes::of_task(facts, service, task, tasks).or_else(|| absent.and_then(causes::absence));
    let is_replicated = matches!(service.spec().mode, Some(Mode::Replicated(_)));
    let is_full =
        matches!(waiting, Some(Waiting::NoNode { .. })) && (1..desired).contains(&running);
    let remedy = waiting
        .as_ref()
        .and_then(|waiting| remedy(facts, service, waiting));
    let remedy = remedy.or_else(|| more_nodes(facts, service));
    let remedy = remedy.unwrap_or_else(|| match is_replicated && is_full {
        true => format!("add nodes, or run fewer tasks: swarmctl service scale {name}={running}"),
        false if matches!(waiting, Some(Waiting::NoNode { .. })) => {
            format!(
                "add a node that suits it, or relax its constraints and reservations; see swarmctl service ps {name}"
            )
        }
        false => format!("swarmctl service ps {name}"),
    });
    let reason = waiting.map_or_else(|| reason.to_owned(), |waiting| describe(facts, waiting));
    Some(Diagnosis {
        severity: match running {
            0 => Severity::Critical,
            _ => Severity::Warning,
        },
        topic: Kind::Service.of(name).caused_by(cause),
        problem: match reason.as_str() {
            "" if task.status().state() == TaskState::Starting => {
                format!("{running} of {desired} tasks of {name} run: one has not become healthy")
            }
            "" => format!(
                "{running} of {desired} tasks of {name} run: {}",
                task.status().message
            ),
            _ if running >= desired => format!("a new task of {name} waits: {reason}"),
            _ => format!("{running} of {desired} tasks of {name} run: {reason}"),
        },
        consequence: match running {
            0 => "The service does not run.",
            _ => "The other tasks wait, or fail when they start.",
        }
        .to_owned(),
        remedy,
    })
}

/// Returns the reason why a task waits. The scheduler knows only the ID of a removed node, which tells users nothing.
fn describe(facts: &Facts, mut waiting: Waiting) -> String {
    if let Waiting::Volume {
        node: name,
        obstacle: Obstacle::Left | Obstacle::Lost,
        ..
    } = &mut waiting
        && facts
            .nodes
            .iter()
            .all(|node| node::name(node) != name.as_str())
    {
        *name = "a server".to_owned();
    }
    waiting.problem()
}

/// Returns the scheduler's remedy. If the node of the task's volume can take tasks again, that comes first.
fn remedy(facts: &Facts, service: &Service, waiting: &Waiting) -> Option<String> {
    let remedy = waiting.remedy()?;
    if let Waiting::Volume {
        name,
        obstacle: Obstacle::Apart { name: other, .. },
        ..
    } = waiting
        && let [Some(one), Some(other)] =
            [name, other].map(|name| facts.account.primary(name)?.record.as_ref())
    {
        return Some(split::remedy(one, other, &facts.volumes, |id| {
            facts.node(id).map(|node| node::name(node).to_owned())
        }));
    }
    if let Waiting::Volume {
        node,
        obstacle: Obstacle::Closed,
        ..
    } = waiting
        && let Some(VolumeRecord { name, .. }) = facts.volumes.iter().find(|record| {
            record.outdated
                && facts.node_name(&record.node_id) == *node
                && facts.account.primary(&record.name).is_none()
                && volume::named(service.spec().task()).any(|mount| mount.source == record.name)
        })
    {
        return Some(format!(
            "continue on the stale copy with `swarmctl volume use {name} --node {node}`, or start empty with \
             `swarmctl volume use {name} --empty --node {node}`"
        ));
    }
    let Waiting::Volume {
        name,
        node,
        obstacle: Obstacle::Absent { .. } | Obstacle::Lost | Obstacle::Unfit { .. },
    } = waiting
    else {
        return Some(remedy);
    };
    let records = facts
        .volumes
        .iter()
        .filter(|record| record.name == *name && !record.outdated);
    // Its disk may be back under another ID, with newer data than the standby.
    if records
        .clone()
        .any(|record| record.node_id == *node && facts.node(node).is_none())
    {
        return Some(format!(
            "{}. Or continue on the standby with `swarmctl volume failover {name}`",
            after_removal(name)
        ));
    }
    let holders = records.filter_map(|record| facts.node(&record.node_id));
    let mut holders = holders.filter(|holder| node::name(holder) == node);
    Some(
        match holders.find_map(|holder| advice::revive(facts, holder)) {
            Some(revive) => format!("{revive}. Or {remedy}"),
            None => remedy,
        },
    )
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
