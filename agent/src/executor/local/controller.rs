//! The controller of a task that runs on this host: starts it, waits for its end, and stops it.

mod checkpoint;

use std::{
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, FutureExt as _};
use rustix::process::{Pid, Signal};
use skep_proto::v1::{self, TaskState};
use tokio::{
    io::{Interest, unix::AsyncFd},
    task::JoinHandle,
    time::timeout,
};

use super::{
    Backend, SearchResult, Settings, early_probe,
    exec::LocalEntrance,
    handle::ProcessHandle,
    health::{Health, HealthMonitor},
    logs::{self, Collector, Pipes},
};
use crate::{
    checkpoint::{CheckpointError, Description, Draft, Held, Saved},
    executor::{Adopted, Controller, Entrance, Exit, Failure, Patience, Rest, Withdrawal},
};

/// How long a killed process may take to end. It cannot end during a blocked disk access.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// The reported exit code if it is unknown. No process can exit with it.
const UNKNOWN_CODE: i32 = -1;

/// Controls a task that `B` starts and stops.
pub(crate) struct LocalController<B: Backend> {
    backend: B,
    task_id: String,
    withdrawal: Withdrawal,
    patience: Patience,
    rest: Rest,
    /// The report for a task that is unhealthy and keeps running. It stays the same, so that it is stored once.
    spared: Option<Failure>,
    /// The directory of the task, with its log.
    dir: PathBuf,
    shelf: Option<logs::Shelf>,
    /// The program or container to run, or the reason why the task cannot run here.
    spec: Result<B::Spec, String>,
    settings: Settings,
    stage: Stage,
    /// The ID of the last process, for the status.
    pid: Option<Pid>,
    /// Writes the output of the process to the log.
    collector: Option<Collector>,
    /// `None` if the task has no health check.
    health: Option<HealthMonitor>,
    has_early_probes: bool,
    /// The reason for stopping an unhealthy process.
    unhealthy: Option<String>,
    /// Whether all child processes have ended.
    swept: bool,
}

enum Stage {
    Idle,
    /// A thread starts the process. It cannot be cancelled, so `stop` must wait for it.
    Starting(JoinHandle<Result<(ProcessHandle, Option<Pipes>), String>>),
    Running(Running),
    /// The processes were killed after a checkpoint. The task continues from it later.
    Held,
    Ended(Exit),
}

struct Running {
    pid: Pid,
    /// Becomes readable when the process has ended.
    pidfd: AsyncFd<OwnedFd>,
}

impl<B: Backend> LocalController<B> {
    /// Creates the controller of a task. `spec` is what to run, or the reason why the task cannot run here.
    pub(crate) fn new(
        backend: B,
        context: crate::executor::TaskContext,
        spec: Result<B::Spec, String>,
    ) -> Self {
        let mut controller = Self {
            backend,
            task_id: context.task.id.clone(),
            withdrawal: Withdrawal::default(),
            patience: Patience::default(),
            rest: Rest::default(),
            spared: None,
            has_early_probes: early_probe::applies_to(&context.task),
            shelf: logs::Shelf::of(&context),
            dir: context.dir,
            spec,
            settings: Settings::default(),
            stage: Stage::Idle,
            pid: None,
            collector: None,
            health: None,
            unhealthy: None,
            swept: false,
        };
        controller.update_settings();
        controller
    }

    fn spec(&self) -> Result<&B::Spec, Failure> {
        self.spec
            .as_ref()
            .map_err(|reason| Failure::Fatal(reason.clone()))
    }

    fn update_settings(&mut self) {
        if let Ok(spec) = &self.spec {
            self.settings = self.backend.settings(spec);
        }
    }

    /// Starts to watch a process and to collect its output.
    fn attach(&mut self, process: ProcessHandle, pipes: Option<Pipes>) -> Result<(), Failure> {
        self.update_settings();
        self.collector = pipes.zip(self.settings.logs).and_then(|(pipes, options)| {
            // If this fails, the task runs without a log.
            Collector::start(&self.dir, options, self.shelf.clone(), pipes)
                .inspect_err(|error| {
                    tracing::error!(task_id = self.task_id, %error, "cannot log a task's output");
                })
                .ok()
        });
        let pidfd = watch(process.pidfd).map_err(|error| {
            self.backend.signal(process.pid, Signal::KILL);
            Failure::Fatal(format!("cannot watch the process: {error}"))
        })?;
        // Earlier results do not count, because the process has just started.
        self.health = self.settings.health_check.clone().map(HealthMonitor::new);
        self.pid = Some(process.pid);
        self.stage = Stage::Running(Running {
            pid: process.pid,
            pidfd,
        });
        Ok(())
    }

    /// Waits until a start in progress is done.
    async fn finish_start(&mut self) -> Result<(), Failure> {
        let Stage::Starting(thread) = &mut self.stage else {
            return Ok(());
        };
        let started = thread.await;
        self.stage = Stage::Idle;
        let started =
            started.map_err(|error| Failure::Fatal(format!("the start failed: {error}")))?;
        let (process, pipes) = started.map_err(Failure::Fatal)?;
        self.attach(process, pipes)
    }

    async fn prepare(&mut self) -> Result<(), Failure> {
        let prepared = match self.spec().cloned() {
            Ok(spec) => self.backend.prepare(spec).await,
            Err(failure) => Err(failure),
        };
        self.update_settings();
        if let Err(Failure::Fatal(_)) = prepared {
            self.end_log();
        }
        prepared
    }

    async fn start(&mut self) -> Result<(), Failure> {
        if let Stage::Idle = self.stage {
            let (backend, spec) = (self.backend.clone(), self.spec()?.clone());
            self.stage = Stage::Starting(tokio::task::spawn_blocking(move || backend.start(&spec)));
        }
        self.finish_start().await?;
        if let Stage::Running(_) = self.stage
            && !self.until_healthy().await?
        {
            let exit = self.collect().await?;
            if !exit.is_success() {
                return Err(Failure::Fatal(exit.reason));
            }
        }
        Ok(())
    }

    /// Waits until the process is healthy. Returns `false` if it has ended before that.
    async fn until_healthy(&mut self) -> Result<bool, Failure> {
        let early = self.pid.filter(|_| self.has_early_probes);
        loop {
            match self.next_check(early).await? {
                None => return Ok(false),
                Some(Health::Healthy) => return Ok(true),
                Some(Health::Unknown) => {}
                Some(Health::Unhealthy(why)) => {
                    self.spared = self.spared.take().or_else(|| self.patience.spares(&why));
                    return Err(match self.spared.clone() {
                        Some(report) => report,
                        None => self.end_unhealthy(why).await,
                    });
                }
            }
        }
    }

    /// Runs the next health check. Returns `None` if the process ends before that. A task without a health check is
    /// healthy at once. `early` is as in [`HealthMonitor::next`].
    async fn next_check(&mut self, early: Option<Pid>) -> Result<Option<Health>, Failure> {
        let (Stage::Running(running), Some(monitor), Ok(spec)) =
            (&self.stage, &mut self.health, &self.spec)
        else {
            return Ok(Some(Health::Healthy));
        };
        let (backend, spec) = (self.backend.clone(), spec.clone());
        let start = move |command| backend.probe(&spec, command);
        tokio::select! {
            biased;
            ended = running.ended() => ended.map(|()| None),
            health = monitor.next(&self.rest, early, start) => Ok(Some(health)),
        }
    }

    /// Stops an unhealthy process with its stop signal and grace period.
    async fn end_unhealthy(&mut self, why: String) -> Failure {
        self.unhealthy = Some(why.clone());
        self.withdrawal.run().await;
        match self
            .stop(self.settings.stop_signal, self.settings.grace)
            .await
        {
            Ok(()) => Failure::Fatal(why),
            Err(failure) => failure,
        }
    }

    async fn wait(&mut self) -> Result<Exit, Failure> {
        if let Some(why) = self.unhealthy.clone() {
            return Err(self.end_unhealthy(why).await);
        }
        match &self.stage {
            Stage::Running(_) if self.health.is_some() => {
                while let Some(health) = self.next_check(None).await? {
                    if let Health::Unhealthy(why) = health {
                        return Err(self.end_unhealthy(why).await);
                    }
                }
                self.collect().await
            }
            Stage::Running(running) => {
                running.ended().await?;
                self.collect().await
            }
            Stage::Ended(exit) => {
                let exit = exit.clone();
                self.settle().await;
                Ok(exit)
            }
            Stage::Held => std::future::pending().await,
            Stage::Idle | Stage::Starting(_) => {
                Err(Failure::Fatal("the process was not started".to_owned()))
            }
        }
    }

    async fn stop(&mut self, signal: Signal, grace: Duration) -> Result<(), Failure> {
        // After a failed start there is no process to stop.
        let _ = self.finish_start().await;
        let Stage::Running(running) = &self.stage else {
            self.settle().await;
            self.end_log();
            return Ok(());
        };
        let mut ended = false;
        if !grace.is_zero() {
            self.backend.signal(running.pid, signal);
            ended = timeout(grace, running.ended()).await.is_ok();
        }
        if !ended {
            self.backend.signal(running.pid, Signal::KILL);
            let killed = timeout(KILL_TIMEOUT, running.ended()).await;
            killed.map_err(|_| {
                let pid = running.pid.as_raw_nonzero();
                Failure::Temporary(format!("process {pid} was killed but does not end"))
            })??;
        }
        self.collect().await.map(drop)
    }

    /// Handles the end of the process: reads its exit status and cleans up.
    async fn collect(&mut self) -> Result<Exit, Failure> {
        let Stage::Running(running) = &self.stage else {
            return Err(Failure::Fatal("the process was not started".to_owned()));
        };
        let exit = self
            .backend
            .exit(running.pid, running.pidfd.get_ref().as_fd())?
            .ok_or_else(|| Failure::Temporary("the process has not ended".to_owned()))?;
        self.stage = Stage::Ended(exit.clone());
        self.settle().await;
        Ok(exit)
    }

    /// Ends all remaining processes of the task, including those in other process groups. Can be cancelled and called
    /// again.
    async fn sweep(&mut self) -> Result<(), Failure> {
        if !self.swept {
            let ended = self.backend.sweep().await;
            ended.map_err(|error| Failure::Temporary(error.to_string()))?;
            self.swept = true;
        }
        Ok(())
    }

    /// Cleans up after the end of the process: ends its child processes, logs the rest of its output, and removes its
    /// secrets. Can be cancelled and called again.
    async fn settle(&mut self) {
        // Errors here are only logged, because the task has ended in any case. `remove` tries again.
        if !matches!(self.stage, Stage::Idle)
            && let Err(failure) = self.sweep().await
        {
            tracing::warn!(task_id = self.task_id, %failure, "cannot end the child processes of a task");
        }
        if let Some(collector) = &mut self.collector {
            collector.finish().await;
            self.collector = None;
        }
        let needs_clear = |spec: &B::Spec| self.backend.needs_clear(spec);
        if self.spec.as_ref().is_ok_and(needs_clear)
            && let Err(failure) = self.backend.clear().await
        {
            tracing::warn!(task_id = self.task_id, %failure, "cannot remove a task's secrets or control groups");
        }
    }

    /// Marks the log as complete, so that readers that follow it can stop.
    fn end_log(&self) {
        if let Err(error) = logs::end(&self.dir) {
            tracing::warn!(task_id = self.task_id, %error, "cannot mark a task's log as complete");
        }
    }

    async fn adopt(&mut self, last: TaskState) -> Result<Adopted, Failure> {
        let backend = self.backend.clone();
        let found = blocking(move || backend.find(last)).await?;
        match found {
            SearchResult::Process(process, pipes) => {
                self.attach(process, pipes).map(|()| Adopted::Running)
            }
            SearchResult::Ended(exit) => {
                self.update_settings();
                self.stage = Stage::Ended(exit);
                self.end_log();
                // `wait` returns the exit code.
                Ok(Adopted::Running)
            }
            SearchResult::Held => {
                self.update_settings();
                self.stage = Stage::Held;
                Ok(Adopted::Running)
            }
            SearchResult::Rebooted(why) => {
                let dir = self.dir.clone();
                if let Err(failure) = blocking(move || logs::mark_cut(&dir)).await {
                    tracing::warn!(task_id = self.task_id, %failure, "cannot mark the end of a task's log");
                }
                self.bury(Adopted::Gone(why.to_owned())).await
            }
            SearchResult::Nothing(Adopted::Absent) => Ok(Adopted::Absent),
            SearchResult::Nothing(adopted) => self.bury(adopted).await,
        }
    }

    /// Removes what a process that is gone has left.
    async fn bury(&mut self, adopted: Adopted) -> Result<Adopted, Failure> {
        self.sweep().await?;
        self.settle().await;
        self.end_log();
        Ok(adopted)
    }
}

impl Running {
    async fn ended(&self) -> Result<(), Failure> {
        match self.pidfd.readable().await {
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::Temporary(format!(
                "cannot watch the process: {error}"
            ))),
        }
    }
}

#[allow(
    deprecated,
    reason = "an `OwnedFd` stays open and never changes, which is all that this needs; the new method is unsafe"
)]
pub(crate) fn watch(pidfd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(pidfd, Interest::READABLE)
}

/// Runs blocking I/O on a thread of its own.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    match tokio::task::spawn_blocking(work).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(Failure::Temporary(error.to_string())),
        Err(error) => Err(Failure::Temporary(error.to_string())),
    }
}

impl<B: Backend> Controller for LocalController<B> {
    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.prepare().boxed()
    }

    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.start().boxed()
    }

    fn check_start(
        &mut self,
        covered: Vec<std::path::PathBuf>,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        let backend = self.backend.clone();
        async move { blocking(move || Ok(backend.check_start(&covered))).await? }.boxed()
    }

    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>> {
        self.wait().boxed()
    }

    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.stop(self.settings.stop_signal, self.settings.grace)
            .boxed()
    }

    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        async {
            self.stop(Signal::KILL, Duration::ZERO).await?;
            self.sweep().await?;
            self.backend.clear().await
        }
        .boxed()
    }

    fn adopt(&mut self, last: TaskState) -> BoxFuture<'_, Result<Adopted, Failure>> {
        self.adopt(last).boxed()
    }

    fn checkpoint(
        &mut self,
        draft: Draft,
        hold: Option<Held>,
    ) -> BoxFuture<'_, Result<Description, CheckpointError>> {
        self.write_checkpoint(draft, hold).boxed()
    }

    fn restore(&mut self, saved: Saved) -> BoxFuture<'_, Result<(), CheckpointError>> {
        self.continue_from(saved).boxed()
    }

    fn set_withdrawal(&mut self, withdrawal: Withdrawal) {
        self.withdrawal = withdrawal;
    }

    fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    fn has_ended_before_health(&self) -> bool {
        self.health.is_some() && matches!(self.stage, Stage::Ended(_))
    }

    fn set_rest(&mut self, rest: Rest) {
        self.rest = rest;
    }

    fn share_network(&mut self, task_id: &str) {
        self.backend.share_network(task_id);
    }

    fn container(&self) -> Option<v1::ContainerStatus> {
        let exit_code = match (&self.stage, self.pid) {
            (Stage::Ended(exit), _) => exit.code.unwrap_or(UNKNOWN_CODE),
            (_, None) => return None,
            (_, Some(_)) => 0,
        };
        Some(v1::ContainerStatus {
            container_id: self.task_id.clone(),
            pid: self.pid.map_or(0, |pid| pid.as_raw_nonzero().get()),
            exit_code,
        })
    }

    fn entrance(&self) -> Option<Entrance> {
        let (backend, spec) = (self.backend.clone(), self.spec.clone().ok()?);
        Some(Entrance(Arc::new(LocalEntrance { backend, spec })))
    }

    fn ports(&self) -> Option<v1::PortStatus> {
        // An ended task has no published ports.
        let is_running = matches!(self.stage, Stage::Running(_));
        (is_running && !self.settings.ports.is_empty()).then(|| v1::PortStatus {
            ports: self.settings.ports.clone(),
        })
    }
}
