//! Advice for the network of the proxy. Nodes isolate stacks only in the network with the reserved name.

use skep_model::https::{self, PROXY, UNSAFE_NETWORK};
use skep_proto::v1::{Network, Service, ServiceSpec};

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

fn is_in(spec: &ServiceSpec, network: &Network) -> bool {
    spec.task()
        .networks
        .iter()
        .any(|attachment| attachment.target == network.id)
}

fn find<'a>(facts: &'a Facts, name: &str) -> Option<&'a Network> {
    let mut networks = facts.networks.iter().map(|(network, _)| network);
    networks.find(|network| network.spec().annotations().name == name)
}

/// Finds a cluster that has followed the advice of an earlier release. `grow` returns the advice that enlarges a network.
pub(super) fn check(facts: &Facts, grow: impl FnOnce(&Network) -> String) -> Option<Diagnosis> {
    let (network, copy) = (find(facts, PROXY)?, find(facts, UNSAFE_NETWORK)?);
    let specs = facts.services.iter().map(Service::spec);
    let mut members = Vec::from_iter(specs.filter(|spec| is_in(spec, copy)));
    // The proxy must be back before the services that it serves.
    members.sort_by_key(|spec| !https::is_proxy(spec.annotations()));
    let moves = members.iter().map(|spec| {
        let add = match is_in(spec, network) {
            true => String::new(),
            false => format!(" --network-add {PROXY}"),
        };
        let name = &spec.annotations().name;
        format!(" && swarmctl service update --detach{add} --network-rm {UNSAFE_NETWORK} {name}")
    });
    (!members.is_empty()).then(|| Diagnosis {
        severity: Severity::Critical,
        topic: Kind::Isolation.of(UNSAFE_NETWORK),
        problem: format!(
            "the network {UNSAFE_NETWORK} does not isolate the stacks behind the proxy"
        ),
        consequence: "The stacks can reach each other, and their domains may not answer."
            .to_owned(),
        remedy: format!(
            "move its services back to {PROXY}, which replaces their tasks. First {}{}",
            grow(network),
            String::from_iter(moves)
        ),
    })
}
