//! Takes over a project that Docker Compose runs on a node, and hands it back.
//!
//! [`search`] finds the project. [`Adoption::begin`] reads its variables and secrets, and the planner adds its data to
//! the plan as a [`Takeover`]. [`switch::run`] stops the project, applies the plan, and falls back if that fails.

mod calls;
mod changes;
pub mod search;
mod server_files;
pub mod switch;
mod takeover;

use std::{collections::BTreeMap, path::PathBuf};

use skep_compose::VariableFiles;
use skep_proto_internal::adoption::ComposeProject;

pub(crate) use self::takeover::Comparison;
pub use self::takeover::Takeover;

/// A project, with the files that the stack takes from its server.
#[derive(Default)]
pub struct Adoption {
    /// The containers.
    pub project: ComposeProject,
    /// The variables that the cluster must store.
    pub variables: VariableFiles,
    /// The remarks about the variables.
    pub warnings: Vec<String>,
    /// The content of the secrets that the user's machine lacks, by their paths there.
    pub(crate) secrets: BTreeMap<PathBuf, Vec<u8>>,
}

impl std::fmt::Debug for Adoption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Adoption")
            .field("project", &self.project)
            .finish_non_exhaustive()
    }
}
