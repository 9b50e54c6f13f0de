//! The parts of a service's spec.

use skep_proto::{
    v1::{
        ContainerSpec, NetworkAttachmentConfig, ServiceSpec, TaskSpec, service_spec::Mode,
        task_spec::Runtime,
    },
    v1::{Mount, mount::bind_options::Propagation},
};

/// Whether the tasks of the service run until they complete.
pub fn is_job(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, Some(Mode::ReplicatedJob(_) | Mode::GlobalJob(_)))
}

/// Whether the service has one task on each suitable node.
pub fn is_global(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, Some(Mode::Global(_) | Mode::GlobalJob(_)))
}

/// Sets the number of replicas, or the completions of a job.
///
/// # Errors
/// Says why a global service has no such number.
pub fn scale(spec: &mut ServiceSpec, tasks: u64) -> Result<(), &'static str> {
    match spec
        .mode
        .get_or_insert(Mode::Replicated(Default::default()))
    {
        Mode::Replicated(service) => service.replicas = tasks,
        Mode::ReplicatedJob(job) => job.total_completions = tasks,
        Mode::Global(_) | Mode::GlobalJob(_) => {
            return Err(
                "a global service has one task per node, so its number of tasks cannot be set",
            );
        }
    }
    Ok(())
}

/// Returns the container of a task. `None` for other runtimes.
pub fn container(task: &TaskSpec) -> Option<&ContainerSpec> {
    match &task.runtime {
        Some(Runtime::Container(container)) => Some(container),
        _ => None,
    }
}

/// Returns the networks in the field that old clients use. Newer ones set them in the task spec.
#[allow(deprecated)]
pub fn service_networks(spec: &ServiceSpec) -> &[NetworkAttachmentConfig] {
    &spec.networks
}

/// Whether a bind mount passes the mounts of the container on to the host.
pub fn is_shared(mount: &Mount) -> bool {
    let propagation = mount.bind_options.unwrap_or_default().propagation();
    matches!(propagation, Propagation::Shared | Propagation::Rshared)
}
