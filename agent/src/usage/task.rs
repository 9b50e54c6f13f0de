//! The counters of a task: those of a container's control groups, or the sums over the processes of a host task.

use std::{cell::OnceCell, fs, path::Path};

use procfs_core::process::Stat;
use skep_proto::skep::{Traffic, UsageCounters};

use super::{
    machine::{network, total},
    nanos,
};
use crate::executor::{
    entrance::MainProcess,
    local::{
        cgroup::directory,
        procfs::{self, field},
    },
};

const CGROUPS: &str = "/sys/fs/cgroup";

/// The facts that the tasks of one measurement share.
#[derive(Default)]
pub(super) struct Host {
    processes: OnceCell<Vec<Stat>>,
}

impl Host {
    /// Returns `None` if the task has ended.
    pub(super) fn counters(&self, process: &MainProcess) -> Option<UsageCounters> {
        let Some(id) = &process.container else {
            return Some(self.of_process_group(process.identity.pid));
        };
        let groups = fs::read_to_string(process.path("cgroup")).ok()?;
        let mut counters = of_groups(Path::new(CGROUPS), &groups, id)?;
        let namespaces = [process.path("ns/net"), "/proc/self/ns/net".into()].map(fs::read_link);
        if matches!(namespaces, [Ok(theirs), Ok(ours)] if theirs != ours) {
            counters.network = network(&process.path("net/dev"), |name| name != "lo");
        }
        Some(counters)
    }

    fn of_process_group(&self, leader: i32) -> UsageCounters {
        let all = self.processes.get_or_init(|| {
            procfs::processes()
                .into_iter()
                .flatten()
                .filter_map(procfs::stat)
                .collect()
        });
        let members = || all.iter().filter(|it| it.pgrp == leader);
        // The counters of a process include its children that have ended.
        let ticks =
            members().map(|it| it.utime + it.stime + (it.cutime + it.cstime).unsigned_abs());
        let disk = members().map(|it| {
            let text = fs::read_to_string(format!("/proc/{}/io", it.pid)).ok()?;
            field(&text, "read_bytes:").zip(field(&text, "write_bytes:"))
        });
        let disk: Vec<_> = disk.flatten().collect();
        UsageCounters {
            cpu_nanos: nanos(ticks.sum()),
            memory: members().map(|it| it.rss).sum::<u64>() * rustix::param::page_size() as u64,
            disk: (!disk.is_empty()).then(|| total(disk.into_iter())),
            ..Default::default()
        }
    }
}

/// Returns the number of processes and threads in a container.
pub(super) fn threads(process: &MainProcess) -> Option<u64> {
    let (groups, id) = (
        fs::read_to_string(process.path("cgroup")).ok()?,
        process.container.as_ref()?,
    );
    let dir = ["pids", ""]
        .iter()
        .find_map(|it| directory(Path::new(CGROUPS), &groups, it, id))?;
    fs::read_to_string(dir.join("pids.current"))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Reads the counters that `docker stats` shows.
fn of_groups(root: &Path, groups: &str, id: &str) -> Option<UsageCounters> {
    let read = |controller, file| {
        fs::read_to_string(directory(root, groups, controller, id)?.join(file)).ok()
    };
    let number = |controller, file| read(controller, file)?.trim().parse::<u64>().ok();
    let named = |controller, file, name| field(&read(controller, file)?, name);
    let (cpu_nanos, memory, caches, disk) = match number("cpuacct", "cpuacct.usage") {
        Some(cpu_nanos) => (
            cpu_nanos,
            number("memory", "memory.usage_in_bytes"),
            named("memory", "memory.stat", "total_inactive_file"),
            read("blkio", "blkio.throttle.io_service_bytes_recursive")
                .map(|it| sum(&it, " Read ", " Write ")),
        ),
        None => (
            named("", "cpu.stat", "usage_usec")?.saturating_mul(1000),
            number("", "memory.current"),
            named("", "memory.stat", "inactive_file"),
            read("", "io.stat").map(|it| sum(&it, " rbytes=", " wbytes=")),
        ),
    };
    Some(UsageCounters {
        cpu_nanos,
        memory: memory.unwrap_or(0).saturating_sub(caches.unwrap_or(0)),
        disk,
        ..Default::default()
    })
}

/// Adds up the numbers after two words, over all devices.
fn sum(text: &str, input: &str, output: &str) -> Traffic {
    let after = |line: &str, word| line.split_once(word)?.1.split(' ').next()?.parse().ok();
    total(text.lines().map(|it| {
        (
            after(it, input).unwrap_or(0),
            after(it, output).unwrap_or(0),
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(groups: &str, files: &[(&str, &str)]) -> (u64, u64, Option<Traffic>) {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let found = of_groups(root.path(), groups, "c1").unwrap();
        (found.cpu_nanos, found.memory, found.disk)
    }

    const EXPECTED: (u64, u64, Option<Traffic>) = (
        7000,
        60,
        Some(Traffic {
            input: 11,
            output: 22,
        }),
    );

    #[test]
    fn groups_of_version_2_count_for_the_whole_container() {
        let files = [
            (
                "system.slice/docker-c1.scope/cpu.stat",
                "usage_usec 7\nuser_usec 5\n",
            ),
            ("system.slice/docker-c1.scope/memory.current", "100\n"),
            (
                "system.slice/docker-c1.scope/memory.stat",
                "active_file 1\ninactive_file 40\n",
            ),
            (
                "system.slice/docker-c1.scope/io.stat",
                "8:0 rbytes=1 wbytes=2 rios=9\n8:16 rbytes=10 wbytes=20 rios=9\n",
            ),
        ];
        assert_eq!(
            counters("0::/system.slice/docker-c1.scope/init.scope\n", &files),
            EXPECTED
        );
    }

    #[test]
    fn groups_of_version_1_have_a_hierarchy_for_each_controller() {
        let files = [
            ("cpuacct/skep/c1/cpuacct.usage", "7000\n"),
            ("memory/skep/c1/memory.usage_in_bytes", "100\n"),
            (
                "memory/skep/c1/memory.stat",
                "inactive_file 1\ntotal_inactive_file 40\n",
            ),
            (
                "blkio/skep/c1/blkio.throttle.io_service_bytes_recursive",
                "8:0 Read 11\n8:0 Write 22\n8:0 Total 33\nTotal 33\n",
            ),
        ];
        let groups = "4:cpu,cpuacct:/skep/c1\n3:memory:/skep/c1\n2:blkio:/skep/c1\n0::/skep/c1\n";
        assert_eq!(counters(groups, &files), EXPECTED);
    }
}
