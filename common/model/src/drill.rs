//! A drill: a cluster that was restored to rehearse a disaster recovery, and must have no effect outside.

use skep_proto::v1::{Cluster, Mount, Task, TaskSpec, mount::Type};

pub use crate::labels::repository::Repository;
use crate::{
    docker_socket,
    host_access::HostAccess,
    labels::{DRILL_REPOSITORIES, Labels, USES_REPOSITORY, Value as _, socket::Socket},
    service::container,
    volume::directory,
};

/// The label of a drill, with the ID of the original cluster. The leader also gives it to each task, with the
/// repositories that the task may reach.
pub const DRILL: &str = "skep.drill";

/// The label of a drill with the time of its backup.
pub const BACKUP_TIME: &str = "skep.drill.backup-time";

/// The label of a drill with the digest of the state in its archive.
pub const ARCHIVE: &str = "skep.drill.archive";

/// The variable that each container of a drill has.
pub const VARIABLE: &str = "SKEP_DRILL=1";

/// Returns the ID of the original, if a cluster is a drill.
pub fn original(cluster: &Cluster) -> Option<&str> {
    let labels = &cluster.spec().annotations().labels;
    labels.get(DRILL).map(String::as_str)
}

/// Returns the value of [`DRILL`] for a task whose service has these labels. `None` if the cluster is no drill.
pub fn task_label(cluster: &Cluster, service: &Labels) -> Option<String> {
    original(cluster)?;
    let allowed = cluster
        .spec()
        .annotations()
        .labels
        .get(DRILL_REPOSITORIES.name);
    let allowed = allowed.filter(|_| USES_REPOSITORY.get(service) == Some(true));
    Some(allowed.cloned().unwrap_or_default())
}

/// Returns the only addresses outside that a task may reach. `None` if it is not part of a drill.
pub fn allowed(task: &Task) -> Option<Vec<Repository>> {
    let text = task.annotations().labels.get(DRILL)?;
    Some(Vec::<Repository>::parse(text).unwrap_or_default())
}

/// Returns the setting with which a task could get past the isolation of its network.
pub fn obstacle(task: &TaskSpec) -> Option<&'static str> {
    let spec = container(task)?;
    let is_powerful = |name: &String| {
        let name = name.to_uppercase();
        ["ALL", "NET_ADMIN", "SYS_ADMIN"].contains(&name.trim_start_matches("CAP_"))
    };
    let has_host_socket = docker_socket::has_mount(task)
        && Socket::of(task).is_ok_and(|socket| socket == Socket::Host);
    match () {
        () if HostAccess::asked(spec).privileged => Some("it is privileged"),
        () if spec.capability_add.iter().any(is_powerful) => Some("it may change its firewall"),
        () if has_host_socket => Some("it controls the Docker engine of its host"),
        () if spec.mounts.iter().any(is_remote) => Some("it mounts the storage of production"),
        () => None,
    }
}

/// Whether the host would connect to a file server or a storage plugin for a mount.
fn is_remote(mount: &Mount) -> bool {
    let options = mount.volume_options.as_ref();
    let driver = options.and_then(|options| options.driver_config.as_ref());
    mount.r#type() == Type::Cluster
        || driver.is_some_and(|driver| {
            let is_in_memory = driver
                .options
                .get("type")
                .is_some_and(|kind| kind == "tmpfs");
            let is_here =
                driver.options.is_empty() || is_in_memory || directory::of(mount).is_some();
            !matches!(&*driver.name, "" | "local") || !is_here
        })
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, Driver, task_spec::Runtime};

    use super::*;
    use crate::labels::PRIVILEGED;

    #[test]
    fn only_a_service_that_asks_for_the_repositories_gets_them() {
        let (mut cluster, mut task) = (Cluster::default(), Task::default());
        let asking = Labels::from([(USES_REPOSITORY.name.into(), "true".into())]);
        assert_eq!(
            (task_label(&cluster, &asking), allowed(&task)),
            (None, None)
        );
        let labels = &mut cluster.spec_mut().annotations_mut().labels;
        labels.insert(DRILL.into(), "production".into());
        labels.insert(DRILL_REPOSITORIES.name.into(), "s3.example.com:443".into());
        for (service, count) in [(Labels::new(), 0), (asking, 1)] {
            let value = task_label(&cluster, &service).unwrap();
            task.annotations_mut().labels.insert(DRILL.into(), value);
            assert_eq!(allowed(&task).unwrap().len(), count);
        }
    }

    #[test]
    fn a_task_that_could_get_outside_is_named() {
        let volume = |name: &str, options: &[(&str, &str)]| {
            let mut mount = Mount::default();
            mount.set_type(Type::Volume);
            mount.volume_options.get_or_insert_default().driver_config = Some(Driver {
                name: name.into(),
                options: options
                    .iter()
                    .map(|&(key, value)| (key.into(), value.into()))
                    .collect(),
            });
            ContainerSpec {
                mounts: vec![mount],
                ..ContainerSpec::default()
            }
        };
        let capable = |name: &str| ContainerSpec {
            capability_add: vec![name.into()],
            ..ContainerSpec::default()
        };
        let privileged = ContainerSpec {
            labels: [(PRIVILEGED.name.into(), "true".into())].into(),
            ..ContainerSpec::default()
        };
        for (spec, is_named) in [
            (volume("local", &[]), false),
            (volume("", &[("type", "tmpfs")]), false),
            (volume("", &[("o", "bind"), ("device", "/opt/db")]), false),
            (volume("", &[("type", "nfs")]), true),
            (volume("rexray", &[]), true),
            (capable("CAP_CHOWN"), false),
            (capable("cap_net_admin"), true),
            (privileged, true),
        ] {
            let task = TaskSpec {
                runtime: Some(Runtime::Container(spec)),
                ..TaskSpec::default()
            };
            assert_eq!(obstacle(&task).is_some(), is_named, "{task:?}");
        }
    }
}
