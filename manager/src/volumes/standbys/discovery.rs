//! Asks each node once per session for standbys that it has kept from an earlier membership.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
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
use crate::{
    commit::commit_if_needed,
    node_commands::{PARALLEL, Term},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs for ever.
pub(super) async fn run(term: &Arc<Term>) {
    let mut searched = HashMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let mut due = sessions(term);
        searched.retain(|node_id, session| due.get(node_id) == Some(&*session));
        due.retain(|node_id, _| !searched.contains_key(node_id));
        let searches = stream::iter(due).map(|(node_id, session)| {
            let term = term.clone();
            async move {
                let result = search(&term, &node_id).await.inspect_err(|status| {
                    debug!(
                        node_id,
                        error = status.message(),
                        "cannot list the standbys of a node; retrying"
                    );
                });
                result.ok()?.then_some((node_id, session))
            }
        });
        let finished: Vec<_> = searches.buffer_unordered(PARALLEL).collect().await;
        searched.extend(finished.into_iter().flatten());
    }
}

/// Returns the sessions of the nodes that can have standbys, by node ID. A cluster without volumes has none.
fn sessions(term: &Term) -> HashMap<String, String> {
    let (snapshot, prefix) = (term.store.snapshot(), resource::name::<VolumeRecord>(""));
    if snapshot
        .find::<Resource>(By::name_prefix(&prefix))
        .next()
        .is_none()
    {
        return HashMap::new();
    }
    let nodes = snapshot.all::<Node>().filter(|node| STANDBYS.is_on(node));
    nodes
        .filter_map(|node| Some((node.id.clone(), term.session(&node.id)?)))
        .collect()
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
