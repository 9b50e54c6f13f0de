//! The user's machine, as the planner of a deploy sees it.

use std::path::PathBuf;

use skep_compose::{Files, Project, Source};
use skep_proto::v1::ServiceSpec;
use skep_stack::{
    planner::Workspace,
    rules::{Deletion, Scanned},
};

use super::{deletions, uploads::Uploads};
use crate::{Error, commands::project::Disk, spec::RegistryFlags};

/// Reads each uploaded file once for all plans of a command.
pub(super) struct Machine<'a> {
    pub registry: &'a RegistryFlags,
    /// The paths of `--upload`.
    pub requested: &'a [PathBuf],
    pub uploads: Uploads,
}

impl Workspace for Machine<'_> {
    type Error = Error;

    fn files(&self) -> &dyn Files {
        &Disk
    }

    fn scan(&mut self, project: &Project, sources: &[Source]) -> Result<Vec<Scanned>, Error> {
        self.uploads.read(project, sources, self.requested)?;
        Ok(self.uploads.scanned.clone())
    }

    fn add_login(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        self.registry.apply(spec)
    }

    fn lost_data(&self, deletion: &Deletion) -> Option<String> {
        deletions::loss(deletion)
    }
}
