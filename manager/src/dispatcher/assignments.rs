//! The assignments that a session has received, and the difference for the next message.
//!
//! These are pure functions of the sent assignments and a snapshot. A list of changed tasks only
//! limits how much is compared. It never changes the result.

mod volumes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use skep_model::{docker_socket, service::container};
use skep_orchestrator::{images, machines::swarmd_of};
use skep_proto::v1::{
    AssignmentChange, AssignmentsMessage, Node, TaskState, Volume, assignment::Item,
    assignment_change::AssignmentAction, assignments_message::Type, node_status::State,
    task_spec::Runtime,
};
use skep_store::{By, Object, Snapshot, Task};

use self::volumes::Volumes;
use super::dependencies::{self, Dependencies, change};

/// The assignments that an agent has.
#[derive(Debug)]
pub(super) struct Assignments {
    node_id: String,
    /// The newest known version of each sent task. It shares the memory of the store.
    sent: BTreeMap<String, Arc<Task>>,
    volumes: Volumes,
    dependencies: Dependencies,
}

/// The numbers of the messages in a session. Agents use them to notice a lost message.
#[derive(Debug, Default)]
pub(super) struct Sequence {
    /// The number of the last message.
    last: u64,
}

impl Sequence {
    /// Returns the next message. The first one contains all assignments, and may be empty.
    pub fn message(&mut self, changes: Vec<AssignmentChange>) -> AssignmentsMessage {
        let (kind, applies_to) = match self.last {
            0 => (Type::Complete, String::new()),
            last => (Type::Incremental, last.to_string()),
        };
        self.last += 1;
        AssignmentsMessage {
            r#type: kind.into(),
            applies_to,
            results_in: self.last.to_string(),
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
            volumes: Volumes::default(),
            dependencies: Dependencies::default(),
        }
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
            self.sent.remove(task_id)?;
            self.dependencies.release(task_id);
            let id = Task {
                id: task_id.to_owned(),
                ..Default::default()
            };
            return Some(change(Item::Task(id.into()), AssignmentAction::Remove));
        };
        let state = task.status().state();
        let must_send = match self.sent.get(task_id) {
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
        self.sent.insert(task_id.to_owned(), task.clone());
        must_send.then(|| {
            change(
                Item::Task(for_node(snapshot, task).into()),
                AssignmentAction::Update,
            )
        })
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
