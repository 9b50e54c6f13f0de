//! Changes each service when those that it depends on are ready, and waits for all of them.

use std::time::Duration;

use futures_util::future::join_all;
use skep_client::{
    Client, Convergence, LogReader, Progress,
    convergence::{NotConverged, Stage},
};
use skep_proto::{
    v1::{
        CreateServiceRequest, LogSelector, LogSubscriptionOptions, Service, Task, TaskState,
        update_service_request::Rollback,
    },
    warnings,
};
use tokio::time::{Instant, timeout};

use super::{
    apply::refused,
    compare,
    deploy::Flags,
    history,
    lock::Lock,
    plan::{Action, Plan, Step},
    rm,
    state::{self, State},
    watch::{self, Failures},
};
use crate::{
    Error,
    commands::{Session, service, waits},
    output::{one_line, short_id},
};

/// The number of log lines of a failed task that are shown.
const LOG_LINES: i64 = 20;
/// The time for which they are awaited. The node of the task may be down.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// A service that has its new spec.
struct Followed<'a> {
    step: &'a Step,
    id: String,
    convergence: Convergence,
    progress: Progress,
    failures: Failures,
    /// The last line of progress.
    shown: String,
    is_done: bool,
}

/// Without `lock`, the plan changes nothing.
pub(super) async fn run(
    session: &mut Session<'_>,
    client: &Client,
    state: &State,
    plan: &Plan,
    lock: Option<&Lock>,
    flags: &Flags,
) -> Result<(), Error> {
    let (mut waiting, mut followed) = (
        plan.steps.iter().collect::<Vec<_>>(),
        Vec::<Followed<'_>>::new(),
    );
    // Unless the last deploy has succeeded with this file, a kept service may only seem to run, between two crashes.
    let is_suspect = lock.is_some();
    let (start, width) = (
        Instant::now(),
        plan.steps
            .iter()
            .map(|it| it.name().len())
            .max()
            .unwrap_or(0),
    );
    loop {
        let due: Vec<_> = waiting
            .extract_if(.., |it| is_due(it, plan, &followed))
            .collect();
        for step in due {
            if let Some(lock) = lock.filter(|_| step.action != Action::Keep) {
                lock.renew().await?;
            }
            followed.push(Box::pin(begin(session, client, state, step)).await?);
        }
        if waiting.is_empty() && (flags.detach || followed.iter().all(|it| it.is_done)) {
            return Ok(());
        }
        if followed.iter().all(|it| it.is_done) {
            return Err(Error::answer(
                "a revision whose services wait for each other",
            ));
        }
        let starting = followed
            .iter()
            .filter(|it| {
                !it.is_done && !watch::is_ready(&it.progress) && it.failures.last.is_none()
            })
            .count();
        let open = followed.iter_mut().filter(|it| !it.is_done);
        let looks = open.map(async |it| {
            let result = it
                .look(client, start.elapsed(), starting > 0, is_suspect, flags)
                .await;
            (it, result)
        });
        for (service, result) in join_all(looks).await {
            let line = service.line();
            if line != service.shown
                && !flags.quiet
                && result.is_ok()
                && !(service.is_done && service.shown.is_empty())
            {
                session.print_line(&format!("{:width$}  {line}", service.step.name()))?;
                service.shown = line;
            }
            match result {
                Err(Error::Rollout(why)) => {
                    let mut text = service.explain(session, client, &why, &waiting).await;
                    text += "\nThe other changes stay. Correct the cause and deploy again";
                    if state.history.iter().any(history::has_succeeded) {
                        text += ", or use `swarmctl stack rollback`";
                    }
                    return Err(Error::Rollout(text + "."));
                }
                other => other?,
            }
        }
    }
}

fn is_due(step: &Step, plan: &Plan, followed: &[Followed<'_>]) -> bool {
    // A rollback has no steps for jobs.
    let dependencies = step.dependencies.iter();
    let mut dependencies =
        dependencies.filter(|it| plan.steps.iter().any(|other| other.name() == it.service));
    step.action == Action::Keep
        || dependencies.all(|dependency| {
            let other = followed
                .iter()
                .find(|it| it.step.name() == dependency.service);
            other.is_some_and(|it| {
                it.is_done
                    || watch::satisfies(
                        &it.progress,
                        dependency.condition(),
                        matches!(it.step.action, Action::Update(_)),
                    )
            })
        })
}

/// Sends the change of a service.
async fn begin<'a>(
    session: &mut Session<'_>,
    client: &Client,
    state: &State,
    step: &'a Step,
) -> Result<Followed<'a>, Error> {
    let spec = compare::by_id(state, step.spec.clone());
    let mut failures = Failures::default();
    let id = match (&step.action, &step.stored) {
        (Action::Keep | Action::Update(_), Some(stored)) => {
            failures = Failures::ignoring(&state::tasks(client, vec![stored.id.clone()]).await?);
            if step.action != Action::Keep {
                let edit = |old: &mut _| {
                    spec.clone_into(old);
                    Ok(())
                };
                let updated = Box::pin(service::update(
                    session,
                    client,
                    stored.clone(),
                    Rollback::None,
                    edit,
                ))
                .await;
                updated.map_err(|error| match error {
                    Error::Client(cause) if !cause.is_transient() => Error::Stack(format!(
                        "the service {}: {}",
                        step.name(),
                        Error::Client(cause)
                    )),
                    other => other,
                })?;
            }
            stored.id.clone()
        }
        (_, stored) => {
            rm::services(client, stored.as_slice()).await?;
            let reply = client
                .control()
                .create_service(CreateServiceRequest { spec: Some(spec) })
                .await;
            let reply = reply.map_err(|status| refused("service", step.name(), status))?;
            session.print_warnings(&warnings::read(reply.metadata()))?;
            let created: Option<Service> = reply.into_inner().service;
            created.ok_or_else(|| Error::answer("no service"))?.id
        }
    };
    let mut convergence = Convergence::new(client, &id);
    if step.action == Action::Keep {
        // If it was rolled back, then to the spec that the file has.
        convergence = convergence.expect_rollback();
    }
    Ok(Followed {
        step,
        id,
        convergence,
        failures,
        progress: Progress::default(),
        shown: String::new(),
        is_done: false,
    })
}

impl Followed<'_> {
    /// Reads the progress once. Fails with [`Error::Rollout`] if the service will not converge.
    async fn look(
        &mut self,
        client: &Client,
        now: Duration,
        others_start: bool,
        is_suspect: bool,
        flags: &Flags,
    ) -> Result<(), Error> {
        match self.convergence.next().await {
            Ok(Some(progress)) => self.progress = progress,
            Ok(None) => self.is_done = true,
            Err(reason @ NotConverged::Unknown(_)) => {
                return Err(Error::NotConverged {
                    service: self.step.name().to_owned(),
                    reason,
                });
            }
            Err(reason) => return Err(Error::Rollout(reason.to_string())),
        }
        let Progress {
            stage,
            slots,
            rollback,
            unchanged_for,
            service,
            ..
        } = &self.progress;
        let is_trusted =
            self.step.action == Action::Keep && !is_suspect && service.update_status.is_none();
        self.is_done |=
            *stage == Stage::Converged || (is_trusted && matches!(stage, Stage::Stability { .. }));
        if self.is_done {
            return Ok(());
        }
        // A rollback or a restart replaces the failed task, so it is noted while it exists.
        if (rollback.is_some() || slots.iter().any(|it| it.error.is_some()))
            && let Ok(tasks) = state::tasks(client, vec![self.id.clone()]).await
            && self.failures.add(tasks, now, others_start)
        {
            return Err(Error::Rollout("its tasks fail again and again".to_owned()));
        }
        if *unchanged_for >= flags.timeout && !watch::is_ready(&self.progress) {
            let time = humantime::format_duration(flags.timeout);
            let waits = waits::of_service(client, &self.id)
                .await
                .unwrap_or_default();
            let reason = waits
                .update
                .first()
                .map(|it| format!("; it waits for {}", it.reason))
                .unwrap_or_default();
            return Err(Error::Rollout(format!(
                "no progress in {time} ({}{reason}); --timeout sets this limit",
                self.line()
            )));
        }
        Ok(())
    }

    fn line(&self) -> String {
        let progress = &self.progress;
        let error = progress.slots.iter().find_map(|it| it.error.as_deref());
        match (progress.rollback.as_deref(), error) {
            _ if self.is_done => "done".to_owned(),
            (Some(reason), _) => one_line(&format!("rolling back: {reason}")),
            (_, Some(error)) => one_line(&format!("{progress}: {error}")),
            _ if watch::is_ready(progress) => {
                format!("{progress}; checking that they keep running")
            }
            _ => progress.to_string(),
        }
    }

    /// Prints the end of the log of the failed task. Describes the failure.
    async fn explain(
        &mut self,
        session: &mut Session<'_>,
        client: &Client,
        why: &str,
        waiting: &[&Step],
    ) -> String {
        let name = self.step.name();
        let tasks = state::tasks(client, vec![self.id.clone()])
            .await
            .unwrap_or_default();
        // Without a failed task, the log of one that does not become healthy helps.
        let newest = tasks
            .iter()
            .max_by_key(|it| it.meta().created_at.map(|it| (it.seconds, it.nanos)))
            .cloned();
        let is_finished =
            |it: &&Task| it.status().state() == TaskState::Complete && why.contains(&it.id);
        let finished = tasks.iter().find(is_finished).cloned();
        self.failures.add(tasks, Duration::MAX, false);
        let mut text = format!("{name} has not started: {why}");
        if finished.is_some() {
            text += "\nIts command has exited with 0. If it is meant to end, give it `deploy: {mode: replicated-job}`.";
        }
        if let Some(task) = finished.or(self.failures.last.take()).or(newest) {
            let error = &task.status().err;
            if watch::has_failed(&task) && !why.contains(error) {
                text += &format!("\nThe task {} has failed: {error}", short_id(&task.id));
            }
            let _ = timeout(LOG_TIMEOUT, print_log(session, client, name, &task)).await;
        }
        if !waiting.is_empty() {
            let names: Vec<_> = waiting.iter().map(|it| it.name()).collect();
            text += &format!("\nNot changed: {}", names.join(", "));
        }
        text
    }
}

async fn print_log(
    session: &mut Session<'_>,
    client: &Client,
    name: &str,
    task: &Task,
) -> Result<(), Error> {
    let selector = LogSelector {
        task_ids: vec![task.id.clone()],
        ..Default::default()
    };
    let mut reader = LogReader::new(client, selector);
    reader
        .subscribe(LogSubscriptionOptions {
            tail: -(LOG_LINES + 1),
            ..Default::default()
        })
        .await?;
    let mut heading = Some(format!(
        "The last lines of {name}, task {}:",
        short_id(&task.id)
    ));
    while let Some(messages) = reader.receive().await? {
        for message in messages {
            let lines = String::from_utf8_lossy(&message.data);
            let lines = lines.lines().map(|it| format!("  {it}"));
            heading
                .take()
                .into_iter()
                .chain(lines)
                .try_for_each(|it| session.print_line(&it))?;
        }
    }
    Ok(())
}
