//! Decides where an export takes each volume and host directory from. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{
    backup::{Coverage, Treatment},
    reason::CopyState,
    volume::{
        account::{Account, Fault, Newest},
        directory::is_directory,
        role::Role,
    },
};
use skep_proto::{
    skep::{LocalVolume, Standby},
    v1::{Service, service_spec::Mode},
};

/// The origin of some data.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source<'a> {
    /// The output of the dump command of a service.
    Dump(&'a Service),
    /// The newest recovery point, because the primary is lost or older.
    Standby(&'a Standby),
    /// The files themselves, while their tasks are frozen.
    Primary,
}

/// Volumes and directories that an export captures at one moment.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Part<'a> {
    pub source: Source<'a>,
    pub names: Vec<String>,
}

/// Returns the parts of an export. Dumps come first, so that the archive has the files to which their rows refer.
pub(super) fn parts<'a>(
    account: &'a Account,
    services: &'a [Service],
    coverage: &Coverage,
) -> Vec<Part<'a>> {
    let primaries = account.volumes.iter().filter(|copy| has_own_data(copy));
    // A standby stays although the record of its lost primary was removed.
    let orphans = account.standbys.iter().filter(|one| one.source_is_down);
    let names = (primaries.map(|copy| &copy.name)).chain(orphans.flat_map(|one| &one.volumes));
    let mut parts = Vec::<Part<'_>>::new();
    for name in BTreeSet::from_iter(names.filter(|name| coverage.covers(name))) {
        let source = match (account.newest(name), coverage.treatment(name)) {
            (Newest::Standby(one, Fault::Missing | Fault::Behind), _) => Source::Standby(one),
            // A node that is only slow has newer data, which the backup must not silently lack.
            (Newest::Standby(one, Fault::Unreachable), _) if one.source_is_down => {
                Source::Standby(one)
            }
            (_, Some(Treatment::Dumped(service))) => services
                .iter()
                .find(|one| one.spec().annotations().name == *service && !is_stopped(one))
                .map_or(Source::Primary, Source::Dump),
            _ => Source::Primary,
        };
        let belongs = |part: &&mut Part<'_>| {
            // A command can have left the volumes of a group on two nodes.
            let node_id = account.primary(name).map(|copy| &copy.node_id);
            let mut siblings = account
                .siblings(name)
                .filter(|one| Some(&one.node_id) == node_id);
            part.source == source
                && (source != Source::Primary || siblings.any(|one| one.name == part.names[0]))
        };
        match parts.iter_mut().find(belongs) {
            Some(part) => part.names.push(name.clone()),
            None => parts.push(Part {
                source,
                names: vec![name.clone()],
            }),
        }
    }
    parts.sort_by_key(|part| !matches!(part.source, Source::Dump(_)));
    parts
}

/// Whether releases that know only volumes can restore these parts.
pub(super) fn has_only_volumes(parts: &[Part<'_>]) -> bool {
    parts.iter().all(|part| {
        !matches!(part.source, Source::Dump(_)) && !part.names.iter().any(|name| is_directory(name))
    })
}

/// Returns the Unix time of each volume that comes from a standby, by its name.
pub(super) fn standby_times(parts: &[Part<'_>]) -> BTreeMap<String, i64> {
    let mut times = BTreeMap::new();
    for part in parts {
        if let Source::Standby(standby) = part.source
            && let Some(time) = standby.point.as_ref().and_then(|point| point.time)
        {
            times.extend(part.names.iter().map(|name| (name.clone(), time.seconds)));
        }
    }
    times
}

/// Returns the places of the copies with files that no task uses, and that no export has.
pub(super) fn idle_copies(account: &Account) -> Vec<String> {
    let idle = account.volumes.iter().filter(|copy| {
        let has_files = copy.stored.as_ref().is_some_and(|stored| !stored.empty);
        let is_idle = match CopyState::of(copy) {
            CopyState::Outdated | CopyState::Untracked => true,
            CopyState::Unused => !copy.main,
            _ => false,
        };
        has_files && is_idle
    });
    idle.map(|copy| format!("{} on {}", copy.name, account.node_name(&copy.node_id)))
        .collect()
}

fn has_own_data(copy: &LocalVolume) -> bool {
    let was_never_created = CopyState::of(copy) == CopyState::Missing && copy.users.is_empty();
    copy.main && copy.record.as_ref().map(Role::of) == Some(Role::Primary) && !was_never_created
}

/// The files of a stopped service can be copied without a pause.
fn is_stopped(service: &Service) -> bool {
    matches!(&service.spec().mode, Some(Mode::Replicated(mode)) if mode.replicas == 0)
}

#[cfg(test)]
mod tests {
    use skep_model::labels::{BACKUP_EXCLUDE, BACKUP_INCLUDE, COMPOSE, DUMP_REPLACES};
    use skep_proto::{
        skep::{PointSource, StandbyPoint, StoredVolume, VolumeRecord},
        v1::{ContainerSpec, Mount, ReplicatedService, mount::Type, task_spec::Runtime},
    };
    use skep_proto_internal::inventory::VolumeGroup;

    use super::*;

    const GROUP: [&str; 5] = ["/opt/files", "/opt/other", "cache", "rows", "uploads"];

    /// Returns a service that mounts all of [`GROUP`], and their account. One more volume has no service.
    fn cluster(replicas: u64) -> (Service, Account) {
        let (mut service, mut account) = (Service::default(), Account::default());
        let mount = |source: &str| Mount {
            r#type: if is_directory(source) {
                Type::Bind
            } else {
                Type::Volume
            }
            .into(),
            source: source.into(),
            ..Mount::default()
        };
        let spec = service.spec_mut();
        spec.mode = Some(Mode::Replicated(ReplicatedService { replicas }));
        spec.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            mounts: GROUP.map(mount).into(),
            labels: [(COMPOSE.name.into(), "true".into())].into(),
            ..ContainerSpec::default()
        }));
        spec.annotations_mut().labels = [
            (BACKUP_INCLUDE.name.into(), "/opt/files".into()),
            (BACKUP_EXCLUDE.name.into(), "cache".into()),
            (DUMP_REPLACES.name.into(), "rows".into()),
        ]
        .into();
        for name in GROUP.into_iter().chain(["unused"]) {
            account.0.volumes.push(LocalVolume {
                name: name.into(),
                node_id: "n1".into(),
                record: Some(VolumeRecord::default()),
                stored: Some(StoredVolume::default()),
                main: true,
                answered: true,
                ..LocalVolume::default()
            });
        }
        let member = |name: &str| PointSource {
            name: name.into(),
            ..PointSource::default()
        };
        account.0.groups.push(VolumeGroup {
            node_id: "n1".into(),
            members: GROUP.map(member).into(),
        });
        (service, account)
    }

    fn plan(service: Service, account: &Account) -> Vec<String> {
        let services = [service];
        let found = parts(account, &services, &Coverage::of(&services, &[]));
        let describe = |part: &Part<'_>| {
            let source = match part.source {
                Source::Dump(_) => "dump",
                Source::Standby(_) => "standby",
                Source::Primary => "primary",
            };
            format!("{source} {}", part.names.join(" "))
        };
        found.iter().map(describe).collect()
    }

    #[test]
    fn a_dump_comes_first_and_the_remainder_of_its_group_has_one_moment() {
        let (service, account) = cluster(1);
        assert_eq!(
            plan(service, &account),
            ["dump rows", "primary /opt/files uploads", "primary unused"]
        );
    }

    #[test]
    fn a_group_on_two_nodes_is_exported_in_two_parts() {
        let (service, mut account) = cluster(1);
        account.0.volumes[0].node_id = "n2".into();
        assert_eq!(
            plan(service, &account),
            [
                "dump rows",
                "primary /opt/files",
                "primary unused",
                "primary uploads"
            ]
        );
    }

    #[test]
    fn a_stopped_service_is_copied_instead_of_dumped() {
        let (service, account) = cluster(0);
        assert_eq!(
            plan(service, &account)[0],
            "primary /opt/files rows uploads"
        );
    }

    #[test]
    fn the_volumes_of_a_dead_node_come_from_their_standby() {
        let (service, mut account) = cluster(1);
        account.0.standbys.push(Standby {
            id: "s1".into(),
            node_id: "n2".into(),
            source_node_id: "n1".into(),
            volumes: ["cache", "rows", "uploads"].map(String::from).into(),
            point: Some(StandbyPoint::default()),
            answered: true,
            ..Standby::default()
        });
        assert_eq!(plan(service.clone(), &account)[0], "dump rows");
        for copy in &mut account.0.volumes {
            (copy.stored, copy.answered) = (None, false);
        }
        assert_eq!(plan(service.clone(), &account)[0], "dump rows");
        account.0.standbys[0].source_is_down = true;
        assert_eq!(
            plan(service, &account),
            [
                "primary /opt/files",
                "standby rows uploads",
                "primary unused"
            ]
        );
    }
}
