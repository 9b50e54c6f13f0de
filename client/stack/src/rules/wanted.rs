//! The input and the output of the rules, and views of the specs that they share.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use skep_compose::{Source, Stack};
use skep_model::{
    compose, constraint,
    service::is_global,
    upload::Files,
    volume::{self, Mounted},
};
use skep_proto::v1::{
    ContainerSpec, Node, ServiceSpec, Task, service_spec::Mode, task_spec::Runtime,
};
use skep_proto_internal::adoption::{ComposeProject, DataTransfer};

/// What the user asks for besides the file, and the user's files.
#[derive(Debug, Default)]
pub struct Wishes {
    /// Replaces the tasks of unchanged services too.
    pub force: bool,
    /// Follows tags that have moved.
    pub pull: bool,
    /// Gives the anonymous volumes a new content.
    pub renew_volumes: bool,
    /// The only services that may change. `None` stands for all.
    pub only: Option<BTreeSet<String>>,
    /// The content of each source of the stack, in their order.
    pub sources: Vec<Scanned>,
    /// The Compose project whose data the stack takes over.
    pub adopted: Option<ComposeProject>,
    /// Goes on without the data that a Compose project has left.
    pub no_adopt: bool,
}

impl Wishes {
    /// Whether a service may change.
    pub fn includes(&self, service: &str) -> bool {
        self.only
            .as_ref()
            .is_none_or(|names| names.contains(service))
    }

    /// Whether the image of a service is looked up again.
    pub(crate) fn renews(&self, service: &str) -> bool {
        (self.force || self.pull) && self.includes(service)
    }
}

/// The content of a file or directory of the user.
#[derive(Clone, Debug, Default)]
pub struct Scanned {
    /// The ID of its upload. Empty if it is missing, or has not been read.
    pub id: String,
    /// Its manifest.
    pub files: Files,
    /// Whether it has a file that is not empty.
    pub has_content: bool,
    /// Whether it holds a database. It is then read only on request.
    pub has_database: bool,
    /// Whether the user has asked to upload it in any case.
    pub is_requested: bool,
}

/// A volume or directory that must be recorded on a node before its tasks start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Home {
    /// Its name or path.
    pub name: String,
    /// The ID of the node.
    pub node_id: String,
}

/// The changed files that a volume gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The name of the volume.
    pub volume: String,
    /// Their paths for people.
    pub files: Vec<String>,
    /// The paths of those that it loses.
    pub deleted: Vec<String>,
}

/// Uploaded files that services have now, and that the user's machine lacks.
#[derive(Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The mounted file or directory.
    pub source: Source,
    /// The part of it that the services lose.
    pub deleted: Deleted,
}

/// The extent of a [`Deletion`].
#[derive(Debug, PartialEq, Eq)]
pub enum Deleted {
    /// These relative paths in a volume.
    Files(Vec<PathBuf>),
    /// A whole file or read-only copy.
    All,
    /// The node of the volume has not answered.
    Unknown,
}

/// The parts of a deploy besides its specs.
#[derive(Debug, Default)]
pub struct Extras {
    /// The records to create.
    pub homes: BTreeSet<Home>,
    /// The files that change in volumes.
    pub copied: Vec<Copied>,
    /// The files that services lose.
    pub deletions: Vec<Deletion>,
    /// The services that start their new task first, although their file does not say so.
    pub doubled: BTreeSet<String>,
    /// The warnings that a client shows before the deploy.
    pub warnings: Vec<String>,
    /// The directories and files of an adopted project that become volumes.
    pub(crate) transfers: Vec<DataTransfer>,
    /// The names of the volumes and directories that come from that project.
    pub(super) adopted: BTreeSet<String>,
    pub(super) errors: Vec<String>,
}

/// Returns the specs that follow the rules of Compose.
pub(super) fn ruled(stack: &Stack) -> impl Iterator<Item = &ServiceSpec> {
    let specs = stack.spec.services.iter().map(|service| service.spec());
    specs.filter(|spec| compose::follows(spec.task()))
}

pub(super) fn ruled_mut(
    services: &mut [skep_proto::skep::StackService],
) -> impl Iterator<Item = &mut ServiceSpec> {
    let specs = services.iter_mut().flat_map(|service| &mut service.spec);
    specs.filter(|spec| compose::follows(spec.task()))
}

/// Returns the container of a service. `None` for other runtimes.
pub fn container_mut(spec: &mut ServiceSpec) -> Option<&mut ContainerSpec> {
    match &mut spec.task_mut().runtime {
        Some(Runtime::Container(container)) => Some(container),
        _ => None,
    }
}

/// Returns the first task that a service would have.
pub(crate) fn first_task(spec: &ServiceSpec) -> Task {
    Task {
        spec: Some(spec.task().clone().into()),
        service_annotations: spec.annotations.clone(),
        slot: u64::from(!is_global(spec)),
        ..Default::default()
    }
}

/// Returns the local volumes and the directories of the first task of a service.
pub(super) fn data(spec: &ServiceSpec) -> Vec<Mounted> {
    volume::of_task(&first_task(spec), None)
}

/// Whether the constraints of a service allow a node.
pub(crate) fn allows(spec: &ServiceSpec, node: &Node) -> bool {
    let texts = spec
        .task()
        .placement
        .iter()
        .flat_map(|placement| &placement.constraints);
    let constraints = constraint::parse(&Vec::from_iter(texts)).unwrap_or_default();
    let rules = skep_model::labels::Rules::of(spec.annotations()).constraints;
    constraints
        .iter()
        .all(|constraint| constraint.matches(node))
        && rules.iter().all(|rule| rule.is_soft || rule.holds(node))
}

/// Whether the placement of a service puts its replicas on several nodes.
pub(super) fn is_spread(spec: &ServiceSpec) -> bool {
    let (Some(Mode::Replicated(mode)), Some(placement)) = (&spec.mode, &spec.task().placement)
    else {
        return false;
    };
    mode.replicas > 1
        && ((1..mode.replicas).contains(&placement.max_replicas)
            || !placement.preferences.is_empty())
}

/// Groups values by a key.
pub(super) fn grouped<K: Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::<K, Vec<V>>::new();
    for (key, value) in pairs {
        groups.entry(key).or_default().push(value);
    }
    groups
}
