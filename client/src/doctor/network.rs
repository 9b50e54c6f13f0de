//! Checks ports and address pools.

use std::net::Ipv4Addr;

use ipnet::IpNet;
use skep_model::{
    growth::{Blocker, blocker},
    service::service_networks,
};
use skep_proto::{
    skep::PortProbe,
    v1::{Network, NetworkAttachmentConfig, Service, node_status::State},
};

use super::{
    advice, affected,
    facts::Facts,
    finding::{Diagnosis, Severity},
    proxy_network,
    topic::Kind,
};
use crate::SubnetUsage;

/// The usage at which an address pool is reported as nearly full, in percent.
const FULL: u64 = 90;

/// The same for a network. From here on, a large stack can reach its limit.
const NETWORK_FULL: u64 = 80;

/// The pool and the size of subnets if the cluster has no settings for them.
const DEFAULT_POOL: &str = "10.0.0.0/8";
const DEFAULT_SUBNET_SIZE: u32 = 24;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    // A node that is not ready has a finding already.
    let is_ready = |id: &str| {
        facts
            .node(id)
            .is_some_and(|node| node.status().state() == State::Ready)
    };
    let ports = facts.surroundings.ports.iter();
    let ports = ports.filter(|port| !port.error.is_empty() && is_ready(&port.node_id));
    findings.extend(ports.map(|port| closed(&facts.own_name(), port)));
    for (network, usage) in &facts.networks {
        findings.extend(full(facts, network, usage));
    }
    findings.extend(pools(facts));
    findings.extend(proxy_network::check(facts, |network| grow(facts, network)));
}

fn closed(from: &str, port: &PortProbe) -> Diagnosis {
    let PortProbe {
        node,
        addr,
        is_manager,
        error,
        ..
    } = port;
    let number = addr.rsplit(':').next().unwrap_or_default();
    Diagnosis {
        severity: Severity::Warning,
        topic: Kind::Port.of(&format!("{node}/{number}")),
        problem: format!("{addr} on {node} accepts no connections from {from}: {error}"),
        consequence: match is_manager {
            true => "Nodes that cannot reach a manager lose their connection when the others fail.",
            false => "Tasks on this node may not find services by name.",
        }
        .to_owned(),
        remedy: match is_manager {
            true => format!("open TCP port {number} of {node} for all nodes"),
            false => format!(
                "open port {number} (TCP and UDP) and port 4789 (UDP) of {node} for all nodes"
            ),
        },
    }
}

fn full(facts: &Facts, network: &Network, usage: &[SubnetUsage]) -> Option<Diagnosis> {
    // Containers get only IPv4 addresses.
    let usage = usage.iter().filter(|subnet| subnet.address.is_ipv4());
    let used: u64 = usage.clone().map(|subnet| subnet.used).sum();
    let free: u64 = usage.clone().map(|subnet| subnet.free).sum();
    let total = used + free;
    let subnets = usage.map(|subnet| format!("{}/{}", subnet.address, subnet.prefix_len));
    let is_full = total > 0 && used * 100 / total >= NETWORK_FULL;
    let name = &network.spec().annotations().name;
    is_full.then(|| Diagnosis {
        severity: match free {
            0 => Severity::Critical,
            _ => Severity::Warning,
        },
        topic: Kind::NetworkFull
            .of(name)
            .affecting(affected::matching(facts, |service| {
                attachments(service).any(|attachment| attachment.target == network.id)
            })),
        problem: format!(
            "network {name} uses {used} of {total} addresses in {}",
            Vec::from_iter(subnets).join(", ")
        ),
        consequence: "New tasks in this network wait for a free address.".to_owned(),
        remedy: enlarge(facts, network),
    })
}

fn enlarge(facts: &Facts, network: &Network) -> String {
    let mut nodes = facts.nodes.iter();
    let is_engine = |node| matches!(blocker(network, [node]), Some(Blocker::Engine(_)));
    match nodes.any(is_engine) {
        true => replace(facts, network),
        false => grow(facts, network),
    }
}

/// Returns the advice that adds a subnet to a network.
fn grow(facts: &Facts, network: &Network) -> String {
    let first = match blocker(network, &facts.nodes) {
        Some(Blocker::Outdated(node)) => format!("upgrade {node} and all other older nodes. Then "),
        _ => String::new(),
    };
    format!(
        "{first}add a subnet, which restarts nothing: swarmctl network grow {} --subnet {}",
        network.spec().annotations().name,
        larger_subnet(facts)
    )
}

/// Returns the advice that replaces a network by a larger one with the same options and aliases.
fn replace(facts: &Facts, network: &Network) -> String {
    let (spec, name) = (network.spec(), &network.spec().annotations().name);
    let subnet = larger_subnet(facts);
    let flags = [
        (spec.attachable, " --attachable"),
        (spec.internal, " --internal"),
        (spec.ipv6_enabled, " --ipv6"),
        (spec.ingress, " --ingress"),
    ];
    let mut create = format!("swarmctl network create --subnet {subnet}");
    create.extend(flags.iter().filter(|it| it.0).map(|it| it.1));
    let options = spec.driver_config.iter().flat_map(|it| &it.options);
    create.extend(
        options.map(|(key, value)| format!(" --opt {}", advice::quoted(&format!("{key}={value}")))),
    );
    if spec.ingress {
        return format!(
            "remove the published ports of all services, replace the network (swarmctl network rm {name} && {create} \
             {name}), and publish them again"
        );
    }
    let moves = facts.services.iter().filter_map(|service| {
        let attachment = attachments(service).find(|it| it.target == network.id)?;
        let aliases = attachment.aliases.iter().map(|it| format!(",alias={it}"));
        let new = advice::quoted(&format!("name={name}-2{}", String::from_iter(aliases)));
        let service = &service.spec().annotations().name;
        Some(format!(
            " && swarmctl service update --detach --network-add {new} --network-rm {name} {service}"
        ))
    });
    format!(
        "move its services to a larger network: {create} {name}-2{}",
        String::from_iter(moves)
    )
}

fn larger_subnet(facts: &Facts) -> String {
    free_subnet(facts).map_or("SUBNET".to_owned(), |subnet| subnet.to_string())
}

/// Returns a large subnet that overlaps no network of the cluster and no route of a node.
fn free_subnet(facts: &Facts) -> Option<IpNet> {
    let routes = facts.reports.iter().flat_map(|it| &it.routes);
    let routes = routes.filter_map(|it| it.parse().ok());
    let subnets = facts.networks.iter().flat_map(|it| subnets(&it.1));
    let taken: Vec<IpNet> = subnets.chain(routes).collect();
    let mut candidates =
        (200..=255).map(|it| IpNet::new_assert(Ipv4Addr::new(10, it, 0, 0).into(), 16));
    candidates.find(|new| !taken.iter().any(|it| it.contains(new) || new.contains(it)))
}

fn subnets(usage: &[SubnetUsage]) -> impl Iterator<Item = IpNet> {
    usage
        .iter()
        .filter_map(|it| IpNet::new(it.address, it.prefix_len).ok())
}

/// Checks whether there are subnets left for new networks.
fn pools(facts: &Facts) -> Option<Diagnosis> {
    let cluster = &facts.cluster;
    let size = match cluster.subnet_size {
        0 => DEFAULT_SUBNET_SIZE,
        size => size,
    };
    let default = [DEFAULT_POOL.to_owned()];
    let pools = match &cluster.default_address_pool[..] {
        [] => &default[..],
        pools => pools,
    };
    let pools: Vec<IpNet> = pools.iter().filter_map(|it| it.parse().ok()).collect();
    let count =
        |subnet: &IpNet| 2_u64.saturating_pow(size.saturating_sub(subnet.prefix_len().into()));
    let total: u64 = pools.iter().map(count).sum();
    let share = |usage: &[SubnetUsage]| -> u64 {
        let inside = subnets(usage).filter(|it| pools.iter().any(|pool| pool.contains(it)));
        inside.map(|it| count(&it)).sum()
    };
    let used: u64 = facts.networks.iter().map(|it| share(&it.1)).sum();
    let unused = facts.networks.iter();
    let unused = unused.filter(|(network, usage)| share(usage) > 0 && !is_needed(facts, network));
    let unused = unused.map(|it| &*it.0.spec().annotations().name);
    let own = "give new networks a subnet outside of the pools: swarmctl network create --subnet SUBNET NAME";
    let is_full = total > 0 && used * 100 / total >= FULL;
    is_full.then(|| Diagnosis {
        severity: match used >= total {
            true => Severity::Critical,
            false => Severity::Warning,
        },
        topic: Kind::Pools.of(""),
        problem: format!(
            "{used} of {total} subnets in the address pools of the cluster are in use"
        ),
        consequence: "Without a free subnet, a new network cannot be used.".to_owned(),
        remedy: match &*Vec::from_iter(unused).join(" ") {
            "" => own.to_owned(),
            names => format!(
                "remove the networks that nothing uses (swarmctl network rm {names}), or {own}"
            ),
        },
    })
}

fn is_needed(facts: &Facts, network: &Network) -> bool {
    let of_services = facts.services.iter().flat_map(attachments);
    // Containers outside of services have tasks, too.
    let of_tasks = facts.tasks.iter().flat_map(|it| &it.spec().networks);
    network.spec().ingress
        || of_services
            .chain(of_tasks)
            .any(|it| it.target == network.id)
}

fn attachments(service: &Service) -> impl Iterator<Item = &NetworkAttachmentConfig> {
    let spec = service.spec();
    spec.task().networks.iter().chain(service_networks(spec))
}
