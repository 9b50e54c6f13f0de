//! Connects the services that have domains to the cluster's proxy.

use skep_compose::Stack;
use skep_model::{
    https::{self, PROXY},
    labels::{DOMAIN, DOMAIN_PORT},
    service::is_job,
};
use skep_proto::v1::ServiceSpec;

use super::{
    answers::Findings,
    images,
    wanted::{Extras, Wishes},
};
use crate::State;

/// The labels that name the network in which Traefik reaches a service.
const NETWORK_LABELS: [&str; 2] = ["traefik.swarm.network", "traefik.docker.network"];

fn chosen_network(spec: &ServiceSpec) -> Option<&String> {
    let labels = &spec.annotations().labels;
    let mut chosen = NETWORK_LABELS.iter().filter_map(|label| labels.get(*label));
    chosen.find(|network| *network != PROXY)
}

/// Adds the network of the proxy to a service that needs it.
pub(super) fn connect(state: &State, spec: &mut ServiceSpec) -> Result<(), String> {
    let is_routed =
        https::has_traefik_labels(spec) && chosen_network(spec).is_none() && !is_job(spec);
    match (https::domains(spec).is_empty(), state.has_proxy()) {
        (false, false) => Err(https::NOT_ENABLED.to_owned()),
        // Traefik's labels can also name an address outside of the cluster's networks.
        (true, true) if is_routed => https::connect(spec, PROXY).or(Ok(())),
        (false, true) => https::connect(spec, PROXY),
        (true, _) => Ok(()),
    }
}

fn lacks_port(spec: &ServiceSpec) -> bool {
    !https::domains(spec).is_empty() && https::port(spec).is_none()
}

fn stored_port(state: &State, spec: &ServiceSpec) -> Option<std::num::NonZeroU16> {
    DOMAIN_PORT.get(
        &state
            .service(&spec.annotations().name)?
            .spec()
            .annotations()
            .labels,
    )
}

/// Whether only the image of a service can tell its port.
pub(super) fn needs_image(state: &State, spec: &ServiceSpec) -> bool {
    lacks_port(spec) && stored_port(state, spec).is_none()
}

pub(super) fn complete(
    state: &State,
    stack: &mut Stack,
    wishes: &Wishes,
    findings: &Findings,
    extras: &mut Extras,
) {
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
        let mut errors = Vec::from_iter(connect(state, spec).err());
        let reference = images::reference(state, spec, wishes);
        if lacks_port(spec) && stack.builds.iter().all(|build| build.image != reference) {
            let exposed = findings
                .images
                .get(reference)
                .and_then(|found| found.as_ref().ok());
            let exposed = exposed.and_then(|facts| https::choose_exposed(&facts.exposed_ports));
            match exposed.or_else(|| stored_port(state, spec)) {
                Some(port) => drop(
                    spec.annotations_mut()
                        .labels
                        .insert(DOMAIN_PORT.name.to_owned(), port.to_string()),
                ),
                None => errors.push(https::no_port()),
            }
        }
        extras.warnings.extend(unreached(state, spec));
        if https::domains(spec).is_empty()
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

/// Returns a warning if the labels of a service send the proxy into a network that it does not have.
fn unreached(state: &State, spec: &ServiceSpec) -> Option<String> {
    let chosen = chosen_network(spec).filter(|_| https::has_traefik_labels(spec))?;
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
