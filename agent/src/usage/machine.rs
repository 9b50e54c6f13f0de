//! The counters of the whole machine.

use std::{fs, path::Path};

use procfs_core::{DiskStats, FromRead as _, net::InterfaceDeviceStatus};
use skep_proto::skep::{Traffic, UsageCounters};

use super::nanos;
use crate::executor::local::procfs;

/// The unit of the kernel's counters of disks, in bytes.
const SECTOR: u64 = 512;

pub(super) fn counters() -> Option<UsageCounters> {
    let memory = procfs::memory().ok()?;
    let available = memory.mem_available.unwrap_or(memory.mem_free);
    // Bridges, tunnels and the devices of containers would count the same bytes again. In a container, `eth0` is virtual.
    let is_card = |name: &str| name.starts_with("eth") || is_hardware("class/net", name);
    Some(UsageCounters {
        cpu_nanos: nanos(busy_ticks(&fs::read_to_string("/proc/stat").ok()?)?),
        memory: memory.mem_total.saturating_sub(available),
        memory_limit: memory.mem_total,
        network: network(Path::new("/proc/self/net/dev"), is_card),
        disk: disks(),
    })
}

/// Returns the time in which the processors were neither idle nor waiting, from the text of `/proc/stat`.
fn busy_ticks(stat: &str) -> Option<u64> {
    let fields = stat.lines().next()?.split_whitespace().skip(1);
    let ticks: Vec<u64> = fields.map_while(|it| it.parse().ok()).collect();
    let [
        user,
        nice,
        system,
        _idle,
        _waiting,
        interrupts,
        soft_interrupts,
    ] = *ticks.first_chunk()?;
    Some(user + nice + system + interrupts + soft_interrupts)
}

fn is_hardware(class: &str, name: &str) -> bool {
    Path::new("/sys")
        .join(class)
        .join(name)
        .join("device")
        .exists()
}

/// Adds up pairs of input and output.
pub(super) fn total(pairs: impl Iterator<Item = (u64, u64)>) -> Traffic {
    pairs.fold(Traffic::default(), |sum, it| Traffic {
        input: sum.input.saturating_add(it.0),
        output: sum.output.saturating_add(it.1),
    })
}

/// Returns the traffic of some interfaces in a file like `/proc/net/dev`.
pub(super) fn network(file: &Path, counts: impl Fn(&str) -> bool) -> Option<Traffic> {
    let devices = InterfaceDeviceStatus::from_file(file).ok()?.0.into_values();
    Some(total(
        devices
            .filter(|it| counts(&it.name))
            .map(|it| (it.recv_bytes, it.sent_bytes)),
    ))
}

fn disks() -> Option<Traffic> {
    let all = DiskStats::from_file("/proc/diskstats").ok()?.0.into_iter();
    let disks = all.filter(|it| is_hardware("block", &it.name));
    Some(total(disks.map(|it| {
        (it.sectors_read * SECTOR, it.sectors_written * SECTOR)
    })))
}

/// Returns the used and the total bytes of the file system with `dir`. As in `df`, the reserve of root does not count.
pub(super) fn space(dir: &Path) -> Option<(u64, u64)> {
    let it = rustix::fs::statvfs(dir).ok()?;
    let used = it.f_blocks.saturating_sub(it.f_bfree);
    Some((used * it.f_frsize, (used + it.f_bavail) * it.f_frsize))
}
