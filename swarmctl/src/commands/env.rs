//! `swarmctl env`: the variables that the cluster stores for a stack.

mod import;
mod ls;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use skep_client::Client;
use skep_compose::{Options, Precedence, Project, VariableFiles};
use skep_model::{rights::Level, variables::is_name};
use skep_proto_internal::variables::{ChangeVariablesRequest, Variable};
use skep_stack::variables::{self, Detail};

use super::{
    Session,
    project::{self, Disk},
    stack::mistake,
};
use crate::Error;

/// The size of the largest value that is read from the standard input, in bytes.
const MAX_VALUE: u64 = 1 << 20;

/// The subcommands of `swarmctl env`.
#[derive(Debug, Subcommand)]
pub(crate) enum EnvCommand {
    Import(import::Import),
    /// List the stored variables of a stack
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Remove stored variables; the next deploy applies that
    #[command(visible_aliases = ["remove", "unset"])]
    Rm(Rm),
    /// Store variables; the next deploy applies them
    Set(Set),
}

impl EnvCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        match self {
            Self::Import(command) => command.run(session).await,
            Self::Ls(command) => command.run(session).await,
            Self::Rm(command) => command.run(session).await,
            Self::Set(command) => command.run(session).await,
        }
    }
}

/// Chooses a stack, and its Compose files.
#[derive(Debug, Args)]
struct StackFlags {
    /// Name of the stack [default: the stack of this directory]
    #[arg(long, value_name = "STACK", alias = "stack")]
    name: Option<String>,
    /// Compose file, as for `swarmctl deploy`
    #[arg(short, long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// A stack whose variables a command changes.
struct Target {
    client: Client,
    stack: String,
    /// They have the stored variables.
    options: Options,
}

impl StackFlags {
    /// Returns the options for the project, with the name of its stack.
    fn options(self) -> Result<Options, Error> {
        let mut options = Options {
            files: self.files,
            name: self.name,
            // A clean clone must also find the files of the other profiles.
            profiles: vec!["*".to_owned()],
            precedence: Precedence::Files,
            ..project::options()?
        };
        if options.name.is_none() {
            options.name = Some(match Project::locate(&options, &Disk) {
                Ok(location) => location.name,
                Err(problem) if problem.place.file.is_empty() && options.files.is_empty() => {
                    return Err(Error::Usage(
                        "this directory has no Compose file; name the stack with --name".to_owned(),
                    ));
                }
                Err(problem) => return Err(mistake(problem)),
            });
        }
        Ok(options)
    }

    async fn open(self, session: &mut Session<'_>) -> Result<Target, Error> {
        let (mut options, client) = (self.options()?, session.connect().await?);
        let stack = options.name.clone().unwrap_or_default();
        session.require(Level::Deployer, Some(&stack))?;
        options.stored = variables::by_file(
            variables::list(&client, &stack, Detail::Values)
                .await?
                .unwrap_or_default(),
        );
        Ok(Target {
            client,
            stack,
            options,
        })
    }
}

impl Target {
    /// Stores variables, and names each file that has got some.
    async fn store(&self, session: &mut Session<'_>, files: &VariableFiles) -> Result<(), Error> {
        let request = ChangeVariablesRequest {
            stack: self.stack.clone(),
            set: variables::flatten(files),
            ..Default::default()
        };
        variables::change(&self.client, request).await?;
        for (file, stored) in files {
            let names = Vec::from_iter(stored.keys().map(String::as_str)).join(", ");
            session.print_line(&format!("{} has stored {names} for {file}.", self.stack))?;
        }
        session.print_line("The next deploy applies the variables.")
    }
}

/// Chooses the file for which variables stand.
#[derive(Debug, Args)]
struct FileFlag {
    /// Path of the `env_file` that the variables belong to, relative to the project directory [default: the files that
    /// have the variable, or else .env]
    #[arg(long = "for", value_name = "FILE")]
    file: Option<PathBuf>,
}

impl FileFlag {
    fn chosen(&self) -> Option<String> {
        let path = self.file.as_ref()?;
        Some(path.strip_prefix(".").unwrap_or(path).display().to_string())
    }

    fn files(
        &self,
        name: &str,
        stored: &VariableFiles,
        local: &VariableFiles,
    ) -> Result<Vec<String>, Error> {
        match self.chosen() {
            Some(file) => Ok(vec![file]),
            None => Ok(variables::files_with(name, stored, local)?),
        }
    }
}

/// Stores variables of a stack.
#[derive(Debug, Args)]
pub(crate) struct Set {
    #[command(flatten)]
    stack: StackFlags,
    #[command(flatten)]
    place: FileFlag,
    /// Variables. A name alone takes its value from the standard input, which keeps it out of the shell's history
    #[arg(value_name = "NAME[=VALUE]", required = true)]
    variables: Vec<String>,
}

impl Set {
    async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let pairs = Vec::from_iter(
            self.variables
                .iter()
                .map(|text| match text.split_once('=') {
                    Some((name, value)) => (name, Some(value)),
                    None => (&**text, None),
                }),
        );
        if pairs.iter().any(|(name, _)| !is_name(name)) {
            return Err(Error::Usage(skep_model::variables::Error::Name.to_string()));
        }
        if pairs.len() > 1 && pairs.iter().any(|(_, value)| value.is_none()) {
            return Err(Error::Usage("write NAME=VALUE for each variable, or one NAME alone to read its value from the input".to_owned()));
        }
        let target = self.stack.open(session).await?;
        // The project may need the very variable that is about to be set.
        let local = Project::load(&target.options, &Disk)
            .map(|project| project.variable_files)
            .unwrap_or_default();
        let mut files = VariableFiles::new();
        for (name, value) in pairs {
            let value =
                value.map_or_else(|| read_value(session, name), |value| Ok(value.to_owned()))?;
            for file in self.place.files(name, &target.options.stored, &local)? {
                files
                    .entry(file)
                    .or_default()
                    .insert(name.to_owned(), value.clone());
            }
        }
        target.store(session, &files).await
    }
}

fn read_value(session: &mut Session<'_>, name: &str) -> Result<String, Error> {
    let value = match session.io.input {
        None => session.io.read_secret(&format!("Value of {name}: "))?,
        Some(_) => String::from_utf8(session.io.read_all(MAX_VALUE)?)
            .map_err(|_| Error::Input("it is not UTF-8".to_owned()))?,
    };
    // The input is empty if the password manager before the pipe has failed.
    match value.strip_suffix('\n').unwrap_or(&value) {
        "" => Err(Error::Input(format!(
            "it is empty; write `{name}=` for an empty value"
        ))),
        value => Ok(value.to_owned()),
    }
}

/// Removes variables of a stack.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    #[command(flatten)]
    stack: StackFlags,
    #[command(flatten)]
    place: FileFlag,
    /// Names of variables
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

impl Rm {
    async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let Target {
            client,
            stack,
            options,
        } = self.stack.open(session).await?;
        let mut remove = Vec::new();
        for name in &self.names {
            let files = self
                .place
                .files(name, &options.stored, &VariableFiles::new())?;
            remove.extend(files.into_iter().map(|file| Variable {
                file,
                name: name.clone(),
                ..Default::default()
            }));
        }
        variables::change(
            &client,
            ChangeVariablesRequest {
                stack,
                remove,
                ..Default::default()
            },
        )
        .await?;
        Ok(self
            .names
            .iter()
            .try_for_each(|name| writeln!(session.io.out, "{name}"))?)
    }
}
