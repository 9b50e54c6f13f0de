use std::{fs, io::Read as _, path::Path};

use skep_proto::v1;
use tokio_util::sync::CancellationToken;

use super::*;

const DATA: [&[u8]; 2] = [b"memory", b"files"];

fn task() -> v1::Task {
    v1::Task {
        id: "task".to_owned(),
        service_id: "service".to_owned(),
        ..Default::default()
    }
}

fn of(dir: &Path) -> Checkpoints {
    Checkpoints::new(dir, &dir.join("task"))
}

fn draft(dir: &Path, name: &str) -> Result<Draft, CheckpointError> {
    let cancel = CancellationToken::new();
    of(dir).create(name, &task(), Options::default(), cancel)
}

fn write(mut draft: Draft) -> Description {
    for (part, data) in DATA.iter().enumerate() {
        let written = draft.write(part, |out| {
            out.write_all(data)
                .map_err(|error| CheckpointError::io("x", &error))
        });
        written.unwrap();
    }
    draft.finish().unwrap()
}

fn content(saved: &Saved) -> [Vec<u8>; 2] {
    [0, 1].map(|part| {
        let mut data = Vec::new();
        saved.read(part).unwrap().read_to_end(&mut data).unwrap();
        data
    })
}

#[test]
fn checkpoints_have_valid_and_unique_names() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(of(dir.path()).open("").unwrap_err().code, Code::NotFound);
    assert_eq!(write(draft(dir.path(), "").unwrap()).name, "1");
    assert_eq!(write(draft(dir.path(), "a.b").unwrap()).name, "a.b");
    let why = |name: &str| draft(dir.path(), name).unwrap_err().code;
    assert_eq!(why("a.b"), Code::AlreadyExists);
    for name in ["..", ".new", "a/b", "-a", &"a".repeat(65)] {
        assert_eq!(why(name), Code::InvalidArgument, "{name}");
        assert_eq!(
            of(dir.path()).remove(name).unwrap_err().code,
            Code::NotFound
        );
    }
    let newest = of(dir.path()).open("").unwrap();
    assert_eq!(newest.description.name, "a.b");
    assert_eq!(content(&newest), DATA);
    newest.check().unwrap();
    of(dir.path()).remove("a.b").unwrap();
    assert_eq!(of(dir.path()).list().unwrap().len(), 1);
}

#[test]
fn a_task_has_a_limited_number_of_checkpoints() {
    let dir = tempfile::tempdir().unwrap();
    while let Ok(draft) = draft(dir.path(), "") {
        write(draft);
    }
    assert_eq!(of(dir.path()).list().unwrap().len(), 10);
    assert_eq!(
        draft(dir.path(), "").unwrap_err().code,
        Code::ResourceExhausted
    );
}

#[test]
fn only_the_reason_of_the_last_failure_stays() {
    let dir = tempfile::tempdir().unwrap();
    for why in ["first", "second"] {
        draft(dir.path(), "")
            .unwrap()
            .fail(&CheckpointError::failed(why));
    }
    let listed = of(dir.path()).list().unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].error, "second");
    assert!(
        of(dir.path()).open("").is_err(),
        "a failed checkpoint has no files"
    );
    drop(draft(dir.path(), "x").unwrap());
    let left = fs::read_dir(dir.path().join("task/checkpoints")).unwrap();
    assert_eq!(left.count(), 0);
}

#[test]
fn a_cancelled_checkpoint_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let cancel = CancellationToken::new();
    let draft = of(dir.path()).create("x", &task(), Options::default(), cancel.clone());
    let mut draft = draft.unwrap();
    cancel.cancel();
    let written = draft.write(0, |out| {
        out.write_all(b"x")
            .map_err(|error| CheckpointError::io("x", &error))
    });
    assert_eq!(written, Err(CheckpointError::cancelled()));
    assert!(draft.finish().is_err());
    assert!(of(dir.path()).list().unwrap().is_empty());
}

#[test]
fn a_sent_checkpoint_waits_for_its_task() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    write(draft(from.path(), "").unwrap());
    let mut sent = Vec::new();
    let outgoing = Outgoing::new(&of(from.path()).open("").unwrap()).unwrap();
    let size = outgoing.size;
    { outgoing.data }.read_to_end(&mut sent).unwrap();
    assert_eq!(size, sent.len() as u64);

    let received = Received::new(to.path());
    let cancel = CancellationToken::new();
    let accept = |data: &[u8], size| receive(data, size, "task", &received, &cancel);
    // The transfer has ended too early, or the sizes do not match.
    assert!(accept(&sent[..sent.len() - 1], size).is_err());
    assert!(accept(&sent, size + 1).is_err());
    assert!(accept(&[255; 100], 100).is_err());
    assert!(!received.has("task"));
    assert!(receive(&*sent, size, "../task", &received, &cancel).is_err());

    accept(&sent, size).unwrap();
    received.clean(true).unwrap();
    assert!(received.has("task") && !received.has("other"));
    received.take("task", &to.path().join("task")).unwrap();
    assert!(!received.has("task"));
    let held = of(to.path()).held().unwrap().unwrap();
    assert_eq!(held.command, None);
    assert_eq!(
        content(&of(to.path()).open(&held.checkpoint).unwrap()),
        DATA
    );
    of(to.path()).hold(None).unwrap();
    assert_eq!(of(to.path()).held().unwrap(), None);
}

#[test]
fn a_checkpoint_from_a_newer_node_is_refused_by_its_format() {
    let dir = tempfile::tempdir().unwrap();
    let text = br#"{"format":2,"parts":"anything"}"#;
    let data = [&(text.len() as u32).to_le_bytes()[..], text].concat();
    let (received, cancel) = (Received::new(dir.path()), CancellationToken::new());
    let error = receive(&*data, data.len() as u64, "task", &received, &cancel).unwrap_err();
    assert!(error.why.contains("format 2"), "{error}");
}
