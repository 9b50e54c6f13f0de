//! Rules about networks that the control API and the allocator share.
//!
//! - [`check_ipam`] tells whether the subnets that a user wants are valid and free.
//! - [`check_vnis`] does the same for VXLAN IDs.
//! - [`usage`] counts the addresses in use, for `network inspect`.

pub mod conflicts;
pub(crate) mod ipam;
pub mod native;
pub mod policy;
pub mod sides;
mod usage;
pub(crate) mod vni;

use skep_model::overlay::{NODE_LOCAL, OVERLAY};
use skep_proto::v1::{Network, NetworkAttachmentConfig, NetworkSpec, Service, TaskSpec};

pub use self::{
    ipam::{IpamError, check_ipam},
    usage::{SubnetUsage, usage},
    vni::check_vnis,
};
pub use crate::allocator::holdings::load_balancers;

/// The label of the ingress network in old clusters, which did not have the field `ingress` yet.
const LEGACY_INGRESS_LABEL: &str = "com.docker.swarm.internal";

/// Whether this is the ingress network, through which published ports are reached on every node.
pub fn is_ingress(network: &Network) -> bool {
    let spec = network.spec();
    spec.ingress || spec.annotations().labels.contains_key(LEGACY_INGRESS_LABEL)
}

/// Returns the name of the driver that a network requests.
pub fn driver(spec: &NetworkSpec) -> &str {
    let driver = spec.driver_config.as_ref();
    driver.map_or(OVERLAY, |driver| match &*driver.name {
        "" => OVERLAY,
        name => name,
    })
}

/// Whether the network exists separately on each node, so that the cluster allocates nothing for it.
pub fn is_node_local(network: &Network) -> bool {
    let allocated = network.driver_state.as_ref();
    let name = allocated.map_or_else(|| driver(network.spec()), |driver| &driver.name);
    NODE_LOCAL.contains(&name)
}

/// Returns the networks that a task requests. Old clients set them in the service instead.
#[allow(deprecated)]
pub fn requested<'a>(
    spec: &'a TaskSpec,
    service: Option<&'a Service>,
) -> &'a [NetworkAttachmentConfig] {
    match service {
        Some(service) if spec.networks.is_empty() => &service.spec().networks,
        _ => &spec.networks,
    }
}
