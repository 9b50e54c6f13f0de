//! Finds published ports that reach the backend of a protected route without passing the proxy.

use std::{fmt, net::IpAddr};

use skep_proto::v1::{PortConfig, ServiceSpec, port_config::Protocol};

use super::{addresses, fault::Fault, guards, proxy::Proxies, route::Member, traefik};
use crate::compose::port_addresses;

/// A container port that a route protects, and that is also published to other machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bypass {
    /// The name of the service.
    pub service: String,
    /// The address of the route, or the name of its Traefik router.
    pub router: String,
    /// The port of the container.
    pub port: u32,
}

impl Bypass {
    /// The change of the Compose file that closes a bypass.
    pub const REMEDY: &str =
        "replace that entry of `ports` with `expose`, or publish it only on 127.0.0.1";

    /// Examines all services.
    pub fn find(specs: &[&ServiceSpec]) -> Vec<Self> {
        let mut routes = addresses::routes(specs, &());
        routes.extend(traefik::routes(specs, &Proxies::of(specs), &()));
        // Another Traefik may serve the routes that the cluster's proxy does not.
        routes.retain(|route| route.fault != Some(Fault::Disabled));
        let mut bypasses = Vec::new();
        for route in routes.into_iter().flat_map(guards::apply) {
            let is_protected = route.is_protected() || route.filters_clients();
            let Some(backend) = route.backend().filter(|_| is_protected) else {
                continue;
            };
            for Member { spec, .. } in &backend.members {
                let port = backend.port(spec).map(|port| u32::from(port.get()));
                let open = open_ports(spec).find(|open| Some(*open) == port);
                bypasses.extend(open.map(|port| Self {
                    service: spec.annotations().name.clone(),
                    router: route.origin.to_string(),
                    port,
                }));
            }
        }
        bypasses.dedup();
        bypasses
    }
}

impl fmt::Display for Bypass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            service,
            router,
            port,
        } = self;
        write!(
            f,
            "{service} publishes its port {port}, which bypasses the password or allow-list of the route {router}"
        )
    }
}

/// Returns the container's TCP ports that other machines can reach. A private address counts, because many
/// providers map a public address to it.
fn open_ports(spec: &ServiceSpec) -> impl Iterator<Item = u32> {
    let is_local = |port: &PortConfig| {
        port_addresses(port).is_some_and(|addresses| addresses.iter().all(IpAddr::is_loopback))
    };
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    ports
        .filter(move |port| port.protocol() == Protocol::Tcp && !is_local(port))
        .map(|port| port.target_port)
}
