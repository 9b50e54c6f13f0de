//! An operation on volumes, and its end.
//!
//! Every operation ends in the same way, whether it has succeeded, failed or lost its client: its holds are released, and
//! its nodes receive their records. A new leader releases all holds, and a node that connects receives all its records.
//!
//! A node that receives the record of a host directory stops waiting for its disk. So only a switch to that node sends one.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use futures_util::future::join_all;
use skep_model::{reason::Hold, volume::directory::is_directory};
use skep_orchestrator::{
    reconciler::Plan,
    restored,
    volumes::{self, Switch, replacements::Refusal},
};
use skep_proto::{
    id,
    skep::{
        ListLocalVolumesRequest, SettleVolumesCall, StageVolumeCall, StoredVolume, VolumeContent,
        VolumeRecord, node_call::Call,
    },
    v1::{Node, node_status::State},
};
use skep_store::{Kind, Route, Snapshot, Store};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};
use tracing::warn;

use crate::{
    backup,
    broker::Guard,
    commit::{commit, newest},
    node_commands::{Term, requests::NamedNode},
};

/// The largest number of volumes in one transaction.
pub(super) const MAX_VOLUMES: usize = 40;
/// The pause before a failed end of an operation is repeated.
const RETRY: Duration = Duration::from_secs(5);
/// The time between two looks whether the previous operation on a volume has ended.
const LOOK: Duration = Duration::from_millis(10);
/// The time in which the tasks of a volume must stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The time in which an operation must have ended after its client has left, so that the next one can begin.
const ENDING: Duration = Duration::from_secs(3);

pub(super) fn refused(refusal: Refusal) -> Status {
    match refusal {
        Refusal::NoNode(_) => Status::invalid_argument(refusal.to_string()),
        _ => Status::failed_precondition(refusal.to_string()),
    }
}

/// Releases the holds of earlier leaders.
pub(crate) async fn release_all(store: &Store) -> Result<(), Status> {
    commit(
        store,
        || true,
        |snapshot| Ok(volumes::release(snapshot, "")),
    )
    .await
}

/// Sends a node its records: those of an operation, by its ID and volumes, or else all.
async fn settle(
    term: &Arc<Term>,
    node_id: &str,
    of: Option<(String, Vec<String>)>,
) -> Result<(), Status> {
    let (ended_id, mut names) = match of {
        Some(of) => of,
        None => {
            let found = term
                .call(
                    node_id,
                    Call::ListVolumes(ListLocalVolumesRequest::default()),
                )
                .await?;
            let names = found.volumes.into_iter().map(|volume| volume.name);
            (
                String::new(),
                names.filter(|name| !is_directory(name)).collect(),
            )
        }
    };
    if names.is_empty() {
        return Ok(());
    }
    let snapshot = newest(&term.store).await?;
    // The node would delete the staged content that such a record may name.
    names.retain(|name| {
        volumes::copy_on(&snapshot, name, node_id).is_none_or(|copy| copy.is_readable())
    });
    let records = names
        .iter()
        .filter_map(|name| volumes::copy_on(&snapshot, name, node_id));
    let call = SettleVolumesCall {
        index: snapshot.index(),
        records: records.map(|it| VolumeRecord::clone(&it)).collect(),
        names,
        ended_id,
    };
    term.call(node_id, Call::SettleVolumes(call))
        .await
        .map(drop)
}

/// Repeats [`settle`] until it succeeds, or the node has lost its stream.
pub(super) async fn keep_settling(
    term: Arc<Term>,
    node_id: String,
    of: Option<(String, Vec<String>)>,
) {
    let (session, mut reported) = (term.session(&node_id), String::new());
    // The records of a backup must not make a node delete what it has staged since.
    let _ = term.run(backup::resumed(&term.store)).await;
    while session.is_some() && session == term.session(&node_id) {
        let Err(error) = settle(&term, &node_id, of.clone()).await else {
            return;
        };
        if error.code() != Code::Aborted && error.message() != reported {
            error.message().clone_into(&mut reported);
            warn!(
                node_id,
                error = reported,
                "a node cannot apply the records of its volumes; retrying"
            );
        }
        if term.run(sleep(RETRY)).await.is_err() {
            return;
        }
    }
}

/// An operation on some volumes. No other one can have them until it has ended. Dropping it ends it.
pub(super) struct Operation {
    pub term: Arc<Term>,
    /// The ID under which nodes stage content.
    pub id: String,
    names: Vec<String>,
    /// The IDs of its nodes, with their streams at its start.
    nodes: Vec<(String, Option<String>)>,
    reservations: Vec<Guard>,
}

impl Operation {
    pub async fn begin(
        term: &Arc<Term>,
        names: Vec<String>,
        node_ids: &[&str],
    ) -> Result<Self, Status> {
        if restored::is_waiting(&term.store.snapshot()) {
            return Err(Status::failed_precondition(
                "volumes cannot be changed yet, because the cluster was restored from a \
                 backup; run `swarmctl cluster resume`",
            ));
        }
        let (mut reservations, deadline) = (Vec::new(), Instant::now() + ENDING);
        for name in &names {
            // No ID of a task has a slash.
            let key = format!("volume/{name}");
            while !term.state.lock().reserved.insert(key.clone()) {
                if Instant::now() > deadline {
                    return Err(Status::failed_precondition(format!(
                        "another command is busy with the volume {name}; try again when it has finished"
                    )));
                }
                sleep(LOOK).await;
            }
            reservations.push(term.guard(move |state| _ = state.reserved.remove(&key)));
        }
        Ok(Self {
            term: term.clone(),
            id: id::random(),
            names,
            nodes: node_ids
                .iter()
                .map(|id| ((*id).to_owned(), term.session(id)))
                .collect(),
            reservations,
        })
    }

    /// Begins the operation on the volumes and nodes of these switches.
    pub async fn of_switches(term: &Arc<Term>, switches: &[Switch]) -> Result<Self, Status> {
        let names = BTreeSet::from_iter(switches.iter().map(|switch| switch.name.clone()));
        let nodes = Vec::from_iter(BTreeSet::from_iter(switches.iter().flat_map(Switch::nodes)));
        let operation = Self::begin(term, Vec::from_iter(names), &nodes).await?;
        // The operation for which this one has waited may have moved the volumes.
        volumes::check_sources(&term.store.snapshot(), switches)
            .map_err(Status::failed_precondition)?;
        Ok(operation)
    }

    /// Asks a node for a volume.
    pub async fn find(
        &self,
        node_id: &str,
        name: &str,
        sizes: bool,
    ) -> Result<Option<StoredVolume>, Status> {
        let request = ListLocalVolumesRequest {
            name: name.to_owned(),
            node_id: String::new(),
            sizes,
        };
        Ok(self
            .term
            .call(node_id, Call::ListVolumes(request))
            .await?
            .volumes
            .pop())
    }

    pub fn stage(&self, name: &str, content: VolumeContent, transfer_id: &str, size: u64) -> Call {
        Call::StageVolume(StageVolumeCall {
            name: name.to_owned(),
            staging_id: self.id.clone(),
            transfer_id: transfer_id.to_owned(),
            content: content.into(),
            size,
        })
    }

    /// Stops the tasks on the copies of its nodes. Does not wait for a node that is down.
    pub async fn stop_tasks(&self, reason: &Hold) -> Result<(), Status> {
        let copies: Vec<(&str, &str)> = self
            .names
            .iter()
            .flat_map(|name| self.nodes.iter().map(move |(id, _)| (&**name, &**id)))
            .collect();
        commit(
            &self.term.store,
            || true,
            |snapshot| volumes::hold(snapshot, copies.iter().copied(), reason),
        )
        .await?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        let (_, mut changes) = self
            .term
            .store
            .watch([Kind::Task, Kind::Node].map(Route::Kind));
        loop {
            let snapshot = self.term.store.snapshot();
            let busy = copies.iter().find_map(|(name, id)| {
                let node = snapshot
                    .get::<Node>(id)
                    .filter(|it| it.status().state() != State::Down)?;
                volumes::tasks_on(&snapshot, name, id)
                    .next()
                    .map(|_| NamedNode::of(node))
            });
            match busy {
                None => return Ok(()),
                Some(node) if Instant::now() >= deadline => {
                    return Err(Status::deadline_exceeded(format!(
                        "the tasks on {node} have not stopped"
                    )));
                }
                Some(_) => _ = self.term.run(timeout_at(deadline, changes.next())).await?,
            }
        }
    }

    /// Makes the staged content the one that tasks use, and ends the operation. Returns when its node has installed it.
    pub async fn switch(self, switches: &[Switch], is_staged: bool) -> Result<(), Status> {
        self.switch_with(switches, is_staged, |_, _| Ok(())).await
    }

    /// Like [`Self::switch`], with further checks and writes in the same transaction.
    pub async fn switch_with(
        mut self,
        switches: &[Switch],
        is_staged: bool,
        more: impl Fn(&Snapshot, &mut Plan) -> Result<(), String>,
    ) -> Result<(), Status> {
        let is_target = |id: &str| switches.iter().any(|it| it.to == id);
        // A node that has connected again has deleted what it had staged.
        let has_content = || {
            self.nodes
                .iter()
                .all(|(id, session)| !is_target(id) || self.term.session(id) == *session)
        };
        let id = if is_staged { &*self.id } else { "" };
        commit(&self.term.store, has_content, |snapshot| {
            let mut plan = volumes::switch(snapshot, switches, id)?;
            more(snapshot, &mut plan).map(|()| plan)
        })
        .await?;
        let ended = tokio::spawn(self.end(switches))
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        let failed = ended.into_iter().find(|(id, _)| is_staged && is_target(id));
        failed.map_or(Ok(()), |(_, error)| {
            Err(Status::unavailable(format!(
                "the volume was switched to its new data, but tasks must wait until the \
                 node has installed that data: {}",
                error.message()
            )))
        })
    }

    /// Returns the work that ends this operation after these switches. Its result has the nodes that have failed for now.
    fn end(
        &mut self,
        switches: &[Switch],
    ) -> impl Future<Output = Vec<(String, Status)>> + Send + use<> {
        let targets = Vec::from_iter(switches.iter().map(|switch| switch.to.clone()));
        let (term, id) = (self.term.clone(), self.id.clone());
        let (names, nodes, reservations) = (
            mem::take(&mut self.names),
            mem::take(&mut self.nodes),
            mem::take(&mut self.reservations),
        );
        async move {
            for name in &names {
                while let Err(error) = commit(
                    &term.store,
                    || !term.ending.is_cancelled(),
                    |it| Ok(volumes::release(it, name)),
                )
                .await
                {
                    if term.run(sleep(RETRY)).await.is_err() {
                        return nodes
                            .into_iter()
                            .map(|(id, _)| (id, error.clone()))
                            .collect();
                    }
                }
            }
            drop(reservations);
            let settled = nodes.into_iter().map(async |(node_id, _)| {
                let mut names = names.clone();
                names.retain(|name| !is_directory(name) || targets.contains(&node_id));
                let of = Some((id.clone(), names));
                let error = settle(&term, &node_id, of.clone()).await.err()?;
                tokio::spawn(keep_settling(term.clone(), node_id.clone(), of));
                // The node has had newer records, and receives these again at once.
                (error.code() != Code::Aborted).then_some((node_id, error))
            });
            join_all(settled).await.into_iter().flatten().collect()
        }
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if !self.names.is_empty() {
            tokio::spawn(self.end(&[]));
        }
    }
}
