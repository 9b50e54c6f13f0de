//! Gives each network enough addresses for its services.

use std::collections::BTreeMap;

use skep_compose::Stack;
use skep_proto::v1::{IpamConfig, service_spec::Mode};

use super::wanted::{Extras, ruled};
use crate::State;

/// The number of addresses in the usual subnet.
const USUAL: u64 = 256;
/// The addresses of a subnet that no task can have.
const RESERVED: u64 = 3;
/// The prefix length of the largest subnet that a deploy asks for.
const LARGEST: u32 = 16;

pub(super) fn complete(state: &State, stack: &mut Stack, extras: &mut Extras) {
    let (nodes, mut needed) = (state.nodes.len() as u64, BTreeMap::<String, u64>::new());
    for spec in ruled(stack) {
        let tasks = match spec.mode {
            Some(Mode::Replicated(mode)) => mode.replicas,
            Some(Mode::ReplicatedJob(job)) => job.max_concurrent,
            _ => nodes,
        };
        for network in &spec.task().networks {
            // Each service has a virtual IP address, and each node a load balancer.
            *needed
                .entry(network.target.clone())
                .or_insert(nodes + RESERVED) += tasks + 1;
        }
    }
    for network in &mut stack.spec.networks {
        let name = network.annotations().name.clone();
        let needed = needed.get(&name).copied().unwrap_or_default();
        if let Some(stored) = state.network(&name) {
            let subnets = stored.ipam.iter().flat_map(|ipam| &ipam.configs);
            let prefixes =
                subnets.filter_map(|config| config.subnet.split_once('/')?.1.parse::<u32>().ok());
            let size: u64 = prefixes
                .map(|prefix| 1 << 32_u32.saturating_sub(prefix))
                .sum();
            if (1..needed).contains(&size) {
                extras.errors.push(format!(
                    "the network {name} has {size} addresses and needs {needed}; give it another `name` in the file, so that it is created again"
                ));
            }
            if network.ipam.is_none()
                && stored
                    .spec()
                    .ipam
                    .iter()
                    .flat_map(|ipam| &ipam.configs)
                    .any(|config| config.subnet.starts_with("0.0.0.0/"))
            {
                network.ipam.clone_from(&stored.spec().ipam);
            }
        } else if 2 * needed > USUAL && network.ipam.iter().all(|ipam| ipam.configs.is_empty()) {
            // An update can double the tasks, and the stack grows.
            let prefix = 32_u32
                .saturating_sub((3 * needed).next_power_of_two().ilog2())
                .max(LARGEST);
            let subnet = format!("0.0.0.0/{prefix}");
            network
                .ipam
                .get_or_insert_default()
                .configs
                .push(IpamConfig {
                    subnet,
                    ..Default::default()
                });
        }
    }
}
