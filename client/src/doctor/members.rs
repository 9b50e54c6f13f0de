//! Finds the updates and drains that wait for a member of a quorum.

use skep_model::{labels::IGNORE_QUORUM, node, quorum::Group, reason::Notice};
use skep_proto::v1::{node_spec::Availability, update_status::UpdateState};

use super::{
    affected,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

/// Members also wait for each other in an ordinary update or drain. That is not reported for this many seconds.
const MAX_WAIT_SECONDS: i64 = 60;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let mut add = |object: &str, service: &str, problem: String, command: String| {
        let stacks = affected::of_services(facts, [service]);
        findings.push(Diagnosis {
            topic: Kind::Member.of(object).affecting(stacks),
            severity: Severity::Warning,
            problem,
            consequence: "Stopping another member could take the application down.".to_owned(),
            remedy: format!("bring that member back, or accept the risk: {command}"),
        });
    };
    for service in &facts.services {
        let name = &service.spec().annotations().name;
        if let Some(status) = &service.update_status
            && let UpdateState::Updating | UpdateState::RollbackStarted = status.state()
            && facts.seconds_since(status.started_at) > MAX_WAIT_SECONDS
            && let Some(reason) = Notice::Waits.rest(&status.message)
        {
            let command = format!("swarmctl service update --ignore-quorum {name}");
            add(
                name,
                name,
                format!("the update of {name} waits for {reason}"),
                command,
            );
        }
    }
    let groups = Group::all(&facts.services, &facts.tasks, &facts.nodes);
    let drained = facts.nodes.iter().filter(|node| {
        node.spec().availability() == Availability::Drain
            && facts.seconds_since(node.meta().updated_at) > MAX_WAIT_SECONDS
    });
    for node in drained {
        let (name, labels) = (node::name(node), &node.spec().annotations().labels);
        let ignored = IGNORE_QUORUM.get(labels).unwrap_or_default();
        let waiting = groups.iter().find_map(|group| {
            let mut members = group.on(&node.id);
            members.find_map(|member| Some((member, group.obstacle(member, &ignored)?)))
        });
        if let Some((member, reason)) = waiting
            && let Some(service) = facts.services.iter().find(|it| it.id == member.service_id)
        {
            let command = format!("swarmctl node drain --ignore-quorum {name}");
            let problem = format!("the drain of {name} waits for {reason}");
            add(name, &service.spec().annotations().name, problem, command);
        }
    }
}
