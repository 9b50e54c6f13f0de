//! Checks that services stay with their local volumes.

use std::collections::BTreeSet;

use skep_model::{
    compose,
    executor::HIDDEN_VOLUME,
    features::VOLUMES,
    labels::TOGETHER,
    node,
    volume::{has_local, starts_empty},
};
use skep_proto::{skep::LocalVolume, v1::NodeRole};

use super::{
    advice, affected,
    disks::topic,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let warn = |topic: Topic, problem: String, consequence: &str, remedy: &str| Diagnosis {
        severity: Severity::Warning,
        topic,
        problem,
        consequence: consequence.to_owned(),
        remedy: remedy.to_owned(),
    };
    let services = || {
        facts
            .services
            .iter()
            .filter(|it| has_local(it.spec().task()) && !starts_empty(it.spec()))
    };
    let unaware = facts
        .nodes
        .iter()
        .filter(|it| it.role() == NodeRole::Manager && !VOLUMES.is_on(it));
    let (unaware, targets): (Vec<&str>, Vec<String>) = unaware
        .map(|it| (node::name(it), advice::node_name(facts, &it.id)))
        .unzip();
    if !unaware.is_empty() && services().next().is_some() {
        findings.push(warn(
            Kind::OldManagers.of("volumes"),
            format!(
                "as a leader, {} would not know where volumes are",
                unaware.join(", ")
            ),
            "A task could then start on another node with an empty volume. Volumes cannot move.",
            &advice::takeover(facts).unwrap_or_else(|| {
                format!(
                    "upgrade swarmd on these managers, or demote them: swarmctl node demote {}",
                    targets.join(" ")
                )
            }),
        ));
    }
    for node in &facts.nodes {
        let engine = node
            .description
            .as_ref()
            .and_then(|description| description.engine.as_ref());
        for (label, path) in engine.into_iter().flat_map(|engine| &engine.labels) {
            let (Some(volume), host) = (label.strip_prefix(HIDDEN_VOLUME), node::name(node)) else {
                continue;
            };
            findings.push(warn(Kind::HiddenVolume.of(&format!("{host}/{volume}")),
                format!("the volume {volume} on {host} has data that tasks no longer see"),
                &format!("An earlier version kept two copies of a directory that the image declares as a volume. Tasks continue on one of them, and the other is in {path}."),
                &format!("save what you need (swarmctl volume export {volume} FILE --node {host}), then remove it (swarmctl volume rm {volume} --node {host})"),
            ));
        }
    }
    findings.extend(hidden_copies(facts));
    let owned = facts.volumes.iter().filter(|it| !it.services.is_empty());
    let earlier: BTreeSet<&String> = owned.flat_map(|it| &it.earlier_service_ids).collect();
    let names: Vec<&str> = services()
        .filter(|it| earlier.contains(&it.id))
        .map(|it| &*it.spec().annotations().name)
        .collect();
    if !names.is_empty() {
        findings.push(warn(Kind::Unbound.of("").affecting(affected::of_services(facts, names.iter().copied())),
            format!("these services are not bound to their volumes: {}", names.join(", ")),
            "If its node is down, drained or paused, a task starts on another one with an empty volume.",
            "swarmctl volume bind",
        ));
    }
}

/// A node that was down during the first deploy has such a copy, and so has one whose task wrote while it was cut off.
fn hidden_copies(facts: &Facts) -> impl Iterator<Item = Diagnosis> {
    let account = &facts.account;
    let primaries = account
        .volumes
        .iter()
        .filter(|copy| copy.main && is_only_copy_of_a_service(facts, copy));
    primaries.flat_map(|primary| account.hidden_by(primary)).map(|copy| {
        let (volume, node) = (&copy.name, account.node_name(&copy.node_id));
        Diagnosis {
            severity: Severity::Warning,
            topic: topic(Kind::HiddenVolume, node, volume),
            problem: format!("{node} has a copy of {volume} that no task sees"),
            consequence: "It may have data that the copy in use lacks. No backup has it.".to_owned(),
            remedy: format!(
                "read it (swarmctl volume export {volume} FILE --node {node}), then continue with it (swarmctl volume use {volume} --node {node}) \
                 or remove it (swarmctl volume rm {volume} --node {node})"
            ),
        }
    })
}

/// Under the rules of Swarm, and with the labels for caches and separate copies, further copies are expected.
fn is_only_copy_of_a_service(facts: &Facts, copy: &LocalVolume) -> bool {
    facts
        .services
        .iter()
        .map(|service| service.spec())
        .any(|spec| {
            let (name, labels) = (&spec.annotations().name, &spec.annotations().labels);
            copy.users.contains(name)
                && copy
                    .record
                    .as_ref()
                    .is_some_and(|record| record.services.contains(name))
                && compose::follows(spec.task())
                && !starts_empty(spec)
                && TOGETHER.get(labels) != Some(false)
        })
}
