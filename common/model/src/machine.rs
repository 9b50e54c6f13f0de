//! Machines that are two members of the cluster: a `swarmd`, and a Docker engine that has joined it too.
//!
//! The `swarmd` names the engine in its description. Only the word of a manager counts, because the engine then gets
//! the tasks for managers with their secrets. The leader records the pair in node labels of the engine, which no node
//! can set. So the pair outlasts a demotion, and a constraint needs only one object.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::v1::{Node, NodeRole, node_status::State};

use crate::{
    features,
    node::reported::{label, own_hostname},
};

/// The engine label with which a `swarmd` names the node of the engine on its machine.
pub const ENGINE: &str = "skep.engine";
/// The engine label with the role that this engine has had on its own: [`MANAGER`] or [`WORKER`]. An engine that has
/// joined through the `swarmd` has had none.
pub const ENGINE_WAS: &str = "skep.engine.was";
/// The engine label with the path of the socket that the `swarmd` serves for the engine's tasks.
pub const ENGINE_SOCKET: &str = "skep.engine.socket";
/// The role of a manager in a label.
pub const MANAGER: &str = "manager";
/// The role of a worker in a label.
pub const WORKER: &str = "worker";

/// The start of the node labels that only the leader sets.
pub const PREFIX: &str = "skep.machine.";
/// The node label of an engine with the ID of its `swarmd`.
pub const SWARMD: &str = "skep.machine.swarmd";
const ROLE: &str = "skep.machine.role";
const NAME: &str = "skep.machine.name";
const WAS: &str = "skep.machine.was";

fn recorded<'a>(engine: &'a Node, name: &str) -> Option<&'a str> {
    engine
        .spec()
        .annotations()
        .labels
        .get(name)
        .map(String::as_str)
}

/// Returns the ID of the `swarmd` on the machine of an engine.
pub fn swarmd_id(engine: &Node) -> Option<&str> {
    recorded(engine, SWARMD)
}

/// Returns the host name of the `swarmd` beside an engine, if the engine reports another one.
pub fn shared_name(engine: &Node) -> Option<&str> {
    recorded(engine, NAME)
}

/// Returns the role of a node's machine.
pub fn role(node: &Node) -> NodeRole {
    match recorded(node, ROLE) {
        Some(MANAGER) => NodeRole::Manager,
        _ => node.role(),
    }
}

/// Whether an engine has received tasks as a worker before it got the role of its machine.
pub fn was_worker(engine: &Node) -> bool {
    recorded(engine, WAS) == Some(WORKER)
}

/// Returns the node labels that a node must have, with the `swarmd` that vouches for it or without one.
pub fn labels(node: &Node, swarmd: Option<&Node>) -> BTreeMap<String, String> {
    let mut labels = node.spec().annotations().labels.clone();
    labels.retain(|name, _| !name.starts_with(PREFIX));
    if let Some(swarmd) = swarmd {
        let values = [
            (SWARMD, Some(&*swarmd.id)),
            (
                ROLE,
                (swarmd.role() == NodeRole::Manager).then_some(MANAGER),
            ),
            (
                NAME,
                Some(own_hostname(swarmd)).filter(|it| *it != own_hostname(node)),
            ),
            (WAS, label(swarmd, ENGINE_WAS)),
        ];
        labels.extend(
            values
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))),
        );
    }
    labels
}

/// The two nodes of a machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Pair {
    /// The Docker engine. Its ID is that of the machine, because its containers have it in their labels.
    pub engine: Node,
    /// The node of Skep.
    pub swarmd: Node,
}

impl Pair {
    /// Returns the machine as users see it: the engine, with the name and the role of the `swarmd`.
    pub fn merged(&self) -> Node {
        let (mut node, swarmd) = (self.engine.clone(), &self.swarmd);
        node.spec_mut().annotations_mut().labels = labels(&self.engine, Some(swarmd));
        node.description.get_or_insert_default().hostname = own_hostname(swarmd).to_owned();
        node.set_role(role(&node));
        if swarmd.spec().desired_role() == NodeRole::Manager {
            node.spec_mut().set_desired_role(NodeRole::Manager);
        }
        if swarmd.manager_status.is_some()
            && !node.manager_status.as_ref().is_some_and(|it| it.leader)
        {
            node.manager_status.clone_from(&swarmd.manager_status);
        }
        node
    }
}

/// The machines with two nodes. There are about as many as managers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pairs(Vec<Pair>);

impl Pairs {
    /// Finds the pairs among some nodes.
    pub fn among<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let nodes: BTreeMap<_, _> = nodes.into_iter().map(|it| (&*it.id, it)).collect();
        let claims = nodes.values().filter_map(|swarmd| {
            let engine = nodes.get(label(swarmd, ENGINE)?)?;
            let is_engine = label(engine, features::VERSION)
                .or(label(engine, ENGINE))
                .is_none();
            let is_manager = swarmd.role() == NodeRole::Manager;
            let is_recorded = swarmd_id(engine) == Some(&swarmd.id);
            // A `swarmd` that has joined again replaces its old node.
            let rank = (
                is_manager && swarmd.status().state() != State::Down,
                is_recorded,
            );
            (is_engine && (is_manager || is_recorded)).then_some((rank, *engine, *swarmd))
        });
        let mut claims = Vec::from_iter(claims);
        claims.sort_by_key(|(rank, engine, _)| (&engine.id, std::cmp::Reverse(*rank)));
        claims.dedup_by_key(|(_, engine, _)| &engine.id);
        let pairs = claims.into_iter().map(|(_, engine, swarmd)| Pair {
            engine: engine.clone(),
            swarmd: swarmd.clone(),
        });
        Self(pairs.collect())
    }

    /// Returns the pair to which a node belongs.
    pub fn of(&self, id: &str) -> Option<&Pair> {
        self.0
            .iter()
            .find(|it| it.engine.id == id || it.swarmd.id == id)
    }

    /// Returns the `swarmd` beside an engine.
    pub fn swarmd(&self, engine_id: &str) -> Option<&Node> {
        self.of(engine_id)
            .map(|it| &it.swarmd)
            .filter(|it| it.id != engine_id)
    }

    /// Replaces the ID of a node with that of its machine.
    pub fn rename(&self, id: &mut String) {
        if let Some(pair) = self.of(id) {
            id.clone_from(&pair.engine.id);
        }
    }

    /// Returns the machines of these nodes, each once.
    pub fn merge(&self, nodes: Vec<Node>) -> Vec<Node> {
        let mut seen = BTreeSet::new();
        let machines = nodes
            .into_iter()
            .filter_map(|node| match self.of(&node.id) {
                Some(pair) => seen.insert(&pair.engine.id).then(|| pair.merged()),
                None => Some(node),
            });
        machines.collect()
    }

    /// Records the new state of a node. Returns `false` if a pair may have formed or ended.
    pub fn update(&mut self, node: &Node, is_removed: bool) -> bool {
        let mut known = self
            .0
            .iter_mut()
            .flat_map(|it| [&mut it.engine, &mut it.swarmd]);
        match known.find(|it| it.id == node.id) {
            Some(old) if is_removed || label(old, ENGINE) != label(node, ENGINE) => false,
            Some(old) => {
                old.clone_from(node);
                true
            }
            None => label(node, ENGINE).is_none() || node.role() != NodeRole::Manager,
        }
    }
}

/// Returns the machines of all nodes of a cluster.
pub fn merge(nodes: Vec<Node>) -> Vec<Node> {
    Pairs::among(&nodes).merge(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::constraint;

    fn node(id: &str, role: NodeRole, reported: &[(&str, &str)]) -> Node {
        let mut node = Node {
            id: id.to_owned(),
            role: role.into(),
            ..Node::default()
        };
        let description = node.description.get_or_insert_default();
        description.hostname = "host".to_owned();
        description.engine.get_or_insert_default().labels = reported
            .iter()
            .map(|&(a, b)| (a.to_owned(), b.to_owned()))
            .collect();
        node
    }

    fn paired() -> (Node, Node) {
        let (mut engine, swarmd) = (
            node("e", NodeRole::Worker, &[]),
            node("s", NodeRole::Manager, &[(ENGINE, "e")]),
        );
        engine.spec_mut().annotations_mut().labels = labels(&engine, Some(&swarmd));
        (engine, swarmd)
    }

    #[test]
    fn an_equal_name_and_the_word_of_a_worker_prove_nothing() {
        let nodes = vec![
            node("m", NodeRole::Manager, &[]),
            node("e", NodeRole::Worker, &[(SWARMD, "m"), (ROLE, MANAGER)]),
            node("w", NodeRole::Worker, &[(ENGINE, "e")]),
            node("x", NodeRole::Worker, &[(ENGINE, "m")]),
        ];
        assert_eq!(role(&nodes[1]), NodeRole::Worker);
        assert_eq!(merge(nodes.clone()), nodes);
    }

    #[test]
    fn a_demoted_machine_stays_one_node_and_loses_its_role() {
        let (engine, mut swarmd) = paired();
        for role in [NodeRole::Manager, NodeRole::Worker] {
            swarmd.set_role(role);
            let machines = merge(vec![swarmd.clone(), engine.clone()]);
            assert_eq!(
                Vec::from_iter(machines.iter().map(|it| (&*it.id, it.role()))),
                [("e", role)]
            );
        }
    }

    #[test]
    fn a_manager_that_has_joined_again_replaces_its_old_node() {
        let ((engine, mut old), new) = (paired(), node("new", NodeRole::Manager, &[(ENGINE, "e")]));
        assert_eq!(Pairs::among([&engine, &old, &new]).swarmd("e"), Some(&old));
        old.status_mut().set_state(State::Down);
        assert_eq!(Pairs::among([&engine, &old, &new]).swarmd("e"), Some(&new));
    }

    #[test]
    fn an_engine_has_the_name_of_its_manager_and_still_meets_its_own() {
        let (mut engine, mut swarmd) = paired();
        swarmd.description.get_or_insert_default().hostname = "given".to_owned();
        engine.spec_mut().annotations_mut().labels = labels(&engine, Some(&swarmd));
        assert_eq!(crate::node::name(&engine), "given");
        let all = constraint::parse(&[
            "node.hostname==given",
            "node.hostname==host",
            "node.hostname!=given",
            "node.hostname!=host",
        ])
        .unwrap();
        let results = all
            .iter()
            .map(|it| (it.matches(&engine), it.tolerates(&engine)));
        assert_eq!(
            Vec::from_iter(results),
            [(true, true), (true, true), (false, true), (false, false)]
        );
    }

    #[test]
    fn a_copy_follows_changes_until_a_pair_forms_or_ends() {
        let (mut engine, swarmd) = paired();
        assert!(!Pairs::default().update(&swarmd, false));
        let mut pairs = Pairs::among([&engine, &swarmd]);
        engine.status_mut().set_state(State::Down);
        assert!(pairs.update(&engine, false));
        assert_eq!(
            pairs.of("s").unwrap().merged().status().state(),
            State::Down
        );
        assert!(!pairs.update(&node("s", NodeRole::Manager, &[]), false));
        assert!(!pairs.update(&engine, true));
    }
}
