use std::{
    fs::Permissions,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
};

use super::*;
use crate::small_disk::Disk;

fn create(volume: &Path, filled_from: &str, root: &Path) {
    try_create(volume, filled_from, root).unwrap();
}

fn try_create(volume: &Path, filled_from: &str, root: &Path) -> Result<Vec<Mount>, String> {
    let source = Source::Volume(Box::new(Volume {
        dir: volume.to_owned(),
        filled_from: Some(filled_from.into()),
        ..Default::default()
    }));
    provide(
        &[(Mount::default(), source)],
        root,
        root,
        &Plugins::default(),
    )
}

#[test]
fn a_new_volume_has_the_content_of_the_image() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    fs::create_dir_all(root.join("data/deep")).unwrap();
    fs::write(root.join("data/deep/a"), "1").unwrap();
    fs::set_permissions(root.join("data"), Permissions::from_mode(0o700)).unwrap();
    symlink("/data", root.join("link")).unwrap();
    symlink("/etc", root.join("data/etc")).unwrap();
    let volume = dir.path().join("volumes/db");
    let create = |path: &str| create(&volume, path, &root);
    create("/link");
    assert_eq!(fs::read(volume.join("deep/a")).unwrap(), b"1");
    assert_eq!(
        fs::read_link(volume.join("etc")).unwrap(),
        Path::new("/etc")
    );
    assert_eq!(fs::metadata(&volume).unwrap().mode() & 0o777, 0o700);
    fs::write(volume.join("deep/a"), "2").unwrap();
    create("/data");
    assert_eq!(
        fs::read(volume.join("deep/a")).unwrap(),
        b"2",
        "the volume keeps its content"
    );
    let parent = fs::read_dir(dir.path().join("volumes")).unwrap();
    assert_eq!(parent.count(), 1, "no temporary directory is left");
}

#[test]
fn no_link_leads_out_of_the_image() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    fs::create_dir(&root).unwrap();
    fs::create_dir(dir.path().join("secret")).unwrap();
    fs::write(dir.path().join("secret/key"), "hunter2").unwrap();
    symlink("../secret", root.join("up")).unwrap();
    symlink(dir.path().join("secret"), root.join("absolute")).unwrap();
    for path in ["/up", "/absolute", "/none", "/../secret"] {
        let volume = dir.path().join("volume");
        create(&volume, path, &root);
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 0, "{path}");
        fs::remove_dir(&volume).unwrap();
    }
}

#[test]
fn a_program_that_locks_its_volume_delays_no_other_task() {
    let dir = tempfile::tempdir().unwrap();
    let volume = dir.path().join("db");
    fs::create_dir(&volume).unwrap();
    let held = File::open(&volume).unwrap();
    held.lock().unwrap();
    let (done, ended) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        create(&volume, "/data", dir.path());
        done.send(())
    });
    ended
        .recv_timeout(std::time::Duration::from_secs(20))
        .unwrap();
}

#[test]
fn replicas_create_a_volume_together_and_keep_other_volumes() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    fs::create_dir_all(root.join("data")).unwrap();
    for number in 0..200 {
        fs::write(root.join(format!("data/{number}")), "1").unwrap();
    }
    let (volume, other) = (dir.path().join("db"), dir.path().join("db.new"));
    fs::create_dir(&other).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| create(&volume, "/data", &root));
        }
    });
    assert_eq!(fs::read_dir(&volume).unwrap().count(), 200);
    assert!(other.exists());
}

/// Returns the root of an image that has 20 files of this size in `/data`.
fn image(size: usize) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("data")).unwrap();
    for number in 0..20 {
        fs::write(root.path().join(format!("data/{number}")), vec![7; size]).unwrap();
    }
    root
}

#[test]
fn a_full_disk_leaves_nothing_of_the_filling() {
    let Some(disk) = Disk::new() else { return };
    let (root, volumes) = (image(1 << 20), disk.root().join("volumes"));
    fs::create_dir_all(volumes.join("empty")).unwrap();
    for name in ["new", "empty"] {
        let why = try_create(&volumes.join(name), "/data", root.path()).unwrap_err();
        assert_eq!(fs::read_dir(&volumes).unwrap().count(), 1, "{name}");
        assert!(!has_entries(&volumes.join("empty")), "{name}");
        assert!(why.contains("free up space"), "{why}");
    }
}

#[test]
fn a_filled_volume_survives_a_power_cut() {
    let Some(disk) = Disk::new() else { return };
    let root = image(10_000);
    fs::create_dir(disk.root().join("empty")).unwrap();
    for name in ["new", "empty"] {
        create(&disk.root().join(name), "/data", root.path());
        let cut = disk.after_power_cut();
        let files = fs::read_dir(cut.root().join(name)).unwrap();
        let files: Vec<_> = files
            .map(|file| fs::read(file.unwrap().path()).unwrap())
            .collect();
        assert!(files == vec![vec![7; 10_000]; 20], "{name}");
    }
}

#[test]
fn only_unfinished_volumes_are_removed_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["db", "db~new", "db~staged"] {
        fs::create_dir_all(dir.path().join(name).join("data")).unwrap();
    }
    remove_unfinished(dir.path());
    assert!(!dir.path().join("db~new").exists());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
}

#[test]
fn damaged_files_beside_a_volume_are_named_and_hide_no_data() {
    for (suffix, text, is_local) in [
        ("~labels", "", true),
        ("~labels", r#"{"a":"#, true),
        ("~options", "", false),
        ("~options", r#"{"type":"nfs","o":"hunter2"#, false),
        ("~driver", "", false),
        ("~driver", "rcl", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume {
            dir: dir.path().join("db"),
            ..Default::default()
        };
        fs::create_dir(&volume.dir).unwrap();
        fs::write(volume.beside(suffix), text).unwrap();
        assert_eq!(
            volume.describe().unwrap().unwrap().is_local(),
            is_local,
            "{suffix}"
        );
        match try_create(&volume.dir, "/data", dir.path()) {
            Ok(_) => assert!(is_local, "{suffix}"),
            Err(why) => assert!(
                !is_local && why.contains(&format!("db{suffix}")) && !why.contains("hunter2"),
                "{why}"
            ),
        }
    }
}

#[test]
fn a_mount_with_options_mends_their_file() {
    let dir = tempfile::tempdir().unwrap();
    let options =
        [("type", "nfs"), ("device", ":/db")].map(|(name, value)| (name.into(), value.into()));
    let volume = Volume {
        dir: dir.path().join("db"),
        options: Options::of(&options.into()).unwrap(),
        ..Default::default()
    };
    fs::create_dir(&volume.dir).unwrap();
    fs::write(volume.beside("~options"), "").unwrap();
    volume.create(dir.path(), &Plugins::default()).unwrap();
    assert_eq!(volume.stored_options().unwrap(), volume.options);
}
