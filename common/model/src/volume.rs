//! Local volumes: which ones a task has, whose data they are, and the names of their records.
//!
//! A volume is local if it has a name, the driver `local` and no options. Everything else may be shared storage.
//! Under the rules of Compose, a [`directory`] of the host counts as a local volume too.

pub mod account;
pub mod anonymous;
pub mod directory;
pub mod history;
pub mod role;
pub mod split;
pub mod standby;
pub mod writers;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::SystemTime,
};

use skep_proto::{
    skep::{StoredVolume, VolumeRecord},
    v1::{Annotations, Mount, Node, ServiceSpec, Task, TaskSpec, mount::Type, service_spec::Mode},
};

use crate::{
    compose,
    labels::{NEAR, SHARED, START_EMPTY, TOGETHER},
    resource,
    service::{container, is_global},
    template,
    upload::{self, Upload},
};

/// The start of the labels of a task that have the generations of its volumes. Generation 0 has no label.
pub const GENERATION: &str = "skep.generation.";

/// The start of the labels of a task that name its volumes of which a move has left a stale copy.
pub const STALE_COPY: &str = "skep.stale-copy.";

/// The first bytes of an archive from `swarmctl cluster export`. It contains the archives of volumes.
pub const CLUSTER_EXPORT: &str = "skep-export.json/00000000";
/// The longest name in bytes. It is the limit of a directory's name.
const MAX_NAME: usize = 255;

impl resource::Kind for VolumeRecord {
    const NAME: &'static str = "skep.volume";
    const VERSION: u32 = 1;
}

/// A named volume that a node has, with any driver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeVolume {
    /// Its name.
    pub name: String,
    /// Its directory.
    pub path: PathBuf,
    /// The name of its driver.
    pub driver: String,
    /// The options of the driver. They can contain passwords.
    pub options: BTreeMap<String, String>,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The time of its creation, if that is known.
    pub created_at: Option<SystemTime>,
}

impl NodeVolume {
    /// Whether its data is in its directory.
    pub fn is_local(&self) -> bool {
        matches!(&*self.driver, "" | "local") && self.options.is_empty()
    }
}

/// A volume of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    /// The name, without templates.
    pub name: String,
    /// The tasks that get the same name.
    pub scope: Scope,
    /// Whether the task can only read it.
    pub is_readonly: bool,
    /// Whose data it is.
    pub sharing: Sharing,
    /// Whether it follows an upload, so that it may never get data of its own.
    pub is_uploaded: bool,
}

/// The tasks that must have the same copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// The rule of Swarm: replicas on different nodes have different copies.
    PerNode,
    /// The same, and the service does not follow others to their copy either.
    Apart,
    /// All replicas have one copy.
    Common,
    /// It belongs to a slot, and binds only a single replica.
    Anonymous,
    /// The task only reads what others write.
    Borrowed,
    /// The task does not mount it, but shares data with those that do.
    Neighbour,
}

/// The tasks for which a template gives the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All tasks of the service.
    Service,
    /// The tasks of one slot.
    Slot,
    /// Only tasks on the same node.
    Node,
}

impl Mounted {
    /// Whether a slot of a service with this spec must stay with its copy.
    pub fn belongs_to_slot(&self, spec: &ServiceSpec) -> bool {
        match self.sharing {
            Sharing::PerNode | Sharing::Apart => {
                self.scope == Scope::Slot || self.scope == Scope::Service && is_single(spec)
            }
            Sharing::Common | Sharing::Neighbour => self.scope != Scope::Node && !is_global(spec),
            Sharing::Anonymous => is_single(spec),
            Sharing::Borrowed => false,
        }
    }

    /// Whether a task creates a record for it. Each node has directories that tasks only read.
    pub fn is_recorded(&self, spec: &ServiceSpec) -> bool {
        !directory::is_directory(&self.name)
            || !(self.sharing == Sharing::Borrowed || is_global(spec))
    }
}

/// Whether a service has one slot at most.
pub fn is_single(spec: &ServiceSpec) -> bool {
    match &spec.mode {
        None => true,
        Some(Mode::Replicated(service)) => service.replicas <= 1,
        Some(Mode::ReplicatedJob(job)) => job.total_completions <= 1,
        Some(Mode::Global(_) | Mode::GlobalJob(_)) => false,
    }
}

/// Whether the tasks of a service may start without their data.
pub fn starts_empty(spec: &ServiceSpec) -> bool {
    START_EMPTY.get(&spec.annotations().labels) == Some(true)
}

/// Returns the mounts of volumes that have a name, with any driver.
pub fn named(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    let mounts = container(spec).into_iter().flat_map(|it| &it.mounts);
    mounts.filter(|it| it.r#type() == Type::Volume && !it.source.is_empty())
}

/// Returns each mount whose data is on its node, with the name or the path of that data.
pub fn local(spec: &TaskSpec) -> impl Iterator<Item = (&Mount, &str)> {
    let container = container(spec);
    let follows_compose = compose::follows(spec);
    let shared = container.filter(|_| follows_compose);
    let shared = shared.and_then(|container| SHARED.get(&container.labels));
    let mounts = container
        .into_iter()
        .flat_map(|container| &container.mounts);
    mounts.filter_map(move |mount| {
        let source = match directory::of(mount) {
            Some(path) => {
                Some(path).filter(|path| follows_compose && directory::name(path).is_some())?
            }
            None => is_plain(mount).then_some(&*mount.source)?,
        };
        let covers = |name: &String| *name == mount.source || Path::new(source).starts_with(name);
        (!shared.iter().flatten().any(covers)).then_some((mount, source))
    })
}

/// Whether a mount is that of a named volume without a plugin and options.
fn is_plain(mount: &Mount) -> bool {
    let options = mount.volume_options.as_ref();
    let driver = options.and_then(|options| options.driver_config.as_ref());
    mount.r#type() == Type::Volume
        && !mount.source.is_empty()
        && driver
            .is_none_or(|driver| matches!(&*driver.name, "" | "local") && driver.options.is_empty())
}

/// Whether a task can write data to a mount that outlives it, on any kind of storage.
pub fn holds_data(mount: &Mount) -> bool {
    !mount.readonly
        && match directory::of(mount) {
            Some(path) => directory::name(path).is_some(),
            None => {
                matches!(mount.r#type(), Type::Volume | Type::Cluster) && !mount.source.is_empty()
            }
        }
}

/// Whether a task mounts local data. This is fast.
pub fn has_local(spec: &TaskSpec) -> bool {
    local(spec).next().is_some()
}

/// Whether [`of_task`] can find anything for a task of a service with these annotations. This is fast.
pub fn is_tied(spec: &TaskSpec, service: &Annotations) -> bool {
    has_local(spec) || neighbour(spec, service).is_some()
}

fn neighbour(spec: &TaskSpec, service: &Annotations) -> Option<String> {
    NEAR.get(&service.labels)
        .filter(|name| compose::follows(spec) && (is_name(name) || directory::is_directory(name)))
}

/// Returns the local volumes that a task has on a node, ordered by name. Volumes that are new for each task are left out.
pub fn of_task(task: &Task, node: Option<&Node>) -> Vec<Mounted> {
    let mut all = expand_all(local(task.spec()), task, node);
    if let Some(name) = neighbour(task.spec(), task.service_annotations()) {
        match all.binary_search_by(|mounted| mounted.name.cmp(&name)) {
            Ok(index) if all[index].sharing == Sharing::Borrowed => {
                all[index].sharing = Sharing::Common
            }
            Ok(_) => {}
            Err(index) => {
                let near = Mounted {
                    name,
                    scope: Scope::Service,
                    is_readonly: true,
                    sharing: Sharing::Neighbour,
                    is_uploaded: false,
                };
                all.insert(index, near);
            }
        }
    }
    all
}

/// Returns the volumes of any driver that a task mounts on a node.
pub fn named_of_task(task: &Task, node: Option<&Node>) -> Vec<Mounted> {
    let mounts = named(task.spec()).map(|mount| (mount, &*mount.source));
    expand_all(mounts, task, node)
}

fn expand_all<'a>(
    mounts: impl Iterator<Item = (&'a Mount, &'a str)>,
    task: &Task,
    node: Option<&Node>,
) -> Vec<Mounted> {
    let mounts = mounts.filter_map(|(mount, source)| {
        let (name, scope) = match source.contains("{{") {
            true => expand(source, task, node)?,
            false => (source.to_owned(), Scope::Service),
        };
        Some(Mounted {
            name: directory::name(&name).or_else(|| is_name(&name).then_some(name))?,
            scope,
            is_readonly: mount.readonly,
            sharing: sharing(mount, task),
            is_uploaded: Upload::of(mount)
                .is_some_and(|upload| upload.mode == upload::Mode::Follow),
        })
    });
    let mut mounts: Vec<Mounted> = mounts.collect();
    mounts.sort_by(|a, b| (&a.name, a.is_readonly).cmp(&(&b.name, b.is_readonly)));
    mounts.dedup_by(|a, b| a.name == b.name);
    mounts
}

fn sharing(mount: &Mount, task: &Task) -> Sharing {
    match () {
        () if anonymous::is_kept(mount) => Sharing::Anonymous,
        () if !compose::follows(task.spec()) => Sharing::PerNode,
        () if TOGETHER.get(&task.service_annotations().labels) == Some(false) => Sharing::Apart,
        () if mount.readonly => Sharing::Borrowed,
        () => Sharing::Common,
    }
}

/// Expands a name. Its scope follows from other values, because a template can use each field in many ways.
fn expand(source: &str, task: &Task, node: Option<&Node>) -> Option<(String, Scope)> {
    // Templates can use a part of an ID, so these have the usual length.
    let made_up = |letter: &str| template::Node {
        id: letter.repeat(25),
        hostname: letter.repeat(25),
        os: letter.to_owned(),
        architecture: letter.to_owned(),
    };
    let name = |id: &str, slot: u64, node: &template::Node| {
        let task = Task {
            id: id.to_owned(),
            slot,
            service_id: task.service_id.clone(),
            service_annotations: task.service_annotations.clone(),
            ..Task::default()
        };
        template::expand_value(source, &task, node).ok()
    };
    let (one, other) = (made_up("a"), made_up("b"));
    let usual = name(&one.id, task.slot, &one)?;
    let scope = match () {
        () if name(&other.id, task.slot, &one)? != usual => return None,
        () if name(&one.id, task.slot, &other)? != usual => Scope::Node,
        () if task.slot > 0 && name(&one.id, task.slot.wrapping_add(1), &one)? != usual => {
            Scope::Slot
        }
        () => Scope::Service,
    };
    match node.filter(|_| scope == Scope::Node) {
        Some(node) => Some((name(&one.id, task.slot, &node.into())?, scope)),
        None => Some((usual, scope)),
    }
}

/// Whether a volume can have this name. It is then also safe as the name of a directory.
pub fn is_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    !matches!(name, "" | "." | "..") && name.len() <= MAX_NAME && name.bytes().all(is_plain)
}

/// Checks the name of a volume.
///
/// # Errors
/// Says which characters are allowed.
pub fn check_name(name: &str) -> Result<(), String> {
    let shown: String = name.chars().take(MAX_NAME).collect();
    match is_name(name) {
        true => Ok(()),
        false => Err(format!(
            "{shown:?} is not a valid name for a volume; use up to {MAX_NAME} letters, digits, '_', '.' and '-'"
        )),
    }
}

/// Checks the path of a file or directory inside a volume.
///
/// # Errors
/// Says which form it must have.
pub fn check_inner_path(path: &str) -> Result<(), String> {
    let is_plain = |part: &str| !matches!(part, "" | "." | "..") && part.len() <= MAX_NAME;
    match path.split('/').all(is_plain) && !path.contains('\0') {
        true => Ok(()),
        false => Err(format!(
            "{path:.300?} is not a path inside the volume; write it like uploads/logo.png"
        )),
    }
}

/// Returns the name of the resource for the copy on a node. With an empty node, this is the start of all of them.
pub fn record_name(volume: &str, node_id: &str) -> String {
    // The store ignores the case of names, and file systems do not.
    let mut name = String::new();
    for letter in volume.chars() {
        name.extend(letter.is_uppercase().then_some('^'));
        match letter {
            '/' | '%' | '^' => name += &format!("%{:02x}", u32::from(letter)),
            letter => name.push(letter),
        }
    }
    resource::name::<VolumeRecord>(&format!("{name}/{node_id}"))
}

/// Reverses [`record_name`]. Returns the volume and the ID of the node.
pub fn split_record_name(name: &str) -> Option<(String, &str)> {
    let name = name.strip_prefix(&resource::name::<VolumeRecord>(""))?;
    let (volume, node_id) = name.split_once('/')?;
    let volume = volume
        .replace('^', "")
        .replace("%2f", "/")
        .replace("%5e", "^");
    Some((volume.replace("%25", "%"), node_id))
}

/// Whether moves have carried the data of the copy `old` to `present`. Only such a copy may go without a command that
/// names it.
///
/// `stored` is what the node of `old` has on its disk, if that is known. It differs from the record after a restore.
pub fn is_ancestor(
    old: &VolumeRecord,
    stored: Option<&StoredVolume>,
    present: &VolumeRecord,
) -> bool {
    old.outdated
        && !present.outdated
        && !old.lineage.is_empty()
        && (&old.name, &old.lineage) == (&present.name, &present.lineage)
        && stored.is_none_or(|stored| stored.generation == old.generation)
}

/// Returns the generation of a volume that the scheduler has given to a task.
pub fn generation(task: &Task, volume: &str) -> u64 {
    let label = task
        .annotations()
        .labels
        .get(&format!("{GENERATION}{volume}"));
    label.and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Whether a move's stale copy of a volume existed when the scheduler assigned a task.
pub fn has_stale_copy(task: &Task, volume: &str) -> bool {
    let labels = &task.annotations().labels;
    labels.contains_key(&format!("{STALE_COPY}{volume}"))
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, Driver, mount::VolumeOptions, task_spec::Runtime};

    use super::*;

    fn found(source: &str, driver: &str, options: &[(&str, &str)]) -> Option<(String, Scope)> {
        let driver_config = Some(Driver {
            name: driver.to_owned(),
            options: options
                .iter()
                .map(|&(key, value)| (key.into(), value.into()))
                .collect(),
        });
        let mount = Mount {
            r#type: Type::Volume.into(),
            source: source.to_owned(),
            volume_options: Some(VolumeOptions {
                driver_config,
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut task = Task {
            slot: 2,
            ..Default::default()
        };
        task.service_annotations_mut().name = "db".to_owned();
        task.spec_mut().runtime = Some(Runtime::Container(ContainerSpec {
            mounts: vec![mount],
            ..Default::default()
        }));
        let node = Node {
            id: "n1".to_owned(),
            ..Default::default()
        };
        of_task(&task, Some(&node))
            .pop()
            .map(|it| (it.name, it.scope))
    }

    #[test]
    fn the_fields_of_a_template_decide_whose_volume_it_is() {
        for (source, expected) in [
            ("data", Some(("data", Scope::Service))),
            ("{{.Service.Name}}", Some(("db", Scope::Service))),
            (
                r#"d{{printf "00%s" .Task.Slot}}"#,
                Some(("d002", Scope::Slot)),
            ),
            ("{{.Node.ID}}-{{.Task.Slot}}", Some(("n1-2", Scope::Node))),
            ("{{.Task.ID}}", None),
            ("{{.Task.Name}}", None),
            ("{{.Nothing", None),
            ("../{{.Task.Slot}}", None),
            ("", None),
        ] {
            let expected = expected.map(|(name, scope)| (name.to_owned(), scope));
            assert_eq!(found(source, "", &[]), expected, "{source}");
        }
    }

    #[test]
    fn volumes_of_plugins_and_with_options_are_not_local() {
        assert!(found("data", "local", &[]).is_some());
        assert_eq!(found("data", "local", &[("type", "nfs")]), None);
        assert_eq!(found("data", "rexray", &[]), None);
    }

    #[test]
    fn an_ancestor_has_the_same_lineage_and_the_recorded_content() {
        let record = |lineage: &str, outdated| VolumeRecord {
            generation: 2,
            lineage: lineage.to_owned(),
            outdated,
            ..Default::default()
        };
        for (old, generation, present, expected) in [
            ("a", 2, "a", true),
            ("a", 1, "a", false),
            ("a", 3, "a", false),
            ("a", 2, "b", false),
            ("", 2, "", false),
        ] {
            let stored = StoredVolume {
                generation,
                ..Default::default()
            };
            let found = is_ancestor(&record(old, true), Some(&stored), &record(present, false));
            assert_eq!(found, expected, "{old} {generation} {present}");
        }
        assert!(!is_ancestor(&record("a", true), None, &record("a", true)));
    }

    #[test]
    fn names_that_differ_in_case_have_different_records() {
        let name = |volume| record_name(volume, "n1").to_lowercase();
        assert_ne!(name("Data"), name("data"));
    }
}
