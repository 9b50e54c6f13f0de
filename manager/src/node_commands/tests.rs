//! The broker between clients and nodes, without a network.

mod images;
mod moves;
mod transfers;
mod world;

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use skep_model::executor;
use skep_proto::{
    skep::{
        Checkpoint, CheckpointOptions, CheckpointProgress, CheckpointResult,
        CreateCheckpointRequest, RemoveCheckpointRequest, ReportCommandRequest,
        node_command::Command,
    },
    v1::{TaskState, node_status},
};
use skep_store::Task;
use tonic::Code;

use self::world::*;
use crate::checkpoints;

fn checkpoint(name: &str, task: &str) -> Checkpoint {
    Checkpoint {
        name: name.to_owned(),
        task_id: id(task),
        ..Checkpoint::default()
    }
}

#[tokio::test]
async fn a_client_follows_a_checkpoint_to_its_end() {
    let world = World::new().await;
    let mut n1 = world.listen("n1");
    let mut client = world.create("before").unwrap();
    let (command, request) = n1.next().await;
    let Command::Create(request) = request else {
        panic!("{request:?}");
    };
    assert_eq!((request.task_id, &*request.name), (id("t1"), "before"));
    n1.progress(&command, "creating the checkpoint").unwrap();
    assert_eq!(next(&mut client).await.step, "creating the checkpoint");
    n1.succeed(&command, vec![checkpoint("before", "t1")])
        .unwrap();
    let (_, result) = rest(client).await;
    let result = result.unwrap();
    assert_eq!((&result.task_id, &result.node_id), (&id("t1"), &id("n1")));
    assert_eq!(result.checkpoint.unwrap().node_id, id("n1"));
    assert!(world.is_idle());
    assert!(
        n1.commands.next().now_or_never().is_none(),
        "no cancellation"
    );
    drop(n1);
    assert!(world.is_empty());
}

#[tokio::test]
async fn a_client_that_goes_away_cancels_its_command() {
    let world = World::new().await;
    let mut n1 = world.listen("n1");
    let client = world.create("").unwrap();
    let (command, _) = n1.next().await;
    let (code, text) = refused(world.create("another"));
    assert_eq!(code, Code::FailedPrecondition);
    assert!(text.contains("in progress already"), "{text}");
    drop(client);
    n1.expect_cancel(&command).await;
    let late = n1.succeed(&command, Vec::new()).unwrap_err();
    assert_eq!(late.code(), Code::NotFound);
    assert!(world.is_idle());
    drop(world.create("another").unwrap());
}

#[tokio::test]
async fn errors_of_nodes_reach_the_client_with_their_code() {
    let world = World::new().await;
    let mut n1 = world.listen("n1");
    let client = world.create("").unwrap();
    let (command, _) = n1.next().await;
    n1.fail(&command, Code::ResourceExhausted, "the disk is full")
        .unwrap();
    let (_, result) = rest(client).await;
    let expected = (
        Code::ResourceExhausted,
        "node n1: the disk is full".to_owned(),
    );
    assert_eq!(result, Err(expected));

    let client = world.create("").unwrap();
    drop(n1);
    let (_, result) = rest(client).await;
    let expected = (Code::Unavailable, "node n1 has disconnected".to_owned());
    assert_eq!(result, Err(expected));
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_has_failed_and_a_slow_one_has_not() {
    let world = World::new().await;
    let mut n1 = world.listen("n1");
    let client = world.create("").unwrap();
    let (command, _) = n1.next().await;
    let client = tokio::spawn(client.collect::<Vec<_>>());
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(20)).await;
        // The progress is the same each time.
        n1.progress(&command, "creating the checkpoint").unwrap();
    }
    let last = client.await.unwrap().pop().unwrap();
    assert_eq!(last.unwrap_err().code(), Code::DeadlineExceeded);
    n1.expect_cancel(&command).await;
}

#[tokio::test]
async fn a_node_reports_on_its_own_commands_only() {
    let world = World::new().await;
    let (mut n1, n2) = (world.listen("n1"), world.listen("n2"));
    let client = world.create("").unwrap();
    let (command, _) = n1.next().await;
    for wrong in [&command[..], "", "nonsense"] {
        let refused = n2.succeed(wrong, Vec::new()).unwrap_err();
        assert_eq!(refused.code(), Code::NotFound);
    }
    let pause = skep_proto::Duration {
        seconds: 0,
        nanos: 5_000_000,
    };
    n1.report(ReportCommandRequest {
        command_id: command.clone(),
        progress: Some(CheckpointProgress {
            result: Some(CheckpointResult {
                pause: Some(pause),
                task_id: "forged".to_owned(),
                ..CheckpointResult::default()
            }),
            ..CheckpointProgress::default()
        }),
        result: Some(Default::default()),
    })
    .unwrap();
    n1.fail(&command, Code::Internal, "it has ended already")
        .unwrap();
    let result = rest(client).await.1.unwrap();
    assert_eq!((result.task_id, result.pause), (id("t1"), Some(pause)));
}

#[tokio::test]
async fn a_new_stream_of_a_node_replaces_the_old_one() {
    let world = World::new().await;
    let mut old = world.listen("n1");
    let client = world.create("").unwrap();
    old.next().await;
    let mut new = world.listen("n1");
    let ended = old.commands.next().await.unwrap().unwrap_err();
    assert_eq!(ended.code(), Code::Aborted);
    assert!(old.commands.next().await.is_none());
    drop(old);
    assert_eq!(rest(client).await.1.unwrap_err().0, Code::Unavailable);
    let _client = world.create("").unwrap();
    new.next().await;
}

#[tokio::test]
async fn a_refusal_says_what_is_missing() {
    let world = World::new().await;
    let check = |expected: Code, part: &str| {
        let (code, text) = refused(world.create("a"));
        assert!(code == expected && text.contains(part), "{code:?} {text}");
    };
    check(Code::Unavailable, "node n1 does not listen");
    let _n1 = world.listen("n1");
    let down = node_status::State::Down;
    world
        .change_node("n1", |node| node.status_mut().set_state(down))
        .await;
    check(Code::Unavailable, "node n1 is down");
    world
        .change_node("n1", |node| {
            let engine = node.description.as_mut().unwrap().engine.as_mut().unwrap();
            engine.labels.clear();
        })
        .await;
    check(Code::FailedPrecondition, "CRIU");
    world
        .change_node("n1", |node| {
            let engine = node.description.as_mut().unwrap().engine.as_mut().unwrap();
            let reason = "criu is too old".to_owned();
            engine
                .labels
                .insert(executor::NO_CHECKPOINTS.to_owned(), reason);
        })
        .await;
    check(
        Code::FailedPrecondition,
        "node n1 cannot have checkpoints: criu is too old",
    );
    world.set_state(&id("t1"), TaskState::Failed, "").await;
    check(Code::FailedPrecondition, "its state is FAILED");
    world
        .write(|tx| drop(tx.remove::<Task>(&id("t1")).unwrap()))
        .await;
    check(Code::NotFound, "task t1");

    assert_eq!(refused(world.create("../a")).0, Code::InvalidArgument);
    let request = CreateCheckpointRequest {
        task_id: id("t1"),
        options: Some(CheckpointOptions {
            empty_namespaces: vec!["network".to_owned(), "pid".to_owned()],
            ..CheckpointOptions::default()
        }),
        ..CreateCheckpointRequest::default()
    };
    let term = world.broker.term().unwrap();
    let (code, text) = refused(checkpoints::create(&term, request));
    assert!(
        code == Code::InvalidArgument && text.contains("'pid'"),
        "{text}"
    );
    assert!(world.is_idle());
}

#[tokio::test(start_paused = true)]
async fn a_list_names_the_nodes_that_do_not_answer() {
    let world = World::new().await;
    let engine = skep_proto::v1::Node {
        id: id("engine"),
        ..Default::default()
    };
    let (n3, n4) = (node("n3"), node("n4"));
    world
        .write(|tx| {
            [engine, n3, n4]
                .map(|node| drop(tx.create(node).unwrap()))
                .into_iter()
                .collect()
        })
        .await;
    let (mut n1, mut n2, _n3) = (world.listen("n1"), world.listen("n2"), world.listen("n3"));
    let answer = async {
        let (command, _) = n1.next().await;
        n1.succeed(&command, vec![checkpoint("b", "t1"), checkpoint("a", "t1")])
            .unwrap();
        let (command, _) = n2.next().await;
        // `t1` is on another node. `gone` was removed, and its checkpoints will be removed later.
        n2.succeed(
            &command,
            vec![checkpoint("c", "t1"), checkpoint("d", "gone")],
        )
        .unwrap();
    };
    let (list, ()) = tokio::join!(world.list(""), answer);
    let found = list.checkpoints.iter();
    let found: Vec<_> = found.map(|it| (&*it.name, it.node_id.clone())).collect();
    assert_eq!(found, [("a", id("n1")), ("b", id("n1"))]);
    assert_eq!(list.checkpoints[0].service_id, id("s1"));
    assert_eq!(list.silent_node_ids, [id("n3"), id("n4")]);

    let answer = async {
        let (command, _) = n1.next().await;
        n1.succeed(&command, vec![checkpoint("a", "t1")]).unwrap();
    };
    let task_id = id("t1");
    let (list, ()) = tokio::join!(world.list(&task_id), answer);
    assert_eq!(list.checkpoints.len(), 1);
    assert!(
        list.silent_node_ids.is_empty(),
        "only the node of the task is asked"
    );
    assert!(world.is_idle());
}

#[tokio::test]
async fn a_checkpoint_is_removed_by_its_node() {
    let world = World::new().await;
    let mut n1 = world.listen("n1");
    let request = RemoveCheckpointRequest {
        task_id: id("t1"),
        name: "a".to_owned(),
    };
    let answer = async {
        let (command, request) = n1.next().await;
        assert!(matches!(request, Command::Remove(_)));
        n1.succeed(&command, Vec::new()).unwrap();
    };
    let term = world.broker.term().unwrap();
    let (removed, ()) = tokio::join!(checkpoints::remove(&term, request), answer);
    removed.unwrap();
}

#[tokio::test]
async fn the_end_of_a_term_ends_all_calls() {
    let mut world = World::new().await;
    let mut n1 = world.listen("n1");
    let client = world.create("").unwrap();
    n1.next().await;
    world.running = None;
    let stopped = (Code::Aborted, "the leader has changed".to_owned());
    assert_eq!(rest(client).await.1, Err(stopped.clone()));
    let end = n1.commands.next().await.unwrap().unwrap_err();
    assert_eq!(told(end), stopped);
    assert!(n1.commands.next().await.is_none());
    assert_eq!(refused(world.create("")), stopped);

    world.running = Some(world.broker.begin());
    let before = world.running.replace(world.broker.begin());
    drop(before);
    assert!(
        world.broker.term().is_ok(),
        "ending an old term does not affect the new one"
    );
}
