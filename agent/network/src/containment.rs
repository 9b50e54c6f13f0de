//! Keeps a container of a drill from everything outside its overlay networks. It can still answer clients.
//!
//! The rules are in the container's own namespace, like those for [link-local addresses](crate::link_local).

use std::{fs::File, io, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::kernel::{namespace::inside, nft};

/// The connections that a container may open.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Containment {
    /// The number of its overlay networks. They have its first interfaces.
    pub overlays: usize,
    /// The TCP ports outside that it may reach.
    pub allowed: Vec<Allowed>,
}

/// One address of a host. The container gets the name in its hosts file, so it uses no other address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Allowed {
    /// The name of the host.
    pub host: String,
    /// Its address, with the port.
    pub address: SocketAddr,
}

impl Containment {
    fn commands(&self) -> String {
        let mut rules = vec![
            "type filter hook output priority 10; policy drop;".to_owned(),
            "oifname \"lo\" accept".to_owned(),
            "ct direction reply accept".to_owned(),
            "icmpv6 type { nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } accept"
                .to_owned(),
        ];
        rules.extend((0..self.overlays).map(|number| format!("oifname \"eth{number}\" accept")));
        rules.extend(self.allowed.iter().map(|Allowed { address, .. }| {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            format!(
                "{family} daddr {} tcp dport {} accept",
                address.ip(),
                address.port()
            )
        }));
        // An application fails at once instead of waiting for a timeout.
        rules.extend(["reject with tcp reset", "reject"].map(str::to_owned));
        let chain = format!("chain output {{\n    {}\n}}", rules.join("\n    "));
        nft::table("inet skep-drill", &chain)
    }

    /// Loads the rules into a network namespace. Blocks.
    pub(crate) fn apply(&self, namespace: &File) -> io::Result<()> {
        inside(namespace, || nft::apply(&self.commands()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overlays_replies_and_the_allowed_ports_pass() {
        let allowed = ["203.0.113.7:443", "[2001:db8::7]:443"].map(|address| Allowed {
            host: "s3.example.com".into(),
            address: address.parse().unwrap(),
        });
        let containment = Containment {
            overlays: 2,
            allowed: allowed.into(),
        };
        expect_test::expect_file!["snapshots/containment.nft"].assert_eq(&containment.commands());
    }
}
