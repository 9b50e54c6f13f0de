//! `swarmctl deploy` and `swarmctl stack`: their flags, builds and output. The rules are in `skep_stack`.

mod builds;
mod deploy;
mod history;
mod lock;
mod ls;
mod rm;
mod show;
mod source;

use clap::{Args, Subcommand};
use skep_stack::state::services;

use super::{Session, list::ListFlags, logs::Logs, service};
use crate::Error;
pub(crate) use deploy::Deploy;

/// The subcommands of `swarmctl stack`.
#[derive(Debug, Subcommand)]
pub(crate) enum StackCommand {
    /// Print the Compose files as one, with all variables replaced
    Config(source::Source),
    /// The same as `swarmctl deploy`
    Deploy(Deploy),
    /// List the deploys of a stack
    History(history::History),
    /// Show the logs of all services of a stack
    #[command(mut_arg("name", |name| name.value_name("STACK").help("Name of the stack")))]
    Logs(Logs),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// List the tasks of a stack
    Ps(Ps),
    /// Remove the services, networks, secrets and configs of stacks; volumes stay
    #[command(visible_alias = "remove")]
    Rm(rm::Rm),
    /// Return to an earlier deploy; this does not undo migrations
    Rollback(deploy::Rollback),
}

/// Lists the tasks of a stack, including replaced ones.
#[derive(Debug, Args)]
pub(crate) struct Ps {
    #[command(flatten)]
    list: ListFlags,
    /// Name of the stack
    stack: String,
}

impl StackCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        match self {
            Self::Config(source) => {
                let project = source.load(session)?;
                session.print_values(&project.to_json(), || project.to_yaml())
            }
            Self::Deploy(command) => Box::pin(command.run(session)).await,
            Self::History(command) => command.run(session).await,
            Self::Logs(command) => command.of_stack(session).await,
            Self::Ls(command) => command.run(session).await,
            Self::Ps(Ps { list, stack }) => {
                let services = services(&session.connect().await?, &stack).await?;
                let names = services
                    .iter()
                    .map(|it| it.spec().annotations().name.clone());
                service::Ps::new(list, names.collect()).run(session).await
            }
            Self::Rm(command) => Box::pin(command.run(session)).await,
            Self::Rollback(command) => Box::pin(command.run(session)).await,
        }
    }
}
