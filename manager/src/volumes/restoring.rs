//! Installs the temporary volumes of a restore, and keeps the content that they replace.

use std::sync::Arc;

use prost::Message as _;
use skep_model::{
    features::RESTORES,
    node,
    reason::Hold,
    volume::{account::BEFORE_RESTORE, check_inner_path, check_name, directory::is_directory},
};
use skep_orchestrator::volumes::{Switch, Users};
use skep_proto::{
    id,
    skep::{CreateLocalVolumeRequest, RemoveLocalVolumeRequest, node_call::Call},
};
use skep_proto_internal::inventory::{
    RestoreVolumeCall, RestoreVolumesRequest, RestoreVolumesResponse,
};
use tonic::Status;

use super::{
    archives::{finish, replacement},
    lifecycle,
    operation::{MAX_VOLUMES, Operation},
};
use crate::node_commands::Term;

/// One volume or directory that gets new content.
struct Restore {
    source: String,
    target: Switch,
    /// The name of the volume, or the path of the directory, for the earlier content.
    kept: String,
}

/// Returns the names under which the earlier content is kept.
pub(super) async fn restore(
    term: &Arc<Term>,
    request: RestoreVolumesRequest,
) -> Result<Vec<String>, Status> {
    let RestoreVolumesRequest { sources, path } = request;
    let limit = if path.is_empty() { MAX_VOLUMES } else { 1 };
    if sources.is_empty() || sources.len() > limit {
        return Err(Status::invalid_argument(format!(
            "name 1 to {limit} volumes"
        )));
    }
    let suffix = format!("{BEFORE_RESTORE}{:.6}", id::random());
    let restores = sources
        .into_iter()
        .map(|(target, source)| plan(term, &target, source, &suffix));
    let mut restores = restores.collect::<Result<Vec<_>, _>>()?;
    // A volume is only staged, whereas a directory changes at once. So the directories come last.
    restores.sort_by_key(|one| is_directory(&one.kept));
    match &restores[..] {
        [one] if !path.is_empty() => restore_entry(term, one, &path).await,
        all => Box::pin(restore_all(term, all)).await,
    }
}

fn plan(term: &Term, target: &str, source: String, suffix: &str) -> Result<Restore, Status> {
    let kept = format!("{target}{suffix}");
    check_name(&source).map_err(Status::invalid_argument)?;
    super::check_recorded(target).and_then(|()| super::check_recorded(&kept))?;
    let found = Users::of(&term.store.snapshot()).find(&source, "");
    let node_id = &found.map_err(Status::failed_precondition)?.node_id;
    check_node(term, node_id)?;
    Ok(Restore {
        target: replacement(term, target, node_id)?,
        source,
        kept,
    })
}

/// Checks that a node can export host directories, and install temporary volumes.
pub(super) fn check_node(term: &Term, node_id: &str) -> Result<(), Status> {
    let node = term.node(node_id)?;
    match RESTORES.is_on(&node) {
        true => Ok(()),
        false => Err(Status::failed_precondition(format!(
            "{} is a Docker engine or has an older swarmd; run `swarmctl cluster upgrade`",
            node::name(&node)
        ))),
    }
}

async fn restore_all(term: &Arc<Term>, restores: &[Restore]) -> Result<Vec<String>, Status> {
    let mut switches = Vec::from_iter(restores.iter().map(|one| one.target.clone()));
    let mut for_kept = Vec::new();
    for one in restores.iter().filter(|one| !is_directory(&one.kept)) {
        for_kept.push(replacement(term, &one.kept, &one.target.to)?);
    }
    let operation = Operation::of_switches(term, &[&switches[..], &for_kept].concat()).await?;
    operation.stop_tasks(&Hold::Replacement).await?;
    let mut kept = Vec::new();
    for one in restores {
        kept.extend(install(&operation, one, "").await.map_err(|status| {
            let changed = Vec::from_iter(kept.iter().filter(|name: &&String| is_directory(name)));
            match changed.is_empty() {
                true => status,
                false => Status::new(
                    status.code(),
                    format!("{}; some directories are restored already, and {changed:?} have their earlier files", status.message()),
                ),
            }
        })?);
    }
    switches.extend(for_kept.into_iter().filter(|one| kept.contains(&one.name)));
    finish(operation, switches, true).await.map(|()| kept)
}

async fn restore_entry(term: &Arc<Term>, one: &Restore, path: &str) -> Result<Vec<String>, Status> {
    check_inner_path(path).map_err(Status::invalid_argument)?;
    let (name, node_id) = (one.kept.clone(), one.target.to.clone());
    if one.target.from.is_some() {
        return Err(Status::failed_precondition(format!(
            "another node has {}; restore all of it, instead of one file",
            one.target.name
        )));
    }
    let is_volume = !is_directory(&name);
    if is_volume {
        let request = CreateLocalVolumeRequest {
            name: name.clone(),
            node_id: node_id.clone(),
            ..Default::default()
        };
        lifecycle::create(term, request).await?;
    }
    let operation = Operation::of_switches(term, std::slice::from_ref(&one.target)).await?;
    operation.stop_tasks(&Hold::Replacement).await?;
    let installed = install(&operation, one, path).await;
    // Even after an error, the volume may have the earlier file.
    let stored = operation.find(&node_id, &name, false).await;
    let is_empty = stored.is_ok_and(|stored| stored.is_some_and(|stored| stored.empty));
    drop(operation);
    if is_volume && is_empty && !matches!(installed, Ok(Some(_))) {
        let request = RemoveLocalVolumeRequest {
            name,
            node_id,
            force: false,
        };
        let _ = lifecycle::remove(term, request).await;
    }
    installed.map(Vec::from_iter)
}

/// Returns the name of the kept content, if there was any.
async fn install(
    operation: &Operation,
    restore: &Restore,
    path: &str,
) -> Result<Option<String>, Status> {
    let call = RestoreVolumeCall {
        source: restore.source.clone(),
        target: restore.target.name.clone(),
        path: path.to_owned(),
        kept: restore.kept.clone(),
        staging_id: operation.id.clone(),
    };
    let call = Call::RestoreVolume(call.encode_to_vec().into());
    let reply = operation.term.call_with_reports(&restore.target.to, call);
    let answer = RestoreVolumesResponse::decode(reply.await?.reports.result)
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok((!answer.kept.is_empty()).then(|| restore.kept.clone()))
}
