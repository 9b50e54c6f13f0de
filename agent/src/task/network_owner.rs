//! Finds the task whose network namespace another one shares.

use std::time::Duration;

use skep_proto::v1::TaskState;
use tokio::time::{Instant, sleep};

use crate::{
    failure::Failure,
    local_tasks::{LocalTask, LocalTasks},
};

/// The time for which a task waits if this node has no task of that service. The managers then choose its node again.
const ABSENCE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);

/// Returns the task of a service that has a network namespace now.
fn present(tasks: &LocalTasks, service: &str) -> Option<LocalTask> {
    tasks.newest(|local| is_of(local, service) && local.has_begun)
}

/// Waits for [`present`].
pub(super) async fn find(tasks: &LocalTasks, service: &str) -> Result<LocalTask, Failure> {
    let start = Instant::now();
    while start.elapsed() < ABSENCE {
        if let Some(owner) = present(tasks, service) {
            return Ok(owner);
        }
        sleep(LOOK).await;
    }
    let why = format!("it shares the network of {service}, which does not run on this node");
    Err(match tasks.newest(|local| is_of(local, service)) {
        Some(_) => Failure::Temporary(why),
        None => Failure::Fatal(why),
    })
}

fn is_of(local: &LocalTask, service: &str) -> bool {
    local.task.service_annotations().name == service
        && *local.state.borrow() <= TaskState::Running
        && !local.is_stopping()
}
