//! Validates the subnets that a user requests.

use std::{net::IpAddr, sync::Arc};

use ipnet::IpNet;
use skep_proto::v1::{IpamConfig, Network, NetworkSpec};
use thiserror::Error;

/// The reason why the addresses that a user wants for a network cannot be used.
///
/// The first variants have the texts of SwarmKit. The control API answers all of them with `InvalidArgument`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum IpamError {
    /// The subnet is missing or not in CIDR notation.
    #[error("ipam configuration: invalid subnet {0}")]
    InvalidSubnet(String),
    /// The range is not in CIDR notation.
    #[error("ipam configuration: invalid range {0}")]
    InvalidRange(String),
    /// The range is not a part of the subnet.
    #[error("ipam configuration: subnet {subnet} does not contain range {range}")]
    RangeOutside {
        /// The subnet as the user wrote it.
        subnet: String,
        /// The range as the user wrote it.
        range: String,
    },
    /// The gateway is not an IP address.
    #[error("ipam configuration: invalid gateway {0}")]
    InvalidGateway(String),
    /// The gateway is not in the subnet.
    #[error("ipam configuration: subnet {subnet} does not contain gateway {gateway}")]
    GatewayOutside {
        /// The subnet as the user wrote it.
        subnet: String,
        /// The gateway as the user wrote it.
        gateway: String,
    },
    /// The subnet has no address for a task besides the gateway and the load balancer of its node.
    #[error(
        "ipam configuration: subnet {0} is too small: a gateway, a service, a node and a task need an address each; \
         choose a larger one"
    )]
    TooSmall(IpNet),
    /// The subnet overlaps with that of another network, or with another one of the same network.
    #[error(
        "ipam configuration: subnet {subnet} overlaps with {other} of network {name} ({id}); choose another \
         subnet, or remove that network first"
    )]
    Overlap {
        /// The subnet that the user wants.
        subnet: IpNet,
        /// The subnet in use.
        other: IpNet,
        /// The name of the network that has it.
        name: String,
        /// The ID of the network that has it. Empty if the same network wants both.
        id: String,
    },
}

/// Checks the subnets that a new network requests. `present` are the networks that exist.
///
/// Without configurations the allocator chooses the subnet, so there is nothing to check. A subnet like
/// `0.0.0.0/20` requests any free subnet of this size.
///
/// # Errors
/// The first subnet, range or gateway that is invalid or in use.
pub fn check_ipam<'a>(
    spec: &NetworkSpec,
    present: impl IntoIterator<Item = &'a Arc<Network>>,
) -> Result<(), IpamError> {
    let configs = spec.ipam.as_ref().map_or(&[][..], |ipam| &ipam.configs);
    let mut wanted = Vec::<(IpNet, &str, &str)>::new();
    let own_name = &*spec.annotations().name;
    for config in configs {
        let subnet = parse(config)?;
        if subnet.addr().is_unspecified() {
            continue;
        }
        find_overlap(subnet, wanted.iter().copied())?;
        wanted.push((subnet, own_name, ""));
    }
    if wanted.is_empty() {
        return Ok(());
    }
    for network in present {
        let name = &*network.spec().annotations().name;
        let theirs = || subnets(network).map(|subnet| (subnet, name, &*network.id));
        for (subnet, ..) in &wanted {
            find_overlap(*subnet, theirs())?;
        }
    }
    Ok(())
}

/// Returns the allocated subnets of a network, or the requested ones if it is not allocated yet.
pub(crate) fn subnets(network: &Network) -> impl Iterator<Item = IpNet> {
    let ipam = network.ipam.as_ref().or(network.spec().ipam.as_ref());
    let configs = ipam.into_iter().flat_map(|ipam| &ipam.configs);
    let subnets = configs.filter_map(|config| config.subnet.parse::<IpNet>().ok());
    subnets
        .filter(|subnet| !subnet.addr().is_unspecified())
        .map(|subnet| subnet.trunc())
}

fn find_overlap<'a>(
    subnet: IpNet,
    mut taken: impl Iterator<Item = (IpNet, &'a str, &'a str)>,
) -> Result<(), IpamError> {
    let found = taken.find(|(other, ..)| overlap(subnet, *other));
    found.map_or(Ok(()), |(other, name, id)| {
        Err(IpamError::Overlap {
            subnet,
            other,
            name: name.to_owned(),
            id: id.to_owned(),
        })
    })
}

/// Whether two subnets have an address in common.
pub(crate) fn overlap(a: IpNet, b: IpNet) -> bool {
    a.contains(&b) || b.contains(&a)
}

/// Checks one configuration and returns its subnet.
pub(crate) fn parse(config: &IpamConfig) -> Result<IpNet, IpamError> {
    let text = &config.subnet;
    let subnet: IpNet = text
        .parse()
        .map_err(|_| IpamError::InvalidSubnet(text.clone()))?;
    if subnet.max_prefix_len() - subnet.prefix_len() < 3 {
        return Err(IpamError::TooSmall(subnet));
    }
    let is_any = subnet.addr().is_unspecified();
    let subnet = subnet.trunc();
    if !config.range.is_empty() {
        let range: Result<IpNet, _> = config.range.parse();
        let range = range.map_err(|_| IpamError::InvalidRange(config.range.clone()))?;
        if is_any || !subnet.contains(&range) {
            return Err(IpamError::RangeOutside {
                subnet: text.clone(),
                range: config.range.clone(),
            });
        }
    }
    if !config.gateway.is_empty() {
        let gateway: Result<IpAddr, _> = config.gateway.parse();
        let gateway = gateway.map_err(|_| IpamError::InvalidGateway(config.gateway.clone()))?;
        if is_any || !subnet.contains(&gateway) {
            return Err(IpamError::GatewayOutside {
                subnet: text.clone(),
                gateway: config.gateway.clone(),
            });
        }
    }
    Ok(subnet)
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::IpamOptions;

    use super::*;

    fn spec(name: &str, configs: &[(&str, &str, &str)]) -> NetworkSpec {
        let configs = configs.iter().map(|&(subnet, range, gateway)| IpamConfig {
            subnet: subnet.to_owned(),
            range: range.to_owned(),
            gateway: gateway.to_owned(),
            ..IpamConfig::default()
        });
        let mut spec = NetworkSpec {
            ipam: Some(IpamOptions {
                configs: configs.collect(),
                ..IpamOptions::default()
            }),
            ..NetworkSpec::default()
        };
        spec.annotations_mut().name = name.to_owned();
        spec
    }

    fn check(configs: &[(&str, &str, &str)]) -> String {
        let allocated = spec("blue", &[("10.0.1.0/24", "", "")]);
        let blue = Network {
            id: "b".to_owned(),
            ipam: allocated.ipam,
            spec: Some(spec("blue", &[])),
            ..Network::default()
        };
        // Its subnet is not allocated yet.
        let red = Network {
            id: "r".to_owned(),
            spec: Some(spec("red", &[("192.168.7.3/16", "", "")])),
            ..Network::default()
        };
        let result = check_ipam(&spec("new", configs), &[Arc::new(blue), Arc::new(red)]);
        result
            .err()
            .map_or_else(String::new, |error| error.to_string())
    }

    #[test]
    fn what_is_invalid_is_refused_with_the_texts_of_swarmkit() {
        for (config, expected) in [
            (("", "", ""), "invalid subnet "),
            (("10.9.0.0", "", ""), "invalid subnet 10.9.0.0"),
            (("10.9.0.0/24", "x", ""), "invalid range x"),
            (
                ("10.9.0.0/24", "10.8.0.0/25", ""),
                "subnet 10.9.0.0/24 does not contain range 10.8.0.0/25",
            ),
            (("10.9.0.0/24", "", "10.9"), "invalid gateway 10.9"),
            (
                ("10.9.0.0/24", "", "10.9.1.1"),
                "subnet 10.9.0.0/24 does not contain gateway 10.9.1.1",
            ),
        ] {
            assert_eq!(check(&[config]), format!("ipam configuration: {expected}"));
        }
        assert!(check(&[("10.9.0.0/30", "", "")]).contains("too small"));
    }

    #[test]
    fn an_overlap_names_the_other_network() {
        assert_eq!(
            check(&[("10.0.0.0/16", "", "")]),
            "ipam configuration: subnet 10.0.0.0/16 overlaps with 10.0.1.0/24 of network blue (b); choose another \
             subnet, or remove that network first"
        );
        assert!(check(&[("192.168.1.0/24", "", "")]).contains("192.168.0.0/16 of network red (r)"));
        let twice = check(&[("10.9.0.0/24", "", ""), ("10.9.0.128/25", "", "")]);
        assert!(twice.contains("10.9.0.0/24 of network new"), "{twice}");
    }

    #[test]
    fn free_subnets_and_sizes_are_accepted() {
        assert_eq!(check(&[]), "");
        assert_eq!(check(&[("10.0.2.0/24", "10.0.2.128/25", "10.0.2.1")]), "");
        assert_eq!(check(&[("10.0.2.7/24", "", ""), ("fd00::/64", "", "")]), "");
        assert_eq!(check(&[("0.0.0.0/20", "", ""), ("0.0.0.0/20", "", "")]), "");
    }
}
