use std::{
    fs::{self, File},
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::Path,
};

use proptest::prelude::*;
use tempfile::tempdir;

use super::{
    Checksums, Sender, Twin, Verifier, describe, duplicate, fingerprint,
    pages::PAGE,
    patch,
    tests::{assert_same, changes, make_change, noise, sample, state},
};

fn pass(sender: &mut Sender, from: &Path, to: &Path, is_last: bool) -> u64 {
    let mut stream = Vec::new();
    sender.send(from, is_last, &mut stream).unwrap();
    patch(to, &*stream, Checksums::default()).unwrap();
    stream.len() as u64
}

fn sync(sender: &mut Sender, from: &Path, to: &Path) -> Checksums {
    let mut stream = Vec::new();
    sender.send(from, true, &mut stream).unwrap();
    assert_eq!(sender.fingerprint(), fingerprint(from).unwrap());
    patch(to, &*stream, Checksums::default()).unwrap().unwrap()
}

fn damaged(copy: &Path, checksums: &Checksums) -> Vec<String> {
    let paths = Verifier::new(|_| true)
        .verify(copy, checksums, |_| true)
        .unwrap();
    paths
        .iter()
        .map(|path| path.display().to_string())
        .collect()
}

fn relearn(copy: &Path) -> (Sender, u64) {
    let mut description = Vec::new();
    describe(copy, &mut description).unwrap();
    (
        Sender::learn(&*description).unwrap(),
        description.len() as u64,
    )
}

#[test]
fn a_scattered_change_sends_its_pages_also_after_the_hashes_were_lost() {
    const PAGES: u64 = 1000;
    let (from, to, mut sender) = (
        tempdir().unwrap(),
        tempdir().unwrap(),
        Sender::for_standby(),
    );
    let file = File::create(from.path().join("table")).unwrap();
    file.write_all_at(&noise(PAGES * PAGE), 0).unwrap();
    pass(&mut sender, from.path(), to.path(), true);
    for forgets in [false, true] {
        let mut sent = 0;
        if forgets {
            (sender, sent) = relearn(to.path());
        }
        for page in (0..PAGES).step_by(100) {
            file.write_all_at(&noise(8), page * PAGE + 5).unwrap();
        }
        sent += pass(&mut sender, from.path(), to.path(), false);
        sent += pass(&mut sender, from.path(), to.path(), true);
        assert!(sent < 12 * PAGE, "{sent}");
        assert_eq!(state(from.path()), state(to.path()));
    }
}

#[test]
fn damage_on_the_standby_is_found_and_repaired() {
    let (from, to, mut sender) = (sample(), tempdir().unwrap(), Sender::for_standby());
    let table = File::create(from.path().join("table")).unwrap();
    table.write_all_at(&noise(40 * PAGE), 40 * PAGE).unwrap();
    let checksums = sync(&mut sender, from.path(), to.path());
    assert!(damaged(to.path(), &checksums).is_empty());
    let copy = File::options()
        .write(true)
        .open(to.path().join("table"))
        .unwrap();
    for (page, outlives_a_sync) in [(3, false), (43, true)] {
        copy.write_all_at(b"damage", page * PAGE).unwrap();
        assert_eq!(damaged(to.path(), &checksums), ["table"]);
        let later = sync(&mut sender, from.path(), to.path());
        assert_eq!(
            damaged(to.path(), &later).len(),
            usize::from(outlives_a_sync)
        );
    }
    let checksums = sync(&mut relearn(to.path()).0, from.path(), to.path());
    assert!(damaged(to.path(), &checksums).is_empty());
    assert_same(from.path(), to.path());
    fs::rename(to.path().join("table"), to.path().join("other")).unwrap();
    assert_eq!(damaged(to.path(), &checksums), ["other", ""]);
}

#[test]
fn a_duplicate_shares_only_the_files_that_its_twin_still_has() {
    let (tree, first, second) = (sample(), tempdir().unwrap(), tempdir().unwrap());
    let inode = |root: &Path| fs::metadata(root.join("deep/large")).unwrap().ino();
    duplicate(tree.path(), first.path(), None).unwrap();
    assert_same(tree.path(), first.path());
    assert_ne!(inode(tree.path()), inode(first.path()));
    let twin = |since| {
        Some(Twin {
            directory: first.path(),
            since,
        })
    };
    duplicate(tree.path(), second.path(), twin(i64::MAX)).unwrap();
    assert_same(tree.path(), second.path());
    assert_eq!(inode(first.path()), inode(second.path()));

    // Only the time of the last change tells of this write.
    let large = File::options()
        .write(true)
        .open(tree.path().join("deep/large"))
        .unwrap();
    let before = large.metadata().unwrap();
    large.write_all_at(b"changed", 0).unwrap();
    large.set_modified(before.modified().unwrap()).unwrap();
    let third = tempdir().unwrap();
    duplicate(tree.path(), third.path(), twin(before.ctime())).unwrap();
    assert_same(tree.path(), third.path());
    assert_eq!(state(first.path()), state(second.path()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn a_pass_can_be_replayed_after_it_was_cut_anywhere(
        passes in prop::collection::vec((changes(), any::<bool>(), 0.0..1.2), 1..5),
    ) {
        let (from, to, mut sender) = (tempdir().unwrap(), tempdir().unwrap(), Sender::for_standby());
        for (changes, forgets, share) in passes {
            changes.into_iter().for_each(|change| make_change(from.path(), change));
            if forgets {
                sender = relearn(to.path()).0;
            }
            let mut stream = Vec::new();
            sender.send(from.path(), true, &mut stream).unwrap();
            let cut = stream.len().min((stream.len() as f64 * share) as usize);
            prop_assert_eq!(patch(to.path(), &stream[..cut], Checksums::default()).is_ok(), cut == stream.len());
            let checksums = patch(to.path(), &*stream, Checksums::default()).unwrap().unwrap();
            prop_assert!(damaged(to.path(), &checksums).is_empty());
            prop_assert_eq!(state(from.path()), state(to.path()));
        }
    }
}
