//! The job that runs one command with the settings of a service. This module does no I/O.

use skep_model::{
    labels::{self, AFFINITIES, CONSTRAINTS, NEAR, SHARES, STACK, TOGETHER},
    volume::{anonymous, writers},
};
use skep_proto::v1::{HealthConfig, ReplicatedJob, RestartPolicy, ServiceSpec, service_spec::Mode};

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
