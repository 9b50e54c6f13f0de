//! Entry points for the fuzzer and for tests of other crates. They are not part of the public API.

use std::{path::Path, sync::Arc};

use futures_util::StreamExt as _;
use prost::Message as _;
use skep_model::template::{Node, Payload, expand_payload, expand_task};
use skep_proto::v1;

use crate::{
    assignments::{Chain, Changes},
    checkpoint::{Checkpoints, MOVE, Received, receive},
    executor::local::{
        logs::{self, line, pieces},
        record::Record,
    },
    remotes::{Remotes, file, known_managers},
    task_store::{self, TaskStore, is_safe},
};

/// Expands a template as an environment variable and as a config of a task.
pub fn template(text: &[u8]) {
    struct Files(Vec<u8>);
    impl Payload for Files {
        fn secret(&self, target: &str) -> Option<Vec<u8>> {
            (target == "key").then(|| self.0.clone())
        }
        fn config(&self, target: &str) -> Option<Vec<u8>> {
            (target == "file").then(|| vec![b'x'; 1 << 16])
        }
    }
    let mut task = v1::Task {
        id: "task".to_owned(),
        slot: 3,
        ..Default::default()
    };
    let labels = [("tier".to_owned(), "front".to_owned())].into();
    task.service_annotations_mut().labels = labels;
    let spec = v1::ContainerSpec {
        env: vec!["A=1".to_owned(), String::from_utf8_lossy(text).into_owned()],
        ..Default::default()
    };
    task.spec_mut().runtime = Some(v1::task_spec::Runtime::Container(spec));
    let task = Arc::new(task);
    let node = Node::default();
    let expanded = expand_task(&task, &node).unwrap_or(task);
    let _ = expand_payload(text, &expanded, &node, Arc::new(Files(text.to_vec())));
}

/// Writes output to the log of a task, and checks that no byte is lost. The input is a sequence of pieces, each with
/// its size in two bytes before it.
///
/// # Panics
/// If a byte is lost.
pub fn output(mut input: &[u8]) {
    let mut chunks = Vec::new();
    while let Some((size, rest)) = input.split_first_chunk() {
        let size = usize::from(u16::from_le_bytes(*size)).min(rest.len());
        let (chunk, rest) = rest.split_at(size);
        chunks.push(chunk);
        input = rest;
    }
    pieces::check(chunks.into_iter());
}

/// Reads a file as the log of a task, with different options. `dir` must be an empty directory.
pub async fn log_file(dir: &Path, input: &[u8]) {
    let _ = line::decode(input);
    if std::fs::write(dir.join("log"), input).is_err()
        || std::fs::write(dir.join(logs::END), "").is_err()
    {
        return;
    }
    for tail in [0, -1, -3, i64::MIN] {
        let options = v1::LogSubscriptionOptions {
            follow: tail == -3,
            tail,
            ..Default::default()
        };
        let mut lines = logs::read(dir.to_owned(), options);
        while lines.next().await.is_some() {}
    }
}

/// Decodes the input as the values in an agent's database and as its list of managers. `dir` must be an empty
/// directory.
pub fn state_files(dir: &Path, input: &[u8]) {
    let value = || Some(input.to_vec());
    let _ = (
        task_store::decode("task", value(), value()),
        Record::decode(input),
    );
    if std::fs::write(file(dir), input).is_err() {
        return;
    }
    let _ = known_managers(dir);
    if let Ok(remotes) = Remotes::open(file(dir), []) {
        let _ = (remotes.choose(0.5), remotes.choose(0.999));
    }
}

/// Returns the stored tasks in a state directory. Its agent must not run.
pub fn stored_tasks(state_dir: &Path) -> Vec<v1::Task> {
    let (_, stored) = TaskStore::open(state_dir).unwrap_or_else(|error| panic!("{error}"));
    stored
        .into_iter()
        .filter_map(|stored| stored.task)
        .collect()
}

/// Decodes an assignments message like a session.
pub fn assignments(input: &[u8]) {
    let Ok(message) = v1::AssignmentsMessage::decode(input) else {
        return;
    };
    let mut chain = Chain::default();
    if chain.follow(&message).is_ok() {
        let _ = chain.follow(&message);
    }
    for change in Changes::from(message).tasks {
        if let crate::assignments::Change::Put(task) = change {
            let _ = is_safe(&task.id);
            let _ = expand_task(&Arc::new(task), &Node::default());
        }
    }
}

/// Takes `input` as a checkpoint that another node sends, and then as each of its stored files.
///
/// # Panics
/// If a received checkpoint cannot be read again.
pub fn checkpoint(state_dir: &Path, input: &[u8]) {
    let (received, task_dir) = (Received::new(state_dir), state_dir.join("task"));
    let checkpoints = Checkpoints::new(state_dir, &task_dir);
    let check = || checkpoints.open("").and_then(|saved| saved.check());
    let sent = receive(
        input,
        input.len() as u64,
        "task",
        &received,
        &Default::default(),
    );
    if sent.is_ok_and(|it| it.error.is_empty()) && received.take("task", &task_dir).is_ok() {
        assert_eq!(check(), Ok(()));
    }
    let dir = task_dir.join("checkpoints").join(MOVE);
    let files = [
        dir.join("files"),
        dir.join("description.json"),
        task_dir.join("held.json"),
    ];
    for (file, start) in files.into_iter().zip([0, 4, 4]) {
        if crate::disk::create_dir(&dir)
            .and_then(|()| std::fs::write(file, input.get(start..).unwrap_or_default()))
            .is_ok()
        {
            let _ = (check(), checkpoints.held());
        }
    }
}
