//! Limits tasks with control groups of version 1 or 2.
//!
//! A task with a limit of memory, CPU time or processes has the group `skep/<task>`. In version 1, it has this group in
//! the hierarchy of each limit.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use rustix::process::Pid;
pub(crate) use skep_host::cgroup::{ROOT, directory, kill_all};
use skep_model::reason::Ended;

/// The advice in errors about missing control groups.
const ADVICE: &str = "run swarmd as root on a host that has control groups, or leave the limit out";
/// How often the removal of a group is retried. It fails until all killed processes have left the group.
const RETRIES: u32 = 100;
const PAUSE: Duration = Duration::from_millis(10);
/// The period of a CPU limit in microseconds.
const PERIOD: i64 = 100_000;

/// The limits that need a control group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupLimits {
    /// Memory in bytes.
    pub(crate) memory: Option<i64>,
    /// CPU time in billionths of a processor.
    pub(crate) nano_cpus: Option<i64>,
    /// The number of processes and threads.
    pub(crate) pids: Option<i64>,
}

impl GroupLimits {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The control groups of a host.
#[derive(Clone, Debug)]
pub(crate) struct Cgroups {
    root: PathBuf,
    /// Whether the host has version 2, with one hierarchy for all controllers.
    unified: bool,
}

/// A setting: the controller, the file in version 1, the file in version 2, and the content.
type Setting = (&'static str, &'static str, &'static str, String);

impl Cgroups {
    /// Returns the control groups of this host.
    pub(crate) fn of_host() -> Self {
        Self::at(Path::new(ROOT))
    }

    fn at(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            unified: root.join("cgroup.controllers").exists(),
        }
    }

    /// Whether the host has version 2 of control groups.
    pub(crate) fn is_unified(&self) -> bool {
        self.unified
    }

    /// Checks that this process can create control groups.
    pub(crate) fn check(&self) -> Result<(), String> {
        let dir = self.base("pids");
        fs::create_dir_all(&dir).map_err(|error| {
            format!(
                "cannot create the control group {}: {error}; {ADVICE}",
                dir.display()
            )
        })
    }

    /// Whether the kernel can limit the swap of a task.
    pub(crate) fn limits_swap(&self) -> bool {
        if !self.unified {
            return self
                .root
                .join("memory/memory.memsw.limit_in_bytes")
                .exists();
        }
        self.enable("memory").is_ok() && self.base("memory").join("memory.swap.max").exists()
    }

    fn base(&self, controller: &str) -> PathBuf {
        if self.unified {
            self.root.join("skep")
        } else {
            self.root.join(controller).join("skep")
        }
    }

    fn settings(&self, limits: &GroupLimits) -> Vec<Setting> {
        let mut settings = Vec::new();
        if let Some(bytes) = limits.memory {
            let text = bytes.to_string();
            settings.push(("memory", "memory.limit_in_bytes", "memory.max", text));
        }
        if let Some(nano_cpus) = limits.nano_cpus {
            let quota = (nano_cpus / (1_000_000_000 / PERIOD)).max(1000);
            if self.unified {
                settings.push(("cpu", "", "cpu.max", format!("{quota} {PERIOD}")));
            } else {
                settings.push(("cpu", "cpu.cfs_period_us", "", PERIOD.to_string()));
                settings.push(("cpu", "cpu.cfs_quota_us", "", quota.to_string()));
            }
        }
        if let Some(pids) = limits.pids {
            settings.push(("pids", "pids.max", "pids.max", pids.to_string()));
        }
        settings
    }

    /// Creates the groups of a task and sets its limits. Does nothing if there are no limits.
    pub(crate) fn create(&self, task_id: &str, limits: &GroupLimits) -> Result<(), String> {
        for (controller, first, second, text) in self.settings(limits) {
            let dir = self.base(controller).join(task_id);
            let failed = |what: &str, error: io::Error| {
                format!(
                    "cannot set a limit of {controller}: cannot {what} {}: {error}; {ADVICE}",
                    dir.display()
                )
            };
            if !self.unified && !self.root.join(controller).is_dir() {
                return Err(format!(
                    "cannot set a limit of {controller}: this host has no such control group; \
                     {ADVICE}"
                ));
            }
            fs::create_dir_all(&dir).map_err(|error| failed("create", error))?;
            let file = if self.unified {
                self.enable(controller)
                    .map_err(|error| failed("enable the controller for", error))?;
                second
            } else {
                first
            };
            fs::write(dir.join(file), text).map_err(|error| failed("write to", error))?;
        }
        Ok(())
    }

    /// Enables a controller for the groups of tasks. Only version 2 needs this.
    fn enable(&self, controller: &str) -> io::Result<()> {
        for dir in [&self.root, &self.root.join("skep")] {
            let file = dir.join("cgroup.subtree_control");
            let enabled = fs::read_to_string(&file)?;
            if !enabled.split_whitespace().any(|it| it == controller) {
                fs::write(file, format!("+{controller}"))?;
            }
        }
        Ok(())
    }

    /// Whether the task has a control group.
    pub(crate) fn has(&self, task_id: &str) -> bool {
        !self.dirs(task_id).is_empty()
    }

    fn dirs(&self, task_id: &str) -> Vec<PathBuf> {
        let hierarchies = if self.unified {
            vec![self.root.clone()]
        } else {
            // A runtime uses more hierarchies than those of the limits.
            let entries = fs::read_dir(&self.root).into_iter().flatten();
            entries
                .filter_map(|entry| Some(entry.ok()?.path()))
                .collect()
        };
        let dirs = hierarchies.iter().map(|dir| dir.join("skep").join(task_id));
        dirs.filter(|dir| dir.is_dir()).collect()
    }

    /// Adds a process to the groups of a task.
    pub(crate) fn add(&self, task_id: &str, pid: Pid) -> Result<(), String> {
        for dir in self.dirs(task_id) {
            fs::write(dir.join("cgroup.procs"), pid.as_raw_nonzero().to_string())
                .map_err(|error| format!("cannot use {}: {error}", dir.display()))?;
        }
        Ok(())
    }

    /// Returns the reason why the kernel has killed a process of the task for lack of memory, if it has.
    pub(crate) fn memory_kill(&self, task_id: &str) -> Option<Ended> {
        let read = |file: &str| {
            fs::read_to_string(self.base("memory").join(task_id).join(file)).unwrap_or_default()
        };
        let has_counted = |file: &str, name: &str| {
            let text = read(file);
            let mut counts = text.lines().filter_map(|line| line.strip_prefix(name));
            counts.any(|count| count.trim() != "0")
        };
        let (was_killed, has_reached_limit) = match self.unified {
            true => (
                has_counted("memory.events", "oom_kill "),
                has_counted("memory.events", "oom "),
            ),
            false => (
                has_counted("memory.oom_control", "oom_kill "),
                has_counted("memory.failcnt", "") || has_counted("memory.memsw.failcnt", ""),
            ),
        };
        was_killed.then_some(match has_reached_limit {
            true => Ended::OutOfMemory,
            false => Ended::NodeOutOfMemory,
        })
    }

    /// Kills all processes in the groups of a task. Paused processes exit only after they are resumed.
    pub(crate) fn kill(&self, task_id: &str) {
        for dir in self.dirs(task_id) {
            kill_all(&dir);
        }
    }

    /// Kills all processes in the groups of a task, and removes the groups. Blocks.
    #[expect(
        clippy::disallowed_methods,
        reason = "callers run on a thread that may block"
    )]
    pub(crate) fn remove(&self, task_id: &str) -> io::Result<()> {
        for dir in self.dirs(task_id) {
            let mut retries = 0;
            while let Err(error) = fs::remove_dir(&dir) {
                if error.kind() == io::ErrorKind::NotFound {
                    break;
                }
                retries += 1;
                if retries > RETRIES {
                    return Err(error);
                }
                kill_all(&dir);
                thread::sleep(PAUSE);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: GroupLimits = GroupLimits {
        memory: Some(64 << 20),
        nano_cpus: Some(1_500_000_000),
        pids: Some(10),
    };

    fn text(path: PathBuf) -> String {
        fs::read_to_string(path).unwrap()
    }

    #[test]
    fn version_1_has_a_directory_in_each_hierarchy() {
        let root = tempfile::tempdir().unwrap();
        for controller in ["memory", "cpu", "pids"] {
            fs::create_dir(root.path().join(controller)).unwrap();
        }
        let cgroups = Cgroups::at(root.path());
        cgroups.create("t1", &LIMITS).unwrap();
        let at = |path: &str| text(root.path().join(path));
        assert_eq!(at("memory/skep/t1/memory.limit_in_bytes"), "67108864");
        assert_eq!(at("cpu/skep/t1/cpu.cfs_period_us"), "100000");
        assert_eq!(at("cpu/skep/t1/cpu.cfs_quota_us"), "150000");
        assert_eq!(at("pids/skep/t1/pids.max"), "10");
        cgroups.add("t1", rustix::process::getpid()).unwrap();
        assert_eq!(
            at("pids/skep/t1/cgroup.procs"),
            std::process::id().to_string()
        );
        let oom = root.path().join("memory/skep/t1/memory.oom_control");
        fs::write(&oom, "oom_kill_disable 0\nunder_oom 0\noom_kill 0\n").unwrap();
        assert_eq!(cgroups.memory_kill("t1"), None);
        fs::write(&oom, "under_oom 0\noom_kill 2\n").unwrap();
        let failures = root.path().join("memory/skep/t1/memory.failcnt");
        for (count, reason) in [
            ("0\n", Ended::NodeOutOfMemory),
            ("31\n", Ended::OutOfMemory),
        ] {
            fs::write(&failures, count).unwrap();
            assert_eq!(cgroups.memory_kill("t1"), Some(reason));
        }
    }

    #[test]
    fn version_2_has_one_for_all() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str| fs::write(root.path().join(name), "cpu memory pids\n").unwrap();
        fs::create_dir(root.path().join("skep")).unwrap();
        write("cgroup.controllers");
        write("cgroup.subtree_control");
        write("skep/cgroup.subtree_control");
        Cgroups::at(root.path()).create("t1", &LIMITS).unwrap();
        let at = |path: &str| text(root.path().join(path));
        assert_eq!(at("skep/t1/memory.max"), "67108864");
        assert_eq!(at("skep/t1/cpu.max"), "150000 100000");
        assert_eq!(at("skep/t1/pids.max"), "10");
    }

    #[test]
    fn a_host_without_groups_says_what_to_do() {
        let root = tempfile::tempdir().unwrap();
        let why = Cgroups::at(root.path()).create("t1", &LIMITS).unwrap_err();
        assert!(why.contains("memory") && why.contains(ADVICE), "{why}");
        assert_eq!(Cgroups::at(root.path()).remove("t1").ok(), Some(()));
    }
}
