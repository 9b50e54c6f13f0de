//! The flags that choose Compose files.

use std::path::PathBuf;

use clap::Args;
use skep_compose::{Options, Problem, Project};

use crate::{
    Error,
    commands::{
        Session,
        project::{Disk, options},
    },
};

/// Chooses the files of a project.
#[derive(Debug, Args)]
pub(crate) struct Source {
    /// Compose file, or - for standard input; later files change earlier ones [default: compose.yaml and
    /// compose.override.yaml, or docker-compose.yml]
    #[arg(
        short,
        long = "file",
        value_name = "FILE",
        short_alias = 'c',
        alias = "compose-file"
    )]
    files: Vec<PathBuf>,
    /// Name of the stack [default: `name` in the file, or else the name of its directory]
    #[arg(long, value_name = "STACK")]
    name: Option<String>,
    /// File of variables, instead of .env
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Vec<PathBuf>,
    /// Include the services of this profile
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
}

impl Source {
    pub(super) fn options(&self) -> Result<Options, Error> {
        let path = |it: &PathBuf| {
            if it.as_os_str() == "-" {
                "/dev/stdin".into()
            } else {
                it.clone()
            }
        };
        Ok(Options {
            files: self.files.iter().map(path).collect(),
            env_files: self.env_files.clone(),
            name: self.name.clone(),
            profiles: self.profiles.clone(),
            ..options()?
        })
    }

    /// Reads the project without its stored variables, and prints its warnings.
    pub(super) fn load(self, session: &mut Session<'_>) -> Result<Project, Error> {
        let project = Project::load(&self.options()?, &Disk).map_err(mistake)?;
        warn(session, &project.warnings)?;
        Ok(project)
    }
}

pub(crate) fn mistake(problem: Problem) -> Error {
    Error::Stack(problem.to_string())
}

pub(super) fn warn(session: &mut Session<'_>, warnings: &[Problem]) -> Result<(), Error> {
    session.print_warnings(&warnings.iter().map(Problem::to_string).collect::<Vec<_>>())
}
