//! The devices of a container, and what else its CDI devices need.

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use oci_spec::runtime::{Hook, Hooks, LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType, Mount};
use rustix::fs::{major, minor};
use skep_model::labels::Device;

use super::{mounts, rootfs::clean, setup::ContainerSetup};
use crate::executor::container::cdi::{self, Catalogue, DeviceNode};

/// The entries of `/dev` that each container has for itself.
const OWN: [&str; 6] = ["console", "fd", "mqueue", "ptmx", "pts", "shm"];
/// How deep directories of devices can be.
const MAX_DEPTH: usize = 8;

/// The additions to the configuration of a container.
#[derive(Debug, Default)]
pub(super) struct Devices {
    pub(super) files: Vec<LinuxDevice>,
    /// The devices that the container may use.
    pub(super) rules: Vec<LinuxDeviceCgroup>,
    pub(super) env: Vec<String>,
    pub(super) mounts: Vec<Mount>,
    pub(super) hooks: Option<Hooks>,
    pub(super) groups: Vec<u32>,
}

impl Devices {
    /// Finds the devices of a container on this host. Blocks.
    pub(super) fn find(setup: &ContainerSetup) -> Result<Self, String> {
        let (mut devices, mut names) = (Self::default(), cdi::reserved(&setup.task));
        if setup.access.privileged {
            let all = below(Path::new("/dev"), Path::new("/dev"), 0).into_iter();
            let is_own = |it: &LinuxDevice| {
                OWN.iter()
                    .any(|own| it.path().starts_with(format!("/dev/{own}")))
            };
            devices.files.extend(all.filter(|it| !is_own(it)));
        }
        for device in &setup.access.devices {
            match device {
                Device::Cdi(name) => names.push(name.clone()),
                Device::Path {
                    source,
                    target,
                    access,
                } => {
                    // The names in /dev/serial/by-id and /dev/disk are links.
                    let real = fs::canonicalize(source).unwrap_or_default();
                    let found = below(&real, &clean(Path::new(target)), 0);
                    if found.is_empty() {
                        return Err(missing(source));
                    }
                    found.into_iter().for_each(|file| devices.add(file, access));
                }
            }
        }
        if !names.is_empty() {
            let catalogue = Catalogue::load();
            let mut edits = catalogue.edits(&names)?.into_iter();
            edits.try_for_each(|it| devices.edit(it))?;
        }
        Ok(devices)
    }

    fn add(&mut self, file: LinuxDevice, access: &str) {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(true)
            .set_typ(Some(file.typ()))
            .set_major(Some(file.major()))
            .set_minor(Some(file.minor()))
            .set_access(Some(access.to_owned()));
        self.rules.push(rule);
        self.files.retain(|old| old.path() != file.path());
        self.files.push(file);
    }

    fn edit(&mut self, edits: &cdi::Edits) -> Result<(), String> {
        self.env.extend_from_slice(&edits.env);
        self.groups
            .extend(edits.additional_gids.iter().filter(|it| **it != 0));
        for node in &edits.device_nodes {
            let access = node.permissions.as_deref().filter(|it| !it.is_empty());
            self.add(described(node)?, access.unwrap_or("rwm"));
        }
        for mount in &edits.mounts {
            let (target, source) = (
                clean(Path::new(&mount.container_path)),
                Path::new(&mount.host_path),
            );
            let kind = mount.r#type.as_deref().unwrap_or("bind");
            self.mounts.retain(|old| *old.destination() != target);
            self.mounts
                .push(mounts::build(&target, kind, source, mount.options.clone())?);
        }
        for described in edits.hooks.iter().cloned() {
            let hooks = self.hooks.get_or_insert_default();
            let list = match described.hook_name.as_str() {
                "prestart" | "createRuntime" => hooks.create_runtime_mut(),
                "createContainer" => hooks.create_container_mut(),
                "startContainer" => hooks.start_container_mut(),
                "poststart" => hooks.poststart_mut(),
                "poststop" => hooks.poststop_mut(),
                other => return Err(format!("a CDI device has the unknown hook {other:?}")),
            };
            let mut hook = Hook::default();
            hook.set_path(described.path.into())
                .set_args(described.args)
                .set_env(described.env)
                .set_timeout(described.timeout);
            list.get_or_insert_default().push(hook);
        }
        Ok(())
    }

    /// Whether the container may only read or only write a device.
    pub(super) fn are_restricted(&self) -> bool {
        let mut accesses = self.rules.iter().flat_map(|it| it.access());
        accesses.any(|it| !(it.contains('r') && it.contains('w')))
    }
}

fn missing(path: &str) -> String {
    format!(
        "this node has no device {path}; load its driver, or add a constraint for the nodes that have it"
    )
}

/// Returns the device file at `source`, or those below it, with their paths below `target`.
fn below(source: &Path, target: &Path, depth: usize) -> Vec<LinuxDevice> {
    let Ok(found) = fs::symlink_metadata(source) else {
        return Vec::new();
    };
    let kind = match found.file_type() {
        kind if kind.is_char_device() => LinuxDeviceType::C,
        kind if kind.is_block_device() => LinuxDeviceType::B,
        kind if kind.is_dir() && depth < MAX_DEPTH => {
            let entries = fs::read_dir(source).into_iter().flatten().flatten();
            let of = |it: fs::DirEntry| below(&it.path(), &target.join(it.file_name()), depth + 1);
            return entries.flat_map(of).collect();
        }
        _ => return Vec::new(),
    };
    let mut file = LinuxDevice::default();
    file.set_path(target.to_owned())
        .set_typ(kind)
        .set_major(major(found.rdev()).into())
        .set_minor(minor(found.rdev()).into())
        .set_file_mode(Some(found.mode() & 0o777))
        .set_uid(Some(found.uid()))
        .set_gid(Some(found.gid()));
    vec![file]
}

/// Returns the file of a CDI device. The file on the host supplies what the description leaves out.
fn described(node: &DeviceNode) -> Result<LinuxDevice, String> {
    let source = node.host_path.as_ref().unwrap_or(&node.path);
    let real = fs::canonicalize(source).unwrap_or_default();
    let found = below(&real, &PathBuf::from(&node.path), MAX_DEPTH).pop();
    let mut file = match (found, node.major) {
        (Some(file), _) => file,
        (None, None) => return Err(missing(source)),
        (None, Some(_)) => {
            let mut file = LinuxDevice::default();
            let is_block = node.r#type.as_deref() == Some("b");
            file.set_path(node.path.clone().into())
                .set_typ(if is_block {
                    LinuxDeviceType::B
                } else {
                    LinuxDeviceType::C
                })
                .set_file_mode(Some(0o666));
            file
        }
    };
    if let Some(major) = node.major {
        file.set_major(major)
            .set_minor(node.minor.unwrap_or_default());
    }
    file.set_file_mode(node.file_mode.map(|it| it & 0o777).or(file.file_mode()));
    file.set_uid(node.uid.or(file.uid()));
    file.set_gid(node.gid.or(file.gid()));
    Ok(file)
}
