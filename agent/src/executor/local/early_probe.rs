//! Additional health checks of a new task in a canary update, so that its monitor period begins sooner.
//!
//! Their failures do not count. A success holds only until the next regular check, which comes within the monitor period.
//! So a release that fails its regular checks never replaces the old one.

use std::time::Duration;

use rustix::process::Pid;
use skep_model::{labels::CANARY, service::container};
use skep_network::bridge::Protocol;
use skep_proto::v1::Task;
use tokio::{task::spawn_blocking, time::sleep};

/// The time before a regular check in which early probes run.
pub(super) const LEAD: Duration = Duration::from_secs(2);
/// The interval at which the node polls the sockets of a task.
const SOCKET_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between two early probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the leader has asked for early probes of a task, and no `start_interval` says when to probe it.
pub(super) fn applies_to(task: &Task) -> bool {
    let check = container(task.spec()).and_then(|container| container.healthcheck.as_ref());
    // A duration of zero stands for the default.
    let start_interval = check.and_then(|check| check.start_interval);
    CANARY.get(&task.annotations().labels) == Some(true)
        && start_interval.unwrap_or_default() == Default::default()
}

/// Returns when a probe has passed. Probes begin when the container of `process` listens on a TCP port. Before that, only
/// a check that says nothing about readiness could pass.
pub(super) async fn until_passed<F: Future<Output = bool>>(process: Pid, probe: impl Fn() -> F) {
    while !is_listening(process).await {
        sleep(SOCKET_POLL_INTERVAL).await;
    }
    while !probe().await {
        sleep(PROBE_INTERVAL).await;
    }
}

async fn is_listening(process: Pid) -> bool {
    let read_sockets = move || {
        skep_network::listeners_of(process.as_raw_pid(), Protocol::Tcp)
            .is_ok_and(|mut sockets| sockets.any(|socket| !socket.ip().is_loopback()))
    };
    spawn_blocking(read_sockets).await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, HealthConfig, task_spec::Runtime};

    use super::*;

    #[test]
    fn only_a_marked_task_without_a_start_interval_is_probed_early() {
        for (mark, seconds, expected) in [("true", 0, true), ("true", 5, false), ("", 0, false)] {
            let mut task = Task::default();
            let labels = &mut task.annotations_mut().labels;
            labels.insert(CANARY.name.to_owned(), mark.to_owned());
            task.spec_mut().runtime = Some(Runtime::Container(ContainerSpec {
                healthcheck: Some(HealthConfig {
                    start_interval: Some(skep_proto::Duration { seconds, nanos: 0 }),
                    ..Default::default()
                }),
                ..Default::default()
            }));
            assert_eq!(applies_to(&task), expected, "{mark} {seconds}");
        }
    }
}
