//! Notices the first write to a volume that has had only the files of an upload. From then on it binds its tasks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use skep_model::volume::role::Role;
use skep_orchestrator::volumes;
use skep_proto::skep::{FindWrittenCall, node_call::Call};
use skep_store::{Kind, Route};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::debug;

use crate::{
    commit::commit,
    node_commands::{CommandBroker, PARALLEL, Term},
};

/// The pause between two questions to a node, and the time for its answer.
const LOOK: Duration = Duration::from_secs(1);

/// Runs until the term ends.
pub(crate) async fn watch_unwritten(broker: CommandBroker) {
    let Ok(term) = broker.term() else { return };
    while term.run(sleep(LOOK)).await.is_ok() {
        let mut by_node = BTreeMap::<String, Vec<String>>::new();
        let (_, mut changes) = term.store.watch([Route::Kind(Kind::Resource)]);
        let copies = volumes::copies(&term.store.snapshot(), "");
        for copy in copies
            .iter()
            .filter(|copy| Role::of(copy) == Role::Uploaded)
        {
            let names = by_node.entry(copy.node_id.clone()).or_default();
            names.push(copy.name.clone());
        }
        if by_node.is_empty() {
            let _ = term.run(changes.next()).await;
        }
        let checks = stream::iter(by_node).for_each_concurrent(PARALLEL, |(node_id, names)| {
            let term = term.clone();
            async move {
                if let Err(status) = check(&term, &node_id, names).await {
                    debug!(
                        node_id,
                        error = status.message(),
                        "cannot check uploaded directories"
                    );
                }
            }
        });
        checks.await;
    }
}

async fn check(term: &Arc<Term>, node_id: &str, names: Vec<String>) -> Result<(), Status> {
    let call = term.call(node_id, Call::FindWritten(FindWrittenCall { names }));
    let answer = timeout(5 * LOOK, call).await;
    let written = answer
        .map_err(|_| Status::deadline_exceeded("no answer"))??
        .written;
    if written.is_empty() {
        return Ok(());
    }
    let mark = |snapshot: &_| Ok(volumes::mark_written(snapshot, &written, node_id));
    commit(&term.store, || true, mark).await
}
