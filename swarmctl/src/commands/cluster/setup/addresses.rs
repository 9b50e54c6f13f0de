//! Lists the networks through which the servers may reach each other, the best first. This module does no I/O.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    str::FromStr,
};

use ipnet::IpNet;

use super::setting::Setting;
use crate::servers::{Facts, Findings, View};

/// The port of managers.
pub(super) const CLUSTER_PORT: u16 = 4242;

/// The address of one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Address {
    /// The other nodes send their packets here.
    pub advertised: IpAddr,
    /// The packets arrive here. It differs behind NAT.
    pub local: IpAddr,
}

impl Address {
    fn own(address: IpAddr) -> Self {
        Self {
            advertised: address,
            local: address,
        }
    }

    /// Returns an address of a server, which is behind NAT if it does not have that address itself.
    pub fn of(facts: &Facts, advertised: IpAddr) -> Option<Self> {
        let own = || {
            facts
                .addresses
                .iter()
                .copied()
                .filter(|own| own.is_ipv4() == advertised.is_ipv4())
        };
        let find = |wanted: IpAddr| own().find(|own| *own == wanted);
        let local = find(advertised)
            .or_else(|| find(facts.arrived_at?))
            .or_else(|| own().next())?;
        Some(Self { advertised, local })
    }

    pub fn is_translated(self) -> bool {
        self.advertised != self.local
    }

    /// Returns the settings of swarmd. A worker needs them when it is promoted.
    pub fn settings(self) -> Vec<Setting> {
        let setting =
            |name, address| Setting::new(name, &SocketAddr::new(address, CLUSTER_PORT).to_string());
        let advertised = self
            .is_translated()
            .then(|| setting("SWARM_ADVERTISE_ADDR", self.advertised));
        [setting("SWARM_LISTEN_REMOTE_API", self.local)]
            .into_iter()
            .chain(advertised)
            .collect()
    }
}

/// The value of `--address`.
#[derive(Clone, Debug)]
pub(super) struct Given {
    server: String,
    address: IpAddr,
}

impl FromStr for Given {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (server, address) = text.split_once('=').unwrap_or_default();
        let address = address.parse::<IpAddr>().ok();
        let address =
            address.filter(|ip| !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast()));
        let address = address.ok_or("expected SERVER=IP, such as root@a=203.0.113.7")?;
        Ok(Self {
            server: server.to_owned(),
            address,
        })
    }
}

impl Given {
    fn is_for(&self, facts: &Facts) -> bool {
        self.server == facts.host || facts.host.rsplit('@').next() == Some(&self.server)
    }
}

/// What the user has said about the addresses.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Choices<'a> {
    pub subnet: Option<IpNet>,
    pub given: &'a [Given],
}

impl Choices<'_> {
    pub fn given(&self, facts: &Facts) -> Option<IpAddr> {
        self.given
            .iter()
            .rfind(|given| given.is_for(facts))
            .map(|given| given.address)
    }

    /// Checks that each address is for a server of the command, which can have it.
    pub fn check(&self, servers: &[&Facts], findings: &mut Findings) {
        for given in self.given {
            let flag = format!("--address {}", given.server);
            match Vec::from_iter(servers.iter().filter(|facts| given.is_for(facts)))[..] {
                [facts] if Address::of(facts, given.address).is_some() => {}
                [_] => findings.error(&flag, "that server has no address of this IP version"),
                _ => findings.error(&flag, "write exactly one server as in the list of servers"),
            }
        }
    }
}

/// A kind of network between servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Subnet(IpNet),
    /// The private network that has this address of the first new server.
    Private(IpAddr),
    /// The public IPv4 addresses, or those that ssh has dialled.
    Public,
    Ipv6,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subnet(subnet) => write!(f, "the subnet {subnet}"),
            Self::Private(_) => f.write_str("the private network"),
            Self::Public => f.write_str("the public IPv4 addresses"),
            Self::Ipv6 => f.write_str("the IPv6 addresses"),
        }
    }
}

/// A network with the address of each server in it. Members have none, because they keep theirs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Network {
    pub kind: Kind,
    pub addresses: Vec<Option<Address>>,
}

/// Whether an address is one of a private network. The shared address space is that of VPNs, so it counts only for ssh.
fn is_private(facts: &Facts, address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            v4.is_private() || is_shared(address) && facts.arrived_at == Some(address)
        }
        IpAddr::V6(v6) => v6.is_unique_local() && facts.arrived_at == Some(address),
    }
}

fn is_shared(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if v4.to_bits() >> 22 == 0x6440_0000 >> 22)
}

fn is_global(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            !(v4.is_private() || v4.is_loopback() || v4.is_link_local() || is_shared(address))
        }
        IpAddr::V6(v6) => !(v6.is_unique_local() || v6.is_loopback() || v6.is_unicast_link_local()),
    }
}

/// Returns the number of leading bits that two addresses share.
fn closeness(one: IpAddr, other: IpAddr) -> Option<u32> {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            Some((one.to_bits() ^ other.to_bits()).leading_zeros())
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => {
            Some((one.to_bits() ^ other.to_bits()).leading_zeros())
        }
        _ => None,
    }
}

impl Kind {
    /// Returns the address of a server in such a network. Of several, that of ssh comes first.
    pub fn address(self, facts: &Facts) -> Option<Address> {
        let arrived = facts
            .arrived_at
            .filter(|address| facts.addresses.contains(address));
        let mut own = arrived.into_iter().chain(facts.addresses.iter().copied());
        match self {
            Self::Subnet(subnet) => own.find(|own| subnet.contains(own)).map(Address::own),
            Self::Private(first) => {
                let private =
                    own.filter(|own| is_private(facts, *own) && closeness(first, *own).is_some());
                private
                    .rev()
                    .max_by_key(|own| closeness(first, *own))
                    .map(Address::own)
            }
            Self::Public => own
                .find(|own| own.is_ipv4() && is_global(*own))
                .map(Address::own)
                .or_else(|| {
                    Address::of(
                        facts,
                        facts
                            .dialled
                            .filter(|dialled| dialled.is_ipv4() && is_global(*dialled))?,
                    )
                }),
            Self::Ipv6 => own
                .find(|own| own.is_ipv6() && is_global(*own))
                .map(Address::own),
        }
    }

    /// Returns the kind of network that has this address.
    pub fn with(address: IpAddr) -> Self {
        match (is_global(address), address.is_ipv4()) {
            (false, _) => Self::Private(address),
            (true, true) => Self::Public,
            (true, false) => Self::Ipv6,
        }
    }
}

/// Returns the kinds of network that are worth a trial.
fn kinds(new: &[&Facts], view: &View, subnet: Option<IpNet>) -> Vec<Kind> {
    let members = view
        .members
        .iter()
        .filter_map(|member| member.addr.parse::<SocketAddr>().ok());
    let of_cluster = members.map(|member| Kind::with(member.ip())).next();
    let (Some(first), None) = (new.first(), subnet) else {
        return Vec::from_iter(subnet.map(Kind::Subnet));
    };
    let arrived = first
        .arrived_at
        .filter(|address| first.addresses.contains(address));
    let own = arrived.into_iter().chain(first.addresses.iter().copied());
    let private = own.filter(|own| is_private(first, *own)).map(Kind::Private);
    let mut kinds = Vec::from_iter(private.chain([Kind::Public, Kind::Ipv6]));
    let has_no_peer = new.len() == 1 && view.members.is_empty();
    match of_cluster {
        // A node's address must be the one from which it reaches the managers.
        Some(kind @ Kind::Private(_)) => kinds = vec![kind, Kind::Public],
        Some(kind) => kinds.insert(0, kind),
        // Nothing shows that a private address leads anywhere, unless ssh has arrived there.
        None if has_no_peer => kinds.splice(0..0, arrived.map(Kind::with)).for_each(drop),
        None if arrived.is_some_and(|address| Kind::with(address) == Kind::Ipv6) => {
            kinds.sort_by_key(|kind| *kind == Kind::Public);
        }
        None => {}
    }
    kinds
}

/// Returns the networks in which each new server has an address of its own, all of one IP version.
pub(super) fn networks(servers: &[&Facts], view: &View, choices: Choices<'_>) -> Vec<Network> {
    let new = Vec::from_iter(
        servers
            .iter()
            .copied()
            .filter(|facts| facts.member.is_none()),
    );
    let mut networks = Vec::<Network>::new();
    for kind in kinds(&new, view, choices.subnet) {
        let address = |facts: &&Facts| match choices.given(facts) {
            _ if facts.member.is_some() => None,
            Some(given) => Address::of(facts, given),
            None => kind.address(facts),
        };
        let addresses = Vec::from_iter(servers.iter().map(address));
        let found = Vec::from_iter(addresses.iter().flatten().map(|address| address.advertised));
        let fits = |(index, one): (usize, &IpAddr)| {
            found[..index]
                .iter()
                .all(|other| other != one && other.is_ipv4() == one.is_ipv4())
        };
        let is_known = networks.iter().any(|known| known.addresses == addresses);
        if found.len() == new.len() && found.iter().enumerate().all(fits) && !is_known {
            networks.push(Network { kind, addresses });
        }
    }
    networks
}

/// Returns the addresses that a server is known by, for an error.
pub(super) fn describe(facts: &Facts) -> String {
    let own = Vec::from_iter(facts.addresses.iter().map(IpAddr::to_string)).join(", ");
    match facts
        .dialled
        .filter(|dialled| !facts.addresses.contains(dialled))
    {
        Some(dialled) => format!("{} has {own} behind {dialled}", facts.host),
        None => format!("{} has {own}", facts.host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns servers with these addresses. ssh arrives at the first, and has dialled the one after `via`.
    fn servers(all: &[&str]) -> Vec<Facts> {
        let server = |(text, number): (&&str, u8)| {
            let (own, dialled) = text.split_once(" via ").unwrap_or((text, ""));
            let addresses = Vec::from_iter(own.split(' ').map(|address| address.parse().unwrap()));
            let arrived_at = addresses.first().copied();
            Facts {
                addresses,
                arrived_at,
                dialled: dialled.parse().ok().or(arrived_at),
                ..Facts::bare(number)
            }
        };
        all.iter().zip(1..).map(server).collect()
    }

    fn listed(all: &[&str], view: &View, choices: Choices<'_>) -> Vec<String> {
        let text =
            |network: &Network| {
                let addresses = network.addresses.iter().flatten().map(|address| {
                    match address.is_translated() {
                        true => format!("{}>{}", address.advertised, address.local),
                        false => address.local.to_string(),
                    }
                });
                Vec::from_iter(addresses).join(" ")
            };
        networks(&Vec::from_iter(&servers(all)), view, choices)
            .iter()
            .map(text)
            .collect()
    }

    #[test]
    fn the_private_network_comes_first_then_public_and_dialled_addresses() {
        for (all, expected) in [
            (
                &["203.0.113.1 10.0.0.2", "203.0.113.2 10.0.0.3"][..],
                &["10.0.0.2 10.0.0.3", "203.0.113.1 203.0.113.2"][..],
            ),
            (
                &[
                    "203.0.113.1 10.19.0.5 10.114.0.2",
                    "203.0.113.2 10.114.0.3 10.19.0.6",
                ],
                &[
                    "10.19.0.5 10.19.0.6",
                    "10.114.0.2 10.114.0.3",
                    "203.0.113.1 203.0.113.2",
                ],
            ),
            (
                &["10.0.0.5 via 203.0.113.1", "10.0.0.5 via 203.0.113.2"],
                &["203.0.113.1>10.0.0.5 203.0.113.2>10.0.0.5"],
            ),
            (
                &["10.0.0.5 via 203.0.113.1", "203.0.113.2"],
                &["203.0.113.1>10.0.0.5 203.0.113.2"],
            ),
            (
                &["2001:db8::1 192.0.2.1", "2001:db8::2 192.0.2.2"],
                &["2001:db8::1 2001:db8::2", "192.0.2.1 192.0.2.2"],
            ),
            (
                &["192.0.2.1 100.100.0.1", "192.0.2.2 100.100.0.2"],
                &["192.0.2.1 192.0.2.2"],
            ),
            (
                &["100.100.0.1 192.0.2.1", "100.100.0.2 192.0.2.2"],
                &["100.100.0.1 100.100.0.2", "192.0.2.1 192.0.2.2"],
            ),
            (&["203.0.113.1 10.19.0.5"], &["203.0.113.1", "10.19.0.5"]),
            (
                &["10.0.0.5 via 203.0.113.1"],
                &["10.0.0.5", "203.0.113.1>10.0.0.5"],
            ),
            (&["192.0.2.1", "2001:db8::2"], &[]),
            (&["192.0.2.1", "192.0.2.1"], &[]),
        ] {
            assert_eq!(
                listed(all, &View::default(), Choices::default()),
                expected,
                "{all:?}"
            );
        }
    }

    #[test]
    fn a_new_server_joins_in_the_kind_of_network_that_the_managers_use() {
        let (mut view, new) = (View::of("L"), ["203.0.113.2 10.0.0.3"]);
        assert_eq!(listed(&new, &view, Choices::default())[0], "203.0.113.2");
        view.members[0].addr = "10.0.0.2:4242".to_owned();
        assert_eq!(listed(&new, &view, Choices::default())[0], "10.0.0.3");
    }

    #[test]
    fn the_flags_decide_or_are_refused() {
        let all = ["192.0.2.1 10.0.0.1", "192.0.2.2 10.0.0.2"];
        let given = ["h2=203.0.113.9".parse().unwrap()];
        let choices = Choices {
            subnet: "192.0.2.0/24".parse().ok(),
            given: &given,
        };
        assert_eq!(
            listed(&all, &View::default(), choices),
            ["192.0.2.1 203.0.113.9>192.0.2.2"]
        );
        for (flag, error) in [
            ("h3=192.0.2.3", "exactly one server"),
            ("h1=2001:db8::1", "IP version"),
        ] {
            let (given, mut findings) = ([flag.parse().unwrap()], Findings::default());
            Choices {
                subnet: None,
                given: &given,
            }
            .check(&Vec::from_iter(&servers(&all)), &mut findings);
            findings.assert_error(error);
        }
    }
}
