//! `swarmctl deploy` and `swarmctl stack`: their flags, builds and output. The rules are in `skep_stack`.

mod builds;
mod copy;
mod deletions;
mod deploy;
mod expire;
mod flags;
mod hand_back;
mod history;
mod limit;
pub(super) mod lock;
mod ls;
mod outage;
mod points;
mod power;
mod release;
mod rm;
pub(super) mod run;
mod scan;
mod show;
mod source;
mod uploads;
mod workspace;

use clap::{Args, Subcommand};
use skep_stack::{State, Switch, state::services};

pub(crate) use self::{deploy::Deploy, lock::user, run::Run, source::mistake};
use super::{Session, list::ListFlags, logs::Logs, project::or_this_stack, service};
use crate::Error;

/// The subcommands of `swarmctl stack`.
#[derive(Debug, Subcommand)]
pub(crate) enum StackCommand {
    /// Print the Compose files as one, with all variables replaced
    Config(source::Source),
    /// Replace the data of a stack by a copy of another's
    Copy(copy::Copy),
    /// The same as `swarmctl deploy`
    Deploy(Deploy),
    /// Remove a preview now, or change or cancel its expiry
    Expire(expire::Expire),
    /// Return an adopted stack to Docker Compose
    HandBack(hand_back::HandBack),
    /// List the deploys of a stack
    History(history::History),
    Limit(limit::Limit),
    /// Show the logs of all services of a stack
    #[command(mut_arg("name", |name| name.value_name("STACK").required(false).help("Name of the stack [default: the \
        stack of this directory]")))]
    Logs(Logs),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(ls::Ls),
    /// Show what stays up, what waits and which data is lost if a server dies
    Outage(outage::Outage),
    /// List the tasks of a stack
    Ps(Ps),
    /// Replace the tasks of a stack, or of some of its services
    Restart(power::Restart),
    /// Remove the services, networks, secrets and configs of stacks; volumes stay without --volumes
    #[command(visible_alias = "remove")]
    Rm(rm::Rm),
    /// Roll back to an earlier deploy; this does not undo migrations
    Rollback(deploy::Rollback),
    /// Start the services that `stack stop` has stopped
    Start(power::Power),
    /// Stop the tasks of a stack, or of some of its services; their data stays
    Stop(power::Power),
}

/// Lists the tasks of a stack, including replaced ones.
#[derive(Debug, Args)]
pub(crate) struct Ps {
    #[command(flatten)]
    list: ListFlags,
    /// Name of the stack [default: the stack of this directory]
    stack: Option<String>,
}

impl StackCommand {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        match self {
            Self::Config(source) => {
                let project = source.load(session)?;
                session.print_values(&project.to_json(), || project.to_yaml())
            }
            Self::Copy(command) => Box::pin(command.run(session)).await,
            Self::Expire(command) => Box::pin(command.run(session)).await,
            Self::Deploy(command) => Box::pin(command.run(session)).await,
            Self::HandBack(command) => Box::pin(command.run(session)).await,
            Self::History(command) => command.run(session).await,
            Self::Limit(command) => command.run(session).await,
            Self::Logs(command) => command.of_stack(session).await,
            Self::Ls(command) => command.run(session).await,
            Self::Outage(command) => Box::pin(command.run(session)).await,
            Self::Ps(Ps { list, stack }) => {
                let (client, stack) = (session.connect().await?, or_this_stack(stack)?);
                let services = services(&client, &stack).await?;
                let names = services
                    .iter()
                    .map(|service| service.spec().annotations().name.clone());
                let has_note = session.is_for_people() && !list.quiet;
                service::Ps::new(list, names.collect()).run(session).await?;
                match has_note {
                    true => {
                        session.print_note(history::running(&State::read(&client, &stack).await?))
                    }
                    false => Ok(()),
                }
            }
            Self::Restart(command) => Box::pin(command.run(session)).await,
            Self::Start(command) => Box::pin(command.run(session, Switch::Start)).await,
            Self::Stop(command) => Box::pin(command.run(session, Switch::Stop)).await,
            Self::Rm(command) => Box::pin(command.run(session)).await,
            Self::Rollback(command) => Box::pin(command.run(session)).await,
        }
    }
}
