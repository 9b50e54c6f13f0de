//! Converts the endpoints of native nodes to the records that engines expect.

use std::{collections::BTreeMap, net::Ipv4Addr};

use ipnet::Ipv4Net;
use prost::Message as _;
use skep_proto::skep::{OverlayEndpoint, OverlayNetwork};

use super::{
    ledger::{Key, Record},
    wire::{ENDPOINTS, EndpointRecord, PEERS, PeerRecord},
};
use crate::overlays::catalog::Catalog;

/// Returns the records of a network. A network that is not shared has none.
pub(super) fn of(catalog: &Catalog, network_id: &str) -> BTreeMap<Key, Record> {
    let mut records = BTreeMap::new();
    let Some(network) = catalog.networks.get(network_id).filter(|it| !it.encrypted) else {
        return records;
    };
    let nodes = catalog
        .hosts
        .of(network_id)
        .filter_map(|id| catalog.node(id));
    let native: BTreeMap<_, _> = nodes
        .filter(|it| !it.engine)
        .map(|it| (it.id, it.address))
        .collect();
    for encoded in catalog.endpoints.values(network_id) {
        let endpoint = &encoded.decode();
        let Some(peer) = native
            .get(&endpoint.node_id)
            .and_then(|node| peer(network, endpoint, node))
        else {
            continue;
        };
        // Older engines ignore the update of a record. So another content gets another key.
        let key = |table: &str, value: &[u8]| {
            (
                table.to_owned(),
                format!("{}-{:08x}", endpoint.id, crc32fast::hash(value)),
            )
        };
        let value = peer.encode_to_vec();
        records.insert(
            key(PEERS, &value),
            Record {
                value,
                is_disabled: false,
            },
        );
        if let Some(mut task) = task(catalog, endpoint) {
            let key = key(ENDPOINTS, &task.encode_to_vec());
            task.is_disabled = !endpoint.serving;
            records.insert(
                key,
                Record {
                    value: task.encode_to_vec(),
                    is_disabled: task.is_disabled,
                },
            );
        }
    }
    records
}

fn peer(
    network: &OverlayNetwork,
    endpoint: &OverlayEndpoint,
    node_address: &str,
) -> Option<PeerRecord> {
    let address: Ipv4Addr = endpoint.address.parse().ok()?;
    let mut subnets = network
        .subnets
        .iter()
        .filter_map(|it| it.parse::<Ipv4Net>().ok());
    let [a, b, c, d] = address.octets();
    Some(PeerRecord {
        address: format!(
            "{address}/{}",
            subnets.find(|it| it.contains(&address))?.prefix_len()
        ),
        mac: format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}"),
        node_address: node_address.to_owned(),
    })
}

/// Returns `None` for a load balancer, and for a task that its service does not have in this network any more.
fn task(catalog: &Catalog, endpoint: &OverlayEndpoint) -> Option<EndpointRecord> {
    // Engines need a name, but the ingress network has none.
    let split = |names: &[String], id: &String| {
        let (name, aliases) = names.split_first().unwrap_or((id, &[]));
        (name.clone(), aliases.to_vec())
    };
    let (name, aliases) = split(&endpoint.names, &endpoint.id);
    let mut record = EndpointRecord {
        name,
        aliases,
        address: endpoint.address.clone(),
        // An engine would open a port on all its addresses.
        ports: Vec::from_iter(
            endpoint
                .ports
                .iter()
                .filter(|port| skep_model::compose::port_addresses(port).is_none())
                .cloned(),
        ),
        ..Default::default()
    };
    if !endpoint.service_id.is_empty() {
        let service = catalog
            .services
            .get(&endpoint.network_id, &endpoint.service_id)?;
        (record.service_name, record.service_aliases) = split(&service.names, &service.id);
        (record.service_id, record.virtual_ip) = (service.id.clone(), service.virtual_ip.clone());
    }
    (endpoint.id != endpoint.node_id).then_some(record)
}
