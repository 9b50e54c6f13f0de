//! Decides which new node takes the place of each lost one, and which volumes a restore still has to bring back.

use std::collections::BTreeMap;

use skep_model::{node, quorum::meets_constraints, volume::role::Role};
use skep_proto::{
    skep::VolumeRecord,
    v1::{Node, Service},
};

use crate::restored::{REPLACES, replaces};

/// A node that had left the cluster before the backup, and that volumes are still bound to.
#[derive(Debug)]
pub(super) struct Removed<'a> {
    id: &'a str,
    /// The services that own those volumes.
    services: Vec<&'a Service>,
}

impl<'a> Removed<'a> {
    pub fn all(records: &'a [VolumeRecord], nodes: &[Node], services: &'a [Service]) -> Vec<Self> {
        let mut owners = BTreeMap::<&str, Vec<_>>::new();
        for record in records.iter().filter(|one| Role::of(one) == Role::Primary) {
            if nodes.iter().all(|node| node.id != record.node_id) {
                let owns =
                    |one: &&Service| record.services.contains(&one.spec().annotations().name);
                let list = owners.entry(&record.node_id).or_default();
                list.extend(services.iter().filter(owns));
            }
        }
        Vec::from_iter(
            owners
                .into_iter()
                .map(|(id, services)| Self { id, services }),
        )
    }
}

/// The place to which a restore brings one item of the archive.
#[derive(Debug, PartialEq)]
pub(super) enum Destination<'a> {
    /// This node gets the data.
    Node(&'a Node),
    /// The cluster has the data. A repeated restore replaces nothing.
    Present,
    /// The item cannot be restored, for this reason.
    Nowhere(&'static str),
}

/// Returns the new nodes that take a place, with the labels of the lost ones. The same hostname decides first.
///
/// The labels of a removed node are unknown, so its successor is one on which its services can run.
pub(super) fn succeed(lost: &[&Node], removed: &[Removed<'_>], new: &[&Node]) -> Vec<Node> {
    let mut nodes = Vec::from_iter(new.iter().map(|&node| (node.clone(), 0)));
    let mut lost = lost.to_vec();
    let has_namesake = |old: &Node| new.iter().any(|node| node::name(node) == node::name(old));
    lost.sort_by_key(|old| (!has_namesake(old), node::name(old)));
    for old in lost {
        let best = nodes.iter_mut().min_by_key(|(node, count)| {
            (
                !replaces(node, &old.id),
                node::name(node) != node::name(old),
                *count,
            )
        });
        let Some((node, count)) = best else { break };
        *count += 1;
        if replaces(node, &old.id) {
            continue;
        }
        let labels = &mut node.spec_mut().annotations_mut().labels;
        // Skep's own labels describe the machine.
        let own = old
            .spec()
            .annotations()
            .labels
            .iter()
            .filter(|(name, _)| !name.starts_with("skep."));
        labels.extend(own.map(|(name, value)| (name.clone(), value.clone())));
        take_place(node, &old.id);
    }
    for Removed { id, services } in removed {
        let best = nodes.iter_mut().min_by_key(|(node, count)| {
            let misfits = services.iter().filter(|one| !meets_constraints(one, node));
            (!replaces(node, id), misfits.count(), *count)
        });
        let Some((node, count)) = best else { break };
        *count += 1;
        if !replaces(node, id) {
            take_place(node, id);
        }
    }
    nodes
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(node, _)| node)
        .collect()
}

fn take_place(node: &mut Node, id: &str) {
    let labels = &mut node.spec_mut().annotations_mut().labels;
    let ids = labels.entry(REPLACES.to_owned()).or_default();
    *ids = format!("{ids},{id}").trim_start_matches(',').to_owned();
}

/// Decides about an item that has the data of these volumes or directories.
pub(super) fn destination<'a>(
    names: &[String],
    records: &'a [VolumeRecord],
    nodes: &'a [Node],
) -> Destination<'a> {
    let missing = missing(records, nodes);
    let is_current = |record: &VolumeRecord| {
        Role::of(record) == Role::Primary && nodes.iter().any(|node| node.id == record.node_id)
    };
    let mut each = names.iter().map(|name| {
        match missing.iter().find(|(record, _)| record.name == *name) {
            Some((_, node)) => Destination::Node(node),
            None if records
                .iter()
                .any(|one| one.name == *name && is_current(one)) =>
            {
                Destination::Present
            }
            // It has no record, for example because only its standby was left.
            None => (nodes.iter().min_by_key(|node| node::name(node))).map_or(
                Destination::Nowhere("the cluster has no node"),
                Destination::Node,
            ),
        }
    });
    match each.next() {
        None => Destination::Nowhere("no service has the labels that restore it"),
        Some(first) if each.all(|other| other == first) => first,
        Some(_) => Destination::Nowhere(
            "its volumes are not all missing from one node; use `swarmctl restore`",
        ),
    }
}

/// Returns each copy that was on a lost node and has no successor yet, with the node that takes its place.
pub(crate) fn missing<'a>(
    records: &'a [VolumeRecord],
    nodes: &'a [Node],
) -> Vec<(&'a VolumeRecord, &'a Node)> {
    let is_restored = |lost: &VolumeRecord| {
        records
            .iter()
            .any(|other| other.name == lost.name && other.generation > lost.generation)
    };
    let lost = records
        .iter()
        .filter(|record| Role::of(record) == Role::Primary && !is_restored(record));
    lost.filter_map(|record| {
        Some((
            record,
            nodes.iter().find(|node| replaces(node, &record.node_id))?,
        ))
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, hostname: &str, label: &str) -> Node {
        let mut node = Node {
            id: id.into(),
            ..Default::default()
        };
        node.description.get_or_insert_default().hostname = hostname.into();
        node.spec_mut()
            .annotations_mut()
            .labels
            .extend((!label.is_empty()).then(|| (label.into(), "x".into())));
        node
    }

    fn record(name: &str, node_id: &str, generation: u64) -> VolumeRecord {
        VolumeRecord {
            name: name.into(),
            node_id: node_id.into(),
            generation,
            services: vec![name.into()],
            ..Default::default()
        }
    }

    fn labels(nodes: &[Node]) -> Vec<String> {
        let text = |node: &Node| {
            Vec::from_iter(
                node.spec()
                    .annotations()
                    .labels
                    .iter()
                    .map(|(name, value)| format!("{name}={value}")),
            )
            .join(" ")
        };
        nodes.iter().map(text).collect()
    }

    #[test]
    fn a_namesake_comes_first_and_fewer_servers_share_the_places() {
        let lost = [
            node("o1", "a", "db"),
            node("o2", "b", "skep.data-path-addr"),
            node("o3", "c", "web"),
        ];
        let new = [node("n1", "c", ""), node("n2", "x", "")];
        let found = succeed(&Vec::from_iter(&lost), &[], &Vec::from_iter(&new));
        assert_eq!(
            labels(&found),
            ["skep.replaces=o3,o2 web=x", "db=x skep.replaces=o1"]
        );
        assert_eq!(
            succeed(&Vec::from_iter(&lost[..2]), &[], &Vec::from_iter(&found)),
            found,
            "the command was repeated"
        );
    }

    #[test]
    fn a_repeated_restore_never_replaces_a_volume_again() {
        let nodes = succeed(&[&node("old", "a", "")], &[], &[&node("new", "b", "")]);
        let records = [
            record("db", "old", 2),
            record("done", "old", 0),
            record("done", "new", 1),
            record("later", "new", 0),
        ];
        let found = missing(&records, &nodes)
            .into_iter()
            .map(|(record, node)| (&*record.name, &*node.id));
        assert_eq!(Vec::from_iter(found), [("db", "new")]);

        let of = |names: &[&str]| {
            let names = Vec::from_iter(names.iter().map(ToString::to_string));
            destination(&names, &records, &nodes)
        };
        assert_eq!(of(&["done", "later"]), Destination::Present);
        assert_eq!(of(&["db"]), Destination::Node(&nodes[0]));
        assert_eq!(of(&["unrecorded"]), Destination::Node(&nodes[0]));
        for names in [&["db", "done"][..], &[]] {
            assert!(matches!(of(names), Destination::Nowhere(_)));
        }
    }

    #[test]
    fn the_volumes_of_a_removed_node_go_where_their_services_can_run() {
        let lost = [node("o1", "a", ""), node("o2", "b", "db")];
        let new = [
            node("n1", "a", ""),
            node("n2", "b", ""),
            node("n3", "c", ""),
        ];
        let mut db = Service::default();
        db.spec_mut().annotations_mut().name = "db".into();
        let placement = db.spec_mut().task_mut().placement.get_or_insert_default();
        placement.constraints.push("node.labels.db==x".into());
        let (records, services) = (
            [
                record("db", "gone1", 0),
                record("free", "gone2", 0),
                record("web", "o1", 0),
            ],
            [db],
        );
        let (lost, removed) = (
            Vec::from_iter(&lost),
            Removed::all(&records, &lost, &services),
        );
        let found = succeed(&lost, &removed, &Vec::from_iter(&new));
        let places = missing(&records, &found)
            .into_iter()
            .map(|(_, node)| &*node.id);
        assert_eq!(Vec::from_iter(places), ["n2", "n3", "n1"]);
        assert_eq!(succeed(&lost, &removed, &Vec::from_iter(&found)), found);
    }
}
