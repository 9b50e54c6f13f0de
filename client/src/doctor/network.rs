//! Checks ports and address pools.

use skep_proto::v1::Network;

use super::{
    facts::{ClosedPort, Facts},
    finding::{Finding, Severity},
};
use crate::SubnetUsage;

/// The usage at which a subnet or an address pool is reported as nearly full, in percent.
const FULL: u64 = 90;

/// The pool and the size of subnets if the cluster has no settings for them.
const DEFAULT_POOL: &str = "10.0.0.0/8";
const DEFAULT_SUBNET_SIZE: u32 = 24;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    facts
        .closed_ports
        .iter()
        .for_each(|port| findings.push(closed(port)));
    for (network, usage) in &facts.networks {
        findings.extend(usage.iter().filter_map(|usage| full(network, usage)));
    }
    findings.extend(pools(facts));
}

fn closed(port: &ClosedPort) -> Finding {
    let ClosedPort {
        node,
        addr,
        is_manager,
        error,
    } = port;
    let number = addr.rsplit(':').next().unwrap_or_default();
    Finding {
        severity: Severity::Warning,
        check: "ports",
        problem: format!("{addr} on {node} accepts no connections from here: {error}"),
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

fn full(network: &Network, usage: &SubnetUsage) -> Option<Finding> {
    let total = usage.used.saturating_add(usage.free);
    let is_full = total > 0 && usage.used.saturating_mul(100) / total >= FULL;
    let name = &network.spec().annotations().name;
    is_full.then(|| Finding {
        severity: match usage.free {
            0 => Severity::Critical,
            _ => Severity::Warning,
        },
        check: "pools",
        problem: format!(
            "network {name} uses {} of {total} addresses in {}/{}",
            usage.used, usage.address, usage.prefix_len
        ),
        consequence: "New tasks in this network wait for a free address.".to_owned(),
        remedy: format!(
            "create a larger one (swarmctl network create --subnet 10.200.0.0/16 {name}-2) and move services to it \
             (swarmctl service update --network-add {name}-2 --network-rm {name} SERVICE)"
        ),
    })
}

/// Checks whether there are subnets left for new networks.
fn pools(facts: &Facts) -> Option<Finding> {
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
    let subnets = |pool: &String| {
        let prefix: u32 = pool.split_once('/')?.1.parse().ok()?;
        1_u64.checked_shl(size.checked_sub(prefix)?)
    };
    let total: u64 = pools.iter().filter_map(subnets).sum();
    // This also counts networks whose user-defined subnet is outside the pools. They are rare, so the error is small.
    let used = facts.networks.iter().filter(|(_, usage)| !usage.is_empty());
    let used = used.count() as u64;
    let is_full = total > 0 && used * 100 / total >= FULL;
    is_full.then(|| Finding {
        severity: match used >= total {
            true => Severity::Critical,
            false => Severity::Warning,
        },
        check: "pools",
        problem: format!("{used} of {total} subnets in the address pools of the cluster are in use"),
        consequence: "Without a free subnet, a new network cannot be used.".to_owned(),
        remedy: "remove networks that nobody needs (swarmctl network rm NAME), or give new ones a subnet: swarmctl \
                 network create --subnet 172.30.0.0/24 NAME"
            .to_owned(),
    })
}
