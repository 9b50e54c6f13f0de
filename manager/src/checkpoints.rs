//! The service `Checkpoints`. The nodes keep the checkpoints, and the managers store nothing about them.
//!
//! A moved task changes its node in one transaction. Before it, every failure leaves the old task running. After it, the
//! restart policy of the service applies to the new task.

pub(crate) mod moving;

use std::{sync::Arc, time::Duration};

use futures_util::stream::{self, StreamExt as _};
use skep_proto::{
    Timestamp,
    skep::{
        Checkpoint, CheckpointResult, CreateCheckpointRequest, ListCheckpointsRequest,
        ListCheckpointsResponse, RemoveCheckpointRequest, RestoreCheckpointRequest,
        node_command::Command,
    },
    skep::{MoveTaskRequest, RemoveCheckpointResponse, checkpoints_server::Checkpoints},
    v1::Node,
};
use skep_store::{Kind, Snapshot, Task};
use tonic::{
    Status, {Request, Response, async_trait},
};

use crate::node_commands::{
    Answers, CommandBroker, Term,
    operation::{Outcome, SILENCE},
    progress,
    requests::{
        NamedNode, can_have_checkpoints, check_name, check_options, not_found, running_task,
        shorten,
    },
};

/// The time in which a node must list its checkpoints.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of nodes that are asked at the same time. It bounds the memory for their answers.
const MAX_ASKED: usize = 64;

pub(crate) fn create(
    term: &Arc<Term>,
    mut request: CreateCheckpointRequest,
) -> Result<Answers, Status> {
    if !request.name.is_empty() {
        check_name(&request.name)?;
    }
    check_options(request.options.as_ref())?;
    request.creator = shorten(request.creator);
    let task_id = request.task_id.clone();
    run(term, task_id, Command::Create(request))
}

pub(crate) fn restore(
    term: &Arc<Term>,
    request: RestoreCheckpointRequest,
) -> Result<Answers, Status> {
    if !request.name.is_empty() {
        check_name(&request.name)?;
    }
    let task_id = request.task_id.clone();
    run(term, task_id, Command::Restore(request))
}

/// Runs a command on the node of a running task, which stays there.
fn run(term: &Arc<Term>, task_id: String, command: Command) -> Result<Answers, Status> {
    let snapshot = term.store.snapshot();
    let (task, node) = running_task(&snapshot, &task_id)?;
    let reservation = term.reserve(task)?;
    let place = NamedNode::of(node);
    let operation = term.command(&place, command, SILENCE)?;
    Ok(progress::stream(|steps| async move {
        let _reservation = reservation;
        let Outcome { checkpoints, pause } = operation.finish(Some(&steps)).await?;
        let node_id = place.node_id;
        let checkpoint = checkpoints.into_iter().next().map(|checkpoint| Checkpoint {
            task_id: task_id.clone(),
            node_id: node_id.clone(),
            ..checkpoint
        });
        Ok(CheckpointResult {
            checkpoint,
            task_id,
            node_id,
            pause,
        })
    }))
}

pub(crate) async fn list(
    term: &Arc<Term>,
    request: ListCheckpointsRequest,
) -> Result<ListCheckpointsResponse, Status> {
    let snapshot = term.store.snapshot();
    let nodes = nodes_of(&snapshot, &request.task_id)?;
    let answers = stream::iter(nodes).map(|node| {
        let (term, request, snapshot) = (term.clone(), request.clone(), snapshot.clone());
        async move {
            let listed = list_of(&term, &node, request).await;
            (
                listed.map(|checkpoints| own(checkpoints, &snapshot, &node.id)),
                node,
            )
        }
    });
    let mut answers = answers.buffer_unordered(MAX_ASKED);
    let mut response = ListCheckpointsResponse::default();
    while let Some((listed, node)) = answers.next().await {
        match listed {
            Ok(checkpoints) => response.checkpoints.extend(checkpoints),
            Err(_) if can_have_checkpoints(&node) => {
                response.silent_node_ids.push(node.id.clone());
            }
            Err(_) => {}
        }
    }
    let time = |at: &Option<Timestamp>| at.as_ref().map(|at| (at.seconds, at.nanos));
    response.checkpoints.sort_by(|a, b| {
        let [a, b] = [a, b].map(|it| (&it.task_id, time(&it.created_at), &it.name));
        a.cmp(&b)
    });
    response.silent_node_ids.sort();
    Ok(response)
}

pub(crate) async fn remove(
    term: &Arc<Term>,
    request: RemoveCheckpointRequest,
) -> Result<(), Status> {
    check_name(&request.name)?;
    let snapshot = term.store.snapshot();
    let (_, node) = running_task(&snapshot, &request.task_id)?;
    let operation = term.command(&NamedNode::of(node), Command::Remove(request), SILENCE)?;
    operation.finish(None).await.map(drop)
}

/// Returns the nodes that may have checkpoints of a task, or of any task if the ID is empty.
fn nodes_of(snapshot: &Snapshot, task_id: &str) -> Result<Vec<Arc<Node>>, Status> {
    if task_id.is_empty() {
        return Ok(snapshot.all::<Node>().cloned().collect());
    }
    let task = snapshot.get::<Task>(task_id);
    let task = task.ok_or_else(|| not_found(Kind::Task, task_id))?;
    Ok(snapshot.get(&task.node_id).into_iter().cloned().collect())
}

async fn list_of(
    term: &Arc<Term>,
    node: &Node,
    request: ListCheckpointsRequest,
) -> Result<Vec<Checkpoint>, Status> {
    let command = Command::List(request);
    let operation = term.command(&NamedNode::of(node), command, LIST_TIMEOUT)?;
    Ok(operation.finish(None).await?.checkpoints)
}

/// Keeps only the checkpoints of tasks that are assigned to this node. Without this, a node could
/// report checkpoints for the tasks of other nodes.
fn own(checkpoints: Vec<Checkpoint>, snapshot: &Snapshot, node_id: &str) -> Vec<Checkpoint> {
    let checkpoints = checkpoints.into_iter().filter_map(|checkpoint| {
        let task = snapshot.get::<Task>(&checkpoint.task_id)?;
        (task.node_id == node_id).then(|| Checkpoint {
            node_id: node_id.to_owned(),
            service_id: task.service_id.clone(),
            ..checkpoint
        })
    });
    checkpoints.collect()
}

#[async_trait]
impl Checkpoints for CommandBroker {
    type CreateCheckpointStream = Answers;
    type RestoreCheckpointStream = Answers;
    type MoveTaskStream = Answers;

    async fn create_checkpoint(
        &self,
        request: Request<CreateCheckpointRequest>,
    ) -> Result<Response<Answers>, Status> {
        let answers = create(&self.term()?, request.into_inner())?;
        Ok(Response::new(answers))
    }

    async fn list_checkpoints(
        &self,
        request: Request<ListCheckpointsRequest>,
    ) -> Result<Response<ListCheckpointsResponse>, Status> {
        let list = list(&self.term()?, request.into_inner()).await?;
        Ok(Response::new(list))
    }

    async fn restore_checkpoint(
        &self,
        request: Request<RestoreCheckpointRequest>,
    ) -> Result<Response<Answers>, Status> {
        let answers = restore(&self.term()?, request.into_inner())?;
        Ok(Response::new(answers))
    }

    async fn remove_checkpoint(
        &self,
        request: Request<RemoveCheckpointRequest>,
    ) -> Result<Response<RemoveCheckpointResponse>, Status> {
        remove(&self.term()?, request.into_inner()).await?;
        Ok(Response::new(RemoveCheckpointResponse {}))
    }

    async fn move_task(
        &self,
        request: Request<MoveTaskRequest>,
    ) -> Result<Response<Answers>, Status> {
        let answers = moving::start(self.term()?, request.into_inner())?;
        Ok(Response::new(answers))
    }
}
