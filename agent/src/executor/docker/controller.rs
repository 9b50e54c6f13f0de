//! Controls the container of a task: prepares, starts, monitors and stops it, and finds it again
//! after a restart of the daemon.

use std::{path::PathBuf, sync::Arc, time::Duration};

use bollard::models::{Mount, MountType};
use futures_util::future::{BoxFuture, FutureExt as _};
use skep_model::{compose, link_local, reason::Ended};
use skep_proto::v1::{self, TaskState};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::{
    checkpoint::EngineCheckpoints,
    engine::{ContainerState, Engine},
    entrance::EngineEntrance,
    hosts,
    plugin::Plugin,
    request::{ContainerRequest, local_name},
    reserves::Reserves,
    watch::{Event, gone, watch},
};
use crate::{
    checkpoint::{CheckpointError, Checkpoints, Description, Draft, Held, Saved},
    dependencies::Dependencies,
    executor::{
        Adopted, Controller, Entrance, Exit, Failure, Patience, Rest, TaskContext, Withdrawal,
        container::{
            LABEL_TASK,
            files::{self, FileError, FileMount},
        },
    },
    image_cache::ImageCache,
    reserves::setting,
};

/// How long a task waits for its secrets and configs after a restart of the daemon. Tasks resume before the agent has a
/// session with a manager.
const SESSION: Duration = Duration::from_secs(30);
/// The grace period in seconds for a task whose spec is not known any more.
const UNKNOWN_GRACE: i32 = 10;

pub(super) struct DockerController {
    engine: Engine,
    plugin: Result<Arc<Plugin>, String>,
    images: ImageCache,
    task_id: String,
    task: Arc<v1::Task>,
    withdrawal: Withdrawal,
    patience: Patience,
    rest: Rest,
    /// The ID of the task whose network this one shares.
    owner: Option<String>,
    dir: PathBuf,
    dependencies: Dependencies,
    checkpoints: Checkpoints,
    /// The container to create, or the reason why the task cannot run here.
    request: Result<ContainerRequest, String>,
    /// The ID of the container, if it is known.
    container: Option<String>,
    /// A call to the engine that changes something. It runs to its end even if its caller stops
    /// waiting. The next step must wait for it first, so that both do not run at the same time.
    call: Option<AbortOnDropHandle<Result<Done, Failure>>>,
    status: Option<v1::ContainerStatus>,
    ports: Option<v1::PortStatus>,
    ended: Option<Exit>,
    has_ended_before_health: bool,
    /// The time at which the task was found again after a restart.
    adopted: Option<Instant>,
}

enum Done {
    Created(String),
    Started,
}

impl DockerController {
    pub(super) fn new(
        engine: Engine,
        plugin: Result<Arc<Plugin>, String>,
        images: ImageCache,
        reserves: Reserves,
        context: TaskContext,
    ) -> Self {
        let mut request = ContainerRequest::new(&context.task);
        if let Ok(request) = &mut request
            && setting::is_applied(&context.task)
        {
            reserves.apply(request.body.host_config.get_or_insert_default());
        }
        Self {
            images,
            engine,
            task_id: context.task.id.clone(),
            request,
            checkpoints: Checkpoints::new(&context.state_dir, &context.dir),
            dir: context.dir,
            dependencies: context.dependencies,
            task: context.task,
            withdrawal: Withdrawal::default(),
            patience: Patience::default(),
            rest: Rest::default(),
            owner: None,
            plugin,
            container: None,
            call: None,
            status: None,
            ports: None,
            ended: None,
            has_ended_before_health: false,
            adopted: None,
        }
    }

    fn grace(&self) -> i32 {
        self.request
            .as_ref()
            .map_or(UNKNOWN_GRACE, |request| request.grace)
    }

    /// Waits for the call in progress.
    async fn settle(&mut self) -> Result<(), Failure> {
        let Some(call) = &mut self.call else {
            return Ok(());
        };
        let done = call.await;
        self.call = None;
        match done {
            Ok(Ok(Done::Created(id))) => self.container = Some(id),
            Ok(Ok(Done::Started)) => {}
            Ok(Err(failure)) => return Err(failure),
            Err(panic) => return Err(Failure::Fatal(format!("a call failed: {panic}"))),
        }
        Ok(())
    }

    /// Returns the ID of the container. Asks the engine if it is not known.
    async fn find(&mut self) -> Result<Option<String>, Failure> {
        if self.container.is_none() {
            let found = self.engine.labelled(LABEL_TASK, &self.task_id).await?;
            self.container = found.into_iter().find_map(|it| it.id);
        }
        Ok(self.container.clone())
    }

    async fn prepare(&mut self) -> Result<(), Failure> {
        let interrupted = self.call.is_some();
        self.settle().await?;
        if interrupted && self.container.is_some() {
            return Ok(());
        }
        let mut request = self.request.clone().map_err(Failure::Fatal)?;
        super::completion::bind_subpaths(&self.engine, &self.task, &mut request).await?;
        if let Some(owner) = &self.owner {
            super::completion::share_network(&self.engine, owner, &mut request).await?;
        }
        request.check(&self.engine.api()).map_err(Failure::Fatal)?;
        for network in request.networks() {
            if !self.engine.has_network(&network).await? {
                return Err(Failure::Fatal(format!(
                    "the engine of this node has no network {network:?}: create it with `docker \
                     network create`"
                )));
            }
        }
        if link_local::is_blocked(&self.task) && request.is_isolated {
            return Err(Failure::Fatal(
                "a Docker engine can block link-local addresses only for a task with a network; add one to the service".to_owned(),
            ));
        }
        let wants_ipv6 = match &self.plugin {
            Ok(plugin) if request.is_isolated || !request.overlays.is_empty() => {
                plugin.has_only_ipv6().await
            }
            _ => false,
        };
        if request.is_isolated || wants_ipv6 {
            self.engine.ensure_gateway_network(wants_ipv6).await?;
        }
        for network in request.overlays.clone() {
            let plugin = self
                .plugin
                .as_ref()
                .map_err(|why| Failure::Fatal(network.refusal(why)))?;
            request.join(plugin.prepare(&self.engine, &network, &self.task).await?);
        }
        if let (Ok(plugin), Some(network)) = (&self.plugin, &request.ingress) {
            // The program must not start while it could not be reached.
            plugin.prepare(&self.engine, network, &self.task).await?;
        }
        request.body.image = Some(local_name(&self.images.provide(&self.task).await?));
        super::completion::keep_volumes(&self.engine, &self.task, &mut request).await?;
        super::completion::create_bind_sources(&self.engine, &mut request).await?;
        if let Some(id) = self.find().await? {
            // An earlier daemon created this container just before it stopped. It may be
            // incomplete.
            self.engine.remove(&id).await?;
            self.container = None;
        }
        let mounts = self.files(&request)?;
        let engine = self.engine.clone();
        self.call = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            create(&engine, request, mounts).await.map(Done::Created)
        })));
        self.settle().await
    }

    /// Writes the files for secrets and configs.
    fn files(&self, request: &ContainerRequest) -> Result<Vec<Mount>, Failure> {
        let written = files::write(&self.task_id, &self.dir, &request.files, &self.dependencies);
        let mounts = written.map_err(|error| match error {
            FileError::Missing(why) if self.adopted.is_some_and(|it| it.elapsed() < SESSION) => {
                Failure::Temporary(why)
            }
            FileError::Missing(why) | FileError::Other(why) => Failure::Fatal(why),
        })?;
        let mount = |file: FileMount| Mount {
            target: Some(file.target),
            source: Some(file.source.display().to_string()),
            typ: Some(MountType::BIND),
            read_only: Some(true),
            ..Mount::default()
        };
        Ok(mounts.into_iter().map(mount).collect())
    }

    async fn attach_ingress(&mut self, plugin: &Plugin, id: &str) -> Result<(), Failure> {
        let request = self.request.as_ref().ok();
        let network = request.and_then(|request| request.ingress.as_ref());
        let Some(network) = network.filter(|network| !plugin.has_joined(&self.task_id, network))
        else {
            return Ok(());
        };
        let attachment = plugin.prepare(&self.engine, network, &self.task).await?;
        let (engine, id) = (self.engine.clone(), id.to_owned());
        self.call = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            // The container may have ended meanwhile. The next attempt then reports its exit code.
            let attached = engine.attach(&id, attachment).await;
            attached.map_err(|failure| Failure::Temporary(failure.to_string()))?;
            Ok(Done::Started)
        })));
        self.settle().await
    }

    async fn start(&mut self) -> Result<(), Failure> {
        self.settle().await?;
        if self.find().await?.is_none() {
            self.prepare().await?;
        }
        let id = self.container.clone().ok_or_else(gone)?;
        let state = self.engine.inspect(&id).await?.ok_or_else(gone)?;
        // After an interrupted start the container may have run already. A container that has ended
        // must not start again.
        if state.never_started {
            let (engine, id) = (self.engine.clone(), id.clone());
            self.call = Some(AbortOnDropHandle::new(tokio::spawn(async move {
                engine.start(&id).await.map(|()| Done::Started)
            })));
            self.settle().await?;
        }
        let state = self.engine.inspect(&id).await?.ok_or_else(gone)?;
        self.note(&id, &state);
        if let Ok(plugin) = self.plugin.clone()
            && state.running
        {
            self.attach_ingress(&plugin, &id).await?;
            let hosts = compose::follows(self.task.spec()).then_some(&state.hosts_file);
            let host_address = hosts.and_then(|path| hosts::own_address(path, &state.hostname));
            plugin.complete(&self.task_id, host_address).await?;
        }
        if state.health.is_none() {
            return Ok(());
        }
        match watch(&self.engine, &id, true, &self.rest).await? {
            Event::Healthy => Ok(()),
            // The next step, `wait`, evaluates the exit code.
            Event::Ended(state) => {
                self.note(&id, &state);
                self.has_ended_before_health = !self.is_held();
                Ok(())
            }
            Event::Unhealthy => {
                if let Some(report) = self.patience.spares("unhealthy container") {
                    return Err(report);
                }
                let exit = self.end_unhealthy(&id).await?;
                Err(Failure::Fatal(exit.reason))
            }
        }
    }

    async fn wait(&mut self) -> Result<Exit, Failure> {
        if let Some(exit) = &self.ended {
            return Ok(exit.clone());
        }
        let id = self.started()?;
        match watch(&self.engine, &id, false, &self.rest).await? {
            Event::Ended(_) if self.is_held() => std::future::pending().await,
            Event::Ended(state) => {
                self.checkpoints(&id).clear().await;
                self.note(&id, &state);
                let exit = exit(&state, &self.task);
                self.ended = Some(exit.clone());
                Ok(exit)
            }
            Event::Unhealthy => self.end_unhealthy(&id).await,
            Event::Healthy => Err(Failure::Temporary("the container still runs".to_owned())),
        }
    }

    /// Returns the ID of the container of a task that was started.
    fn started(&self) -> Result<String, Failure> {
        let not_started = || Failure::Fatal("the container was not started".to_owned());
        self.container.clone().ok_or_else(not_started)
    }

    fn checkpoints<'a>(&'a self, container: &'a str) -> EngineCheckpoints<'a> {
        EngineCheckpoints {
            engine: &self.engine,
            container,
            files: &self.checkpoints,
        }
    }

    /// Whether the container was stopped to continue from a checkpoint later.
    fn is_held(&self) -> bool {
        matches!(self.checkpoints.held(), Ok(Some(_)))
    }

    async fn restore(&mut self, saved: Saved) -> Result<(), CheckpointError> {
        let id = self.started()?;
        self.checkpoints(&id)
            .restore(&saved.description.name)
            .await?;
        let state = self.engine.inspect(&id).await?.ok_or_else(gone)?;
        self.note(&id, &state);
        Ok(())
    }

    /// Stops a container that has become unhealthy.
    async fn end_unhealthy(&mut self, id: &str) -> Result<Exit, Failure> {
        self.withdrawal.run().await;
        self.checkpoints(id).clear().await;
        self.engine.stop(id, self.grace()).await?;
        let state = self.engine.inspect(id).await?.ok_or_else(gone)?;
        self.note(id, &state);
        let code = state.exit_code;
        let exit = Exit {
            // The exit code after a stop can be 0, although the task has not completed.
            code: Some(code).filter(|code| *code != 0),
            reason: format!("task: non-zero exit ({code}): unhealthy container"),
        };
        self.ended = Some(exit.clone());
        Ok(exit)
    }

    async fn shutdown(&mut self) -> Result<(), Failure> {
        // The result does not matter. If the call has created a container, it is found below.
        let _ = self.settle().await;
        let Some(id) = self.find().await? else {
            return Ok(());
        };
        let before = self.engine.inspect(&id).await?;
        if before.is_some_and(|state| state.running) {
            self.engine.stop(&id, self.grace()).await?;
        }
        let Some(state) = self.engine.inspect(&id).await? else {
            return Ok(());
        };
        if state.running {
            let why = "the container was stopped but is still running";
            return Err(Failure::Temporary(why.to_owned()));
        }
        self.checkpoints(&id).clear().await;
        if self.status.is_some() {
            self.note(&id, &state);
            self.ended.get_or_insert_with(|| exit(&state, &self.task));
        }
        Ok(())
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        let _ = self.settle().await;
        for container in self.engine.labelled(LABEL_TASK, &self.task_id).await? {
            if let Some(id) = container.id {
                self.engine.remove(&id).await?;
            }
        }
        if let Ok(plugin) = &self.plugin {
            plugin.note_ports(&self.task_id, &[]);
        }
        files::remove(&self.task_id);
        Ok(())
    }

    async fn adopt(&mut self, last: TaskState) -> Result<Adopted, Failure> {
        self.adopted = Some(Instant::now());
        let found = match self.find().await? {
            Some(id) => self.engine.inspect(&id).await?.map(|state| (id, state)),
            None => None,
        };
        let Some((id, state)) = found else {
            return Ok(if last >= TaskState::Starting {
                Adopted::Gone("the engine no longer has the container".to_owned())
            } else {
                Adopted::Absent
            });
        };
        if state.never_started {
            return Ok(Adopted::Absent);
        }
        self.note(&id, &state);
        if state.running && self.is_held() {
            // The last daemon was killed while it restored the container.
            let released = self.checkpoints(&id).release().await;
            released.map_err(|error| Failure::Temporary(error.why))?;
        }
        // A container is still starting until it is healthy, and in the ingress network.
        let has_ingress = self
            .request
            .as_ref()
            .is_ok_and(|request| request.ingress.is_some());
        let starting =
            last < TaskState::Running && state.running && (state.health.is_some() || has_ingress);
        Ok(if starting {
            Adopted::Absent
        } else {
            // This includes a container that has ended. `wait` then reads its result from the
            // engine.
            Adopted::Running
        })
    }

    /// Updates the status and the ports of the task.
    fn note(&mut self, id: &str, state: &ContainerState) {
        // The engine reports no process ID for a container that has ended, so the last known one is
        // kept.
        let before = self.status.as_ref().map_or(0, |status| status.pid);
        self.status = Some(v1::ContainerStatus {
            container_id: id.to_owned(),
            pid: if state.running { state.pid } else { before },
            exit_code: state.exit_code,
        });
        self.ports = Some(v1::PortStatus {
            ports: state.ports.clone(),
        });
        if let Ok(plugin) = &self.plugin {
            plugin.note_ports(&self.task_id, &state.ports);
        }
    }
}

async fn create(
    engine: &Engine,
    request: ContainerRequest,
    files: Vec<Mount>,
) -> Result<String, Failure> {
    let mut body = request.body;
    if !files.is_empty() {
        let host = body.host_config.get_or_insert_default();
        host.mounts.get_or_insert_default().extend(files);
    }
    let id = engine.create(&request.name, body).await?;
    for network in request.further {
        engine.attach(&id, network).await?;
    }
    Ok(id)
}

fn exit(state: &ContainerState, task: &v1::Task) -> Exit {
    let code = state.exit_code;
    let mut reason = format!("task: non-zero exit ({code})");
    if state.oom_killed {
        // The engine does not tell which limit was reached.
        reason += match setting::has_reachable_limit(task) {
            true => Ended::OUT_OF_MEMORY_IN_ENGINE,
            false => Ended::NodeOutOfMemory.text(),
        };
    }
    if !state.error.is_empty() {
        reason = format!("{reason}: {}", state.error);
    }
    Exit {
        code: Some(code),
        reason,
    }
}

impl Controller for DockerController {
    fn entrance(&self) -> Option<Entrance> {
        let entrance = EngineEntrance::new(self.engine.clone(), self.task_id.clone());
        Some(Entrance(Arc::new(entrance)))
    }

    fn discard_files(&mut self) -> BoxFuture<'_, ()> {
        async {
            if let Err(failure) = Self::remove(self).await {
                tracing::warn!(task_id = self.task_id, %failure, "cannot remove a container that has filled the disk");
            }
        }
        .boxed()
    }

    fn prepare(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.prepare().boxed()
    }

    fn start(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.start().boxed()
    }

    fn wait(&mut self) -> BoxFuture<'_, Result<Exit, Failure>> {
        self.wait().boxed()
    }

    fn shutdown(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.shutdown().boxed()
    }

    fn check_start(&mut self, covered: Vec<PathBuf>) -> BoxFuture<'_, Result<(), Failure>> {
        async move {
            let id = self.find().await?.ok_or_else(gone)?;
            super::start_check::check(&self.engine, &id, &covered).await
        }
        .boxed()
    }

    fn remove(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        self.remove().boxed()
    }

    fn adopt(&mut self, last: TaskState) -> BoxFuture<'_, Result<Adopted, Failure>> {
        self.adopt(last).boxed()
    }

    fn set_withdrawal(&mut self, withdrawal: Withdrawal) {
        self.withdrawal = withdrawal;
    }

    fn set_patience(&mut self, patience: Patience) {
        self.patience = patience;
    }

    fn has_ended_before_health(&self) -> bool {
        self.has_ended_before_health
    }

    fn set_rest(&mut self, rest: Rest) {
        self.rest = rest;
    }

    fn share_network(&mut self, task_id: &str) {
        self.owner = Some(task_id.to_owned());
    }

    fn container(&self) -> Option<v1::ContainerStatus> {
        self.status.clone()
    }

    fn checkpoint(
        &mut self,
        draft: Draft,
        hold: Option<Held>,
    ) -> BoxFuture<'_, Result<Description, CheckpointError>> {
        async move { self.checkpoints(&self.started()?).create(draft, hold).await }.boxed()
    }

    fn restore(&mut self, saved: Saved) -> BoxFuture<'_, Result<(), CheckpointError>> {
        self.restore(saved).boxed()
    }

    fn remove_checkpoint(&mut self, name: String) -> BoxFuture<'_, Result<(), Failure>> {
        async move { self.checkpoints(&self.started()?).remove(&name).await }.boxed()
    }

    fn ports(&self) -> Option<v1::PortStatus> {
        self.ports.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_exit_has_a_reason() {
        let state = ContainerState {
            exit_code: 137,
            oom_killed: true,
            ..Default::default()
        };
        let mut task = v1::Task::default();
        for (limit, reason) in [
            (0, Ended::NodeOutOfMemory),
            (i64::MAX, Ended::NodeOutOfMemory),
            (1 << 20, Ended::OutOfMemory),
        ] {
            let resources = task.spec_mut().resources.get_or_insert_default();
            resources.limits.get_or_insert_default().memory_bytes = limit;
            assert_eq!(Ended::of(&exit(&state, &task).reason), Some(reason));
        }
        assert!(exit(&state, &task).reason.contains("(137): out of memory"));
        assert!(exit(&ContainerState::default(), &task).is_success());
        let state = ContainerState {
            exit_code: 127,
            error: "no such file".into(),
            ..Default::default()
        };
        assert_eq!(
            exit(&state, &task).reason,
            "task: non-zero exit (127): no such file"
        );
    }
}
