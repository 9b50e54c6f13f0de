//! Mounts of containers.

use skep_proto::v1::{
    self,
    mount::{
        BindOptions, Consistency, TmpfsOptions, Type, VolumeOptions, bind_options::Propagation,
    },
};

use super::{Invalid, values, words};
use crate::api;

pub(super) fn to_json(mount: &v1::Mount) -> api::Mount {
    let consistency = match mount.consistency() {
        Consistency::Default => String::new(),
        _ => words::word::<Consistency>(mount.consistency),
    };
    api::Mount {
        r#type: words::word::<Type>(mount.r#type),
        source: mount.source.clone(),
        target: mount.target.clone(),
        read_only: mount.readonly,
        consistency,
        bind_options: mount.bind_options.as_ref().map(|options| api::BindOptions {
            propagation: words::word::<Propagation>(options.propagation),
            non_recursive: options.nonrecursive,
            create_mountpoint: options.createmountpoint,
            read_only_non_recursive: options.readonlynonrecursive,
            read_only_force_recursive: options.readonlyforcerecursive,
        }),
        volume_options: mount
            .volume_options
            .as_ref()
            .map(|options| api::VolumeOptions {
                no_copy: options.nocopy,
                labels: options.labels.clone(),
                subpath: options.subpath.clone(),
                driver_config: options.driver_config.as_ref().map(values::driver),
            }),
        tmpfs_options: mount
            .tmpfs_options
            .as_ref()
            .map(|options| api::TmpfsOptions {
                size_bytes: options.size_bytes,
                mode: options.mode,
                options: further_options(&options.options),
            }),
    }
}

pub(super) fn from_json(mount: api::Mount) -> Result<v1::Mount, Invalid> {
    // An engine drops empty options. Otherwise, responses would show a propagation mode that the client never set.
    let bind = mount.bind_options;
    let bind = bind.filter(|options| *options != api::BindOptions::default());
    Ok(v1::Mount {
        r#type: words::number::<Type>("MountType", &mount.r#type)?,
        source: mount.source,
        target: mount.target,
        readonly: mount.read_only,
        bind_options: bind.map(bind_options).transpose()?,
        volume_options: mount.volume_options.map(|options| VolumeOptions {
            nocopy: options.no_copy,
            labels: options.labels,
            driver_config: options.driver_config.map(values::driver_from_json),
            subpath: options.subpath,
        }),
        tmpfs_options: mount.tmpfs_options.map(|options| TmpfsOptions {
            size_bytes: options.size_bytes,
            mode: options.mode,
            options: match options.options {
                none if none.is_empty() => String::new(),
                some => serde_json::json!(some).to_string(),
            },
        }),
        consistency: words::number::<Consistency>("Consistency", &mount.consistency)?,
    })
}

fn bind_options(options: api::BindOptions) -> Result<BindOptions, Invalid> {
    Ok(BindOptions {
        propagation: words::number::<Propagation>("MountPropagation", &options.propagation)?,
        nonrecursive: options.non_recursive,
        createmountpoint: options.create_mountpoint,
        readonlynonrecursive: options.read_only_non_recursive,
        readonlyforcerecursive: options.read_only_force_recursive,
    })
}

/// Parses the options of a tmpfs mount, which the control API stores as one string. Engines write a JSON list of lists.
/// Clients of the control API write a list such as `exec,uid=5`.
fn further_options(text: &str) -> Vec<Vec<String>> {
    if let Ok(options) = serde_json::from_str::<Option<Vec<Vec<String>>>>(text) {
        return options.unwrap_or_default();
    }
    let options = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    let words = |option: &str| option.splitn(2, '=').map(str::to_owned).collect();
    options.map(words).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_in_memory_are_read_in_both_forms() {
        let expected = [vec!["exec".to_owned()], vec!["uid".into(), "5".into()]];
        assert_eq!(further_options(r#"[["exec"],["uid","5"]]"#), expected);
        assert_eq!(further_options("exec, uid=5"), expected);
        assert!(further_options("").is_empty());
        assert!(
            further_options("null").is_empty(),
            "an engine writes null if there are no options"
        );
    }

    #[test]
    fn empty_bind_options_are_none() {
        let bind_options = Some(api::BindOptions::default());
        let mount = api::Mount {
            bind_options,
            ..Default::default()
        };
        assert_eq!(from_json(mount).unwrap().bind_options, None);
    }
}
