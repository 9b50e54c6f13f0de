//! Changes each service when those that it depends on are ready, and waits for all of them.

use std::{future::ready, time::Duration};

use futures_util::future::join_all;
use skep_client::{
    Client, Convergence, LogReader, Progress,
    convergence::{NotConverged, Stage},
    quorum::Waiver,
    update_service,
};
use skep_model::{reason::Notice, service::is_job};
use skep_proto::{
    skep::{ExplainServiceRequest, explain_client::ExplainClient},
    v1::{
        CreateServiceRequest, GetServiceRequest, LogSelector, LogSubscriptionOptions, Service,
        ServiceSpec, Task, TaskState, UpdateServiceRequest,
    },
    warnings,
};
use tokio::time::{Instant, timeout};
use tonic::Response;

use crate::{
    Action, Error, Event, Lock, Plan, Step, compare, history,
    order::{self, Begun},
    remove,
    retry::{Attempt, outlast},
    state::{self, State},
    watch::{self, Failures},
};

/// The number of log lines of a failed task that are shown.
const LOG_LINES: i64 = 20;
/// The time for which they are awaited. The node of the task may be down.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which the updates of other services are followed after a failure.
const LINGER: Duration = Duration::from_secs(60);

/// How a deploy waits.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Waits only for the services that others depend on.
    pub detach: bool,
    /// The time without progress after which a service has failed.
    pub timeout: Duration,
    /// No update waits for the members of a quorum that are down at the start.
    pub ignore_quorum: bool,
}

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

/// Returns the IDs of the plan's services. Without `lock`, the plan changes nothing, and `state` has just been read.
/// `prepared` is the result of [`prepare_stage`] for all steps, if the caller has just called that.
pub(crate) async fn run(
    client: &Client,
    state: &State,
    plan: &Plan,
    lock: Option<&Lock>,
    mut prepared: Option<Vec<Task>>,
    options: Options,
    report: &mut impl FnMut(Event),
) -> Result<Vec<String>, Error> {
    let (mut waiting, mut followed) = (
        plan.steps.iter().collect::<Vec<_>>(),
        Vec::<Followed<'_>>::new(),
    );
    // Unless the last deploy has succeeded with this file, a kept service may only seem to run, between two crashes.
    let is_suspect = lock.is_some();
    let waiver = Waiver::read(client, options.ignore_quorum).await?;
    let (start, mut failures, mut failed_at) = (Instant::now(), Vec::new(), None::<Instant>);
    loop {
        let begun = followed.iter().map(|service| Begun {
            step: service.step,
            progress: &service.progress,
            is_done: service.is_done,
        });
        let stage = order::Stages::new(plan, begun);
        let due = Vec::from_iter(
            waiting.extract_if(.., |step| failures.is_empty() && stage.is_due(step)),
        );
        let earlier = match lock {
            _ if let Some(tasks) = prepared.take() => tasks,
            Some(lock) => Box::pin(prepare_stage(client, lock, &due)).await?,
            None if due.is_empty() => Vec::new(),
            None => state.tasks.clone(),
        };
        for step in due {
            let service = Box::pin(begin(client, state, step, &earlier, report)).await?;
            // The removal of the old service has taken a while.
            if let Some(lock) = lock.filter(|_| step.action == Action::Recreate) {
                lock.renew().await?;
            }
            Box::pin(waiver.apply_to_update(client, &service.id)).await?;
            followed.push(service);
        }
        if waiting.is_empty()
            && failures.is_empty()
            && (options.detach || followed.iter().all(|it| it.is_done))
        {
            return Ok(followed.into_iter().map(|it| it.id).collect());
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
        let looks = open.map(|service| async move {
            let result = service
                .look(client, start.elapsed(), starting > 0, is_suspect, options)
                .await;
            (service, result)
        });
        for (service, result) in join_all(looks).await {
            let line = service.line();
            if line != service.shown
                && result.is_ok()
                && !(service.is_done && service.shown.is_empty())
            {
                report(Event::Progress {
                    service: service.step.name().to_owned(),
                    text: line.clone(),
                });
                service.shown = line;
            }
            match result {
                Err(Error::Rollout(why)) => {
                    failures.push(service.explain(client, &why, report).await);
                    failed_at.get_or_insert_with(Instant::now);
                    service.is_done = true;
                }
                other => other?,
            }
            if is_suspect
                && !service.is_done
                && watch::stays_degraded(state, service.step, &service.progress)
            {
                let name = service.step.name();
                report(Event::Warning(format!(
                    "{name} is unchanged, and has only {}; `swarmctl service ps {name}` shows why",
                    service.progress
                )));
                service.is_done = true;
            }
        }
        // The user must learn how the updates end that have begun.
        let is_updating = |service: &Followed<'_>| {
            !service.is_done && matches!(service.step.action, Action::Update(_))
        };
        if failed_at
            .is_some_and(|time| time.elapsed() > LINGER || !followed.iter().any(is_updating))
        {
            return Err(failure(state, plan, failures, &waiting));
        }
    }
}

/// Joins the descriptions of the failed services, and adds the remedy.
pub(crate) fn failure(
    state: &State,
    plan: &Plan,
    mut lines: Vec<String>,
    waiting: &[&Step],
) -> Error {
    if !waiting.is_empty() {
        let names = Vec::from_iter(waiting.iter().map(|step| step.name()));
        lines.push(format!("Not changed: {}", names.join(", ")));
    }
    let remedy = if plan.rollback_to.is_some() {
        "repeat the rollback, or choose another revision with `--to`".to_owned()
    } else if state.history.iter().any(history::has_succeeded) {
        format!(
            "deploy again, or use `swarmctl stack rollback {}`",
            state.stack
        )
    } else {
        "deploy again".to_owned()
    };
    Error::Failed {
        cause: lines.join("\n"),
        advice: format!("The other changes stay. Correct the cause and {remedy}."),
    }
}

/// Sends the change of a service, and returns its ID.
pub(crate) async fn send(
    client: &Client,
    state: &State,
    step: &Step,
    report: &mut impl FnMut(Event),
) -> Result<String, Error> {
    let spec = compare::by_id(state, step.spec.clone());
    let sent = match (&step.action, &step.stored) {
        (Action::Keep, Some(stored)) => return Ok(stored.id.clone()),
        (Action::Update(_), Some(stored)) => {
            outlast(|attempt| update(client, stored, &spec, attempt)).await
        }
        (_, stored) => {
            remove::remove_services(client, stored.as_slice()).await?;
            outlast(|attempt| create(client, &state.stack, &spec, attempt)).await
        }
    };
    let Sent { id, warnings } = sent.map_err(|error| match error {
        Error::Client(error) => Error::about("service", step.name(), error),
        other => other,
    })?;
    warnings.into_iter().map(Event::Warning).for_each(report);
    Ok(id)
}

/// A service that the managers have accepted.
struct Sent {
    id: String,
    warnings: Vec<String>,
}

async fn update(
    client: &Client,
    stored: &Service,
    spec: &ServiceSpec,
    attempt: Attempt,
) -> Result<Sent, Error> {
    let id = stored.id.clone();
    // A second update would make the new spec the one to which a failure rolls back.
    if attempt == Attempt::Repeated {
        let request = GetServiceRequest {
            service_id: id.clone(),
            insert_defaults: false,
        };
        let now = client
            .control()
            .get_service(request)
            .await?
            .into_inner()
            .service;
        if now.is_some_and(|now| now.spec_version != stored.spec_version) {
            return Ok(Sent {
                id,
                warnings: Vec::new(),
            });
        }
    }
    let request = |service: Service| {
        ready(Ok::<_, Error>(UpdateServiceRequest {
            service_version: service.meta().version,
            service_id: service.id,
            spec: Some(spec.clone()),
            ..Default::default()
        }))
    };
    let warnings = Box::pin(update_service(client, stored.clone(), request))
        .await?
        .warnings;
    Ok(Sent { id, warnings })
}

async fn create(
    client: &Client,
    stack: &str,
    spec: &ServiceSpec,
    attempt: Attempt,
) -> Result<Sent, Error> {
    if attempt == Attempt::Repeated {
        let mut services = state::all_services(client, Some(stack)).await?.into_iter();
        if let Some(Service { id, .. }) =
            services.find(|own| own.spec().annotations().name == spec.annotations().name)
        {
            return Ok(Sent {
                id,
                warnings: Vec::new(),
            });
        }
    }
    let reply = client
        .control()
        .create_service(CreateServiceRequest {
            spec: Some(spec.clone()),
        })
        .await?;
    let warnings = warnings::read(reply.metadata());
    let created = reply
        .into_inner()
        .service
        .ok_or_else(|| Error::answer("no service"))?;
    Ok(Sent {
        id: created.id,
        warnings,
    })
}

/// Renews the lock if one of the steps changes its service. Returns the present tasks of their services.
pub(crate) async fn prepare_stage(
    client: &Client,
    lock: &Lock,
    steps: &[&Step],
) -> Result<Vec<Task>, Error> {
    let renewed = async {
        match steps.iter().any(|step| step.action != Action::Keep) {
            true => lock.renew().await,
            false => Ok(()),
        }
    };
    let stored = steps.iter().flat_map(|step| &step.stored);
    let ids = Vec::from_iter(stored.map(|service| service.id.clone()));
    let (tasks, ()) = tokio::try_join!(outlast(|_| state::tasks(client, ids.clone())), renewed)?;
    Ok(tasks)
}

/// Changes a service, and begins to follow it. The failures among the `earlier` tasks do not count.
async fn begin<'a>(
    client: &Client,
    state: &State,
    step: &'a Step,
    earlier: &[Task],
    report: &mut impl FnMut(Event),
) -> Result<Followed<'a>, Error> {
    let id = send(client, state, step, report).await?;
    let own = Vec::from_iter(earlier.iter().filter(|task| task.service_id == id).cloned());
    let failures = Failures::ignoring(&own);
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
        options: Options,
    ) -> Result<(), Error> {
        match self.convergence.next().await {
            Ok(Some(progress)) => self.progress = progress,
            Ok(None) => self.is_done = true,
            Err(reason @ NotConverged::Unknown(_)) => {
                return Err(Error::Unknown(self.step.name().to_owned(), reason));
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
            return Err(Error::Rollout("its tasks fail repeatedly".to_owned()));
        }
        if *unchanged_for >= options.timeout && !watch::is_ready(&self.progress) {
            let time = humantime::format_duration(options.timeout);
            let request = ExplainServiceRequest {
                service_id: self.id.clone(),
            };
            let mut explain =
                ExplainClient::new(client.channel()).max_decoding_message_size(usize::MAX);
            // Docker's managers lack this call.
            let waits = explain
                .explain_service(request)
                .await
                .map(Response::into_inner)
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
        let status = progress.service.update_status.as_ref();
        let wait = status.and_then(|status| Notice::Waits.rest(&status.message));
        match (progress.rollback.as_deref(), error) {
            _ if self.is_done => "done".to_owned(),
            (Some(reason), _) => format!("rolling back: {reason}"),
            (_, Some(error)) => format!("{progress}: {error}"),
            _ if let Some(reason) = wait => format!("{progress}: waits for {reason}"),
            _ if watch::is_ready(progress) => {
                format!("{progress}; checking that they keep running")
            }
            _ => progress.to_string(),
        }
    }

    /// Reports the end of the log of the failed task. Describes the failure.
    async fn explain(
        &mut self,
        client: &Client,
        why: &str,
        report: &mut impl FnMut(Event),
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
        let verb = if is_job(&self.step.spec) {
            "completed"
        } else {
            "started"
        };
        let mut text = format!("{name} has not {verb}: {why}");
        if finished.is_some() {
            text += "\nIts command has exited with 0. If it is meant to end, give it `deploy: {mode: replicated-job}`.";
        }
        if let Some(task) = finished.or(self.failures.last.take()).or(newest) {
            let error = &task.status().err;
            if watch::has_failed(&task) && !why.contains(error) {
                text += &format!("\nThe task {:.12} has failed: {error}", task.id);
            }
            let mut lines = Vec::new();
            let _ = timeout(LOG_TIMEOUT, read_log(client, &task, &mut lines)).await;
            if !lines.is_empty() {
                report(Event::Log {
                    service: name.to_owned(),
                    task_id: task.id,
                    lines,
                });
            }
        }
        text
    }
}

/// Adds the last lines of the log of a task to `lines`.
async fn read_log(client: &Client, task: &Task, lines: &mut Vec<String>) -> Result<(), Error> {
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
    while let Some(messages) = reader.receive().await? {
        for message in messages {
            lines.extend(
                String::from_utf8_lossy(&message.data)
                    .lines()
                    .map(str::to_owned),
            );
        }
    }
    Ok(())
}
