//! Moves of a task between two nodes, and what can go wrong in the middle.

use super::*;

/// A move whose commands have reached both nodes.
struct Moving {
    client: tokio::task::JoinHandle<Rest>,
    from: FakeNode,
    to: FakeNode,
    send: String,
    receive: String,
    new_id: String,
    transfer_id: String,
    receiver: Messages<skep_proto::skep::CheckpointChunk>,
}

impl Moving {
    async fn start(world: &World) -> Self {
        let (mut from, mut to) = (world.listen("n1"), world.listen("n2"));
        let client = tokio::spawn(rest(world.move_to("").unwrap()));
        let (receive, command) = to.next().await;
        let Command::Receive(command) = command else {
            panic!("{command:?}");
        };
        assert!(
            from.commands.next().now_or_never().is_none(),
            "the old node waits until the new one is ready"
        );
        let receiver = to.receive(&command.transfer_id).unwrap();
        let (send, sent) = from.next().await;
        let Command::Send(sent) = sent else {
            panic!("{sent:?}");
        };
        assert_eq!(sent.task_id, id("t1"));
        from.progress(&send, "creating the checkpoint").unwrap();
        Self {
            client,
            from,
            to,
            send,
            receive,
            new_id: command.task_id,
            transfer_id: sent.transfer_id,
            receiver,
        }
    }

    /// Copies the whole checkpoint.
    async fn copy(&mut self) {
        let sender = self.from.send();
        sender.send(first_chunk(&self.transfer_id, 3, b"abc")).await;
        next(&mut self.receiver).await;
        assert!(self.receiver.next().await.is_none());
        sender.ended().await.unwrap();
    }

    async fn end(self) -> Result<CheckpointResult, (Code, String)> {
        tokio::time::timeout(4 * TIMEOUT, self.client)
            .await
            .unwrap()
            .unwrap()
            .1
    }
}

/// Whether the task still runs on its old node, and nothing else was written.
fn is_unchanged(world: &World) -> bool {
    let tasks = world.tasks();
    matches!(&tasks[..], [task] if task.desired_state() == TaskState::Running)
}

async fn until(is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait)
        .await
        .expect("the condition was never met");
}

#[tokio::test]
async fn a_task_changes_its_node_after_its_checkpoint_has_arrived() {
    let world = World::new().await;
    let mut moving = Moving::start(&world).await;
    moving.copy().await;
    moving.from.succeed(&moving.send, Vec::new()).unwrap();
    assert!(is_unchanged(&world));
    moving.to.succeed(&moving.receive, Vec::new()).unwrap();
    until(|| world.tasks().len() == 2).await;
    let tasks = world.tasks();
    let old = tasks.iter().find(|task| task.id == id("t1")).unwrap();
    let new = tasks.iter().find(|task| task.id == moving.new_id).unwrap();
    assert_eq!(old.desired_state(), TaskState::Shutdown);
    assert_eq!((new.slot, &new.node_id), (1, &id("n2")));
    assert_eq!(new.status().state(), TaskState::Assigned);
    assert_eq!(new.desired_state(), TaskState::Running);
    assert!(
        !moving.client.is_finished(),
        "the new task is not running yet"
    );
    world
        .set_state(&moving.new_id, TaskState::Running, "")
        .await;
    assert!(moving.from.commands.next().now_or_never().is_none());
    assert!(moving.to.commands.next().now_or_never().is_none());
    let new_id = moving.new_id.clone();
    let result = moving.end().await.unwrap();
    assert_eq!((result.task_id, result.node_id), (new_id, id("n2")));
    let pause = result.pause.unwrap();
    assert!(pause.seconds < 10 && pause.nanos > 0, "{pause:?}");
    assert!(world.is_empty());
}

#[tokio::test]
async fn a_task_that_cannot_continue_is_an_error_with_the_reason() {
    let world = World::new().await;
    let mut moving = Moving::start(&world).await;
    moving.copy().await;
    moving.to.succeed(&moving.receive, Vec::new()).unwrap();
    moving.from.succeed(&moving.send, Vec::new()).unwrap();
    until(|| world.tasks().len() == 2).await;
    let reason = "cannot continue from checkpoint: no such file";
    world
        .set_state(&moving.new_id, TaskState::Failed, reason)
        .await;
    let (code, text) = moving.end().await.unwrap_err();
    assert_eq!(code, Code::Aborted);
    assert!(
        text.contains("on node n2: cannot continue from checkpoint: no such file"),
        "{text}"
    );
}

#[tokio::test]
async fn if_the_new_node_fails_the_old_one_continues() {
    for has_died in [false, true] {
        let world = World::new().await;
        let mut moving = Moving::start(&world).await;
        let sender = moving.from.send();
        sender.send(first_chunk(&moving.transfer_id, 3, b"a")).await;
        next(&mut moving.receiver).await;
        if has_died {
            let dead = std::mem::replace(&mut moving.to, world.listen("n3"));
            drop((
                dead,
                std::mem::replace(&mut moving.receiver, futures_util::stream::empty().boxed()),
            ));
        } else {
            let full = moving
                .to
                .fail(&moving.receive, Code::ResourceExhausted, "the disk is full");
            full.unwrap();
        }
        moving.from.expect_cancel(&moving.send).await;
        sender.ended().await.unwrap_err();
        let (code, text) = moving.end().await.unwrap_err();
        let expected = match has_died {
            true => (Code::Unavailable, "node n2 has disconnected"),
            false => (Code::ResourceExhausted, "node n2: the disk is full"),
        };
        assert_eq!((code, &*text), expected);
        assert!(is_unchanged(&world) && world.is_idle());
    }
}

#[tokio::test]
async fn a_move_is_not_written_after_the_old_node_has_disconnected() {
    let world = World::new().await;
    let mut moving = Moving::start(&world).await;
    moving.copy().await;
    moving.from.succeed(&moving.send, Vec::new()).unwrap();
    // The node opens a new stream, so it has cancelled the command itself.
    let _new = world.listen("n1");
    let _ = moving.to.succeed(&moving.receive, Vec::new());
    let (code, _) = moving.end().await.unwrap_err();
    assert_eq!(code, Code::Unavailable);
    assert!(is_unchanged(&world) && world.is_idle());
}

#[tokio::test]
async fn a_client_that_goes_away_leaves_the_task_where_it_is() {
    let world = World::new().await;
    let mut moving = Moving::start(&world).await;
    moving.copy().await;
    moving.from.succeed(&moving.send, Vec::new()).unwrap();
    moving.client.abort();
    moving.from.expect_cancel(&moving.send).await;
    moving.to.expect_cancel(&moving.receive).await;
    assert!(is_unchanged(&world) && world.is_idle());
}

#[tokio::test]
async fn a_new_leader_ends_the_move() {
    let mut world = World::new().await;
    let mut moving = Moving::start(&world).await;
    let sender = moving.from.send();
    sender.send(first_chunk(&moving.transfer_id, 3, b"a")).await;
    next(&mut moving.receiver).await;
    world.running = None;
    assert_eq!(sender.ended().await.unwrap_err().code(), Code::Aborted);
    let end = moving.receiver.next().await.unwrap().unwrap_err();
    assert_eq!(end.code(), Code::Aborted);
    assert!(moving.from.commands.next().await.unwrap().is_err());
    assert_eq!(moving.end().await.unwrap_err().0, Code::Aborted);
    assert!(is_unchanged(&world));
}

#[tokio::test]
async fn a_node_that_lies_about_its_part_moves_nothing() {
    let world = World::new().await;
    let mut moving = Moving::start(&world).await;
    moving.from.succeed(&moving.send, Vec::new()).unwrap();
    moving.to.succeed(&moving.receive, Vec::new()).unwrap();
    moving.from.expect_cancel(&moving.send).await;
    assert_eq!(moving.end().await.unwrap_err().0, Code::Internal);
    assert!(is_unchanged(&world));
}

#[tokio::test]
async fn a_move_that_cannot_be_is_refused_at_once() {
    let world = World::new().await;
    let _n1 = world.listen("n1");
    let check = |node: &str, expected: Code, part: &str| {
        let (code, text) = refused(world.move_to(node));
        assert!(code == expected && text.contains(part), "{code:?} {text}");
    };
    check("n9", Code::NotFound, "node n9");
    check("n1", Code::FailedPrecondition, "on this node already");
    check(
        "",
        Code::FailedPrecondition,
        "no connection for commands on 1 node",
    );
    let _n2 = world.listen("n2");
    let change = |node: &mut skep_proto::v1::Node| {
        let engine = node.description.as_mut().unwrap().engine.as_mut().unwrap();
        engine.labels.clear();
    };
    world.change_node("n2", change).await;
    check(
        "n2",
        Code::FailedPrecondition,
        "no support for checkpoints on 1 node",
    );
    assert!(world.is_idle());
}

#[tokio::test]
async fn tasks_do_not_move_to_or_from_a_docker_engine() {
    for (engine, reason) in [("n1", executor::NO_MOVES), ("n2", "no support for moves")] {
        let world = World::new().await;
        let _nodes = (world.listen("n1"), world.listen("n2"));
        world
            .change_node(engine, |node| {
                let engine = node.description.as_mut().unwrap().engine.as_mut().unwrap();
                engine.labels.remove(executor::MOVES);
            })
            .await;
        let refusal = world.move_to("").err().unwrap();
        assert!(refusal.message().contains(reason), "{refusal}");
    }
}
