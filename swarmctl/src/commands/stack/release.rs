//! Runs a deploy or a rollback: asks for consent, builds, uploads, and shows the progress.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::OptionFuture;
use skep_client::Client;
use skep_model::https::PROXY;
use skep_stack::{
    Event, Lock, Options, State,
    adoption::switch,
    consent::{self, Loss},
    expiry, forecast,
    planned_volumes::{self, PlannedVolume},
    planner::{Goal, Planned, Planner, Purpose},
    points,
    preflight::{self, Forecasts},
    rights,
};

use super::{
    builds::Built,
    expire,
    flags::{FileFlags, Flags},
    lock::{self, with_lock},
    points::{name_points, name_single_copies},
    show, source,
    workspace::Machine,
};
use crate::{
    Error,
    commands::{Session, git, https::status::announce},
};

/// One deploy or rollback.
#[derive(Clone, Copy)]
pub(super) struct Release<'a> {
    pub client: &'a Client,
    pub stack: &'a str,
    pub goal: &'a Goal,
    pub flags: &'a Flags,
    /// `None` for a rollback.
    pub files: Option<&'a FileFlags>,
}

/// The result of the work that needs no lock.
struct Prepared {
    planned: Planned,
    built: Built,
    /// The losses to which the user has agreed.
    accepted: BTreeSet<Loss>,
    /// Whether the caller's images belong to the stack.
    is_limited: bool,
}

impl Release<'_> {
    /// `state` must have just been read.
    pub async fn run(self, session: &mut Session<'_>, state: State) -> Result<(), Error> {
        let Self {
            client,
            stack,
            goal,
            flags,
            files,
        } = self;
        let workspace = Machine {
            registry: &flags.registry,
            requested: files.map_or(&[], |files| &files.uploads),
            uploads: Default::default(),
        };
        let mut planner = Planner {
            client,
            stack,
            goal,
            prune: flags.prune,
            workspace,
            findings: Default::default(),
        };
        let mut prepared = Box::pin(self.prepare(session, &mut planner, state)).await?;
        let (planned, uploads) = (&mut prepared.planned, &planner.workspace.uploads);
        let has_content = !prepared.built.new.is_empty()
            || !uploads.missing(&planned.state, &planned.plan).is_empty();
        if flags.dry_run || self.is_check() {
            let warnings = forecast::warnings(client, &planned.state, &planned.plan).await;
            planned.plan.warnings.extend(warnings);
            show::plan(
                session,
                self.goal,
                planned,
                uploads,
                self.volumes(planned).await,
            )?;
            return match self.is_check() && (has_content || !planned.plan.changes_nothing()) {
                true => Err(Error::Differs),
                false => Ok(()),
            };
        }
        if !has_content && self.is_done(planned) && !planned.state.is_locked {
            show::plan(
                session,
                self.goal,
                planned,
                uploads,
                self.volumes(planned).await,
            )?;
            self.renew(session, &planned.state).await?;
            return self.confirm(session, planned).await;
        }
        let work = async |session: &mut Session<'_>, lock: &_| {
            let has_expiry = self.expires().is_some() || prepared.planned.state.expiry.is_some();
            let result = self.run_locked(session, &mut planner, prepared, lock).await;
            // A slow deploy must not use up the time.
            let renewed = match has_expiry {
                true => self.restart_time(session).await,
                false => Ok(()),
            };
            result.and(renewed)
        };
        with_lock(session, client, stack, work).await
    }

    async fn volumes(self, planned: &Planned) -> Vec<PlannedVolume> {
        Box::pin(planned_volumes::read(
            self.client,
            &planned.state,
            &planned.plan,
        ))
        .await
    }

    fn expires(self) -> Option<Duration> {
        self.files.and_then(|files| files.expires)
    }

    async fn renew(self, session: &mut Session<'_>, state: &State) -> Result<(), Error> {
        match state.expiry {
            Some(_) => self.restart_time(session).await,
            None => Ok(()),
        }
    }

    async fn restart_time(self, session: &mut Session<'_>) -> Result<(), Error> {
        let Some(time) = expiry::renew(self.client, self.stack, self.expires()).await? else {
            return Ok(());
        };
        session.print_line(&expire::announcement(self.stack, time))
    }

    fn is_check(self) -> bool {
        self.files.is_some_and(|files| files.check)
    }

    fn is_done(self, planned: &Planned) -> bool {
        planned.plan.is_done(&planned.state) && self.goal.adoption().is_none()
    }

    fn options(self) -> Options {
        Options {
            detach: self.flags.detach,
            timeout: self.flags.timeout,
            ignore_quorum: self.flags.quorum.ignore_quorum,
        }
    }

    async fn prepare(
        self,
        session: &mut Session<'_>,
        planner: &mut Planner<'_, Machine<'_>>,
        state: State,
    ) -> Result<Prepared, Error> {
        let Self {
            client,
            stack,
            flags,
            ..
        } = self;
        // A mistake in the files must not wait for the builds.
        let mut planned = planner.plan_from(state, &[], Purpose::Preview).await?;
        source::warn(session, &planned.problems)?;
        let is_limited = rights::check(client, stack, &planned.plan, &[])
            .await?
            .is_limited;
        if let Goal::Revision { .. } = self.goal {
            name_points(session, client, &planned).await?;
        }
        let accepted = std::mem::take(&mut planned.losses);
        if flags.dry_run || self.is_check() {
            session.print_warnings(&Vec::from_iter(accepted.iter().map(Loss::refusal)))?;
        } else {
            ask(session, &accepted)?;
        }
        let mut built = Built::default();
        if let Some(files) = self
            .files
            .filter(|_| !planned.builds.is_empty() && !flags.dry_run)
        {
            built = files
                .building
                .run(session, &planned.builds, &planned.state, flags.quiet)?;
            if built.new.is_empty() {
                planned = planner.plan(&built.stored, Purpose::Preview).await?;
            } else if is_limited {
                let names =
                    Vec::from_iter(built.new.iter().flat_map(|new| new.image.names.clone()));
                rights::check(client, stack, &planned.plan, &names).await?;
            }
        }
        Ok(Prepared {
            planned,
            built,
            accepted,
            is_limited,
        })
    }

    async fn run_locked(
        self,
        session: &mut Session<'_>,
        planner: &mut Planner<'_, Machine<'_>>,
        Prepared {
            planned: earlier,
            built,
            accepted,
            is_limited,
        }: Prepared,
        lock: &Lock,
    ) -> Result<(), Error> {
        let Self {
            client,
            stack,
            flags,
            ..
        } = self;
        let images = built
            .push(
                session,
                client,
                &earlier.state,
                &earlier.builds,
                is_limited,
                flags.quiet,
            )
            .await?;
        // Another deploy may have ended meanwhile.
        let mut planned = planner.plan(&images, Purpose::Apply).await?;
        if let Goal::Files(project, _) = self.goal {
            planned.plan.commit = git::commit(&project.directory).unwrap_or_default();
        }
        let (Planned { state, plan, .. }, uploads) = (&planned, &planner.workspace.uploads);
        let forecasts = (!flags.no_preflight).then(|| preflight::forecasts(client, state, plan));
        let (checked, volumes, forecasts) = tokio::join!(
            rights::check(client, stack, plan, &[]),
            self.volumes(&planned),
            Box::pin(OptionFuture::from(forecasts)),
        );
        checked?;
        // A question here would block the renewal of the lock.
        consent::refuse(&(&planned.losses - &accepted))?;
        show::plan(session, self.goal, &planned, uploads, volumes)?;
        if let Some(lifetime) = self.expires().filter(|_| state.expiry.is_none()) {
            expiry::create(client, state, lifetime).await?;
        }
        for position in uploads.missing(state, plan) {
            uploads
                .push(session, client, &planned, position, flags.quiet)
                .await?;
        }
        if self.is_done(&planned) && !earlier.state.is_locked {
            return self.confirm(session, &planned).await;
        }
        let number = Box::pin(self.apply(
            &planned,
            forecasts,
            lock,
            &mut self.reporter(session, &planned),
        ))
        .await?;
        name_single_copies(session, &planned)?;
        self.announce(session, &planned).await?;
        if self.goal.adoption().is_some() {
            session.print_line(&format!(
                "The containers of Docker Compose stay stopped; `swarmctl stack hand-back {stack}` returns to them."
            ))?;
        }
        session.print_line(&match flags.detach {
            true => format!("{stack} has revision {number}; `swarmctl stack ps {stack}` shows whether its tasks run."),
            false => format!("{stack} runs revision {number}."),
        })
    }

    /// Without `forecasts`, there is no preflight.
    async fn apply(
        self,
        planned: &Planned,
        forecasts: Option<Forecasts>,
        lock: &Lock,
        report: &mut impl FnMut(Event),
    ) -> Result<u64, skep_stack::Error> {
        let (Planned { state, plan, .. }, client) = (planned, self.client);
        if let Some(forecasts) = forecasts {
            let adopted = self.goal.adoption().map(|adoption| &adoption.project);
            preflight::run(
                client,
                state,
                plan,
                forecasts,
                adopted,
                self.flags.timeout,
                report,
            )
            .await?;
        }
        if !self.flags.no_point {
            points::take(client, state, plan, report).await?;
        }
        match self.goal.adoption() {
            Some(adoption) => {
                Box::pin(switch::run(
                    client,
                    planned,
                    adoption,
                    lock,
                    self.options(),
                    report,
                ))
                .await
            }
            None => {
                Box::pin(skep_stack::apply(
                    client,
                    state,
                    plan,
                    lock,
                    self.options(),
                    report,
                ))
                .await
            }
        }
    }

    /// Waits until the services of an unchanged stack run.
    async fn confirm(self, session: &mut Session<'_>, planned: &Planned) -> Result<(), Error> {
        let Planned { state, plan, .. } = planned;
        skep_stack::confirm(
            self.client,
            state,
            plan,
            self.options(),
            &mut self.reporter(session, planned),
        )
        .await?;
        self.announce(session, planned).await?;
        session.print_line(&format!("{} is up to date.", self.stack))
    }

    fn reporter(self, session: &mut Session<'_>, planned: &Planned) -> impl FnMut(Event) {
        let width = planned
            .plan
            .steps
            .iter()
            .map(|step| step.name().len())
            .max();
        move |event| match event {
            Event::Progress { .. } if self.flags.quiet => {}
            event => lock::print(session, self.stack, width.unwrap_or(0), event),
        }
    }

    /// Prints the addresses of the stack. The deploy has succeeded, even if the managers do not answer now.
    async fn announce(self, session: &mut Session<'_>, planned: &Planned) -> Result<(), Error> {
        // A domain is public, even if it comes from a stored variable.
        session.confidential = Default::default();
        let mut networks = planned
            .plan
            .steps
            .iter()
            .flat_map(|step| &step.spec.task().networks);
        if networks.any(|network| network.target == PROXY)
            && let Err(error) = announce(session, self.client, self.stack, !self.flags.detach).await
        {
            session.print_warnings(&[format!("cannot read the certificates: {error}")])?;
        }
        Ok(())
    }
}

/// Asks on a terminal. Fails without a terminal, or unless the user agrees.
fn ask(session: &mut Session<'_>, losses: &BTreeSet<Loss>) -> Result<(), Error> {
    if !losses.is_empty() && session.io.input.is_none() && session.io.err_is_terminal {
        session.print_warnings(&Vec::from_iter(losses.iter().map(|loss| loss.text.clone())))?;
        if session.io.confirm("Deploy anyway?").is_ok() {
            return Ok(());
        }
    }
    Ok(consent::refuse(losses)?)
}
