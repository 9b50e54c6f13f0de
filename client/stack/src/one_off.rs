//! The job that runs one command with the settings of a service. This module does no I/O.

use skep_model::{
    backup::{named_by, recorded_names, temporary_volume},
    labels::{
        self, AFFINITIES, CONSTRAINTS, DUMP_REPLACES, NEAR, NETWORK_OF, SHARES, STACK, TOGETHER,
    },
    service::container,
    upload::{self, Upload},
    volume::{self, anonymous, directory, writers},
};
use skep_proto::v1::{
    HealthConfig, Mount, Placement, ReplicatedJob, RestartPolicy, ServiceSpec, mount::Type,
    service_spec::Mode,
};

use crate::{
    power::Switch,
    rules::{container_mut, first_task},
};

/// Returns the spec of the job. Nothing must take it for the service, so it has no ports, names, hooks and labels of proxies.
pub fn spec(service: &ServiceSpec, suffix: &str) -> ServiceSpec {
    let mut spec = Switch::Start
        .apply(service)
        .unwrap_or_else(|| service.clone());
    let written = writers::written(&first_task(&spec)).join(",");
    let annotations = spec.annotations_mut();
    annotations.name = format!("{:.50}-run-{suffix}", annotations.name);
    let inherited = [
        STACK,
        CONSTRAINTS.name,
        AFFINITIES.name,
        NEAR.name,
        TOGETHER.name,
    ];
    annotations
        .labels
        .retain(|label, _| inherited.contains(&label.as_str()));
    // The user has asked for this second writer.
    annotations
        .labels
        .extend((!written.is_empty()).then(|| (SHARES.name.to_owned(), written)));
    if let Some(container) = container_mut(&mut spec) {
        container.labels.retain(|label, _| {
            label.starts_with("skep.") && !labels::HOOKS.contains(&label.as_str())
                || label == labels::STACK
        });
        container.healthcheck = Some(HealthConfig {
            test: vec!["NONE".to_owned()],
            ..Default::default()
        });
        for mount in &mut container.mounts {
            mount.source = mount.source.replace(anonymous::SLOT, "1");
        }
    }
    let mut task = spec.task().clone();
    task.restart = Some(RestartPolicy::default());
    for network in &mut task.networks {
        (network.aliases, network.addresses) = Default::default();
    }
    ServiceSpec {
        annotations: spec.annotations,
        task: Some(task),
        mode: Some(Mode::ReplicatedJob(ReplicatedJob {
            max_concurrent: 1,
            total_completions: 1,
        })),
        ..Default::default()
    }
}

/// Returns the job in which a dump is loaded on a node. It has no network, and none of the data of the service.
///
/// Each mount that the dump replaces leads to its [`temporary_volume`].
pub fn for_restore(service: &ServiceSpec, node_id: &str) -> ServiceSpec {
    let mut job = spec(service, "restore");
    job.annotations_mut()
        .labels
        .retain(|label, _| label == STACK);
    job.task_mut().networks.clear();
    job.task_mut().placement = Some(Placement {
        constraints: vec![format!("node.id=={node_id}")],
        ..Placement::default()
    });
    let replaced = named_by(service, &DUMP_REPLACES);
    let isolate = |mount: &Mount| {
        let empty = Mount {
            r#type: Type::Volume.into(),
            target: mount.target.clone(),
            ..Mount::default()
        };
        if replaced.contains(&mount) {
            let name = recorded_names(service, vec![mount], &[]).pop_first();
            let options = mount.volume_options.clone();
            return Mount {
                source: temporary_volume(&name.unwrap_or_default()),
                volume_options: options.filter(|_| directory::of(mount).is_none()),
                ..empty
            };
        }
        match Upload::of(mount) {
            // These files can be the settings of the database.
            Some(Upload { id, .. }) if !id.is_empty() => {
                let (mut copy, mode) = (empty, upload::Mode::Copy);
                copy.readonly = true;
                Upload { id, mode }.set(&mut copy);
                copy.volume_options.get_or_insert_default().subpath =
                    mount.volume_options.clone().unwrap_or_default().subpath;
                copy
            }
            _ if volume::holds_data(mount) || mount.r#type() == Type::Volume => empty,
            _ => mount.clone(),
        }
    };
    if let (Some(own), Some(copy)) = (container(service.task()), container_mut(&mut job)) {
        copy.mounts = own.mounts.iter().map(isolate).collect();
        copy.labels.remove(NETWORK_OF.name);
        // The check says when the database is ready. It must not end the task under the load of the restore.
        copy.healthcheck = Some(HealthConfig {
            retries: i32::MAX,
            ..own.healthcheck.clone().unwrap_or_default()
        });
    }
    job
}
