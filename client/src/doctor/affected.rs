//! Finds the stacks that a finding affects.
//!
//! [`add_stacks`] knows the kinds whose ID names a service, a volume, a domain or a node. Any other check calls
//! [`Topic::affecting`] with the result of [`of_services`] or [`of_volumes`].

use std::collections::BTreeSet;

use skep_model::{https::is_proxy, labels::STACK, node};
use skep_proto::v1::{Service, TaskState};

use super::{
    facts::Facts,
    finding::Diagnosis,
    topic::{Kind, Topic},
};

pub(super) fn add_stacks(facts: &Facts, findings: &mut [Diagnosis]) {
    for finding in findings {
        let stacks = of_topic(facts, &finding.topic);
        finding.topic.stacks.extend(stacks);
    }
}

fn of_topic(facts: &Facts, topic: &Topic) -> BTreeSet<String> {
    let object = topic.object();
    let (first, rest) = object.split_once('/').unwrap_or((object, ""));
    match topic.kind {
        Kind::Deploy => [object.to_owned()].into(),
        Kind::Service
        | Kind::Update
        | Kind::Job
        | Kind::DockerSocket
        | Kind::Bypass
        | Kind::ClosedRoute
        | Kind::Isolation => of_services(facts, [first]),
        Kind::Proxy | Kind::Domain => {
            let sites = facts
                .sites
                .iter()
                .filter(|site| object.is_empty() || site.domain.as_str() == object);
            of_services(facts, sites.map(|site| &*site.service))
        }
        Kind::Backup => of_volumes(facts, &[object]),
        Kind::Primary | Kind::Damage | Kind::ForeignWriter | Kind::HiddenVolume => {
            of_volumes(facts, &[rest])
        }
        Kind::Disk | Kind::DiskFault | Kind::Shortage | Kind::Path => of_node(facts, first),
        _ => BTreeSet::new(),
    }
}

/// Returns the stacks of the services that match. The proxy is no application of the user.
pub(super) fn matching(facts: &Facts, is_affected: impl Fn(&Service) -> bool) -> BTreeSet<String> {
    let services = facts.services.iter().filter(|service| is_affected(service));
    services
        .map(|service| service.spec().annotations())
        .filter(|annotations| !is_proxy(annotations))
        .map(|annotations| {
            annotations
                .labels
                .get(STACK)
                .unwrap_or(&annotations.name)
                .clone()
        })
        .collect()
}

/// Returns the stacks of the services with these names.
pub(super) fn of_services<'a>(
    facts: &Facts,
    names: impl IntoIterator<Item = &'a str>,
) -> BTreeSet<String> {
    let names = BTreeSet::from_iter(names);
    matching(facts, |service| {
        names.contains(&*service.spec().annotations().name)
    })
}

/// Returns the stacks that own or mount the volumes with these names.
pub(super) fn of_volumes(facts: &Facts, names: &[&str]) -> BTreeSet<String> {
    let records = facts
        .volumes
        .iter()
        .filter(|record| names.contains(&&*record.name));
    let copies = facts
        .account
        .volumes
        .iter()
        .filter(|copy| names.contains(&&*copy.name));
    let owners = records.flat_map(|record| &record.services);
    let users = copies.flat_map(|copy| &copy.users);
    of_services(facts, owners.chain(users).map(String::as_str))
}

/// Returns the stacks with running tasks on the node with this name.
fn of_node(facts: &Facts, name: &str) -> BTreeSet<String> {
    let nodes = Vec::from_iter(facts.nodes.iter().filter(|node| node::name(node) == name));
    let tasks = facts.tasks.iter().filter(|task| {
        task.status().state() == TaskState::Running
            && nodes.iter().any(|node| node.id == task.node_id)
    });
    let ids = BTreeSet::from_iter(tasks.map(|task| &task.service_id));
    matching(facts, |service| ids.contains(&service.id))
}
