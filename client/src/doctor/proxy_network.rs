//! Advice for the network of the proxy. Nodes isolate stacks only in the network with the reserved name.

use skep_model::{
    https::{self, PROXY, UNSAFE_NETWORK},
    labels::{self, DOMAIN, Owner},
};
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

fn is_domain_label(label: &str) -> bool {
    label.starts_with(DOMAIN.name) && labels::names(Owner::Service).any(|known| known == label)
}

fn find<'a>(facts: &'a Facts, name: &str) -> Option<&'a Network> {
    let mut networks = facts.networks.iter().map(|(network, _)| network);
    networks.find(|network| network.spec().annotations().name == name)
}

/// Returns the advice that replaces the network by a larger one with the same name.
pub(super) fn enlarge(facts: &Facts, subnet: &str) -> String {
    let old = Vec::from_iter(
        [PROXY, UNSAFE_NETWORK]
            .into_iter()
            .filter_map(|name| find(facts, name)),
    );
    let (mut leave, mut join) = (String::new(), String::new());
    for spec in facts.services.iter().map(Service::spec) {
        let own = old.iter().filter(|network| is_in(spec, network));
        let mut remove = String::from_iter(
            own.map(|network| format!(" --network-rm {}", network.spec().annotations().name)),
        );
        if remove.is_empty() {
            continue;
        }
        let (name, mut add) = (&spec.annotations().name, format!(" --network-add {PROXY}"));
        // A manager connects each service with a domain again.
        let labels = spec.annotations().labels.iter();
        for (label, value) in labels.filter(|(label, _)| is_domain_label(label)) {
            remove += &format!(" --label-rm {label}");
            add += &format!(
                " --label-add {}",
                super::advice::quoted(&format!("{label}={value}"))
            );
        }
        leave += &format!("swarmctl service update --detach{remove} {name} && ");
        if !https::is_proxy(spec.annotations()) {
            join += &format!(" && swarmctl service update --detach{add} {name}");
        }
    }
    format!(
        "replace the network. This restarts its services, and no domain answers meanwhile. Save these commands, because \
         they restore the domains: {leave}swarmctl https enable --detach --subnet {subnet}{join}"
    )
}

/// Finds a cluster that has followed the advice of an earlier release.
pub(super) fn check(facts: &Facts, subnet: impl FnOnce() -> String) -> Option<Diagnosis> {
    let network = find(facts, PROXY).and(find(facts, UNSAFE_NETWORK))?;
    facts
        .services
        .iter()
        .any(|service| is_in(service.spec(), network))
        .then(|| Diagnosis {
            severity: Severity::Critical,
            topic: Kind::Isolation.of(UNSAFE_NETWORK),
            problem: format!(
                "the network {UNSAFE_NETWORK} does not isolate the stacks behind the proxy"
            ),
            consequence: "The stacks can reach each other, and their domains may not answer."
                .to_owned(),
            remedy: enlarge(facts, &subnet()),
        })
}
