//! Checks the ports between the servers with real packets, before anything listens there for good.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{
    addresses::{Address, CLUSTER_PORT},
    encryption,
    plan::Part,
};
use crate::servers::{Findings, QUICK, Server, View, votes};

/// The port of overlay networks, unless the cluster has another one. Encrypted networks use the next port.
const OVERLAY_PORT: u16 = 4789;

/// Messages are repeated for at least this time and this often, because UDP may lose them.
const ATTEMPTS: (Duration, usize) = (Duration::from_secs(3), 3);

/// The purpose of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    /// The port of a manager that runs already. It only has to accept a connection.
    Member,
    Manager,
    Overlay,
    Encryption,
}

/// A port that other servers must reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Port {
    address: String,
    number: u16,
    purpose: Purpose,
}

impl Port {
    fn name(&self) -> String {
        match self.purpose {
            Purpose::Member | Purpose::Manager => format!("{}/tcp", self.number),
            Purpose::Overlay | Purpose::Encryption => format!("{}/udp", self.number),
        }
    }

    fn report(&self, findings: &mut Findings, text: &str) {
        let port = format!("port {} of {}", self.name(), self.address);
        match self.purpose {
            Purpose::Encryption => {
                findings.warn(&port, format!("{text}, if you want encrypted networks"))
            }
            _ => findings.error(&port, text),
        }
    }
}

/// Returns the ports on which a server must listen. A member has none, because its ports are in use.
fn own(part: &Part, view: &View) -> Vec<Port> {
    let configured = u16::try_from(view.cluster.vxlanudp_port).ok();
    let overlay = configured.filter(|it| *it != 0).unwrap_or(OVERLAY_PORT);
    // All overlay traffic of an encrypted cluster needs the tunnel.
    let tunnel = match encryption::setting(view) {
        Some(true) => Purpose::Overlay,
        _ => Purpose::Encryption,
    };
    let all = [
        (Purpose::Manager, CLUSTER_PORT),
        (Purpose::Overlay, overlay),
        (tunnel, overlay.saturating_add(1)),
    ];
    let needed = all.into_iter().skip(usize::from(!part.is_manager));
    let ports = needed.filter_map(|(purpose, number)| {
        Some(Port {
            address: part.address?.advertised.to_string(),
            number,
            purpose,
        })
    });
    ports.collect()
}

/// Returns the ports that the server `from` must reach.
fn targets(from: usize, parts: &[Part], view: &View) -> Vec<Port> {
    let others = parts.iter().enumerate().filter(|(index, _)| *index != from);
    let members = view
        .members
        .iter()
        .filter(|it| parts[from].is_new && votes(it));
    let members = members.filter_map(|member| {
        let (address, number) = member.addr.rsplit_once(':')?;
        Some(Port {
            address: address.replace(['[', ']'], ""),
            number: number.parse().ok()?,
            purpose: Purpose::Member,
        })
    });
    others
        .flat_map(|(_, part)| own(part, view))
        .chain(members)
        .collect()
}

/// The result of a check.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub findings: Findings,
    /// Whether the port for encrypted networks is closed somewhere.
    pub is_tunnel_closed: bool,
}

/// Finds the ports that are in use, and those that a server does not reach. Fails if a connection breaks.
pub(super) async fn check(
    servers: &mut [Server],
    parts: &[Part],
    view: &View,
) -> Result<Outcome, String> {
    let mut findings = Findings::default();
    let listen = |index: usize| {
        let address = parts[index].address.map(|it| match it.local {
            IpAddr::V4(it) => it.to_string(),
            IpAddr::V6(it) => format!("[{it}]"),
        });
        let names = own(&parts[index], view).into_iter().map(|it| it.name());
        address.into_iter().chain(names).collect()
    };
    let mut taken = Vec::new();
    for (part, failures) in parts.iter().zip(on_all(servers, "listen", listen).await?) {
        for port in own(part, view) {
            if let Some(reason) = failures
                .lines()
                .find_map(|it| it.strip_prefix(&port.name()))
            {
                let reason = reason.rsplit(':').next().unwrap_or_default().trim();
                port.report(
                    &mut findings,
                    &format!("it cannot be opened ({reason}); stop the process that uses it"),
                );
                taken.push(port);
            }
        }
    }

    // Each pair of a server and a port has a message of its own. The prefix tells them from those of strangers.
    let prefix = skep_proto::id::random();
    let pairs = (0..parts.len()).flat_map(|from| {
        let ports = targets(from, parts, view).into_iter();
        ports.map(move |port| (from, port))
    });
    let pairs = pairs.filter(|(_, port)| !taken.contains(port)).enumerate();
    let mut missing = BTreeMap::from_iter(pairs.map(|(at, pair)| (format!("{prefix}-{at}"), pair)));
    let started = Instant::now();
    for attempt in 1.. {
        let send = |index| {
            let own = missing.iter().filter(|(_, (from, _))| *from == index);
            let words = own.flat_map(|(message, (_, port))| {
                let how = match port.purpose {
                    Purpose::Member => "connect",
                    Purpose::Manager => "tcp",
                    Purpose::Overlay | Purpose::Encryption => "udp",
                };
                [how, &port.address, &port.number.to_string(), message].map(str::to_owned)
            });
            words.collect()
        };
        for message in on_all(servers, "send", send)
            .await?
            .iter()
            .flat_map(|it| it.lines())
        {
            missing.remove(message);
        }
        sleep(Duration::from_millis(100)).await;
        let heard = on_all(servers, "heard", |_| vec![prefix.clone()]).await?;
        for (part, heard) in parts.iter().zip(heard) {
            // A private address of one provider can be that of another server at the sender's provider.
            let ports = own(part, view);
            missing.retain(|message, (_, port)| {
                !(ports.contains(port) && heard.lines().any(|line| line == message))
            });
        }
        if missing.is_empty() || (started.elapsed() >= ATTEMPTS.0 && attempt >= ATTEMPTS.1) {
            break;
        }
    }
    on_all(servers, "unlisten", |_| Vec::new()).await?;

    let mut senders = BTreeMap::<_, Vec<_>>::new();
    for (from, port) in missing.into_values() {
        senders
            .entry(port)
            .or_default()
            .push(&*servers[from].facts.host);
    }
    let is_tunnel_closed = senders
        .keys()
        .chain(&taken)
        .any(|port| port.purpose == Purpose::Encryption);
    for (port, hosts) in senders {
        let mut addresses = parts.iter().filter_map(|part| part.address);
        let remedy = match addresses.find(|address| address.advertised.to_string() == port.address)
        {
            Some(Address { advertised, local }) if advertised != local => {
                format!(
                    "the server is behind NAT, so forward the port to {local}, and open it in the firewalls"
                )
            }
            _ => "open it in the firewalls".to_owned(),
        };
        port.report(
            &mut findings,
            &format!("nothing arrives from {}; {remedy}", hosts.join(", ")),
        );
    }
    Ok(Outcome {
        findings,
        is_tunnel_closed,
    })
}

/// Runs a step on all servers at once, and returns their outputs. `arguments` gets the index of a server.
async fn on_all(
    servers: &mut [Server],
    step: &str,
    arguments: impl Fn(usize) -> Vec<String>,
) -> Result<Vec<String>, String> {
    let mut runs = Vec::new();
    for (index, server) in servers.iter_mut().enumerate() {
        let arguments = arguments(index);
        runs.push(async move {
            let words = Vec::from_iter([step].into_iter().chain(arguments.iter().map(|it| &**it)));
            let output = server.shell.run(&words, QUICK).await;
            output
                .map_err(|error| format!("{}: cannot check the ports: {error}", server.facts.host))
        });
    }
    join_all(runs).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn private(last: u8) -> Address {
        let local = [10, 0, 0, last].into();
        Address {
            advertised: local,
            local,
        }
    }

    #[test]
    fn all_servers_reach_the_new_ones_and_these_reach_the_managers() {
        let part = |last: Option<u8>, is_manager| Part {
            is_new: last.is_some(),
            is_manager,
            address: last.map(private),
        };
        let parts = [part(None, true), part(Some(2), true), part(Some(3), false)];
        let mut view = View::of("LmW");
        view.cluster.vxlanudp_port = 7000;
        let reached = |from| {
            let ports = targets(from, &parts, &view).into_iter();
            Vec::from_iter(ports.map(|it| format!("{}:{}", it.address, it.name()))).join(" ")
        };
        let manager = "10.0.0.2:4242/tcp 10.0.0.2:7000/udp 10.0.0.2:7001/udp";
        let worker = "10.0.0.3:7000/udp 10.0.0.3:7001/udp";
        assert_eq!(reached(0), format!("{manager} {worker}"));
        assert_eq!(reached(1), format!("{worker} 192.0.2.1:4242/tcp"));
        assert_eq!(reached(2), format!("{manager} 192.0.2.1:4242/tcp"));
    }

    #[test]
    fn a_closed_port_of_the_tunnel_stops_only_an_encrypted_cluster() {
        let part = Part {
            is_new: true,
            is_manager: false,
            address: Some(private(2)),
        };
        for (setting, errors) in [("false", 0), ("true", 1)] {
            let (mut view, mut findings) = (View::of("L"), Findings::default());
            let labels = &mut view.cluster.spec_mut().annotations_mut().labels;
            labels.insert(
                skep_model::labels::ENCRYPT.name.to_owned(),
                setting.to_owned(),
            );
            own(&part, &view)[1].report(&mut findings, "closed");
            assert_eq!(findings.errors.len(), errors);
        }
    }
}
