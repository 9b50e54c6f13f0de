//! Additional health checks of a starting task, so that it is healthy as soon as it can be. Their failures do not count.

use std::time::Duration;

use rustix::process::Pid;
use skep_model::{compose, service::container, volume::holds_data};
use skep_network::bridge::Protocol;
use skep_proto::v1::Task;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

/// The shortest pause between two probes.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
/// A pause lasts for this fraction of the time since the start. So a start of one minute takes about 50 probes.
const PAUSE_DIVISOR: u32 = 8;

/// Whether a task gets early probes.
///
/// A database can pass its check while a temporary server initializes its data, so a stateful task gets none. Neither does
/// a task that shares its sockets with others, or whose `start_interval` says when to probe.
pub(super) fn applies_to(task: &Task) -> bool {
    let spec = task.spec();
    let mut networks = task.networks.iter().flat_map(|it| &it.network);
    compose::follows(spec)
        && compose::network_owner(spec).is_none()
        && !networks.any(|network| network.spec().annotations().name == "host")
        && container(spec).is_some_and(|container| {
            let check = container.healthcheck.as_ref();
            // A duration of zero stands for the default.
            let start_interval = check.and_then(|check| check.start_interval);
            start_interval.unwrap_or_default() == Default::default()
                && !container.mounts.iter().any(holds_data)
        })
}

/// Returns when a probe has passed. Probes begin when the container of `process` listens on a TCP port. Before that, only
/// a check that says nothing about readiness could pass.
pub(super) async fn until_passed<F: Future<Output = bool>>(process: Pid, probe: impl Fn() -> F) {
    repeat_until(|| async move {
        let listens = spawn_blocking(move || is_listening(process));
        listens.await.unwrap_or(false)
    })
    .await;
    repeat_until(probe).await;
}

async fn repeat_until<F: Future<Output = bool>>(attempt: impl Fn() -> F) {
    let start = Instant::now();
    while !attempt().await {
        sleep(SHORTEST_PAUSE.max(start.elapsed() / PAUSE_DIVISOR)).await;
    }
}

/// Blocks.
fn is_listening(process: Pid) -> bool {
    skep_network::listeners_of(process.as_raw_pid(), Protocol::Tcp)
        .is_ok_and(|mut sockets| sockets.any(|socket| !socket.ip().is_loopback()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use skep_model::labels::COMPOSE;
    use skep_proto::v1::{ContainerSpec, HealthConfig, Mount, mount::Type, task_spec::Runtime};

    use super::*;

    fn applies(change: impl FnOnce(&mut ContainerSpec)) -> bool {
        let mut container = ContainerSpec {
            labels: [(COMPOSE.name.to_owned(), "true".to_owned())].into(),
            ..Default::default()
        };
        change(&mut container);
        let mut task = Task::default();
        task.spec_mut().runtime = Some(Runtime::Container(container));
        applies_to(&task)
    }

    #[test]
    fn only_stateless_tasks_of_a_deploy_without_a_start_interval_are_probed_early() {
        assert!(applies(|_| ()));
        assert!(!applies(|container| container.labels.clear()));
        assert!(!applies(|container| container.mounts.push(Mount {
            r#type: Type::Volume.into(),
            source: "data".to_owned(),
            ..Default::default()
        })));
        for (seconds, expected) in [(0, true), (5, false)] {
            let check = Some(HealthConfig {
                start_interval: Duration::from_secs(seconds).try_into().ok(),
                ..Default::default()
            });
            assert_eq!(applies(|container| container.healthcheck = check), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_is_noticed_within_an_eighth_of_its_time_with_few_probes() {
        for (millis, most) in [(400, 9), (60_000, 52), (3_600_000, 90)] {
            let (start, probes) = (Instant::now(), Cell::new(0));
            let needed = Duration::from_millis(millis);
            repeat_until(|| {
                probes.set(probes.get() + 1);
                std::future::ready(start.elapsed() >= needed)
            })
            .await;
            assert!(start.elapsed() <= needed + needed / 8, "{millis}");
            assert!(probes.get() <= most, "{millis}: {}", probes.get());
        }
    }
}
