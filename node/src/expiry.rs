//! Removes the stacks that have expired, as a client of the control API. `skep-stack` decides what goes.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use skep_client::{Access, Caller, Client};
use skep_model::{labels::RESTORED, resource, stack::expiry::deadline};
use skep_proto::v1::{Cluster, Resource};
use skep_proto_internal::expiry::StackExpiry;
use skep_stack::{Error, Removal, expiry::remove_if_due};
use skep_store::{By, Snapshot};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::monitoring::Observer;

const TICK: Duration = Duration::from_secs(2);
/// The pause before another attempt for the same stack, such as while a node with its data is down.
const RETRY: Duration = Duration::from_secs(20);

/// Returns the names of the stacks whose time has passed.
fn due(snapshot: &Snapshot) -> Vec<String> {
    // A cluster from a backup changes nothing until it is resumed.
    if snapshot
        .all::<Cluster>()
        .any(|cluster| cluster.spec().annotations().labels.contains_key(RESTORED))
    {
        return Vec::new();
    }
    let (prefix, now) = (resource::name::<StackExpiry>(""), SystemTime::now());
    let records = snapshot.find::<Resource>(By::name_prefix(&prefix));
    let expired = records.filter(|record| deadline(record).is_some_and(|time| time <= now));
    expired
        .filter_map(|record| record.annotations().name.strip_prefix(&prefix))
        .map(str::to_owned)
        .collect()
}

/// Runs for ever, and works while the node leads.
pub(crate) async fn run(control_socket: PathBuf, node: Observer) {
    let mut attempts = HashMap::<String, Instant>::new();
    loop {
        sleep(TICK).await;
        let snapshot = node
            .manager
            .borrow()
            .as_ref()
            .filter(|manager| manager.is_leading())
            .map(|manager| manager.snapshot());
        let stacks = snapshot.map(|snapshot| due(&snapshot)).unwrap_or_default();
        attempts.retain(|stack, time| stacks.contains(stack) && time.elapsed() < RETRY);
        for stack in stacks {
            if attempts.contains_key(&stack) {
                continue;
            }
            match Box::pin(remove(&control_socket, &stack)).await {
                Ok(Some(removal)) if removal.failures.is_empty() => {
                    info!(stack, "removed a stack that has expired")
                }
                Ok(Some(removal)) => removal
                    .failures
                    .iter()
                    .for_each(|error| warn!(stack, %error, "a part of an expired stack stays")),
                Ok(None) => {}
                Err(error) => warn!(stack, %error, "cannot remove a stack that has expired"),
            }
            attempts.insert(stack, Instant::now());
        }
    }
}

async fn remove(control_socket: &Path, stack: &str) -> Result<Option<Removal>, Error> {
    let caller = Caller {
        name: "expiry".to_owned(),
        access: Access::default(),
    };
    remove_if_due(&Client::connect_as(control_socket, &caller).await?, stack).await
}
