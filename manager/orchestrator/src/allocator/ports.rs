//! Published ports. The routing mesh forwards each port to one service, on every node.

use std::collections::BTreeSet;

use skep_proto::v1::{PortConfig, Service, port_config::PublishMode};
use skep_store::Snapshot;

use super::{holdings::number, ledger::Ledger, obstacle::Obstacle};

/// Returns the ports of a service with their published numbers.
///
/// A port without a requested number keeps its allocated number as long as its name, protocol and target stay the same.
/// The nodes themselves choose the number of a host-mode port.
pub(super) fn allocate(
    service: &Service,
    ledger: &mut Ledger,
    snapshot: &Snapshot,
) -> Result<Vec<PortConfig>, Obstacle> {
    let requested = service.spec().endpoint.iter().flat_map(|spec| &spec.ports);
    let mut ports: Vec<PortConfig> = requested.cloned().collect();
    let mut taken = BTreeSet::new();
    for port in ports.iter().filter(|port| is_ingress(port)) {
        if port.published_port != 0 {
            check(service, port, ledger, snapshot)?;
            ledger.take_requested_port(&service.id, number(port));
            taken.insert(number(port));
        }
    }
    let present = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let present: Vec<_> = present.filter(|port| is_ingress(port)).collect();
    let automatic = ports.iter_mut().filter(|port| port.published_port == 0);
    for port in automatic.filter(|port| is_ingress(port)) {
        let kept = present.iter().find(|present| {
            is_same(present, port)
                && present.published_port != 0
                && !taken.contains(&number(present))
        });
        port.published_port = match kept {
            Some(kept) => kept.published_port,
            None => ledger.take_port(&service.id, port.protocol())?,
        };
        taken.insert(number(port));
    }
    Ok(ports)
}

/// Whether the routing mesh publishes the port.
pub(super) fn is_ingress(port: &PortConfig) -> bool {
    port.publish_mode() == PublishMode::Ingress
}

/// Fails if the routing mesh sends the port to another service. The control API refuses such a service, but two
/// managers of different versions may each have accepted a service with this port.
fn check(
    service: &Service,
    port: &PortConfig,
    ledger: &Ledger,
    snapshot: &Snapshot,
) -> Result<(), Obstacle> {
    let Some(owner) = ledger.owner_of(number(port), &service.id) else {
        return Ok(());
    };
    let name = snapshot.get::<Service>(owner);
    let name = name.map_or("", |owner| &owner.spec().annotations().name);
    Err(Obstacle::PortInUse {
        port: port.published_port,
        name: name.to_owned(),
        id: owner.to_owned(),
    })
}

fn is_same(a: &PortConfig, b: &PortConfig) -> bool {
    (&a.name, a.protocol, a.target_port) == (&b.name, b.protocol, b.target_port)
}
