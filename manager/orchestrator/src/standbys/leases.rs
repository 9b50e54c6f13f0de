//! The leases that a leader has granted in its term. All times count from its start, by a clock that nobody sets.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use skep_model::volume::standby::{LEASE, MARGIN, NEEDS_LEASE};
use skep_proto::skep::RenewLeasesResponse;
use skep_store::{Snapshot, Task};

use super::records;
use crate::{restored, volumes};

/// Whether a task cannot start without a lease. No leader releases it from that lease while it has this label.
pub fn needs_lease(task: &Task) -> bool {
    task.annotations().labels.contains_key(NEEDS_LEASE)
}

/// The leases of one term, by the IDs of their tasks. An earlier leader may have granted any lease just before it.
#[derive(Debug, Default)]
pub struct Leases {
    granted: BTreeMap<String, Duration>,
    /// The tasks that are getting a lease, which the store may not show yet.
    offered: BTreeSet<String>,
    /// The tasks whose volumes are failing over.
    revoked: BTreeSet<String>,
}

impl Leases {
    /// Answers a node. A majority must have confirmed this leader after the request has arrived.
    pub fn renew(
        &mut self,
        snapshot: &Snapshot,
        node_id: &str,
        task_ids: Vec<String>,
        now: Duration,
    ) -> RenewLeasesResponse {
        let mut answer = RenewLeasesResponse::default();
        // The records of a backup may not know of a failover.
        if restored::is_waiting(snapshot) {
            return answer;
        }
        let standbys = records::all(snapshot);
        for id in task_ids {
            let is_current = snapshot.get::<Task>(&id).is_some_and(|task| {
                let mounted = volumes::mounted(snapshot, task);
                let mut copies = mounted
                    .iter()
                    .filter_map(|volume| volumes::copy_on(snapshot, &volume.name, node_id));
                task.node_id == node_id && !copies.any(|copy| copy.outdated)
            });
            let is_recorded = standbys
                .iter()
                .any(|standby| standby.fenced_task_ids.contains(&id));
            if !is_current || self.revoked.contains(&id) {
                continue;
            }
            let is_required = snapshot
                .get::<Task>(&id)
                .is_some_and(|task| needs_lease(task));
            if is_recorded || is_required || self.offered.contains(&id) {
                self.granted.insert(id.clone(), now);
                answer.granted.push(id);
            } else {
                answer.released.push(id);
            }
        }
        answer
    }

    /// Returns the IDs of the tasks that have got a lease in this term.
    pub fn granted(&self) -> Vec<String> {
        self.granted.keys().cloned().collect()
    }

    /// Notes that a node is about to give these tasks their first lease.
    pub fn offer(&mut self, task_ids: &[String]) {
        self.offered.extend(task_ids.iter().cloned());
    }

    /// Ends an offer, after the store has recorded it or has not. The first lease has begun before `now`.
    pub fn end_offer(&mut self, task_ids: &[String], now: Duration) {
        for id in task_ids {
            self.offered.remove(id);
            self.granted.insert(id.clone(), now);
        }
    }

    /// Returns the time after which none of these tasks runs without a new lease.
    pub fn end(&self, task_ids: &[String]) -> Duration {
        let grants = task_ids.iter().filter_map(|id| self.granted.get(id));
        grants.max().copied().unwrap_or_default() + LEASE + MARGIN
    }

    /// Grants no further lease to these tasks, until [`Self::restore`].
    pub fn revoke(&mut self, task_ids: &[String]) {
        self.revoked.extend(task_ids.iter().cloned());
    }

    /// Lets the store decide about these tasks again. A failover must have been committed or have failed for good.
    pub fn restore(&mut self, task_ids: &[String]) {
        self.revoked.retain(|id| !task_ids.contains(id));
    }

    /// Forgets the tasks that the store no longer has.
    pub fn prune(&mut self, snapshot: &Snapshot) {
        self.granted
            .retain(|id, _| snapshot.get::<Task>(id).is_some());
    }
}
