//! The settings that Swarm has no field for: privileged containers, devices, and the size of `/dev/shm`.
//!
//! Labels of the container set these. They are part of the task's spec, so a change replaces the tasks.
//!
//! Earlier versions let teams with limited rights set any label. So the labels that give rights on the host count only
//! in a spec with a mark, which the leader adds when it accepts them. No version has let a team set that mark.

use skep_proto::v1::{ContainerSpec, ResourceReference, TaskSpec};

use crate::{
    compose,
    labels::{
        COMPOSE, DEVICES, Device, NETWORK_OF, Owner, PRIVILEGED, SETTINGS, SHM_SIZE, problem,
    },
    service::container,
};

/// The ID of the reference that marks a spec. Docker's API does not show references, and dispatchers skip this type.
const MARK: &str = "skep.host-access";

/// The settings of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostAccess {
    /// Whether the container has all capabilities and devices, and no filter for system calls.
    pub privileged: bool,
    /// The devices that it has in addition to the usual ones.
    pub devices: Vec<Device>,
    /// The size of `/dev/shm` in bytes.
    pub shm_size: Option<i64>,
}

impl HostAccess {
    /// Returns what the labels of a container ask for. A value that cannot be read counts as absent.
    pub fn asked(spec: &ContainerSpec) -> Self {
        Self {
            privileged: PRIVILEGED.get(&spec.labels).unwrap_or_default(),
            devices: DEVICES.get(&spec.labels).unwrap_or_default(),
            shm_size: SHM_SIZE.get(&spec.labels).map(|size| size.0),
        }
    }

    /// Returns what a task gets.
    ///
    /// # Errors
    /// When a value cannot be read, or the leader has not accepted it.
    pub fn granted(task: &TaskSpec) -> Result<Self, String> {
        let Some(spec) = container(task) else {
            return Ok(Self::default());
        };
        let mut labels = spec.labels.iter();
        if let Some(why) = labels.find_map(|(name, value)| problem(Owner::Container, name, value)) {
            return Err(why);
        }
        if rights(task).is_some() && !is_marked(task) {
            return Err(format!(
                "a Docker manager or an older swarmd has stored the label {PRIVILEGED}, {DEVICES} or {NETWORK_OF} without checking who \
                 set it; remove it from the service, and set it again"
            ));
        }
        Ok(Self::asked(spec))
    }

    /// Whether the container has none of these settings.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns the labels of Skep that a container has, with any value, besides those that only mark its rules or size
/// its `/dev/shm`.
pub fn labels(spec: &ContainerSpec) -> impl Iterator<Item = &'static str> {
    let settings = SETTINGS.iter();
    let settings = settings.filter(|setting| {
        setting.owners.contains(&Owner::Container)
            && ![COMPOSE.name, SHM_SIZE.name].contains(&setting.name)
    });
    settings
        .map(|setting| setting.name)
        .filter(|name| spec.labels.contains_key(*name))
}

/// The settings that give rights on the host, or in the network of another task.
#[derive(Default, PartialEq)]
struct Rights {
    privileged: bool,
    devices: Vec<Device>,
    network_of: Option<String>,
}

fn rights(task: &TaskSpec) -> Option<Rights> {
    let HostAccess {
        privileged,
        devices,
        ..
    } = HostAccess::asked(container(task)?);
    let network_of = compose::network_owner(task);
    Some(Rights {
        privileged,
        devices,
        network_of,
    })
    .filter(|rights| *rights != Rights::default())
}

fn is_marked(task: &TaskSpec) -> bool {
    let mut references = task.resource_references.iter();
    references.any(|it| it.resource_id == MARK)
}

/// Gives a spec its mark, or removes it. Unchanged labels keep the state that they have in `stored`. Returns whether the
/// spec has new rights.
pub fn admit(task: &mut TaskSpec, stored: Option<&TaskSpec>) -> bool {
    let asked = rights(task);
    let is_new = asked.is_some() && asked != stored.and_then(rights);
    task.resource_references.retain(|it| it.resource_id != MARK);
    if is_new || (asked.is_some() && stored.is_some_and(is_marked)) {
        task.resource_references.push(ResourceReference {
            resource_id: MARK.to_owned(),
            ..Default::default()
        });
    }
    is_new
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::task_spec::Runtime;

    use super::*;

    fn task(labels: &[(&str, &str)]) -> TaskSpec {
        let labels = labels.iter().map(|&(a, b)| (a.to_owned(), b.to_owned()));
        TaskSpec {
            runtime: Some(Runtime::Container(ContainerSpec {
                labels: labels.collect(),
                ..Default::default()
            })),
            ..Default::default()
        }
    }

    #[test]
    fn a_label_from_before_an_upgrade_gives_no_rights() {
        let stored = task(&[(PRIVILEGED.name, "true")]);
        let mut changed = task(&[(PRIVILEGED.name, "true"), ("other", "")]);
        assert!(!admit(&mut changed, Some(&stored)));
        for spec in [&stored, &changed] {
            assert!(HostAccess::granted(spec).unwrap_err().contains("again"));
        }
    }

    #[test]
    fn accepted_rights_last_as_long_as_their_labels() {
        let mut stored = task(&[(DEVICES.name, "/dev/fuse")]);
        assert!(admit(&mut stored, None));
        assert_eq!(HostAccess::granted(&stored).unwrap().devices.len(), 1);
        let mut again = task(&[(DEVICES.name, "/dev/fuse")]);
        assert!(!admit(&mut again, Some(&stored)));
        assert_eq!(again, stored, "the same request replaces no task");
        again.runtime = task(&[]).runtime;
        admit(&mut again, Some(&stored));
        assert_eq!(again, task(&[]));
    }
}
