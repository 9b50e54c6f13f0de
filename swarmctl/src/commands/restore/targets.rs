//! Decides which volumes and host directories a restore replaces, and on which nodes. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{
    backup::{Coverage, Treatment, written_names},
    labels::STACK,
    volume::{account::Account, check_name, directory::is_directory, role::Role},
};
use skep_proto::v1::Service;

/// The data that the user asks for.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    Stack(&'a str),
    Volumes(&'a [String]),
}

/// The data that a restore takes from its archive.
#[derive(Debug, Default)]
pub(super) struct Targets {
    /// The ID of the node for each volume and directory.
    pub nodes: BTreeMap<String, String>,
    /// Those that the archive must have. The others have only uploaded files at the moment.
    pub required: BTreeSet<String>,
    /// The ID of the node for each service whose dump has some of them.
    pub dumps: BTreeMap<String, String>,
    /// The data that stays as it is.
    pub warnings: Vec<String>,
}

impl Targets {
    /// `spare` is the ID of the node for data without a running one. It can be empty.
    pub fn find(
        selection: Selection<'_>,
        services: &[Service],
        coverage: &Coverage,
        account: &Account,
        spare: &str,
    ) -> Result<Self, String> {
        let mut targets = Self::default();
        let mut names = match selection {
            Selection::Volumes(names) => BTreeSet::from_iter(names.iter().cloned()),
            Selection::Stack(stack) => {
                let mut names = written_by(stack, services);
                let is_per_node = |name: &str| {
                    account.primary(name).is_none() && account.copies(name).count() > 1
                };
                let outside =
                    names.extract_if(.., |name| !coverage.covers(name) || is_per_node(name));
                let warn = |name| format!("{name} is not in backups, so it stays as it is");
                targets.warnings.extend(outside.map(warn));
                if names.is_empty() && !targets.warnings.is_empty() {
                    return Err(format!(
                        "backups include no data of the stack {stack}; a database with its own repository restores itself from there"
                    ));
                } else if names.is_empty() {
                    return Err(format!(
                        "no service of a stack {stack} has data that backups include; deploy the stack first"
                    ));
                }
                names
            }
        };
        let dumping = |name: &str| match coverage.treatment(name) {
            Some(Treatment::Dumped(service)) => Some(service.clone()),
            _ => None,
        };
        // A dump fills all of its volumes.
        for service in Vec::from_iter(names.iter().filter_map(|name| dumping(name))) {
            names.extend(coverage.dumped_by(&service));
        }
        for name in &names {
            if !is_directory(name) {
                check_name(name)?;
            }
            let primary = account.primary(name);
            let role = primary.and_then(|copy| copy.record.as_ref()).map(Role::of);
            let is_optional =
                matches!(selection, Selection::Stack(_)) && role == Some(Role::Uploaded);
            let node_id = match primary.filter(|copy| copy.answered) {
                Some(copy) => &copy.node_id,
                None if spare.is_empty() => {
                    return Err(format!(
                        "no running node has {name}; check the name in `swarmctl volume ls`, or choose its new node with --node"
                    ));
                }
                None => spare,
            };
            targets.nodes.insert(name.clone(), node_id.to_owned());
            targets
                .required
                .extend((!is_optional).then(|| name.clone()));
            targets
                .dumps
                .extend(dumping(name).map(|service| (service, node_id.to_owned())));
            if let Selection::Volumes(_) = selection {
                let others = account
                    .siblings(name)
                    .filter(|other| !names.contains(&other.name));
                targets.warnings.extend(others.map(|other| {
                    format!(
                        "{} belongs with {name}, and keeps its present data",
                        other.name
                    )
                }));
            }
        }
        Ok(targets)
    }
}

/// Returns the names of the volumes and directories to which the services of a stack write.
fn written_by(stack: &str, services: &[Service]) -> BTreeSet<String> {
    let own = services
        .iter()
        .map(Service::spec)
        .filter(|spec| spec.annotations().labels.get(STACK).map(String::as_str) == Some(stack));
    own.flat_map(written_names).collect()
}

#[cfg(test)]
mod tests {
    use skep_model::labels::{BACKUP_EXCLUDE, DUMP_REPLACES};
    use skep_proto::{
        skep::{LocalVolume, VolumeRecord},
        v1::{ContainerSpec, Mount, mount::Type, task_spec::Runtime},
    };

    use super::*;

    fn find(selection: Selection<'_>, is_up: bool, spare: &str) -> Result<Targets, String> {
        let (mut service, mut account) = (Service::default(), Account::default());
        let mut container = ContainerSpec::default();
        for name in ["cache", "foreign", "rows", "static", "wal"] {
            container.mounts.push(Mount {
                r#type: Type::Volume.into(),
                source: name.into(),
                readonly: name == "foreign",
                ..Mount::default()
            });
            account.0.volumes.push(LocalVolume {
                name: name.into(),
                node_id: "n1".into(),
                record: Some(VolumeRecord {
                    unwritten: name == "static",
                    ..VolumeRecord::default()
                }),
                main: true,
                answered: is_up,
                ..LocalVolume::default()
            });
        }
        service.spec_mut().task_mut().runtime = Some(Runtime::Container(container));
        let annotations = service.spec_mut().annotations_mut();
        annotations.name = "db".into();
        let labels = [
            (STACK, "shop"),
            (BACKUP_EXCLUDE.name, "cache"),
            (DUMP_REPLACES.name, "rows,wal"),
        ];
        annotations.labels = labels
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        let services = [service];
        Targets::find(
            selection,
            &services,
            &Coverage::of(&services, &[]),
            &account,
            spare,
        )
    }

    #[test]
    fn a_stack_gets_what_it_writes_to_unless_that_is_excluded() {
        let targets = find(Selection::Stack("shop"), true, "n2").unwrap();
        assert_eq!(
            Vec::from_iter(targets.nodes.keys()),
            ["rows", "static", "wal"]
        );
        assert_eq!(Vec::from_iter(&targets.required), ["rows", "wal"]);
        assert_eq!(targets.dumps["db"], "n1");
        assert!(targets.warnings[0].starts_with("cache is not in backups"));
        let error = find(Selection::Stack("other"), true, "").unwrap_err();
        assert!(error.contains("deploy the stack first"), "{error}");
    }

    #[test]
    fn a_dump_replaces_all_of_its_volumes_and_lost_data_needs_a_node() {
        let names = ["rows".to_owned()];
        let error = find(Selection::Volumes(&names), false, "").unwrap_err();
        assert!(error.contains("--node"), "{error}");
        let targets = find(Selection::Volumes(&names), false, "n2").unwrap();
        assert_eq!(Vec::from_iter(targets.nodes.values()), ["n2", "n2"]);
    }
}
