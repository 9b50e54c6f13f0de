//! Checks that services stay with their local volumes.

use std::collections::BTreeSet;

use skep_model::{
    executor::HIDDEN_VOLUME,
    features::VOLUMES,
    node,
    volume::{has_local, starts_empty},
};
use skep_proto::v1::NodeRole;

use super::{
    advice,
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
    let (unaware, ids): (Vec<&str>, Vec<&str>) =
        unaware.map(|it| (node::name(it), &*it.id)).unzip();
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
                    ids.join(" ")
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
    let owned = facts.volumes.iter().filter(|it| !it.services.is_empty());
    let earlier: BTreeSet<&String> = owned.flat_map(|it| &it.earlier_service_ids).collect();
    let names: Vec<&str> = services()
        .filter(|it| earlier.contains(&it.id))
        .map(|it| &*it.spec().annotations().name)
        .collect();
    if !names.is_empty() {
        findings.push(warn(Kind::Unbound.of(""),
            format!("these services are not bound to their volumes: {}", names.join(", ")),
            "If its node is down, drained or paused, a task starts on another one with an empty volume.",
            "swarmctl volume bind",
        ));
    }
}
