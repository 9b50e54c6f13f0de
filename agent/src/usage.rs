//! Measures the use of this machine and of its tasks.

mod history;
mod machine;
mod sample;
mod task;

use std::{path::PathBuf, time::SystemTime};

use futures_util::{StreamExt as _, stream};
use skep_model::task::short_name;
use skep_proto::{
    skep::{NodeUsage, TaskUsage, UsageCounters},
    v1::{Task, TaskState},
};
use tokio::{
    task::spawn_blocking,
    time::{Duration, Instant, timeout_at},
};

pub(crate) use self::sample::sample;
use crate::{
    executor::{entrance::MainProcess, local::procfs},
    worker,
};

/// The time in which executors must name the processes of their tasks. An engine can hang.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of tasks whose process is looked up at a time.
const PARALLEL: usize = 8;

/// Measures a node. Holding it does not keep the agent running.
#[derive(Clone, Debug)]
pub(crate) struct Meter {
    pub(crate) worker: worker::Handle,
    pub(crate) state_dir: PathBuf,
    pub(crate) history: history::History,
}

impl Meter {
    /// Returns the counters of the machine, and of the running tasks of these services. Empty means all.
    pub(crate) async fn measure(&self, service_ids: Vec<String>) -> NodeUsage {
        let found = self
            .worker
            .find(move |it| service_ids.is_empty() || service_ids.contains(&it.service_id));
        let running = found.await.into_iter().filter_map(|it| {
            let is_running = matches!(*it.state.borrow(), TaskState::Starting | TaskState::Running);
            Some((it.context.task, it.entrance.filter(|_| is_running)?))
        });
        let deadline = Instant::now() + TIMEOUT;
        let processes = stream::iter(Vec::from_iter(running)).map(|(task, entrance)| async move {
            let process = timeout_at(deadline, entrance.0.process())
                .await
                .ok()?
                .ok()?;
            Some((task, process))
        });
        let processes: Vec<_> = processes.buffer_unordered(PARALLEL).collect().await;
        let state_dir = self.state_dir.clone();
        let measured = spawn_blocking(move || {
            let (machine, host) = (machine::counters(), task::Host::default());
            let (used_space, total_space) = machine::space(&state_dir).unwrap_or_default();
            let measured_at = Some(SystemTime::now().into());
            let tasks = processes
                .into_iter()
                .flatten()
                .filter_map(|(task, process)| {
                    let counters = with_limit(host.counters(&process)?, &task);
                    Some(TaskUsage {
                        task_id: task.id.clone(),
                        service_id: task.service_id.clone(),
                        name: short_name(&task),
                        counters: Some(counters),
                    })
                });
            NodeUsage {
                node_id: String::new(),
                measured_at,
                machine,
                used_space,
                total_space,
                tasks: tasks.collect(),
            }
        });
        measured.await.unwrap_or_default()
    }
}

/// Adds the limit of a task to its counters, or else the memory of the machine.
fn with_limit(counters: UsageCounters, task: &Task) -> UsageCounters {
    let limits = task
        .spec()
        .resources
        .as_ref()
        .and_then(|it| it.limits.as_ref());
    let limit = limits
        .and_then(|it| u64::try_from(it.memory_bytes).ok())
        .filter(|it| *it > 0);
    let memory_limit = limit
        .or_else(|| Some(procfs::memory().ok()?.mem_total))
        .unwrap_or(0);
    UsageCounters {
        memory_limit,
        ..counters
    }
}

/// Returns the counters of a container, and the number of its processes and threads. Blocks.
pub(crate) fn of_container(task: &Task, process: &MainProcess) -> Option<(UsageCounters, u64)> {
    let counters = with_limit(task::Host::default().counters(process)?, task);
    Some((counters, task::threads(process).unwrap_or(0)))
}

/// Converts clock ticks to nanoseconds.
pub(crate) fn nanos(ticks: u64) -> u64 {
    ticks.saturating_mul(1_000_000_000 / rustix::param::clock_ticks_per_second())
}
