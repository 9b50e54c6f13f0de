//! Removing a node.

use std::collections::BTreeMap;

use prost::Message as _;
use skep_model::reason::Notice;
use skep_orchestrator::standbys;
use skep_proto::{
    Timestamp,
    v1::{
        BlacklistedCertificate, Cluster, Node, NodeRole, RemoveNodeRequest, RemoveNodeResponse,
        TaskState, TaskStatus, node_status,
    },
};
use skep_raft::Status as RaftStatus;
use skep_store::{By, MAX_PROPOSAL_BYTES, Snapshot, Task, Tx};

use crate::control::{ApiError, Control, cluster, require, stored};

/// The largest size in bytes of the tasks in one transaction, about a thousand typical ones. The
/// remainder is for the cluster object with its blacklist.
const MAX_ORPHAN_BYTES: usize = MAX_PROPOSAL_BYTES / 2;

/// Removes a node, adds its certificate to the blacklist, and marks its unfinished tasks as orphaned.
/// If there are too many tasks for one transaction, some of them are marked in earlier transactions.
pub async fn remove(
    control: &Control,
    request: RemoveNodeRequest,
) -> Result<RemoveNodeResponse, ApiError> {
    require(&request.node_id)?;
    check_standbys(&control.store.snapshot(), &request.node_id)?;
    loop {
        let raft = (control.raft)();
        let removed = control
            .store
            .update(|tx| {
                let node = stored::<Node>(tx, &request.node_id)?;
                check(&node, request.force, &raft)?;
                if !orphan_tasks(tx, &node.id)? {
                    return Ok(false);
                }
                bar(tx, &node)?;
                tx.remove::<Node>(&node.id)?;
                Ok::<_, ApiError>(true)
            })
            .await?;
        if removed {
            return Ok(RemoveNodeResponse {});
        }
    }
}

fn check(node: &Node, force: bool, raft: &RaftStatus) -> Result<(), ApiError> {
    let id = &node.id;
    if node.spec().desired_role() == NodeRole::Manager && raft.member_of(id).is_some() {
        return Err(ApiError::FailedPrecondition(format!(
            "node {id} is a cluster manager and is a member of the raft cluster. It must be \
             demoted to worker before removal"
        )));
    }
    if !force && node.status().state() == node_status::State::Ready {
        return Err(ApiError::FailedPrecondition(format!(
            "node {id} {}",
            Notice::NodeIsUp
        )));
    }
    Ok(())
}

/// `force` does not skip this check, because each removal of a running node needs that flag.
fn check_standbys(snapshot: &Snapshot, node_id: &str) -> Result<(), ApiError> {
    let last = standbys::last_copy_on(snapshot, node_id);
    match last.as_ref().and_then(|standby| standby.volumes.first()) {
        None => Ok(()),
        Some(name) => Err(ApiError::FailedPrecondition(format!(
            "the standby on node {node_id} may be the last copy of the volume {name}, whose primary is unavailable; \
             bring the primary back, run `swarmctl volume failover {name}`, or give the standby up with \
             `swarmctl volume rm --standby {name} --node {node_id}`"
        ))),
    }
}

/// Marks unfinished tasks of the node as orphaned until the transaction is full. Returns `true` if no
/// task is left and the transaction still has room for the removal of the node.
fn orphan_tasks(tx: &mut Tx, node_id: &str) -> Result<bool, ApiError> {
    let unfinished: Vec<_> = tx
        .find::<Task>(By::node(node_id))
        .filter(|task| task.status().state < TaskState::Complete.into())
        .cloned()
        .collect();
    let mut bytes = 0;
    for task in unfinished {
        let mut task = Task::clone(&task);
        task.status = Some(TaskStatus {
            timestamp: Some(tx.now()),
            state: TaskState::Orphaned.into(),
            message: "Task belonged to a node that has been deleted".to_owned(),
            ..Default::default()
        });
        let len = task.encoded_len();
        // At least one task is always included. It fits, because it has been stored before.
        if bytes > 0 && bytes + len > MAX_ORPHAN_BYTES {
            return Ok(false);
        }
        bytes += len;
        tx.update(task)?;
    }
    Ok(bytes <= MAX_ORPHAN_BYTES)
}

/// Adds the node to the blacklist of the cluster until its certificate has expired.
fn bar(tx: &mut Tx, node: &Node) -> Result<(), ApiError> {
    let mut cluster = tx
        .find::<Cluster>(By::name(cluster::NAME))
        .next()
        .map(|cluster| Cluster::clone(cluster))
        .ok_or_else(|| ApiError::Internal("could not fetch cluster object".to_owned()))?;
    let barred = BlacklistedCertificate {
        expiry: not_after(&node.certificate().certificate),
    };
    let blacklist: &mut BTreeMap<_, _> = &mut cluster.blacklisted_certificates;
    blacklist.insert(node.id.clone(), barred);
    cluster::drop_expired(blacklist, tx.now());
    tx.update(cluster)?;
    Ok(())
}

/// Returns the expiry of the first certificate in a PEM chain. If it is unknown, the node stays on
/// the blacklist for ever.
fn not_after(chain_pem: &[u8]) -> Option<Timestamp> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(chain_pem).ok()?;
    let seconds = pem.parse_x509().ok()?.validity().not_after.timestamp();
    Some(Timestamp { seconds, nanos: 0 })
}
