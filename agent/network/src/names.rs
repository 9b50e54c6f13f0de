//! The names, marks and protocols that the rules of the bridge and those of the firewalls share.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A bit of the packet mark, with which our tables and our rules in iptables point packets out to each other. No packet
/// keeps it. A forwarded packet has it if no rule has accepted it, and a received one if a relay will take it.
pub(crate) const MARK: u32 = 0x1000_0000;

/// Returns the name prefix of the interfaces of containers. With a number, it fits the kernel's limit of 15 characters.
pub(crate) fn tag(bridge: &str) -> String {
    bridge.replacen("skep-", "sk", 1)
}

/// The transport protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}
