//! Creates and restores checkpoints of the task.

use std::os::fd::AsFd as _;

use rustix::process::Signal;
use tokio::time::timeout;

use super::{KILL_TIMEOUT, LocalController, Stage};
use crate::{
    checkpoint::{CheckpointError, Description, Draft, Held, Saved, on_thread},
    executor::local::Backend,
};

impl<B: Backend> LocalController<B> {
    pub(super) async fn write_checkpoint(
        &mut self,
        draft: Draft,
        hold: Option<Held>,
    ) -> Result<Description, CheckpointError> {
        let Stage::Running(_) = self.stage else {
            return Err(CheckpointError::refused("the task does not run"));
        };
        let (backend, is_held) = (self.backend.clone(), hold.is_some());
        let written = on_thread(move || backend.checkpoint(draft, hold.as_ref())).await?;
        if is_held {
            self.hold().await;
        }
        Ok(written)
    }

    pub(super) async fn continue_from(&mut self, saved: Saved) -> Result<(), CheckpointError> {
        let spec = self.spec.clone().map_err(CheckpointError::refused)?;
        let checked = saved.clone();
        on_thread(move || checked.check()).await?;
        match &self.stage {
            Stage::Held => {}
            Stage::Running(running) => {
                // The restore discards all work since the checkpoint, so the task gets no grace period.
                self.backend.signal(running.pid, Signal::KILL);
                self.hold().await;
            }
            _ => return Err(CheckpointError::refused("the task does not run")),
        }
        let backend = self.backend.clone();
        self.swept = false;
        self.stage = Stage::Starting(tokio::task::spawn_blocking(move || {
            backend.restore(&spec, &saved)
        }));
        let restored = self.finish_start().await;
        if restored.is_err() {
            self.stage = Stage::Held;
        }
        restored.map_err(|failure| CheckpointError::failed(failure.to_string()))
    }

    /// Waits for the end of the killed processes. Unlike after an exit, the files of the task stay.
    async fn hold(&mut self) {
        if let Stage::Running(running) = &self.stage {
            if timeout(KILL_TIMEOUT, running.ended()).await.is_err() {
                tracing::warn!(task_id = self.task_id, "a killed process does not end");
            }
            // Reaps the process. Its exit code has no meaning.
            let _ = self
                .backend
                .exit(running.pid, running.pidfd.get_ref().as_fd());
        }
        self.stage = Stage::Held;
        self.health = None;
        if let Err(error) = self.backend.sweep().await {
            tracing::warn!(task_id = self.task_id, %error, "cannot end the child processes of a task");
        }
        if let Some(collector) = self.collector.take() {
            collector.pause().await;
        }
    }
}
