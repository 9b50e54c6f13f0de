//! The stream of assignments.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use skep_proto::{
    Shared,
    v1::{
        AssignmentsMessage, AssignmentsRequest, ContainerSpec, Driver, Secret, SecretReference,
        SecretSpec, TaskSpec, TaskState,
        assignment::Item,
        assignment_change::AssignmentAction,
        assignments_message::Type,
        dispatcher_server::{Dispatcher as _, DispatcherServer},
        node_status::State,
        task_spec::Runtime,
    },
};
use skep_store::{Task, Tx};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixListener,
};
use tonic::{Code, Status, service::Routes};
use tower::ServiceExt as _;

use crate::{
    dispatcher::testing::{World, from, last, next, node, task, told},
    secret_drivers::SecretDrivers,
};

fn with_secret(mut task: Task) -> Task {
    let secrets = vec![SecretReference {
        secret_id: "s1".to_owned(),
        ..Default::default()
    }];
    let runtime = Runtime::Container(ContainerSpec {
        secrets,
        ..Default::default()
    });
    task.spec = Some(Shared::from(TaskSpec {
        runtime: Some(runtime),
        ..Default::default()
    }));
    task
}

/// Returns the changes as texts: `+t1` for an update of a task, and `-s1` for the removal of a
/// secret.
pub(super) fn items(message: &AssignmentsMessage) -> Vec<String> {
    let item = |item: &Item| match item {
        Item::Task(task) => task.id.clone(),
        Item::Secret(secret) => secret.id.clone(),
        Item::Config(config) => config.id.clone(),
        Item::Volume(volume) => volume.id.clone(),
    };
    message
        .changes
        .iter()
        .map(|change| {
            let sign = if change.action() == AssignmentAction::Update {
                "+"
            } else {
                "-"
            };
            sign.to_owned() + &item(change.assignment.as_ref().unwrap().item.as_ref().unwrap())
        })
        .collect()
}

/// Begins a new term, and returns the first message for the node `n1`, which has applied the result `assigned`.
async fn first_of_next_leader(world: &mut World, assigned: &str) -> AssignmentsMessage {
    world.end_term().await;
    world.begin_term().await;
    let (session_id, _session) = world.register("n1").await;
    let mut request = from("n1", AssignmentsRequest { session_id });
    let value = assigned.parse().unwrap();
    request.metadata_mut().insert(skep_proto::ASSIGNED, value);
    let stream = world.dispatcher.assignments(request).await.unwrap();
    next(&mut stream.into_inner()).await.unwrap()
}

#[tokio::test]
async fn a_new_leader_sends_the_tasks_of_a_node_only_if_they_have_changed() {
    let mut world = World::two_nodes().await;
    let secret = Secret {
        id: "s1".to_owned(),
        ..Default::default()
    };
    let assigned = with_secret(task("t1", "n1", TaskState::Assigned));
    world.write(|tx| tx.create(secret).unwrap()).await;
    world.write(|tx| tx.create(assigned).unwrap()).await;
    let first = first_of_next_leader(&mut world, "").await;
    assert_eq!(items(&first), ["+t1", "+s1"]);

    let start = |task: &mut Task| task.status_mut().set_state(TaskState::Running);
    world.change("t1", start).await;
    let resumed = first_of_next_leader(&mut world, &first.results_in).await;
    assert_eq!(resumed.r#type(), Type::Incremental);
    assert_eq!(resumed.applies_to, first.results_in);
    assert_eq!(items(&resumed), ["+s1"]);

    let stop = |task: &mut Task| task.set_desired_state(TaskState::Shutdown);
    world.change("t1", stop).await;
    for assigned in [&*resumed.results_in, "7", "7-x"] {
        let whole = first_of_next_leader(&mut world, assigned).await;
        assert_eq!((whole.r#type(), &*whole.applies_to), (Type::Complete, ""));
        assert_eq!(items(&whole), ["+t1", "+s1"]);
    }
}

#[tokio::test]
async fn a_session_follows_its_tasks_and_their_secrets() {
    let world = World::two_nodes().await;
    let spec = SecretSpec {
        data: "hush".into(),
        ..Default::default()
    };
    world
        .write(|tx| {
            let secret = Secret {
                id: "s1".to_owned(),
                spec: Some(spec),
                ..Default::default()
            };
            tx.create(secret).unwrap();
            tx.create(task("t0", "n1", TaskState::Running)).unwrap();
            tx.create(task("t9", "n2", TaskState::Assigned)).unwrap();
        })
        .await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    let message = next(&mut assignments).await.unwrap();
    assert_eq!(message.r#type(), Type::Complete);
    assert_eq!((&*message.applies_to, &*message.results_in), ("", "1"));
    assert_eq!(items(&message), ["+t0"]);

    // The task is pending without a node first, and is then assigned.
    world
        .write(|tx| {
            tx.create(with_secret(task("t1", "", TaskState::Pending)))
                .unwrap()
        })
        .await;
    world
        .change::<Task>("t1", |task| {
            task.node_id = "n1".to_owned();
            task.status_mut().set_state(TaskState::Assigned);
        })
        .await;
    let message = next(&mut assignments).await.unwrap();
    assert_eq!(message.r#type(), Type::Incremental);
    assert_eq!((&*message.applies_to, &*message.results_in), ("1", "2"));
    assert_eq!(items(&message), ["+t1", "+s1"]);
    let Some(Item::Secret(secret)) = message.changes[1].assignment.clone().unwrap().item else {
        panic!("a secret");
    };
    assert_eq!(secret.spec().data, "hush");

    // The agent does not receive its own reports, but it receives the desired state.
    world
        .report("n1", &id, &[("t1", TaskState::Running)])
        .await
        .unwrap();
    world
        .change::<Task>("t1", |task| task.set_desired_state(TaskState::Shutdown))
        .await;
    let message = next(&mut assignments).await.unwrap();
    assert_eq!((&*message.applies_to, &*message.results_in), ("2", "3"));
    assert_eq!(items(&message), ["+t1"]);

    world
        .report("n1", &id, &[("t1", TaskState::Shutdown)])
        .await
        .unwrap();
    assert_eq!(items(&next(&mut assignments).await.unwrap()), ["-s1"]);
    world.write(|tx| tx.remove::<Task>("t1").unwrap()).await;
    let message = next(&mut assignments).await.unwrap();
    assert_eq!((&*message.applies_to, &*message.results_in), ("4", "5"));
    assert_eq!(items(&message), ["-t1"]);
    let Some(Item::Task(removed)) = message.changes[0].assignment.clone().unwrap().item else {
        panic!("a task");
    };
    assert_eq!(
        removed,
        Task {
            id: "t1".to_owned(),
            ..Default::default()
        }
        .into(),
        "only the ID"
    );
}

/// Creates a task `t1` that needs a secret with a driver.
fn create_with_driver(tx: &mut Tx) {
    let mut secret = Secret {
        id: "s1".to_owned(),
        ..Default::default()
    };
    secret.spec_mut().driver = Some(Driver {
        name: "vault".to_owned(),
        ..Default::default()
    });
    tx.create(secret).unwrap();
    tx.create(with_secret(task("t1", "n1", TaskState::Assigned)))
        .unwrap();
}

#[tokio::test]
async fn a_secret_whose_driver_is_not_there_is_left_out() {
    let world = World::two_nodes().await;
    world.write(create_with_driver).await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    assert_eq!(items(&next(&mut assignments).await.unwrap()), ["+t1"]);
    world.write(|tx| tx.remove::<Task>("t1").unwrap()).await;
    assert_eq!(
        items(&next(&mut assignments).await.unwrap()),
        ["-t1", "-s1.t1"]
    );
}

#[tokio::test]
async fn a_stream_does_not_keep_the_buffer_of_a_sent_message() {
    let world = World::two_nodes().await;
    let create = |tx: &mut Tx| drop(tx.create(task("t1", "n1", TaskState::Assigned)).unwrap());
    world.write(create).await;
    let (session_id, _session) = world.register("n1").await;
    let asked = AssignmentsRequest { session_id }.encode_to_vec();
    let body = Full::new(Bytes::from(
        [&[0, 0, 0, 0, asked.len() as u8], &asked[..]].concat(),
    ));
    let mut request = http::Request::post("/docker.swarmkit.v1.Dispatcher/Assignments")
        .body(body)
        .unwrap();
    *request.extensions_mut() = from("n1", ()).into_parts().1;
    let routes = Routes::new(DispatcherServer::new(world.dispatcher.clone()));
    let routes = crate::server::large_streams::assignments(routes, world.dispatcher.clone());
    let mut body = routes.oneshot(request).await.unwrap().into_body();

    let sent = body.frame().await.unwrap().unwrap().into_data().unwrap();
    assert_eq!(
        items(&AssignmentsMessage::decode(&sent[5..]).unwrap()),
        ["+t1"]
    );
    assert!(sent.is_unique());

    let _newer = world.register("n1").await;
    let end = body
        .frame()
        .await
        .unwrap()
        .unwrap()
        .into_trailers()
        .unwrap();
    assert_ne!(Status::from_header_map(&end).unwrap().code(), Code::Ok);
}

/// Answers the next call to a plugin.
async fn answer(plugin: &UnixListener, body: &str) {
    let (mut call, _) = plugin.accept().await.unwrap();
    call.read_u8().await.unwrap();
    let length = body.len();
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
    call.write_all(response.as_bytes()).await.unwrap();
    // The client closes the connection.
    let _ = call.read_to_end(&mut Vec::new()).await;
}

#[tokio::test]
async fn a_slow_driver_delays_only_its_own_task() {
    let dir = tempfile::tempdir().unwrap();
    let plugin = UnixListener::bind(dir.path().join("vault.sock")).unwrap();
    let drivers = SecretDrivers::new(vec![dir.path().into()]);
    let world = World::with_drivers(drivers, Duration::ZERO, |tx| {
        tx.create(node("n1", State::Unknown)).unwrap();
        tx.create(task("t0", "n1", TaskState::Running)).unwrap();
    })
    .await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    assert_eq!(items(&next(&mut assignments).await.unwrap()), ["+t0"]);

    world.write(create_with_driver).await;
    world
        .change::<Task>("t0", |task| task.set_desired_state(TaskState::Shutdown))
        .await;
    assert_eq!(items(&next(&mut assignments).await.unwrap()), ["+t0"]);

    let mut message = tokio::spawn(async move { next(&mut assignments).await });
    answer(&plugin, r#"{"Implements":["secretprovider"]}"#).await;
    assert!(!message.is_finished());
    answer(&plugin, r#"{"Value":"aHVzaA=="}"#).await;
    let message = (&mut message).await.unwrap().unwrap();
    assert_eq!((&*message.applies_to, &*message.results_in), ("2", "3"));
    assert_eq!(items(&message), ["+s1.t1", "+t1"]);
}

#[tokio::test]
async fn a_slow_driver_does_not_delay_the_first_message_for_running_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let plugin = UnixListener::bind(dir.path().join("vault.sock")).unwrap();
    let drivers = SecretDrivers::new(vec![dir.path().into()]);
    let world = World::with_drivers(drivers, Duration::ZERO, |tx| {
        tx.create(node("n1", State::Unknown)).unwrap();
        create_with_driver(tx);
    })
    .await;
    let running = |task: &mut Task| task.status_mut().set_state(TaskState::Running);
    world.change::<Task>("t1", running).await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    assert_eq!(items(&next(&mut assignments).await.unwrap()), ["+t1"]);

    let message = tokio::spawn(async move { next(&mut assignments).await });
    answer(&plugin, r#"{"Implements":["secretprovider"]}"#).await;
    answer(&plugin, r#"{"Value":"aHVzaA=="}"#).await;
    assert_eq!(items(&message.await.unwrap().unwrap()), ["+s1.t1"]);
}

#[tokio::test]
async fn a_task_that_is_removed_while_its_driver_is_asked_is_never_sent() {
    let dir = tempfile::tempdir().unwrap();
    let plugin = UnixListener::bind(dir.path().join("vault.sock")).unwrap();
    let drivers = SecretDrivers::new(vec![dir.path().into()]);
    let world = World::with_drivers(drivers, Duration::ZERO, |tx| {
        tx.create(node("n1", State::Unknown)).unwrap();
    })
    .await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    next(&mut assignments).await.unwrap();
    world.write(create_with_driver).await;
    let message = tokio::spawn(async move { next(&mut assignments).await });
    let _asked = plugin.accept().await.unwrap();
    world.write(|tx| tx.remove::<Task>("t1").unwrap()).await;
    // Engines ignore the removal of an unknown secret, but not that of an unknown task.
    assert_eq!(items(&message.await.unwrap().unwrap()), ["-s1.t1"]);
}

#[tokio::test]
async fn a_term_that_ends_while_a_driver_is_asked_is_told_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let silent = UnixListener::bind(dir.path().join("vault.sock")).unwrap();
    let drivers = SecretDrivers::new(vec![dir.path().into()]);
    let mut world = World::with_drivers(drivers, Duration::ZERO, |tx| {
        tx.create(node("n1", State::Unknown)).unwrap();
        create_with_driver(tx);
    })
    .await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    let end = tokio::spawn(async move { next(&mut assignments).await });
    let _asked = silent.accept().await.unwrap();
    world.end_term().await;
    let end = end.await.unwrap().unwrap_err();
    assert_eq!(
        told(end),
        (Code::Aborted, "node must disconnect".to_owned())
    );
}

#[tokio::test]
async fn a_slow_reader_gets_the_difference_and_the_chain_goes_on() {
    let world = World::two_nodes().await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    assert_eq!(
        items(&next(&mut assignments).await.unwrap()),
        Vec::<String>::new()
    );
    world
        .write(|tx| tx.create(task("t1", "n1", TaskState::Assigned)).unwrap())
        .await;
    assert_eq!(items(&next(&mut assignments).await.unwrap()), ["+t1"]);

    // These are more commits than a subscription can hold.
    for slot in 0..1100 {
        world.change::<Task>("t1", |task| task.slot = slot).await;
    }
    world
        .write(|tx| {
            tx.remove::<Task>("t1").unwrap();
            tx.create(task("t2", "n1", TaskState::Assigned)).unwrap();
            tx.create(task("t3", "n1", TaskState::Pending)).unwrap();
        })
        .await;
    let message = next(&mut assignments).await.unwrap();
    assert_eq!(message.r#type(), Type::Incremental);
    assert_eq!((&*message.applies_to, &*message.results_in), ("2", "3"));
    assert_eq!(items(&message), ["-t1", "+t2"]);
}

#[tokio::test]
async fn queued_commits_become_one_message() {
    let world = World::two_nodes().await;
    let (id, _session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    next(&mut assignments).await.unwrap();
    for name in ["t1", "t2", "t3"] {
        world
            .write(|tx| tx.create(task(name, "n1", TaskState::Assigned)).unwrap())
            .await;
    }
    world.write(|tx| tx.remove::<Task>("t2").unwrap()).await;
    assert_eq!(
        items(&next(&mut assignments).await.unwrap()),
        ["+t1", "+t3"]
    );
}

#[tokio::test]
async fn a_session_has_one_stream_of_assignments_until_it_is_resumed() {
    let world = World::two_nodes().await;
    let (id, _session) = world.register("n1").await;
    let first = world.assignments("n1", &id).await.unwrap();
    let second = world.assignments("n1", &id).await.err().unwrap();
    assert_eq!(
        told(second),
        (Code::InvalidArgument, "session invalid".to_owned())
    );
    let _session = world.session("n1", &id).await.unwrap();
    assert_eq!(last(first).await.0, Code::InvalidArgument);
    let mut again = world.assignments("n1", &id).await.unwrap();
    assert_eq!(next(&mut again).await.unwrap().r#type(), Type::Complete);
}
