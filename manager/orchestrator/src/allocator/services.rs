//! Allocation of services: virtual IP addresses and published ports.

use skep_proto::v1::{
    Endpoint, Network, Service, endpoint::VirtualIp, endpoint_spec::ResolutionMode,
};

use super::{
    context::Context,
    ledger::{Ledger, User},
    obstacle::{Obstacle, Wait},
    ports::{self, is_ingress},
    queue::Queue,
    shares::{Need, stack_of},
};
use crate::networks::{is_node_local, requested};

/// Whether the service has everything that its spec requests, and nothing else.
pub(super) fn is_allocated(service: &Service, context: &Context<'_>) -> bool {
    let spec = service.spec().endpoint.as_ref();
    let needed = networks(service, context);
    let Some(endpoint) = &service.endpoint else {
        return needed.is_empty() && spec.is_none_or(|spec| spec.ports.is_empty());
    };
    let mut published = endpoint.ports.iter().filter(|port| is_ingress(port));
    let mut ips = endpoint.virtual_ips.iter();
    endpoint.spec.as_ref() == spec
        && endpoint.ports.len() == spec.map_or(0, |spec| spec.ports.len())
        && published.all(|port| port.published_port != 0)
        && endpoint.virtual_ips.len() == needed.len()
        && ips.all(|ip| needed.contains(&&*ip.network_id) && is_complete(ip, context))
}

/// Returns the service with its virtual IP addresses and published ports. Existing allocations are kept if they are
/// still needed.
pub(super) fn allocate(
    service: &Service,
    ledger: &mut Ledger,
    context: &Context<'_>,
    waiting: &Queue,
) -> Result<Service, Wait> {
    let spec = &service.spec().endpoint;
    let mut published = spec.iter().flat_map(|spec| &spec.ports);
    if published.any(is_ingress) && context.ingress().is_none() {
        return Err(Obstacle::NoIngress.into());
    }
    let needed = networks(service, context);
    let present = service.endpoint.iter().flat_map(|it| &it.virtual_ips);
    let mut virtual_ips: Vec<VirtualIp> = present
        .filter(|ip| needed.contains(&&*ip.network_id) && is_complete(ip, context))
        .cloned()
        .collect();
    for id in needed {
        if virtual_ips.iter().any(|ip| ip.network_id == id) {
            continue;
        }
        let network = context.network(id, waiting)?;
        let addr = match is_node_local(network) {
            true => String::new(),
            false => {
                let user = User::Service(stack_of(service.spec().annotations()));
                ledger.check_share(network, &user, || Need::Addition)?;
                let ip = ledger.take(&service.id, network, user, context.now)?;
                ip.to_string()
            }
        };
        virtual_ips.push(VirtualIp {
            network_id: id.to_owned(),
            addr,
        });
    }
    let mut allocated = service.clone();
    allocated.endpoint = Some(Endpoint {
        spec: spec.clone(),
        ports: ports::allocate(service, ledger, context.snapshot)?,
        virtual_ips,
    });
    Ok(allocated)
}

/// Returns the IDs of the networks in which the service needs a virtual IP address. With DNS round robin, clients
/// connect to the tasks directly.
fn networks<'a>(service: &'a Service, context: &'a Context<'_>) -> Vec<&'a str> {
    let endpoint = service.spec().endpoint.as_ref();
    if endpoint.is_some_and(|spec| spec.mode() == ResolutionMode::Dnsrr) {
        return Vec::new();
    }
    let mut ports = endpoint.into_iter().flat_map(|spec| &spec.ports);
    let ingress = ports.any(is_ingress).then(|| context.ingress()).flatten();
    let mut networks: Vec<_> = ingress.map(|network| &*network.id).into_iter().collect();
    for attachment in requested(service.spec().task(), Some(service)) {
        if !networks.contains(&&*attachment.target) {
            networks.push(&attachment.target);
        }
    }
    networks
}

/// Whether the virtual IP is fully allocated. In a node-local network it needs no address.
fn is_complete(ip: &VirtualIp, context: &Context<'_>) -> bool {
    let network = || context.snapshot.get::<Network>(&ip.network_id);
    !ip.addr.is_empty() || network().is_some_and(|network| is_node_local(network))
}
