//! A task that runs as a process, with its files and control groups.

use std::path::PathBuf;

use super::{files, host::Host, marks::Marks, spec::ProcessSpec};
use crate::{
    dependencies::Dependencies,
    executor::{TaskContext, TaskRecord, local::user},
};

/// A task, and the host facilities that run it as a process.
#[derive(Clone, Debug)]
pub(super) struct ProcessTask {
    pub(super) host: Host,
    pub(super) task_id: String,
    pub(super) marks: Marks,
    /// The directory of the task.
    pub(super) dir: PathBuf,
    pub(super) record: TaskRecord,
    dependencies: Dependencies,
}

impl ProcessTask {
    pub(super) fn new(host: Host, context: &TaskContext) -> Self {
        Self {
            host,
            task_id: context.task.id.clone(),
            marks: Marks::new(&context.task.id, &context.state_dir),
            dir: context.dir.clone(),
            record: context.record.clone(),
            dependencies: context.dependencies.clone(),
        }
    }

    /// Creates the files and control groups of the task. Existing ones are replaced.
    pub(super) fn create(&self, spec: &ProcessSpec) -> Result<(), String> {
        let owner = user::resolve(&spec.user)?;
        let id = &self.task_id;
        spec.routing.save(&self.dir)?;
        files::place(&spec.files, id, &self.dir, &self.dependencies, owner)?;
        self.host.cgroups.create(id, &spec.limits.group)
    }

    /// Whether the files and control groups exist. They do not survive a restart of the machine.
    pub(super) fn exists(&self, spec: &ProcessSpec) -> bool {
        let files = spec.files.is_empty() || files::find(&self.task_id, &self.dir).is_some();
        files && (spec.limits.group.is_empty() || self.host.cgroups.has(&self.task_id))
    }
}
