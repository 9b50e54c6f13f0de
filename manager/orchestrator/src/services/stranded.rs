//! Finds the tasks that a faulty disk holds up, and that could run elsewhere.

use skep_model::{
    disk_fault,
    service::{container, is_global},
};
use skep_proto::v1::mount::Type;
use skep_store::Task;

use super::context::Context;
use crate::{facts::node_of, volumes::is_tied};

/// Whether a task is on a node with a faulty disk, and could run elsewhere without any data.
///
/// Its node may be unable to report its end, so its successor does not wait for that.
pub(super) fn is_stranded(context: &Context<'_>, task: &Task) -> bool {
    node_of(context.snapshot, task).is_some_and(disk_fault::affects_all_tasks)
        && !is_global(context.service.spec())
        && context.job_iteration().is_none()
        && !is_tied(task)
        && !writes_to_mount(task)
}

/// Storage that all nodes share ties no task, but two tasks could write to it at once.
fn writes_to_mount(task: &Task) -> bool {
    let mut mounts = container(task.spec())
        .into_iter()
        .flat_map(|spec| &spec.mounts);
    mounts.any(|mount| !mount.readonly && mount.r#type() != Type::Tmpfs)
}
