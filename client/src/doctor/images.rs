//! Checks that the cluster still has the pushed images of its services.

use skep_model::{cluster_image, node};
use skep_proto::v1::node_status::State;

use super::{
    affected,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let is_up = |id: &String| {
        facts
            .node(id)
            .is_some_and(|it| it.status().state() != State::Down)
    };
    for image in facts
        .images
        .iter()
        .filter(|it| !it.node_ids.iter().any(is_up))
    {
        let specs = facts.services.iter().map(|it| it.spec());
        let users =
            specs.filter(|it| cluster_image::of_task(it.task()) == Some(cluster_image::id(image)));
        let users: Vec<&str> = users.map(|it| &*it.annotations().name).collect();
        if users.is_empty() {
            continue;
        }
        let push = match image.names.first() {
            Some(name) => format!("push it again: swarmctl image push {name}"),
            None => "give the services a pushed image: swarmctl image ls".to_owned(),
        };
        let holders: Vec<_> = image
            .node_ids
            .iter()
            .filter_map(|id| Some(node::name(facts.node(id)?).to_owned()))
            .collect();
        findings.push(Diagnosis {
            severity: Severity::Critical,
            topic: Kind::Image
                .of(users[0])
                .affecting(affected::of_services(facts, users.iter().copied()))
                .without(holders.first().map(String::as_str)),
            problem: format!("no running node stores the image of {}", users.join(", ")),
            consequence: "A task starts only on a node that has run this image before.".to_owned(),
            remedy: match holders.is_empty() {
                true => push,
                false => format!("start {}, or {push}", holders.join(" or ")),
            },
        });
    }
}
