//! Exports a volume, and replaces its content: by an archive, by another copy, or by nothing.

use std::{future::ready, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use skep_model::{features::VOLUMES, reason::Hold, volume::directory::is_directory};
use skep_orchestrator::{
    quorum,
    volumes::{self, Switch, Users, replacements},
};
use skep_proto::skep::{
    CheckpointChunk, ExportLocalVolumeRequest, ImportLocalVolumeRequest, SendVolumeCall,
    UseLocalVolumeRequest, VolumeContent, node_call::Call,
};
use skep_proto_internal::inventory::{InventoryDepth, inventory_node::State};
use tokio::{sync::mpsc, time::timeout};
use tonic::Status;

use super::{
    inventory::Query,
    operation::{Operation, refused},
};
use crate::{
    broker::Messages,
    node_commands::{
        Term,
        pipes::{MAX_CHUNK, Pipe, both},
        relay::STALLED,
    },
};

pub(super) async fn export(
    term: Arc<Term>,
    request: ExportLocalVolumeRequest,
) -> Result<Messages<CheckpointChunk>, Status> {
    let ExportLocalVolumeRequest {
        name,
        mut node_id,
        live,
    } = request;
    if node_id.is_empty() {
        let main = Users::of(&term.store.snapshot()).find(&name, "");
        node_id.clone_from(&main.map_err(Status::failed_precondition)?.node_id);
    }
    let operation = Operation::begin(&term, vec![name.clone()], &[&node_id]).await?;
    if operation.find(&node_id, &name, false).await?.is_none() {
        return Err(Status::not_found(format!("the node has no volume {name}")));
    }
    if !live {
        if let Some(obstacle) = quorum::volume_obstacle(&term.store.snapshot(), &name, &node_id) {
            return Err(Status::failed_precondition(format!(
                "the export would stop a task that is needed for {obstacle}; add --frozen, which only pauses it"
            )));
        }
        operation.stop_tasks(&Hold::Export).await?;
    }
    let (pipe, mut chunks) = Pipe::from_node(&term, &node_id)?;
    let call = Call::SendVolume(SendVolumeCall {
        name,
        staging_id: operation.id.clone(),
        transfer_id: pipe.id.clone(),
        content: if live {
            VolumeContent::LiveArchive
        } else {
            VolumeContent::Archive
        }
        .into(),
    });
    // This runs apart from the response, so that a client that stops reading cannot keep the tasks stopped for ever.
    let (sender, unread) = mpsc::channel(1);
    let exported = tokio::spawn(async move {
        let forward = async {
            while let Some(chunk) = chunks.try_next().await? {
                let sent = timeout(STALLED, sender.send(chunk)).await;
                sent.ok().and_then(Result::ok).ok_or_else(|| {
                    Status::deadline_exceeded(
                        "the export was cancelled because the client stopped reading the \
                         archive",
                    )
                })?;
            }
            Ok(())
        };
        let result = tokio::select! {
            result = both(term.call(&node_id, call), forward) => result,
            () = sender.closed() => Ok(()),
        };
        drop((pipe, operation));
        result
    });
    let chunks = stream::unfold(unread, async |mut unread| {
        Some((Ok(unread.recv().await?), unread))
    });
    let end = stream::once(exported).filter_map(|it| {
        ready(
            it.unwrap_or_else(|it| Err(Status::internal(it.to_string())))
                .err()
                .map(Err),
        )
    });
    Ok(chunks.chain(end).boxed())
}

pub(super) fn replacement(term: &Term, name: &str, node_id: &str) -> Result<Switch, Status> {
    let switch = replacements::replace(&term.store.snapshot(), name, node_id).map_err(refused)?;
    term.node(&switch.to).map(|_| switch)
}

pub(super) async fn finish(
    operation: Operation,
    mut switches: Vec<Switch>,
    is_staged: bool,
) -> Result<(), Status> {
    if is_staged {
        for switch in &mut switches {
            let stored = operation.find(&switch.to, &switch.name, false).await?;
            switch.stored = stored.map_or(0, |stored| stored.generation);
        }
    }
    operation.stop_tasks(&Hold::Replacement).await?;
    operation.switch(&switches, is_staged).await
}

pub(super) async fn import(
    term: &Arc<Term>,
    first: ImportLocalVolumeRequest,
    rest: Messages<ImportLocalVolumeRequest>,
) -> Result<String, Status> {
    let switch = replacement(term, &first.name, &first.node_id)?;
    let switches = vec![switch.clone()];
    let operation = Operation::of_switches(term, &switches).await?;
    let chunks = stream::once(ready(Ok(first)))
        .chain(rest)
        .map(|request| match request?.data {
            data if data.len() > MAX_CHUNK => Err(Status::invalid_argument(format!(
                "a chunk is larger than {MAX_CHUNK} bytes"
            ))),
            data => Ok(CheckpointChunk {
                data,
                ..CheckpointChunk::default()
            }),
        });
    let pipe = Pipe::to_node(term, &switch.to, chunks.boxed())?;
    term.call(
        &switch.to,
        operation.stage(&switch.name, VolumeContent::Archive, &pipe.id, 0),
    )
    .await?;
    finish(operation, switches, true).await.map(|()| switch.to)
}

pub(super) async fn choose(
    term: &Arc<Term>,
    request: UseLocalVolumeRequest,
) -> Result<String, Status> {
    let switch = replacement(term, &request.name, &request.node_id)?;
    let mut switches = vec![switch.clone()];
    if !request.empty {
        for name in chosen_with(term, &switch).await? {
            switches.push(replacement(term, &name, &switch.to)?);
        }
    }
    let operation = Operation::of_switches(term, &switches).await?;
    let has_copy = volumes::copy_on(&term.store.snapshot(), &switch.name, &switch.to).is_some();
    // For a stock engine, the record is all that changes. So only a volume that it lacks can be empty there.
    let is_staged = VOLUMES.is_on(&*term.node(&switch.to)?) || request.empty && has_copy;
    // The files in a directory of the host are the user's.
    let is_staged = is_staged && !is_directory(&switch.name);
    if is_staged {
        let content = if request.empty {
            VolumeContent::NoContent
        } else {
            VolumeContent::PresentContent
        };
        for switch in &switches {
            term.call(&switch.to, operation.stage(&switch.name, content, "", 0))
                .await?;
        }
    }
    finish(operation, switches, is_staged)
        .await
        .map(|()| switch.to)
}

/// Returns the names of the other volumes that must switch to the same node.
async fn chosen_with(term: &Arc<Term>, switch: &Switch) -> Result<Vec<String>, Status> {
    let (name, to) = (&switch.name, &*switch.to);
    let query = Query {
        names: std::slice::from_ref(name),
        depth: InventoryDepth::Describe,
        node_ids: &[to],
    };
    let account = query.run(term).await;
    let is_silent =
        account.node_state(to) != Some(State::Answered) && VOLUMES.is_on(&*term.node(to)?);
    if is_silent && !is_directory(name) {
        return Err(Status::unavailable(format!(
            "node {} is not connected, or cannot list its volumes",
            account.node_name(to)
        )));
    }
    let others = account
        .chosen_with(name, to)
        .map_err(|mismatch| Status::failed_precondition(mismatch.to_string()))?;
    Ok(others.iter().map(|copy| copy.name.clone()).collect())
}
