//! Validation of endpoint specs.

use std::collections::BTreeSet;

use skep_proto::v1::{EndpointSpec, endpoint_spec::ResolutionMode, port_config::PublishMode};

use super::Error;

pub fn check(spec: Option<&EndpointSpec>) -> Result<(), Error> {
    let Some(spec) = spec else {
        return Ok(());
    };
    let ingress = spec
        .ports
        .iter()
        .any(|port| port.publish_mode() == PublishMode::Ingress);
    if ingress && spec.mode() == ResolutionMode::Dnsrr {
        return Err(Error::invalid(
            "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
        ));
    }
    let is_port = |port: u32| u16::try_from(port).is_ok();
    if let Some(port) = spec.ports.iter().find(|port| {
        port.target_port == 0 || !is_port(port.target_port) || !is_port(port.published_port)
    }) {
        return Err(Error::invalid(format!(
            "EndpointSpec: port {} published as {} cannot be: target_port must be from 1 to 65535, and \
             published_port from 0 to 65535, with 0 for any free one",
            port.target_port, port.published_port
        )));
    }
    let mut published = BTreeSet::new();
    let twice = spec
        .ports
        .iter()
        .filter(|port| port.published_port != 0)
        .any(|port| !published.insert((port.published_port, port.protocol)));
    if twice {
        return Err(Error::invalid(
            "EndpointSpec: duplicate published ports provided",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{PortConfig, port_config::Protocol};

    use super::*;
    use crate::validate::text;

    #[test]
    fn ports() {
        use Protocol::{Tcp, Udp};
        use PublishMode::{Host, Ingress};
        use ResolutionMode::{Dnsrr, Vip};
        let check_one =
            |mode: ResolutionMode, ports: &[(u32, Protocol, PublishMode)], expected: &str| {
                let port =
                    |&(published_port, protocol, mode): &(u32, Protocol, PublishMode)| PortConfig {
                        published_port,
                        target_port: 80,
                        protocol: protocol.into(),
                        publish_mode: mode.into(),
                        ..Default::default()
                    };
                let spec = EndpointSpec {
                    mode: mode.into(),
                    ports: ports.iter().map(port).collect(),
                };
                assert_eq!(text(check(Some(&spec))), expected, "{ports:?}");
            };
        let twice = "EndpointSpec: duplicate published ports provided";
        assert_eq!(text(check(None)), "");
        check_one(Vip, &[], "");
        check_one(Dnsrr, &[], "");
        check_one(Dnsrr, &[(80, Tcp, Host)], "");
        check_one(
            Dnsrr,
            &[(80, Tcp, Ingress)],
            "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
        );
        check_one(Vip, &[(80, Tcp, Ingress), (80, Udp, Ingress)], "");
        check_one(Vip, &[(0, Tcp, Ingress), (0, Tcp, Ingress)], "");
        check_one(Vip, &[(80, Tcp, Ingress), (80, Tcp, Ingress)], twice);
        check_one(Vip, &[(80, Tcp, Ingress), (80, Tcp, Host)], twice);
    }

    #[test]
    fn ports_are_numbers_of_16_bits() {
        let of = |target_port, published_port| {
            let port = PortConfig {
                target_port,
                published_port,
                ..Default::default()
            };
            text(check(Some(&EndpointSpec {
                ports: vec![port],
                ..Default::default()
            })))
        };
        assert_eq!(of(65535, 0), "");
        for (target, published) in [(0, 80), (65536, 80), (80, 65536)] {
            let text = of(target, published);
            assert!(text.contains("from 1 to 65535"), "{target}: {text}");
        }
    }
}
