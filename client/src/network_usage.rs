//! How many addresses of a network are in use.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use prost::Message;
use skep_proto::{
    Any,
    v1::{GetNetworkRequest, Network},
};

use crate::{Client, Error};

/// The type URLs of the request and of the response. Docker engines use the same ones.
const QUESTION: &str = "type.googleapis.com/docker.engine.netextra.GetNetworkExtraOptions";
const ANSWER: &str = "type.googleapis.com/docker.engine.netextra.Extra";

/// How much of a subnet is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubnetUsage {
    /// The first address of the subnet.
    pub address: IpAddr,
    /// The length of the prefix in bits.
    pub prefix_len: u8,
    /// The number of addresses that tasks, services and nodes use.
    pub used: u64,
    /// The number of free addresses.
    pub free: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Question {
    #[prost(bool, tag = "1")]
    with_ipam_status: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Answer {
    #[prost(message, repeated, tag = "1")]
    ipam_status: Vec<Status>,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(bytes = "vec", tag = "1")]
    subnet: Vec<u8>,
    #[prost(uint64, tag = "2")]
    ips_in_use: u64,
    #[prost(uint64, tag = "3")]
    dynamic_ips_available: u64,
}

/// Reads a network with the usage of its subnets. `id` is its full ID. The list is empty if the manager allocates no
/// addresses for the network, or does not count them.
pub async fn network_usage(
    client: &Client,
    id: &str,
) -> Result<(Network, Vec<SubnetUsage>), Error> {
    let question = Question {
        with_ipam_status: true,
    };
    let request = GetNetworkRequest {
        network_id: id.to_owned(),
        appdata: Some(Any {
            type_url: QUESTION.to_owned(),
            value: question.encode_to_vec(),
        }),
        ..Default::default()
    };
    let reply = client.control().get_network(request).await?.into_inner();
    let mut network = reply
        .network
        .ok_or_else(|| Error::Answer("no network".to_owned()))?;
    let usage = read(network.extra.take());
    Ok((network, usage))
}

fn read(extra: Option<Any>) -> Vec<SubnetUsage> {
    let answer = extra.filter(|extra| extra.type_url == ANSWER);
    let answer = answer.and_then(|answer| Answer::decode(&*answer.value).ok());
    let subnets = answer.into_iter().flat_map(|answer| answer.ipam_status);
    subnets.filter_map(|status| status.read()).collect()
}

impl Status {
    /// Reads the subnet: the address in network byte order, and one byte with the length of the prefix.
    fn read(&self) -> Option<SubnetUsage> {
        let (&prefix_len, address) = self.subnet.split_last()?;
        let address = match address.len() {
            4 => IpAddr::from(Ipv4Addr::from(<[u8; 4]>::try_from(address).ok()?)),
            _ => IpAddr::from(Ipv6Addr::from(<[u8; 16]>::try_from(address).ok()?)),
        };
        Some(SubnetUsage {
            address,
            prefix_len,
            used: self.ips_in_use,
            free: self.dynamic_ips_available,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_of_a_manager_is_read() {
        let answer = |type_url: &str, value: &[u8]| {
            read(Some(Any {
                type_url: type_url.to_owned(),
                value: value.to_vec(),
            }))
        };
        // 10.0.1.0/24, two in use, 251 available.
        let bytes = [10, 12, 10, 5, 10, 0, 1, 0, 24, 16, 2, 24, 251, 1];
        let usage = SubnetUsage {
            address: [10, 0, 1, 0].into(),
            prefix_len: 24,
            used: 2,
            free: 251,
        };
        assert_eq!(answer(ANSWER, &bytes), [usage]);
        assert_eq!(answer("other", &bytes), []);
        assert_eq!(answer(ANSWER, &[0xff]), []);
        assert_eq!(answer(ANSWER, &[10, 3, 10, 1, 24]), [], "no address");
        assert_eq!(read(None), []);
    }
}
