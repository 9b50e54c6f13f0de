//! The description that a node sends when it registers.

use std::{collections::BTreeMap, fs, path::Path, thread};

use skep_model::{features, labels::Labels};
use skep_proto::v1;
use tokio::sync::watch;

use crate::executor::{Executor, local::procfs};

/// The version that users see as the engine version of this node.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The name of the operating system in Go.
pub(crate) const OS: &str = "linux";

/// Describes this machine. `executor` adds its own information.
pub(crate) fn describe(
    hostname: &str,
    labels: &BTreeMap<String, String>,
    generic: &[v1::GenericResource],
    tls_info: v1::NodeTlsInfo,
    executor: &dyn Executor,
) -> v1::NodeDescription {
    let mut labels = labels.clone();
    labels.insert(features::VERSION.to_owned(), VERSION.to_owned());
    labels.insert(features::FEATURES.to_owned(), features::of_this_version());
    labels.extend(executor.networks().map(crate::overlays::encryption_label));
    let mut description = v1::NodeDescription {
        hostname: hostname.to_owned(),
        platform: Some(v1::Platform {
            architecture: architecture(),
            os: OS.to_owned(),
        }),
        resources: Some(v1::Resources {
            nano_cpus: nano_cpus(),
            memory_bytes: memory_bytes(),
            generic: generic.to_vec(),
        }),
        engine: Some(v1::EngineDescription {
            engine_version: VERSION.to_owned(),
            labels,
            plugins: Vec::new(),
        }),
        tls_info: Some(tls_info),
        fips: false,
        csi_info: Vec::new(),
    };
    executor.describe(&mut description);
    description
}

/// Gives the engine labels with these names the values of `new`, and removes the others of them. Returns whether any has changed.
pub(crate) fn replace_labels(labels: &watch::Sender<Labels>, names: &[&str], new: &Labels) -> bool {
    labels.send_if_modified(|labels| {
        let has_changed = names.iter().any(|name| labels.get(*name) != new.get(*name));
        labels.retain(|name, _| !names.contains(&name.as_str()));
        labels.extend(new.clone());
        has_changed
    })
}

/// Returns the architecture of the machine as `uname -m` prints it. Stock engines send this form.
pub(crate) fn architecture() -> String {
    let uname = rustix::system::uname();
    uname.machine().to_string_lossy().into_owned()
}

/// Returns the number of processors that this process may use, in billionths. CPU affinity and
/// control groups can limit it.
fn nano_cpus() -> i64 {
    let processors = thread::available_parallelism().map_or(1, usize::from);
    i64::try_from(processors)
        .unwrap_or(i64::MAX)
        .saturating_mul(1_000_000_000)
}

/// Returns the memory for tasks in bytes: that of the machine, or less if the daemon's control
/// group has a limit. Returns 0 if it is unknown.
pub(crate) fn memory_bytes() -> i64 {
    let machine = procfs::memory().ok().map(|it| it.mem_total.cast_signed());
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = memory_limit(Path::new("/sys/fs/cgroup"), &own);
    match (machine, limit) {
        (Some(machine), Some(limit)) => machine.min(limit),
        (machine, _) => machine.unwrap_or_default(),
    }
}

/// Returns the lowest memory limit of the daemon's control group and its parents. `own` is the
/// content of `/proc/self/cgroup`.
fn memory_limit(root: &Path, own: &str) -> Option<i64> {
    own.lines()
        .filter_map(|line| {
            // hierarchy:controllers:path
            let (_, rest) = line.split_once(':')?;
            let (controllers, path) = rest.split_once(':')?;
            let (root, file) = match controllers {
                "" => (root.to_owned(), "memory.max"),
                "memory" => (root.join("memory"), "memory.limit_in_bytes"),
                _ => return None,
            };
            let dir = root.join(path.trim_start_matches('/'));
            dir.ancestors()
                .take_while(|dir| dir.starts_with(&root))
                // If the file has no number, there is no limit.
                .filter_map(|dir| fs::read_to_string(dir.join(file)).ok()?.trim().parse().ok())
                .min()
        })
        .filter(|limit: &i64| *limit > 0)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::null::NullExecutor;

    #[test]
    fn this_machine_has_a_processor_and_memory() {
        let description = describe(
            "host",
            &BTreeMap::new(),
            &[],
            v1::NodeTlsInfo::default(),
            &NullExecutor,
        );
        let resources = description.resources.unwrap();
        assert!(resources.nano_cpus >= 1_000_000_000);
        assert!(resources.memory_bytes > 1 << 20);
        let platform = description.platform.unwrap();
        assert_eq!(platform.os, "linux");
        assert_eq!(platform.architecture, std::env::consts::ARCH);
    }

    #[test]
    fn the_least_limit_of_memory_above_us_counts() {
        let root = tempfile::tempdir().unwrap();
        let limit = |dir: &str, file: &str, text: &str| {
            let dir = root.path().join(dir);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join(file), text).unwrap();
        };
        let of = |own: &str| memory_limit(root.path(), own);
        assert_eq!(of("0::/a/b\n"), None);
        limit("a", "memory.max", "5000\n");
        limit("a/b", "memory.max", "max\n");
        assert_eq!(of("1:cpu:/x\n0::/a/b\n"), Some(5000));
        limit("memory", "memory.limit_in_bytes", "9223372036854771712\n");
        limit("memory/c", "memory.limit_in_bytes", "700\n");
        assert_eq!(of("4:memory:/c\n0::/\n"), Some(700));
        assert_eq!(of("garbage\n0\n"), None);
    }
}
