//! A disk for tests that fill it, or cut its power.

use std::{fs, path::PathBuf, process::Command, thread};

/// A small file system in a file. A test can simulate a power cut on it.
pub(crate) struct Disk {
    dir: tempfile::TempDir,
}

impl Disk {
    /// Returns `None` if this process cannot mount file systems. With `SKEP_REQUIRE_ALL=1` this panics instead.
    pub(crate) fn new() -> Option<Self> {
        let is_root = rustix::process::geteuid().is_root();
        let may = is_root
            && Command::new("losetup")
                .arg("--find")
                .output()
                .is_ok_and(|it| it.status.success());
        if !skep_skip::require(may, "it needs root and loop devices") {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let disk = Self { dir };
        let image = fs::File::create(disk.image()).unwrap();
        image.set_len(16 << 20).unwrap();
        run(Command::new("mkfs.ext4").arg("-qF").arg(disk.image()));
        disk.mount();
        Some(disk)
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("image")
    }

    pub(crate) fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    fn mount(&self) {
        fs::create_dir(self.root()).unwrap();
        let mut mount = Command::new("mount");
        run(mount
            .args(["-o", "loop"])
            .arg(self.image())
            .arg(self.root()));
    }

    /// Returns a copy of the disk as after a power cut. It lacks all data that is not synced.
    pub(crate) fn after_power_cut(&self) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = Self { dir };
        fs::copy(self.image(), disk.image()).unwrap();
        disk.mount();
        disk
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("-l").arg(self.root()).status();
        assert!(thread::panicking() || unmounted.unwrap().success());
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {said}");
}
