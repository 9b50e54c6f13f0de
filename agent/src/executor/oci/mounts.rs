//! The mounts of a container.

use std::path::{Component, Path, PathBuf};

use oci_spec::runtime::{Mount, MountBuilder};
use skep_proto::v1::{
    self,
    mount::{Type, bind_options::Propagation},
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
        &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"],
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

/// A directory that must exist before the container is created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A directory or file of the host. The flag tells whether a missing directory is created.
    Host(PathBuf, bool),
    /// A volume of this node. A new one gets the content of the image at this path, unless it is `None`.
    Volume(PathBuf, Option<PathBuf>),
}

/// The mounts that a service asks for.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceMounts {
    pub(super) mounts: Vec<Mount>,
    pub(super) sources: Vec<Source>,
}

/// Converts the mounts of a service. `volumes` is the directory for named volumes. `own` is the directory for anonymous
/// volumes, which are removed with the task.
pub(super) fn of_service(
    mounts: &[v1::Mount],
    volumes: &Path,
    own: &Path,
) -> Result<ServiceMounts, String> {
    let mut converted = ServiceMounts::default();
    for (number, mount) in mounts.iter().enumerate() {
        let target = &mount.target;
        let refused = |why: &str| format!("mount {target:?}: {why}");
        if !Path::new(target).is_absolute() || target.contains('\0') {
            return Err(refused("the target is not an absolute path"));
        }
        let read_only = if mount.readonly { "ro" } else { "rw" };
        let (kind, source, options) = match Type::try_from(mount.r#type) {
            Ok(Type::Bind) => {
                let path = PathBuf::from(&mount.source);
                if !path.is_absolute() {
                    return Err(refused("the source is not an absolute path"));
                }
                let options = mount.bind_options.unwrap_or_default();
                let create = options.createmountpoint;
                converted.sources.push(Source::Host(path.clone(), create));
                (
                    "bind",
                    path,
                    bind_options(mount.readonly, &options).map_err(refused)?,
                )
            }
            Ok(Type::Volume) => {
                let options = mount.volume_options.as_ref();
                check_volume(options).map_err(refused)?;
                let path = if mount.source.is_empty() {
                    own.join(number.to_string())
                } else if is_volume_name(&mount.source) {
                    volumes.join(&mount.source)
                } else {
                    return Err(refused(
                        "the name of the volume has other characters than a-z, 0-9, _, . and -",
                    ));
                };
                let no_copy = options.is_some_and(|options| options.nocopy);
                let copied = (!no_copy).then(|| PathBuf::from(target));
                converted.sources.push(Source::Volume(path.clone(), copied));
                ("bind", path, vec!["rbind".to_owned(), read_only.to_owned()])
            }
            Ok(Type::Tmpfs) => {
                let options = memory_options(mount.tmpfs_options.as_ref(), read_only);
                let options = options.map_err(|why| refused(&why))?;
                ("tmpfs", PathBuf::from("tmpfs"), options)
            }
            Ok(Type::Npipe) => return Err(refused("named pipes exist on Windows only")),
            Ok(Type::Cluster) => {
                return Err(refused("the oci executor does not support cluster volumes"));
            }
            Err(_) => return Err(refused("its type is unknown")),
        };
        converted
            .mounts
            .push(build(Path::new(target), kind, &source, options)?);
    }
    Ok(converted)
}

/// Returns the file systems that every container has.
pub(super) fn system() -> Result<Vec<Mount>, String> {
    let mounts = SYSTEM.iter().map(|(target, kind, source, options)| {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        build(Path::new(target), kind, Path::new(source), options)
    });
    mounts.collect()
}

/// Returns the number of directories that lead to the target of a mount.
pub(super) fn depth(mount: &Mount) -> usize {
    let parts = mount.destination().components();
    parts.fold(0, |depth, part| match part {
        Component::Normal(_) => depth + 1,
        Component::ParentDir => depth.saturating_sub(1),
        _ => depth,
    })
}

/// Returns the read-only mount of a file.
pub(super) fn of_file(file: &FileMount) -> Result<Mount, String> {
    let options = ["bind", "ro", "nosuid", "noexec", "nodev"].map(str::to_owned);
    build(
        Path::new(&file.target),
        "bind",
        &file.source,
        options.into(),
    )
}

/// Returns the writable mount of a file that the daemon has generated, such as `/etc/hosts`.
pub(super) fn of_generated(target: &str, source: &Path) -> Result<Mount, String> {
    let options = ["bind", "rprivate"].map(str::to_owned);
    build(Path::new(target), "bind", source, options.into())
}

fn build(target: &Path, kind: &str, source: &Path, options: Vec<String>) -> Result<Mount, String> {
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
        Propagation::Rshared | Propagation::Shared => {
            return Err(
                "the oci executor cannot share mounts of a container with the host; use rslave",
            );
        }
    };
    let bind = if options.nonrecursive {
        "bind"
    } else {
        "rbind"
    };
    let mut words = vec![bind, propagation, if read_only { "ro" } else { "rw" }];
    if read_only && !options.nonrecursive && !options.readonlynonrecursive {
        // This also applies to mounts below the source.
        words.push("rro");
    }
    Ok(words.into_iter().map(str::to_owned).collect())
}

fn check_volume(options: Option<&v1::mount::VolumeOptions>) -> Result<(), &'static str> {
    let Some(options) = options else {
        return Ok(());
    };
    if !options.subpath.is_empty() {
        return Err("the oci executor cannot mount a part of a volume");
    }
    let driver = options.driver_config.as_ref();
    if driver.is_some_and(|it| !matches!(it.name.as_str(), "" | "local") || !it.options.is_empty())
    {
        return Err("the oci executor only has the volume driver \"local\" without options");
    }
    Ok(())
}

/// Whether a name can be used for a directory. These are the rules of Docker.
fn is_volume_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let one = Path::new(name)
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    one && name.len() <= 255 && name.bytes().all(plain)
}

fn memory_options(
    options: Option<&v1::mount::TmpfsOptions>,
    read_only: &str,
) -> Result<Vec<String>, String> {
    let mut words: Vec<_> = ["noexec", "nosuid", "nodev", read_only]
        .map(str::to_owned)
        .into();
    let Some(options) = options else {
        return Ok(words);
    };
    if options.size_bytes > 0 {
        words.push(format!("size={}", options.size_bytes));
    }
    let mode = if options.mode == 0 {
        0o1777
    } else {
        options.mode & 0o7777
    };
    words.push(format!("mode={mode:o}"));
    for option in tmpfs_options(&options.options) {
        // Runtimes would also obey `dev`, `suid` and `bind`, which give a container rights on the host.
        match &*option.join("=") {
            word @ ("exec" | "noexec") => words.push(word.to_owned()),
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

    fn one(mount: v1::Mount) -> Result<(Vec<String>, Option<Source>), String> {
        let mut all = of_service(&[mount], Path::new("/volumes"), Path::new("/own"))?;
        let options = all.mounts.remove(0).options().clone();
        Ok((options.unwrap_or_default(), all.sources.pop()))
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
    fn each_type_has_its_source() {
        let (options, source) = one(mount(Type::Bind, "/srv")).unwrap();
        assert_eq!(options, ["rbind", "rprivate", "rw"]);
        assert_eq!(source, Some(Source::Host("/srv".into(), false)));
        let (options, _) = one(v1::Mount {
            readonly: true,
            ..mount(Type::Bind, "/srv")
        })
        .unwrap();
        assert_eq!(options, ["rbind", "rprivate", "ro", "rro"]);

        let copied = Some(PathBuf::from("/data"));
        let (_, source) = one(mount(Type::Volume, "db")).unwrap();
        assert_eq!(
            source,
            Some(Source::Volume("/volumes/db".into(), copied.clone()))
        );
        let (_, source) = one(mount(Type::Volume, "")).unwrap();
        assert_eq!(source, Some(Source::Volume("/own/0".into(), copied)));

        let tmpfs = v1::mount::TmpfsOptions {
            size_bytes: 4096,
            options: "exec".to_owned(),
            ..Default::default()
        };
        let tmpfs = v1::Mount {
            tmpfs_options: Some(tmpfs),
            ..mount(Type::Tmpfs, "")
        };
        let (options, source) = one(tmpfs).unwrap();
        assert_eq!(options[3..], ["rw", "size=4096", "mode=1777", "exec"]);
        assert_eq!(source, None);
    }

    #[test]
    fn impossible_mounts_are_refused_with_their_target() {
        let shared = v1::mount::BindOptions {
            propagation: Propagation::Rshared as i32,
            ..Default::default()
        };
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
                bind_options: Some(shared),
                ..mount(Type::Bind, "/srv")
            },
            v1::Mount {
                volume_options: Some(driver),
                ..mount(Type::Volume, "x")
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
    fn options_of_a_tmpfs_give_no_rights() {
        for option in ["dev", "exec,suid", r#"[["rbind"]]"#] {
            let mut tmpfs = mount(Type::Tmpfs, "");
            tmpfs.tmpfs_options.get_or_insert_default().options = option.to_owned();
            assert!(one(tmpfs).unwrap_err().contains("only exec and noexec"));
        }
    }
}
