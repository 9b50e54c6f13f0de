//! Decides how a backup treats each volume and host directory, from the labels of the services.

mod shell;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use skep_proto::v1::{
    ContainerSpec, Mount, Node, Service, ServiceSpec, Task, service_spec::Mode, task_spec::Runtime,
};
use skep_proto_internal::inventory::BackupDetails;

use crate::{
    labels::{
        BACKUP_EXCLUDE, BACKUP_INCLUDE, DUMP, DUMP_REPLACES, DUMP_RESTORE, Label, PAUSE, STACK,
    },
    resource,
    service::{container, is_global, is_job},
    volume::{
        self,
        account::Account,
        directory::{self, is_directory},
        role::Role,
    },
};

/// The end of the name of a volume that holds the content of another one during a restore.
pub const RESTORING: &str = ".skep-restoring";

/// The largest number of slots whose volumes are looked up.
const MAX_SLOTS: u64 = 1000;

impl resource::Kind for BackupDetails {
    const NAME: &'static str = "skep.backup-details";
    const VERSION: u32 = 1;
}

/// Returns the name of the volume that holds the content for a volume or directory until it is complete.
pub fn temporary_volume(name: &str) -> String {
    format!("{}{RESTORING}", directory::as_volume_name(name))
}

/// Whether a service is the copy of another one in which a restore loads a dump.
pub fn is_restore_job(spec: &ServiceSpec) -> bool {
    mounts(spec).any(|mount| mount.source.ends_with(RESTORING))
}

/// Returns the ways to protect data that cannot be read within its pause.
pub fn large_data_advice() -> String {
    format!(
        "raise the limit with the label {PAUSE}, let backups use a dump (the label {DUMP}), or use the database's own \
         replication instead of a standby"
    )
}

/// The way in which an export treats a volume or a host directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Treatment {
    /// The export copies its files.
    Copied,
    /// The dump of the service with this name replaces it.
    Dumped(String),
    /// The user wants no backup of it. It is empty after a restore on new servers.
    Excluded,
}

/// Data that is in no backup, although the user has not excluded it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Gap {
    /// The name of a service that writes to it, or has done so.
    pub service: String,
    /// The name of the volume, or the path of the directory.
    pub name: String,
    /// The reason why an export leaves it out.
    pub cause: Cause,
}

/// The reason for a [`Gap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// It is a host directory that no label includes.
    NotIncluded,
    /// It is on shared storage, or the cluster does not record its node.
    NotTracked,
    /// Several nodes have different data under this name.
    PerNode,
    /// It is a host directory that no service mounts any more, so no label can include it.
    Unmounted,
}

impl Gap {
    /// Returns the user's choices.
    pub fn remedy(&self) -> String {
        let Self { service, name, .. } = self;
        let first = match self.cause {
            Cause::Unmounted => {
                return format!(
                    "deploy its service again, or run `swarmctl volume rm {name}`, which keeps its files and stops tracking it"
                );
            }
            Cause::NotIncluded => {
                format!(
                    "if it is a single file, mount its directory instead; give {service} the label {BACKUP_INCLUDE}={name}, or leave it out with"
                )
            }
            Cause::NotTracked | Cause::PerNode => {
                format!("back it up with other tools, and give {service} the label")
            }
        };
        format!("{first} {BACKUP_EXCLUDE}={name}")
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = match self.cause {
            Cause::NotIncluded => "it is a host directory",
            Cause::NotTracked => "the cluster does not track it",
            Cause::Unmounted => "no service mounts this host directory any more",
            Cause::PerNode => "each node has a copy of its own",
        };
        write!(f, "{} of {}, because {why}", self.name, self.service)
    }
}

/// The treatments that the labels of a cluster's services ask for.
#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<String, Treatment>);

impl Coverage {
    /// Reads the labels. If services disagree about shared data, the treatment that keeps more of it applies.
    pub fn of(services: &[Service], nodes: &[Node]) -> Self {
        let mut all = BTreeMap::<String, Treatment>::new();
        for spec in services.iter().map(Service::spec) {
            let dumped = Treatment::Dumped(spec.annotations().name.clone());
            for (label, treatment) in [
                (BACKUP_INCLUDE, Treatment::Copied),
                (DUMP_REPLACES, dumped),
                (BACKUP_EXCLUDE, Treatment::Excluded),
            ] {
                for name in recorded_names(spec, named_by(spec, &label), nodes) {
                    let known = all.entry(name).or_insert_with(|| treatment.clone());
                    *known = treatment.clone().min(known.clone());
                }
            }
        }
        // A service gives up only its own data.
        for spec in services.iter().map(Service::spec) {
            let excluded = named_by(spec, &BACKUP_EXCLUDE);
            let written = mounts(spec).filter(|one| !one.readonly && !excluded.contains(one));
            for name in recorded_names(spec, written.collect(), nodes) {
                if all.get(&name) == Some(&Treatment::Excluded) {
                    all.remove(&name);
                }
            }
        }
        Self(all)
    }

    /// Returns `None` for a host directory that no label names.
    pub fn treatment(&self, name: &str) -> Option<&Treatment> {
        match self.0.get(name) {
            None if name.ends_with(RESTORING) => Some(&Treatment::Excluded),
            None if !is_directory(name) => Some(&Treatment::Copied),
            treatment => treatment,
        }
    }

    /// Whether a backup must have the data, as files or as a dump.
    pub fn covers(&self, name: &str) -> bool {
        self.treatment(name)
            .is_some_and(|treatment| *treatment != Treatment::Excluded)
    }

    /// Returns the names of the volumes and directories that the dump of a service replaces.
    pub fn dumped_by(&self, service: &str) -> Vec<String> {
        let dumped = Treatment::Dumped(service.to_owned());
        let own = self.0.iter().filter(|(_, treatment)| **treatment == dumped);
        own.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the data of these services that an export leaves out.
    pub fn gaps(&self, services: &[Service], account: &Account) -> BTreeSet<Gap> {
        let mut gaps = BTreeSet::new();
        let mut add = |service: &str, name: &str, cause| {
            gaps.insert(Gap {
                service: service.to_owned(),
                name: name.to_owned(),
                cause,
            });
        };
        for spec in services.iter().map(Service::spec) {
            let excluded = named_by(spec, &BACKUP_EXCLUDE);
            for mount in mounts(spec).filter(|mount| volume::holds_data(mount)) {
                let path = directory::of(mount).and_then(directory::name);
                let name = path.as_ref().unwrap_or(&mount.source);
                let cause = match () {
                    () if excluded.contains(&mount) || self.0.contains_key(name) => continue,
                    () if !is_recorded(spec, mount) => Cause::NotTracked,
                    () if path.is_some() => Cause::NotIncluded,
                    () => continue,
                };
                add(&spec.annotations().name, name, cause);
            }
        }
        let per_node = account.volumes.iter().filter(|copy| {
            let is_used = copy.record.as_ref().map(Role::of) == Some(Role::Primary);
            let is_empty = copy.stored.as_ref().is_some_and(|stored| stored.empty);
            is_used && !is_empty && !copy.main && self.covers(&copy.name)
        });
        for copy in per_node {
            if let Some(service) = copy.users.first() {
                add(service, &copy.name, Cause::PerNode);
            }
        }
        for copy in &account.volumes {
            if let (Some(record), Some(stored)) = (&copy.record, &copy.stored)
                && Role::of(record) == Role::Primary
                && !stored.empty
                && copy.users.is_empty()
                && self.treatment(&copy.name).is_none()
                && let Some(service) = record.services.first()
            {
                add(service, &copy.name, Cause::Unmounted);
            }
        }
        gaps
    }
}

fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let container = container(spec.task());
    container.into_iter().flat_map(|spec| &spec.mounts)
}

/// Whether the cluster records the node of the data that a service writes to a mount.
fn is_recorded(spec: &ServiceSpec, mount: &Mount) -> bool {
    let is_local = volume::local(spec.task()).any(|(local, _)| local == mount);
    is_local && !mount.readonly && !(is_global(spec) && directory::of(mount).is_some())
}

/// Whether an entry of a label means a mount: by its path in the container, its host path, or its volume.
fn means(entry: &str, spec: &ServiceSpec, mount: &Mount) -> bool {
    let stack = spec.annotations().labels.get(STACK);
    let in_file = stack.and_then(|stack| mount.source.strip_prefix(stack)?.strip_prefix('_'));
    let names = [
        Some(&*mount.target),
        Some(&mount.source),
        directory::of(mount),
        in_file,
    ];
    let mut names = names.into_iter().flatten();
    names.any(|name| name.trim_end_matches('/') == entry.trim_end_matches('/'))
}

/// Returns the mounts that a label of a service names.
pub fn named_by<'a>(spec: &'a ServiceSpec, label: &Label<Vec<String>>) -> Vec<&'a Mount> {
    let entries = label.get(&spec.annotations().labels).unwrap_or_default();
    mounts(spec)
        .filter(|mount| entries.iter().any(|entry| means(entry, spec, mount)))
        .collect()
}

/// Returns the names of the recorded volumes and directories to which a service writes.
pub fn written_names(spec: &ServiceSpec) -> BTreeSet<String> {
    recorded_names(
        spec,
        mounts(spec).filter(|mount| !mount.readonly).collect(),
        &[],
    )
}

/// Returns the names under which the cluster records some mounts of a service, for all of its slots and nodes.
pub fn recorded_names(spec: &ServiceSpec, mounts: Vec<&Mount>, nodes: &[Node]) -> BTreeSet<String> {
    let Some(own) = container(spec.task()).filter(|_| !mounts.is_empty()) else {
        return BTreeSet::new();
    };
    let has_template = mounts.iter().any(|mount| mount.source.contains("{{"));
    let slots = match &spec.mode {
        _ if is_global(spec) => 0..=0,
        Some(Mode::Replicated(mode)) if has_template => 1..=mode.replicas.clamp(1, MAX_SLOTS),
        _ => 1..=1,
    };
    let mut task = Task {
        service_annotations: spec.annotations.clone(),
        ..Task::default()
    };
    task.spec_mut().runtime = Some(Runtime::Container(ContainerSpec {
        mounts: mounts.into_iter().cloned().collect(),
        labels: own.labels.clone(),
        ..ContainerSpec::default()
    }));
    let mut names = BTreeSet::new();
    for slot in slots {
        task.slot = slot;
        let mut found = volume::of_task(&task, None);
        if found.iter().any(|one| one.scope == volume::Scope::Node) {
            let on_nodes = nodes.iter().map(|node| volume::of_task(&task, Some(node)));
            found = on_nodes.flatten().collect();
        }
        found.retain(|mounted| mounted.sharing != volume::Sharing::Neighbour);
        names.extend(found.into_iter().map(|mounted| mounted.name));
    }
    names
}

/// Returns why the backup labels of a service cannot be honoured.
pub(crate) fn problem(spec: &ServiceSpec) -> Option<String> {
    let labels = &spec.annotations().labels;
    let of_dump = [DUMP.name, DUMP_RESTORE.name, DUMP_REPLACES.name];
    if let Some(present) = of_dump.iter().find(|name| labels.contains_key(**name)) {
        if let Some(missing) = of_dump.iter().find(|name| !labels.contains_key(**name)) {
            return Some(format!(
                "label {present}: set {missing} too; a dump needs {}",
                of_dump.join(", ")
            ));
        }
        if is_job(spec) || !volume::is_single(spec) {
            return Some(format!(
                "label {DUMP}: a dump comes from one running task; use it on a service with one replica"
            ));
        }
    }
    for label in [DUMP, DUMP_RESTORE] {
        if label
            .get(labels)
            .is_some_and(|script| shell::hides_failure(&script))
        {
            return Some(format!(
                "label {label}: the shell would go on after a failure before &&; write ; or a new line instead, because any failed command ends the script"
            ));
        }
    }
    let mut named = Vec::new();
    for label in [BACKUP_INCLUDE, DUMP_REPLACES, BACKUP_EXCLUDE] {
        let entries = label.get(labels).unwrap_or_default();
        let is_unknown = |entry: &&String| !mounts(spec).any(|mount| means(entry, spec, mount));
        if let Some(entry) = entries.iter().find(is_unknown) {
            let targets = Vec::from_iter(mounts(spec).map(|mount| &*mount.target));
            return Some(format!(
                "label {label}: the service mounts no {entry:.200}; use a path in the container ({:.1000})",
                if targets.is_empty() {
                    "it has no mounts".to_owned()
                } else {
                    targets.join(", ")
                }
            ));
        }
        for mount in named_by(spec, &label) {
            let target = &mount.target;
            if named.contains(&mount) {
                return Some(format!(
                    "label {label}: another backup label names {target} too; keep one of them"
                ));
            }
            if label.name != BACKUP_EXCLUDE.name && !is_recorded(spec, mount) {
                return Some(format!(
                    "label {label}: the cluster does not track {target}; use a writable local volume, or a writable host \
                     directory in a replicated service from `swarmctl deploy`"
                ));
            }
            named.push(mount);
        }
    }
    None
}
