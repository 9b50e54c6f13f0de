//! Moves volumes: copies them while their tasks run, stops the tasks, copies the last changes, and switches.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _};
use skep_model::{
    node,
    quorum::Obstacle,
    reason::Hold,
    service::is_global,
    volume::{account::Account, standby::is_worth_another_pass},
};
use skep_orchestrator::{
    quorum,
    volumes::{self, Move, Switch, moves::Problem},
};
use skep_proto::{
    skep::{
        CheckpointProgress, CheckpointResult, CreateLocalVolumeRequest, MoveLocalVolumeRequest,
        MoveLocalVolumeResponse, SendVolumeCall, VolumeContent, node_call::Call,
    },
    v1::{Service, TaskState},
};
use skep_proto_internal::inventory::InventoryDepth;
use skep_store::{By, Kind, Route, Task};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use super::{inventory::Query, operation::Operation};
use crate::{
    broker::Messages,
    node_commands::{
        Term,
        pipes::both,
        progress::{self, Steps},
        relay::{STALLED, Transfer},
    },
    time,
};

/// The time in which the tasks must run on the new node.
const START_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn start(
    term: Arc<Term>,
    request: &MoveLocalVolumeRequest,
    ignores_quorum: bool,
) -> Result<Messages<MoveLocalVolumeResponse>, Status> {
    let plan = |to: &str| {
        let planned = volumes::plan_move(
            &term.store.snapshot(),
            &request.name,
            (&request.from_node_id, to),
            time::now(),
            |node| {
                term.session(&node.id)
                    .is_none()
                    .then_some("no connected swarmd that can receive volumes")
            },
        );
        planned.map_err(|why| {
            Status::failed_precondition(format!("the volume {} cannot move: {why}", request.name))
        })
    };
    let planned = plan(&request.to_node_id)?;
    if !ignores_quorum {
        check_quorum(&term, &planned)?;
    }
    let operation = Operation::begin(
        &term,
        planned.names.clone(),
        &[&planned.from, &planned.to.id],
    )
    .await?;
    let names = planned.names.clone();
    let answers = progress::stream(|steps| run(operation, planned, ignores_quorum, steps));
    Ok(answers
        .map_ok(move |it| MoveLocalVolumeResponse {
            progress: Some(it),
            names: names.clone(),
        })
        .boxed())
}

async fn run(
    operation: Operation,
    planned: Move,
    ignores_quorum: bool,
    steps: Steps,
) -> Result<CheckpointResult, Status> {
    let (term, node_ids) = (operation.term.clone(), [&*planned.from, &*planned.to.id]);
    let query = |depth| Query {
        names: &planned.names,
        depth,
        node_ids: &node_ids,
    };
    steps.show("asking the nodes");
    let account = query(InventoryDepth::Verify).with_standbys(&term).await;
    check(&planned, &account)?;
    let mut sizes = Vec::new();
    for name in &planned.names {
        let source = account
            .copy(name, &planned.from)
            .and_then(|copy| copy.stored.as_ref());
        if source.is_none() {
            let request = CreateLocalVolumeRequest {
                name: name.clone(),
                ..Default::default()
            };
            term.call(&planned.from, Call::CreateVolume(request))
                .await?;
        }
        sizes.push(source.and_then(|stored| stored.size).unwrap_or(0));
    }
    let mut passes = Vec::new();
    while is_worth_another_pass(&passes) {
        let mut sent = 0;
        for (name, size) in planned.names.iter().zip(&sizes) {
            let (step, size) = if passes.is_empty() {
                ("copying", *size)
            } else {
                ("copying the changes of", 0)
            };
            sent += copy(
                &operation,
                &planned,
                name,
                VolumeContent::Changes,
                (step, size),
                &steps,
            )
            .await?;
        }
        passes.push(sent);
    }
    // Another program may have written to a stale copy during the transfer. Reading it must not prolong the downtime.
    if account
        .volumes
        .iter()
        .any(|copy| copy.node_id == planned.to.id)
    {
        check(&planned, &query(InventoryDepth::Verify).run(&term).await)?;
    }
    // Another member may have failed during the transfer.
    if !ignores_quorum {
        check_quorum(&term, &planned)?;
    }
    steps.show("stopping the tasks");
    let snapshot = term.store.snapshot();
    let tasks = planned
        .names
        .iter()
        .flat_map(|name| volumes::tasks_on(&snapshot, name, &planned.from));
    let follows = |task: &&Arc<Task>| {
        snapshot
            .get::<Service>(&task.service_id)
            .is_some_and(|it| !is_global(it.spec()))
    };
    let tasks: Vec<Arc<Task>> = tasks
        .filter(|it| {
            it.status().state() == TaskState::Running && it.desired_state() <= TaskState::Complete
        })
        .filter(follows)
        .cloned()
        .collect();
    let stopped_at = Instant::now();
    operation
        .stop_tasks(&Hold::Move(node::name(&planned.to).to_owned()))
        .await?;
    for name in &planned.names {
        copy(
            &operation,
            &planned,
            name,
            VolumeContent::LastChanges,
            ("verifying the last changes of", 0),
            &steps,
        )
        .await?;
    }
    let switches = check(&planned, &query(InventoryDepth::Describe).run(&term).await)?;
    steps.show("switching to the new node");
    operation.switch(&switches, true).await?;
    steps.show("starting the tasks");
    started(&term, &tasks, node::name(&planned.to)).await?;
    Ok(CheckpointResult {
        node_id: planned.to.id.clone(),
        pause: stopped_at
            .elapsed()
            .try_into()
            .ok()
            .filter(|_| !tasks.is_empty()),
        ..CheckpointResult::default()
    })
}

fn check_quorum(term: &Term, planned: &Move) -> Result<(), Status> {
    let snapshot = term.store.snapshot();
    for name in &planned.names {
        if let Some(obstacle) = quorum::volume_obstacle(&snapshot, name, &planned.from) {
            return Err(Status::failed_precondition(format!(
                "the volume {name} cannot move: its task is needed for {obstacle}; {}",
                Obstacle::REMEDY
            )));
        }
    }
    Ok(())
}

fn check(planned: &Move, account: &Account) -> Result<Vec<Switch>, Status> {
    planned
        .check(account)
        .map_err(|refusal| match refusal.problem {
            Problem::Unreachable => Status::unavailable(refusal.to_string()),
            _ => Status::failed_precondition(refusal.to_string()),
        })
}

/// Relays one pass, and returns its size.
async fn copy(
    operation: &Operation,
    planned: &Move,
    name: &str,
    content: VolumeContent,
    (step, size): (&str, u64),
    steps: &Steps,
) -> Result<u64, Status> {
    let term = &operation.term;
    let mut transfer = Transfer::open(term, &planned.from, &planned.to.id)?;
    let send = Call::SendVolume(SendVolumeCall {
        name: name.to_owned(),
        staging_id: operation.id.clone(),
        transfer_id: transfer.from.id.clone(),
        content: content.into(),
    });
    let stage = operation.stage(name, content, &transfer.to.id, size);
    let mut copied = pin!(both(
        term.call(&planned.from, send),
        term.call(&planned.to.id, stage)
    ));
    loop {
        steps.update(CheckpointProgress {
            step: format!("{step} {name}"),
            bytes_done: transfer.state().done.min(size),
            bytes_total: size,
            result: None,
        });
        tokio::select! {
            result = &mut copied => return result.map(|()| transfer.state().done),
            changed = timeout(STALLED, transfer.changed()) => if changed.is_err() {
                return Err(Status::deadline_exceeded(format!("no data has arrived for {} minutes", STALLED.as_secs() / 60)));
            },
        }
    }
}

/// Waits until the slots of these tasks run again.
async fn started(term: &Term, tasks: &[Arc<Task>], node: &str) -> Result<(), Status> {
    let deadline = Instant::now() + START_TIMEOUT;
    let (_, mut changes) = term.store.watch([Route::Kind(Kind::Task)]);
    loop {
        let snapshot = term.store.snapshot();
        let mut slots = tasks
            .iter()
            .flat_map(|old| snapshot.find::<Task>(By::slot(&old.service_id, old.slot)));
        let Some(task) = slots.find(|it| {
            it.desired_state() <= TaskState::Complete && it.status().state() < TaskState::Running
        }) else {
            return Ok(());
        };
        if Instant::now() >= deadline {
            return Err(Status::deadline_exceeded(format!(
                "the data is on {node} now, but {} has not started there; see `swarmctl service ps {}`",
                task.names().short(),
                task.service_annotations().name
            )));
        }
        let ended = |_| {
            Status::aborted(format!(
                "the data is on {node} now, and the leader has changed before the tasks ran"
            ))
        };
        let _ = term
            .run(timeout_at(deadline, changes.next()))
            .await
            .map_err(ended)?;
    }
}
