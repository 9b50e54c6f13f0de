//! The frames that a task's node sends to `swarmctl cp`, and those that a client sends to that node.

use std::{
    fs::{self, File},
    os::unix::fs::{MetadataExt as _, symlink},
    path::Path,
    sync::LazyLock,
};

use prost::Message as _;
use skep_access::{
    Stream,
    files::{self, Root},
};
use skep_proto::skep::AccessFrame;
use tokio::runtime::Runtime;

use crate::volumes::assert_unchanged;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());

/// Returns the frames of a copied directory, each after its length.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let place = tempfile::tempdir().unwrap();
    fs::create_dir(place.path().join("dir")).unwrap();
    fs::write(place.path().join("dir/private"), "new").unwrap();
    symlink("../../outside", place.path().join("link")).unwrap();
    let _runtime = RUNTIME.enter();
    let (ours, mut theirs) = Stream::pair();
    files::send(&Root::Here, place.path(), &ours.sender).unwrap();
    RUNTIME
        .block_on(ours.sender.send(skep_proto::skep::AccessContent {
            result: Some(Default::default()),
            ..Default::default()
        }))
        .unwrap();
    let mut seed = Vec::new();
    loop {
        let content = RUNTIME.block_on(theirs.receiver.next()).unwrap();
        let is_last = content.result.is_some();
        let frame = AccessFrame {
            content: Some(content),
            consumed: 1,
            ..Default::default()
        };
        frame.encode_length_delimited(&mut seed).unwrap();
        if is_last {
            return vec![seed];
        }
    }
}

/// Receives the input as a copy at both ends. Nothing outside of its destination may change.
pub(crate) fn run(mut input: &[u8]) {
    let frames = Vec::from_iter(std::iter::from_fn(|| {
        AccessFrame::decode_length_delimited(&mut input).ok()
    }));
    let _runtime = RUNTIME.enter();
    for is_task in [false, true] {
        let place = tempfile::tempdir().unwrap();
        let [inside, outside] = ["inside", "outside"].map(|name| place.path().join(name));
        fs::create_dir_all(inside.join("copy")).unwrap();
        symlink(&outside, inside.join("copy/link")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("private"), "private").unwrap();
        let metadata = inside.metadata().unwrap();
        let (root, path) = match is_task {
            true => (
                Root::Task {
                    dir: File::open(&inside).unwrap().into(),
                    owner: (metadata.uid(), metadata.gid()),
                },
                Path::new("/"),
            ),
            false => (Root::Here, &*inside),
        };
        let mut stream = Stream::reading(frames.clone());
        let _ = files::receive(&root, path, "copy", &mut stream.receiver);
        assert_unchanged(&outside);
        assert_eq!(fs::read_dir(&place).unwrap().count(), 2);
    }
}
