//! Prepares, starts and stops a task as a container.

mod exec;
mod network;
pub(super) mod prepare;

use std::{
    fs, io,
    os::fd::{AsFd as _, BorrowedFd},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU32},
    thread,
    time::{Duration, Instant},
};

use futures_util::future::{BoxFuture, FutureExt as _};
use parking_lot::Mutex;
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid},
};
use rustix_libc_wrappers::process::SignalExt as _;
use skep_network::{Networks, bridge::Connection};
use skep_proto::{
    skep::ExecRequest,
    v1::{self, TaskState},
};

use self::prepare::Prepared;
use super::{
    etc,
    host::Host,
    monitor::{self, ContainerExit, Creation, Request},
    runtime::{Container, Images},
    scratch,
    setup::ContainerSetup,
    volumes::{Resident, attached},
};
use crate::{
    checkpoint::{CheckpointError, Checkpoints, Description, Draft, Held, Saved},
    dependencies::Dependencies,
    disk,
    executor::{
        Adopted, Exit, Failure, TaskContext, TaskRecord,
        entrance::MainProcess,
        local::{
            Backend, SearchResult, Settings, blocking,
            exec::Started,
            grace,
            handle::{ProcessHandle, kill_group},
            launcher,
            logs::Pipes,
            probe::Probe,
            procfs,
            record::{ProcessIdentity, Record},
        },
        memory_dir,
    },
};

/// How long a monitor may take to create a container after it has received its request.
const CREATE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long CRIU may take. It depends on the memory of the container.
pub(super) const CRIU_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long a killed monitor may take to disappear.
const END_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(10);
/// The largest file of a bundle in bytes.
const MAX_FILE: u64 = 16 << 20;

/// A task, and the host facilities that run it as a container.
#[derive(Clone)]
pub(super) struct OciBackend {
    pub(super) host: Arc<Host>,
    networks: Result<Networks, String>,
    pub(super) container: Container,
    pub(super) checkpoints: Checkpoints,
    /// The directory of the task.
    dir: PathBuf,
    /// The directory for named volumes.
    volumes: PathBuf,
    resident: Arc<Resident>,
    images: crate::image_cache::ImageCache,
    record: TaskRecord,
    dependencies: Dependencies,
    /// The settings that come from the image. `None` until the container was prepared or found.
    prepared: Arc<Mutex<Option<Prepared>>>,
    /// Locked while files of the container are created or removed.
    busy: Arc<tokio::sync::Mutex<()>>,
    /// The number of failed attempts to pull the image.
    failed_pulls: Arc<AtomicU32>,
    /// The bundle of the container whose network this one shares.
    owner: Option<PathBuf>,
}

impl OciBackend {
    /// Returns the backend of a task. `has_init` tells whether its container has an init process.
    pub(super) fn new(
        host: Arc<Host>,
        networks: Result<Networks, String>,
        context: &TaskContext,
        has_init: bool,
    ) -> Self {
        Self {
            container: host.container(&context.state_dir, &context.task.id, has_init),
            resident: host.residents.enter(context),
            images: crate::image_cache::ImageCache::new(
                host.images.clone(),
                &host.fetcher,
                &context.state_dir,
            ),
            host,
            networks,
            checkpoints: Checkpoints::new(&context.state_dir, &context.dir),
            dir: context.dir.clone(),
            volumes: super::volumes_dir(&context.state_dir),
            record: context.record.clone(),
            dependencies: context.dependencies.clone(),
            prepared: Arc::default(),
            busy: Arc::default(),
            failed_pulls: Arc::default(),
            owner: None,
        }
    }

    /// Returns the path of the file that shows how the container has ended. It outlives a restart of the machine.
    fn end(&self) -> PathBuf {
        self.dir.join("end.json")
    }

    /// Returns the published ports. Those of a container on the bridge are known when it runs.
    fn ports(&self, setup: &ContainerSetup) -> Vec<v1::PortConfig> {
        let connection = Connection::load(&self.container.bundle);
        let forwarded = connection.map(|it| it.ports).unwrap_or_default();
        let mut ports = setup.ports.clone();
        for (number, port) in ports.iter_mut().enumerate() {
            match forwarded.get(number) {
                Some(forwarded) => port.published_port = forwarded.published(),
                // A container on the network of the host, which an earlier daemon has started.
                None if port.published_port == 0 => port.published_port = port.target_port,
                None => {}
            }
        }
        ports
    }

    /// Starts a monitor, which creates the container. If CRIU images are given, it restores the container from them.
    /// Blocks.
    pub(super) fn run(
        &self,
        setup: &ContainerSetup,
        prepared: &Prepared,
        images: Option<Images>,
    ) -> Result<(ProcessHandle, Option<Pipes>), String> {
        for old in [self.end(), monitor::process_file(&self.container)] {
            // The container of a held task has left these files.
            match fs::remove_file(&old) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(format!("cannot remove {}: {error}", old.display()));
                }
                _ => {}
            }
        }
        // A restored container can have a different address, and its node can have different name servers.
        let etc = self.container.bundle.join("etc");
        etc::write(setup, Path::new("/etc"), &etc, self.gateway(setup)?)
            .map_err(|error| format!("cannot write the files for /etc: {error}"))?;
        let (network, _namespace) = self.connect(setup, prepared.network)?;
        let owner = (prepared.owner != (0, 0)).then_some(prepared.owner);
        let pipes = setup.logs.map(|_| Pipes::unnamed(&self.dir, owner));
        let pipes = pipes.transpose();
        let (pipes, ends) = pipes
            .map_err(|error| format!("cannot create pipes: {error}"))?
            .unzip();
        let not_recorded = |error| format!("cannot record the start: {error}");
        let writer = self.record.writer().map_err(not_recorded)?;
        let (monitor, socket) = self.host.lasting_monitor(&self.container, ends)?;
        let pid = monitor.pid;
        // The monitor does nothing before it receives its request. So the next daemon finds everything that runs.
        let record = Record::of(ProcessIdentity::of(pid)).map_err(not_recorded);
        let started = record
            .and_then(|record| record.save(&writer).map_err(not_recorded))
            .and_then(|()| {
                let limit = match images {
                    Some(_) => CRIU_TIMEOUT,
                    None => launcher::TIMEOUT,
                };
                let request = Request::Run(Creation {
                    container: self.container.clone(),
                    end: self.end(),
                    network,
                    images,
                    terminal: setup.spec().tty.then_some(prepared.owner.0),
                    has_input: setup.spec().open_stdin,
                });
                self.host.send_within(socket, &request, limit)
            });
        if started.is_err() {
            end(&monitor);
            // The monitor has removed the container, unless it was killed.
            if let Err(why) = self.delete() {
                tracing::warn!(
                    task_id = self.container.id,
                    why,
                    "cannot remove a container"
                );
            }
        }
        started?;
        let process = monitor::process(&self.container).and_then(ProcessIdentity::pid);
        let process = ProcessHandle {
            // If the container exited immediately, its process file may already be gone.
            pid: process.unwrap_or(pid),
            pidfd: monitor.pidfd,
        };
        Ok((process, pipes))
    }

    /// Returns the record of the start. If it was lost with the database, a running container gives a new one. Blocks.
    fn find_record(&self) -> io::Result<Option<Record>> {
        if let Ok(Some(record)) = Record::load(&self.record) {
            return Ok(Some(record));
        }
        let Some(monitor) = monitor::of(&self.container) else {
            return Ok(None);
        };
        let record = Record::of(Some(monitor))?;
        record.save(&self.record.writer()?)?;
        Ok(Some(record))
    }

    /// Kills and removes the container if the runtime still has it. Blocks.
    fn delete(&self) -> Result<(), String> {
        self.host.delete(&self.container)
    }

    /// Waits until a monitor that has received its request has created the container. Blocks.
    #[expect(
        clippy::disallowed_methods,
        reason = "callers run on a thread that may block"
    )]
    pub(super) fn wait_until_created(
        &self,
        monitor: ProcessIdentity,
        limit: Duration,
    ) -> Option<Pid> {
        for _ in 0..limit.as_millis() / PAUSE.as_millis() {
            let process = monitor::process(&self.container).and_then(ProcessIdentity::pid);
            if process.is_some() || monitor.open().is_none() {
                return process;
            }
            thread::sleep(PAUSE);
        }
        None
    }
}

impl Backend for OciBackend {
    type Spec = ContainerSetup;

    fn share_network(&mut self, task_id: &str) {
        self.owner = Some(self.container.bundle.with_file_name(task_id));
    }

    fn settings(&self, setup: &ContainerSetup) -> Settings {
        let prepared = self.prepared.lock();
        let signal = prepared.as_ref().map(|it| it.stop_signal);
        Settings {
            stop_signal: signal.and_then(Signal::from_raw).unwrap_or(Signal::TERM),
            grace: grace(setup.spec()),
            logs: setup.logs,
            health_check: prepared.as_ref().and_then(|it| it.health_check.clone()),
            ports: self.ports(setup),
        }
    }

    fn prepare(&self, setup: ContainerSetup) -> BoxFuture<'static, Result<(), Failure>> {
        self.clone().prepare(setup).boxed()
    }

    fn check_start(&self, covered: &[PathBuf]) -> Result<(), Failure> {
        self.lacking_program(covered).map_or(Ok(()), |program| {
            Err(crate::executor::container::missing_program(&program))
        })
    }

    fn start(&self, setup: &ContainerSetup) -> Result<(ProcessHandle, Option<Pipes>), String> {
        let prepared = self.ensure_prepared(setup)?;
        let starting = self.host.residents.start(&self.resident, &self.host.images);
        let _starting = starting.map_err(|error| error.to_string())?;
        let held = self.checkpoints.held().map_err(|error| error.to_string())?;
        match held {
            // Another node has sent this checkpoint.
            Some(held) => {
                let name = &held.checkpoint;
                let saved = self.checkpoints.open(name).map_err(|error| {
                    format!("cannot continue from checkpoint {name:?}: {error}")
                })?;
                let started = self.run_checkpoint(setup, &prepared, &saved)?;
                if let Err(error) = self.checkpoints.remove(name) {
                    tracing::warn!(task_id = self.container.id, %error, "cannot remove a used checkpoint");
                }
                Ok(started)
            }
            None => self.run(setup, &prepared, None),
        }
    }

    fn checkpoint(
        &self,
        draft: Draft,
        hold: Option<&Held>,
    ) -> Result<Description, CheckpointError> {
        self.write_checkpoint(draft, hold)
    }

    fn restore(
        &self,
        setup: &ContainerSetup,
        saved: &Saved,
    ) -> Result<(ProcessHandle, Option<Pipes>), String> {
        let prepared = self.ensure_prepared(setup)?;
        self.run_checkpoint(setup, &prepared, saved)
    }

    fn find(&self, last: TaskState) -> io::Result<SearchResult> {
        let gone = |text: &str| Ok(SearchResult::Nothing(Adopted::Gone(text.to_owned())));
        self.load_prepared();
        let record = self.find_record()?;
        let boot_id = procfs::boot_id()?;
        let monitor = record.as_ref().filter(|it| it.boot_id == boot_id);
        if self.is_held(monitor.and_then(|it| it.process))? {
            return Ok(match last {
                TaskState::Running => SearchResult::Held,
                // Starting the task will restore the checkpoint.
                _ => SearchResult::Nothing(Adopted::Absent),
            });
        }
        let ended = || ContainerExit::load(&self.end());
        if let Some(end) = ended()? {
            return Ok(SearchResult::Ended(end.exit()));
        }
        let Some((record, monitor)) = record.and_then(|it| it.process.map(|process| (it, process)))
        else {
            return if last >= TaskState::Running {
                gone("the container was not found on this node")
            } else {
                Ok(SearchResult::Nothing(Adopted::Absent))
            };
        };
        if record.boot_id != boot_id {
            return Ok(SearchResult::Rebooted(
                "the container ended when the machine restarted; its exit code is unknown",
            ));
        }
        if let Some(handle) = monitor.open()
            && let Some(pid) = self.wait_until_created(monitor, CREATE_TIMEOUT)
        {
            let process = ProcessHandle {
                pid,
                pidfd: handle.pidfd,
            };
            let pipes = match monitor.pid().map(Pipes::of_monitor).transpose()?.flatten() {
                Some(pipes) => Some(pipes),
                // Earlier versions created named pipes.
                None => Pipes::find(&self.dir)?,
            };
            return Ok(SearchResult::Process(process, pipes));
        }
        // The container may have ended since the first look.
        match ended()? {
            Some(end) => Ok(SearchResult::Ended(end.exit())),
            None if last < TaskState::Starting => Ok(SearchResult::Nothing(Adopted::Absent)),
            None => gone("the monitor of the container has ended; its exit code is unknown"),
        }
    }

    fn probe(&self, _plan: &ContainerSetup, command: Vec<String>) -> Result<Probe, String> {
        let failed = |error: io::Error| format!("cannot describe the health check: {error}");
        let process = self.process(command).map_err(failed)?;
        let path = self.container.bundle.join("check.json");
        let json = serde_json::to_vec(&process).map_err(|error| failed(error.into()))?;
        disk::write_volatile(&path, &json).map_err(failed)?;
        let (command, socket) = self.host.monitor(&self.container)?;
        let request = Request::Exec(self.container.clone(), path);
        Probe::start(command, |_| self.host.send(socket, &request))
    }

    fn main_process(&self) -> Option<MainProcess> {
        let identity = monitor::process(&self.container).filter(|it| it.open().is_some())?;
        Some(MainProcess {
            identity,
            container: Some(self.container.id.clone()),
        })
    }

    fn exec(&self, setup: &ContainerSetup, request: ExecRequest) -> Result<Started, String> {
        self.enter(&setup.spec().groups, request)
    }

    fn signal(&self, _pid: Pid, signal: Signal) {
        let Some(process) = monitor::process(&self.container).and_then(ProcessIdentity::open)
        else {
            return;
        };
        match pidfd_send_signal(&process.pidfd, signal) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => {
                tracing::warn!(task_id = self.container.id, %error, "cannot signal a container");
            }
        }
    }

    fn exit(&self, _pid: Pid, monitor: BorrowedFd<'_>) -> Result<Option<Exit>, Failure> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        match waitid(WaitId::PidFd(monitor), options) {
            Ok(None) => return Ok(None),
            // Init has adopted the monitor, so the daemon reaps it only if it is init itself.
            Ok(Some(_)) | Err(Errno::CHILD) => {}
            Err(error) => return Err(Failure::Temporary(format!("cannot wait: {error}"))),
        }
        let end = ContainerExit::load(&self.end()).map_err(|error| {
            Failure::Temporary(format!(
                "cannot read the exit code of the container: {error}"
            ))
        })?;
        Ok(Some(end.map_or_else(
            || Exit {
                code: None,
                reason:
                    "the exit code is unknown: the monitor of the container was killed".to_owned(),
            },
            |end| end.exit(),
        )))
    }

    fn sweep(&self) -> BoxFuture<'_, io::Result<()>> {
        let backend = self.clone();
        async move {
            let deleted = tokio::task::spawn_blocking(move || backend.delete()).await?;
            if let Ok(networks) = &self.networks {
                networks.detach(self.container.id.clone(), None).await;
            }
            deleted.map_err(io::Error::other)
        }
        .boxed()
    }

    fn needs_clear(&self, _plan: &ContainerSetup) -> bool {
        true
    }

    fn clear(&self) -> BoxFuture<'static, Result<(), Failure>> {
        let backend = self.clone();
        async move {
            // A cancelled call of `prepare` can still create files.
            let _busy = backend.busy.lock().await;
            let id = backend.container.id.clone();
            let (own, bundle) = (id.clone(), backend.container.bundle.clone());
            let (host, resident) = (Arc::clone(&backend.host), Arc::clone(&backend.resident));
            blocking(move || {
                memory_dir::remove(&own, None)?;
                scratch::remove(&bundle)?;
                attached::remove(&bundle)?;
                disk::remove_dir(&bundle)?;
                host.residents.end(&resident, &host.images)
            })
            .await?;
            let released = backend.host.images.release_root(&id).await;
            released.map_err(|error| Failure::Temporary(error.to_string()))
        }
        .boxed()
    }
}

/// Kills a monitor with the runtime that it has started, and waits for its end. Blocks.
fn end(monitor: &ProcessHandle) {
    // While the monitor is stopped, its ID cannot pass to another group.
    if pidfd_send_signal(&monitor.pidfd, Signal::STOP).is_ok() {
        let identity = ProcessIdentity::of(monitor.pid);
        kill_group(monitor.pid, Signal::KILL);
        let _ = waitid(WaitId::PidFd(monitor.pidfd.as_fd()), WaitIdOptions::EXITED);
        ends(identity, END_TIMEOUT);
    }
}

/// Waits for the end of a process. Returns `false` if it still runs after `limit`. Blocks.
#[expect(
    clippy::disallowed_methods,
    reason = "callers run on a thread that may block"
)]
pub(super) fn ends(process: Option<ProcessIdentity>, limit: Duration) -> bool {
    let since = Instant::now();
    while process.and_then(ProcessIdentity::open).is_some() {
        if since.elapsed() > limit {
            return false;
        }
        thread::sleep(PAUSE);
    }
    true
}
