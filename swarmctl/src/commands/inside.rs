//! The commands that enter a task: `exec`, `cp` and `port-forward`.

pub(crate) mod cp;
pub(crate) mod exec;
pub(crate) mod port_forward;

use skep_access::Stream;
use std::collections::BTreeSet;

use skep_client::{Client, lookup};
use skep_model::{executor, features::VOLUMES, node, task};
use skep_proto::{
    skep::access_request::Purpose,
    v1::{ListNodesRequest, ListTasksRequest, Node, Task, TaskState, list_tasks_request::Filters},
};
use tonic::{Code, Status};

use super::Session;
use crate::{Error, output::node_name};

/// Finds a task by its name or ID, or the first running task of a service. Also returns the number of tasks that run.
pub(super) async fn find(client: &Client, wanted: &str) -> Result<(Task, usize), Error> {
    let service = match lookup::service(client, wanted).await {
        Err(skep_client::Error::NotFound { name, .. }) => {
            return match lookup::task(client, wanted).await {
                Err(skep_client::Error::NotFound { .. }) => {
                    let kind = "service or task";
                    Err(skep_client::Error::NotFound { kind, name }.into())
                }
                found => Ok((found?, 1)),
            };
        }
        found => found?,
    };
    let filters = Some(Filters {
        service_ids: vec![service.id],
        ..Default::default()
    });
    let tasks = client
        .control()
        .list_tasks(ListTasksRequest { filters })
        .await?;
    let mut tasks = tasks.into_inner().tasks;
    tasks.retain(|it| {
        matches!(
            it.status().state(),
            TaskState::Starting | TaskState::Running
        )
    });
    // A task on a node that is down still seems to run.
    let is_unwanted = |it: &Task| it.desired_state() > TaskState::Complete;
    let count = tasks.iter().filter(|it| !is_unwanted(it)).count();
    let mut engines = BTreeSet::new();
    if count > 1 {
        let nodes = client
            .control()
            .list_nodes(ListNodesRequest::default())
            .await?;
        engines.extend(
            nodes
                .into_inner()
                .nodes
                .into_iter()
                .filter(needs_docker)
                .map(|it| it.id),
        );
    }
    let first = tasks.into_iter().min_by_key(|it| {
        let is_starting = it.status().state() != TaskState::Running;
        let is_closed = engines.contains(&it.node_id);
        (
            is_unwanted(it),
            is_closed,
            is_starting,
            it.slot,
            it.node_id.clone(),
        )
    });
    let none =
        || format!("no task of service {wanted} runs; `swarmctl service ps {wanted}` shows why");
    Ok((
        first.ok_or_else(|| Status::failed_precondition(none()))?,
        count,
    ))
}

/// Connects to a manager and finds a task. Tells a person which one it is, if there was a choice.
async fn choose(session: &mut Session<'_>, wanted: &str) -> Result<(Client, Task), Error> {
    let client = session.connect().await?;
    let (task, count) = find(&client, wanted).await?;
    if count > 1 && session.io.err_is_terminal {
        session.print_line(&format!(
            "using {}, one of {count} tasks",
            task::short_name(&task)
        ))?;
    }
    Ok((client, task))
}

/// Whether the tasks of a node are containers of an engine that no swarmd can enter.
pub(super) fn needs_docker(node: &Node) -> bool {
    let is_own = [executor::OCI, executor::PROCESS]
        .iter()
        .any(|it| node::has_plugin(node, executor::PLUGIN, it));
    // A team does not see the plugins of nodes.
    let engine = node.description.as_ref().and_then(|it| it.engine.as_ref());
    engine.is_some_and(|it| !it.plugins.is_empty()) && !is_own && !VOLUMES.is_on(node)
}

/// Joins words to a command for a shell.
pub(super) fn quoted(words: &[String]) -> String {
    shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default()
}

/// Explains why a task cannot be entered, if its node or the leader is the reason. `docker` returns the arguments of the
/// program `docker` that do the same, given the name of the container.
async fn explain(
    client: &Client,
    task: &Task,
    status: Status,
    docker: impl FnOnce(String) -> Vec<String>,
) -> Error {
    if matches!(
        status.code(),
        Code::FailedPrecondition | Code::Unimplemented
    ) && task.status().state() <= TaskState::Running
        && let Ok(node) = lookup::node(client, &task.node_id).await
        && needs_docker(&node)
    {
        return Status::failed_precondition(format!(
            "task {} runs on a Docker engine, which managers cannot enter; on {}, run: docker {}",
            task::short_name(task),
            node_name(&node),
            quoted(&docker(task::name(task)))
        ))
        .into();
    }
    match status.code() {
        Code::Unimplemented => Status::unimplemented(format!(
            "the leader or the node of the task is too old for this; upgrade swarmd there ({})",
            status.message()
        )),
        _ => status,
    }
    .into()
}

/// Opens a stream into a task. `docker` is as for [`explain`].
async fn enter(
    client: &Client,
    task: &Task,
    purpose: Purpose,
    docker: impl FnOnce(String) -> Vec<String>,
) -> Result<Stream, Error> {
    match Stream::enter(client.channel(), &task.id, purpose).await {
        Ok(stream) => Ok(stream),
        Err(status) => Err(explain(client, task, status, docker).await),
    }
}
