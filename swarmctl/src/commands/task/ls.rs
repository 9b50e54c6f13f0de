//! `swarmctl task ls`.

use clap::{Args, ValueEnum, builder::NonEmptyStringValueParser};
use skep_client::{Client, lookup, machines::Machine};
use skep_proto::{
    skep::TaskWait,
    v1::{ListTasksRequest, Task, TaskState, list_tasks_request::Filters},
};

use super::print_tasks;
use crate::{
    Error,
    commands::{Session, list::ListFlags, waits},
};

/// Lists tasks.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
    /// Only tasks of this service
    #[arg(long, value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: Vec<String>,
    /// Only tasks on this node
    #[arg(long, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: Vec<String>,
    /// Only tasks with this desired state
    #[arg(long, value_name = "STATE")]
    desired_state: Vec<Desired>,
    /// Also list tasks that have ended. This is the default
    #[arg(short, long, hide = true)]
    all: bool,
}

/// The possible desired states of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Desired {
    Ready,
    Running,
    Complete,
    Shutdown,
    Remove,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        self.list.check(&super::FILTERS)?;
        let client = session.connect().await?;
        let mut filters = Filters::default();
        for name in &self.service {
            filters
                .service_ids
                .push(lookup::service(&client, name).await?.id);
        }
        for name in &self.node {
            filters
                .node_ids
                .extend(Machine::find(&client, name).await?.ids());
        }
        let state = |desired: &Desired| match desired {
            Desired::Ready => TaskState::Ready,
            Desired::Running => TaskState::Running,
            Desired::Complete => TaskState::Complete,
            Desired::Shutdown => TaskState::Shutdown,
            Desired::Remove => TaskState::Remove,
        };
        filters.desired_states = self.desired_state.iter().map(|s| state(s).into()).collect();
        let request = ListTasksRequest {
            filters: Some(filters),
        };
        let tasks = client.control().list_tasks(request).await?;
        let tasks = tasks.into_inner().tasks;
        let waits = match self.list.quiet || !session.is_for_people() {
            true => Vec::new(),
            false => waits(&client, &tasks).await?,
        };
        print_tasks(session, &client, tasks, &waits, &self.list).await
    }
}

/// Returns the reason why each task waits. Covers only tasks that should be running but are not.
async fn waits(client: &Client, tasks: &[Task]) -> Result<Vec<TaskWait>, Error> {
    let waiting = tasks.iter().filter(|task| {
        let states = TaskState::Ready as i32..=TaskState::Running as i32;
        states.contains(&task.desired_state) && task.status().state() < TaskState::Running
    });
    let mut services: Vec<_> = waiting.map(|task| &task.service_id).collect();
    services.sort();
    services.dedup();
    let mut all = Vec::new();
    for service in services.into_iter().filter(|id| !id.is_empty()) {
        match waits::of_service(client, service).await {
            Ok(waits) => all.extend(waits.tasks),
            // The service was removed meanwhile.
            Err(Error::Client(skep_client::Error::Refused(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}
