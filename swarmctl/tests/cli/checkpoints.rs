//! Checkpoints of tasks, and moves of running tasks.

use skep_proto::{
    Duration,
    skep::{Checkpoint, CheckpointProgress, CheckpointResult},
    v1::{TaskState, node_spec::Availability},
};
use swarmctl::Exit;

use crate::{
    fake::{Fake, World, node, service},
    run::swarmctl,
};

fn checkpoint(name: &str, task_id: &str) -> Checkpoint {
    Checkpoint {
        name: name.to_owned(),
        task_id: task_id.to_owned(),
        service_id: "s1".to_owned(),
        node_id: "n1".to_owned(),
        size: 12 << 20,
        pause: pause(),
        ..Checkpoint::default()
    }
}

fn pause() -> Option<Duration> {
    Some(Duration {
        seconds: 1,
        nanos: 250_400_000,
    })
}

/// Returns a world in which `web.1` can move and `web.2` cannot.
fn world() -> World {
    let mut world = World {
        services: vec![service("s1", "web", 2)],
        nodes: vec![node("n1", "worker-1"), node("n2", "worker-2")],
        checkpoints: vec![checkpoint("before", "t1"), checkpoint("old", "t2")],
        ..World::default()
    };
    world.task("t1", 1, TaskState::Running, TaskState::Running);
    world.task("t2", 2, TaskState::Running, TaskState::Running);
    let step = |step: &str, bytes_done| CheckpointProgress {
        step: step.to_owned(),
        bytes_done,
        bytes_total: 100,
        result: None,
    };
    let result = CheckpointResult {
        checkpoint: Some(checkpoint("before", "t1")),
        task_id: "t3".to_owned(),
        node_id: "n2".to_owned(),
        pause: pause(),
    };
    let last = CheckpointProgress {
        result: Some(result),
        ..CheckpointProgress::default()
    };
    let steps = vec![
        step("creating", 0),
        step("copying", 1),
        step("copying", 99),
        last,
    ];
    world.steps.insert("t1".to_owned(), steps);
    world
}

#[tokio::test]
async fn a_task_moves_and_its_pause_is_shown() {
    let fake = Fake::new(world());
    let run = swarmctl(&fake, "task move --to worker-2 --tcp-established web.1").await;
    assert_eq!(run.exit, Exit::Ok, "{}", run.err);
    assert_eq!(
        run.out,
        "web.1 runs on worker-2 after a pause of 1s 250ms\n"
    );
    assert_eq!(run.err, "creating\ncopying\n");
    let request = fake.world().checkpoint_requests[0].clone();
    assert!(request.contains(r#"node_id: "n2""#), "{request}");
    assert!(request.contains("tcp_established: true"), "{request}");
    assert!(request.contains("shell_job: false"), "{request}");

    let json = swarmctl(&fake, "task move -q --format json t1").await.ok();
    assert!(json.contains(r#""pause": "1.2504"#), "{json}");
    let error = swarmctl(&fake, "task move web.2")
        .await
        .failed(Exit::Failed);
    assert_eq!(error, "Error: task t2 cannot move: it uses a volume\n");
}

#[tokio::test]
async fn a_checkpoint_is_created_and_restored() {
    let fake = Fake::new(world());
    let run = swarmctl(
        &fake,
        "task checkpoint --name before --empty-ns network web.1",
    )
    .await;
    assert_eq!(run.out, "before\n");
    let note = "web.1 is stopped now. Let it continue: swarmctl task restore web.1 before\n";
    assert!(run.err.ends_with(note), "{}", run.err);
    let request = fake.world().checkpoint_requests[0].clone();
    assert!(
        request.contains(r#"empty_namespaces: ["network"]"#),
        "{request}"
    );
    assert!(request.contains("leave_running: false"), "{request}");
    let run = swarmctl(&fake, "task checkpoint --leave-running web.1").await;
    let note = "web.1 continues after a pause of 1s 250ms\n";
    assert!(run.err.ends_with(note), "{}", run.err);
    let wrong = swarmctl(&fake, "task checkpoint --empty-ns pid web.1").await;
    wrong.failed(Exit::Usage);

    assert_eq!(
        swarmctl(&fake, "task restore --quiet web.1").await.ok(),
        "web.1 continues from checkpoint before after a pause of 1s 250ms\n"
    );
}

#[tokio::test]
async fn checkpoints_are_listed_and_removed() {
    let fake = Fake::new(world());
    let expected = "\
NAME     TASK    NODE       CREATED   SIZE     PAUSE      BY   ERROR
before   web.1   worker-1             12 MiB   1s 250ms
old      web.2   worker-1             12 MiB   1s 250ms
";
    assert_eq!(swarmctl(&fake, "task checkpoints").await.ok(), expected);
    for (line, expected) in [
        ("task checkpoints -q web.1", "before\n"),
        ("task checkpoints -q --filter task=web.1", "before\n"),
        ("task checkpoints -q --filter node=worker-2", ""),
        (
            "task checkpoints --format {{.Name}}:{{.Task}} web.1",
            "before:web.1\n",
        ),
    ] {
        assert_eq!(swarmctl(&fake, line).await.ok(), expected, "{line}");
    }
    fake.world().silent_nodes = vec!["n2".to_owned()];
    let run = swarmctl(&fake, "task checkpoints -q").await;
    let note = "no answer about the checkpoints on worker-2\n";
    assert!(run.err.ends_with(note), "{}", run.err);

    let removed = swarmctl(&fake, "task rm-checkpoint web.2 old").await;
    assert_eq!(removed.ok(), "old\n");
    let error = swarmctl(&fake, "task rm-checkpoint web.1 old").await;
    assert_eq!(error.failed(Exit::Failed), "Error: no checkpoint old\n");
    assert_eq!(fake.world().checkpoints.len(), 1);
}

#[tokio::test]
async fn a_live_drain_moves_what_it_can_and_names_the_others() {
    for line in [
        "node drain --live worker-1",
        "node update --availability drain --live worker-1",
    ] {
        let fake = Fake::new(world());
        let run = swarmctl(&fake, line).await;
        assert_eq!(
            (run.exit, &*run.out),
            (Exit::Ok, "worker-1\n"),
            "{}",
            run.err
        );
        let expected = "\
creating
copying
web.1 runs on worker-2 after a pause of 1s 250ms
web.2 does not keep its memory: task t2 cannot move: it uses a volume
";
        assert!(run.err.starts_with(expected), "{}", run.err);
        let world = fake.world();
        assert_eq!(world.nodes[0].spec().availability(), Availability::Drain);
        let updates = world.calls.iter().filter(|call| **call == "update_node");
        assert_eq!(updates.count(), 2, "it is paused first");
    }
    let fake = Fake::new(world());
    let wrong = swarmctl(&fake, "node update --availability pause --live worker-1").await;
    wrong.failed(Exit::Usage);
}
