//! `swarmctl events`.

use skep_proto::{
    Timestamp,
    skep::GetRaftStatusResponse,
    v1::{
        Object, Task, TaskState, Version, WatchActionKind, WatchMessage, object,
        watch_message::Event,
    },
};
use swarmctl::Exit;

use crate::{
    fake::{Fake, World, service},
    run::swarmctl,
};

/// Returns a change of an object at `version`. Consecutive versions are one second apart.
fn change(version: u64, action: WatchActionKind, object: object::Object) -> WatchMessage {
    let at = Some(Timestamp {
        seconds: 1_700_000_000 + version as i64,
        nanos: 0,
    });
    let mut object = object;
    let meta = match &mut object {
        object::Object::Service(service) => service.meta_mut(),
        object::Object::Task(task) => task.meta_mut(),
        other => panic!("{other:?}"),
    };
    (meta.created_at, meta.updated_at) = (at, at);
    WatchMessage {
        events: vec![Event {
            action: action.into(),
            object: Some(Object {
                object: Some(object),
            }),
            old_object: None,
        }],
        version: Some(Version { index: version }),
    }
}

fn task(state: TaskState) -> object::Object {
    let mut task = Task {
        id: "t1".to_owned(),
        slot: 1,
        service_id: "s1".to_owned(),
        node_id: "n1".to_owned(),
        desired_state: TaskState::Running.into(),
        ..Default::default()
    };
    task.service_annotations_mut().name = "web".to_owned();
    task.status_mut().set_state(state);
    object::Object::Task(task)
}

fn world() -> World {
    let service = || object::Object::Service(service("s1", "web", 3));
    World {
        raft: Some(GetRaftStatusResponse {
            first_index: 5,
            applied_index: 9,
            ..Default::default()
        }),
        changes: vec![
            change(5, WatchActionKind::WatchActionCreate, service()),
            change(6, WatchActionKind::WatchActionCreate, task(TaskState::New)),
            change(7, WatchActionKind::WatchActionUpdate, task(TaskState::New)),
            change(
                8,
                WatchActionKind::WatchActionUpdate,
                task(TaskState::Running),
            ),
            change(
                9,
                WatchActionKind::WatchActionRemove,
                task(TaskState::Running),
            ),
        ],
        ..Default::default()
    }
}

#[tokio::test]
async fn older_events_are_shown_with_the_beginning_of_the_history() {
    let fake = Fake::new(world());
    let run = swarmctl(&fake, "events --since 2023-01-01T00:00:00Z --until 1s").await;
    let expected = "\
2023-11-14T22:13:25Z service create web  replicas: 3, image: process
2023-11-14T22:13:26Z task    create web.1  state: new, desired state: running, node: n1
2023-11-14T22:13:28Z task    update web.1  state: new -> running
2023-11-14T22:13:28Z task    remove web.1
";
    assert_eq!(
        (run.exit, run.out.as_str()),
        (Exit::Ok, expected),
        "{}",
        run.err
    );
    let expected = "The history begins at 2023-11-14T22:13:25Z, with version 5.\n\n\
                    Continue with: swarmctl events --after 9\n";
    assert_eq!(run.err, expected);
    assert_eq!(fake.world().resumed, [Some(4)]);
}

#[tokio::test]
async fn events_are_filtered_and_continued() {
    let fake = Fake::new(world());
    let line =
        "events --after 6 --until 1s --filter type=task --filter state=running --format json";
    let lines = swarmctl(&fake, line).await.ok();
    let events: Vec<serde_json::Value> = lines
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(events.len(), 2, "{lines}");
    assert_eq!(
        (&events[0]["version"], &events[0]["action"]),
        (&"8".into(), &"update".into())
    );
    assert_eq!(events[1]["action"], "remove");
    let early = swarmctl(&fake, "events --after 2")
        .await
        .failed(Exit::Usage);
    assert!(
        early.contains("the history begins after version 4"),
        "{early}"
    );
    let wrong = swarmctl(&fake, "events --filter kind=task").await;
    assert!(wrong.failed(Exit::Usage).contains("use one of type, event"));
}
