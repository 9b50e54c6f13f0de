//! The mounts of a container.

use std::path::{Path, PathBuf};

use oci_spec::runtime::{Mount, MountBuilder};
use skep_model::{ability::is_shared, host_access::HostAccess};
use skep_proto::v1::{
    self,
    mount::{Type, bind_options::Propagation},
};

use super::{
    confinement::has_kernel,
    rootfs::clean,
    volumes::{Driver, Nested, Options, Source, Volume},
};
use crate::executor::container::{files::FileMount, tmpfs_options};

/// The file systems that every container has: the target, the type, the source, and the options.
const SYSTEM: [(&str, &str, &str, &[&str]); 7] = [
    ("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"]),
    (
        "/dev",
        "tmpfs",
        "tmpfs",
        &["nosuid", "strictatime", "mode=755", "size=65536k"],
    ),
    (
        "/dev/pts",
        "devpts",
        "devpts",
        &[
            "nosuid",
            "noexec",
            "newinstance",
            "ptmxmode=0666",
            "mode=0620",
            "gid=5",
        ],
    ),
    (
        "/dev/shm",
        "tmpfs",
        "shm",
        &["nosuid", "noexec", "nodev", "mode=1777"],
    ),
    (
        "/dev/mqueue",
        "mqueue",
        "mqueue",
        &["nosuid", "noexec", "nodev"],
    ),
    (
        "/sys",
        "sysfs",
        "sysfs",
        &["nosuid", "noexec", "nodev", "ro"],
    ),
    (
        "/sys/fs/cgroup",
        "cgroup",
        "cgroup",
        &["nosuid", "noexec", "nodev", "relatime", "ro"],
    ),
];

/// The default size of `/dev/shm` in bytes.
const SHM_SIZE: i64 = 64 << 20;

/// Converts the mounts of a service, and adds the volumes of its image. `volumes` is the directory for named volumes.
/// `own` is the directory for anonymous volumes, which are removed with the task. `root` has the files of the image.
/// Blocks.
pub(super) fn of_service(
    mounts: &[v1::Mount],
    of_image: &[String],
    volumes: &Path,
    own: &Path,
    root: &Path,
) -> Result<Vec<(Mount, Source)>, String> {
    let mut all: Vec<(Mount, Source)> = Vec::new();
    let has = |all: &[(Mount, Source)], target: &str| {
        let target = clean(Path::new(target));
        all.iter().any(|(mount, _)| *mount.destination() == target)
    };
    for (number, mount) in mounts.iter().enumerate() {
        let converted = match has(&all, &mount.target) {
            true => Err("another mount has the same target".to_owned()),
            false => convert(mount, volumes, own.join(number.to_string())),
        };
        all.push(converted.map_err(|why| format!("mount {:?}: {why}", mount.target))?);
    }
    for (number, target) in of_image.iter().enumerate() {
        let mount = v1::Mount {
            r#type: Type::Volume.into(),
            target: clean(Path::new(target)).to_string_lossy().into_owned(),
            ..Default::default()
        };
        if has(&all, target) {
            continue;
        }
        if let Some(nested) = Nested::find(mounts, target, volumes, Some(root)) {
            if let (_, Source::Volume(volume)) = &mut all[nested.mount]
                && !mounts[nested.mount].readonly
            {
                volume.nested.push(nested.path);
            }
        } else {
            let converted = convert(&mount, volumes, own.join(format!("image-{number}")));
            all.push(converted.map_err(|why| format!("volume {target:?} of the image: {why}"))?);
        }
    }
    Ok(all)
}

fn convert(mount: &v1::Mount, volumes: &Path, own: PathBuf) -> Result<(Mount, Source), String> {
    if !mount.target.starts_with('/') || mount.target.contains('\0') {
        return Err("the target is not an absolute path".to_owned());
    }
    let target = clean(Path::new(&mount.target));
    let (kind, path, options, source) = match Type::try_from(mount.r#type) {
        Ok(Type::Bind) => {
            let path = PathBuf::from(&mount.source);
            if !path.is_absolute() {
                return Err("the source is not an absolute path".to_owned());
            }
            let mut options = mount.bind_options.unwrap_or_default();
            // A private copy of the node's mounts would keep the root directories of ended containers in use.
            if options.propagation() == Propagation::Rprivate && volumes.starts_with(&path) {
                options.set_propagation(Propagation::Rslave);
            }
            let source = Source::Host {
                path: path.clone(),
                create: options.createmountpoint,
                shared: is_shared(mount),
            };
            (
                "bind",
                path,
                bind_options(mount.readonly, &options)?,
                source,
            )
        }
        Ok(Type::Volume) => {
            let volume = volume(mount, &target, volumes, own)?;
            let options = bind_options(mount.readonly, &Default::default())?;
            (
                "bind",
                volume.dir.clone(),
                options,
                Source::Volume(Box::new(volume)),
            )
        }
        Ok(Type::Tmpfs) => {
            let options = memory_options(mount.tmpfs_options.as_ref(), mount.readonly)?;
            ("tmpfs", "tmpfs".into(), options, Source::Memory)
        }
        Ok(Type::Npipe) => return Err("named pipes exist on Windows only".to_owned()),
        Ok(Type::Cluster) => {
            return Err("the oci executor does not support cluster volumes".to_owned());
        }
        Err(_) => return Err("its type is unknown".to_owned()),
    };
    Ok((build(&target, kind, &path, options)?, source))
}

fn volume(
    mount: &v1::Mount,
    target: &Path,
    volumes: &Path,
    own: PathBuf,
) -> Result<Volume, String> {
    let options = mount.volume_options.clone().unwrap_or_default();
    let driver = options.driver_config.unwrap_or_default();
    let is_named = !mount.source.is_empty();
    let (driver, local_options) = match driver.name.as_str() {
        "" if is_named && driver.options.is_empty() => (Driver::Any, None),
        "" | "local" => (Driver::Local, Options::of(&driver.options)?),
        _ if is_named => (Driver::Plugin(driver.name, driver.options), None),
        _ => return Err("the volume of a plugin needs a name".to_owned()),
    };
    let subpath = Some(PathBuf::from(options.subpath)).filter(|it| it != Path::new(""));
    let dir = match mount.source.as_str() {
        "" if subpath.is_some() => {
            return Err("an anonymous volume is new, so it has no subpath".to_owned());
        }
        "" => own,
        name if skep_model::volume::is_name(name) => volumes.join(name),
        _ => {
            return Err(
                "the name of the volume has characters other than a-z, 0-9, _, . and -".to_owned(),
            );
        }
    };
    Ok(Volume {
        dir,
        filled_from: (!options.nocopy).then(|| target.to_owned()),
        driver,
        options: local_options,
        subpath,
        labels: options.labels,
        nested: Vec::new(),
    })
}

/// Returns the file systems that every container has, except those that `own` would cover.
pub(super) fn system(own: &[Mount], access: &HostAccess) -> Result<Vec<Mount>, String> {
    let is_replaced = |target: &str| {
        own.iter()
            .any(|it| Path::new(target).starts_with(it.destination()))
    };
    let mounts = SYSTEM.iter().filter(|(target, ..)| !is_replaced(target));
    let mounts = mounts.map(|(target, kind, source, options)| {
        let options = options
            .iter()
            .filter(|it| !access.privileged || **it != "ro");
        let mut options: Vec<_> = options.map(|option| (*option).to_owned()).collect();
        if *target == "/dev/shm" {
            options.push(format!("size={}", access.shm_size.unwrap_or(SHM_SIZE)));
        }
        build(Path::new(target), kind, Path::new(source), options)
    });
    mounts.collect()
}

/// Returns the propagation of the root directory that lets the mounts have theirs.
pub(super) fn propagation(mounts: &[Mount], is_built_in: bool) -> Option<&'static str> {
    let has = |kind: &str| {
        let mut options = mounts.iter().flat_map(|it| it.options().iter().flatten());
        options.any(|it| it.trim_start_matches('r') == kind)
    };
    match (has("shared"), has("slave"), is_built_in) {
        (true, ..) => Some("shared"),
        (_, true, false) => Some("rslave"),
        // The built-in runtime ignores the propagation of each mount, and makes slaves of all by default.
        (_, false, true) => Some("private"),
        _ => None,
    }
}

/// Returns the read-only mount of a file. It can be a program, although `/run` of the host usually forbids that.
pub(super) fn of_file(file: &FileMount, is_built_in: bool) -> Result<Mount, String> {
    let exec = if is_built_in { "rexec" } else { "exec" };
    let options = ["bind", "rprivate", "ro", "nosuid", "nodev", exec].map(str::to_owned);
    build(
        &clean(Path::new(&file.target)),
        "bind",
        &file.source,
        options.into(),
    )
}

/// Returns the mount of a file that the node provides, such as `/etc/hosts`.
pub(super) fn of_node(target: &str, source: &Path, read_only: bool) -> Result<Mount, String> {
    let options = ["bind", "rprivate"]
        .into_iter()
        .chain(read_only.then_some("ro"));
    build(
        Path::new(target),
        "bind",
        source,
        options.map(str::to_owned).collect(),
    )
}

pub(super) fn build(
    target: &Path,
    kind: &str,
    source: &Path,
    options: Vec<String>,
) -> Result<Mount, String> {
    let mount = MountBuilder::default()
        .destination(target)
        .typ(kind)
        .source(source)
        .options(options);
    mount.build().map_err(|error| error.to_string())
}

fn bind_options(
    read_only: bool,
    options: &v1::mount::BindOptions,
) -> Result<Vec<String>, &'static str> {
    let propagation = match options.propagation() {
        Propagation::Rprivate => "rprivate",
        Propagation::Private => "private",
        Propagation::Rslave => "rslave",
        Propagation::Slave => "slave",
        Propagation::Rshared => "rshared",
        Propagation::Shared => "shared",
    };
    let bind = if options.nonrecursive {
        "bind"
    } else {
        "rbind"
    };
    let mut words = vec![bind, propagation];
    words.extend(read_only.then_some("ro"));
    // This also applies to mounts below the source.
    let is_recursive = !options.readonlynonrecursive && has_kernel(&[5, 12]);
    if options.readonlyforcerecursive && !is_recursive {
        return Err(
            "it cannot be made recursively read-only; that needs Linux 5.12, and no conflicting option",
        );
    }
    words.extend((read_only && is_recursive).then_some("rro"));
    Ok(words.into_iter().map(str::to_owned).collect())
}

fn memory_options(
    options: Option<&v1::mount::TmpfsOptions>,
    read_only: bool,
) -> Result<Vec<String>, String> {
    let read_only = if read_only { "ro" } else { "rw" };
    let mut words: Vec<_> = ["noexec", "nosuid", "nodev", read_only]
        .map(str::to_owned)
        .into();
    let Some(options) = options else {
        return Ok(words);
    };
    if options.size_bytes > 0 {
        words.push(format!("size={}", options.size_bytes));
    }
    if options.mode != 0 {
        words.push(format!("mode={:o}", options.mode & 0o7777));
    }
    // crun ignores an option that contradicts an earlier one.
    for option in tmpfs_options(&options.options) {
        // Runtimes would also obey `dev`, `suid` and `bind`, which give a container rights on the host.
        match &*option.join("=") {
            word @ ("exec" | "noexec") => word.clone_into(&mut words[0]),
            word => {
                return Err(format!(
                    "the tmpfs option {word:?} is not supported; only exec and noexec are"
                ));
            }
        }
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(mount: v1::Mount) -> Result<(Mount, Source), String> {
        let [volumes, own, root] = ["/volumes", "/own", "/root"].map(Path::new);
        let all = of_service(&[mount], &[], volumes, own, root);
        all.map(|mut all| all.remove(0))
    }

    fn mount(r#type: Type, source: &str) -> v1::Mount {
        v1::Mount {
            r#type: r#type as i32,
            source: source.to_owned(),
            target: "/data".to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn impossible_mounts_are_refused_with_their_target() {
        let driver = v1::mount::VolumeOptions {
            driver_config: Some(v1::Driver {
                name: "nfs".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        for wrong in [
            mount(Type::Bind, "srv"),
            mount(Type::Volume, "../x"),
            mount(Type::Volume, ".."),
            mount(Type::Volume, "a/b"),
            mount(Type::Npipe, ""),
            mount(Type::Cluster, "x"),
            v1::Mount {
                volume_options: Some(driver),
                ..mount(Type::Volume, "")
            },
        ] {
            let why = one(wrong).unwrap_err();
            assert!(why.starts_with("mount \"/data\": "), "{why}");
        }
        let relative = v1::Mount {
            target: "data".to_owned(),
            ..mount(Type::Bind, "/srv")
        };
        assert!(one(relative).is_err());
    }

    #[test]
    fn a_mount_above_the_state_directory_defaults_to_rslave() {
        for (source, asked, expected) in [
            ("/", Propagation::Rprivate, "rslave"),
            ("/", Propagation::Rshared, "rshared"),
            ("/srv", Propagation::Rprivate, "rprivate"),
        ] {
            let mut bind = mount(Type::Bind, source);
            bind.bind_options
                .get_or_insert_default()
                .set_propagation(asked);
            let options = one(bind).unwrap().0.options().clone().unwrap();
            assert!(options.contains(&expected.to_owned()), "{options:?}");
        }
    }

    #[test]
    fn options_of_a_tmpfs_give_no_rights() {
        for option in ["dev", "exec,suid", r#"[["rbind"]]"#] {
            let mut tmpfs = mount(Type::Tmpfs, "");
            tmpfs.tmpfs_options.get_or_insert_default().options = option.to_owned();
            assert!(one(tmpfs).unwrap_err().contains("only exec and noexec"));
        }
    }
}
