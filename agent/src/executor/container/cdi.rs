//! Devices of the Container Device Interface (CDI). The tools of their vendors describe them in files on the node.
//!
//! A node reports them as generic resources of their kind, such as `nvidia.com/gpu`. So the scheduler gives each reserved
//! device to one task.

use std::{collections::BTreeSet, fs, path::Path};

use serde::Deserialize;
use skep_proto::v1::{self, generic_resource::Resource};

use crate::disk;

/// The directories with the descriptions. A device in the second one replaces one with the same name in the first.
const DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
const MAX_FILE: u64 = 16 << 20;

/// The devices of a node.
#[derive(Debug, Default)]
pub(crate) struct Catalogue {
    specs: Vec<Spec>,
    /// The reasons why files cannot be used.
    problems: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    kind: String,
    devices: Vec<Device>,
    /// These apply once if a container has any of the devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

/// The changes to a container that a device needs. A file with other edits is refused, because its devices would not work.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub(crate) struct Edits {
    pub(crate) env: Vec<String>,
    pub(crate) device_nodes: Vec<DeviceNode>,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) hooks: Vec<Hook>,
    pub(crate) additional_gids: Vec<u32>,
}

/// A device file. Missing numbers are those of the file on the host.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DeviceNode {
    pub(crate) path: String,
    pub(crate) host_path: Option<String>,
    pub(crate) r#type: Option<String>,
    pub(crate) major: Option<i64>,
    pub(crate) minor: Option<i64>,
    pub(crate) file_mode: Option<u32>,
    pub(crate) permissions: Option<String>,
    pub(crate) uid: Option<u32>,
    pub(crate) gid: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Mount {
    pub(crate) host_path: String,
    pub(crate) container_path: String,
    pub(crate) r#type: Option<String>,
    #[serde(default)]
    pub(crate) options: Vec<String>,
}

/// A program that the runtime starts at the step `hook_name`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hook {
    pub(crate) hook_name: String,
    pub(crate) path: String,
    pub(crate) args: Option<Vec<String>>,
    pub(crate) env: Option<Vec<String>>,
    pub(crate) timeout: Option<i64>,
}

impl Catalogue {
    /// Reads the files of this host. Blocks.
    pub(crate) fn load() -> Self {
        let mut catalogue = Self::default();
        for dir in DIRS {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            let paths: BTreeSet<_> = entries.map(|it| it.path()).collect();
            let is_spec = |it: &&std::path::PathBuf| {
                it.extension()
                    .is_some_and(|it| it == "json" || it == "yaml")
            };
            for path in paths.iter().filter(is_spec) {
                match read(path) {
                    Ok(spec) => catalogue.specs.push(spec),
                    Err(why) => catalogue
                        .problems
                        .push(format!("; {}: {why}", path.display())),
                }
            }
        }
        catalogue
    }

    /// Returns the edits for devices with names such as `nvidia.com/gpu=0`.
    pub(crate) fn edits(&self, names: &[String]) -> Result<Vec<&Edits>, String> {
        let mut all: Vec<&Edits> = Vec::new();
        for name in names {
            let (kind, short) = name.split_once('=').unwrap_or_default();
            let mut specs = self.specs.iter().rev().filter(|spec| spec.kind == kind);
            let found = specs
                .find_map(|spec| Some((spec, spec.devices.iter().find(|it| it.name == short)?)));
            let Some((spec, device)) = found else {
                return Err(format!(
                    "this node has no CDI device {name}; describe it in {}{}",
                    DIRS[0],
                    self.problems.concat()
                ));
            };
            for edits in [&spec.container_edits, &device.container_edits] {
                if !all.iter().any(|it| std::ptr::eq(*it, edits)) {
                    all.push(edits);
                }
            }
        }
        Ok(all)
    }

    /// Returns the devices that tasks can reserve. A vendor can list one under several names, such as `0`, its UUID and
    /// `all`. So each device file counts only for its smallest and first device.
    fn separate(&self) -> Vec<(&str, &str)> {
        let all = self.specs.iter().rev();
        let all = all.flat_map(|spec| spec.devices.iter().map(move |it| (&*spec.kind, it)));
        let mut all: Vec<_> = all.filter(|(_, it)| it.name != "all").collect();
        all.sort_by_key(|(_, it)| it.container_edits.device_nodes.len());
        let (mut taken, mut names) = (BTreeSet::new(), BTreeSet::new());
        for (kind, device) in all {
            let files = device.container_edits.device_nodes.iter();
            let files = files.map(|it| it.host_path.as_ref().unwrap_or(&it.path));
            // Different devices can have a file in common, such as that of their driver.
            let files: BTreeSet<_> = files.collect();
            let is_repeated = |other: &BTreeSet<_>| !other.is_empty() && other.is_subset(&files);
            if !taken.iter().any(is_repeated) && names.insert((kind, &*device.name)) {
                taken.insert(files);
            }
        }
        names.into_iter().collect()
    }

    /// Adds the devices to the description of the node. Kinds that the operator has listed stay as they are.
    pub(crate) fn describe(&self, description: &mut v1::NodeDescription) {
        let resources = &mut description.resources.get_or_insert_default().generic;
        let listed: BTreeSet<_> = resources.iter().filter_map(kind).collect();
        let new = self.separate().into_iter();
        let new = new.filter(|(kind, _)| !listed.contains(*kind));
        resources.extend(new.map(|(kind, name)| v1::GenericResource {
            resource: Some(Resource::NamedResourceSpec(v1::NamedGenericResource {
                kind: kind.to_owned(),
                value: name.to_owned(),
            })),
        }));
    }
}

fn read(path: &Path) -> Result<Spec, String> {
    let bytes = disk::read(path, MAX_FILE).map_err(|error| error.to_string())?;
    serde_saphyr::from_slice(&bytes.unwrap_or_default()).map_err(|error| {
        error
            .to_string()
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned()
    })
}

/// Returns the kind of a generic resource.
pub(crate) fn kind(resource: &v1::GenericResource) -> Option<String> {
    Some(match resource.resource.as_ref()? {
        Resource::NamedResourceSpec(it) => it.kind.clone(),
        Resource::DiscreteResourceSpec(it) => it.kind.clone(),
    })
}

/// Returns the names of the CDI devices that the scheduler has reserved for a task. Blocks briefly if there can be any.
pub(crate) fn reserved(task: &v1::Task) -> Vec<String> {
    let catalogue = std::cell::LazyCell::new(Catalogue::load);
    let is_cdi =
        |kind: &str| kind.contains('/') && catalogue.specs.iter().any(|it| it.kind == kind);
    let resources = task.assigned_generic_resources.iter();
    let names = resources.filter_map(|it| match &it.resource {
        Some(Resource::NamedResourceSpec(it)) if is_cdi(&it.kind) => {
            Some(format!("{}={}", it.kind, it.value))
        }
        _ => None,
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_with_several_names_is_reserved_once() {
        let device = |name: &str, files: &[&str]| {
            let files = Vec::from_iter(files.iter().map(|it| format!("{{path: {it}}}")));
            format!(
                "{{name: {name}, containerEdits: {{deviceNodes: [{}]}}}}",
                files.join(",")
            )
        };
        let devices = [
            device("both", &["/kfd", "/a", "/b"]),
            device("0", &["/kfd", "/a"]),
            device("1", &["/kfd", "/b"]),
            device("GPU-5e1f", &["/kfd", "/a"]),
            device("all", &["/c"]),
        ];
        let text = format!("{{kind: a.com/gpu, devices: [{}]}}", devices.join(","));
        let catalogue = Catalogue {
            specs: vec![serde_saphyr::from_str(&text).unwrap()],
            problems: Vec::new(),
        };
        assert_eq!(
            catalogue.separate(),
            [("a.com/gpu", "0"), ("a.com/gpu", "1")]
        );
    }
}
