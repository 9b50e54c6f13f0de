//! The flags that select a manager, and their precedence.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use clap::{ArgMatches, Args, builder::NonEmptyStringValueParser, parser::ValueSource};

use super::{
    CertificateFiles, Contexts, DEFAULT_CONTEXT, Host, KEY_VARIABLE, KeySource, Manager, Ssh,
};
use crate::{DEFAULT_SOCKET, Error};

/// The flags that choose a manager.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Manager")]
pub(crate) struct ManagerFlags {
    /// Control socket of a manager. Separate several sockets with colons to use the first one that answers
    #[arg(
        short,
        long = "socket",
        global = true,
        env = "SWARM_SOCKET",
        hide_env_values = true,
        default_value = DEFAULT_SOCKET,
        value_delimiter = ':',
        num_args = 1,
        value_name = "PATH"
    )]
    pub sockets: Vec<PathBuf>,
    /// Manager on another machine: ssh://[USER@]HOST[:PORT][/SOCKET], which needs swarmctl there, tcp://HOST:PORT
    /// with certificates, or key:///FILE with the key of a user, which can also be in $SWARM_KEY
    #[arg(
        short = 'H',
        long,
        env = "SWARM_HOST",
        hide_env_values = true,
        value_name = "URL"
    )]
    host: Option<Host>,
    /// Context to use for this command. See `swarmctl context`
    #[arg(
        long,
        global = true,
        env = "SWARM_CONTEXT",
        hide_env_values = true,
        value_name = "CONTEXT",
        value_parser = NonEmptyStringValueParser::new()
    )]
    context: Option<String>,
    #[command(flatten)]
    files: CertificateFiles,
    /// The flag that takes precedence. [`Self::resolve_precedence`] sets it.
    #[arg(skip)]
    decisive: Decisive,
}

/// The flag that names the manager.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Decisive {
    /// No flag is set, so the current context applies.
    #[default]
    Nothing,
    /// The variable with a key.
    Key,
    Host,
    Socket,
    Context,
}

impl ManagerFlags {
    /// Determines which flag takes precedence. Command-line flags override environment variables. The variables have
    /// the same precedence as in Docker's client.
    ///
    /// # Errors
    /// If the command line names a manager and a context.
    pub(crate) fn resolve_precedence(&mut self, matches: &ArgMatches) -> Result<(), String> {
        let flags = [
            ("host", Decisive::Host),
            ("sockets", Decisive::Socket),
            ("context", Decisive::Context),
        ];
        let from = |source| {
            let given = flags
                .into_iter()
                .filter(move |(id, _)| matches.value_source(id) == Some(source));
            given.map(|(_, flag)| flag)
        };
        let typed: Vec<_> = from(ValueSource::CommandLine).collect();
        if typed.len() > 1 && typed.contains(&Decisive::Context) {
            return Err(
                "--context names a manager already; leave out --host and --socket".to_owned(),
            );
        }
        // A script may have used the name for another purpose.
        let is_ours = std::env::var(KEY_VARIABLE).is_ok_and(|text| text.contains("skep-"));
        let key = is_ours.then_some(Decisive::Key);
        let mut found = typed
            .into_iter()
            .chain(key)
            .chain(from(ValueSource::EnvVariable));
        self.decisive = found.next().unwrap_or_default();
        Ok(())
    }

    /// Returns the name of the selected context, or `None` if a flag names a manager.
    pub(crate) fn context(&self, contexts: &Contexts) -> Option<String> {
        let name = match self.decisive {
            Decisive::Key | Decisive::Host | Decisive::Socket => return None,
            Decisive::Context => self.context.clone(),
            Decisive::Nothing => contexts.current.clone(),
        };
        Some(name.unwrap_or_else(|| DEFAULT_CONTEXT.to_owned()))
    }

    /// Returns the name that the user has given for a context that the command creates.
    ///
    /// # Errors
    /// If a flag or variable names a manager or certificates. Later commands would not use the context.
    pub(crate) fn new_context(&self) -> Result<Option<&str>, Error> {
        let has_files = self.files != CertificateFiles::default();
        match self.decisive {
            Decisive::Nothing | Decisive::Context if !has_files => Ok(self.context.as_deref()),
            _ => Err(Error::Usage(
                "this command finds its manager itself; leave out --host, --socket and certificates, \
                 and unset SWARM_KEY, SWARM_HOST and SWARM_SOCKET"
                    .to_owned(),
            )),
        }
    }

    /// Returns the selected manager. Certificate flags override the certificates of a context.
    ///
    /// # Errors
    /// If there is no such context, if the contexts cannot be read, or if there are files for a manager that needs
    /// none.
    pub(crate) fn manager(&self) -> Result<Manager, Error> {
        let mut manager = self.named()?;
        manager.files = self.files.clone().or(manager.files);
        manager.files.check(&manager.host)?;
        Ok(manager)
    }

    /// Returns the servers that the selected context knows, by the IDs of their nodes.
    pub(crate) fn servers(&self) -> Result<BTreeMap<String, Ssh>, Error> {
        let contexts = Contexts::read()?;
        let context = self
            .context(&contexts)
            .and_then(|name| contexts.contexts.get(&name));
        let urls = context.into_iter().flat_map(|context| &context.servers);
        Ok(urls
            .filter_map(|(id, url)| Some((id.clone(), Ssh::server(url).ok()?)))
            .collect())
    }

    fn named(&self) -> Result<Manager, Error> {
        // A flag that names a manager must work even if the contexts cannot be read.
        match (self.decisive, &self.host) {
            (Decisive::Host, Some(host)) => return Ok(host.clone().into()),
            (Decisive::Key, _) => return Ok(Host::Key(KeySource::Variable).into()),
            (Decisive::Socket, _) => return Ok(Host::Sockets(self.sockets.clone()).into()),
            _ => {}
        }
        let contexts = Contexts::read()?;
        match self.context(&contexts) {
            Some(name) if name != DEFAULT_CONTEXT => contexts.get(&name)?.manager(&name),
            // A pipeline has no other manager, and must learn what is wrong with its variable.
            _ if std::env::var_os(KEY_VARIABLE).is_some()
                && !Path::new(DEFAULT_SOCKET).exists() =>
            {
                Ok(Host::Key(KeySource::Variable).into())
            }
            _ => Ok(Host::Sockets(vec![DEFAULT_SOCKET.into()]).into()),
        }
    }
}
