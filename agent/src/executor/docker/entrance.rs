//! The entrance of a task that an engine runs.

use std::{fs, time::Duration};

use bollard::{
    Docker,
    container::LogOutput,
    exec::{StartExecOptions, StartExecResults},
    models::{ExecConfig, ExecInspectResponse},
    query_parameters::ResizeExecOptions,
};
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, ready},
};
use parking_lot::Mutex;
use rustix::process::Pid;
use skep_proto::skep::{ExecRequest, TerminalSize};
use tokio::time::sleep;

use super::{Engine, engine::failure};
use crate::executor::{
    container::LABEL_TASK,
    entrance::{Inside, MainProcess, NOT_RUNNING, RunningCommand},
    local::record::ProcessIdentity,
};

/// The first pause between two questions about a command. The engine has no call that waits for one.
const PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct EngineEntrance {
    engine: Engine,
    task_id: String,
    /// The last process that was found. It spares the engine two calls for each measurement.
    known: Mutex<Option<MainProcess>>,
}

fn text(error: bollard::errors::Error) -> String {
    failure("")(error).to_string()
}

/// Returns the process with the ID that an engine has named, if it is the same one for this daemon.
fn visible(pid: i64, container: &str) -> Option<Pid> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    Pid::from_raw(pid.try_into().ok().filter(|_| groups.contains(container))?)
}

/// Waits until the state of a command gives a result.
async fn wait<T>(
    docker: &Docker,
    id: &str,
    result: fn(&ExecInspectResponse) -> Option<T>,
) -> Result<T, String> {
    let mut pause = PAUSE;
    loop {
        if let Some(found) = result(&docker.inspect_exec(id).await.map_err(text)?) {
            return Ok(found);
        }
        sleep(pause).await;
        pause = (pause + pause / 2).min(MAX_PAUSE);
    }
}

impl EngineEntrance {
    pub(super) fn new(engine: Engine, task_id: String) -> Self {
        let known = Mutex::default();
        Self {
            engine,
            task_id,
            known,
        }
    }

    fn known(&self) -> Option<MainProcess> {
        self.known
            .lock()
            .clone()
            .filter(|it| it.identity.open().is_some())
    }

    async fn container(&self) -> Result<String, String> {
        if let Some(id) = self.known().and_then(|it| it.container) {
            return Ok(id);
        }
        let found = self.engine.labelled(LABEL_TASK, &self.task_id).await;
        let id = found
            .map_err(|it| it.to_string())?
            .into_iter()
            .find_map(|it| it.id);
        id.ok_or_else(|| NOT_RUNNING.to_owned())
    }

    async fn find(&self) -> Result<MainProcess, String> {
        if let Some(process) = self.known() {
            return Ok(process);
        }
        let id = self.container().await?;
        let state = self
            .engine
            .inspect(&id)
            .await
            .map_err(|it| it.to_string())?;
        let pid = state.filter(|it| it.running).ok_or(NOT_RUNNING)?.pid;
        let identity = visible(pid.into(), &id).and_then(ProcessIdentity::of).ok_or(
            "swarmd cannot see the processes of its engine; run it on the engine's host, outside of a container",
        )?;
        let container = Some(id);
        Ok(self
            .known
            .lock()
            .insert(MainProcess {
                identity,
                container,
            })
            .clone())
    }

    async fn start(&self, request: ExecRequest) -> Result<RunningCommand, String> {
        let (docker, container) = (self.engine.docker().clone(), self.container().await?);
        let config = ExecConfig {
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            tty: Some(request.terminal.is_some()),
            console_size: request
                .terminal
                .map(|it| vec![it.rows as usize, it.columns as usize]),
            cmd: Some(request.command),
            env: Some(request.env),
            user: Some(request.user),
            working_dir: Some(request.dir),
            ..Default::default()
        };
        let id = docker
            .create_exec(&container, config)
            .await
            .map_err(text)?
            .id;
        // Without `tty` here, the output of a terminal has frames too. bollard would guess whether it has them.
        let options = StartExecOptions {
            output_capacity: Some(skep_access::CHUNK),
            ..Default::default()
        };
        let started = docker.start_exec(&id, Some(options)).await.map_err(text)?;
        let StartExecResults::Attached { output, input } = started else {
            return Err(
                "the Docker engine did not attach to the input and output of the command"
                    .to_owned(),
            );
        };
        let pid = wait(&docker, &id, |it| {
            it.pid.filter(|pid| *pid > 0).or(it.exit_code.map(|_| 0))
        })
        .await?;
        let (resized, resizer) = (id.clone(), docker.clone());
        let resize = move |size: TerminalSize| {
            let (id, docker) = (resized.clone(), resizer.clone());
            let [h, w] = [size.rows, size.columns].map(|it| it.try_into().unwrap_or(i32::MAX));
            // An error means that the command has ended.
            async move { _ = docker.resize_exec(&id, ResizeExecOptions { h, w }).await }.boxed()
        };
        // Engines before version 23 ignore the first size.
        if let Some(size) = request.terminal {
            resize(size).await;
        }
        let output = output.scan((), move |(), part| {
            let part = part
                .ok()
                .map(|it| (matches!(it, LogOutput::StdErr { .. }), it));
            ready(part.map(|(is_error, it)| (it.into_bytes(), is_error)))
        });
        let exit = async move {
            let code = wait(&docker, &id, |it| {
                it.exit_code.filter(|_| it.running != Some(true))
            })
            .await?;
            Ok(code.try_into().unwrap_or(i32::MAX))
        };
        Ok(RunningCommand {
            pid: visible(pid, &container),
            input,
            output: output.boxed(),
            resize: Box::new(resize),
            exit: exit.boxed(),
        })
    }
}

impl Inside for EngineEntrance {
    fn process(&self) -> BoxFuture<'_, Result<MainProcess, String>> {
        self.find().boxed()
    }

    fn container_id(&self) -> BoxFuture<'_, Result<Option<String>, String>> {
        self.container().map(|id| id.map(Some)).boxed()
    }

    fn exec(&self, request: ExecRequest) -> BoxFuture<'_, Result<RunningCommand, String>> {
        self.start(request).boxed()
    }
}
