//! `swarmctl deploy` and `swarmctl stack rollback`.

use std::time::Duration;

use clap::Args;
use skep_client::Client;
use skep_compose::{Build, Problem, Project, Stack};
use skep_proto::skep::ClusterImage;
use skep_stack::{Choices, Event, Lock, Options, Plan, State, forecast, history};

use super::{
    builds::{BuildFlags, Built},
    lock::{self, with_lock},
    show,
    source::{self, Disk, Source},
};
use crate::{
    Error,
    commands::Session,
    spec::{RegistryFlags, values},
};

/// Shows what a Compose file changes in the cluster, makes these changes, and waits until the services run.
#[derive(Debug, Args)]
pub(crate) struct Deploy {
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    flags: Flags,
    /// Replace the tasks of unchanged services too, and run all jobs without a schedule again
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    building: BuildFlags,
}

/// Returns the services of a stack to an earlier deploy, with its secrets and configs. Jobs do not run again, and no data
/// changes.
#[derive(Debug, Args)]
pub(crate) struct Rollback {
    /// Name of the stack
    stack: String,
    /// Number from `stack history` [default: the good one before the present one]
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
    /// Do not show progress
    #[arg(short, long)]
    quiet: bool,
    /// Fail if no further task of a service becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    timeout: Duration,
    #[command(flatten)]
    registry: RegistryFlags,
}

/// The origin of the specs.
enum Goal {
    Files {
        project: Box<Project>,
        force: bool,
        building: BuildFlags,
    },
    Revision(Option<u64>),
}

/// A plan, with the state from which it was made.
struct Planned {
    state: State,
    plan: Plan,
    /// The files or the revision, for people.
    origin: String,
    /// The images that have not been built yet.
    builds: Vec<Build>,
    /// The warnings about the files.
    problems: Vec<Problem>,
}

impl Deploy {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let project = Box::new(self.source.load(session)?);
        let stack = project.name.clone();
        let goal = Goal::Files {
            project,
            force: self.force,
            building: self.building,
        };
        Box::pin(deploy(session, &stack, &goal, &self.flags)).await
    }
}

impl Rollback {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        Box::pin(deploy(
            session,
            &self.stack,
            &Goal::Revision(self.to),
            &self.flags,
        ))
        .await
    }
}

async fn deploy(
    session: &mut Session<'_>,
    stack: &str,
    goal: &Goal,
    flags: &Flags,
) -> Result<(), Error> {
    let client = session.connect().await?;
    // A mistake in the files must not wait for the builds.
    let mut planned = plan(&client, stack, goal, &[], flags).await?;
    source::warn(session, &planned.problems)?;
    let mut built = Built::default();
    if let Goal::Files { building, .. } = goal
        && !planned.builds.is_empty()
        && !flags.dry_run
    {
        built = building
            .run(
                session,
                &client,
                &planned.builds,
                &planned.state.images,
                flags.quiet,
            )
            .await?;
        if built.new.is_empty() {
            planned = plan(&client, stack, goal, &built.stored, flags).await?;
        }
    }
    if flags.dry_run {
        let warnings = forecast::warnings(&client, &planned.state, &planned.plan).await;
        planned.plan.warnings.extend(warnings);
        return planned.show(session, goal);
    }
    if built.new.is_empty() && planned.plan.is_done(&planned.state) && !planned.state.is_locked {
        planned.show(session, goal)?;
        return planned.run(session, &client, None, flags).await;
    }
    let work = async |session: &mut Session<'_>, lock: &_| {
        let images = built.push(session, &client).await?;
        // Another deploy may have ended meanwhile.
        let now = plan(&client, stack, goal, &images, flags).await?;
        now.show(session, goal)?;
        // With containerd's store, Docker reports another ID than the cluster has. Only the push shows that the image is the same.
        let is_done = now.plan.is_done(&now.state) && !planned.state.is_locked;
        now.run(session, &client, (!is_done).then_some(lock), flags)
            .await
    };
    with_lock(session, &client, stack, work).await
}

impl Planned {
    fn show(&self, session: &mut Session<'_>, goal: &Goal) -> Result<(), Error> {
        session.print_warnings(&self.plan.warnings)?;
        session.print_line(&format!("Stack {}, from {}", self.state.stack, self.origin))?;
        if let Goal::Revision(_) = goal {
            session.print_warnings(&[show::rollback_warning(&self.state)])?;
        }
        show::plan(session, &self.state.stack, &self.plan, &self.builds)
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
            return session.print_line(&format!("{stack} is up to date."));
        };
        let number = Box::pin(skep_stack::apply(
            client, state, plan, lock, options, report,
        ))
        .await?;
        session.print_line(&match flags.detach {
            true => format!("{stack} has revision {number}; `swarmctl stack ps {stack}` shows whether its tasks run."),
            false => format!("{stack} runs revision {number}."),
        })
    }
}

/// Reads the cluster, and makes the plan. The names of `built` count even if another push has moved them.
async fn plan(
    client: &Client,
    stack: &str,
    goal: &Goal,
    built: &[ClusterImage],
    flags: &Flags,
) -> Result<Planned, Error> {
    let state = State::read(client, stack).await?;
    let mut choices = Choices {
        prune: flags.prune,
        ..Default::default()
    };
    let mut unbuilt = Vec::new();
    let (mut wanted, origin) = match goal {
        Goal::Files {
            project,
            force,
            building,
        } => {
            choices.force = *force;
            let wanted = project.stack(&Disk, &state.services);
            let mut wanted = wanted.map_err(skep_stack::Error::mistakes)?;
            unbuilt = building.choose(&mut wanted.builds, &state.images)?;
            let images = [built, &state.images].concat();
            skep_stack::prepare(client, &state, &mut wanted, &images).await?;
            (wanted, project.files.join(", "))
        }
        Goal::Revision(number) => {
            let revision = history::earlier(&state, *number)?;
            choices.rollback_to = Some(revision.number);
            let spec = revision.spec().clone();
            (
                Stack {
                    spec,
                    ..Default::default()
                },
                format!("revision {}", revision.number),
            )
        }
    };
    for service in &mut wanted.spec.services {
        // `docker stack deploy` has the same flag.
        let mut specs = service.spec.iter_mut().chain(&mut service.docker_spec);
        specs.try_for_each(|spec| flags.registry.apply(spec))?;
    }
    let mut plan = Plan::new(&state, wanted.spec, wanted.payloads, choices)?;
    plan.warnings.append(&mut unbuilt);
    wanted.builds.retain(|_| built.is_empty());
    Ok(Planned {
        state,
        plan,
        origin,
        builds: wanted.builds,
        problems: wanted.warnings,
    })
}
