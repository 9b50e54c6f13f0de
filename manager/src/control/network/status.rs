//! The usage of a network's subnets, for clients that ask for it.
//!
//! Newer Docker engines put options into `appdata` of their request, and read the usage from
//! `Network.extra`. Skep uses the same two messages, so `docker network inspect` and
//! `swarmctl network inspect` show the same numbers.

use std::net::IpAddr;

use prost::{Message, Name as _};
use skep_orchestrator::networks::{SubnetUsage, usage};
use skep_proto::{Any, v1::Network};
use skep_store::Snapshot;

/// The options in `appdata` of a request.
#[derive(Clone, PartialEq, Message)]
struct GetNetworkExtraOptions {
    #[prost(bool, tag = "1")]
    with_ipam_status: bool,
}

/// The content of `Network.extra` in a response.
#[derive(Clone, PartialEq, Message)]
struct Extra {
    #[prost(message, repeated, tag = "1")]
    ipam_status: Vec<IpamStatus>,
}

#[derive(Clone, PartialEq, Message)]
struct IpamStatus {
    /// The address in network byte order, and one byte with the prefix length.
    #[prost(bytes = "vec", tag = "1")]
    subnet: Vec<u8>,
    #[prost(uint64, tag = "2")]
    ips_in_use: u64,
    #[prost(uint64, tag = "3")]
    dynamic_ips_available: u64,
}

macro_rules! named {
    ($($message:ident),*) => {$(
        impl prost::Name for $message {
            const NAME: &'static str = stringify!($message);
            const PACKAGE: &'static str = "docker.engine.netextra";

            fn type_url() -> String {
                format!("type.googleapis.com/{}", Self::full_name())
            }
        }
    )*};
}

named!(GetNetworkExtraOptions, Extra);

/// Whether a client asks for the usage. Unknown options are ignored.
pub fn is_wanted(question: Option<&Any>) -> bool {
    let options = question.and_then(|question| {
        let is_known = question.type_url == GetNetworkExtraOptions::type_url();
        is_known.then(|| GetNetworkExtraOptions::decode(&*question.value))
    });
    matches!(options, Some(Ok(options)) if options.with_ipam_status)
}

/// Adds the usage of its subnets to a network.
pub fn add(snapshot: &Snapshot, network: &mut Network) {
    let usage = usage(snapshot, network);
    let extra = Extra {
        ipam_status: usage.into_iter().map(to_wire).collect(),
    };
    network.extra = Some(Any {
        type_url: Extra::type_url(),
        value: extra.encode_to_vec(),
    });
}

fn to_wire(usage: SubnetUsage) -> IpamStatus {
    let mut subnet = match usage.subnet.addr() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    subnet.push(usage.subnet.prefix_len());
    IpamStatus {
        subnet,
        ips_in_use: usage.used,
        dynamic_ips_available: usage.total.saturating_sub(usage.used),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        GetNetworkRequest, IpamConfig, IpamOptions, ListNetworksRequest,
        control_server::Control as _,
    };

    use super::*;
    use crate::control::testing::{Swarm, ask, named, reply};

    /// Returns the options in the encoding that an engine sends.
    fn question(value: &[u8]) -> Option<Any> {
        Some(Any {
            type_url: "type.googleapis.com/docker.engine.netextra.GetNetworkExtraOptions"
                .to_owned(),
            value: value.to_vec(),
        })
    }

    #[tokio::test]
    async fn usage_is_answered_to_clients_that_ask_for_it() {
        let swarm = Swarm::new();
        let mut network = Network {
            id: "n1".to_owned(),
            ipam: Some(IpamOptions {
                driver: None,
                configs: vec![IpamConfig {
                    subnet: "10.0.1.0/24".to_owned(),
                    gateway: "10.0.1.1".to_owned(),
                    ..Default::default()
                }],
            }),
            ..Default::default()
        };
        network.spec_mut().annotations = named("front");
        swarm.put(network).await;
        let extra = async |appdata: Option<Any>| {
            let get = ask(GetNetworkRequest {
                network_id: "n1".to_owned(),
                appdata: appdata.clone(),
                ..Default::default()
            });
            let got = reply(swarm.control.get_network(get).await).network.unwrap();
            let list = ask(ListNetworksRequest {
                appdata,
                ..Default::default()
            });
            let listed = reply(swarm.control.list_networks(list).await).networks;
            assert_eq!(listed[0].extra, got.extra);
            got.extra
        };
        assert_eq!(extra(None).await, None);
        assert_eq!(extra(question(&[])).await, None);
        assert_eq!(extra(question(&[0xff])).await, None);
        let unknown = Any {
            type_url: "type.googleapis.com/other.Question".to_owned(),
            value: vec![8, 1],
        };
        assert_eq!(extra(Some(unknown)).await, None);

        let answer = extra(question(&[8, 1])).await.unwrap();
        assert_eq!(
            answer.type_url,
            "type.googleapis.com/docker.engine.netextra.Extra"
        );
        // 10.0.1.0/24, nothing in use, 253 available.
        let bytes = [10, 10, 10, 5, 10, 0, 1, 0, 24, 24, 253, 1];
        assert_eq!(answer.value, bytes);
    }
}
