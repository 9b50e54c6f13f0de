//! Finds the proxies that discover containers through Docker's socket, and their backends. Such a proxy sees only its node.

use skep_compose::Stack;
use skep_model::{
    docker_socket,
    labels::AFFINITIES,
    service::{container, is_global, is_job},
};
use skep_proto::v1::{ServiceSpec, TaskState};

use super::wanted::{Extras, data, is_spread, ruled, ruled_mut};
use crate::{State, compare};

/// The number of services in an affinity, whose length is limited.
const MAX_NAMED: usize = 10;

fn has_one_place(spec: &ServiceSpec) -> bool {
    !is_global(spec) && !is_job(spec) && !is_spread(spec)
}

/// Whether `proxy` looks for containers such as those of `backend`.
fn discovers(proxy: &ServiceSpec, backend: &ServiceSpec) -> bool {
    let (Some(own), Some(other)) = (container(proxy.task()), container(backend.task())) else {
        return false;
    };
    let mut settings = own.args.iter().chain(&own.env);
    if !docker_socket::has_mount(proxy.task())
        || settings.any(|setting| setting.to_lowercase().contains("swarm"))
    {
        return false;
    }
    // Tools that update or show containers have the socket too, and mostly no ports.
    let has_ports = proxy
        .endpoint
        .iter()
        .any(|endpoint| !endpoint.ports.is_empty());
    let has_label = other.labels.keys().any(|name| {
        name.starts_with("traefik.http.") || name == "traefik.enable" || name.starts_with("caddy")
    });
    let has_variable = other
        .env
        .iter()
        .any(|variable| variable.starts_with("VIRTUAL_HOST"));
    proxy.annotations().name != backend.annotations().name
        && has_one_place(proxy)
        && has_one_place(backend)
        && (has_variable || has_label && has_ports)
}

/// Returns the names of the services of a stack that must run on one node for this reason.
pub(super) fn members(stack: &Stack) -> Vec<String> {
    let proxies = Vec::from_iter(ruled(stack).filter(|spec| docker_socket::has_mount(spec.task())));
    let is_member = |spec: &&ServiceSpec| {
        proxies.iter().any(|proxy| discovers(proxy, spec))
            || proxies.contains(spec) && ruled(stack).any(|backend| discovers(spec, backend))
    };
    ruled(stack)
        .filter(is_member)
        .map(|spec| spec.annotations().name.clone())
        .collect()
}

/// Lets the members prefer each other's node, and a backend that of a proxy in another stack. Data weighs more.
pub(super) fn complete(state: &State, stack: &mut Stack, members: &[String], extras: &mut Extras) {
    let foreign = state.services.iter().map(|service| service.spec());
    let foreign = foreign
        .filter(|spec| !state.owns(spec.annotations()) && docker_socket::has_mount(spec.task()));
    let foreign = Vec::from_iter(foreign.map(|spec| compare::by_name(state, spec)));
    for spec in ruled_mut(&mut stack.spec.services) {
        let name = spec.annotations().name.clone();
        let shares_network = |proxy: &ServiceSpec| {
            let mut networks = proxy
                .task()
                .networks
                .iter()
                .filter(|network| network.target != skep_model::https::PROXY);
            networks.any(|network| {
                spec.task()
                    .networks
                    .iter()
                    .any(|own| own.target == network.target)
            })
        };
        let others = match members.contains(&name) {
            true => Vec::from_iter(
                members
                    .iter()
                    .filter(|other| **other != name)
                    .map(String::as_str),
            ),
            false => {
                let proxies = foreign
                    .iter()
                    .filter(|proxy| discovers(proxy, spec) && shares_network(proxy));
                proxies.map(|proxy| &*proxy.annotations().name).collect()
            }
        };
        if others.is_empty() {
            continue;
        }
        extras.warnings.extend(apart(state, spec, &others));
        let rule = format!(
            "service==~{}",
            others[..others.len().min(MAX_NAMED)].join("|")
        );
        let rules = spec
            .annotations_mut()
            .labels
            .entry(AFFINITIES.name.to_owned())
            .or_default();
        *rules = if rules.is_empty() {
            rule
        } else {
            format!("{rules}, {rule}")
        };
    }
}

/// Returns a warning if a service of the stack is on another node than one of the `others`.
fn apart(state: &State, spec: &ServiceSpec, others: &[&str]) -> Option<String> {
    let node_of = |spec: &ServiceSpec| {
        let mut tasks = state
            .service(&spec.annotations().name)
            .into_iter()
            .flat_map(|service| state.tasks_of(service));
        let running = tasks
            .find(|task| task.status().state() == TaskState::Running)
            .map(|task| &*task.node_id);
        running.or_else(|| {
            data(spec)
                .iter()
                .find_map(|mounted| state.home(&mounted.name))
        })
    };
    let (name, own) = (&spec.annotations().name, node_of(spec)?);
    let other = others.iter().find(|other| {
        state
            .service(other)
            .and_then(|service| node_of(service.spec()))
            .is_some_and(|node| node != own)
    })?;
    Some(format!(
        "{name} and {other} are on different nodes, but a proxy with Docker's socket sees only its own; give both the same `placement`, or use `skep.domain`"
    ))
}
