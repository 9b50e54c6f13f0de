//! Decides whether a manager relays gossip, and to which engines.

use std::{net::IpAddr, time::Duration};

use skep_model::{executor, reason::Notice};
use skep_orchestrator::time::Time;
use skep_proto::v1::{Node, node_status::State};

/// The time limit for a new node to open its first session. Until then, the relay assumes that the node is an engine.
const JOINING: Duration = Duration::from_secs(60);

/// Returns the message of a new node. It tells users, and the manager on the same host, where the node joins from.
///
/// The node may be an engine, which needs the port as soon as it has a session.
pub fn joining_message(address: &str) -> String {
    format!("{}{address}", Notice::Joining)
}

/// The way in which a manager uses the gossip port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelayMode {
    /// It relays to these engines. The first one is the oldest.
    Listen(Vec<IpAddr>),
    /// It leaves the port free, for this reason.
    Free(&'static str),
}

/// Decides what a manager on a host with `own_addresses` does.
pub fn mode<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    own_addresses: &[IpAddr],
    now: Time,
) -> RelayMode {
    let mut ready = Vec::new();
    for node in nodes {
        let status = node.status();
        let joining_from = Notice::Joining.rest(&status.message);
        let Ok(address) = joining_from.unwrap_or(&status.addr).parse::<IpAddr>() else {
            continue;
        };
        let created = node.meta().created_at.map(Time::from).unwrap_or_default();
        let is_joining = joining_from.is_some() && now.saturating_since(created) < JOINING;
        let is_engine = is_engine(node);
        if own_addresses.contains(&address) && (is_engine || is_joining) {
            return RelayMode::Free("an engine on this host needs the port");
        }
        if is_engine && node.status().state() == State::Ready {
            ready.push((created, &node.id, address));
        }
    }
    if ready.is_empty() {
        return RelayMode::Free("no engine is ready");
    }
    ready.sort_unstable();
    RelayMode::Listen(ready.into_iter().map(|(_, _, address)| address).collect())
}

/// Returns the engines to which a connection of `caller` can be relayed, the best one first.
///
/// All callers are relayed to the oldest engine. The oldest engine itself is relayed to the second
/// oldest. So engines that start at the same time cannot form two groups that do not know each other.
/// The caller itself is the last resort: several engines may have the same address behind a router.
pub fn order(engines: &[IpAddr], caller: IpAddr) -> Vec<IpAddr> {
    let mut engines = engines.to_vec();
    engines.sort_by_key(|engine| *engine == caller);
    engines
}

/// Whether the node is a Docker engine that is itself a member of the cluster. Such engines have the
/// driver for overlay networks. Skep workers name their executor, and do not gossip, even if they use
/// an engine.
pub fn is_engine(node: &Node) -> bool {
    let engine = node.description.iter().flat_map(|it| &it.engine);
    let plugins = engine.flat_map(|engine| &engine.plugins);
    let has = |kind: &str, name: Option<&str>| {
        let mut plugins = plugins.clone();
        plugins.any(|it| it.r#type == kind && name.is_none_or(|name| it.name == name))
    };
    has("Network", Some("overlay")) && !has(executor::PLUGIN, None)
}

#[cfg(test)]
pub mod tests {
    use skep_proto::{
        Timestamp,
        v1::{EngineDescription, NodeDescription, PluginDescription},
    };

    use super::*;

    /// Returns a ready node that was created at this second.
    pub fn node(id: &str, address: &str, created: i64, driver: &str) -> Node {
        let mut node = Node {
            id: id.to_owned(),
            description: Some(NodeDescription {
                engine: Some(EngineDescription {
                    plugins: vec![PluginDescription {
                        r#type: "Network".to_owned(),
                        name: driver.to_owned(),
                    }],
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        node.status_mut().set_state(State::Ready);
        node.status_mut().addr = address.to_owned();
        node.meta_mut().created_at = Some(Timestamp {
            seconds: created,
            nanos: 0,
        });
        node
    }

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn at(seconds: u64) -> Time {
        Time::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn the_port_is_free_unless_engines_elsewhere_need_the_relay() {
        let own = ips(&["10.0.0.1", "127.0.0.1"]);
        let check = |nodes: &[&Node], expected: RelayMode| {
            assert_eq!(mode(nodes.iter().copied(), &own, at(1000)), expected);
        };
        let none = RelayMode::Free("no engine is ready");
        let here = RelayMode::Free("an engine on this host needs the port");
        let (first, second) = (
            node("b", "10.0.0.2", 1, "overlay"),
            node("a", "10.0.0.3", 2, "overlay"),
        );
        check(&[], none.clone());
        // Skep workers do not gossip, on this host or any other.
        let (mut ours, process) = (
            node("o", "10.0.0.1", 1, "overlay"),
            node("p", "10.0.0.4", 1, "bridge"),
        );
        let description = ours.description.get_or_insert_default();
        let plugins = &mut description.engine.get_or_insert_default().plugins;
        plugins.push(PluginDescription {
            r#type: executor::PLUGIN.to_owned(),
            name: "null".to_owned(),
        });
        check(&[&ours, &process], none.clone());
        let both = RelayMode::Listen(ips(&["10.0.0.2", "10.0.0.3"]));
        check(&[&second, &ours, &first], both);
        let mut down = first;
        down.status_mut().set_state(State::Down);
        check(&[&down], none);
        check(&[&down, &second], RelayMode::Listen(ips(&["10.0.0.3"])));
        // An engine on this host is down. It needs the port when it restarts.
        down.status_mut().addr = "10.0.0.1".to_owned();
        check(&[&down, &second], here);
    }

    #[test]
    fn a_node_that_joins_from_this_host_may_be_an_engine() {
        let own = ips(&["10.0.0.1"]);
        let engine = node("e", "10.0.0.2", 1, "overlay");
        let mut new = node("n", "", 100, "");
        new.description = None;
        new.status_mut().message = joining_message("10.0.0.1");
        let mode = |now| mode([&engine, &new].into_iter(), &own, at(now));
        assert!(matches!(mode(110), RelayMode::Free(_)));
        // The new node has not opened a session in time.
        assert!(matches!(mode(170), RelayMode::Listen(_)));
    }

    #[test]
    fn callers_meet_at_the_oldest_engine() {
        let engines = ips(&["10.0.0.2", "10.0.0.3", "10.0.0.4"]);
        let first = |caller: &str| order(&engines, caller.parse().unwrap())[0].to_string();
        assert_eq!(first("10.0.0.4"), "10.0.0.2");
        assert_eq!(first("10.0.0.9"), "10.0.0.2");
        assert_eq!(first("10.0.0.2"), "10.0.0.3");
    }
}
