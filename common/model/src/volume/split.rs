//! Decides how two volumes that belong together get onto one node again.

use skep_proto::skep::VolumeRecord;

use super::{directory::is_directory, is_ancestor, role::Role};
use crate::reason::after_removal;

/// Whether `replaced` has left `kept` behind by getting other data. The two are then from different moments.
///
/// `records` must include all records of `replaced`.
pub fn has_left<'a>(
    replaced: &VolumeRecord,
    kept: &VolumeRecord,
    records: impl IntoIterator<Item = &'a VolumeRecord>,
) -> bool {
    let is_former = |old: &VolumeRecord| {
        (&old.name, &old.node_id) == (&replaced.name, &kept.node_id)
            && old.outdated
            && !is_ancestor(old, None, replaced)
    };
    // The user copies a host directory, so its records never show a move.
    !is_directory(&replaced.name)
        && Role::of(kept) == Role::Primary
        && kept
            .services
            .iter()
            .any(|name| replaced.services.contains(name))
        && records.into_iter().any(is_former)
}

/// Returns the remedy for two primaries on different nodes. It never joins data from different moments.
///
/// `member_name` returns `None` for the ID of a node that has left.
pub fn remedy(
    one: &VolumeRecord,
    other: &VolumeRecord,
    records: &[VolumeRecord],
    member_name: impl Fn(&str) -> Option<String>,
) -> String {
    if let Some(stranded) = [one, other]
        .into_iter()
        .find(|copy| member_name(&copy.node_id).is_none())
    {
        return format!(
            "the node of {} has left the cluster; {}",
            stranded.name,
            after_removal(&stranded.name)
        );
    }
    let node_name = |id| member_name(id).unwrap_or_default();
    let orders = [(one, other), (other, one)];
    if let Some((anchor, directory)) = orders
        .into_iter()
        .find(|(_, second)| is_directory(&second.name))
    {
        let (path, node) = (&directory.name, node_name(&anchor.node_id));
        return format!(
            "copy {path} to {node}, and run `swarmctl volume use {path} --node {node}`"
        );
    }
    let Some((replaced, kept)) = orders
        .into_iter()
        .find(|(replaced, kept)| has_left(replaced, kept, records))
    else {
        // The records do not show a copy that no task has used. A move would refuse to overwrite it.
        let (name, node) = (&other.name, node_name(&one.node_id));
        return format!(
            "run `swarmctl volume move {name} --to {node}`, or `swarmctl volume use {name} --node {node}` if {node} \
             already has the right data"
        );
    };
    let (name, old, new) = (
        &kept.name,
        node_name(&kept.node_id),
        node_name(&replaced.node_id),
    );
    format!(
        "return both to their data on {old} with `swarmctl volume use {name} --node {old}`, or give {name} data that \
         matches {} with `swarmctl volume import {name} FILE --node {new}`, or start it empty with \
         `swarmctl volume use {name} --empty --node {new}`",
        replaced.name
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, node_id: &str, service: &str) -> VolumeRecord {
        VolumeRecord {
            name: name.into(),
            node_id: node_id.into(),
            services: vec![service.into()],
            ..Default::default()
        }
    }

    #[test]
    fn a_new_wal_is_never_moved_to_old_data() {
        let (data, wal) = (record("data", "old", "db"), record("wal", "new", "db"));
        let replaced = [VolumeRecord {
            outdated: true,
            ..record("data", "new", "")
        }];
        for (one, other, records, command) in [
            (&data, &wal, &replaced[..], "use wal --node new"),
            (&wal, &data, &replaced, "use wal --node new"),
            (&data, &wal, &[], "move wal --to old"),
            (&data, &wal, &[], "use wal --node old` if old already has"),
            (
                &data,
                &record("wal", "gone", "db"),
                &[],
                "use wal --node NODE",
            ),
            (
                &data,
                &record("files", "new", "web"),
                &replaced,
                "move files --to old",
            ),
            (
                &record("/dumps", "new", "db"),
                &data,
                &replaced,
                "use /dumps --node old",
            ),
        ] {
            let text = remedy(one, other, records, |id| {
                (id != "gone").then(|| id.to_owned())
            });
            assert!(text.contains(command), "{text}");
        }
    }
}
