//! Watches the engine while a project is adopted, so that Docker Compose gets no container on the data of a task.

use std::{
    collections::BTreeSet,
    future::{pending, ready},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use skep_model::{labels::STACK, volume::writers::guarded};
use skep_proto_internal::adoption::adoption_journal::Phase;
use tokio::time::sleep;
use tonic::Status;
use tracing::debug;

use super::{Adoptions, journal::JournalFile};
use crate::{
    executor::{
        Executor,
        docker::{Engine, compose_guard, compose_names, volumes::status, writers::engine_at},
    },
    local_tasks::LocalTasks,
};

/// The pause before the next attempt to reach the engine.
const RETRY: Duration = Duration::from_secs(1);

/// Returns the volumes and directories to which the tasks of a stack write on this node.
fn data_of(tasks: &LocalTasks, stack: &str) -> BTreeSet<String> {
    let tasks = tasks.lock();
    let own = tasks.values().filter(|local| {
        let labels = &local.task.service_annotations().labels;
        !local.has_ended() && labels.get(STACK).is_some_and(|name| name == stack)
    });
    own.flat_map(|local| guarded(&local.task)).collect()
}

impl Adoptions {
    /// Runs for ever.
    pub async fn guard(self, executor: Arc<dyn Executor>, tasks: LocalTasks) {
        let Some(host) = executor.docker_host() else {
            return pending().await;
        };
        loop {
            if let Err(error) = self.watch(host, &tasks).await {
                debug!(error = error.message(), "cannot guard the adopted projects");
            }
            sleep(RETRY).await;
        }
    }

    /// Returns when the engine stops.
    async fn watch(&self, host: &str, tasks: &LocalTasks) -> Result<(), Status> {
        while JournalFile::projects(&self.state_dir).await?.is_empty() {
            self.has_stepped.notified().await;
        }
        let Some(engine) = engine_at(host).await.map_err(status)? else {
            return Ok(());
        };
        let changes = compose_guard::changes(&engine, Timestamp::now().as_second());
        let mut changes = pin!(stream::once(ready(Ok(()))).chain(changes));
        while changes.try_next().await.map_err(status)?.is_some() {
            for project in JournalFile::projects(&self.state_dir).await? {
                if let Err(error) = self.enforce(&engine, &project, tasks).await {
                    debug!(project, error = error.message(), "cannot guard a project");
                }
            }
        }
        Ok(())
    }

    async fn enforce(
        &self,
        engine: &Engine,
        project: &str,
        tasks: &LocalTasks,
    ) -> Result<(), Status> {
        // A hand-back removes the placeholders.
        let is_idle = self.senders.try_lock();
        let journal = JournalFile::of(&self.state_dir, project).load().await?;
        let journal = journal.filter(|journal| journal.phase() != Phase::Returning);
        let Some(journal) = journal else {
            return Ok(());
        };
        let data = data_of(tasks, project);
        let ended = compose_guard::end_writers(engine, project, &journal, &data).await;
        for writer in ended.map_err(status)? {
            for volume in writer.volumes {
                self.volumes.ended_writers.note(volume, writer.name.clone());
            }
        }
        // The user may have removed a placeholder.
        if is_idle.is_ok() {
            let reserved = compose_names::reserve(engine, project, &journal.containers).await;
            reserved.map_err(status)?;
        }
        Ok(())
    }
}
