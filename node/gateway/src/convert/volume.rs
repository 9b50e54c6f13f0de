//! Cluster volumes, which a CSI plugin creates.

use skep_proto::v1::{
    self,
    volume_access_mode::{AccessType, BlockVolume, MountVolume, Scope, Sharing},
    volume_publish_status,
    volume_spec::VolumeAvailability,
};

use super::{Invalid, values, words};
use crate::api;

/// A volume as `GET /volumes` returns it.
pub fn to_json(volume: &v1::Volume) -> api::Volume {
    let (meta, spec) = (volume.meta(), volume.spec());
    let created_at = values::time(meta.created_at.as_ref());
    let driver = spec.driver.clone().unwrap_or_default();
    let statuses = volume
        .publish_status
        .iter()
        .map(|status| api::PublishStatus {
            node_id: status.node_id.clone(),
            state: words::word::<volume_publish_status::State>(status.state),
            publish_context: status.publish_context.clone(),
        });
    let info = volume.volume_info.as_ref();
    api::Volume {
        cluster_volume: Some(api::ClusterVolume {
            id: volume.id.clone(),
            version: values::version(meta.version()),
            created_at: created_at.clone(),
            updated_at: values::time(meta.updated_at.as_ref()),
            spec: spec_to_json(spec),
            publish_status: statuses.collect(),
            info: info.map(|info| api::VolumeInfo {
                capacity_bytes: info.capacity_bytes,
                volume_context: info.volume_context.clone(),
                volume_id: info.volume_id.clone(),
                accessible_topology: topologies(&info.accessible_topology),
            }),
        }),
        created_at,
        driver: driver.name,
        labels: spec.annotations().labels.clone(),
        mountpoint: String::new(),
        name: spec.annotations().name.clone(),
        options: driver.options,
        scope: "global".to_owned(),
    }
}

fn spec_to_json(spec: &v1::VolumeSpec) -> api::ClusterVolumeSpec {
    let requirements = spec.accessibility_requirements.as_ref();
    let capacity = spec.capacity_range.as_ref();
    let secrets = spec.secrets.iter().map(|secret| api::VolumeSecret {
        key: secret.key.clone(),
        secret: secret.secret.clone(),
    });
    api::ClusterVolumeSpec {
        group: spec.group.clone(),
        access_mode: spec.access_mode.as_ref().map(access_mode),
        accessibility_requirements: requirements.map(|it| api::TopologyRequirement {
            requisite: topologies(&it.requisite),
            preferred: topologies(&it.preferred),
        }),
        capacity_range: capacity.map(|range| api::CapacityRange {
            required_bytes: range.required_bytes,
            limit_bytes: range.limit_bytes,
        }),
        secrets: secrets.collect(),
        availability: words::word::<VolumeAvailability>(spec.availability),
    }
}

fn access_mode(mode: &v1::VolumeAccessMode) -> api::AccessMode {
    let (mount_volume, block_volume) = match &mode.access_type {
        None => (None, None),
        Some(AccessType::Block(_)) => (None, Some(api::BlockVolume {})),
        Some(AccessType::Mount(mount)) => {
            let (fs_type, mount_flags) = (mount.fs_type.clone(), mount.mount_flags.clone());
            let mount = api::MountVolume {
                fs_type,
                mount_flags,
            };
            (Some(mount), None)
        }
    };
    api::AccessMode {
        scope: words::word::<Scope>(mode.scope),
        sharing: words::word::<Sharing>(mode.sharing),
        mount_volume,
        block_volume,
    }
}

fn topologies(topologies: &[v1::Topology]) -> Vec<api::Topology> {
    topologies.iter().map(values::topology).collect()
}

/// Converts the body of `POST /volumes/create` to a volume spec for the control API.
///
/// # Errors
/// Fails if an enum value is unknown.
pub fn spec_from_json(volume: api::VolumeCreate) -> Result<v1::VolumeSpec, Invalid> {
    let spec = volume.cluster_volume_spec.unwrap_or_default();
    let topologies = |topologies: Vec<api::Topology>| {
        let topologies = topologies.into_iter();
        let topologies = topologies.map(|api::Topology { segments }| v1::Topology { segments });
        topologies.collect()
    };
    let requirements = spec.accessibility_requirements;
    let secrets = spec.secrets.into_iter().map(|secret| v1::VolumeSecret {
        key: secret.key,
        secret: secret.secret,
    });
    Ok(v1::VolumeSpec {
        annotations: values::annotations(volume.name, volume.labels),
        group: spec.group,
        driver: Some(v1::Driver {
            name: volume.driver,
            options: volume.driver_opts,
        }),
        access_mode: spec.access_mode.map(access_mode_from_json).transpose()?,
        secrets: secrets.collect(),
        accessibility_requirements: requirements.map(|it| v1::TopologyRequirement {
            requisite: topologies(it.requisite),
            preferred: topologies(it.preferred),
        }),
        capacity_range: spec.capacity_range.map(|range| v1::CapacityRange {
            required_bytes: range.required_bytes,
            limit_bytes: range.limit_bytes,
        }),
        availability: availability(&spec.availability)?,
    })
}

/// Returns the spec of a volume after an update. Only the availability can change. All other fields are copied from
/// `current`.
///
/// # Errors
/// Fails if the availability is not known.
pub fn update_from_json(
    update: api::VolumeUpdate,
    current: v1::VolumeSpec,
) -> Result<v1::VolumeSpec, Invalid> {
    let spec = update.spec.unwrap_or_default();
    Ok(v1::VolumeSpec {
        availability: availability(&spec.availability)?,
        ..current
    })
}

fn availability(word: &str) -> Result<i32, Invalid> {
    words::number::<VolumeAvailability>("Availability", word)
}

fn access_mode_from_json(mode: api::AccessMode) -> Result<v1::VolumeAccessMode, Invalid> {
    let block = mode.block_volume.map(|_| AccessType::Block(BlockVolume {}));
    let mount = mode.mount_volume.map(|mount| {
        AccessType::Mount(MountVolume {
            fs_type: mount.fs_type,
            mount_flags: mount.mount_flags,
        })
    });
    Ok(v1::VolumeAccessMode {
        scope: words::number::<Scope>("Scope", &mode.scope)?,
        sharing: words::number::<Sharing>("Sharing", &mode.sharing)?,
        access_type: mount.or(block),
    })
}
