//! Volumes, bind mounts and file systems in memory.

use std::path::Path;

use skep_model::units;
use skep_proto::v1::{
    ContainerSpec, Driver, Mount,
    mount::{BindOptions, TmpfsOptions, Type, VolumeOptions, bind_options::Propagation},
};

use super::{Converter, Rules, view::View};
use crate::{problem::Result, tree::Value};

impl<'a> Converter<'a> {
    /// Returns the mounts in the form of `docker stack deploy`, which takes each path for one of the nodes.
    pub(super) fn mounts(&self, service: View<'a>) -> Result<Vec<Mount>> {
        service.items("volumes").map(|it| self.mount(it)).collect()
    }

    fn mount(&self, entry: View<'a>) -> Result<Mount> {
        let mut mount = Mount {
            r#type: entry.word("type", Type::from_str_name, ""),
            source: entry.text("source"),
            target: entry.text("target"),
            readonly: entry.flag("read_only"),
            ..Default::default()
        };
        // These have an effect only on macOS, and with SELinux.
        let _ = (
            entry.part("consistency"),
            entry.part("bind").part("selinux"),
        );
        let declared = self.root.part("volumes").part(entry.peek("source"));
        match entry.peek("type") {
            "image" => {
                return Err(entry.problem(
                    "a task cannot mount an image; copy its files into the image of the service",
                ));
            }
            "bind" => {
                let propagation =
                    entry
                        .part("bind")
                        .word("propagation", Propagation::from_str_name, "");
                mount.bind_options = (propagation != 0).then(|| BindOptions {
                    propagation,
                    ..Default::default()
                });
            }
            "tmpfs" => {
                if let Some(options) = entry.present("tmpfs") {
                    mount.tmpfs_options.get_or_insert_default().size_bytes =
                        options.number_or_zero("size")?;
                }
            }
            "cluster" if declared.node.is_some() => mount.source = declared.text("name"),
            "volume" if declared.node.is_some() => {
                let own = entry.part("volume");
                let mut options = VolumeOptions {
                    nocopy: own.flag("nocopy"),
                    subpath: own.text("subpath"),
                    ..Default::default()
                };
                if !declared.flag("external") {
                    let driver = Driver {
                        name: declared.text("driver"),
                        options: declared.pairs("driver_opts"),
                    };
                    options.labels = self.labels(declared);
                    options.driver_config = Some(driver).filter(|it| *it != Driver::default());
                }
                (mount.source, mount.volume_options) = (declared.text("name"), Some(options));
            }
            _ => {}
        }
        Ok(mount)
    }

    /// Adds `tmpfs` and further options, and replaces the mounts of the user's files with copies.
    pub(super) fn add_mounts(
        &mut self,
        name: &str,
        service: View<'a>,
        container: &mut ContainerSpec,
    ) -> Result<()> {
        let mut uploads = Vec::new();
        for (entry, mut mount) in service
            .items("volumes")
            .zip(std::mem::take(&mut container.mounts))
        {
            add_options(entry, &mut mount)?;
            if self.rules == Rules::Compose {
                self.create_host_path(entry, &mut mount);
                match self.is_local(entry) {
                    true => uploads.push((entry, mount)),
                    false => container.mounts.push(mount),
                }
                continue;
            }
            if mount.r#type() == Type::Volume && mount.source.is_empty() {
                self.context.warn(entry.problem(format!(
                    "each new task gets an empty volume at {}, and the old one is deleted; for data, use a named volume",
                    mount.target
                )));
            }
            let source = entry.part("source").node.map(|it| &it.value);
            // The data of a running service is there, so a copy must not take its place.
            let mut running = self.running(name).into_iter().flat_map(|it| &it.mounts);
            match source {
                Some(Value::Local(_)) if !running.any(|it| it.source == mount.source) => {
                    uploads.push((entry, mount))
                }
                _ => container.mounts.push(mount),
            }
        }
        for entry in service.items("tmpfs") {
            container.mounts.push(tmpfs(entry)?);
            let options = entry.as_str().split([':', ',']);
            for option in options.filter(|option| IDLE.contains(option)) {
                self.context.warn(
                    entry.problem(format!("`{option}` has no effect on the tmpfs of a task")),
                );
            }
        }
        // An inner mount hides the files of an outer one, so it goes first.
        uploads.sort_by(|a, b| b.1.target.cmp(&a.1.target));
        uploads
            .into_iter()
            .try_for_each(|(entry, mount)| match self.rules {
                Rules::Compose => self.add_local(name, entry, mount, container),
                Rules::Swarm => self.copy(entry, &mount, container),
            })
    }

    /// Lets the node create a missing directory where Compose does.
    fn create_host_path(&mut self, entry: View<'a>, mount: &mut Mount) {
        if mount.r#type() != Type::Bind {
            return;
        }
        let is_socket = mount.source.ends_with(".sock");
        let bind = entry.node.and_then(|node| node.get("bind"));
        if bind.is_some()
            && entry.part("bind").boolean("create_host_path") != Some(false)
            && !is_socket
        {
            mount.bind_options.get_or_insert_default().createmountpoint = true;
        }
        let directory = &self.project.directory;
        if !self.is_local(entry)
            && directory.parent().is_some()
            && Path::new(&mount.source).starts_with(directory)
        {
            self.context.warn(entry.problem(format!(
                "{} stays a path of the nodes, because the cluster has its data there; your own files are not uploaded",
                mount.source
            )));
        }
    }
}

fn add_options(entry: View<'_>, mount: &mut Mount) -> Result<()> {
    match mount.r#type() {
        Type::Bind => {
            let (bind, mut options) = (entry.part("bind"), mount.bind_options.unwrap_or_default());
            // Only on request: a task that moves would otherwise start with an empty directory.
            options.createmountpoint = bind.flag("create_host_path");
            match bind.part("recursive").as_str() {
                "disabled" => options.nonrecursive = true,
                "writable" => options.readonlynonrecursive = true,
                "readonly" => options.readonlyforcerecursive = true,
                _ => {}
            }
            mount.bind_options = Some(options).filter(|it| *it != BindOptions::default());
        }
        Type::Tmpfs => {
            if let Some(mode) = entry.part("tmpfs").number("mode")? {
                mount.tmpfs_options.get_or_insert_default().mode = mode;
            }
        }
        Type::Volume if entry.part("volume").flag("nocopy") => {
            mount.volume_options.get_or_insert_default().nocopy = true
        }
        _ => {}
    }
    Ok(())
}

/// The options that each tmpfs has.
const DEFAULTS: [&str; 8] = [
    "", "rw", "noexec", "nosuid", "nodev", "relatime", "async", "defaults",
];
/// The options that Swarm has no field for. A file system in memory gains nothing from them.
const IDLE: [&str; 3] = ["noatime", "nodiratime", "sync"];

/// Reads `TARGET[:OPTIONS]`.
fn tmpfs(entry: View<'_>) -> Result<Mount> {
    let (target, list) = entry
        .as_str()
        .split_once(':')
        .unwrap_or((entry.as_str(), ""));
    let mut mount = Mount {
        r#type: Type::Tmpfs.into(),
        target: target.to_owned(),
        ..Default::default()
    };
    let (mut options, mut others) = (TmpfsOptions::default(), Vec::new());
    for option in list.split(',') {
        let wrong = || entry.problem(format!("a tmpfs cannot have the option `{option}`"));
        match option.split_once('=') {
            Some(("size", size)) => {
                options.size_bytes = units::memory(size).map_err(|_| wrong())?
            }
            Some(("mode", mode)) => {
                options.mode = u32::from_str_radix(mode, 8).map_err(|_| wrong())?
            }
            Some((name @ ("uid" | "gid"), id)) => others.push(vec![name, id]),
            None if option == "exec" => others.push(vec![option]),
            None if option == "ro" => mount.readonly = true,
            None if DEFAULTS.contains(&option) || IDLE.contains(&option) => {}
            _ => return Err(wrong()),
        }
    }
    if !others.is_empty() {
        options.options = serde_json::json!(others).to_string();
    }
    mount.tmpfs_options = Some(options).filter(|it| *it != TmpfsOptions::default());
    Ok(mount)
}
