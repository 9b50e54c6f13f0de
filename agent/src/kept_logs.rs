//! Keeps the logs of tasks that are gone, and the older parts of those that run.
//!
//! - `shelf` (beside the files of a log) moves them to `worker/logs`, and lists them.
//! - `retention` decides what goes, and `janitor` deletes it.
//! - `query` reads them together with the logs of present tasks, and `readers` gives the leader one page at a time.

mod janitor;
mod query;
mod readers;
mod retention;
#[cfg(test)]
mod tests;

use std::time::Duration;

use futures_util::StreamExt as _;
use skep_proto::v1::LogSubscriptionOptions;
use tokio::{task::spawn_blocking, time::timeout};

pub(crate) use self::{janitor::tidy, readers::Readers};
use crate::executor::{
    Executor, TaskContext,
    local::logs::{self, Shelf},
};

/// The number of last lines that are copied from an executor with logs of its own, and the time for that.
const MAX_COPIED: i64 = 50_000;
const COPY_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of lines that are written at a time.
const BATCH: usize = 500;

/// Copies the log of an ended task into its directory, unless it is there. An engine deletes it with the container.
pub(crate) async fn fetch(executor: &dyn Executor, context: &TaskContext) {
    let options = LogSubscriptionOptions {
        tail: -(MAX_COPIED + 1),
        ..Default::default()
    };
    let is_wanted = Shelf::of(context).is_some() && !logs::exists(&context.dir);
    let Some(lines) = is_wanted.then(|| executor.logs(context, options)).flatten() else {
        return;
    };
    let copy = async {
        let mut batches = lines.chunks(BATCH);
        while let Some(batch) = batches.next().await {
            let (dir, lines) = (
                context.dir.clone(),
                Vec::from_iter(batch.into_iter().flatten()),
            );
            if !lines.is_empty() {
                spawn_blocking(move || logs::append(&dir, &lines)).await??;
            }
        }
        std::io::Result::Ok(())
    };
    if let Err(error) = timeout(COPY_TIMEOUT, copy)
        .await
        .unwrap_or_else(|late| Err(late.into()))
    {
        tracing::warn!(task_id = context.task.id, %error, "cannot keep all of the log of a task");
    }
}

/// Keeps the log in the directory of a task that is being removed. A failure must not hold up the removal.
pub(crate) async fn keep(context: &TaskContext, has_failed: bool) {
    let Some(shelf) = Shelf::of(context).filter(|_| logs::exists(&context.dir)) else {
        return;
    };
    let dir = context.dir.clone();
    if let Ok(Err(error)) = spawn_blocking(move || shelf.put_all(&dir, has_failed)).await {
        tracing::warn!(task_id = context.task.id, %error, "cannot keep the log of a task");
    }
}
