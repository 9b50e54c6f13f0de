//! Replaces the content of volumes by that of others, and keeps the earlier content.

use std::{collections::BTreeMap, sync::Arc};

use skep_model::{
    reason::Hold,
    volume::{account::BEFORE_COPY, check_name},
};
use skep_orchestrator::volumes::{Switch, Users};
use skep_proto::{
    id,
    skep::{ExportFrozenVolumesRequest, SendVolumeCall, VolumeContent, node_call::Call},
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{
    archives::{finish, replacement},
    exports::Export,
    operation::{MAX_VOLUMES, Operation},
};
use crate::node_commands::{
    Term,
    pipes::{Pipe, both},
};

/// One volume that gets new content.
struct Replacement {
    source: String,
    target: Switch,
    /// The new volume for the earlier content.
    kept: Switch,
}

/// Copies the volumes. `sources` has the name of each source, by that of its target. Returns the names of the kept volumes.
pub(super) async fn copy(
    term: Arc<Term>,
    sources: BTreeMap<String, String>,
) -> Result<Vec<String>, Status> {
    let replacements = plan(&term, &sources)?;
    // This runs apart from the call, so that the temporary standbys go although the client has left.
    let cancel = CancellationToken::new();
    let _cancelled = cancel.clone().drop_guard();
    let work = tokio::spawn(async move {
        let mut exports = Vec::new();
        let result = cancel
            .run_until_cancelled(Box::pin(run(&term, replacements, &mut exports)))
            .await;
        for export in &exports {
            export.remove().await;
        }
        result.unwrap_or_else(|| Err(Status::cancelled("the client has disconnected")))
    });
    work.await
        .map_err(|error| Status::internal(error.to_string()))?
}

fn plan(term: &Term, sources: &BTreeMap<String, String>) -> Result<Vec<Replacement>, Status> {
    if sources.is_empty() || sources.len() > MAX_VOLUMES {
        return Err(Status::invalid_argument(format!(
            "name 1 to {MAX_VOLUMES} volumes"
        )));
    }
    let (snapshot, suffix) = (
        term.store.snapshot(),
        format!("{BEFORE_COPY}{:.6}", id::random()),
    );
    let plan = |(target, source): (&String, &String)| {
        let kept = format!("{target}{suffix}");
        [target, source, &kept]
            .into_iter()
            .try_for_each(|name| check_name(name))
            .map_err(Status::invalid_argument)?;
        if sources.contains_key(source) {
            return Err(Status::invalid_argument(format!(
                "{source} cannot be both a source and a target"
            )));
        }
        Users::of(&snapshot)
            .find(source, "")
            .map_err(Status::failed_precondition)?;
        let target = replacement(term, target, "")?;
        Ok(Replacement {
            source: source.clone(),
            kept: replacement(term, &kept, &target.to)?,
            target,
        })
    };
    sources.iter().map(plan).collect()
}

async fn run(
    term: &Arc<Term>,
    replacements: Vec<Replacement>,
    exports: &mut Vec<Export>,
) -> Result<Vec<String>, Status> {
    let all = replacements
        .iter()
        .flat_map(|replacement| [replacement.target.clone(), replacement.kept.clone()]);
    let operation = Operation::of_switches(term, &Vec::from_iter(all)).await?;
    for Replacement { source, .. } in &replacements {
        if exports.iter().any(|export| export.names.contains(source)) {
            continue;
        }
        let request = ExportFrozenVolumesRequest {
            name: source.clone(),
            together: true,
            ..Default::default()
        };
        exports.push(Export::plan(term.clone(), request)?);
    }
    // All points come first, so that the moments of the groups are close to each other.
    let mut point_ids = Vec::new();
    for export in &*exports {
        point_ids.push(export.copy().await?.id);
    }
    for Replacement { source, target, .. } in &replacements {
        let found = exports
            .iter()
            .zip(&point_ids)
            .find(|(export, _)| export.names.contains(source));
        let (export, point_id) = found
            .ok_or_else(|| Status::failed_precondition(format!("{source} cannot be exported")))?;
        relay(
            &operation,
            &export.node_id,
            |pipe_id| export.send(point_id, source, pipe_id),
            target,
        )
        .await?;
    }
    operation.stop_tasks(&Hold::Replacement).await?;
    let (mut switches, mut names) = (Vec::new(), Vec::new());
    for Replacement { target, kept, .. } in replacements {
        if operation
            .find(&target.to, &target.name, false)
            .await?
            .is_some()
        {
            let send = |transfer_id| {
                Call::SendVolume(SendVolumeCall {
                    name: target.name.clone(),
                    staging_id: operation.id.clone(),
                    transfer_id,
                    content: VolumeContent::Archive.into(),
                })
            };
            relay(&operation, &target.to, send, &kept).await?;
            names.push(kept.name.clone());
            switches.push(kept);
        }
        switches.push(target);
    }
    finish(operation, switches, true).await.map(|()| names)
}

/// Stages the archive that a call writes to its pipe.
async fn relay(
    operation: &Operation,
    from: &str,
    send: impl FnOnce(String) -> Call,
    to: &Switch,
) -> Result<(), Status> {
    let term = &operation.term;
    let (source, chunks) = Pipe::from_node(term, from)?;
    let sink = Pipe::to_node(term, &to.to, chunks)?;
    let stage = operation.stage(&to.name, VolumeContent::Archive, &sink.id, 0);
    both(
        term.call(from, send(source.id.clone())),
        term.call(&to.to, stage),
    )
    .await
}
