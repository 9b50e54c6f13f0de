//! The role manager. The leader removes demoted nodes from the Raft group and updates the roles of
//! nodes.
//!
//! [`decide`] makes the decisions, and this module executes them. Other reconcilers only write to
//! the store. This one also changes the Raft group, so it has its own driver.

mod decide;

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use skep_model::{machine, node::label};
use skep_proto::v1::{Node, NodeRole};
use skep_raft::{Error as RaftError, Raft, Status as RaftStatus};
use skep_store::{AnyObject, Change, Error, Event, Kind, Route, Store, Subscription};
use tokio::{sync::watch, time::timeout};
use tracing::{info, warn};

use crate::time;
use decide::{RoleChanges, decide};

/// The pause before another attempt, if an action failed or would have cost the quorum.
const RETRY: Duration = Duration::from_secs(5);
/// The time limit for removing a member.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The operation of the Raft group that the role manager needs.
pub(crate) trait Group: Send + Sync {
    /// Removes a member, if the quorum survives. A leader that must remove itself transfers
    /// leadership and returns an error.
    fn remove(&self, raft_id: u64) -> BoxFuture<'_, Result<(), RaftError>>;
}

impl Group for Raft {
    fn remove(&self, raft_id: u64) -> BoxFuture<'_, Result<(), RaftError>> {
        Box::pin(Raft::remove(self, raft_id))
    }
}

/// Runs the role manager until this manager stops leading.
pub(crate) async fn run(
    store: Store,
    group: Arc<dyn Group>,
    mut status: watch::Receiver<RaftStatus>,
) {
    let (_, mut subscription) = store.watch([Route::Kind(Kind::Node)]);
    loop {
        // The members are read before the nodes. The node object of a member is stored before it
        // joins, so every member has one in this snapshot, unless it was deleted.
        let raft = status.borrow_and_update().clone();
        let plan = decide(&store.snapshot(), &raft);
        let retry = match carry_out(&store, group.as_ref(), plan).await {
            Outcome::Done => continue,
            Outcome::Ended => return,
            Outcome::Nothing => None,
            Outcome::Later => Some(RETRY),
        };
        time::rest_after_search(&store).await;
        let later = async {
            match retry {
                Some(pause) => tokio::time::sleep(pause).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = new_roles(&mut subscription) => {}
            changed = status.changed() => if changed.is_err() {
                return;
            },
            () = later => {}
        }
    }
}

/// Waits until a node is created or deleted, or the role or desired role of one changes. Any change of a manager or of
/// a machine with two nodes counts too.
///
/// Other parts of node objects change very often. Looking at all nodes each time would delay ten
/// thousand nodes that reconnect at once.
async fn new_roles(subscription: &mut Subscription) {
    loop {
        match subscription.next().await {
            Event::Lagged(_) => return,
            Event::Commits(commits) => {
                let mut changes = commits.iter().flat_map(|commit| &commit.changes);
                if changes.any(concerns_roles) {
                    return;
                }
            }
        }
    }
}

fn concerns_roles(change: &Change) -> bool {
    /// Returns the role and the desired role of a node.
    fn roles(object: &AnyObject) -> Option<(NodeRole, NodeRole)> {
        let node = object.get::<Node>()?;
        Some((node.role(), node.spec().desired_role()))
    }
    let may_pair = |object: &AnyObject| {
        object.get::<Node>().is_some_and(|it| {
            it.role() == NodeRole::Manager
                || machine::swarmd_id(it)
                    .or(label(it, machine::ENGINE))
                    .is_some()
        })
    };
    match change {
        Change::Update { old, new } => roles(old) != roles(new) || may_pair(old),
        Change::Create(object) | Change::Remove(object) => roles(object).is_some(),
    }
}

/// The result of executing a plan.
enum Outcome {
    /// Something was changed. Decide again.
    Done,
    /// There was nothing to do. Wait for a change.
    Nothing,
    /// An action failed or is not allowed at the moment. Try again later.
    Later,
    /// This manager does not lead any more.
    Ended,
}

async fn carry_out(store: &Store, group: &dyn Group, plan: RoleChanges) -> Outcome {
    if !plan.roles.is_empty() {
        return match set_roles(store, &plan.roles).await {
            // After a conflict with another writer, decide again.
            Ok(()) | Err(Error::OutOfSequence | Error::NotFound) => Outcome::Done,
            Err(Error::LostLeadership) => Outcome::Ended,
            Err(err) => {
                warn!(%err, "cannot store the roles of nodes");
                Outcome::Later
            }
        };
    }
    if let Some(refusal) = &plan.refused {
        info!("a demoted manager cannot leave yet: {refusal}");
    }
    match plan.remove {
        Some(raft_id) => remove(group, raft_id).await,
        None if plan.refused.is_some() => Outcome::Later,
        None => Outcome::Nothing,
    }
}

async fn set_roles(store: &Store, nodes: &[Node]) -> Result<(), Error> {
    store
        .update(|tx| {
            for node in nodes {
                tx.update(node.clone())?;
            }
            Ok(())
        })
        .await
}

async fn remove(group: &dyn Group, raft_id: u64) -> Outcome {
    let member = format_args!("{raft_id:x}").to_string();
    match timeout(REMOVAL_TIMEOUT, group.remove(raft_id)).await {
        Ok(Ok(())) => {
            info!(member, "a manager has left");
            Outcome::Done
        }
        Ok(Err(RaftError::UnknownMember)) => Outcome::Done,
        Ok(Err(err)) => {
            info!(member, %err, "a manager has not left yet");
            Outcome::Later
        }
        Err(_) => {
            warn!(member, "a manager has not left within {REMOVAL_TIMEOUT:?}");
            Outcome::Later
        }
    }
}

#[cfg(test)]
mod tests;
