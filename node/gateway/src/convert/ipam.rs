//! Checks the subnets of a new network. An engine does this before it asks a manager, and names all mistakes at once.

use std::net::IpAddr;

use ipnet::IpNet;

use super::Invalid;
use crate::api;

/// Checks the subnets in the body of `POST /networks/create`.
///
/// # Errors
/// Returns the engine's message, with one line for each mistake.
pub fn check(network: &api::NetworkCreate) -> Result<(), Invalid> {
    let has_ipv6 = network.enable_ipv6.unwrap_or_default();
    let mut mistakes = Vec::new();
    for config in network.ipam.iter().flat_map(|ipam| &ipam.config) {
        match block("subnet", &config.subnet, &mut mistakes) {
            // An engine ignores IPv6 subnets unless IPv6 is enabled.
            Some(IpNet::V6(_)) if !has_ipv6 => {}
            Some(subnet) => check_parts(config, subnet, &mut mistakes),
            None => {}
        }
    }
    match &*mistakes {
        [] => Ok(()),
        [only] => Err(Invalid::new(format!("invalid network config:\n{only}"))),
        several => {
            let several = several.join("\n* ");
            Err(Invalid::new(format!(
                "invalid network config:\n* {several}"
            )))
        }
    }
}

/// Parses a CIDR block. Returns `None` if the text is not one.
fn block(what: &str, text: &str, mistakes: &mut Vec<String>) -> Option<IpNet> {
    let Ok(block) = text.parse::<IpNet>() else {
        mistakes.push(format!(
            "invalid {what} {text}: invalid CIDR block notation"
        ));
        return None;
    };
    let whole = block.trunc();
    if block != whole {
        mistakes.push(format!("invalid {what} {text}: it should be {whole}"));
    }
    Some(whole)
}

/// Checks that a subnet contains its IP range, its gateway and its auxiliary addresses.
fn check_parts(config: &api::IpamConfig, subnet: IpNet, mistakes: &mut Vec<String>) {
    if !config.ip_range.is_empty()
        && let Some(range) = block("ip-range", &config.ip_range, mistakes)
    {
        let mut refuse = |why: String| {
            mistakes.push(format!("invalid ip-range {}: {why}", config.ip_range));
        };
        if range.prefix_len() < subnet.prefix_len() {
            refuse(format!(
                "CIDR block is bigger than its parent subnet {subnet}"
            ));
        }
        if !subnet.contains(&range.addr()) {
            refuse(format!("parent subnet {subnet} doesn't contain ip-range"));
        }
    }
    let gateway = Some(&config.gateway).filter(|gateway| !gateway.is_empty());
    let gateway = gateway.map(|gateway| (format!("gateway {gateway}"), gateway));
    let reserved = config.auxiliary_addresses.iter();
    let reserved = reserved.map(|(name, addr)| (format!("auxiliary address {name}"), addr));
    for (what, addr) in gateway.into_iter().chain(reserved) {
        let why = match (addr.parse::<IpAddr>(), subnet) {
            (Err(_), _) => "invalid address".to_owned(),
            (Ok(IpAddr::V4(_)), IpNet::V6(_)) => "parent subnet is an IPv6 block".to_owned(),
            (Ok(IpAddr::V6(_)), IpNet::V4(_)) => "parent subnet is an IPv4 block".to_owned(),
            (Ok(addr), _) if subnet.contains(&addr) => continue,
            (Ok(_), _) => format!("parent subnet {subnet} doesn't contain this address"),
        };
        mistakes.push(format!("invalid {what}: {why}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    fn refusal(configs: &str) -> String {
        let body = format!(r#"{{"Name": "n", "IPAM": {{"Config": {configs}}}}}"#);
        let network = json::from_slice(body.as_bytes()).unwrap();
        match check(&network) {
            Ok(()) => String::new(),
            Err(error) => error
                .to_string()
                .replacen("invalid network config:\n", "", 1),
        }
    }

    #[test]
    fn good_subnets_pass() {
        for configs in [
            "null",
            r#"[{"Subnet": "10.3.0.0/24"}]"#,
            r#"[{"Subnet": "10.3.0.0/24", "IPRange": "10.3.0.128/25", "Gateway": "10.3.0.1",
                "AuxiliaryAddresses": {"a": "10.3.0.2"}}]"#,
            r#"[{"Subnet": "fd00::/64", "Gateway": "10.0.0.1"}]"#,
        ] {
            assert_eq!(refusal(configs), "", "{configs}");
        }
    }

    #[test]
    fn mistakes_are_those_of_an_engine() {
        for (configs, expected) in [
            (
                r#"[{"Subnet": "nosuch", "Gateway": "x"}]"#,
                "invalid subnet nosuch: invalid CIDR block notation",
            ),
            ("[{}]", "invalid subnet : invalid CIDR block notation"),
            (
                r#"[{"Subnet": "10.3.0.0/24", "Gateway": "fd00::1"}]"#,
                "invalid gateway fd00::1: parent subnet is an IPv4 block",
            ),
            (
                r#"[{"Subnet": "10.3.0.1/24", "IPRange": "y", "Gateway": "x", "AuxiliaryAddresses": {"a": "b"}}]"#,
                "* invalid subnet 10.3.0.1/24: it should be 10.3.0.0/24\n\
                 * invalid ip-range y: invalid CIDR block notation\n\
                 * invalid gateway x: invalid address\n\
                 * invalid auxiliary address a: invalid address",
            ),
            (
                r#"[{"Subnet": "10.3.0.0/24", "IPRange": "10.5.0.0/16", "Gateway": "10.4.0.1"}]"#,
                "* invalid ip-range 10.5.0.0/16: CIDR block is bigger than its parent subnet 10.3.0.0/24\n\
                 * invalid ip-range 10.5.0.0/16: parent subnet 10.3.0.0/24 doesn't contain ip-range\n\
                 * invalid gateway 10.4.0.1: parent subnet 10.3.0.0/24 doesn't contain this address",
            ),
        ] {
            assert_eq!(refusal(configs), expected);
        }
    }
}
