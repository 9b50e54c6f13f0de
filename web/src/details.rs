//! The details that the page loads only for the selected service: its settings, and the tasks that have ended.

use serde::Serialize;
use skep_client::Client;
use skep_proto::{
    Duration,
    v1::{
        GetServiceRequest, ListTasksRequest, ServiceSpec, Task, TaskState, UpdateConfig,
        list_tasks_request::Filters,
        task_spec::Runtime,
        update_config::{FailureAction, UpdateOrder},
    },
};
use tonic::Status;

use crate::{
    error::Error,
    view::{image, seconds, short, word},
};

/// The maximum number of ended tasks that are shown.
const MAX_ENDED: usize = 50;

/// The defaults of the monitor period and of the delay between tasks in seconds.
const DEFAULT_MONITOR: i64 = 5;
const DEFAULT_DELAY: i64 = 0;

/// The details of a service.
#[derive(Debug, Serialize)]
pub struct Details {
    command: Vec<String>,
    constraints: Vec<String>,
    /// The previous spec, to which a rollback returns.
    previous: Option<Previous>,
    parallelism: u64,
    /// The delay between task updates, and the monitor period of a new task, both in seconds.
    delay: i64,
    monitor: i64,
    order: &'static str,
    on_failure: &'static str,
    /// The tasks that have ended recently, newest first.
    ended: Vec<Ended>,
}

#[derive(Debug, Serialize)]
struct Previous {
    image: String,
    replicas: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Ended {
    id: String,
    slot: u64,
    node: String,
    state: &'static str,
    image: String,
    reason: String,
    at: i64,
}

/// Reads the details of a service.
pub async fn read(client: &Client, service_id: String) -> Result<Details, Error> {
    let mut control = client.control();
    let request = GetServiceRequest {
        service_id: service_id.clone(),
        insert_defaults: false,
    };
    let service = control.get_service(request).await?.into_inner().service;
    let service = service.ok_or_else(|| Status::not_found("the service is gone"))?;
    let request = ListTasksRequest {
        filters: Some(Filters {
            service_ids: vec![service_id],
            ..Default::default()
        }),
    };
    let tasks = control.list_tasks(request).await?.into_inner().tasks;
    Ok(details(
        service.spec(),
        service.previous_spec.as_ref(),
        &tasks,
    ))
}

fn details(spec: &ServiceSpec, previous: Option<&ServiceSpec>, tasks: &[Task]) -> Details {
    let task = spec.task();
    let command = match &task.runtime {
        Some(Runtime::Container(container)) => {
            let words = container.command.iter().chain(&container.args);
            words.map(|word| short(word)).collect()
        }
        _ => Vec::new(),
    };
    let placement = task.placement.as_ref();
    let absent = UpdateConfig {
        parallelism: 1,
        ..Default::default()
    };
    let update = spec.update.as_ref().unwrap_or(&absent);
    let or = |time: &Option<Duration>, default| time.map_or(default, |time| time.seconds);
    let ended = tasks
        .iter()
        .filter(|task| task.status().state() > TaskState::Running);
    let mut ended: Vec<_> = ended.map(Ended::from).collect();
    ended.sort_by_key(|task| std::cmp::Reverse(task.at));
    ended.truncate(MAX_ENDED);
    Details {
        command,
        constraints: placement.map_or_else(Vec::new, |placement| placement.constraints.clone()),
        previous: previous.map(|previous| Previous {
            image: image(previous.task()),
            replicas: match &previous.mode {
                Some(skep_proto::v1::service_spec::Mode::Replicated(it)) => Some(it.replicas),
                _ => None,
            },
        }),
        parallelism: update.parallelism,
        delay: or(&update.delay, DEFAULT_DELAY),
        monitor: or(&update.monitor, DEFAULT_MONITOR),
        order: match update.order() {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        },
        on_failure: match update.failure_action() {
            FailureAction::Pause => "pause",
            FailureAction::Continue => "continue",
            FailureAction::Rollback => "rollback",
        },
        ended,
    }
}

impl From<&Task> for Ended {
    fn from(task: &Task) -> Self {
        let status = task.status();
        Self {
            id: task.id.clone(),
            slot: task.slot,
            node: task.node_id.clone(),
            state: word(status.state()),
            image: image(task.spec()),
            reason: short(&status.err),
            at: seconds(status.timestamp.as_ref()),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::TaskStatus;

    use super::*;

    #[test]
    fn the_newest_ended_tasks_come_first() {
        let tasks = (0..100).map(|at| Task {
            status: Some(TaskStatus {
                state: TaskState::Failed.into(),
                timestamp: Some(skep_proto::Timestamp {
                    seconds: at,
                    nanos: 0,
                }),
                ..Default::default()
            }),
            ..Default::default()
        });
        let details = details(&ServiceSpec::default(), None, &tasks.collect::<Vec<_>>());
        let times: Vec<_> = details.ended.iter().map(|task| task.at).collect();
        assert_eq!(times.len(), MAX_ENDED);
        assert_eq!(times[..2], [99, 98]);
        assert_eq!((details.parallelism, details.monitor), (1, 5));
    }
}
