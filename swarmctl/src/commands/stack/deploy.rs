//! `swarmctl deploy` and `swarmctl stack rollback`.

use std::time::Duration;

use clap::Args;
use serde_json::json;
use skep_client::Client;
use skep_compose::{Build, Problem, Project};
use skep_model::{
    cluster_image,
    service::{container, is_job},
};
use skep_proto::skep::{ClusterImage, stack_revision::Outcome};

use super::{
    apply,
    builds::{BuildFlags, Built},
    forecast, history,
    lock::with_lock,
    plan::{Action, Choices, Plan, runs_in_deploy},
    rollout,
    source::{self, Disk, Source},
    state::State,
    versions,
};
use crate::{
    Error,
    commands::Session,
    output::{Format, Table},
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
pub(super) struct Flags {
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Remove the services of the stack that the file does not have; their volumes stay
    #[arg(long)]
    prune: bool,
    /// Wait only for the services that others depend on
    #[arg(short, long)]
    pub detach: bool,
    /// Do not show progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Fail if no further task of a service becomes ready in this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    pub timeout: Duration,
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
pub(super) struct Planned {
    pub state: State,
    pub plan: Plan,
    /// The revision to which a rollback returns, or 0.
    pub rollback_to: u64,
    /// The images that have not been built yet.
    pub builds: Vec<Build>,
}

impl Planned {
    /// Whether the last deploy has succeeded with the same result.
    fn is_unchanged(&self) -> bool {
        let last = self.state.history.last();
        self.plan.changes_nothing()
            && last
                .is_some_and(|it| it.outcome() == Outcome::Done && *it.spec() == self.plan.record)
    }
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
    let (mut planned, warnings) = plan(&client, stack, goal, &[], flags).await?;
    source::warn(session, &warnings)?;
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
            (planned, _) = plan(&client, stack, goal, &built.stored, flags).await?;
        }
    }
    if flags.dry_run {
        let warnings = forecast::warnings(&client, &planned).await;
        planned.plan.warnings.extend(warnings);
        return show(session, goal, &planned);
    }
    if built.new.is_empty() && planned.is_unchanged() && !planned.state.is_locked {
        show(session, goal, &planned)?;
        return confirm(session, &client, &planned, flags).await;
    }
    let work = async |session: &mut Session<'_>, lock: &_| {
        let images = built.push(session, &client).await?;
        // Another deploy may have ended meanwhile.
        let (now, _) = plan(&client, stack, goal, &images, flags).await?;
        show(session, goal, &now)?;
        // With containerd's store, Docker reports another ID than the cluster has. Only the push shows that the image is the same.
        match now.is_unchanged() && !planned.state.is_locked {
            true => confirm(session, &client, &now, flags).await,
            false => Box::pin(apply::apply(session, &client, now, lock, flags)).await,
        }
    };
    with_lock(session, &client, stack, work).await
}

/// Waits until the services of an unchanged stack run.
async fn confirm(
    session: &mut Session<'_>,
    client: &Client,
    planned: &Planned,
    flags: &Flags,
) -> Result<(), Error> {
    let Planned { state, plan, .. } = planned;
    Box::pin(rollout::run(session, client, state, plan, None, flags)).await?;
    session.print_line(&format!("{} is up to date.", state.stack))
}

/// Returns the warnings about the files too. The names of `built` count even if another push has moved them.
async fn plan(
    client: &Client,
    stack: &str,
    goal: &Goal,
    built: &[ClusterImage],
    flags: &Flags,
) -> Result<(Planned, Vec<Problem>), Error> {
    let state = State::read(client, stack).await?;
    let mut choices = Choices {
        prune: flags.prune,
        ..Default::default()
    };
    let mut unbuilt = Vec::new();
    let (mut wanted, rollback_to) = match goal {
        Goal::Files {
            project,
            force,
            building,
        } => {
            choices.force = *force;
            let mut wanted = project.stack(&Disk, &state.services).map_err(refusal)?;
            versions::choose(client, &state, &mut wanted).await?;
            unbuilt = building.choose(&mut wanted.builds, &state.images)?;
            let images = [built, &state.images].concat();
            for service in &mut wanted.spec.services {
                for spec in service.spec.iter_mut().chain(&mut service.docker_spec) {
                    let image = container(spec.task()).map(|it| it.image.clone());
                    let is_built = wanted
                        .builds
                        .iter()
                        .any(|it| Some(&it.image) == image.as_ref());
                    match cluster_image::pin(spec.task_mut(), &images) {
                        Err(missing) if !is_built => return Err(refusal(vec![missing])),
                        _ => {}
                    }
                }
            }
            (wanted, 0)
        }
        Goal::Revision(number) => {
            choices.is_rollback = true;
            let revision = history::earlier(&state, *number)?;
            let spec = revision.spec().clone();
            (
                skep_compose::Stack {
                    spec,
                    ..Default::default()
                },
                revision.number,
            )
        }
    };
    for service in &mut wanted.spec.services {
        flags.registry.apply(service.spec_mut())?;
        // `docker stack deploy` has the same flag.
        service
            .docker_spec
            .iter_mut()
            .try_for_each(|it| flags.registry.apply(it))?;
    }
    let mut plan = Plan::new(&state, wanted.spec, wanted.payloads, choices).map_err(refusal)?;
    plan.warnings.append(&mut unbuilt);
    Ok((
        Planned {
            state,
            plan,
            rollback_to,
            builds: if built.is_empty() {
                wanted.builds
            } else {
                Vec::new()
            },
        },
        wanted.warnings,
    ))
}

fn refusal(reasons: Vec<impl ToString>) -> Error {
    let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
    Error::Stack(format!(
        "{}\nNothing was changed.",
        reasons.join("\nError: ")
    ))
}

fn show(session: &mut Session<'_>, goal: &Goal, planned: &Planned) -> Result<(), Error> {
    let Planned {
        state,
        plan,
        rollback_to,
        builds,
    } = planned;
    session.print_warnings(&plan.warnings)?;
    let stack = &state.stack;
    match goal {
        Goal::Files { project, .. } => {
            session.print_line(&format!("Stack {stack}, from {}", project.files.join(", ")))?
        }
        Goal::Revision(_) => {
            session.print_line(&format!("Stack {stack}, from revision {rollback_to}"))?;
            let jobs = state.own_services().filter(|it| runs_in_deploy(it.spec()));
            let jobs: Vec<_> = jobs
                .map(|it| it.spec().annotations().name.as_str())
                .collect();
            let jobs = if jobs.is_empty() {
                String::new()
            } else {
                format!(", and these jobs do not run: {}", jobs.join(", "))
            };
            session.print_warnings(&[format!(
                "a rollback does not undo migrations: the data in volumes stays as it is{jobs}"
            )])?;
        }
    }
    let rows = rows(plan, builds);
    if session.format == Format::Json {
        let changes = rows.iter().map(|[action, kind, name, details]| json!({ "action": action, "kind": kind, "name": name, "details": details }));
        session.print_values(
            &json!({ "stack": stack, "plan": changes.collect::<Vec<_>>() }),
            String::new,
        )?;
    } else {
        let mut table = Table::new(["ACTION", "KIND", "NAME", "DETAILS"]);
        rows.into_iter().for_each(|row| table.row(row));
        session.print_table(&table)?;
    }
    Ok(session.io.out.flush()?)
}

fn rows(plan: &Plan, builds: &[Build]) -> Vec<[String; 4]> {
    let mut rows = Vec::new();
    let mut add = |row: [&str; 4]| rows.push(row.map(str::to_owned));
    for build in builds {
        add([
            "build",
            "image",
            &build.image,
            &format!(
                "from {}; if it changes, its services are updated",
                build.context
            ),
        ]);
    }
    for service in &plan.removed {
        add(["remove", "service", &service.spec().annotations().name, ""]);
    }
    for network in &plan.networks {
        add(["create", "network", &network.annotations().name, ""]);
    }
    for payload in &plan.payloads {
        let kind = if payload.is_secret {
            "secret"
        } else {
            "config"
        };
        add(["create", kind, &payload.spec.annotations().name, ""]);
    }
    for step in &plan.steps {
        let (action, mut details) = match &step.action {
            Action::Create => (
                "create",
                container(step.spec.task())
                    .map(|it| skep_model::image::without_digest(&it.image).to_owned())
                    .unwrap_or_default(),
            ),
            Action::Update(changes) => ("update", changes.join(", ")),
            Action::Recreate => ("recreate", "mode; it stops first".to_owned()),
            Action::Keep => ("keep", String::new()),
        };
        let after: Vec<_> = step
            .dependencies
            .iter()
            .map(|it| it.service.as_str())
            .collect();
        if !after.is_empty() && step.action != Action::Keep {
            details += &format!("; after {}", after.join(", "));
        }
        let kind = if is_job(&step.spec) { "job" } else { "service" };
        add([action, kind, step.name(), &details]);
    }
    rows
}
