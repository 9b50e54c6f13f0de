//! Connects the services that have domains to the cluster's proxy.

use std::{collections::BTreeSet, num::NonZeroU16};

use skep_compose::Stack;
use skep_model::{
    docker_socket,
    features::ROUTES,
    https::{self, PROXY},
    labels::{DOMAIN, DOMAIN_EXCEPT, DOMAIN_PORT, Labels, OWN_NAMES, scoped::Scope},
    routes::{self, Table, proxy::Proxies},
    service::{container, is_job},
    team::proxies::{self, Claim},
};
use skep_proto::v1::ServiceSpec;

use super::{
    answers::Findings,
    images,
    wanted::{Extras, Wishes},
};
use crate::{State, compare, state::has_old_manager};

/// The labels that name the network in which Traefik reaches a service.
const NETWORK_LABELS: [&str; 2] = ["traefik.swarm.network", "traefik.docker.network"];

fn of_container(spec: &ServiceSpec) -> Option<&Labels> {
    container(spec.task()).map(|container| &container.labels)
}

fn chosen_network(spec: &ServiceSpec) -> Option<&String> {
    let all = [&spec.annotations().labels]
        .into_iter()
        .chain(of_container(spec));
    let mut chosen =
        all.flat_map(|labels| NETWORK_LABELS.iter().filter_map(|label| labels.get(*label)));
    chosen.find(|network| *network != PROXY)
}

/// Whether the cluster's proxy reaches a service, in its own network or in one that a label names.
fn is_connected(state: &State, spec: &ServiceSpec) -> bool {
    let mut networks = spec.task().networks.iter();
    networks.any(|network| network.target == PROXY)
        || state.has_proxy() && chosen_network(spec).is_some() && unreached(state, spec).is_none()
}

/// Returns the services that can be proxies after the deploy of a stack, with the names of their networks.
pub(super) fn possible_proxies(state: &State, stack: &Stack) -> Vec<ServiceSpec> {
    let is_possible = |spec: &&ServiceSpec| {
        https::is_proxy(spec.annotations()) || docker_socket::has_mount(spec.task())
    };
    let stored = state.services.iter().map(|service| service.spec());
    let others = stored.filter(|spec| !state.owns(spec.annotations()) && is_possible(spec));
    let own = stack.spec.services.iter().map(|service| service.spec());
    let others = others.map(|spec| compare::by_name(state, spec));
    others.chain(own.filter(is_possible).cloned()).collect()
}

/// Adds the network of the proxy to a service that needs it.
pub(super) fn connect(
    state: &State,
    proxies: &Proxies<'_>,
    spec: &mut ServiceSpec,
) -> Result<(), String> {
    let is_routed = routes::has_traefik_labels(spec, proxies)
        && chosen_network(spec).is_none()
        && !is_job(spec);
    match (https::domains(spec).is_empty(), state.has_proxy()) {
        (false, false) => Err(https::NOT_ENABLED.to_owned()),
        // Traefik's labels can also name an address outside of the cluster's networks.
        (true, true) if is_routed => https::connect(spec, PROXY).or(Ok(())),
        (false, true) => https::connect(spec, PROXY),
        (true, _) => Ok(()),
    }
}

fn lacks_port(state: &State, spec: &ServiceSpec) -> bool {
    (is_connected(state, spec) || !https::domains(spec).is_empty()) && routes::lacks_port(spec)
}

fn stored_port(state: &State, spec: &ServiceSpec) -> Option<NonZeroU16> {
    let stored = state.service(&spec.annotations().name)?.spec();
    let ports = DOMAIN_PORT.get(&stored.annotations().labels)?;
    Some(ports.at(&Scope::default())?.0)
}

/// Whether only the image of a service can tell its port.
pub(super) fn needs_image(state: &State, spec: &ServiceSpec) -> bool {
    lacks_port(state, spec) && stored_port(state, spec).is_none()
}

pub(super) fn complete(
    state: &State,
    stack: &mut Stack,
    wishes: &Wishes,
    findings: &Findings,
    extras: &mut Extras,
) {
    let possible = possible_proxies(state, stack);
    let proxies = Proxies::of(&Vec::from_iter(&possible));
    let specs = stack.spec.services.iter().map(|service| service.spec());
    let own = Vec::from_iter(specs.clone());
    let exceptions = Table::of(&own, &()).protected_by_others(&state.stack);
    let defined = BTreeSet::from_iter(specs.flat_map(proxies::claims));
    for spec in stack
        .spec
        .services
        .iter_mut()
        .flat_map(|service| &mut service.spec)
    {
        let name = spec.annotations().name.clone();
        if !wishes.includes(&name) {
            continue;
        }
        let mut errors = Vec::from_iter(connect(state, &proxies, spec).err());
        let reference = images::reference(state, spec, wishes);
        if lacks_port(state, spec) && stack.builds.iter().all(|build| build.image != reference) {
            let exposed = findings
                .images
                .get(reference)
                .and_then(|found| found.as_ref().ok());
            let exposed = exposed.and_then(|facts| https::choose_exposed(&facts.exposed_ports));
            match exposed.or_else(|| stored_port(state, spec)) {
                Some(port) => https::set_default_port(spec, port),
                None if https::domains(spec).is_empty() => extras
                    .warnings
                    .push(format!("{name}: {}", https::no_port())),
                None => errors.push(https::no_port()),
            }
        }
        if is_connected(state, spec) && !has_old_manager(&state.nodes, ROUTES) {
            keep_names_in_stack(state, spec, &defined);
        }
        if let Some(paths) = exceptions.get(&name) {
            let list = Vec::from_iter(paths.iter().map(Scope::to_string)).join(",");
            spec.annotations_mut()
                .labels
                .insert(DOMAIN_EXCEPT.name.to_owned(), list);
        }
        let has_traefik_labels = !proxies::settings(spec).is_empty();
        if has_traefik_labels && !is_connected(state, spec) {
            extras.warnings.extend(
                unreached(state, spec).filter(|_| routes::has_traefik_labels(spec, &proxies)),
            );
            extras.warnings.extend(on_container(spec));
            // The conversion of the file has taken it from `expose`, for a proxy that does not serve the service.
            spec.annotations_mut().labels.remove(DOMAIN_PORT.name);
        } else if !is_connected(state, spec)
            && spec.annotations().labels.contains_key(DOMAIN_PORT.name)
        {
            extras.warnings.push(format!(
                "the label {DOMAIN_PORT} of {name} has no effect without {DOMAIN}"
            ));
        }
        extras
            .errors
            .extend(errors.iter().map(|error| format!("{name}: {error}")));
    }
}

/// Records the Traefik objects that a service takes from its own stack. If the stack loses one, the route then closes
/// instead of using another stack's object with that name.
fn keep_names_in_stack(state: &State, spec: &mut ServiceSpec, defined: &BTreeSet<Claim>) {
    let stored = state.service(&spec.annotations().name);
    let kept = stored
        .map(|service| proxies::own_names(service.spec()))
        .unwrap_or_default();
    let names = proxies::references(spec).into_iter();
    let names = names.filter(|name| defined.contains(name) || kept.contains(name));
    let names = Vec::from_iter(names.filter_map(|name| match name {
        Claim::Name(name) => Some(name),
        Claim::Domain(_) => None,
    }));
    if !names.is_empty() {
        spec.annotations_mut()
            .labels
            .insert(OWN_NAMES.name.to_owned(), names.join(","));
    }
}

/// Returns a warning if a Traefik that the user runs would have to find the containers of a service.
fn on_container(spec: &ServiceSpec) -> Option<String> {
    let is_routed = |labels: &Labels| {
        labels
            .keys()
            .any(|label| label.starts_with("traefik.http.") || label.starts_with("traefik.tcp."))
    };
    (is_routed(of_container(spec)?) && !is_routed(&spec.annotations().labels)).then(|| {
        format!(
            "your own Traefik finds the labels of {} only on its own node; move them to `deploy.labels`, add \
             traefik.http.services.NAME.loadbalancer.server.port, and give Traefik --providers.swarm instead of --providers.docker",
            spec.annotations().name
        )
    })
}

/// Returns a warning if the labels of a service send the proxy into a network that it does not have.
fn unreached(state: &State, spec: &ServiceSpec) -> Option<String> {
    let chosen = chosen_network(spec)?;
    let (proxy, id) = (
        state.service(PROXY)?,
        state.network(chosen).map(|network| &network.id),
    );
    let mut networks = proxy.spec().task().networks.iter();
    networks.all(|network| Some(&network.target) != id).then(|| {
        format!(
            "the proxy is not in the network {chosen:?}, which a label of {} names; remove that label",
            spec.annotations().name
        )
    })
}
