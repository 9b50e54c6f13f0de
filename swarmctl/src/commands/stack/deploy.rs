//! `swarmctl deploy` and `swarmctl stack rollback`.

use clap::Args;
use skep_client::Client;
use skep_compose::{Confidential, Options, Project, VariableFiles};
use skep_model::rights::Level;
use skep_stack::{
    State,
    adoption::{Adoption, search},
    consent::Harm,
    planner::Goal,
    variables,
};

use super::{
    flags::{FileFlags, Flags},
    release::Release,
    source::{self, Source},
};
use crate::{
    Error, Exit,
    commands::{
        Session, git,
        project::{Disk, or_this_stack},
    },
};

/// Shows what a Compose file changes in the cluster, makes these changes, and waits until the services run.
#[derive(Debug, Args)]
pub(crate) struct Deploy {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    files: FileFlags,
}

/// Returns the services of a stack to an earlier deploy, with its secrets and configs. Jobs do not run again, and no data
/// changes.
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// Name of the stack [default: the stack of this directory]
    stack: Option<String>,
    /// Revision from `stack history` [default: the last successful revision before the current one]
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Roll back even if that changes skep.domain.password or skep.domain.allow, or brings an old password back
    #[arg(long)]
    allow_old_protection: bool,
    #[command(flatten)]
    flags: Flags,
}

impl Deploy {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut options = self.source.options()?;
        let stack = Project::locate(&options, &Disk)
            .map_err(source::mistake)?
            .name;
        let client = match session.connect().await {
            Ok(client) => client,
            Err(error) => return Err(offline(session, &options, error)),
        };
        session.require(Level::Deployer, Some(&stack))?;
        let (stored, state) = read(&client, &stack).await?;
        (options.name, options.stored) = (Some(stack.clone()), stored);
        let mut choices = self.files.options();
        choices.adoption = Box::pin(self.adoption(session, &client, &state, &mut options)).await?;
        let project = Project::load(&options, &Disk).map_err(source::mistake)?;
        let confidential = project.confidential.clone();
        session.confidential = confidential.clone();
        source::warn(session, &project.warnings)?;
        let release = Release {
            client: &client,
            stack: &stack,
            goal: &Goal::Files(Box::new(project), Box::new(choices)),
            flags: &self.flags,
            files: Some(&self.files),
        };
        Box::pin(release.run(session, state))
            .await
            .map_err(|error| hide(&confidential, error))
    }

    /// Looks for a Compose project, unless the stack has services and the user has not asked for it.
    async fn adoption(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        state: &State,
        options: &mut Options,
    ) -> Result<Option<Adoption>, Error> {
        if self.files.adopt {
            session.require(Level::Admin, None)?;
        } else if self.files.no_adopt || state.own_services().next().is_some() {
            return Ok(None);
        }
        let found = search::find(client, state).await?;
        if !self.files.adopt {
            return session
                .print_warnings(&search::check_absent(state, &found)?)
                .map(|()| None);
        }
        let Some(project) = search::choose(state, found)? else {
            return Ok(None);
        };
        Ok(Some(
            Adoption::begin(client, project, options, &Disk, git::is_committed).await?,
        ))
    }
}

/// Reads the stored variables of a stack, and the cluster.
async fn read(client: &Client, stack: &str) -> Result<(VariableFiles, State), Error> {
    let (stored, state) = tokio::join!(
        Box::pin(variables::for_deploy(client, stack)),
        Box::pin(State::read(client, stack)),
    );
    Ok((stored?, state?))
}

/// Removes the stored values from an error.
fn hide(confidential: &Confidential, error: Error) -> Error {
    match confidential.hide(&error.to_string()) {
        text if text == error.to_string() => error,
        text if error.exit() == Exit::NotConverged => Error::Rollout(text),
        text => Error::Stack(text),
    }
}

/// Returns a mistake in the files in place of a failed connection. Stored variables might correct that mistake.
fn offline(session: &mut Session<'_>, options: &Options, error: Error) -> Error {
    let Err(problem) = Project::load(options, &Disk) else {
        return error;
    };
    let warned = session.print_warnings(&[format!("the stored variables are missing: {error}")]);
    warned.err().unwrap_or_else(|| source::mistake(problem))
}

impl Rollback {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let (stack, client) = (or_this_stack(self.stack)?, session.connect().await?);
        session.require(Level::Deployer, Some(&stack))?;
        let release = Release {
            client: &client,
            stack: &stack,
            goal: &Goal::Revision {
                number: self.to,
                allowed: self.allow_old_protection.then_some(Harm::OldProtection),
            },
            flags: &self.flags,
            files: None,
        };
        let (stored, state) = read(&client, &stack).await?;
        let services = state.own_services();
        let names =
            Vec::from_iter(services.map(|service| service.spec().annotations().name.clone()));
        let confidential = Confidential::new(&stored, &names);
        session.confidential = confidential.clone();
        Box::pin(release.run(session, state))
            .await
            .map_err(|error| hide(&confidential, error))
    }
}
