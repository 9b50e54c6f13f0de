//! Decides which new node takes the place of each lost one, and which volumes a restore still has to bring back.

use skep_model::{node, volume::role::Role};
use skep_proto::{skep::VolumeRecord, v1::Node};

use crate::restored::{REPLACES, replaces};

/// Returns the new nodes that take a place, with the labels of the lost ones. The same hostname decides first.
pub(super) fn succeed(lost: &[&Node], new: &[&Node]) -> Vec<Node> {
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
        let ids = labels.entry(REPLACES.to_owned()).or_default();
        *ids = format!("{ids},{}", old.id)
            .trim_start_matches(',')
            .to_owned();
    }
    nodes
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(node, _)| node)
        .collect()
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
        let found = succeed(&Vec::from_iter(&lost), &Vec::from_iter(&new));
        assert_eq!(
            labels(&found),
            ["skep.replaces=o3,o2 web=x", "db=x skep.replaces=o1"]
        );
        assert_eq!(
            succeed(&Vec::from_iter(&lost[..2]), &Vec::from_iter(&found)),
            found,
            "the command was repeated"
        );
    }

    #[test]
    fn a_repeated_restore_never_replaces_a_volume_again() {
        let nodes = succeed(&[&node("old", "a", "")], &[&node("new", "b", "")]);
        let record = |name: &str, node_id: &str, generation| VolumeRecord {
            name: name.into(),
            node_id: node_id.into(),
            generation,
            ..Default::default()
        };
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
    }
}
