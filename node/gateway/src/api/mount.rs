use super::{Driver, Map};
use crate::json::object;

object! {
    /// A mount of a container.
    Mount {
        omit "Type" r#type: String,
        omit "Source" source: String,
        omit "Target" target: String,
        omit "ReadOnly" read_only: bool,
        omit "Consistency" consistency: String,
        omit "BindOptions" bind_options: Option<BindOptions>,
        omit "VolumeOptions" volume_options: Option<VolumeOptions>,
        omit "TmpfsOptions" tmpfs_options: Option<TmpfsOptions>,
    }

    /// Options of a bind mount.
    BindOptions {
        omit "Propagation" propagation: String,
        omit "NonRecursive" non_recursive: bool,
        omit "CreateMountpoint" create_mountpoint: bool,
        omit "ReadOnlyNonRecursive" read_only_non_recursive: bool,
        omit "ReadOnlyForceRecursive" read_only_force_recursive: bool,
    }

    /// Options of a volume mount.
    VolumeOptions {
        omit "NoCopy" no_copy: bool,
        omit "Labels" labels: Map,
        omit "Subpath" subpath: String,
        omit "DriverConfig" driver_config: Option<Driver>,
    }

    /// Options of a tmpfs mount. Each option is a name, or a name and a value.
    TmpfsOptions {
        omit "SizeBytes" size_bytes: i64,
        omit "Mode" mode: u32,
        omit "Options" options: Vec<Vec<String>>,
    }
}
