use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use proptest::prelude::*;
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags};
use skep_images::Error;
use tempfile::{TempDir, tempdir};

use super::{
    archive::BLOCK,
    record::{PIECE, Record, Step},
    *,
};

/// An extended attribute that has a meaning in layers, and none in volumes.
const ATTRIBUTE: &str = "user.overlay.opaque";

/// Describes everything that must survive, by path.
pub(super) fn state(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut all, mut first, mut waiting) =
        (BTreeMap::new(), BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(name) = waiting.pop() {
        let path = root.join(&name);
        let it = fs::symlink_metadata(&path).unwrap();
        let twin = first.entry(it.ino()).or_insert(name.clone()).clone();
        let mut text = format!(
            "{:?}",
            (
                it.mode(),
                it.uid(),
                it.gid(),
                it.rdev(),
                it.mtime(),
                it.mtime_nsec(),
                twin
            )
        );
        if it.is_dir() || it.is_file() {
            let mut value = [0; 9];
            let length = rustix::fs::getxattr(&path, ATTRIBUTE, &mut value[..]);
            text += &format!("{length:?} {value:?}");
        }
        if it.is_dir() {
            waiting.extend(
                fs::read_dir(&path)
                    .unwrap()
                    .map(|it| name.join(it.unwrap().file_name())),
            );
            waiting.sort();
        } else if it.is_file() {
            text += &format!(
                "{} {:08x}",
                it.len(),
                crc32fast::hash(&fs::read(&path).unwrap())
            );
        } else if it.is_symlink() {
            text += &format!("{:?}", fs::read_link(&path).unwrap());
        }
        all.insert(name, text);
    }
    all
}

pub(super) fn noise(length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    rand::fill(&mut bytes[..]);
    bytes
}

/// Returns a tree with one of everything.
pub(super) fn sample() -> TempDir {
    let dir = tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    fs::create_dir_all(at(&format!("deep/{}", "long".repeat(40)))).unwrap();
    fs::write(at("deep/large"), noise(20 * PIECE + 5)).unwrap();
    fs::write(at(".wh.plain"), "no whiteout").unwrap();
    fs::write(at("empty"), "").unwrap();
    fs::hard_link(at(".wh.plain"), at("deep/twin")).unwrap();
    symlink("/etc/passwd", at("outside")).unwrap();
    rustix::fs::mknodat(CWD, at("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let sparse = File::create(at("sparse")).unwrap();
    sparse.write_all_at(b"middle", 8 << 20).unwrap();
    sparse.set_len(16 << 20).unwrap();
    for name in ["deep", "deep/large"] {
        let set = rustix::fs::setxattr(at(name), ATTRIBUTE, b"y", XattrFlags::empty());
        // Some file systems have no attributes for users.
        assert!(matches!(set, Ok(()) | Err(rustix::io::Errno::NOTSUP)));
    }
    if rustix::process::geteuid().is_root() {
        rustix::fs::mknodat(CWD, at("deleted"), FileType::CharacterDevice, Mode::RUSR, 0).unwrap();
        std::os::unix::fs::chown(at("empty"), Some(999), Some(70)).unwrap();
    }
    fs::set_permissions(at("empty"), fs::Permissions::from_mode(0o4750)).unwrap();
    dir
}

/// Copies a pass, and returns its size.
pub(super) fn pass(sender: &mut Sender, from: &Path, to: &Path, is_last: bool) -> u64 {
    let mut stream = Vec::new();
    sender.send(from, is_last, &mut stream).unwrap();
    receive(to, &*stream).unwrap();
    stream.len() as u64
}

pub(super) fn assert_same(from: &Path, to: &Path) {
    assert_eq!(state(from), state(to));
    assert!(
        fs::metadata(to.join("sparse")).unwrap().blocks() < 2048,
        "the holes were filled"
    );
}

#[test]
fn a_later_pass_sends_only_the_changed_pieces() {
    let (from, to, mut sender) = (sample(), tempdir().unwrap(), Sender::default());
    assert!(pass(&mut sender, from.path(), to.path(), false) > 20 * PIECE);
    assert_same(from.path(), to.path());
    let large = File::options()
        .write(true)
        .open(from.path().join("deep/large"))
        .unwrap();
    let modified = large.metadata().unwrap().modified().unwrap();
    large.write_all_at(b"changed", 7 * PIECE).unwrap();
    large.set_modified(modified).unwrap();
    assert!(pass(&mut sender, from.path(), to.path(), true) < 2 * PIECE);
    assert_same(from.path(), to.path());
}

#[test]
fn a_copy_that_was_damaged_between_passes_is_refused() {
    let (from, to, mut sender) = (sample(), tempdir().unwrap(), Sender::default());
    pass(&mut sender, from.path(), to.path(), false);
    let copy = File::options()
        .write(true)
        .open(to.path().join("deep/large"))
        .unwrap();
    copy.write_all_at(b"damage", PIECE).unwrap();
    let mut stream = Vec::new();
    sender.send(from.path(), true, &mut stream).unwrap();
    let error = receive(to.path(), &*stream).unwrap_err().to_string();
    assert!(
        error.starts_with("/deep/large: the copy differs"),
        "{error}"
    );
}

#[test]
fn a_file_that_changes_in_the_last_pass_fails_it() {
    struct Meddler(File);
    impl Write for Meddler {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.write_all(b"x").map(|()| bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let from = tempdir().unwrap();
    let out = || Meddler(File::create(from.path().join("log")).unwrap());
    Sender::default().send(from.path(), false, out()).unwrap();
    let error = Sender::default()
        .send(from.path(), true, out())
        .unwrap_err();
    assert!(
        error.to_string().starts_with("/log: it was changed"),
        "{error}"
    );
}

#[test]
fn a_stream_cannot_reach_files_outside() {
    let outside = tempdir().unwrap();
    fs::write(outside.path().join("secret"), "x").unwrap();
    let link = Record {
        mode: 0o120_777,
        times: vec![0; 4],
        uid: rustix::process::geteuid().as_raw(),
        gid: rustix::process::getegid().as_raw(),
        path: vec![outside.path().to_str().unwrap().into()],
        ..Record::new(Step::Node, b"out")
    };
    let twin = Record {
        path: vec![b"out".into(), b"secret".into()],
        ..Record::new(Step::Link, b"twin")
    };
    for second in [
        twin,
        Record::new(Step::Enter, b"out"),
        Record::new(Step::Enter, b".."),
        Record::new(Step::Create, b"out/new"),
    ] {
        let (to, mut stream) = (tempdir().unwrap(), Vec::new());
        link.write(&mut stream).unwrap();
        second.write(&mut stream).unwrap();
        let error = receive(to.path(), &*stream).unwrap_err();
        assert_ne!(error.kind(), io::ErrorKind::UnexpectedEof, "{second:?}");
        assert!(to.path().join("out").is_symlink());
    }
}

/// Its kind, two paths, and an offset.
type Change = (i32, usize, usize, u64);

pub(super) fn changes() -> impl Strategy<Value = Vec<Change>> {
    prop::collection::vec((0..8, 0..6usize, 0..6usize, 0..4 * PIECE), 0..12)
}

pub(super) fn make_change(root: &Path, (change, one, other, offset): Change) {
    let at = |index: usize| root.join(["a", "b", "c", "a/a", "a/b", "b/a"][index]);
    let file = || {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(at(one))
    };
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    // Many of these do not fit the tree, and fail.
    let _ = match change {
        0 | 1 => file().and_then(|it| it.write_all_at(&noise(PIECE), offset)),
        2 => file().and_then(|it| it.set_len(offset)),
        3 => file().and_then(|it| Ok(rustix::fs::fallocate(it, hole, offset, PIECE)?)),
        4 => fs::create_dir(at(one)),
        5 => fs::rename(at(one), at(other)),
        6 => fs::hard_link(at(one), at(other)),
        _ => fs::remove_file(at(one)).or_else(|_| fs::remove_dir_all(at(one))),
    };
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn the_copy_equals_the_original_after_any_changes(passes in prop::collection::vec(changes(), 1..4)) {
        let (from, to, mut sender) = (tempdir().unwrap(), tempdir().unwrap(), Sender::default());
        for (number, changes) in passes.iter().enumerate() {
            changes.iter().for_each(|change| make_change(from.path(), *change));
            pass(&mut sender, from.path(), to.path(), number + 1 == passes.len());
            prop_assert_eq!(state(from.path()), state(to.path()));
        }
    }
}

fn exported(from: &Path) -> Vec<u8> {
    let mut archive = Vec::new();
    export(from, &Default::default(), &mut archive).unwrap();
    archive
}

#[test]
fn an_archive_keeps_everything() {
    let (from, to) = (sample(), tempdir().unwrap());
    import(to.path(), &*exported(from.path())).unwrap();
    assert_same(from.path(), to.path());
}

#[test]
fn gnu_tar_reads_our_archives_and_we_read_its_own() {
    let (from, work, to) = (sample(), tempdir().unwrap(), tempdir().unwrap());
    fs::write(work.path().join("ours.tar"), exported(from.path())).unwrap();
    fs::create_dir(work.path().join("files")).unwrap();
    let tar = |arguments: &str| {
        let common = ["--xattrs", "--numeric-owner", "-C", "files"];
        let done = Command::new("tar")
            .current_dir(&work)
            .args(common)
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
        done.stdout
    };
    tar("-xpf ours.tar");
    assert_same(from.path(), &work.path().join("files"));
    import(to.path(), &*tar("--format=pax --sparse -cf - .")).unwrap();
    assert_same(from.path(), to.path());
}

#[test]
fn a_damaged_archive_is_refused() {
    let whole = exported(sample().path());
    let mut flipped = whole.clone();
    flipped[whole.len() / 2] ^= 1;
    let last = whole.windows(7).position(|it| it == b"outside").unwrap();
    let zeroed = |range: std::ops::Range<usize>| {
        let mut archive = whole.clone();
        archive[range].fill(0);
        archive
    };
    for archive in [
        &flipped,
        &zeroed(0..4096),
        &zeroed(last..last + 2 * BLOCK),
        &zeroed(last..whole.len()),
        &zeroed(0..whole.len()),
        &whole[..whole.len() / 2],
        &whole[..whole.len() - 3 * BLOCK],
        &whole[..whole.len() - BLOCK],
        &[],
        b"no archive",
    ] {
        let error = import(tempdir().unwrap().path(), archive).unwrap_err();
        assert!(matches!(error, Error::Invalid(_)), "{error}");
    }
}

#[test]
fn a_compressed_archive_is_refused_with_advice() {
    let error = import(tempdir().unwrap().path(), &b"\x1f\x8b\x08"[..]).unwrap_err();
    assert!(error.to_string().contains("compressed"), "{error}");
}

#[test]
fn an_archive_whose_paths_lead_outside_is_refused() {
    use tar::EntryType::{Link, Regular, Symlink};
    for entries in [
        &[(Regular, "../file", "")][..],
        &[(Regular, "/etc/file", "")],
        &[(Link, "twin", "../file")],
        &[(Symlink, "out", "/tmp"), (Regular, "out/file", "")],
        &[(Symlink, "out", "/etc"), (Link, "twin", "out/passwd")],
    ] {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name, link) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
            header.set_cksum();
            archive.append(&header, io::empty()).unwrap();
        }
        let error = import(tempdir().unwrap().path(), &*archive.into_inner().unwrap()).unwrap_err();
        assert!(error.to_string().contains("path leads"), "{error}");
    }
}
