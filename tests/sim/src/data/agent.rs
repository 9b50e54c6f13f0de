//! The daemon of a node. It speaks the dispatcher's protocol, and passes the leader's calls to `skep-volumes`.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures_util::{StreamExt as _, future::abortable, stream::FuturesUnordered};
use skep_model::{
    ability::{self, Ability},
    executor, features, overlay,
};
use skep_proto::{
    id,
    skep::{ImageFacts, ListenCallsRequest, StandbyAnswer, node_call::Call},
    v1::{
        self, AssignmentsRequest, HeartbeatRequest, NodeDescription, NodeRole, PluginDescription,
        SessionRequest, TaskState, TaskStatus, UpdateTaskStatusRequest,
        assignment::Item,
        assignment_change::AssignmentAction,
        assignments_message,
        dispatcher_client::DispatcherClient,
        issuance_status,
        node_spec::{Availability, Membership},
        update_task_status_request::TaskStatusUpdate,
    },
};
use skep_proto_internal::reply::{NodeCallsClient, Reply};
use skep_volumes::{Calls, Standbys, Volumes};
use tokio::time::sleep;
use tonic::Status;

use super::{
    containers,
    disk::{Driver, WORKERS},
    link::Link,
    managers::delay,
    node::{Container, Node, Presence},
    sabotage,
};

/// Runs for ever. The nodes with odd numbers have the volumes of a Docker engine.
pub(super) async fn run(node: Arc<Node>) {
    loop {
        let driver = Driver {
            disk: node.disk,
            is_engine: node.disk.0 != WORKERS[1],
        };
        let (volumes, standbys) = (
            Volumes::new(Arc::new(driver), node.clone()),
            Standbys::new(node.disk.root()),
        );
        let work = async {
            if !WORKERS.contains(&node.disk.0) {
                pending::<()>().await;
            }
            tokio::join!(
                containers::supervise(&node, &volumes),
                containers::keep_leases(&node),
                standbys.clone().scrub()
            )
        };
        tokio::select! {
            biased;
            () = node.crash.notified() => {}
            _ = Box::pin(work) => {}
            () = Box::pin(connect(&node, &volumes, &standbys)) => {}
        }
    }
}

/// Returns the object of a node that has just joined.
pub(super) fn member(id: &str, role: NodeRole) -> v1::Node {
    let mut node = v1::Node {
        id: id.to_owned(),
        role: role.into(),
        ..Default::default()
    };
    node.certificate_mut().set_role(role);
    node.certificate_mut()
        .status_mut()
        .set_state(issuance_status::State::Issued);
    node.spec_mut().set_desired_role(role);
    node.spec_mut().set_membership(Membership::Accepted);
    if role == NodeRole::Manager {
        node.spec_mut().set_availability(Availability::Drain);
    }
    node
}

async fn connect(node: &Arc<Node>, volumes: &Volumes, standbys: &Standbys) {
    let mut presence = node.presence.subscribe();
    loop {
        sleep(Duration::from_millis(rand::random_range(100..2000))).await;
        let mut session = Box::pin(session(node, volumes, standbys));
        tokio::select! {
            biased;
            () = async { drop(presence.wait_for(|now| *now != Presence::Online).await) } => {}
            _ = &mut session => {}
        }
        // The leader sees the streams of a silent node stay open.
        drop(presence.wait_for(|now| *now == Presence::Online).await);
    }
}

/// A server that was removed joins again with its disks.
async fn join(node: &Node) -> Result<(), Status> {
    if node
        .managers
        .snapshot()
        .get::<v1::Node>(&node.id.lock())
        .is_some()
    {
        return Ok(());
    }
    node.containers.lock().clear();
    let id = id::random();
    node.id.lock().clone_from(&id);
    node.oracle.lock().disks.insert(id.clone(), node.disk);
    let store = node.managers.leader()?.store;
    let created = store
        .update(|tx| tx.create(member(&id, NodeRole::Worker)))
        .await;
    created
        .map(drop)
        .map_err(|error| Status::unavailable(error.to_string()))
}

fn describe(hostname: &str) -> NodeDescription {
    let platform = v1::Platform {
        architecture: "x86_64".to_owned(),
        os: "linux".to_owned(),
    };
    let mut description = NodeDescription {
        hostname: hostname.to_owned(),
        platform: Some(platform),
        ..Default::default()
    };
    let engine = description.engine.get_or_insert_default();
    engine.labels.insert(
        features::VERSION.to_owned(),
        env!("CARGO_PKG_VERSION").to_owned(),
    );
    engine
        .labels
        .insert(features::FEATURES.to_owned(), features::of_this_version());
    for (kind, name) in [
        (executor::PLUGIN, executor::OCI),
        ("Volume", "local"),
        ("Network", "host"),
        ("Network", overlay::PLUGIN),
    ] {
        engine.plugins.push(PluginDescription {
            r#type: kind.to_owned(),
            name: name.to_owned(),
        });
    }
    ability::report(&mut description, Ability::ALL);
    description
}

async fn session(node: &Arc<Node>, volumes: &Volumes, standbys: &Standbys) -> Result<(), Status> {
    let link = Link::open(node)?;
    join(node).await?;
    let request = SessionRequest {
        description: Some(describe(node.disk.0)),
        session_id: String::new(),
    };
    let mut messages = DispatcherClient::new(link.clone())
        .session(request)
        .await?
        .into_inner();
    let id = messages.message().await?.unwrap_or_default().session_id;
    let calls = Calls::new(volumes.clone(), standbys.clone(), link.clone());
    tokio::select! {
        () = async { while let Ok(Some(_)) = messages.message().await {} } => Ok(()),
        ended = heartbeats(&link, &id) => ended,
        ended = assignments(&link, &id) => ended,
        ended = reports(&link, &id), if WORKERS.contains(&node.disk.0) => ended,
        ended = serve(&link, &calls) => ended,
    }
}

async fn heartbeats(link: &Link, session_id: &str) -> Result<(), Status> {
    loop {
        let request = HeartbeatRequest {
            session_id: session_id.to_owned(),
        };
        let period = DispatcherClient::new(link.clone())
            .heartbeat(request)
            .await?
            .into_inner()
            .period;
        sleep(period.unwrap_or_default().try_into().unwrap_or_default()).await;
    }
}

async fn assignments(link: &Link, session_id: &str) -> Result<(), Status> {
    let request = AssignmentsRequest {
        session_id: session_id.to_owned(),
    };
    let mut messages = DispatcherClient::new(link.clone())
        .assignments(request)
        .await?
        .into_inner();
    while let Some(message) = messages.message().await? {
        delay().await;
        let mut containers = link.node.containers.lock();
        if message.r#type() == assignments_message::Type::Complete {
            containers
                .values_mut()
                .for_each(|container| container.is_assigned = false);
        }
        for change in message.changes {
            let action = change.action();
            let Some(Item::Task(task)) = change.assignment.and_then(|assignment| assignment.item)
            else {
                continue;
            };
            if action == AssignmentAction::Remove {
                containers
                    .entry(task.id)
                    .and_modify(|container| container.is_assigned = false);
                continue;
            }
            let task: Arc<v1::Task> = task.into();
            let container = containers
                .entry(task.id.clone())
                .or_insert_with(|| Container {
                    task: task.clone(),
                    is_assigned: true,
                    state: task.status().state().max(TaskState::Preparing),
                    error: String::new(),
                    mounts: BTreeMap::new(),
                    lease_end: None,
                });
            (container.task, container.is_assigned) = (task, true);
        }
    }
    Ok(())
}

async fn reports(link: &Link, session_id: &str) -> Result<(), Status> {
    let mut reported = BTreeMap::new();
    loop {
        sleep(Duration::from_millis(500)).await;
        let mut updates = Vec::new();
        for (
            id,
            Container {
                task, state, error, ..
            },
        ) in link.node.containers.lock().iter()
        {
            let status = TaskStatus {
                state: (*state).into(),
                err: error.clone(),
                ..Default::default()
            };
            if reported.insert(id.clone(), status.clone()).as_ref() != Some(&status) {
                if *state == TaskState::Running || !error.is_empty() {
                    let (service, node) = (&task.service_annotations().name, link.node.disk.0);
                    link.node.oracle.lock().note(format_args!(
                        "  task: {id:.4} of {service} on {node} is {state:?} {error:.90}"
                    ));
                }
                updates.push(TaskStatusUpdate {
                    task_id: id.clone(),
                    status: Some(TaskStatus {
                        timestamp: Some(SystemTime::now().into()),
                        ..status
                    }),
                });
            }
        }
        if !updates.is_empty() {
            let request = UpdateTaskStatusRequest {
                session_id: session_id.to_owned(),
                updates,
            };
            DispatcherClient::new(link.clone())
                .update_task_status(request)
                .await?;
        }
    }
}

async fn serve(link: &Link, calls: &Calls<Link>) -> Result<(), Status> {
    let mut requests = NodeCallsClient::new(link.clone())
        .listen_calls(ListenCallsRequest {})
        .await?
        .into_inner();
    let (mut running, mut handles) = (FuturesUnordered::new(), BTreeMap::new());
    loop {
        let request = tokio::select! {
            biased;
            Some(_) = running.next() => continue,
            request = requests.message() => request?.unwrap_or_default(),
        };
        match request.call {
            None => return Ok(()),
            Some(Call::Cancel(id)) => handles
                .remove(&id)
                .iter()
                .for_each(futures_util::future::AbortHandle::abort),
            Some(call) => {
                let (answer, handle) =
                    abortable(Box::pin(answer(link, calls, request.id.clone(), call)));
                running.push(answer);
                handles.insert(request.id, handle);
            }
        }
    }
}

async fn answer(link: &Link, calls: &Calls<Link>, id: String, call: Call) {
    delay().await;
    // A write between two steps of a transfer is the most likely one to be lost.
    if rand::random_ratio(1, 4) {
        containers::write(&link.node);
    }
    let mut reply = Reply::default();
    match call {
        Call::DescribeImage(_) => reply.answer.image = Some(ImageFacts::default()),
        Call::FenceTasks(call) => {
            let task_ids = containers::fence(&link.node, call.task_ids).await;
            reply.answer.standby = Some(StandbyAnswer {
                task_ids,
                ..Default::default()
            });
        }
        Call::FindBlobs(_) | Call::ListBlobs(_) => {}
        call => {
            if let Err(status) = sabotage::answer(link, calls, call, &mut reply).await {
                (reply.answer.code, reply.answer.error) =
                    (status.code().into(), status.message().to_owned());
            }
        }
    }
    reply.answer.id = id;
    // After an error, the stream of calls ends too.
    let _ = NodeCallsClient::new(link.clone()).answer_call(reply).await;
}
