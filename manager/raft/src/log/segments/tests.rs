use std::{fs, path::Path};

use tempfile::TempDir;

use super::*;
use crate::log::{Batch, LogKind, open_log};

const ENTRY_BYTES: usize = 50_000;
/// A position in the data of a segment's first entry.
const START: usize = 1000;

/// Creates a log with one entry in each record. A few records fill a segment.
fn log(dir: &Path, last: u64) -> Box<dyn LogStore> {
    let mut log = open_log(dir, LogKind::Segments).unwrap();
    for index in 1..=last {
        append(&mut log, index);
    }
    log
}

fn append(log: &mut impl LogStore, index: u64) {
    let data = vec![index as u8; ENTRY_BYTES].into();
    let batch = Batch::of_entries(index, 1, vec![data]);
    log.append(&batch).unwrap();
}

fn save(log: &mut impl LogStore, index: u64) {
    let mut snapshot = crate::codec::Snapshot::default();
    snapshot.mut_metadata().index = index;
    let written = log.snapshot_writer().write(&snapshot.into()).unwrap();
    log.save_snapshot(&written).unwrap();
}

fn indexes(dir: &Path) -> Vec<u64> {
    let mut log = open_log(dir, LogKind::Segments).unwrap();
    let entries = log.load().unwrap().entries;
    entries.iter().map(|entry| entry.index).collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let numbers = numbers(dir).unwrap();
    numbers.iter().map(|number| path(dir, *number)).collect()
}

/// Returns the number of the next record of a log. Reads a copy of it.
fn next_number(dir: &Path) -> u64 {
    let dir = copy(dir);
    let dir = LogDir::open(dir.path(), LogKind::Segments).unwrap();
    Recovered::read(&dir).unwrap().number
}

/// Copies the files of an open log, like a crash would leave them.
fn copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    for file in fs::read_dir(from).unwrap().map(|file| file.unwrap()) {
        fs::copy(file.path(), to.path().join(file.file_name())).unwrap();
    }
    to
}

/// Returns the first lost entry and the reason from the error when a log is opened.
fn loss(dir: &Path) -> (u64, String) {
    match open_log(dir, LogKind::Segments).err().unwrap() {
        Error::Damaged {
            dir: named,
            index,
            reason,
        } if named == dir => (index, reason),
        error => panic!("{error}"),
    }
}

fn lost(dir: &Path) -> u64 {
    loss(dir).0
}

/// Removes the record of the newest segment, which logs of older versions do not have.
fn remove_record(dir: &Path) {
    let newest = Newest::read(dir).unwrap().unwrap();
    fs::remove_file(dir.join(format!("newest-{:020}-{}", newest.number, newest.size))).unwrap();
}

#[test]
fn segments_that_are_not_needed_are_used_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log(dir.path(), 0);
    let mut most = 0;
    for index in 1..=400 {
        append(&mut log, index);
        if index % 20 == 0 {
            save(&mut log, index - 5);
        }
        log.compact(index.saturating_sub(15)).unwrap();
        most = most.max(files(dir.path()).len());
    }
    assert!(most <= MAX_FREE + 3, "{most}");
    drop(log);
    let files = files(dir.path()).into_iter();
    let taken: u64 = files.map(|file| fs::metadata(file).unwrap().len()).sum();
    assert!(taken < 400 * ENTRY_BYTES as u64 / 2, "{taken}");
    assert_eq!(indexes(dir.path()).last(), Some(&400));
}

#[test]
fn segments_grow_with_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let log = log(dir.path(), 200);
    let files = files(dir.path());
    let last = fs::metadata(&files[files.len() - 1]).unwrap().len();
    assert!(last > FIRST_BYTES && files.len() < 20, "{last} {files:?}");
    drop(log);
    assert_eq!(indexes(dir.path()).len(), 200);
}

#[test]
fn a_crash_between_two_segments_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log(dir.path(), 45);
    let before = files(dir.path());
    assert!(before.len() >= 3);
    let number = next_number(dir.path());
    let whole: Vec<_> = (1..=45).collect();
    // Before the crash, the next segment was created as a new file, or from an old segment.
    for content in [vec![0; 5000], fs::read(&before[0]).unwrap()] {
        let crashed = copy(dir.path());
        fs::write(path(crashed.path(), number), content).unwrap();
        assert_eq!(indexes(crashed.path()), whole);
        let mut log = open_log(crashed.path(), LogKind::Segments).unwrap();
        log.load().unwrap();
        append(&mut log, 46);
        append(&mut log, 47);
        drop(log);
        assert_eq!(indexes(crashed.path()).len(), 47);
    }
    // Two segments were dropped. After the crash, only the older one exists again.
    save(&mut log, 45);
    assert!(log.compact(45).unwrap());
    append(&mut log, 46);
    let crashed = copy(dir.path());
    fs::remove_file(crashed.path().join(before[1].file_name().unwrap())).unwrap();
    assert_eq!(indexes(crashed.path()), [46]);
    assert_eq!(files(crashed.path()).len(), before.len() - 2);
}

#[test]
fn a_segment_that_was_only_begun_is_not_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = log(dir.path(), 25);
    save(&mut first, 25);
    drop(first);
    fs::write(path(dir.path(), next_number(dir.path())), [0; 5000]).unwrap();
    let mut log = open_log(dir.path(), LogKind::Segments).unwrap();
    assert!(log.compact(25).unwrap());
    // In this crash, nothing was written to the last segment, and the earlier segments were already reused.
    let crashed = copy(dir.path());
    let files = files(crashed.path());
    for file in &files[..files.len() - 1] {
        fs::remove_file(file).unwrap();
    }
    let mut log = open_log(crashed.path(), LogKind::Segments).unwrap();
    assert_eq!(log.load().unwrap().last_index(), 25);
}

#[test]
fn r02_lost_entries_show_without_later_ones() {
    let dir = tempfile::tempdir().unwrap();
    drop(log(dir.path(), 25));
    let old = files(dir.path());
    // This segment has no entry.
    fs::write(path(dir.path(), next_number(dir.path())), [0; 5000]).unwrap();
    assert_eq!(indexes(dir.path()).len(), 25);
    let last = &old[old.len() - 1];
    let mut bytes = fs::read(last).unwrap();
    let first = u64::from(bytes[START]);
    bytes[START] ^= 1;
    fs::write(last, bytes).unwrap();
    assert_eq!(lost(dir.path()), first);
    assert_eq!(files(dir.path()).len(), old.len() + 1, "nothing is removed");
    // A log that has lost all segments is not treated as a new one.
    let dir = tempfile::tempdir().unwrap();
    let mut log = log(dir.path(), 5);
    save(&mut log, 5);
    drop(log);
    for file in files(dir.path()) {
        fs::remove_file(file).unwrap();
    }
    assert_eq!(lost(dir.path()), 1);
    assert!(dir.path().join("snapshot-5").exists());
}

#[test]
fn r02_a_segment_that_is_lost_or_damaged_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log(dir.path(), 100);
    save(&mut log, 3);
    append(&mut log, 101);
    drop(log);
    let files = files(dir.path());
    assert!(files.len() >= 4);
    let name = |number: usize| files[number].file_name().unwrap();
    // Returns the first entry of a segment.
    let first = |number: usize| {
        let log = copy(dir.path());
        for file in &files[number..] {
            fs::remove_file(log.path().join(file.file_name().unwrap())).unwrap();
        }
        remove_record(log.path());
        indexes(log.path()).len() as u64 + 1
    };
    for number in 1..files.len() - 1 {
        let damaged = copy(dir.path());
        fs::remove_file(damaged.path().join(name(number))).unwrap();
        assert_eq!(lost(damaged.path()), first(number), "{number}");
        let damaged = copy(dir.path());
        let file = damaged.path().join(name(number));
        let mut bytes = fs::read(&file).unwrap();
        bytes[2 * ENTRY_BYTES] ^= 1;
        fs::write(&file, bytes).unwrap();
        assert_eq!(lost(damaged.path()), first(number) + 1, "{number}");
        assert_eq!(lost(damaged.path()), first(number) + 1, "a second start");
    }
    // Only the last segment is left, and it is empty.
    let damaged = copy(dir.path());
    for file in &files[..files.len() - 1] {
        fs::remove_file(damaged.path().join(file.file_name().unwrap())).unwrap();
    }
    fs::write(damaged.path().join(name(files.len() - 1)), [0; 5000]).unwrap();
    assert_eq!(lost(damaged.path()), 1);
}

#[test]
fn a_log_without_its_newest_segment_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log(dir.path(), 25);
    let newest = files(dir.path()).pop().unwrap();
    let name = newest.file_name().unwrap();
    let size = fs::metadata(&newest).unwrap().len();
    // The first entry in the newest segment.
    let first = u64::from(fs::read(&newest).unwrap()[START]);
    let check = |damage: &dyn Fn(&Path), expected: &str| {
        let damaged = copy(dir.path());
        damage(&damaged.path().join(name));
        for start in ["first", "second"] {
            let (index, reason) = loss(damaged.path());
            assert!((first..=25).contains(&index), "{start}: {index}");
            assert!(reason.contains(name.to_str().unwrap()), "{start}: {reason}");
            assert!(reason.contains(expected), "{start}: {reason}");
        }
        // With the original file, the log opens again.
        fs::copy(&newest, damaged.path().join(name)).unwrap();
        assert_eq!(indexes(damaged.path()).len(), 25);
    };
    let cut = |file: &Path, size| File::options().write(true).open(file)?.set_len(size);
    check(&|file| fs::remove_file(file).unwrap(), "is missing");
    check(&|file| cut(file, 0).unwrap(), "has 0 bytes instead of");
    check(&|file| cut(file, size / 2).unwrap(), "bytes instead of");
    // This log has only one segment, and its record is larger than a normal segment.
    let single = tempfile::tempdir().unwrap();
    let large = vec![7; 2 * FIRST_BYTES as usize].into();
    let mut lone = open_log(single.path(), LogKind::Segments).unwrap();
    lone.append(&Batch::of_entries(1, 1, vec![large])).unwrap();
    drop(lone);
    let only = files(single.path()).pop().unwrap();
    let whole = fs::read(&only).unwrap();
    cut(&only, 3 * FIRST_BYTES / 2).unwrap();
    assert_eq!(lost(single.path()), 1);
    fs::remove_file(&only).unwrap();
    assert_eq!(lost(single.path()), 1);
    fs::write(&only, whole).unwrap();
    assert_eq!(indexes(single.path()), [1]);
    // A log of an older version gets a record when it is opened. If the older version runs again, this record
    // becomes outdated and is ignored.
    let old = copy(dir.path());
    remove_record(old.path());
    assert_eq!(indexes(old.path()).len(), 25);
    let outdated = Newest::read(old.path()).unwrap().unwrap();
    assert_eq!(outdated.size, size);
    for index in 26..=60 {
        append(&mut log, index);
    }
    save(&mut log, 60);
    log.compact(60).unwrap();
    drop(log);
    remove_record(dir.path());
    outdated.replace(None, dir.path()).unwrap();
    fs::remove_file(&newest).unwrap();
    assert_eq!(
        open_log(dir.path(), LogKind::Segments)
            .unwrap()
            .load()
            .unwrap()
            .last_index(),
        60
    );
}

#[test]
fn a_full_disk_is_an_error_that_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let mut spare = Spare::new(dir.path());
    fs::create_dir(dir.path().join("spare")).unwrap();
    spare.begin(FIRST_BYTES);
    let failed = spare.take(&dir.path().join("segment"), FIRST_BYTES);
    assert!(failed.is_err());
    // When there is space again, the next attempt succeeds.
    fs::remove_dir(dir.path().join("spare")).unwrap();
    let file = spare
        .take(&dir.path().join("segment"), FIRST_BYTES)
        .unwrap();
    assert_eq!(file.metadata().unwrap().len(), FIRST_BYTES);
}

#[test]
fn what_a_leaders_snapshot_replaces_stays_until_that_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log(dir.path(), 45);
    let before = files(dir.path());
    let data = vec![vec![7; ENTRY_BYTES].into(); 50];
    let mut batch = Batch::of_entries(101, 1, data);
    let mut snapshot = crate::codec::Snapshot::default();
    snapshot.mut_metadata().index = 100;
    batch.snapshot = Some(snapshot);
    log.append(&batch).unwrap();
    // The snapshot uses a new segment. The old ones are necessary after a crash before it is durable.
    assert_eq!(files(dir.path())[..before.len()], before);
    assert_eq!(files(dir.path()).len(), before.len() + 1);
    // Now the old segments can be reused.
    for index in 151..=200 {
        append(&mut log, index);
    }
    assert!(!before[0].exists());
    drop(log);
    assert_eq!(indexes(dir.path()), (101..=200).collect::<Vec<_>>());
}
