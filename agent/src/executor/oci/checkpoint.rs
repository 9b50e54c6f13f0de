//! Creates and restores checkpoints of containers.
//!
//! A monitor pauses the container and lets CRIU write the images of its processes to memory. While it is paused, the
//! changed files are packed. The monitor resumes the container when the daemon closes a pipe. This also happens if the
//! daemon is killed.

use std::{
    io,
    path::Path,
    process::Child,
    time::{Duration, Instant},
};

use tonic::Code;

use super::{
    backend::{CRIU_TIMEOUT, OciBackend, ends, prepare::Prepared},
    host::Host,
    monitor::{self, Request},
    rootfs,
    runtime::{Container, Images},
    scratch::{self, Scratch},
    setup::{ContainerSetup, Network},
    volumes,
};
use crate::{
    checkpoint::{CheckpointError, Description, Draft, Held, Saved},
    disk,
    executor::local::{handle::ProcessHandle, logs::Pipes, record::ProcessIdentity},
};

/// How long a killed container may take to end.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// The time to wait for the exit of a container that was killed while paused. Each failed checkpoint waits this long.
const RESUME_TIMEOUT: Duration = Duration::from_secs(1);

/// A paused container. Dropping this value resumes the container and blocks until it runs.
struct Paused {
    release: Option<io::PipeWriter>,
    monitor: Child,
    since: Instant,
}

impl Paused {
    /// Pauses the container and writes the images of its processes.
    fn new(host: &Host, container: &Container, images: Images) -> Result<Self, CheckpointError> {
        let failed = |error: io::Error| CheckpointError::io("cannot start the checkpoint", &error);
        let (mut command, socket) = host.monitor(container).map_err(CheckpointError::failed)?;
        let (reader, writer) = io::pipe().map_err(failed)?;
        command.stdout(reader);
        let since = Instant::now();
        let monitor = command.spawn().map_err(failed)?;
        drop(command);
        let paused = Self {
            release: Some(writer),
            monitor,
            since,
        };
        let request = Request::Checkpoint(container.clone(), images);
        host.send_within(socket, &request, CRIU_TIMEOUT)
            .map_err(|why| match why.contains("No space left") {
                true => CheckpointError::new(
                    Code::ResourceExhausted,
                    format!("this machine has too little free memory for the checkpoint: {why}"),
                ),
                false => CheckpointError::failed(why),
            })?;
        Ok(paused)
    }

    /// Lets the container continue. Returns how long it was paused.
    fn resume(self) -> Duration {
        let since = self.since;
        drop(self);
        since.elapsed()
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.release.take();
        match self.monitor.wait() {
            Ok(status) if status.success() => {}
            other => tracing::debug!(?other, "the monitor of a checkpoint has failed"),
        }
    }
}

impl OciBackend {
    /// Writes a checkpoint. With `hold`, the container is stopped and the task is held. Otherwise it runs when this
    /// returns, also after an error.
    pub(super) fn write_checkpoint(
        &self,
        mut draft: Draft,
        hold: Option<&Held>,
    ) -> Result<Description, CheckpointError> {
        let written = self.write_parts(&mut draft, hold.is_some());
        let paused = match written {
            Ok(paused) => paused,
            Err(error) => {
                if error.code == Code::Internal && self.has_ended() {
                    let why = "the container ended during its checkpoint";
                    return Err(CheckpointError::refused(why));
                }
                if let Code::Internal | Code::ResourceExhausted = error.code {
                    draft.fail(&error);
                }
                return Err(error);
            }
        };
        let description = self.checkpoints.complete(draft, hold)?;
        if hold.is_some() {
            // The processes get the signal while they are paused, so none of them runs again.
            self.host.cgroups.kill(&self.container.id);
        }
        drop(paused);
        Ok(description)
    }

    /// Writes the parts of the checkpoint. Returns the container if it must stay paused.
    fn write_parts(
        &self,
        draft: &mut Draft,
        hold: bool,
    ) -> Result<Option<Paused>, CheckpointError> {
        draft.check()?;
        self.host.check_checkpoints(&self.container)?;
        let failed = |error: skep_images::Error| {
            let code = match error {
                skep_images::Error::DiskFull(_) => Code::ResourceExhausted,
                _ => Code::Internal,
            };
            CheckpointError::new(code, error.to_string())
        };
        let id = &self.container.id;
        let store = &self.host.images;
        draft.description.image = store.image_of(id).map_err(failed)?;
        let prepared = self.load_prepared();
        if prepared.as_ref().is_some_and(|it| it.has_terminal) {
            return Err(CheckpointError::refused("its container has a terminal"));
        }
        if draft.description.options.empty_network
            && prepared
                .as_ref()
                .is_some_and(|prepared| prepared.network == Network::Host)
        {
            return Err(CheckpointError::refused(
                "its container uses the host network, which cannot be created again",
            ));
        }
        let scratch = Scratch::new(&self.container.bundle)
            .map_err(|error| CheckpointError::io("cannot reserve memory", &error))?;
        let images = Images::new(&scratch, &draft.description.options);
        let paused = Paused::new(&self.host, &self.container, images)?;
        if let Some(prepared) = &prepared {
            let copied = copy_volumes(prepared, volumes::replace);
            copied.map_err(|error| {
                CheckpointError::io("cannot copy the volumes of the image", &error)
            })?;
        }
        draft.write(1, |out| store.pack_changes(id, out).map_err(failed))?;
        let paused = if hold {
            Some(paused)
        } else {
            draft.description.pause = Some(paused.resume());
            None
        };
        draft.write(0, |out| {
            let packed = scratch.pack(out);
            packed.map_err(|error| CheckpointError::io("cannot write the checkpoint", &error))
        })?;
        Ok(paused)
    }

    /// Creates the container from a checkpoint. Its old processes must have ended.
    pub(super) fn run_checkpoint(
        &self,
        setup: &ContainerSetup,
        prepared: &Prepared,
        saved: &Saved,
    ) -> Result<(ProcessHandle, Option<Pipes>), String> {
        let name = &saved.description.name;
        let failed = |why: String| format!("cannot continue from checkpoint {name:?}: {why}");
        self.host
            .check_checkpoints(&self.container)
            .map_err(|error| failed(error.why))?;
        let (store, id) = (&self.host.images, &self.container.id);
        let image = store.image_of(id).map_err(|it| failed(it.to_string()))?;
        if image != saved.description.image {
            return Err(failed(format!(
                "its container had the image {}, and this node has {image}",
                saved.description.image
            )));
        }
        let files = saved.read(1).map_err(|error| failed(error.to_string()))?;
        let files = store.replace_changes(id, files);
        files.map_err(|error| failed(error.to_string()))?;
        let copied = copy_volumes(prepared, |volume, covered| {
            volumes::replace(covered, volume)
        });
        copied.map_err(|error| failed(format!("cannot fill the volumes of the image: {error}")))?;
        let scratch = Scratch::new(&self.container.bundle);
        let scratch = scratch.map_err(|error| failed(format!("cannot reserve memory: {error}")))?;
        let images = saved.read(0).and_then(|mut part| scratch.unpack(&mut part));
        images.map_err(|error| failed(error.to_string()))?;
        let images = Images::new(&scratch, &saved.description.options);
        let started = self.run(setup, prepared, Some(images)).map_err(failed)?;
        if let Err(error) = self.checkpoints.hold(None) {
            // The next daemon finds the running container, and does not continue from the checkpoint again.
            tracing::warn!(task_id = id, %error, "cannot remove the mark of a held task");
        }
        Ok(started)
    }

    /// Returns whether the task waits to be restored from a checkpoint. `monitor` is the monitor of its last container.
    /// Also removes CRIU images that a killed daemon left in memory. Blocks.
    pub(super) fn is_held(&self, monitor: Option<ProcessIdentity>) -> io::Result<bool> {
        let is_marked = match self.checkpoints.held() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::error!(task_id = self.container.id, %error, "the task cannot continue from its checkpoint");
                self.checkpoints.hold(None).map(|()| false)?
            }
            held => held?.is_some(),
        };
        if is_marked && let Some(monitor) = monitor {
            // A restore may be in progress, and CRIU needs the images for it.
            self.wait_until_created(monitor, CRIU_TIMEOUT);
        }
        scratch::remove(&self.container.bundle)?;
        // The mark can be stale: the last daemon may have died just before it killed the container, or just after a
        // restore. In both cases the container keeps running.
        if is_marked && !ends(monitor, END_TIMEOUT) {
            self.checkpoints.hold(None)?;
            return Ok(false);
        }
        Ok(is_marked)
    }

    /// Whether the container has ended. Waits briefly, because a container that was killed while paused exits only
    /// after it is resumed.
    fn has_ended(&self) -> bool {
        ends(monitor::process(&self.container), RESUME_TIMEOUT)
    }
}

/// Calls `copy` with each volume of the image, and with the directory that it covers in the root.
///
/// The service does not name these volumes, so managers let its tasks move. Their files travel in those directories.
fn copy_volumes(
    prepared: &Prepared,
    copy: impl Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    // A volume inside another one comes later, so the copy of the outer one does not delete it.
    let mut all = prepared.image_volumes.clone();
    all.sort();
    for (target, volume) in &all {
        let covered = rootfs::locate(&prepared.root, target)?;
        disk::create_public_dirs(&covered)?;
        copy(volume, &covered)?;
    }
    Ok(())
}
