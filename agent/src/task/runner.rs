//! Runs one task: performs its steps, stores its status and reports it.
//!
//! A status is stored before it is reported. So an agent that restarts never reports an older state than before.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use skep_model::compose;
use skep_proto::{
    Timestamp,
    v1::{self, TaskState, task_status::RuntimeStatus},
};
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{
    Outcome, Step,
    desired::{DesiredTask, Teardown, unless_stopped},
    hooks::TaskHooks,
    network_owner, next,
    orders::{self, TaskOrder},
};
use crate::{
    access::processes,
    checkpoint::{Checkpoints, Received},
    dependencies::Dependencies,
    disk_health::trouble::DiskTrouble,
    executor::{
        Adopted, Controller, Entrance, Executor, Failure, Rest, TaskContext, Withdrawal,
        container::confine, oci::volumes_dir,
    },
    host_paths, kept_logs,
    local_tasks::LocalTask,
    reporter::Reporter,
    reserves::setting::Reserves,
    task::errors::EXECUTOR_ERRORS,
    task_sockets,
    task_store::TaskStore,
    volumes::{storage::Storage, uploads, usage::Use},
};

/// The pause before a step is retried after a temporary failure.
const RETRY: Duration = Duration::from_secs(1);

/// The time for which a task that must stop waits for the disk to store that order.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts of an agent that all its runners use.
pub(crate) struct RunnerContext {
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) state_dir: PathBuf,
    pub(crate) store: TaskStore,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) dependencies: Dependencies,
    pub(crate) node: Arc<skep_model::template::Node>,
    pub(crate) volumes: Option<Storage>,
    pub(crate) disk_trouble: DiskTrouble,
    pub(crate) reserves: Reserves,
}

/// The origin of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A manager has just assigned it.
    Manager,
    /// An earlier run of the agent has stored it.
    Disk,
}

/// The part of a task's status that comes from the executor.
#[derive(Default)]
struct RuntimeFacts {
    container: Option<v1::ContainerStatus>,
    ports: Option<v1::PortStatus>,
}

impl RuntimeFacts {
    fn of(controller: &dyn Controller) -> Self {
        Self {
            container: controller.container(),
            ports: controller.ports(),
        }
    }
}

/// Runs one task.
pub(crate) struct Runner {
    shared: Arc<RunnerContext>,
    desired: watch::Receiver<DesiredTask>,
    id: String,
    /// The version of the task that is on disk.
    stored: Option<Arc<v1::Task>>,
    status: v1::TaskStatus,
    state: watch::Sender<TaskState>,
    /// The secrets and configs, with their templates expanded for this task.
    dependencies: Dependencies,
    withdrawal: Withdrawal,
    hooks: Option<Box<TaskHooks>>,
    volumes: Option<Use>,
    /// The task whose network this one shares.
    owner: Option<LocalTask>,
    /// Whether the machine or its engine may have stopped the task.
    was_interrupted: bool,
    /// The mounts of this daemon's sockets.
    sockets: Vec<v1::Mount>,
    host_paths: Vec<PathBuf>,
    /// Set when the task has a controller with an entrance.
    pub(crate) entrance: Arc<OnceLock<Entrance>>,
}

impl Runner {
    /// Creates the runner of a task. Also returns a channel with the state of the task.
    pub(crate) fn new(
        shared: Arc<RunnerContext>,
        desired: watch::Receiver<DesiredTask>,
        origin: Origin,
    ) -> (Self, watch::Receiver<TaskState>) {
        let task = Arc::clone(&desired.borrow().task);
        let status = task.status().clone();
        let (state, watched) = watch::channel(status.state());
        let stored = (origin == Origin::Disk).then(|| Arc::clone(&task));
        let dependencies = shared.dependencies.clone();
        (
            Self {
                withdrawal: Withdrawal::new(shared.executor.networks(), &shared.reporter, &task),
                volumes: shared.volumes.as_ref().and_then(|volumes| {
                    Use::new(
                        volumes,
                        &desired,
                        &watched,
                        &shared.node,
                        shared.store.dir(&task.id),
                    )
                }),
                hooks: TaskHooks::of(&task, shared.store.dir(&task.id)),
                owner: None,
                was_interrupted: origin == Origin::Disk && is_before_boot(&status),
                shared,
                desired,
                id: task.id.clone(),
                stored,
                sockets: Vec::new(),
                host_paths: Vec::new(),
                entrance: Arc::default(),
                status,
                state,
                dependencies,
            },
            watched,
        )
    }

    /// Runs the task until it is removed from this node.
    pub(crate) async fn run(mut self, mut orders: mpsc::Receiver<TaskOrder>) {
        let is_resumed = self.status.state() > TaskState::Assigned;
        if is_resumed {
            self.shared.reporter.put(&self.id, self.status.clone());
        } else {
            self.accept();
        }
        if let Err(error) = self.store_task().await {
            let why = format!("cannot store the task on this node: {error}");
            let outcome = Outcome::failed(self.status.state(), why);
            self.enter(outcome, RuntimeFacts::default()).await;
        }
        if !is_resumed {
            self.take_checkpoint().await;
        }
        if let (Some(volumes), TaskState::Running) = (&self.volumes, self.status.state()) {
            volumes.remember_earlier().await;
        }
        let mut controller = self.controller().await;
        if let Some(controller) = &mut controller {
            if let Some(entrance) = controller.entrance() {
                if is_resumed {
                    let dir = self.shared.store.dir(&self.id);
                    let _ =
                        tokio::task::spawn_blocking(move || processes::end_leftovers(&dir)).await;
                }
                if is_resumed && !self.sockets.is_empty() {
                    let mounts = std::mem::take(&mut self.sockets);
                    tokio::spawn(task_sockets::renew(
                        entrance.clone(),
                        self.id.clone(),
                        mounts,
                    ));
                }
                let _ = self.entrance.set(match &self.volumes {
                    Some(volumes) => volumes.between_pauses(entrance),
                    None => entrance,
                });
            }
            if is_resumed {
                self.adopt(controller.as_mut()).await;
            } else if self.status.state() > TaskState::Assigned {
                self.publish();
            }
        }
        let mut reported = String::new();
        loop {
            let desired = self.desired.borrow_and_update().clone();
            if desired.teardown == Teardown::Remove {
                return self.remove(controller).await;
            }
            let stored = match desired.stops() {
                true => timeout(STORE_TIMEOUT, self.store_task()).await,
                false => Ok(self.store_task().await),
            };
            if let Err(error) = stored.map_err(io::Error::from).flatten() {
                tracing::error!(task_id = self.id, %error, "cannot store the update of a task");
            }
            let step = next(self.status.state(), desired.state());
            let (Some(controller), true) = (&mut controller, step != Step::Hold) else {
                tokio::select! {
                    changed = self.desired.changed() => if changed.is_err() {
                        return;
                    },
                    Some(order) = orders.recv() => self.obey(order, None).await,
                }
                continue;
            };
            let result = tokio::select! {
                biased;
                result = self.perform(step, controller.as_mut()) => result,
                Some(order) = orders.recv(), if step == Step::Wait => {
                    self.obey(order, Some(controller.as_mut())).await;
                    continue;
                }
            };
            let Some(result) = result else { continue };
            match result {
                Ok(outcome) => {
                    let mut outcome = outcome.pass(desired.state());
                    let reason = match desired.teardown {
                        Teardown::Isolated => Some("stopped because the node reached no manager"),
                        Teardown::Stop => Some("stopped with the agent of the node"),
                        Teardown::No | Teardown::Remove => None,
                    };
                    if let Some(reason) = reason.filter(|_| outcome.state == TaskState::Shutdown) {
                        outcome.message = reason.to_owned();
                    }
                    let facts = RuntimeFacts::of(controller.as_ref());
                    self.enter(outcome, facts).await;
                    reported.clear();
                }
                Err(why) => {
                    // A Docker engine can be unavailable for hours. So each error is logged only once.
                    if why != reported {
                        tracing::warn!(
                            task_id = self.id,
                            ?step,
                            why,
                            "a step of a task failed; retrying"
                        );
                        self.explain(step, &why);
                        reported = why;
                    }
                    tokio::select! {
                        () = sleep(RETRY) => {}
                        _ = self.desired.changed() => {}
                    }
                }
            }
        }
    }

    /// Gives a new task the checkpoint that another node has sent for it.
    async fn take_checkpoint(&mut self) {
        let received = Received::new(&self.shared.state_dir);
        if !received.has(&self.id) {
            return;
        }
        let (id, dir) = (self.id.clone(), self.shared.store.dir(&self.id));
        let taken = tokio::task::spawn_blocking(move || received.take(&id, &dir)).await;
        if let Err(error) = taken.map_err(io::Error::from).flatten()
            && self.status.state() < TaskState::Complete
        {
            // Without its checkpoint, the task would lose its memory without notice.
            let why = format!("cannot continue from the received checkpoint: {error}");
            let outcome = Outcome::failed(TaskState::Starting, why);
            self.enter(outcome, RuntimeFacts::default()).await;
        }
    }

    /// Executes an order. `controller` is `None` if the task does not run.
    async fn obey(
        &mut self,
        order: TaskOrder,
        controller: Option<&mut (dyn Controller + 'static)>,
    ) {
        let TaskOrder {
            action,
            cancel,
            answer,
        } = order;
        let checkpoints = self.checkpoints();
        let desired = self.desired.clone();
        let mut controller = controller;
        let target = controller.as_deref_mut();
        let effect = orders::execute(action, &cancel, &checkpoints, desired, target).await;
        if let Some(controller) = controller {
            match effect.failed {
                Some(why) => {
                    // No process is left, but other parts of the container are.
                    if let Err(failure) = controller.shutdown().await {
                        tracing::warn!(task_id = self.id, %failure, "cannot clean up after a failed restore");
                    }
                    let outcome = Outcome::failed(TaskState::Running, why);
                    self.enter(outcome, RuntimeFacts::of(controller)).await;
                }
                None => self.refresh(RuntimeFacts::of(controller)).await,
            }
        }
        // An error means that nobody waits for the result any more.
        let _ = answer.send(effect.result);
    }

    /// Reports runtime details that changed without a change of state. For example, a restored container can have
    /// different ports.
    async fn refresh(&mut self, facts: RuntimeFacts) {
        let container = facts.container.map(RuntimeStatus::Container);
        // A held task has no ports until it continues. That is not worth a report.
        let ports = facts.ports.or_else(|| self.status.port_status.clone());
        if container != self.status.runtime_status || ports != self.status.port_status {
            self.status.runtime_status = container;
            self.status.port_status = ports;
            self.save_status().await;
        }
    }

    /// Performs a step. Returns `None` if it was cancelled because the task must stop.
    async fn perform(
        &mut self,
        step: Step,
        controller: &mut dyn Controller,
    ) -> Option<Result<Outcome, String>> {
        let state = self.status.state();
        let mut desired = self.desired.clone();
        let (done, result) = match step {
            Step::Hold => return None,
            Step::Enter(state) => return Some(Ok(Outcome::entered(state))),
            Step::Prepare => (
                TaskState::Ready,
                unless_stopped(&mut desired, self.prepare(controller)).await?,
            ),
            Step::Start => match unless_stopped(&mut desired, self.start(controller)).await? {
                // As a running task it would get requests, and an update would stop the one that it replaces.
                Ok(()) if controller.has_ended_before_health() => {
                    return Box::pin(self.perform(Step::Wait, controller)).await;
                }
                result => (TaskState::Running, result),
            },
            Step::Wait => match unless_stopped(&mut desired, self.wait(controller)).await? {
                Ok(Some(outcome)) => return Some(Ok(outcome)),
                // The namespace has lost its interfaces. The next task of the slot gets that of the next owner.
                Ok(None) => (TaskState::Shutdown, controller.shutdown().await),
                Err(failure) => (TaskState::Failed, Err(failure)),
            },
            // This step is never cancelled, because its grace period would start again.
            Step::Shutdown => (TaskState::Shutdown, self.shut_down(controller).await),
        };
        if result.is_err() {
            EXECUTOR_ERRORS.inc();
        }
        Some(Outcome::of(state, done, result))
    }

    async fn shut_down(&mut self, controller: &mut dyn Controller) -> Result<(), Failure> {
        if let Some(volumes) = &self.volumes {
            volumes.kill_if_expired().await;
        }
        self.withdrawal.run().await;
        if let (Some(hooks), Some(entrance)) = (&mut self.hooks, self.entrance.get()) {
            Box::pin(hooks.before_stop(entrance, &self.id)).await;
        }
        controller.shutdown().await
    }

    async fn prepare(&mut self, controller: &mut dyn Controller) -> Result<(), Failure> {
        self.dependencies.check()?;
        host_paths::check(&self.host_paths).await?;
        let Some(volumes) = &self.volumes else {
            return controller.prepare().await;
        };
        volumes.provide().await?;
        if let Some(service) = self.owner_service() {
            let owner = self
                .owner
                .insert(network_owner::find(volumes.tasks(), &service).await?);
            controller.share_network(&owner.task.id);
        }
        controller.prepare().await?;
        volumes.remember().await;
        Ok(())
    }

    async fn start(&mut self, controller: &mut dyn Controller) -> Result<(), Failure> {
        host_paths::check(&self.host_paths).await?;
        if self.owner_service().is_some() && self.owner.as_ref().is_none_or(LocalTask::has_ended) {
            return Err(Failure::Fatal(
                "this task shares the network of another task, which has ended".to_owned(),
            ));
        }
        if let Some(volumes) = &self.volumes {
            Box::pin(volumes.lease(self.entrance.get())).await?;
            volumes.begin().await?;
            controller.set_patience(volumes.patience().await);
        }
        // A task that continues from a checkpoint has had its start.
        let is_new = self.hooks.is_some() && !self.checkpoints().exist();
        match (&mut self.hooks, self.entrance.get()) {
            (Some(hooks), Some(entrance)) if is_new => {
                Box::pin(hooks.start(controller, entrance)).await?
            }
            _ => controller.start().await?,
        }
        if let Some(volumes) = &self.volumes {
            // A Docker engine creates a missing host directory only now.
            volumes.remember().await;
        }
        Ok(())
    }

    /// Waits for the end of the task. Returns `None` if the task whose network it shares has ended first.
    async fn wait(&mut self, controller: &mut dyn Controller) -> Result<Option<Outcome>, Failure> {
        let owner = self.owner_service().map(|_| self.owner.clone());
        let owner_ended = async {
            match owner {
                Some(Some(owner)) => owner.ended().await,
                Some(None) => {}
                None => std::future::pending().await,
            }
        };
        let mut exit = tokio::select! {
            biased;
            exit = controller.wait() => exit.inspect_err(|_| self.was_interrupted = true)?,
            () = owner_ended => return Ok(None),
        };
        if let Some(eviction) = self.shared.reserves.take_eviction(&self.id) {
            exit.reason += &eviction.to_string();
            controller.discard_files().await;
        }
        let task = &self.desired.borrow().task;
        // A program that is told to stop often exits with 0. It must return all the same.
        let was_stopped =
            self.was_interrupted && compose::follows(task.spec()) && task.job_iteration.is_none();
        Ok(Some(match was_stopped && exit.is_success() {
            true => Outcome::entered(TaskState::Shutdown),
            false => Outcome::exited(&exit),
        }))
    }

    /// A restart cannot help a task whose node has a faulty disk, so its failed health checks do not count either.
    fn rest(&self) -> Rest {
        let frozen = self.volumes.as_ref().map(Use::rest).unwrap_or_default();
        let disks = self.shared.disk_trouble.clone();
        Rest::new(move |time| frozen.since(time) || disks.has_occurred_since(time))
    }

    fn owner_service(&self) -> Option<String> {
        compose::network_owner(self.desired.borrow().task.spec())
    }

    fn context(&self, task: Arc<v1::Task>) -> TaskContext {
        TaskContext {
            task,
            dir: self.shared.store.dir(&self.id),
            record: self.shared.store.record(&self.id),
            state_dir: self.shared.state_dir.clone(),
            dependencies: self.dependencies.clone(),
        }
    }

    /// Creates the controller of the task. Returns `None` if that failed; then the task has failed too.
    async fn controller(&mut self) -> Option<Box<dyn Controller>> {
        let task = Arc::clone(&self.desired.borrow().task);
        let task = skep_model::template::expand_task(&task, &self.shared.node)
            .map_err(|it| it.to_string());
        let task = match task.and_then(|it| task_sockets::apply(it, &self.shared.state_dir)) {
            Ok(task) => task,
            Err(error) => {
                // After a restart of the agent, the stored status already has the error.
                if self.status.state() < TaskState::Complete {
                    let outcome = Outcome::failed(self.status.state(), error);
                    self.enter(outcome, RuntimeFacts::default()).await;
                }
                return None;
            }
        };
        self.host_paths = host_paths::of(&task);
        let task = uploads::bind_copies(task, &self.shared.store.dir(&self.id));
        let task = confine(self.shared.reserves.apply(task));
        if self.volumes.is_some() {
            self.host_paths.push(volumes_dir(&self.shared.state_dir));
        }
        self.sockets = task_sockets::mounts(&task, &self.shared.state_dir);
        self.dependencies = self
            .shared
            .dependencies
            .of_task(Arc::clone(&task), Arc::clone(&self.shared.node));
        let context = self.context(task);
        loop {
            match self.shared.executor.controller(context.clone()) {
                Ok(mut controller) => {
                    controller.set_withdrawal(self.withdrawal.clone());
                    controller.set_rest(self.rest());
                    return Some(controller);
                }
                Err(Failure::Fatal(err)) => {
                    let mut outcome = Outcome::failed(self.status.state(), err);
                    outcome.message = "resolving controller failed".to_owned();
                    self.enter(outcome, RuntimeFacts::default()).await;
                    return None;
                }
                Err(Failure::Temporary(why)) => {
                    tracing::warn!(
                        task_id = self.id,
                        why,
                        "cannot resolve a task's controller; retrying"
                    );
                    sleep(RETRY).await;
                }
            }
        }
    }

    /// Finds the process or container that an earlier run of the agent has started for this task.
    async fn adopt(&mut self, controller: &mut dyn Controller) {
        let state = self.status.state();
        if state <= TaskState::Accepted || state >= TaskState::Complete {
            return;
        }
        if let (Some(volumes), Some(service)) = (&self.volumes, self.owner_service()) {
            // The runner of the owner may have been created after this one.
            self.owner = network_owner::find(volumes.tasks(), &service).await.ok();
            self.owner
                .iter()
                .for_each(|owner| controller.share_network(&owner.task.id));
        }
        let adopted = loop {
            match controller.adopt(state).await {
                Ok(adopted) => break adopted,
                Err(Failure::Fatal(why)) => break Adopted::Gone(why),
                Err(Failure::Temporary(why)) => {
                    tracing::warn!(task_id = self.id, why, "cannot take over a task; retrying");
                    sleep(RETRY).await;
                }
            }
        };
        match adopted {
            Adopted::Absent => {}
            // The step `Start` is performed again, because it may also wait for a health check.
            Adopted::Running if state == TaskState::Starting => {}
            Adopted::Running if state < TaskState::Running => {
                let outcome = Outcome::entered(TaskState::Running);
                self.enter(outcome, RuntimeFacts::of(controller)).await;
            }
            Adopted::Running => {}
            Adopted::Gone(why) => {
                let outcome = Outcome::failed(TaskState::Running, why);
                self.enter(outcome, RuntimeFacts::of(controller)).await;
            }
        }
    }

    /// Stores and reports the new state of the task.
    async fn enter(&mut self, outcome: Outcome, facts: RuntimeFacts) {
        let state = outcome.state;
        if state <= self.status.state() {
            // This would be a bug. A manager ignores such a status.
            tracing::error!(
                task_id = self.id,
                ?state,
                "the state of a task must not decrease"
            );
            return;
        }
        tracing::debug!(
            task_id = self.id,
            ?state,
            err = outcome.err,
            "task changed state"
        );
        self.status = status(outcome, facts);
        self.save_status().await;
        if state >= TaskState::Complete {
            self.remove_checkpoints().await;
            if let Some(volumes) = &self.volumes {
                volumes.end().await;
            }
        }
    }

    /// Removes the checkpoints of a task that has ended. It cannot continue from them any more, and they contain its
    /// memory.
    async fn remove_checkpoints(&self) {
        let checkpoints = self.checkpoints();
        if checkpoints.exist() {
            let removed = tokio::task::spawn_blocking(move || checkpoints.clear()).await;
            if let Err(error) = removed.map_err(io::Error::from).flatten() {
                tracing::warn!(task_id = self.id, %error, "cannot remove the checkpoints of a task");
            }
        }
    }

    fn checkpoints(&self) -> Checkpoints {
        Checkpoints::new(&self.shared.state_dir, &self.shared.store.dir(&self.id))
    }

    /// Reports why a step is retried. The state of the task stays the same, so this is not stored.
    fn explain(&mut self, step: Step, why: &str) {
        // The error is not reported for a running task. Only a change of state clears it, and none follows when the
        // executor recovers.
        if step != Step::Wait {
            self.status.message = "retrying".to_owned();
            self.status.err = why.to_owned();
            self.publish();
        }
    }

    /// Stores and reports the status.
    async fn save_status(&self) {
        let stored = self.shared.store.put_status(&self.id, &self.status);
        if let Err(error) = stored.await {
            // The manager still gets the status. Otherwise a full disk would hide the state of all tasks.
            tracing::error!(task_id = self.id, %error, "cannot store the status of a task");
        }
        self.publish();
    }

    fn publish(&self) {
        self.shared.reporter.put(&self.id, self.status.clone());
        self.state.send_replace(self.status.state());
    }

    /// Accepts a new task. Its state is stored together with the task, and reported once the task has a controller.
    fn accept(&mut self) {
        let desired = self.desired.borrow().state();
        if let Step::Enter(state) = next(self.status.state(), desired) {
            let outcome = Outcome::entered(state).pass(desired);
            self.status = status(outcome, RuntimeFacts::default());
            self.stored = None;
        }
    }

    /// Stores the newest version of the task, unless it is on disk already.
    async fn store_task(&mut self) -> io::Result<()> {
        let task = Arc::clone(&self.desired.borrow().task);
        let stored = self.stored.as_ref();
        if stored.is_some_and(|stored| Arc::ptr_eq(stored, &task)) {
            return Ok(());
        }
        self.shared.store.put_task(&task, &self.status).await?;
        self.stored = Some(task);
        Ok(())
    }

    /// Stops the task and removes everything that belongs to it on this node. Retries until that succeeds.
    async fn remove(&mut self, mut controller: Option<Box<dyn Controller>>) {
        while let Err(why) = self.try_remove(controller.as_deref_mut()).await {
            tracing::warn!(task_id = self.id, why, "cannot remove a task; retrying");
            sleep(RETRY).await;
        }
        self.shared.reporter.forget(&self.id);
    }

    async fn try_remove(
        &mut self,
        controller: Option<&mut (dyn Controller + 'static)>,
    ) -> Result<(), String> {
        let context = self.context(Arc::clone(&self.desired.borrow().task));
        if let Some(controller) = controller {
            if self.status.state() < TaskState::Complete {
                self.shut_down(controller)
                    .await
                    .map_err(|failure| failure.to_string())?;
            }
            if let Some(volumes) = &self.volumes {
                self.state
                    .send_modify(|state| *state = TaskState::Shutdown.max(*state));
                volumes.end_lease().await;
                volumes.bequeath().await?;
            }
            Box::pin(kept_logs::fetch(&*self.shared.executor, &context)).await;
            controller
                .remove()
                .await
                .map_err(|failure| failure.to_string())?;
        }
        kept_logs::keep(&context, self.status.state() == TaskState::Failed).await;
        let removed = self.shared.store.remove(&self.id).await;
        removed.map_err(|error| error.to_string())
    }
}

/// Whether a status is older than the last start of the machine.
fn is_before_boot(status: &v1::TaskStatus) -> bool {
    let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let now = Timestamp::from(std::time::SystemTime::now());
    status
        .timestamp
        .is_some_and(|time| time.seconds < now.seconds - uptime.tv_sec)
}

fn status(outcome: Outcome, facts: RuntimeFacts) -> v1::TaskStatus {
    v1::TaskStatus {
        timestamp: Some(Timestamp::from(std::time::SystemTime::now())),
        state: outcome.state as i32,
        message: outcome.message,
        err: outcome.err,
        runtime_status: facts.container.map(RuntimeStatus::Container),
        port_status: facts.ports,
        ..Default::default()
    }
}
