//! Converts mounts.

use bollard::models::{
    Mount, MountBindOptions, MountBindOptionsPropagationEnum as Propagates, MountTmpfsOptions,
    MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig,
};
use skep_proto::v1::{
    self,
    mount::{Consistency, Type, bind_options::Propagation},
};

use super::{Requirement, map, text};
use crate::executor::container::tmpfs_options;

pub(super) fn convert(
    mounts: &[v1::Mount],
    requirements: &mut Vec<Requirement>,
) -> Result<Vec<Mount>, String> {
    mounts
        .iter()
        .map(|mount| one(mount, requirements))
        .collect()
}

fn one(mount: &v1::Mount, requirements: &mut Vec<Requirement>) -> Result<Mount, String> {
    let target = &mount.target;
    let typ = match Type::try_from(mount.r#type) {
        Ok(Type::Bind) => MountType::BIND,
        Ok(Type::Volume) => MountType::VOLUME,
        Ok(Type::Tmpfs) => MountType::TMPFS,
        Ok(Type::Npipe) => {
            return Err(format!(
                "mount {target:?}: named pipes exist on Windows only"
            ));
        }
        Ok(Type::Cluster) => {
            return Err(format!(
                "mount {target:?}: the docker executor does not support cluster volumes"
            ));
        }
        Err(_) => {
            return Err(format!("mount {target:?} has an unknown type"));
        }
    };
    let tmpfs = mount.tmpfs_options.as_ref();
    Ok(Mount {
        target: Some(target.clone()),
        source: text(&mount.source),
        typ: Some(typ),
        read_only: mount.readonly.then_some(true),
        consistency: match mount.consistency() {
            Consistency::Default => None,
            Consistency::Consistent => Some("consistent".to_owned()),
            Consistency::Cached => Some("cached".to_owned()),
            Consistency::Delegated => Some("delegated".to_owned()),
        },
        bind_options: mount.bind_options.as_ref().map(|it| bind(it, requirements)),
        volume_options: mount
            .volume_options
            .as_ref()
            .map(|it| volume(it, requirements)),
        image_options: None,
        tmpfs_options: tmpfs.map(|it| memory(it, requirements)),
    })
}

fn bind(options: &v1::mount::BindOptions, requirements: &mut Vec<Requirement>) -> MountBindOptions {
    let mut asked = |asked: bool, what, since| {
        if asked {
            requirements.push(Requirement { what, since });
        }
        asked.then_some(true)
    };
    MountBindOptions {
        propagation: match options.propagation() {
            // This is also the value of a spec without a propagation. The engine defaults to it, except for a source
            // that overlaps the engine's data directory. There, it needs `rslave`.
            Propagation::Rprivate => None,
            Propagation::Private => Some(Propagates::PRIVATE),
            Propagation::Rshared => Some(Propagates::RSHARED),
            Propagation::Shared => Some(Propagates::SHARED),
            Propagation::Rslave => Some(Propagates::RSLAVE),
            Propagation::Slave => Some(Propagates::SLAVE),
        },
        non_recursive: asked(options.nonrecursive, "non-recursive bind mounts", 40),
        create_mountpoint: options.createmountpoint.then_some(true),
        read_only_non_recursive: asked(
            options.readonlynonrecursive,
            "non-recursive read-only bind mounts",
            44,
        ),
        read_only_force_recursive: asked(
            options.readonlyforcerecursive,
            "recursive read-only bind mounts",
            44,
        ),
    }
}

fn volume(
    options: &v1::mount::VolumeOptions,
    requirements: &mut Vec<Requirement>,
) -> MountVolumeOptions {
    let subpath = text(&options.subpath);
    if subpath.is_some() {
        requirements.push(Requirement {
            what: "a subpath of a volume",
            since: 45,
        });
    }
    let driver = options.driver_config.as_ref();
    MountVolumeOptions {
        no_copy: options.nocopy.then_some(true),
        labels: map(&options.labels),
        driver_config: driver.map(|driver| MountVolumeOptionsDriverConfig {
            name: text(&driver.name),
            options: map(&driver.options),
        }),
        subpath,
    }
}

fn memory(
    options: &v1::mount::TmpfsOptions,
    requirements: &mut Vec<Requirement>,
) -> MountTmpfsOptions {
    let further = tmpfs_options(&options.options);
    if !further.is_empty() {
        requirements.push(Requirement {
            what: "options of a tmpfs mount",
            since: 46,
        });
    }
    MountTmpfsOptions {
        size_bytes: (options.size_bytes != 0).then_some(options.size_bytes),
        mode: (options.mode != 0).then_some(options.mode.into()),
        options: (!further.is_empty()).then_some(further),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_types_are_refused() {
        for r#type in [Type::Npipe as i32, Type::Cluster as i32, 99] {
            let mount = v1::Mount {
                r#type,
                target: "/t".into(),
                ..Default::default()
            };
            let why = convert(&[mount], &mut Vec::new()).unwrap_err();
            assert!(why.contains("\"/t\""), "{why}");
        }
    }

    #[test]
    fn the_engine_chooses_the_default_propagation() {
        let options = v1::mount::BindOptions {
            createmountpoint: true,
            ..Default::default()
        };
        assert_eq!(bind(&options, &mut Vec::new()).propagation, None);
    }

    #[test]
    fn options_can_need_a_new_engine() {
        let mount = v1::Mount {
            r#type: Type::Volume as i32,
            source: "data".into(),
            volume_options: Some(v1::mount::VolumeOptions {
                nocopy: true,
                subpath: "a".into(),
                labels: [("k".to_owned(), "v".to_owned())].into(),
                driver_config: Some(v1::Driver {
                    name: "local".into(),
                    options: [("type".to_owned(), "tmpfs".to_owned())].into(),
                }),
            }),
            bind_options: Some(v1::mount::BindOptions {
                propagation: Propagation::Rslave as i32,
                ..Default::default()
            }),
            ..Default::default()
        };
        let mut requirements = Vec::new();
        let converted = convert(&[mount], &mut requirements).unwrap().remove(0);
        assert_eq!(requirements.len(), 1);
        let volume = converted.volume_options.unwrap();
        assert_eq!(volume.no_copy, Some(true));
        assert_eq!(volume.labels.unwrap()["k"], "v");
        let driver = volume.driver_config.unwrap();
        assert_eq!(driver.options.unwrap()["type"], "tmpfs");
        let bind = converted.bind_options.unwrap();
        assert_eq!(bind.propagation, Some(Propagates::RSLAVE));
    }
}
