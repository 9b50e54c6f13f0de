//! `swarmctl deploy` and `swarmctl stack rollback`.

use std::time::Duration;

use clap::Args;
use skep_client::Client;
use skep_model::{https::PROXY, rights::Level};
use skep_stack::{
    Action, Event, Lock, Options, forecast, history, planned_volumes, points, rights,
};

use super::{
    builds::Built,
    consent::{self, Loss},
    lock::{self, with_lock},
    planner::{FileFlags, Goal, Planned, Planner},
    show,
    source::{self, Source},
};
use crate::{
    Error,
    commands::{Session, https::status::announce, project::or_this_stack},
    spec::{RegistryFlags, values},
};

/// Shows what a Compose file changes in the cluster, makes these changes, and waits until the services run.
#[derive(Debug, Args)]
pub(crate) struct Deploy {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    flags: Flags,
    /// Change nothing, and exit with 5 if a deploy would change something
    #[arg(long, conflicts_with = "dry_run")]
    check: bool,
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
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, Args)]
struct Flags {
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Remove the services of the stack that the file does not have; their volumes stay
    #[arg(long)]
    prune: bool,
    /// Wait only for the services that others depend on
    #[arg(short, long)]
    detach: bool,
    /// Change the services without taking a recovery point on their standbys
    #[arg(long)]
    no_point: bool,
    /// Do not show progress
    #[arg(short, long)]
    quiet: bool,
    /// Fail if no further task of a service becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    timeout: Duration,
    #[command(flatten)]
    registry: RegistryFlags,
}

impl Deploy {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let project = Box::new(self.source.load(session)?);
        let stack = project.name.clone();
        let goal = Goal::Files(project, self.files);
        Box::pin(deploy(session, &stack, &goal, &self.flags, self.check)).await
    }
}

impl Rollback {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let stack = or_this_stack(self.stack)?;
        Box::pin(deploy(
            session,
            &stack,
            &Goal::Revision(self.to),
            &self.flags,
            false,
        ))
        .await
    }
}

async fn deploy(
    session: &mut Session<'_>,
    stack: &str,
    goal: &Goal,
    flags: &Flags,
    is_check: bool,
) -> Result<(), Error> {
    let client = session.connect().await?;
    session.require(Level::Deployer, Some(stack))?;
    let mut planner = Planner {
        client: &client,
        stack,
        goal,
        prune: flags.prune,
        registry: &flags.registry,
        uploads: Default::default(),
        findings: Default::default(),
    };
    // A mistake in the files must not wait for the builds.
    let mut planned = planner.plan(&[], false).await?;
    source::warn(session, &planned.problems)?;
    let is_limited = rights::check(&client, stack, &planned.plan, &[])
        .await?
        .is_limited;
    if let Goal::Revision(_) = goal {
        planned.name_points(session, &client).await?;
    }
    if flags.dry_run || is_check {
        session.print_warnings(&Vec::from_iter(planned.losses.iter().map(Loss::refusal)))?;
    } else {
        consent::ask(session, &planned.losses)?;
    }
    let accepted = std::mem::take(&mut planned.losses);
    let mut built = Built::default();
    if let Goal::Files(_, files) = goal
        && !planned.builds.is_empty()
        && !flags.dry_run
    {
        built = files
            .building
            .run(
                session,
                &client,
                &planned.builds,
                &planned.state.images,
                flags.quiet,
            )
            .await?;
        if built.new.is_empty() {
            planned = planner.plan(&built.stored, false).await?;
        } else if is_limited {
            let names = Vec::from_iter(built.new.iter().flat_map(|new| new.image.names.clone()));
            rights::check(&client, stack, &planned.plan, &names).await?;
        }
    }
    let has_content = !built.new.is_empty()
        || !planner
            .uploads
            .missing(&planned.state, &planned.plan)
            .is_empty();
    if flags.dry_run || is_check {
        let warnings = forecast::warnings(&client, &planned.state, &planned.plan).await;
        planned.plan.warnings.extend(warnings);
        planned.show(session, &planner).await?;
        return match is_check && (has_content || !planned.plan.changes_nothing()) {
            true => Err(Error::Differs),
            false => Ok(()),
        };
    }
    if !has_content && planned.plan.is_done(&planned.state) && !planned.state.is_locked {
        planned.show(session, &planner).await?;
        return planned.run(session, &client, None, flags).await;
    }
    let work = async |session: &mut Session<'_>, lock: &_| {
        let images = built
            .push(
                session,
                &client,
                &planned.state,
                &planned.builds,
                is_limited,
                flags.quiet,
            )
            .await?;
        // Another deploy may have ended meanwhile.
        let now = planner.plan(&images, true).await?;
        rights::check(&client, stack, &now.plan, &[]).await?;
        // A question here would block the renewal of the lock.
        consent::refuse(&(&now.losses - &accepted))?;
        now.show(session, &planner).await?;
        for position in planner.uploads.missing(&now.state, &now.plan) {
            planner
                .uploads
                .push(session, &client, stack, position, flags.quiet)
                .await?;
        }
        let is_done = now.plan.is_done(&now.state) && !planned.state.is_locked;
        if !flags.no_point {
            let report = &mut |event| lock::print(session, stack, 0, event);
            points::take(&client, &now.state, &now.plan, report).await?;
        }
        now.run(session, &client, (!is_done).then_some(lock), flags)
            .await
    };
    with_lock(session, &client, stack, work).await
}

impl Planned {
    async fn show(&self, session: &mut Session<'_>, planner: &Planner<'_>) -> Result<(), Error> {
        session.print_warnings(&self.plan.warnings)?;
        session.print_line(&format!("Stack {}, from {}", self.state.stack, self.origin))?;
        if let Goal::Revision(_) = planner.goal {
            session.print_warnings(&[history::rollback_warning(&self.state)])?;
        }
        let uploads = planner.uploads.missing(&self.state, &self.plan).into_iter();
        let uploads = Vec::from_iter(uploads.map(|position| planner.uploads.name(position)));
        let volumes = Box::pin(planned_volumes::read(
            planner.client,
            &self.state,
            &self.plan,
        ))
        .await;
        show::plan(session, self, &uploads, &volumes)?;
        let changed = self
            .plan
            .steps
            .iter()
            .filter(|step| step.action != Action::Keep);
        let doubled = Vec::from_iter(
            changed
                .map(|step| step.name())
                .filter(|name| self.plan.doubled.contains(*name)),
        );
        if !doubled.is_empty() {
            session.print_line(&format!(
                "An update briefly runs the old and the new task side by side in {}. To prevent that, set `deploy.update_config.order: stop-first`.",
                doubled.join(", ")
            ))?;
        }
        Ok(())
    }

    /// Prints the addresses of the stack. The deploy has succeeded, even if the managers do not answer now.
    async fn announce(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        flags: &Flags,
    ) -> Result<(), Error> {
        let mut networks = self
            .plan
            .steps
            .iter()
            .flat_map(|step| &step.spec.task().networks);
        if networks.any(|network| network.target == PROXY)
            && let Err(error) = announce(session, client, &self.state.stack, !flags.detach).await
        {
            session.print_warnings(&[format!("cannot read the certificates: {error}")])?;
        }
        Ok(())
    }

    /// Applies the plan. Without the lock, only waits until the services of the unchanged stack run.
    async fn run(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        lock: Option<&Lock>,
        flags: &Flags,
    ) -> Result<(), Error> {
        let (Self { state, plan, .. }, stack) = (self, &self.state.stack);
        let options = Options {
            detach: flags.detach,
            timeout: flags.timeout,
        };
        let width = plan.steps.iter().map(|step| step.name().len()).max();
        let report = &mut |event: Event| match event {
            Event::Progress { .. } if flags.quiet => {}
            event => lock::print(session, stack, width.unwrap_or(0), event),
        };
        let Some(lock) = lock else {
            skep_stack::confirm(client, state, plan, options, report).await?;
            self.announce(session, client, flags).await?;
            return session.print_line(&format!("{stack} is up to date."));
        };
        let number = Box::pin(skep_stack::apply(
            client, state, plan, lock, options, report,
        ))
        .await?;
        self.name_single_copies(session)?;
        self.announce(session, client, flags).await?;
        session.print_line(&match flags.detach {
            true => format!("{stack} has revision {number}; `swarmctl stack ps {stack}` shows whether its tasks run."),
            false => format!("{stack} runs revision {number}."),
        })
    }
}
