//! The assignments that a session has received, and the difference for the next message.
//!
//! These are pure functions of the sent assignments and a snapshot. A list of changed tasks only
//! limits how much is compared. It never changes the result.

mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prost::Message as _;
use skep_model::{docker_socket, service::container};
use skep_orchestrator::{images, machines::swarmd_of};
use skep_proto::v1::{
    AssignmentChange, AssignmentsMessage, Node, TaskState, Volume, assignment::Item,
    assignment_change::AssignmentAction, assignments_message::Type, node_status::State,
    task_spec::Runtime,
};
use skep_store::{By, Object, Snapshot, Task};
use twox_hash::XxHash3_128;

use self::volumes::Volumes;
use super::dependencies::{self, Dependencies, change};

/// The assignments that an agent has.
#[derive(Debug)]
pub(super) struct Assignments {
    node_id: String,
    sent: BTreeMap<String, Sent>,
    /// The combined hashes of all sent tasks. `None` for an agent that cannot resume.
    digest: Option<Digest>,
    /// Whether tasks count as sent without a change, because the agent may have them.
    omits_tasks: bool,
    volumes: Volumes,
    dependencies: Dependencies,
}

/// Identifies the tasks that an agent has. Each leader computes the same value for them.
pub(super) type Digest = u128;

#[derive(Debug)]
struct Sent {
    /// The newest known version. It shares the memory of the store.
    task: Arc<Task>,
    /// The part of the digest that comes from the version which the agent has.
    hash: Digest,
}

/// The numbers of the messages in a session. Agents use them to notice a lost message.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    count: u64,
    /// The result of the last message, or of that which the session resumes.
    last: String,
}

impl Sequence {
    /// Continues after the message with the result `last`. Also returns the digest in that result, if it has one.
    pub fn after(last: &str) -> Option<(Self, Digest)> {
        let digest = Digest::from_str_radix(last.split_once('-')?.1, 16).ok()?;
        let last = last.to_owned();
        Some((Self { count: 0, last }, digest))
    }

    /// Returns the next message. Unless the session resumes, the first one contains all assignments, and may be empty.
    pub fn message(
        &mut self,
        changes: Vec<AssignmentChange>,
        digest: Option<Digest>,
    ) -> AssignmentsMessage {
        self.count += 1;
        let result = match digest {
            Some(digest) => format!("{}-{digest:x}", self.count),
            None => self.count.to_string(),
        };
        let applies_to = std::mem::replace(&mut self.last, result.clone());
        let kind = match applies_to.is_empty() {
            true => Type::Complete,
            false => Type::Incremental,
        };
        AssignmentsMessage {
            r#type: kind.into(),
            applies_to,
            results_in: result,
            changes,
        }
    }
}

/// The IDs of objects that may have changed for a node.
#[derive(Debug, Default)]
pub(super) struct Touched<'a> {
    pub tasks: BTreeSet<&'a str>,
    pub volumes: BTreeSet<&'a str>,
}

impl Assignments {
    /// Creates the state of a new session, which has no assignments yet.
    pub fn new(node_id: &str) -> Self {
        Self {
            node_id: node_id.to_owned(),
            sent: BTreeMap::new(),
            digest: None,
            omits_tasks: false,
            volumes: Volumes::default(),
            dependencies: Dependencies::default(),
        }
    }

    /// Like [`Self::new`], for an agent that can resume its assignments in a later session.
    pub fn resumable(node_id: &str) -> Self {
        Self {
            digest: Some(0),
            ..Self::new(node_id)
        }
    }

    /// Returns the state of a session whose agent has the tasks with this digest, and all assignments but the tasks.
    /// `None` if the node has other tasks now.
    pub fn resume(
        node_id: &str,
        snapshot: &Snapshot,
        digest: Digest,
    ) -> Option<(Self, Vec<AssignmentChange>)> {
        let mut assignments = Self::resumable(node_id);
        assignments.omits_tasks = true;
        let changes = assignments.changes(snapshot, None);
        assignments.omits_tasks = false;
        (assignments.digest() == Some(digest)).then_some((assignments, changes))
    }

    /// Returns the digest with which the agent can resume. There is none while a task has a secret from a driver, because
    /// such a task is sent only together with the value.
    pub fn digest(&self) -> Option<Digest> {
        self.digest.filter(|_| !self.dependencies.has_generated())
    }

    /// Returns the changes since the last call, and everything on the first call. If `touched` is `None`,
    /// everything is compared.
    pub fn changes(
        &mut self,
        snapshot: &Snapshot,
        touched: Option<&Touched<'_>>,
    ) -> Vec<AssignmentChange> {
        let mut changes = Vec::new();
        match touched {
            Some(touched) => {
                for task_id in &touched.tasks {
                    let task = snapshot
                        .get(task_id)
                        .filter(|task: &&Arc<Task>| self.is_ours(task));
                    changes.extend(self.task(snapshot, task_id, task));
                }
                for volume_id in &touched.volumes {
                    changes.extend(self.volume(snapshot, volume_id));
                }
            }
            None => {
                let gone: Vec<_> = self
                    .sent
                    .keys()
                    .filter(|id| !snapshot.get(id).is_some_and(|task| self.is_ours(task)))
                    .cloned()
                    .collect();
                for task_id in gone {
                    changes.extend(self.task(snapshot, &task_id, None));
                }
                let node_id = self.node_id.clone();
                for task in snapshot.find::<Task>(By::node(&node_id)) {
                    if self.is_ours(task) {
                        changes.extend(self.task(snapshot, &task.id, Some(task)));
                    }
                }
                let here = snapshot.find::<Volume>(By::node(&node_id));
                let mut volumes = self.volumes.ids();
                volumes.extend(here.map(|volume| volume.id.clone()));
                for volume_id in volumes {
                    changes.extend(self.volume(snapshot, &volume_id));
                }
            }
        }
        changes.extend(self.dependencies.changes(snapshot));
        changes
    }

    /// Whether the task is assigned to this node.
    fn is_ours(&self, task: &Task) -> bool {
        task.node_id == self.node_id && task.status().state() >= TaskState::Assigned
    }

    /// Records the current state of a task. Returns the change to send, if the agent needs one.
    fn task(
        &mut self,
        snapshot: &Snapshot,
        task_id: &str,
        task: Option<&Arc<Task>>,
    ) -> Option<AssignmentChange> {
        let Some(task) = task else {
            let sent = self.sent.remove(task_id)?;
            self.digest = self.digest.map(|digest| digest ^ sent.hash);
            self.dependencies.release(task_id);
            let id = Task {
                id: task_id.to_owned(),
                ..Default::default()
            };
            return Some(change(Item::Task(id.into()), AssignmentAction::Remove));
        };
        let state = task.status().state();
        let sent = self.sent.get(task_id);
        let mut hash = sent.map_or(0, |sent| sent.hash);
        let must_send = match sent.map(|sent| &sent.task) {
            Some(sent) if sent.version() == task.version() => return None,
            // Managers set the state ASSIGNED. All later states come from the agent itself.
            Some(sent) => state == TaskState::Assigned || !same_but_for_status(sent, task),
            None => {
                if state <= TaskState::Running {
                    let needed = dependencies::of_task(task);
                    self.dependencies.add(task_id, needed, snapshot);
                }
                true
            }
        };
        if state > TaskState::Running {
            self.dependencies.release(task_id);
        }
        let mut adapted = must_send.then(|| for_node(snapshot, task));
        if let Some((digest, adapted)) = self.digest.as_mut().zip(adapted.as_mut()) {
            let old = std::mem::replace(&mut hash, hash_but_for_status(adapted));
            *digest ^= old ^ hash;
        }
        let task = task.clone();
        self.sent.insert(task_id.to_owned(), Sent { task, hash });
        let adapted = adapted.filter(|_| !self.omits_tasks)?;
        Some(change(Item::Task(adapted.into()), AssignmentAction::Update))
    }

    /// Records the current state of a volume. Returns the change to send, if the agent needs one.
    fn volume(&mut self, snapshot: &Snapshot, volume_id: &str) -> Option<AssignmentChange> {
        let volume = snapshot.get(volume_id).map(AsRef::as_ref);
        let (action, volume) = self.volumes.next(&self.node_id, volume_id, volume)?;
        match action {
            AssignmentAction::Update => {
                let needed = dependencies::of_volume(&volume);
                self.dependencies.add(volume_id, needed, snapshot);
            }
            AssignmentAction::Remove => self.dependencies.release(volume_id),
        }
        Some(change(Item::Volume(volume), action))
    }
}

/// Returns a task as its node must run it: with the image for its processor. An engine beside a manager mounts the
/// manager's Docker API instead of its own.
fn for_node(snapshot: &Snapshot, task: &Task) -> Task {
    let socket = || {
        let engine = snapshot.get::<Node>(&task.node_id)?;
        // Without the socket, the task could not start. The `swarmd` mounts it when it returns.
        let swarmd = swarmd_of(snapshot, engine).filter(|it| it.status().state() != State::Down)?;
        docker_socket::beside_engine(task.spec(), engine, swarmd)
    };
    let socket = docker_socket::has_mount(task.spec()).then(socket).flatten();
    let image = container(task.spec())
        .and_then(|own| images::for_node(snapshot, &own.image, &task.node_id));
    let mut task = task.clone();
    if let Some(image) = image
        && let Some(Runtime::Container(own)) = &mut task.spec_mut().runtime
    {
        own.image = image;
    }
    if let Some(socket) = socket {
        docker_socket::redirect(task.spec_mut(), socket);
    }
    task
}

/// Returns a hash of all fields of a task except for `meta` and `status`. Leaves the task as it was.
fn hash_but_for_status(task: &mut Task) -> Digest {
    let (meta, status) = (task.meta.take(), task.status.take());
    let hash = XxHash3_128::oneshot(&task.encode_to_vec());
    (task.meta, task.status) = (meta, status);
    hash
}

/// Whether two versions of a task are equal, except for `meta` and `status`.
pub(super) fn same_but_for_status(a: &Task, b: &Task) -> bool {
    // This names all fields, so that a new field causes a compile error here.
    let Task {
        id,
        meta: _,
        spec,
        service_id,
        slot,
        node_id,
        annotations,
        service_annotations,
        status: _,
        desired_state,
        networks,
        endpoint,
        log_driver,
        spec_version,
        assigned_generic_resources,
        job_iteration,
        volumes,
    } = a;
    *desired_state == b.desired_state
        && *id == b.id
        && *service_id == b.service_id
        && *slot == b.slot
        && *node_id == b.node_id
        && *spec_version == b.spec_version
        && *job_iteration == b.job_iteration
        && *networks == b.networks
        && *endpoint == b.endpoint
        && *log_driver == b.log_driver
        && *assigned_generic_resources == b.assigned_generic_resources
        && *volumes == b.volumes
        && *annotations == b.annotations
        && *service_annotations == b.service_annotations
        && *spec == b.spec
}

#[cfg(test)]
mod tests;
