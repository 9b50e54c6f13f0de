//! The flags that choose Compose files, and the access to the files of this machine.

use std::{
    env,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use skep_compose::{Entry, Files, Options, Problem, Project};

use crate::{Error, commands::Session};

/// The number of names of a directory that are read. No upload can have as many.
const MAX_NAMES: usize = 10_000;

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
    /// Reads the project, and prints its warnings.
    pub(super) fn load(self, session: &mut Session<'_>) -> Result<Project, Error> {
        let directory = env::current_dir()
            .map_err(|error| Error::Input(format!("the working directory: {error}")))?;
        let variables = env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let path = |it: PathBuf| {
            if it.as_os_str() == "-" {
                "/dev/stdin".into()
            } else {
                it
            }
        };
        let options = Options {
            directory,
            variables: variables.collect(),
            files: self.files.into_iter().map(path).collect(),
            env_files: self.env_files,
            name: self.name,
            profiles: self.profiles,
        };
        let project =
            Project::load(&options, &Disk).map_err(|problem| Error::Stack(problem.to_string()))?;
        warn(session, &project.warnings)?;
        Ok(project)
    }
}

pub(super) fn warn(session: &mut Session<'_>, warnings: &[Problem]) -> Result<(), Error> {
    session.print_warnings(&warnings.iter().map(Problem::to_string).collect::<Vec<_>>())
}

/// The files of this machine.
pub(super) struct Disk;

impl Files for Disk {
    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        let mut data = Vec::new();
        File::open(path)?
            .take(limit as u64)
            .read_to_end(&mut data)?;
        Ok(data)
    }

    fn entry(&self, path: &Path, follow: bool) -> io::Result<Entry> {
        let metadata = if follow {
            fs::metadata(path)
        } else {
            fs::symlink_metadata(path)
        }?;
        if metadata.is_dir() {
            let names = fs::read_dir(path)?.take(MAX_NAMES);
            let names = names.map(|it| Ok(it?.file_name().to_string_lossy().into_owned()));
            return names.collect::<io::Result<_>>().map(Entry::Directory);
        }
        Ok(match metadata.is_file() {
            true => Entry::File(metadata.permissions().mode()),
            false => Entry::Other,
        })
    }
}
