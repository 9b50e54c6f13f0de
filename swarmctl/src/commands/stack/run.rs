//! `swarmctl run`.

use std::time::Duration;

use clap::{Args, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup};
use skep_model::{labels::STACK, rights::Level, service::container};
use skep_proto::{
    id,
    skep::{DescribeImageRequest, deploys_client::DeploysClient},
    v1::{
        ContainerSpec, CreateServiceRequest, ListTasksRequest, Service, ServiceSpec, Task,
        TaskState, list_tasks_request::Filters, task_spec::Runtime, task_status::RuntimeStatus,
    },
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};

use crate::{
    Error,
    commands::{Session, inside::exec::ExecFlags, logs},
    spec::values,
};

/// The first process of the task, in which the command then runs with its input. It ends after a week, in case that
/// swarmctl is killed.
const IDLE: [&str; 2] = ["sleep", "604800"];
const LOOK: Duration = Duration::from_millis(100);

/// Runs a command once in a new task, with the image, the environment, the networks and the volumes of a service.
///
/// The service need not run. The command follows the entry point, and gets the standard input. swarmctl exits with its
/// code. In an image without `sleep`, it gets no input.
#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    flags: ExecFlags,
    /// Use this command instead of the entrypoint; an empty value removes it
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Fail if the task has not started after this time
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = values::duration)]
    timeout: Duration,
    /// A deployed service
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: String,
    /// The command and its arguments [default: the service's command]
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    command: Vec<String>,
}

impl Run {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let service = lookup::service(&client, &self.service).await?;
        let mut jobs = Vec::new();
        let [mut interrupt, mut terminate, mut hang_up] = [
            signal(SignalKind::interrupt())?,
            signal(SignalKind::terminate())?,
            signal(SignalKind::hangup())?,
        ];
        let result = tokio::select! {
            result = Box::pin(self.execute(session, &client, service.spec(), &mut jobs)) => result,
            _ = interrupt.recv() => Err(Error::Interrupted),
            _ = terminate.recv() => Err(Error::Interrupted),
            _ = hang_up.recv() => Err(Error::Interrupted),
        };
        let removed = skep_stack::remove_services(&client, &jobs).await;
        result.and(removed.map_err(Error::from))
    }

    /// Adds each job that it creates to `jobs`.
    async fn execute(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        service: &ServiceSpec,
        jobs: &mut Vec<Service>,
    ) -> Result<(), Error> {
        session.require(
            Level::Deployer,
            service.annotations().labels.get(STACK).map(String::as_str),
        )?;
        let own = container(service.task())
            .ok_or_else(|| Error::Usage(format!("{} has no containers", self.service)))?;
        let words = self.words(client, own).await?;
        let idle = |container: &mut ContainerSpec| {
            (container.command, container.args) = (IDLE.map(str::to_owned).into(), Vec::new());
            // The first process of a container ignores the usual signal.
            "SIGKILL".clone_into(&mut container.stop_signal);
            container.init = None;
        };
        let task = self.start(session, client, service, idle, jobs).await?;
        if task.status().state() == TaskState::Running {
            return self.flags.run(session, client, &task, words).await;
        }
        let plain = |container: &mut ContainerSpec| {
            (container.command, container.args) = (words.clone(), Vec::new());
            self.flags.apply(container);
        };
        let task = self.start(session, client, service, plain, jobs).await?;
        if task.status().runtime_status.is_some() {
            logs::follow_raw(session, client, &task.id).await?;
        }
        let task = await_task(
            session,
            client,
            &task.service_id,
            TaskState::Complete,
            self.timeout,
        )
        .await?;
        match &task.status().runtime_status {
            _ if task.status().state() == TaskState::Complete => Ok(()),
            Some(RuntimeStatus::Container(status)) if status.exit_code > 0 => Err(Error::Command(
                status.exit_code.try_into().unwrap_or(u8::MAX),
            )),
            _ => Err(Error::Run(format!(
                "the task has failed: {}",
                task.status().err
            ))),
        }
    }

    /// Returns the entry point, followed by the command.
    async fn words(
        &self,
        client: &Client,
        container: &ContainerSpec,
    ) -> Result<Vec<String>, Error> {
        let (mut first, mut rest) = match &self.entrypoint {
            Some(program) => (vec![program.clone()], Vec::new()),
            None => (container.command.clone(), container.args.clone()),
        };
        if first.is_empty() {
            let registry_auth = container
                .pull_options
                .clone()
                .unwrap_or_default()
                .registry_auth;
            let request = DescribeImageRequest {
                reference: container.image.clone(),
                registry_auth,
            };
            let facts = DeploysClient::new(client.channel())
                .describe_image(request)
                .await
                .map_err(|status| {
                    Error::Run(format!(
                        "cannot find the entry point of the image: {}; name it with --entrypoint",
                        status.message()
                    ))
                });
            let facts = facts?.into_inner();
            first = facts.entrypoint;
            rest = if rest.is_empty() { facts.command } else { rest };
        }
        first.retain(|word| !word.is_empty());
        Ok([
            &first[..],
            if self.command.is_empty() {
                &rest
            } else {
                &self.command
            },
        ]
        .concat())
    }

    async fn start(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        service: &ServiceSpec,
        change: impl FnOnce(&mut ContainerSpec),
        jobs: &mut Vec<Service>,
    ) -> Result<Task, Error> {
        let mut spec = skep_stack::one_off::spec(service, &id::random()[..6]);
        if let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime {
            change(container);
        }
        let created = client
            .control()
            .create_service(CreateServiceRequest { spec: Some(spec) })
            .await?;
        let job = created
            .into_inner()
            .service
            .ok_or_else(|| Error::answer("no service"))?;
        jobs.push(job.clone());
        await_task(session, client, &job.id, TaskState::Running, self.timeout).await
    }
}

/// Waits until the task of a job has this state or a later one. Tells why it waits.
pub(crate) async fn await_task(
    session: &mut Session<'_>,
    client: &Client,
    job_id: &str,
    state: TaskState,
    limit: Duration,
) -> Result<Task, Error> {
    let (start, mut told) = (Instant::now(), String::new());
    while state > TaskState::Running || start.elapsed() < limit {
        let filters = Some(Filters {
            service_ids: vec![job_id.to_owned()],
            ..Default::default()
        });
        let found = client
            .control()
            .list_tasks(ListTasksRequest { filters })
            .await?;
        match found.into_inner().tasks.pop() {
            Some(task) if task.status().state() >= state => return Ok(task),
            Some(task) if ![&told, ""].contains(&&*task.status().err) => {
                told.clone_from(&task.status().err);
                session.print_line(&format!("waiting: {told}"))?;
            }
            _ => {}
        }
        sleep(LOOK).await;
    }
    Err(Error::Run(
        "the task has not started in time; --timeout sets this limit".to_owned(),
    ))
}
