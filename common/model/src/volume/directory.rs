//! Directories of the host that hold data. They are recorded like volumes, with their paths as their names.

use std::path::{Component, Path, PathBuf};

use skep_proto::v1::{Mount, TaskSpec, mount::Type};

use crate::service::container;

/// The paths below which each node has the files of its own system.
const SYSTEM: [&str; 12] = [
    "/proc",
    "/sys",
    "/dev",
    "/run",
    "/var/run",
    "/tmp",
    "/var/log",
    "/var/lib/docker",
    "/lib/modules",
    "/etc/localtime",
    "/etc/timezone",
    "/etc/machine-id",
];

/// The longest path in bytes.
const MAX_PATH: usize = 1024;

/// Returns the path of the host that a mount leads to: the source of a bind mount, or the device of a volume with `o=bind`.
pub fn of(mount: &Mount) -> Option<&str> {
    if mount.r#type() == Type::Bind {
        return Some(&mount.source);
    }
    let driver = mount.volume_options.as_ref()?.driver_config.as_ref()?;
    let mut words = driver.options.get("o")?.split(',');
    let device = driver.options.get("device")?;
    words
        .any(|word| matches!(word, "bind" | "rbind"))
        .then_some(device)
}

/// Returns the name under which a path is recorded. `None` if it cannot hold the data of a service.
pub fn name(path: &str) -> Option<String> {
    let mut clean = PathBuf::new();
    for part in Path::new(path).components() {
        match part {
            Component::ParentDir => drop(clean.pop()),
            part => clean.push(part),
        }
    }
    let is_system = SYSTEM.iter().any(|system| clean.starts_with(system));
    let is_socket = clean
        .extension()
        .is_some_and(|end| end == "sock" || end == "socket");
    let is_data = clean.is_absolute() && clean.parent().is_some() && !is_system && !is_socket;
    (is_data && path.len() <= MAX_PATH && !path.contains('\0'))
        .then(|| clean.to_string_lossy().into_owned())
}

/// Whether the name of a record is that of a directory.
pub fn is_directory(recorded: &str) -> bool {
    recorded.starts_with('/') && name(recorded).as_deref() == Some(recorded)
}

/// Returns the names of the directories to which a task can write, whatever its rules are.
pub fn written(task: &TaskSpec) -> impl Iterator<Item = String> {
    let mounts = container(task).into_iter().flat_map(|spec| &spec.mounts);
    mounts
        .filter(|mount| !mount.readonly)
        .filter_map(|mount| name(of(mount)?))
}

/// Returns the name that stands for a directory where only the name of a volume fits. That of a volume stays as it is.
pub fn as_volume_name(recorded: &str) -> String {
    match is_directory(recorded) {
        true => format!("directory.{:08x}", crate::compose::checksum(recorded)),
        false => recorded.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_that_can_hold_data_have_a_name() {
        for (path, expected) in [
            ("/srv/db/", Some("/srv/db")),
            ("/srv/./x/../db", Some("/srv/db")),
            ("/tmpfiles", Some("/tmpfiles")),
            ("/var/lib/dockerd", Some("/var/lib/dockerd")),
            ("/", None),
            ("/srv/..", None),
            ("srv", None),
            ("/var/run/docker.sock", None),
            ("/srv/app.sock", None),
            ("/var/log/nginx", None),
            ("/etc/localtime", None),
        ] {
            assert_eq!(name(path).as_deref(), expected, "{path}");
        }
    }
}
