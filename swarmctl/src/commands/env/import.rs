//! `swarmctl env import`.

use std::path::{Path, PathBuf};

use clap::Args;
use skep_compose::{PROJECT_NAME, Project, VariableFiles};
use skep_model::variables::DOTENV;
use skep_stack::variables;

use super::{FileFlag, StackFlags, Target};
use crate::{
    Error,
    commands::{Session, git, project::Disk, stack::mistake},
};

/// Store the variables of .env and of each `env_file`, so that a clean clone can deploy
#[derive(Debug, Args)]
pub(crate) struct Import {
    #[command(flatten)]
    stack: StackFlags,
    #[command(flatten)]
    place: FileFlag,
    /// Do not ask before stored values are replaced
    #[arg(short, long)]
    yes: bool,
    /// File of variables, or - for standard input. It stands for .env, unless a service names it as its `env_file`
    /// [default: .env and each `env_file`, except those in Git]
    #[arg(value_name = "FILE")]
    path: Option<PathBuf>,
}

impl Import {
    pub(super) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let target = self.stack.open(session).await?;
        let found = match &self.path {
            Some(path) => read_one(&target, path, self.place.chosen())?,
            None if self.place.chosen().is_some() => {
                return Err(Error::Usage("--for needs a FILE to import".to_owned()));
            }
            None => read_all(session, &target)?,
        };
        if found
            .get(DOTENV)
            .is_some_and(|variables| variables.contains_key(PROJECT_NAME))
        {
            session.print_warnings(&[format!(
                "{PROJECT_NAME} is not stored; add `name: {}` to the Compose file, so that a clone deploys the same stack",
                target.stack
            )])?;
        }
        let files = variables::importable(&found);
        if files.is_empty() {
            return Err(Error::Stack(
                "there are no variables to import; name their file".to_owned(),
            ));
        }
        // The files may be for development, and the cluster may have the only copy of a password.
        let replaced = variables::replaced(&target.options.stored, &files);
        if !replaced.is_empty() && !self.yes {
            session.io.confirm(&format!(
                "{} has other values for {}. Replace them?",
                target.stack,
                replaced.join(", ")
            ))?;
        }
        target.store(session, &files).await
    }
}

fn read_all(session: &mut Session<'_>, target: &Target) -> Result<VariableFiles, Error> {
    let project = Project::load(&target.options, &Disk).map_err(mistake)?;
    session.print_warnings(&Vec::from_iter(
        project.warnings.iter().map(ToString::to_string),
    ))?;
    let mut files = project.variable_files;
    // A stored value would hide each later commit to the file.
    let is_committed =
        |file: &String| git::is_committed(&skep_compose::join(&project.directory, file));
    for (file, _) in files.extract_if(.., |file, _| is_committed(file)) {
        session.print_line(&format!(
            "{file} is in Git, so each clone has it, and it is not imported."
        ))?;
    }
    Ok(files)
}

fn read_one(target: &Target, path: &Path, chosen: Option<String>) -> Result<VariableFiles, Error> {
    let path = if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    };
    let read = || Project::read_variables(path, &target.options, &Disk).map_err(mistake);
    if let Some(file) = chosen {
        return Ok([(file, read()?)].into());
    }
    // The project may need the very variables that are about to be imported.
    let mut options = target.options.clone();
    options
        .stored
        .entry(DOTENV.to_owned())
        .or_default()
        .extend(read().unwrap_or_default());
    let own = Project::load(&options, &Disk).ok().and_then(|mut project| {
        let file = project.relative(path).display().to_string();
        project
            .variable_files
            .remove_entry(&file)
            .filter(|(_, variables)| !variables.is_empty())
    });
    Ok([own.map_or_else(
        || read().map(|variables| (DOTENV.to_owned(), variables)),
        Ok,
    )?]
    .into())
}
