//! Services.

use skep_proto::v1::{
    self, endpoint_spec::ResolutionMode, list_service_statuses_response::ServiceStatus,
    service_spec::Mode, task_spec::Runtime, update_config::FailureAction,
    update_config::UpdateOrder, update_status::UpdateState,
};

use super::{Invalid, network, task, values, words};
use crate::{api, json::Ratio};

/// Converts a service to the JSON of `GET /services`. Pass a status only if the client asked for it with `status=true`.
pub fn to_json(service: &v1::Service, status: Option<&ServiceStatus>) -> api::Service {
    let meta = service.meta();
    let previous = service.previous_spec.as_ref();
    api::Service {
        id: service.id.clone(),
        version: values::version(meta.version()),
        created_at: values::time(meta.created_at.as_ref()),
        updated_at: values::time(meta.updated_at.as_ref()),
        spec: spec_to_json(service.spec()),
        previous_spec: previous.map(|spec| Box::new(spec_to_json(spec))),
        endpoint: service.endpoint.as_ref().map(endpoint).unwrap_or_default(),
        update_status: scheduled_status(service)
            .or_else(|| service.update_status.as_ref().map(update_status)),
        service_status: status.map(status_to_json),
        job_status: service.job_status.as_ref().map(|status| api::JobStatus {
            job_iteration: values::version(status.job_iteration()),
            last_execution: values::time(status.last_execution.as_ref()),
        }),
    }
}

/// Converts the numbers of a service's tasks to JSON.
pub fn status_to_json(status: &ServiceStatus) -> api::ServiceStatus {
    api::ServiceStatus {
        running_tasks: status.running_tasks,
        desired_tasks: status.desired_tasks,
        completed_tasks: status.completed_tasks,
    }
}

/// Returns a completed update for a scheduled job. Docker's command line then does not wait for its tasks.
fn scheduled_status(service: &v1::Service) -> Option<api::UpdateStatus> {
    skep_model::schedule::is_scheduled(service.spec()).then(|| {
        update_status(&v1::UpdateStatus {
            state: v1::update_status::UpdateState::Completed.into(),
            started_at: service.meta().updated_at,
            completed_at: service.meta().updated_at,
            message: "the job runs on its schedule".to_owned(),
        })
    })
}

/// Converts the spec of a service to JSON, without the registry credentials.
#[allow(deprecated)]
pub fn spec_to_json(spec: &v1::ServiceSpec) -> api::ServiceSpec {
    let mut task_template = task::spec_to_json(spec.task());
    task_template.runtime = task::runtime(spec.task());
    if task_template.networks.is_empty() {
        // Old clients stored the networks in the service spec. Current clients read them only from the task template.
        task_template.networks = spec.networks.iter().map(network::wish).collect();
    }
    api::ServiceSpec {
        name: spec.annotations().name.clone(),
        labels: spec.annotations().labels.clone(),
        task_template,
        mode: mode(spec.mode.as_ref()),
        update_config: spec.update.as_ref().map(update_config),
        rollback_config: spec.rollback.as_ref().map(update_config),
        networks: spec.networks.iter().map(network::wish).collect(),
        endpoint_spec: spec.endpoint.as_ref().map(endpoint_spec),
    }
}

/// Converts the spec of a service for the control API.
///
/// - The caller must replace network names with IDs, which the control API needs.
/// - The caller must generate a name if the spec has none.
/// - Credentials for the registry come in a header, and the caller puts them into the container's
///   `pull_options`. An update without that header keeps those of the current spec.
///
/// # Errors
/// Returns the engine's message if parts of the spec contradict each other or an enum value is unknown.
#[allow(deprecated)]
pub fn spec_from_json(spec: api::ServiceSpec) -> Result<v1::ServiceSpec, Invalid> {
    let mut task_template = spec.task_template;
    if task_template.networks.is_empty() {
        // Clients before API version 1.25 put the networks in the service spec.
        task_template.networks.clone_from(&spec.networks);
    }
    let task = task::spec_from_json(task_template)?;
    let is_plugin = matches!(task.runtime, Some(Runtime::Generic(_)));
    let mode = mode_from_json(spec.mode, is_plugin)?;
    let update = spec.update_config.map(update_config_from_json);
    let rollback = spec.rollback_config.map(update_config_from_json);
    Ok(v1::ServiceSpec {
        annotations: values::annotations(spec.name, spec.labels),
        task: Some(task),
        mode: Some(mode),
        update: update.transpose()?,
        networks: spec
            .networks
            .into_iter()
            .map(network::wish_from_json)
            .collect(),
        endpoint: spec.endpoint_spec.map(endpoint_from_json).transpose()?,
        rollback: rollback.transpose()?,
    })
}

fn mode(mode: Option<&Mode>) -> api::ServiceMode {
    let mut converted = api::ServiceMode::default();
    match mode {
        None => (),
        Some(Mode::Replicated(mode)) => {
            let replicas = Some(mode.replicas);
            converted.replicated = Some(api::Replicated { replicas });
        }
        Some(Mode::Global(_)) => converted.global = Some(api::Global {}),
        Some(Mode::ReplicatedJob(mode)) => {
            converted.replicated_job = Some(api::ReplicatedJob {
                max_concurrent: Some(mode.max_concurrent),
                total_completions: Some(mode.total_completions),
            });
        }
        Some(Mode::GlobalJob(_)) => converted.global_job = Some(api::Global {}),
    }
    converted
}

fn mode_from_json(mode: api::ServiceMode, is_plugin: bool) -> Result<Mode, Invalid> {
    if is_plugin && mode.replicated.is_some() {
        return Err(Invalid::new("plugins must not use replicated mode"));
    }
    let replicated = mode.replicated.map(|mode| {
        let replicas = mode.replicas.unwrap_or(1);
        Mode::Replicated(v1::ReplicatedService { replicas })
    });
    let global = mode.global.map(|_| Mode::Global(v1::GlobalService {}));
    let replicated_job = mode.replicated_job.map(|mode| {
        let max_concurrent = mode.max_concurrent.unwrap_or(1);
        Mode::ReplicatedJob(v1::ReplicatedJob {
            max_concurrent,
            total_completions: mode.total_completions.unwrap_or(max_concurrent),
        })
    });
    let global_job = mode.global_job.map(|_| Mode::GlobalJob(v1::GlobalJob {}));
    let modes = [replicated, global, replicated_job, global_job];
    let mut given = modes.into_iter().flatten();
    let Some(mode) = given.next() else {
        // As in an engine, plugins default to global mode and containers default to one replica.
        return Ok(if is_plugin {
            Mode::Global(v1::GlobalService {})
        } else {
            Mode::Replicated(v1::ReplicatedService { replicas: 1 })
        });
    };
    if given.next().is_some() {
        return Err(Invalid::new("must specify only one service mode"));
    }
    Ok(mode)
}

fn update_config(config: &v1::UpdateConfig) -> api::UpdateConfig {
    api::UpdateConfig {
        parallelism: config.parallelism,
        delay: config.delay.as_ref().map(values::nanos).unwrap_or_default(),
        failure_action: words::word::<FailureAction>(config.failure_action),
        monitor: config
            .monitor
            .as_ref()
            .map(values::nanos)
            .unwrap_or_default(),
        max_failure_ratio: Ratio(config.max_failure_ratio),
        order: words::word::<UpdateOrder>(config.order),
    }
}

fn update_config_from_json(config: api::UpdateConfig) -> Result<v1::UpdateConfig, Invalid> {
    // Engines use a different error format for these two enums.
    let unrecognized =
        |what, word| move |_| Invalid::new(format!("unrecognized update {what} {word}"));
    let failure_action = words::number::<FailureAction>("", &config.failure_action);
    let order = words::number::<UpdateOrder>("", &config.order);
    Ok(v1::UpdateConfig {
        parallelism: config.parallelism,
        delay: Some(values::duration(config.delay)),
        failure_action: failure_action
            .map_err(unrecognized("failure action", &config.failure_action))?,
        monitor: values::set_duration(config.monitor),
        max_failure_ratio: config.max_failure_ratio.0,
        order: order.map_err(unrecognized("order", &config.order))?,
    })
}

fn update_status(status: &v1::UpdateStatus) -> api::UpdateStatus {
    let time = |time: &Option<_>| time.as_ref().map(|time| values::time(Some(time)));
    api::UpdateStatus {
        state: words::word::<UpdateState>(status.state),
        started_at: time(&status.started_at),
        completed_at: time(&status.completed_at),
        message: status.message.clone(),
    }
}

fn endpoint_spec(spec: &v1::EndpointSpec) -> api::EndpointSpec {
    api::EndpointSpec {
        mode: words::word::<ResolutionMode>(spec.mode),
        ports: spec.ports.iter().map(network::port).collect(),
    }
}

fn endpoint_from_json(spec: api::EndpointSpec) -> Result<v1::EndpointSpec, Invalid> {
    let ports = spec.ports.into_iter().map(network::port_from_json);
    Ok(v1::EndpointSpec {
        mode: words::number::<ResolutionMode>("resolution mode", &spec.mode)?,
        ports: ports.collect::<Result<_, _>>()?,
    })
}

fn endpoint(endpoint: &v1::Endpoint) -> api::Endpoint {
    let addresses = endpoint.virtual_ips.iter();
    api::Endpoint {
        spec: endpoint
            .spec
            .as_ref()
            .map(endpoint_spec)
            .unwrap_or_default(),
        ports: endpoint.ports.iter().map(network::port).collect(),
        virtual_ips: addresses
            .map(|address| api::VirtualIp {
                network_id: address.network_id.clone(),
                addr: address.addr.clone(),
            })
            .collect(),
    }
}
