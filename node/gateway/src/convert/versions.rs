//! Removes fields that do not exist in the client's API version.

use crate::api::ServiceSpec;

/// Removes the fields that were added to the Docker API after version `1.minor`. An engine ignores them too.
///
/// For example, a job becomes a service with one replica if the client's version is older than 1.41.
pub fn drop_newer_fields(spec: &mut ServiceSpec, minor: u32) {
    let task = &mut spec.task_template;
    let resources = task.resources.as_mut();
    let container = task.container_spec.as_mut();
    if let Some(resources) = resources {
        if minor < 52 {
            resources.swap_bytes = None;
            resources.memory_swappiness = None;
        }
        if let Some(limits) = &mut resources.limits
            && minor < 41
        {
            limits.pids = 0;
        }
    }
    if let Some(container) = container {
        if minor < 46 {
            container.oom_score_adj = 0;
            let memory = container.mounts.iter_mut();
            for options in memory.filter_map(|mount| mount.tmpfs_options.as_mut()) {
                options.options.clear();
            }
        }
        if minor < 44 {
            if let Some(health) = &mut container.healthcheck {
                health.start_interval = 0;
            }
            if let Some(privileges) = &mut container.privileges {
                privileges.seccomp = None;
                privileges.app_armor = None;
                privileges.no_new_privileges = false;
            }
        }
        if minor < 41 {
            container.capability_add.clear();
            container.capability_drop.clear();
            container.ulimits.clear();
        }
        if minor < 40 {
            container.sysctls.clear();
            let privileges = container.privileges.as_mut();
            if let Some(spec) = privileges.and_then(|it| it.credential_spec.as_mut()) {
                spec.config.clear();
            }
            for config in &mut container.configs {
                config.runtime = None;
            }
        }
    }
    if minor < 41 {
        spec.mode.replicated_job = None;
        spec.mode.global_job = None;
    }
    if let Some(placement) = &mut task.placement
        && minor < 40
    {
        placement.max_replicas = 0;
    }
}
