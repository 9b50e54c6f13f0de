//! Asks each node once per session for standbys that it has kept from an earlier membership.

use std::{sync::Arc, time::Duration};

use skep_model::{features::STANDBYS, resource};
use skep_orchestrator::standbys;
use skep_proto::{
    skep::VolumeRecord,
    v1::{Node, Resource},
};
use skep_store::By;
use tokio::time::sleep;
use tonic::Status;
use tracing::debug;

use super::calls::list_all;
use crate::{backup, commit::commit_if_needed, node_commands::Term};

const RETRY: Duration = Duration::from_secs(1);

/// Repeats the search until it succeeds, or the node has lost its stream.
pub(in crate::volumes) async fn discover(term: Arc<Term>, node_id: String) {
    let session = term.session(&node_id);
    let _ = term.run(backup::resumed(&term.store)).await;
    while may_have_standbys(&term, &node_id)
        && term.run(sleep(RETRY)).await.is_ok()
        && session.is_some()
        && session == term.session(&node_id)
    {
        match search(&term, &node_id).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(status) => debug!(
                node_id,
                error = status.message(),
                "cannot list the standbys of a node; retrying"
            ),
        }
    }
}

/// A cluster without volumes has no standbys.
fn may_have_standbys(term: &Term, node_id: &str) -> bool {
    let (snapshot, prefix) = (term.store.snapshot(), resource::name::<VolumeRecord>(""));
    snapshot
        .get::<Node>(node_id)
        .is_some_and(|node| STANDBYS.is_on(node))
        && snapshot
            .find::<Resource>(By::name_prefix(&prefix))
            .next()
            .is_some()
}

/// Returns `false` if the search must be repeated, because the server's former node still has one of the records.
async fn search(term: &Arc<Term>, node_id: &str) -> Result<bool, Status> {
    // The records are read first, so a standby that is deleted during the call does not get a new one.
    let known = standbys::all(&term.store.snapshot());
    let mut found = list_all(term, node_id).await?;
    for standby in known.iter().filter(|standby| standby.node_id == node_id) {
        found.remove(&standby.id);
    }
    commit_if_needed(&term.store, |snapshot| {
        Ok(standbys::rediscover(snapshot, node_id, &found))
    })
    .await?;
    Ok(known.iter().all(|standby| !found.contains_key(&standby.id)))
}
