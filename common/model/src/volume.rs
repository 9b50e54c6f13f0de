//! Local volumes: which ones a task has, whose data they are, and the names of their records.
//!
//! A volume is local if it has a name, the driver `local` and no options. Everything else may be shared storage.

use std::{collections::BTreeMap, path::PathBuf, time::SystemTime};

use skep_proto::{
    skep::{StoredVolume, VolumeRecord},
    v1::{Mount, Node, ServiceSpec, Task, TaskSpec, mount::Type, service_spec::Mode},
};

use crate::{labels::START_EMPTY, resource, service::container, template};

/// The start of the labels of a task that have the generations of its volumes. Generation 0 has no label.
pub const GENERATION: &str = "skep.generation.";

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
    /// Whether this is the data of a single slot of a service with this spec.
    pub fn belongs_to_slot(&self, spec: &ServiceSpec) -> bool {
        self.scope == Scope::Slot || self.scope == Scope::Service && is_single(spec)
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

fn local(spec: &TaskSpec) -> impl Iterator<Item = &Mount> {
    named(spec).filter(|mount| {
        let options = mount.volume_options.as_ref();
        let driver = options.and_then(|it| it.driver_config.as_ref());
        driver.is_none_or(|it| matches!(&*it.name, "" | "local") && it.options.is_empty())
    })
}

/// Whether [`of_task`] can find anything. This is fast.
pub fn has_local(spec: &TaskSpec) -> bool {
    local(spec).next().is_some()
}

/// Returns the local volumes that a task has on a node, ordered by name. Volumes that are new for each task are left out.
pub fn of_task(task: &Task, node: Option<&Node>) -> Vec<Mounted> {
    expand_all(local(task.spec()), task, node)
}

/// Like [`of_task`], with the volumes of any driver.
pub fn named_of_task(task: &Task, node: Option<&Node>) -> Vec<Mounted> {
    expand_all(named(task.spec()), task, node)
}

fn expand_all<'a>(
    mounts: impl Iterator<Item = &'a Mount>,
    task: &Task,
    node: Option<&Node>,
) -> Vec<Mounted> {
    let mounts = mounts.filter_map(|mount| {
        let (name, scope) = match mount.source.contains("{{") {
            true => expand(&mount.source, task, node)?,
            false => (mount.source.clone(), Scope::Service),
        };
        is_name(&name).then_some(Mounted {
            name,
            scope,
            is_readonly: mount.readonly,
        })
    });
    let mut mounts: Vec<Mounted> = mounts.collect();
    mounts.sort_by(|a, b| (&a.name, a.is_readonly).cmp(&(&b.name, b.is_readonly)));
    mounts.dedup_by(|a, b| a.name == b.name);
    mounts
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
            "{shown:?} is no name for a volume; use up to {MAX_NAME} letters, digits, '_', '.' and '-'"
        )),
    }
}

/// Returns the name of the resource for the copy on a node. With an empty node, this is the start of all of them.
pub fn record_name(volume: &str, node_id: &str) -> String {
    // The store ignores the case of names, and file systems do not.
    let mut name = String::new();
    for letter in volume.chars() {
        name.extend(letter.is_ascii_uppercase().then_some('^'));
        name.push(letter);
    }
    resource::name::<VolumeRecord>(&format!("{name}/{node_id}"))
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
