use std::{fs, path::Path};

use super::*;
use crate::small_disk::Disk;

fn put(key: &str, value: &str) -> Change {
    (key.to_owned(), Some(value.as_bytes().to_vec()))
}

fn open(path: &Path) -> (Database, Vec<(String, String)>) {
    let (file, contents) = File::open(path).unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let contents = contents.into_iter().map(|(key, value)| (key, text(value)));
    (Database::start(file).unwrap(), contents.collect())
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    let owned = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
    pairs.iter().map(owned).collect()
}

#[test]
fn writes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let (database, contents) = open(&path);
    assert!(contents.is_empty());
    let write = |changes| database.write(changes).wait_until_durable().unwrap();
    write(vec![put("a", "1"), put("b", "1"), put("c", "1")]);
    write(vec![put("b", "2"), ("c".to_owned(), None)]);
    write(vec![("never there".to_owned(), None)]);
    // The caller does not wait for this write, and drops the database at once.
    let _ = database.write(vec![put("d", "1")]);
    drop(database);
    let (_, contents) = open(&path);
    assert_eq!(contents, pairs(&[("a", "1"), ("b", "2"), ("d", "1")]));
}

#[test]
fn waiting_writes_share_a_commit() {
    let dir = tempfile::tempdir().unwrap();
    let (file, _) = File::open(&dir.path().join("db")).unwrap();
    let (sender, writes) = mpsc::channel();
    let database = Database {
        writes: Some(sender),
    };
    let written: Vec<_> = (0..500)
        .map(|number| database.write(vec![put(&number.to_string(), "x")]))
        .collect();
    drop(database);
    assert_eq!(commit_all(file, &writes), 1);
    for written in written {
        written.wait_until_durable().unwrap();
    }
}

#[test]
fn a_damaged_file_is_renamed_and_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let whole = {
        let (database, _) = open(&path);
        let changes = (0..1000).map(|number| put(&number.to_string(), "value"));
        let written = database.write(changes.collect());
        written.wait_until_durable().unwrap();
        drop(database);
        // Opening the file waits until the dropped database has closed it.
        drop(File::open(&path).unwrap());
        fs::read(&path).unwrap()
    };
    let garbage = vec![0xa5; 10_000];
    let cut_off = whole[..whole.len() / 2].to_vec();
    let mut overwritten = whole.clone();
    overwritten[4096..].fill(0xa5);
    for length in (0..whole.len())
        .step_by(whole.len() / 16)
        .chain([1, 100, 320, 4096])
    {
        fs::write(&path, &whole[..length]).unwrap();
        File::peek(&path).unwrap_or_else(|error| panic!("{length} bytes: {error}"));
        File::open(&path).unwrap_or_else(|error| panic!("{length} bytes: {error}"));
    }
    for (what, bytes) in [
        ("garbage", garbage),
        ("cut off", cut_off),
        ("overwritten", overwritten),
    ] {
        crate::disk::write(&path, &bytes).unwrap();
        let (database, contents) = open(&path);
        assert!(contents.is_empty(), "{what}");
        let written = database.write(vec![put("new", what)]);
        written.wait_until_durable().unwrap();
        drop(database);
        assert_eq!(open(&path).1, pairs(&[("new", what)]));
        let aside = fs::read(dir.path().join("db.damaged")).unwrap();
        assert!(
            aside.len() >= bytes.len(),
            "{what}: the damaged file is kept"
        );
    }
}

#[test]
fn an_unreadable_file_does_not_count_as_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    fs::create_dir(&path).unwrap();
    assert!(File::open(&path).is_err());
    assert!(path.is_dir(), "the directory is kept");
}

#[test]
fn durable_writes_survive_a_power_cut() {
    let Some(disk) = Disk::new() else { return };
    let (database, _) = open(&disk.root().join("db"));
    for number in 0..5 {
        let written = database.write(vec![put("number", &number.to_string())]);
        written.wait_until_durable().unwrap();
        let cut = disk.after_power_cut();
        let (_, contents) = open(&cut.root().join("db"));
        assert_eq!(contents, pairs(&[("number", &number.to_string())]));
    }
}

#[test]
fn writes_fail_on_a_full_disk_and_succeed_after_it_has_space_again() {
    let Some(disk) = Disk::new() else { return };
    let path = disk.root().join("db");
    let (database, _) = open(&path);
    let write = |key: &str, size| {
        let change = (key.to_owned(), Some(vec![b'x'; size]));
        database.write(vec![change]).wait_until_durable()
    };
    write("before", 10).unwrap();
    let filler = disk.root().join("filler");
    let filled = fs::write(&filler, vec![0; 16 << 20]).unwrap_err();
    assert_eq!(filled.kind(), io::ErrorKind::StorageFull);
    for _ in 0..3 {
        let error = write("large", 4 << 20).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
    }
    fs::remove_file(filler).unwrap();
    write("after", 10).unwrap();
    drop(database);
    let (_, contents) = open(&path);
    let keys: Vec<_> = contents.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(keys, ["after", "before"]);
}
