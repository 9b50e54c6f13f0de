//! Notices that a disk of the node is nearly full, so that the managers prefer other nodes.

use std::{
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, open};
use skep_host::space::Room;
use skep_model::{
    executor::{DISK_FULL, DISK_LOW},
    labels::Labels,
};

const MIB: u64 = 1 << 20;
/// The space that the daemon holds until the disk has no other. With it, tasks that must run here can still start.
const RESERVE: u64 = 16 * MIB;

/// Returns a check for [`Conditions`](super::conditions::Conditions). `images` is the directory of images and containers.
pub(super) fn check(
    state_dir: &Path,
    images: Option<PathBuf>,
) -> impl Fn(&Labels) -> Labels + Send + Sync + use<> {
    let (worker, reserve) = (state_dir.join("worker"), Mutex::new(None));
    let volumes = worker.join("volumes");
    move |old| {
        let was_full = old.contains_key(DISK_FULL);
        match (Room::of(&worker), &mut *reserve.lock()) {
            (Some(room), held) if room.free_bytes < MIB => *held = None,
            (Some(room), held @ None) if !room.is_full(true) => *held = hold(&worker, room),
            _ => {}
        }
        let is_full = |dir: &&PathBuf| Room::of(dir).is_some_and(|room| room.is_full(was_full));
        let full = [&worker].into_iter().chain(&images).find(is_full);
        let was_low = old.contains_key(DISK_LOW);
        let is_low = |dir: &&PathBuf| Room::of(dir).is_some_and(|room| room.is_low(was_low));
        let low = [&worker, &volumes].into_iter().chain(&images).find(is_low);
        let found = [(DISK_FULL, full), (DISK_LOW, low)].into_iter();
        Labels::from_iter(
            found.filter_map(|(name, dir)| Some((name.to_owned(), dir?.display().to_string()))),
        )
    }
}

/// Takes the reserve, as a file without a name. It also becomes free when the daemon ends.
fn hold(dir: &Path, room: Room) -> Option<OwnedFd> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = open(dir, flags, Mode::RUSR).ok()?;
    // On a file system that cannot do this, the node has no reserve.
    let _ = fallocate(
        &file,
        FallocateFlags::empty(),
        0,
        RESERVE.min(room.total_bytes / 20),
    );
    Some(file)
}
