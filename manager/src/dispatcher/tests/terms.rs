//! The beginning and the end of a term.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use skep_proto::v1::{Node, TaskState, node_status::State, raft_member_status::Reachability};
use skep_store::testing::ManualLog;
use tokio::time::{Instant, advance, pause, sleep};
use tonic::Code;

use crate::dispatcher::testing::{World, last, member, next, node, task, told};

#[tokio::test]
async fn the_end_of_a_term_ends_all_streams() {
    let mut world = World::two_nodes().await;
    let (id, mut session) = world.register("n1").await;
    let mut assignments = world.assignments("n1", &id).await.unwrap();
    next(&mut assignments).await.unwrap();
    world.end_term().await;

    let message = next(&mut session).await.unwrap();
    let status = message.node.as_ref().unwrap().status();
    assert_eq!(status.state(), State::Disconnected);
    assert_eq!(
        status.message,
        "node is currently trying to find new manager"
    );
    assert_eq!((&*message.session_id, message.managers.len()), (&*id, 1));
    let must_disconnect = (Code::Aborted, "node must disconnect".to_owned());
    assert_eq!(last(session).await, must_disconnect);
    assert_eq!(last(assignments).await, must_disconnect);

    let stopped = (Code::Aborted, "dispatcher is stopped".to_owned());
    assert_eq!(told(world.session("n1", &id).await.err().unwrap()), stopped);
    assert_eq!(told(world.heartbeat("n1", &id).await.unwrap_err()), stopped);
}

#[tokio::test]
async fn r43_a_term_with_a_thousand_sessions_ends_within_a_second_and_nothing_is_left_of_it() {
    let names: Vec<_> = (0..1000).map(|n| format!("n{n}")).collect();
    // These nodes send no heartbeats. On a busy machine, the first would be down before the last has registered.
    let mut world = World::start(Duration::from_secs(3600), |tx| {
        for name in &names {
            tx.create(node(name, State::Unknown)).unwrap();
        }
    })
    .await;
    let mut unread = Vec::new();
    let mut waiting = Vec::new();
    for (n, name) in names.iter().enumerate() {
        let (id, mut session) = world.register(name).await;
        let assignments = world.assignments(name, &id).await.unwrap();
        if n % 2 == 0 {
            unread.push((session, assignments));
        } else {
            waiting.push(tokio::spawn(async move {
                drop(assignments);
                let message = session.next().await.unwrap().unwrap();
                assert_eq!(message.node.unwrap().status().state(), State::Disconnected);
                last(session).await
            }));
        }
    }
    let ended = Arc::downgrade(&world.dispatcher.term().unwrap());
    // A paused clock counts only the waits, so the result does not depend on the load of the machine.
    tokio::time::pause();
    let began = Instant::now();
    world.end_term().await;
    let took = began.elapsed();
    assert!(took < Duration::from_secs(1), "{took:?}");
    for told in waiting {
        assert_eq!(told.await.unwrap().1, "node must disconnect");
    }
    // The next terms begin and end while some agents have not read the end of theirs yet.
    for _ in 0..3 {
        world.begin_term().await;
        let began = Instant::now();
        world.end_term().await;
        assert!(began.elapsed() < Duration::from_secs(1));
    }
    assert!(
        ended.strong_count() > 0,
        "unread streams keep their term in memory"
    );
    drop(unread);
    assert_eq!(ended.strong_count(), 0);
}

#[tokio::test]
async fn a_new_leader_knows_nothing_of_nodes_that_are_not_down() {
    let mut world = World::start(Duration::ZERO, |tx| {
        tx.create(node("n1", State::Ready)).unwrap();
        tx.create(node("n2", State::Down)).unwrap();
    })
    .await;
    let unknown = r#"Node moved to "unknown" state due to leadership change in cluster"#;
    let status = world
        .node_status("n1", |status| status.state() == State::Unknown)
        .await;
    assert_eq!(status.message, unknown);
    assert_eq!(world.get::<Node>("n2").status().state(), State::Down);

    // The session of the old term is not valid in the new one, and the node registers again.
    let (id, _session) = world.register("n1").await;
    world.end_term().await;
    world.begin_term().await;
    let mut session = world.session("n1", &id).await.unwrap();
    assert_ne!(next(&mut session).await.unwrap().session_id, id);
    assert_eq!(world.get::<Node>("n1").status().state(), State::Ready);

    world.end_term().await;
    world.begin_term().await;
    let status = world
        .node_status("n1", |status| status.state() == State::Unknown)
        .await;
    assert_eq!(status.message, unknown);
}

#[tokio::test]
async fn reports_that_wait_when_the_term_ends_are_refused() {
    let mut world = World::two_nodes().await;
    world
        .write(|tx| tx.create(task("t1", "n1", TaskState::Assigned)).unwrap())
        .await;
    let (id, _session) = world.register("n1").await;
    world.store.follow();
    let refused = told(
        world
            .report("n1", &id, &[("t1", TaskState::Running)])
            .await
            .unwrap_err(),
    );
    let stopped = (Code::Aborted, "dispatcher is stopped".to_owned());
    assert_eq!(refused, stopped);
    assert_eq!(told(world.session("n2", "").await.err().unwrap()), stopped);
    world.end_term().await;
}

#[tokio::test]
async fn a_leader_that_was_frozen_declares_only_the_nodes_down_that_stay_silent() {
    let world = World::two_nodes().await;
    let (id, _session) = world.register("n1").await;
    let (silent_id, _silent) = world.register("n2").await;
    pause();
    advance(Duration::from_secs(60)).await;
    for _ in 0..4 {
        sleep(Duration::from_secs(10)).await;
        world.heartbeat("n1", &id).await.unwrap();
    }
    let refused = world.heartbeat("n2", &silent_id).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
}

#[tokio::test]
async fn a_leader_whose_disk_has_stalled_declares_no_node_down() {
    let world = World::two_nodes().await;
    let (id, _session) = world.register("n1").await;
    world
        .node_status("n2", |status| !status.message.is_empty())
        .await;
    let (log, store) = (Arc::new(ManualLog::default()), world.store.clone());
    store.lead(1, log.clone());
    pause();
    let stuck = tokio::spawn(async move {
        store
            .update(|tx| tx.create(node("n3", State::Down)).map(drop))
            .await
    });
    sleep(Duration::from_secs(60)).await;
    let entries = log.take(world.store.snapshot().index(), log.len());
    world.store.apply(&entries).unwrap();
    stuck.await.unwrap().unwrap();
    sleep(Duration::from_secs(5)).await;
    world.heartbeat("n1", &id).await.unwrap();
}

#[tokio::test]
async fn a_leader_that_is_cut_off_declares_no_node_down() {
    let world = World::two_nodes().await;
    let (id, _session) = world.register("n1").await;
    let lose = |count| {
        let mut members = ["m1", "m2", "m3"].map(|name| member(name, "10.0.0.1:4242"));
        for member in members.iter_mut().rev().take(count) {
            member
                .status_mut()
                .set_reachability(Reachability::Unreachable);
        }
        world.members.send_replace(members.into());
    };
    pause();
    lose(2);
    sleep(Duration::from_secs(60)).await;
    world.heartbeat("n1", &id).await.unwrap();
    lose(1);
    sleep(Duration::from_secs(60)).await;
    let refused = world.heartbeat("n1", &id).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
}
