//! Creates and removes volumes.

use std::sync::Arc;

use skep_model::features::VOLUMES;
use skep_orchestrator::{
    standbys,
    volumes::{self},
};
use skep_proto::skep::{CreateLocalVolumeRequest, RemoveLocalVolumeRequest, node_call::Call};
use tonic::{Code, Status};

use super::operation::Operation;
use crate::{commit::commit, node_commands::Term};

pub(super) async fn create(
    term: &Arc<Term>,
    request: CreateLocalVolumeRequest,
) -> Result<String, Status> {
    let (name, node) = (request.name.clone(), term.node(&request.node_id)?);
    let operation = Operation::begin(term, vec![name.clone()], &[]).await?;
    let mut generation = 0;
    if request.options.is_empty() {
        volumes::adopt(&term.store.snapshot(), &name, &node.id, 0)
            .map_err(Status::already_exists)?;
    }
    // A stock engine creates the volume for its first task.
    if VOLUMES.is_on(&node) || !request.options.is_empty() || !request.labels.is_empty() {
        term.call(&node.id, Call::CreateVolume(request)).await?;
        match operation
            .find(&node.id, &name, false)
            .await?
            .unwrap_or_default()
        {
            stored if stored.external => return Ok(node.id.clone()),
            stored if stored.outdated => {
                return Err(Status::failed_precondition(format!(
                    "the node has a stale copy of {name}; use it with `swarmctl volume use`, or remove it"
                )));
            }
            stored => generation = stored.generation,
        }
    }
    commit(
        &term.store,
        || true,
        |snapshot| volumes::adopt(snapshot, &name, &node.id, generation),
    )
    .await?;
    Ok(node.id.clone())
}

pub(super) async fn remove(
    term: &Arc<Term>,
    request: RemoveLocalVolumeRequest,
) -> Result<String, Status> {
    let RemoveLocalVolumeRequest {
        name,
        node_id,
        force,
    } = request;
    if node_id.is_empty() {
        return Err(Status::invalid_argument(
            "name the node whose copy is to be removed",
        ));
    }
    let operation = Operation::begin(term, vec![name.clone()], &[]).await?;
    let is_external = match operation.find(&node_id, &name, false).await {
        Ok(stored) => stored.is_some_and(|it| it.external),
        // The removal reports a node that does not answer.
        Err(_) => false,
    };
    commit(
        &term.store,
        || true,
        |snapshot| volumes::condemn(snapshot, &name, &node_id, is_external),
    )
    .await?;
    let is_recorded = volumes::copy_on(&term.store.snapshot(), &name, &node_id).is_some();
    let removed = term.call(&node_id, Call::RemoveVolume(name.clone())).await;
    // If the data was lost or out of reach, its standby may be the only copy.
    let is_deleted = removed.is_ok();
    match removed {
        Ok(_) => {}
        Err(error) if !is_recorded => return Err(error),
        Err(error) if force || error.code() == Code::NotFound => {}
        // The node has answered, and its refusal has the remedy.
        Err(error)
            if error.code() == Code::FailedPrecondition && term.session(&node_id).is_some() =>
        {
            return Err(error);
        }
        Err(error) => {
            let text = format!(
                "{}; repeat the command when the node is back, or forget the volume and leave its data there with \
                 `swarmctl volume rm --force {name} --node {node_id}`",
                error.message()
            );
            return Err(Status::new(error.code(), text));
        }
    }
    commit(
        &term.store,
        || true,
        |snapshot| {
            let mut plan = volumes::forget(snapshot, &name, &node_id);
            if is_deleted && is_recorded {
                standbys::discard_orphans(snapshot, &name, &node_id, &mut plan)?;
            }
            Ok(plan)
        },
    )
    .await?;
    Ok(node_id)
}
