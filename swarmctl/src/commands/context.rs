//! `swarmctl context`: named connections to managers.

use std::path::PathBuf;

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use serde_json::{Value, json};

use super::{Session, many::Many};
use crate::{
    DEFAULT_SOCKET, Error,
    host::{CertificateFiles, Context, Contexts, DEFAULT_CONTEXT, Host, KEY_VARIABLE, check_name},
    output::{Format, Table},
};

/// The environment variables that override the current context.
const VARIABLES: [&str; 4] = [KEY_VARIABLE, "SWARM_HOST", "SWARM_SOCKET", "SWARM_CONTEXT"];

/// The subcommands of `swarmctl context`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Create a context
    Create(Create),
    /// Show contexts as JSON
    Inspect(Inspect),
    /// List contexts. A star marks the current one
    #[command(visible_alias = "list")]
    Ls(Ls),
    /// Remove contexts, and the keys that `login` has made for them
    #[command(visible_alias = "remove")]
    Rm(Rm),
    /// Print the name of the context that commands use
    Show,
    /// Choose the context that commands use
    Use(Use),
}

/// Creates a context: a name for a manager.
///
/// It contains the paths of certificates, and not their content. So new certificates can replace the files.
#[derive(Debug, Args)]
pub(crate) struct Create {
    /// Name of the context
    #[arg(value_name = "NAME", value_parser = check_name)]
    name: String,
    /// Manager: ssh://[USER@]HOST[:PORT][/SOCKET], tcp://HOST:PORT or unix:///SOCKET
    #[arg(long, value_name = "URL")]
    host: String,
    #[command(flatten)]
    files: CertificateFiles,
    /// Description for lists
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    description: String,
}

/// Shows contexts as JSON.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    /// Names [default: the context that commands use]
    #[arg(value_name = "CONTEXT")]
    names: Vec<String>,
}

/// Lists contexts.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// Print names only
    #[arg(short, long)]
    quiet: bool,
}

/// Removes contexts.
#[derive(Debug, Args)]
pub(crate) struct Rm {
    /// Names
    #[arg(required = true, value_name = "CONTEXT", value_parser = NonEmptyStringValueParser::new())]
    names: Vec<String>,
    /// Remove the current context, too. Commands then use the manager on this machine
    #[arg(short, long)]
    force: bool,
}

/// Chooses the context that commands use.
///
/// A command takes the first of these: --host, --socket or --context; SWARM_KEY; SWARM_HOST; SWARM_SOCKET; SWARM_CONTEXT; the
/// context that this command has chosen; the manager on this machine.
#[derive(Debug, Args)]
pub(crate) struct Use {
    /// Name. `default` is the manager on this machine
    #[arg(value_name = "CONTEXT", value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

impl ContextCommand {
    pub(crate) fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let contexts = Contexts::read()?;
        match self {
            Self::Create(command) => command.run(session, contexts),
            Self::Inspect(command) => command.run(session, &contexts),
            Self::Ls(command) => command.run(session, &contexts),
            Self::Rm(command) => command.run(session, contexts),
            Self::Show => Ok(writeln!(session.io.out, "{}", used(session, &contexts))?),
            Self::Use(command) => command.run(session, contexts),
        }
    }
}

/// Returns the name of the context that commands use. Returns `default` if a flag or variable names a manager directly.
fn used(session: &Session<'_>, contexts: &Contexts) -> String {
    let name = session.manager.context(contexts);
    name.unwrap_or_else(|| DEFAULT_CONTEXT.to_owned())
}

impl Create {
    fn run(self, session: &mut Session<'_>, mut contexts: Contexts) -> Result<(), Error> {
        let host = self.host.parse::<Host>().map_err(Error::Usage)?;
        if contexts.contexts.contains_key(&self.name) {
            let name = &self.name;
            let text =
                format!("context {name} exists; remove it first: swarmctl context rm {name}");
            return Err(Error::Usage(text));
        }
        self.files.check(&host)?;
        let files = match host {
            Host::Tcp(_) => {
                self.files.read()?;
                self.files.absolute()?
            }
            _ => self.files,
        };
        let exposed = files.exposed_key().map(|key| {
            let key = key.display();
            format!("Other users of this machine can read the private key. Run: chmod 600 {key}")
        });
        let context = Context {
            host: self.host,
            description: self.description,
            files,
            ..Context::default()
        };
        contexts.contexts.insert(self.name.clone(), context);
        contexts.write()?;
        writeln!(session.io.out, "{}", self.name)?;
        session.print_note(exposed)
    }
}

/// Returns a context as JSON.
fn value(name: &str, contexts: &Contexts) -> Result<Value, Error> {
    let mut value = match name {
        DEFAULT_CONTEXT => json!({ "host": format!("unix://{DEFAULT_SOCKET}") }),
        name => serde_json::to_value(contexts.get(name)?)
            .map_err(|error| Error::Json(error.to_string()))?,
    };
    value["name"] = name.into();
    Ok(value)
}

impl Inspect {
    fn run(mut self, session: &mut Session<'_>, contexts: &Contexts) -> Result<(), Error> {
        if self.names.is_empty() {
            self.names.push(used(session, contexts));
        }
        for name in &self.names {
            let value = value(name, contexts)?;
            session.print_values(&value, || format!("{value:#}\n"))?;
        }
        Ok(())
    }
}

impl Ls {
    fn run(self, session: &mut Session<'_>, contexts: &Contexts) -> Result<(), Error> {
        let used = used(session, contexts);
        let mut table = Table::new(["NAME", "DESCRIPTION", "HOST"]);
        for name in contexts.names() {
            let value = value(&name, contexts)?;
            match &session.format {
                _ if self.quiet => writeln!(session.io.out, "{name}")?,
                Format::Json => writeln!(session.io.out, "{value}")?,
                Format::Table | Format::Template(_) => {
                    let is_marked = name == used && session.is_for_people();
                    let text = |key: &str| value[key].as_str().unwrap_or_default().to_owned();
                    let name = format!("{name}{}", if is_marked { " *" } else { "" });
                    table.row([name, text("description"), text("host")]);
                }
            }
        }
        match self.quiet || session.format == Format::Json {
            true => Ok(()),
            false => session.print_table(&table),
        }
    }
}

impl Rm {
    fn run(self, session: &mut Session<'_>, mut contexts: Contexts) -> Result<(), Error> {
        let mut many = Many::default();
        for name in &self.names {
            let is_current = contexts.current.as_ref() == Some(name);
            if let Err(error) = contexts.get(name) {
                many.failed(error);
            } else if is_current && !self.force {
                let text =
                    format!("context {name} is in use; choose another one first, or add --force");
                many.failed(Error::Usage(text));
            } else {
                let removed = contexts.contexts.remove(name).unwrap_or_default();
                if let Some(key) = removed.host.strip_prefix("key://").map(PathBuf::from)
                    && key == Contexts::key_file(name)?
                {
                    // It may be gone already.
                    let _ = std::fs::remove_file(key);
                }
                contexts.current.take_if(|_| is_current);
                contexts.write()?;
                many.done(session, name)?;
            }
        }
        many.finish(session)
    }
}

impl Use {
    fn run(self, session: &mut Session<'_>, mut contexts: Contexts) -> Result<(), Error> {
        contexts.current = match self.name.as_str() {
            DEFAULT_CONTEXT => None,
            name => {
                contexts.get(name)?;
                Some(name.to_owned())
            }
        };
        contexts.write()?;
        writeln!(session.io.out, "{}", self.name)?;
        let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let note = VARIABLES.into_iter().find(is_set);
        session.print_note(
            note.map(|name| format!("{name} is set and has precedence over this context.")),
        )
    }
}
