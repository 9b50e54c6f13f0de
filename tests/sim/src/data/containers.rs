//! Starts and stops the containers of a node, renews their leases, and lets them write.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::fd::AsRawFd as _,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use skep_model::volume::{
    self, NodeVolume, Sharing,
    standby::{LEASE, NEEDS_LEASE},
    writers,
};
use skep_proto::{
    skep::{RenewLeasesRequest, leases_client::LeasesClient},
    v1::{Task, TaskState},
};
use skep_volumes::Volumes;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{
    ledger::{self, Content},
    link::Link,
    node::{Node, Presence},
};
use crate::Mutation;

async fn tick() {
    sleep(Duration::from_millis(rand::random_range(20..1500))).await;
}

/// Lets the running containers write. They need no daemon. Runs for ever.
pub(super) async fn work(node: Arc<Node>) {
    loop {
        tick().await;
        write(&node);
    }
}

pub(super) fn write(node: &Node) {
    for container in node
        .containers
        .lock()
        .values_mut()
        .filter(|container| container.state == TaskState::Running)
    {
        if container.is_frozen() && node.mutation != Some(Mutation::IgnoreLease) {
            continue;
        }
        let path = |dir: &File| PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
        let found = BTreeMap::from_iter(
            container
                .mounts
                .iter()
                .map(|(name, dir)| (name.clone(), Content::of_directory(&path(dir)))),
        );
        let mut oracle = node.oracle.lock();
        found
            .keys()
            .for_each(|name| oracle.see_task(&container.task, name));
        let text = ledger::text(oracle.write(&container.task, &found));
        if container
            .mounts
            .values()
            .any(|dir| fs::write(path(dir).join(ledger::FILE), &text).is_err())
        {
            container.state = TaskState::Failed;
        }
    }
}

/// Moves each container towards its desired state. Runs for ever.
pub(super) async fn supervise(node: &Arc<Node>, volumes: &Volumes) {
    loop {
        tick().await;
        if node.presence() == Presence::PoweredOff {
            continue;
        }
        let mut starting = Vec::new();
        for container in node
            .containers
            .lock()
            .values_mut()
            .filter(|container| container.state <= TaskState::Running)
        {
            if container.is_stopping() && rand::random() {
                (container.state, container.lease_end) = (TaskState::Shutdown, None);
            } else if !container.is_stopping() && container.state < container.task.desired_state() {
                starting.push((container.task.clone(), container.state));
            }
        }
        node.containers
            .lock()
            .retain(|_, container| container.is_assigned || container.state <= TaskState::Running);
        for (task, state) in starting {
            let reached = match state {
                TaskState::Ready => start(node, volumes, &task)
                    .await
                    .map(|()| TaskState::Running),
                _ => prepare(volumes, &task).await.map(|()| TaskState::Ready),
            };
            if let Some(container) = node.containers.lock().get_mut(&task.id) {
                container.error = reached
                    .as_ref()
                    .err()
                    .map_or("", Status::message)
                    .to_owned();
                container.state = reached.unwrap_or(state);
            }
        }
    }
}

async fn prepare(volumes: &Volumes, task: &Task) -> Result<(), Status> {
    let mut mounted = volume::of_task(task, None);
    mounted.retain(|volume| volume.sharing != Sharing::Neighbour);
    for volume in &mounted {
        volumes.admit(task, &volume.name).await?;
    }
    for volume in &mounted {
        volumes
            .create(NodeVolume {
                name: volume.name.clone(),
                ..NodeVolume::default()
            })
            .await?;
        volumes.remember(&volume.name).await;
    }
    Ok(())
}

async fn start(node: &Arc<Node>, volumes: &Volumes, task: &Task) -> Result<(), Status> {
    let must_wait = node.containers.lock().values().any(|other| {
        let is_predecessor = other.is_stopping()
            && other.task.service_annotations().name == task.service_annotations().name;
        other.state == TaskState::Running
            && (is_predecessor
                || writers::conflict(task, &other.task, other.is_stopping()).is_some())
    });
    if must_wait {
        return Err(Status::unavailable("an earlier task still uses its volume"));
    }
    prepare(volumes, task).await?;
    let needs_lease = task.annotations().labels.contains_key(NEEDS_LEASE);
    if needs_lease && renew(node, vec![task.id.clone()]).await? == 0
        || node.presence() == Presence::PoweredOff
    {
        return Err(Status::unavailable("the task waits for its failover lease"));
    }
    if let Some(container) = node.containers.lock().get_mut(&task.id) {
        for name in writers::written(task) {
            container
                .mounts
                .insert(name.clone(), File::open(node.disk.volumes().join(name))?);
        }
    }
    Ok(())
}

/// Runs for ever.
pub(super) async fn keep_leases(node: &Arc<Node>) {
    loop {
        sleep(Duration::from_secs(2)).await;
        let leased = Vec::from_iter(
            node.containers
                .lock()
                .iter()
                .filter_map(|(id, container)| container.lease_end.map(|_| id.clone())),
        );
        if !leased.is_empty() {
            let _ = renew(node, leased).await;
        }
    }
}

/// Returns the number of tasks that may run.
async fn renew(node: &Arc<Node>, task_ids: Vec<String>) -> Result<usize, Status> {
    let (_turn, sent) = (node.lease_turn.lock().await, Instant::now());
    let answer = LeasesClient::new(Link::open(node)?)
        .renew_leases(RenewLeasesRequest { task_ids })
        .await?
        .into_inner();
    for (id, container) in node
        .containers
        .lock()
        .iter_mut()
        .filter(|(_, container)| container.state <= TaskState::Running)
    {
        if answer.granted.contains(id) {
            container.lease_end = Some(sent + LEASE);
        } else if answer.released.contains(id) {
            container.lease_end = None;
        }
    }
    Ok(answer.granted.len() + answer.released.len())
}

/// Gives a first lease to those of the tasks that run, and returns their IDs.
pub(super) async fn fence(node: &Node, mut task_ids: Vec<String>) -> Vec<String> {
    let _turn = node.lease_turn.lock().await;
    let mut containers = node.containers.lock();
    task_ids.retain(|id| {
        let running = containers
            .get_mut(id)
            .filter(|container| container.state == TaskState::Running);
        running
            .map(|container| container.lease_end.get_or_insert(Instant::now() + LEASE))
            .is_some()
    });
    task_ids
}
