use skep_proto::{Timestamp, skep::PointSource};
use tempfile::{TempDir, tempdir};

use super::*;
use crate::content::Sender;

const VOLUMES: [&str; 2] = ["data", "wal"];

struct Pair {
    original: TempDir,
    standby: TempDir,
    rounds: i64,
    generation: u64,
}

impl Pair {
    /// Returns a standby whose point `p1` has the text `first` in both volumes.
    fn new() -> Self {
        let (original, standby) = (tempdir().unwrap(), tempdir().unwrap());
        let mut pair = Self {
            original,
            standby,
            rounds: 0,
            generation: 0,
        };
        pair.write("first");
        let commit = pair.stored("");
        pair.store().commit("p1", &commit).unwrap();
        pair
    }

    fn store(&self) -> Store {
        Store::lock(self.standby.path().to_owned()).unwrap()
    }

    fn write(&self, text: &str) {
        for volume in VOLUMES {
            let dir = self.original.path().join(volume);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("file"), text).unwrap();
        }
    }

    /// Runs the next round up to its commit.
    fn stored(&mut self, note: &str) -> CommitPoint {
        self.rounds += 1;
        let (store, id) = (self.store(), format!("p{}", self.rounds));
        store.begin(&id).unwrap();
        for volume in VOLUMES {
            let (mut description, mut pass) = (Vec::new(), Vec::new());
            store.describe(&id, volume, &mut description).unwrap();
            let mut sender = Sender::learn(&*description).unwrap();
            sender
                .send(&self.original.path().join(volume), true, &mut pass)
                .unwrap();
            store.store(&id, volume, &*pass).unwrap();
        }
        let source = |name: &str| PointSource {
            name: name.into(),
            generation: self.generation,
            ..Default::default()
        };
        let empty = VOLUMES.into_iter().filter(|name| {
            entries(&self.original.path().join(name))
                .unwrap()
                .is_empty()
        });
        CommitPoint {
            point: Some(StandbyPoint {
                id,
                time: Some(Timestamp {
                    seconds: self.rounds,
                    nanos: 0,
                }),
                sources: VOLUMES.map(source).into(),
                note: note.to_owned(),
                ..Default::default()
            }),
            empty: empty.map(str::to_owned).collect(),
            ..Default::default()
        }
    }

    fn texts(&self, point_id: &str) -> [String; 2] {
        VOLUMES.map(|volume| {
            fs::read_to_string(self.store().content(point_id, volume).unwrap().join("file"))
                .unwrap()
        })
    }

    fn newest(&self) -> String {
        newest(self.standby.path()).unwrap().unwrap().id
    }

    /// Does what a commit does up to its rename.
    fn crash_after_the_rename(&self, commit: &CommitPoint) {
        let point = commit.point.as_ref().unwrap();
        let round = self.standby.path().join(INCOMING).join(&point.id);
        fs::write(round.join(POINT), point.encode_to_vec()).unwrap();
        fs::rename(round, self.standby.path().join(COMMITTED)).unwrap();
    }
}

#[test]
fn a_crash_leaves_the_old_or_the_new_point_in_all_volumes() {
    let mut pair = Pair::new();
    pair.write("second");
    let commit = pair.stored("");
    assert_eq!(
        (pair.newest(), pair.texts("p1")),
        ("p1".into(), ["first"; 2].map(String::from))
    );
    pair.crash_after_the_rename(&commit);
    assert_eq!(
        (pair.newest(), pair.texts("p2")),
        ("p2".into(), ["second"; 2].map(String::from))
    );
    assert!(pair.store().content("p1", "data").is_err());
}

#[test]
fn a_later_round_or_a_failover_ends_an_earlier_round() {
    let mut pair = Pair::new();
    pair.write("second");
    let (earlier, later) = (pair.stored(""), pair.stored(""));
    assert!(pair.store().commit("p2", &earlier).is_err());
    let staged = tempdir().unwrap();
    pair.store().promote("p1", "data", staged.path()).unwrap();
    assert!(pair.store().commit("p3", &later).is_err());
    assert_eq!(
        fs::read_to_string(staged.path().join("file")).unwrap(),
        "first"
    );
    drop(staged);
    assert_eq!(
        pair.texts("p1"),
        ["first"; 2],
        "a failover that has failed loses nothing"
    );
}

#[test]
fn a_kept_point_does_not_change_with_the_tree() {
    let mut pair = Pair::new();
    pair.store().tidy().unwrap();
    for (id, text, note) in [("p2", "other", "a deploy"), ("p3", "third", "")] {
        pair.write(text);
        let commit = pair.stored(note);
        pair.store().commit(id, &commit).unwrap();
        pair.store().tidy().unwrap();
    }
    assert_eq!(
        Vec::from_iter(
            kept(pair.standby.path())
                .unwrap()
                .into_iter()
                .map(|point| point.id)
        ),
        ["p2", "p1"]
    );
    assert_eq!(
        ["p1", "p2", "p3"].map(|id| pair.texts(id)),
        [["first"; 2], ["other"; 2], ["third"; 2]]
    );
}

#[test]
fn an_emptied_or_replaced_original_never_takes_the_only_data() {
    for (emptied, generation, is_taken) in [(2, 0, false), (1, 0, true), (2, 1, true), (0, 1, true)]
    {
        let mut pair = Pair::new();
        for volume in &VOLUMES[..emptied] {
            fs::remove_file(pair.original.path().join(volume).join("file")).unwrap();
        }
        pair.generation = generation;
        let commit = pair.stored("");
        assert_eq!(pair.store().commit("p2", &commit).is_ok(), is_taken);
        assert_eq!(pair.newest(), if is_taken { "p2" } else { "p1" });
        assert_eq!(pair.texts("p1"), ["first"; 2]);
    }
}

#[test]
fn the_last_data_stays_when_an_emptied_original_is_filled_anew() {
    let mut pair = Pair::new();
    for volume in VOLUMES {
        fs::remove_file(pair.original.path().join(volume).join("file")).unwrap();
    }
    let commit = pair.stored("");
    assert!(pair.store().commit("p2", &commit).is_err());
    pair.write("a new database");
    let commit = pair.stored("");
    pair.store().commit("p3", &commit).unwrap();
    assert_eq!(pair.texts("p1"), ["first"; 2]);
}

#[test]
fn an_original_that_was_filled_anew_waits_until_the_last_data_is_kept() {
    let mut pair = Pair::new();
    pair.write("a new database");
    let mut commit = pair.stored("");
    let obstacle = pair.standby.path().join(POINTS);
    fs::write(&obstacle, "").unwrap();
    commit.emptied = vec!["data".into()];
    assert!(pair.store().commit("p2", &commit).is_err());
    assert_eq!(pair.newest(), "p1");
    fs::remove_file(obstacle).unwrap();
    commit.point = pair.stored("").point;
    pair.store().commit("p3", &commit).unwrap();
    assert_eq!(
        ["p1", "p3"].map(|id| pair.texts(id)),
        [["first"; 2], ["a new database"; 2]]
    );
}

#[test]
fn a_volume_counts_as_empty_only_if_that_is_sure() {
    let mut pair = Pair::new();
    fs::remove_file(pair.original.path().join("wal/file")).unwrap();
    let commit = pair.stored("");
    pair.store().commit("p2", &commit).unwrap();
    let unreadable = pair.standby.path().join("tree/unreadable");
    fs::write(unreadable, "").unwrap();
    assert_eq!(empty(pair.standby.path()).unwrap(), ["wal"]);
    pair.write("second");
    let commit = pair.stored("");
    pair.crash_after_the_rename(&commit);
    assert!(empty(pair.standby.path()).unwrap().is_empty());
}

#[test]
fn after_a_failover_the_kept_points_stay_and_no_round_reaches_the_volume() {
    let mut pair = Pair::new();
    pair.store().tidy().unwrap();
    let (volume, large) = (tempdir().unwrap(), "x".repeat(1 << 20));
    pair.write(&large);
    let commit = pair.stored("");
    pair.store().commit("p2", &commit).unwrap();
    pair.store().promote("p2", "data", volume.path()).unwrap();
    pair.store().clear().unwrap();
    assert_eq!(newest(pair.standby.path()).unwrap(), None);
    pair.write(&large.replacen('x', "y", 1));
    let commit = pair.stored("");
    pair.store().commit("p3", &commit).unwrap();
    assert!(fs::read_to_string(volume.path().join("file")).unwrap() == large);
    assert_eq!(pair.texts("p1"), ["first"; 2]);
}

#[test]
fn a_damaged_round_is_never_promoted_and_the_next_one_repairs_the_standby() {
    let mut pair = Pair::new();
    pair.write("second");
    let commit = pair.stored("");
    pair.crash_after_the_rename(&commit);
    fs::write(pair.standby.path().join("committed/000001"), "wal\ndamaged").unwrap();
    assert!(
        pair.store()
            .promote("p2", "data", tempdir().unwrap().path())
            .is_err()
    );
    let commit = pair.stored("");
    assert_eq!(newest(pair.standby.path()).unwrap(), None);
    pair.store().commit("p3", &commit).unwrap();
    assert_eq!(pair.texts("p3"), ["second"; 2]);
}

/// Makes a file or directory of the standby unreadable while `work` runs.
fn while_unreadable(pair: &Pair, name: &str, work: impl FnOnce()) {
    let (path, aside) = (pair.standby.path().join(name), tempdir().unwrap());
    let was_there = fs::rename(&path, aside.path().join("it")).is_ok();
    std::os::unix::fs::symlink(&path, &path).unwrap();
    work();
    fs::remove_file(&path).unwrap();
    if was_there {
        fs::rename(aside.path().join("it"), path).unwrap();
    }
}

#[test]
fn an_unreadable_point_is_not_overwritten() {
    let mut pair = Pair::new();
    pair.write("second");
    pair.stored("");
    let (empty, mut nothing, mut pass) = (tempdir().unwrap(), Vec::new(), Vec::new());
    content::describe(empty.path(), &mut nothing).unwrap();
    let mut sender = Sender::learn(&*nothing).unwrap();
    sender.send(empty.path(), true, &mut pass).unwrap();
    while_unreadable(&pair, POINT, || {
        assert!(pair.store().store("p2", "data", &*pass).is_err());
    });
    assert_eq!(pair.texts("p1"), ["first"; 2]);
}

#[test]
fn a_point_is_not_given_up_for_an_error_that_may_pass() {
    let pair = Pair::new();
    while_unreadable(&pair, COMMITTED, || {
        assert!(pair.store().begin("p2").is_err());
    });
    assert_eq!(pair.texts("p1"), ["first"; 2]);
    let codes = [
        libc::EMFILE,
        libc::EIO,
        libc::ENOSPC,
        libc::ENODEV,
        libc::ENOENT,
    ];
    let verdicts = codes.map(|code| is_damage(&io::Error::from_raw_os_error(code)));
    assert_eq!(verdicts, [false, false, false, false, true]);
}

#[test]
fn points_that_cannot_be_read_are_not_listed_as_none() {
    let pair = Pair::new();
    pair.store().tidy().unwrap();
    let dir = pair.standby.path();
    for name in [POINTS, "points/p1/point"] {
        while_unreadable(&pair, name, || assert!(kept(dir).is_err(), "{name}"));
    }
    for name in [POINT, COMMITTED] {
        while_unreadable(&pair, name, || assert!(newest(dir).is_err(), "{name}"));
    }
    assert_eq!(kept(dir).unwrap().len(), 1);
}

/// Changes a file as a failing disk would, without a new modification time.
fn corrupt(path: &Path) {
    let modified = path.metadata().unwrap().modified().unwrap();
    fs::write(path, "FIRST").unwrap();
    File::open(path).unwrap().set_modified(modified).unwrap();
}

fn scrubbed(pair: &Pair) -> Vec<String> {
    crate::standby::scrub::scrub(pair.standby.path(), |_| true).unwrap();
    let damaged = integrity::report(pair.standby.path()).unwrap().damaged;
    damaged
        .iter()
        .map(|file| format!("{}:{}", file.point_id, file.volume))
        .collect()
}

#[test]
fn a_scrub_finds_silent_damage_and_a_sync_repairs_the_kept_points_too() {
    let mut pair = Pair::new();
    assert!(scrubbed(&pair).is_empty());
    corrupt(&pair.standby.path().join("tree/data/file"));
    pair.store().tidy().unwrap();
    assert_eq!(scrubbed(&pair), [":data", "p1:data"]);
    let commit = pair.stored("");
    pair.store().commit("p2", &commit).unwrap();
    assert!(
        integrity::known_damage(pair.standby.path())
            .unwrap()
            .is_empty()
    );
    assert!(scrubbed(&pair).is_empty());
    assert_eq!(pair.texts("p1"), ["first"; 2]);
}

#[test]
fn a_kept_point_is_not_repaired_with_newer_content() {
    let mut pair = Pair::new();
    pair.store().tidy().unwrap();
    pair.write("later");
    let commit = pair.stored("");
    pair.store().commit("p2", &commit).unwrap();
    corrupt(&pair.standby.path().join("points/p1/tree/wal/file"));
    assert_eq!(scrubbed(&pair), ["p1:wal"]);
    assert_eq!(pair.texts("p1"), ["first", "FIRST"]);
}

#[test]
fn a_check_without_time_still_reads_an_edited_file() {
    let pair = Pair::new();
    let path = pair.standby.path().join("tree/wal/file");
    corrupt(&path);
    File::open(path)
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    pair.store().verify("p1", Duration::ZERO).unwrap();
    assert_eq!(
        integrity::known_damage(pair.standby.path()).unwrap().len(),
        1
    );
}

#[test]
fn checksums_do_not_count_after_an_older_version_has_synced() {
    let pair = Pair::new();
    let dir = pair.standby.path();
    let point = StandbyPoint {
        id: "p9".into(),
        ..newest(dir).unwrap().unwrap()
    };
    fs::write(dir.join("tree/data/file"), "by the older version").unwrap();
    fs::write(dir.join(POINT), point.encode_to_vec()).unwrap();
    assert!(scrubbed(&pair).is_empty());
    assert!(integrity::report(dir).unwrap().lacks_checksums);
}
