//! The different forms of one spec.
//!
//! Clients and engines write the same settings differently. They add defaults and empty parts, and sort lists. None of
//! this may replace a task.

use skep_proto::{
    Duration,
    v1::{
        ContainerSpec, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig,
        restart_policy::RestartCondition, task_spec::Runtime,
    },
};

const STOP_GRACE_PERIOD: Duration = seconds(10);
const RESTART_DELAY: Duration = seconds(5);
const MONITOR: Duration = seconds(5);
const PARALLELISM: u64 = 1;

/// The options of a tmpfs mount that has none, as engines store them.
const NO_OPTIONS: &str = "null";

const fn seconds(seconds: i64) -> Duration {
    Duration { seconds, nanos: 0 }
}

/// Fills in missing parts with their defaults.
pub fn fill(spec: &mut ServiceSpec) {
    fill_task(spec.task_mut());
    for update in [&mut spec.update, &mut spec.rollback] {
        // The other fields keep their zero values, which mean "pause on failure" and "stop first".
        let update = update.get_or_insert_with(|| UpdateConfig {
            parallelism: PARALLELISM,
            ..Default::default()
        });
        update.monitor.get_or_insert(MONITOR);
    }
}

fn fill_task(task: &mut TaskSpec) {
    if let Some(Runtime::Container(container)) = &mut task.runtime {
        container.stop_grace_period.get_or_insert(STOP_GRACE_PERIOD);
        container.pull_options.get_or_insert_default();
        container.dns_config.get_or_insert_default();
    }
    task.resources.get_or_insert_default();
    let restart = task.restart.get_or_insert_with(|| RestartPolicy {
        condition: RestartCondition::Any.into(),
        ..Default::default()
    });
    restart.delay.get_or_insert(RESTART_DELAY);
    task.placement.get_or_insert_default();
}

/// Writes unset values as an engine does when a client sends it the spec again.
///
/// An engine that leads compares specs exactly, so it would otherwise replace all tasks at the next `service scale`.
/// `has_old_nodes` tells whether a node could take the engine's form of tmpfs options for an option.
pub fn as_engines_store(task: &mut TaskSpec, has_old_nodes: impl Fn() -> bool) {
    let Some(Runtime::Container(container)) = &mut task.runtime else {
        return;
    };
    if let Some(health) = &mut container.healthcheck {
        let times = [
            &mut health.interval,
            &mut health.timeout,
            &mut health.start_period,
            &mut health.start_interval,
        ];
        for time in times {
            time.get_or_insert_default();
        }
    }
    let memory = container
        .mounts
        .iter_mut()
        .filter_map(|it| it.tmpfs_options.as_mut());
    for options in memory.filter(|it| it.options.is_empty() && !has_old_nodes()) {
        NO_OPTIONS.clone_into(&mut options.options);
    }
}

/// Returns the form that all specs with the same meaning have in common.
pub fn canonical(task: &TaskSpec) -> TaskSpec {
    let mut task = task.clone();
    fill_task(&mut task);
    if let Some(restart) = &mut task.restart {
        restart.window.get_or_insert_default();
    }
    if let Some(resources) = &mut task.resources {
        resources.limits.get_or_insert_default();
        resources.reservations.get_or_insert_default();
    }
    if let Some(Runtime::Container(container)) = &mut task.runtime {
        canonical_container(container);
    }
    as_engines_store(&mut task, || false);
    task
}

fn canonical_container(container: &mut ContainerSpec) {
    container.healthcheck.get_or_insert_default();
    let privileges = container.privileges.get_or_insert_default();
    privileges.credential_spec.get_or_insert_default();
    privileges.selinux_context.get_or_insert_default();
    privileges.seccomp.get_or_insert_default();
    privileges.apparmor.get_or_insert_default();
    for mount in &mut container.mounts {
        // This has no effect on Linux, and engines do not store it.
        mount.consistency = 0;
        mount.bind_options.get_or_insert_default();
        mount.volume_options.get_or_insert_default();
        mount.tmpfs_options.get_or_insert_default();
    }
    // The `docker` client sorts these at each update.
    container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    container.ulimits.sort_by(|a, b| a.name.cmp(&b.name));
    container.capability_add.sort();
    container.capability_drop.sort();
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        ContainerSpec, Placement, ResourceRequirements, TaskSpec, container_spec::*,
    };

    use super::*;

    #[test]
    fn what_is_absent_is_filled() {
        let container = ContainerSpec::default();
        let mut spec = ServiceSpec {
            task: Some(TaskSpec {
                runtime: Some(Runtime::Container(container)),
                ..Default::default()
            }),
            ..Default::default()
        };
        fill(&mut spec);
        let task = spec.task();
        assert_eq!(
            task.runtime,
            Some(Runtime::Container(ContainerSpec {
                stop_grace_period: Some(seconds(10)),
                pull_options: Some(PullOptions::default()),
                dns_config: Some(DnsConfig::default()),
                ..Default::default()
            }))
        );
        assert_eq!(task.resources, Some(ResourceRequirements::default()));
        assert_eq!(task.placement, Some(Placement::default()));
        assert_eq!(
            task.restart,
            Some(RestartPolicy {
                condition: RestartCondition::Any.into(),
                delay: Some(seconds(5)),
                ..Default::default()
            })
        );
        let update = Some(UpdateConfig {
            parallelism: 1,
            monitor: Some(seconds(5)),
            ..Default::default()
        });
        assert_eq!(spec.update, update);
        assert_eq!(spec.rollback, update);
    }

    #[test]
    fn what_is_present_stays() {
        let mut spec = ServiceSpec {
            update: Some(UpdateConfig {
                parallelism: 0,
                monitor: Some(seconds(1)),
                ..Default::default()
            }),
            task: Some(TaskSpec {
                restart: Some(RestartPolicy {
                    condition: RestartCondition::None.into(),
                    delay: Some(seconds(0)),
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let before = spec.clone();
        fill(&mut spec);
        assert_eq!(spec.update, before.update);
        assert_eq!(spec.task().restart, before.task().restart);
    }

    fn task(change: impl FnOnce(&mut ContainerSpec)) -> TaskSpec {
        let mount = |target: &str| skep_proto::v1::Mount {
            target: target.to_owned(),
            tmpfs_options: Some(Default::default()),
            ..Default::default()
        };
        let mut container = ContainerSpec {
            healthcheck: Some(Default::default()),
            mounts: vec![mount("/b"), mount("/a")],
            ..Default::default()
        };
        change(&mut container);
        TaskSpec {
            runtime: Some(Runtime::Container(container)),
            ..Default::default()
        }
    }

    #[test]
    fn defaults_and_the_order_of_mounts_do_not_change_the_meaning() {
        let plain = task(|_| {});
        let mut other = task(|it| {
            it.mounts.reverse();
            it.mounts[0].consistency = 2;
        });
        fill_task(&mut other);
        as_engines_store(&mut other, || false);
        assert_ne!(plain, other);
        assert_eq!(canonical(&plain), canonical(&other));
        let impatient = task(|it| it.stop_grace_period = Some(seconds(0)));
        assert_ne!(canonical(&plain), canonical(&impatient));
    }

    #[test]
    fn old_nodes_get_no_tmpfs_options_that_they_would_refuse() {
        let mut spec = task(|it| it.healthcheck = None);
        as_engines_store(&mut spec, || true);
        assert_eq!(spec, task(|it| it.healthcheck = None));
    }
}
