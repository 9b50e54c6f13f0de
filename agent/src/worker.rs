//! Applies assignments: starts a runner for each assigned task, and removes tasks that are no longer assigned.
//!
//! The worker does not depend on sessions. A complete list of assignments replaces all earlier ones, whichever manager
//! has sent it. Tasks that are in both lists are not interrupted.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, OnceLock},
};

use skep_proto::v1::{self, TaskState};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::{Id, JoinError, JoinSet},
};
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tracing::Instrument as _;

use crate::{
    assignments::{Change, Changes},
    checkpoint::CheckpointError,
    executor::{Entrance, TaskContext},
    isolation::Isolation,
    task::{
        Outcome,
        desired::{DesiredTask, Teardown},
        orders::{Action, Done, TaskOrder},
        runner::{Origin, Runner, RunnerContext},
        updated,
    },
    task_store::{MAX_TASKS, StoredTask, is_safe},
};

/// The length of the command queue. It is short, so that further assignments wait in the manager's stream, which has
/// flow control.
const QUEUE: usize = 4;
/// The number of orders that can wait for a task.
const ORDERS: usize = 8;

/// A request to the worker.
enum Command {
    Apply(Changes),
    /// Stops all tasks. The answer contains their states.
    Stop(oneshot::Sender<Vec<watch::Receiver<TaskState>>>),
    /// Passes an order on to the runner of the task with this ID.
    Order(String, TaskOrder),
    /// Returns the tasks that match a filter.
    Find(TaskFilter, oneshot::Sender<Vec<MatchingTask>>),
}

/// A task on this node.
pub(crate) struct MatchingTask {
    pub(crate) context: TaskContext,
    /// The state of the task. The channel closes when the task is removed from the node.
    pub(crate) state: watch::Receiver<TaskState>,
    pub(crate) entrance: Option<Entrance>,
}

type TaskFilter = Box<dyn Fn(&v1::Task) -> bool + Send>;

/// Sends requests to the worker. After the worker has ended, calls do nothing.
#[derive(Clone, Debug)]
pub(crate) struct Handle {
    commands: mpsc::Sender<Command>,
    count: watch::Receiver<usize>,
    /// The number of complete lists of assignments so far.
    lists: watch::Receiver<u64>,
    lacks_runner: watch::Receiver<bool>,
}

impl Handle {
    /// Applies the changes of an assignments message.
    pub(crate) async fn apply(&self, changes: Changes) {
        let _ = self.commands.send(Command::Apply(changes)).await;
    }

    /// Stops all tasks and waits until they have ended. No further tasks are started.
    pub(crate) async fn stop_all(&self) {
        let (answer, states) = oneshot::channel();
        let _ = self.commands.send(Command::Stop(answer)).await;
        for mut state in states.await.unwrap_or_default() {
            // An error means that the task was removed.
            let _ = state.wait_for(|state| *state >= TaskState::Complete).await;
        }
    }

    /// Whether the runner of a task has panicked since the last list of all tasks. Only such a list gives it a new one.
    pub(crate) fn lacks_runner(&self) -> bool {
        *self.lacks_runner.borrow()
    }

    /// Returns the number of tasks on this node, in any state.
    pub(crate) fn count(&self) -> usize {
        *self.count.borrow()
    }

    /// Returns the tasks on this node that match a filter, in any state.
    pub(crate) async fn find(
        &self,
        filter: impl Fn(&v1::Task) -> bool + Send + 'static,
    ) -> Vec<MatchingTask> {
        let (answer, found) = oneshot::channel();
        let command = Command::Find(Box::new(filter), answer);
        let _ = self.commands.send(command).await;
        found.await.unwrap_or_default()
    }

    /// Executes an order for a task, and waits for its result.
    pub(crate) async fn order(
        &self,
        task_id: &str,
        action: Action,
        cancel: CancellationToken,
    ) -> Result<Done, CheckpointError> {
        let (answer, done) = oneshot::channel();
        let order = TaskOrder {
            action,
            cancel,
            answer,
        };
        let command = Command::Order(task_id.to_owned(), order);
        let _ = self.commands.send(command).await;
        done.await
            .unwrap_or_else(|_| Err(CheckpointError::cancelled()))
    }

    /// Returns a channel that changes with every complete list of assignments.
    pub(crate) fn watch_lists(&self) -> watch::Receiver<u64> {
        let mut lists = self.lists.clone();
        lists.mark_unchanged();
        lists
    }

    /// Returns a channel that changes whenever a task is added or removed.
    pub(crate) fn watch_tasks(&self) -> watch::Receiver<usize> {
        self.count.clone()
    }
}

pub(crate) struct Worker {
    shared: Arc<RunnerContext>,
    commands: mpsc::Receiver<Command>,
    slots: BTreeMap<String, Slot>,
    runners: JoinSet<()>,
    /// The task ID of each runner. It is needed for a runner that panics.
    ids: HashMap<Id, String>,
    /// Tasks that were refused because the node is full. They have a status but no runner.
    refused: BTreeSet<String>,
    /// Tasks whose stored state is damaged. They may still run, so they stay until a manager has listed the wanted ones.
    lost: BTreeSet<String>,
    count: watch::Sender<usize>,
    lists: watch::Sender<u64>,
    lacks_runner: watch::Sender<bool>,
    stopping: bool,
    isolation: Isolation,
}

/// A task with a runner.
struct Slot {
    desired: watch::Sender<DesiredTask>,
    state: watch::Receiver<TaskState>,
    orders: mpsc::Sender<TaskOrder>,
    entrance: Arc<OnceLock<Entrance>>,
    /// The task, if it was assigned again while its runner removes it.
    again: Option<v1::Task>,
}

impl Worker {
    /// Creates a worker that resumes the stored tasks.
    pub(crate) fn new(
        shared: RunnerContext,
        stored: Vec<StoredTask>,
        isolation: Isolation,
    ) -> (Self, Handle) {
        let (sender, commands) = mpsc::channel(QUEUE);
        let (count, counted) = watch::channel(0);
        let (lists, listed) = watch::channel(0);
        let lacks_runner = watch::Sender::new(false);
        let handle = Handle {
            commands: sender,
            count: counted,
            lists: listed,
            lacks_runner: lacks_runner.subscribe(),
        };
        let mut worker = Self {
            shared: Arc::new(shared),
            commands,
            slots: BTreeMap::new(),
            runners: JoinSet::new(),
            ids: HashMap::new(),
            refused: BTreeSet::new(),
            lost: BTreeSet::new(),
            count,
            lists,
            lacks_runner,
            stopping: false,
            isolation,
        };
        for StoredTask { id, task } in stored {
            match task {
                Some(task) => worker.run_task(task, Origin::Disk, Teardown::No),
                None => _ = worker.lost.insert(id),
            }
        }
        (worker, handle)
    }

    /// Runs until `stop` is cancelled. The processes of tasks continue to run after that.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Some(ended) = self.runners.join_next_with_id() => self.ended(ended),
                expired = self.isolation.expired() => self.stop_isolated(&expired),
                command = self.commands.recv() => match command {
                    Some(Command::Apply(changes)) => self.apply(changes),
                    Some(Command::Stop(answer)) => {
                        let _ = answer.send(self.stop_all());
                    }
                    Some(Command::Order(task_id, order)) => self.order(&task_id, order),
                    Some(Command::Find(filter, answer)) => {
                        let _ = answer.send(self.find(&filter));
                    }
                    None => break,
                },
            }
        }
        self.runners.shutdown().await;
    }

    fn apply(&mut self, changes: Changes) {
        let dependencies = &self.shared.dependencies;
        let (mut secrets, mut configs) = (changes.secrets, changes.configs);
        if changes.complete {
            // All are replaced in one step. Otherwise a task that is being prepared could miss one of them.
            dependencies.replace(
                secrets.drain(..).filter_map(Change::into_put),
                configs.drain(..).filter_map(Change::into_put),
            );
        }
        for change in secrets {
            match change {
                Change::Put(secret) => dependencies.put_secret(secret),
                Change::Remove(secret) => dependencies.remove_secret(&secret.id),
            }
        }
        for change in configs {
            match change {
                Change::Put(config) => dependencies.put_config(config),
                Change::Remove(config) => dependencies.remove_config(&config.id),
            }
        }
        if changes.complete && !changes.keeps_tasks {
            self.retain(&changes.tasks);
            self.lacks_runner.send_replace(false);
        }
        for change in changes.tasks {
            match change {
                Change::Put(task) => self.put(task),
                Change::Remove(task) => self.remove(&task.id),
            }
        }
        if changes.complete {
            self.remove_lost();
            self.lists.send_modify(|lists| *lists += 1);
        }
    }

    /// Removes the tasks that are still lost. That ends their processes.
    fn remove_lost(&mut self) {
        for id in std::mem::take(&mut self.lost) {
            let mut task = v1::Task {
                id,
                ..Default::default()
            };
            task.status_mut().state = TaskState::Starting as i32;
            self.run_task(task, Origin::Disk, Teardown::Remove);
        }
    }

    fn order(&self, task_id: &str, order: TaskOrder) {
        let refused = match self.slots.get(task_id) {
            Some(slot) => match slot.orders.try_send(order) {
                Ok(()) => return,
                Err(refused) => {
                    let why = "too many commands wait for the task; try again later";
                    let error = CheckpointError::new(Code::ResourceExhausted, why);
                    (refused.into_inner(), error)
                }
            },
            None => {
                let why = format!("task {task_id} is not on this node");
                (order, CheckpointError::new(Code::NotFound, why))
            }
        };
        // An error means that nobody waits for the result any more.
        let _ = refused.0.answer.send(Err(refused.1));
    }

    /// Removes all tasks that are not in a complete list of assignments.
    fn retain(&mut self, changes: &[Change<v1::Task>]) {
        let listed: BTreeSet<&str> = changes
            .iter()
            .filter_map(|change| match change {
                Change::Put(task) => Some(task.id.as_str()),
                Change::Remove(_) => None,
            })
            .collect();
        let ids = self.slots.keys().chain(&self.refused);
        let gone: Vec<_> = ids
            .filter(|id| !listed.contains(id.as_str()))
            .cloned()
            .collect();
        for id in gone {
            self.remove(&id);
        }
    }

    fn put(&mut self, mut task: v1::Task) {
        if !is_safe(&task.id) {
            tracing::error!(
                task_id = task.id,
                "a manager assigned a task with a malformed ID"
            );
            return;
        }
        if let Some(slot) = self.slots.get_mut(&task.id) {
            if slot.desired.borrow().teardown == Teardown::Remove {
                slot.again = Some(task);
                return;
            }
            slot.desired
                .send_modify(|desired| desired.task = Arc::new(updated(&desired.task, task)));
        } else if self.stopping {
            // The manager will send the task again to the next agent of this node.
        } else if self.slots.len() >= MAX_TASKS {
            let why = format!("this node already has {MAX_TASKS} tasks");
            let Outcome {
                state,
                message,
                err,
            } = Outcome::failed(task.status().state(), why);
            let status = v1::TaskStatus {
                state: state as i32,
                message,
                err,
                ..Default::default()
            };
            self.shared.reporter.put(&task.id, status);
            self.refused.insert(task.id);
        } else {
            self.refused.remove(&task.id);
            if self.lost.remove(&task.id) && task.desired_state() >= TaskState::Running {
                // It may have started without the manager's knowledge. From this state, its runner looks for it first.
                let state = task.status().state().max(TaskState::Starting);
                task.status_mut().set_state(state);
            }
            self.run_task(task, Origin::Manager, Teardown::No);
        }
    }

    fn remove(&mut self, id: &str) {
        if self.refused.remove(id) {
            self.shared.reporter.forget(id);
        }
        if let Some(slot) = self.slots.get_mut(id) {
            slot.again = None;
            slot.desired
                .send_modify(|desired| desired.teardown = Teardown::Remove);
        }
    }

    fn find(&self, filter: &TaskFilter) -> Vec<MatchingTask> {
        let tasks = self.slots.iter().filter_map(|(id, slot)| {
            let task = Arc::clone(&slot.desired.borrow().task);
            filter(&task).then(|| MatchingTask {
                context: TaskContext {
                    task,
                    dir: self.shared.store.dir(id),
                    state_dir: self.shared.state_dir.clone(),
                    record: self.shared.store.record(id),
                    dependencies: self.shared.dependencies.clone(),
                },
                state: slot.state.clone(),
                entrance: slot.entrance.get().cloned(),
            })
        });
        tasks.collect()
    }

    fn stop_all(&mut self) -> Vec<watch::Receiver<TaskState>> {
        self.stopping = true;
        self.remove_lost();
        for slot in self.slots.values() {
            slot.desired
                .send_modify(|desired| desired.teardown = desired.teardown.max(Teardown::Stop));
        }
        self.slots.values().map(|slot| slot.state.clone()).collect()
    }

    /// Stops tasks because the node has not reached a manager for too long.
    fn stop_isolated(&mut self, ids: &[String]) {
        for id in ids {
            let slot = self.slots.get(id);
            let Some(slot) = slot.filter(|slot| *slot.state.borrow() < TaskState::Complete) else {
                continue;
            };
            tracing::warn!(
                task_id = id,
                "no manager has answered for too long; stopping the task, as its service requests"
            );
            slot.desired.send_modify(|desired| {
                desired.teardown = desired.teardown.max(Teardown::Isolated);
            });
        }
    }

    fn run_task(&mut self, task: v1::Task, origin: Origin, teardown: Teardown) {
        let id = task.id.clone();
        self.isolation.add(&task);
        let (desired, receiver) = watch::channel(DesiredTask {
            task: Arc::new(task),
            teardown,
        });
        let (runner, state) = Runner::new(Arc::clone(&self.shared), receiver, origin);
        let entrance = Arc::clone(&runner.entrance);
        let (orders, ordered) = mpsc::channel(ORDERS);
        let handle = self.runners.spawn(runner.run(ordered).in_current_span());
        self.ids.insert(handle.id(), id.clone());
        self.slots.insert(
            id,
            Slot {
                desired,
                state,
                orders,
                entrance,
                again: None,
            },
        );
        self.count.send_replace(self.slots.len());
    }

    /// Handles the end of a runner. Its task has been removed, unless the runner has panicked.
    fn ended(&mut self, ended: Result<(Id, ()), JoinError>) {
        let runner = match &ended {
            Ok((runner, ())) => *runner,
            Err(error) => error.id(),
        };
        let Some(id) = self.ids.remove(&runner) else {
            return;
        };
        if let Err(error) = ended {
            tracing::error!(task_id = id, %error, "the runner of a task ended unexpectedly");
            self.lacks_runner.send_replace(true);
        }
        self.isolation.remove(&id);
        let again = self.slots.remove(&id).and_then(|slot| slot.again);
        self.count.send_replace(self.slots.len());
        if let Some(task) = again {
            self.put(task);
        }
    }
}
