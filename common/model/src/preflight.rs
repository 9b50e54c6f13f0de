//! The container that a node creates to check a spec. It never starts, and must leave no trace.

use std::path::{Path, PathBuf};

use skep_proto::v1::{
    ContainerSpec, Mount, ServiceSpec, Task, Version, config_reference, mount::Type,
    secret_reference, task_spec::Runtime,
};

use crate::{
    host_access::HostAccess,
    labels::{COMPOSE, Device},
};

/// The `PATH` of a container whose image and spec have none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Removes the references to objects that a deploy may still have to create. A tmpfs marks the place of each file.
pub fn drop_references(spec: &mut ServiceSpec) {
    spec.annotations_mut()
        .labels
        .remove(crate::labels::DOMAIN_PASSWORD.name);
    let task = spec.task_mut();
    task.networks.clear();
    let Some(Runtime::Container(container)) = &mut task.runtime else {
        return;
    };
    let secrets = container
        .secrets
        .drain(..)
        .filter_map(|secret| secret.target);
    let secrets = secrets
        .map(|secret_reference::Target::File(file)| Path::new("/run/secrets").join(file.name));
    let configs = container
        .configs
        .drain(..)
        .filter_map(|config| match config.target? {
            config_reference::Target::File(file) => Some(Path::new("/").join(file.name)),
            config_reference::Target::Runtime(_) => None,
        });
    container
        .mounts
        .extend(secrets.chain(configs).map(|target| Mount {
            r#type: Type::Tmpfs.into(),
            target: target.to_string_lossy().into_owned(),
            ..Default::default()
        }));
}

/// Removes from a task everything that would create or change data. Returns the paths that its mounts would cover.
pub fn isolate(task: &mut Task) -> Vec<PathBuf> {
    // A job gets no named volumes for those of its image.
    task.job_iteration = Some(Version::default());
    let Some(Runtime::Container(container)) = &mut task.spec_mut().runtime else {
        return Vec::new();
    };
    let covered = Vec::from_iter(
        container
            .mounts
            .iter()
            .map(|mount| PathBuf::from(&mount.target)),
    );
    container.mounts.retain(must_exist);
    // An engine looks for a device only at the start, but for the source of a mount at once.
    for (number, device) in HostAccess::asked(container).devices.into_iter().enumerate() {
        if let Device::Path { source, .. } = device {
            container.mounts.push(Mount {
                r#type: Type::Bind.into(),
                source,
                target: format!("/device-{number}"),
                readonly: true,
                ..Default::default()
            });
        }
    }
    // A proxy must not discover the container.
    container.labels.retain(|label, _| label == COMPOSE.name);
    container.init = None;
    if is_covered(Path::new("/etc/passwd"), &covered)
        || is_covered(Path::new("/etc/group"), &covered)
    {
        forget_user(container);
    }
    covered
}

fn forget_user(container: &mut ContainerSpec) {
    container.user = "0:0".to_owned();
    container.groups.clear();
}

/// Whether a mount needs a path that the host has already. The node provides a socket of the Docker API itself.
fn must_exist(mount: &Mount) -> bool {
    mount.r#type() == Type::Bind
        && !mount.source.ends_with(".sock")
        && !mount
            .bind_options
            .is_some_and(|options| options.createmountpoint)
}

fn is_covered(path: &Path, covered: &[PathBuf]) -> bool {
    covered.iter().any(|target| path.starts_with(target))
}

/// Returns the paths of which an image needs one to run `program`. `None` if a mount could provide the program.
pub fn program_paths(
    program: &str,
    environment: &[String],
    working_dir: &Path,
    covered: &[PathBuf],
) -> Option<Vec<PathBuf>> {
    let search = environment
        .iter()
        .rev()
        .find_map(|entry| entry.strip_prefix("PATH="));
    let start = Path::new("/").join(working_dir);
    let paths = match program.contains('/') {
        true => vec![start.join(program)],
        false => search
            .unwrap_or(DEFAULT_PATH)
            .split(':')
            .map(|directory| start.join(directory).join(program))
            .collect(),
    };
    let is_unknown =
        |path: &PathBuf| is_covered(path, covered) || path.iter().any(|part| part == "..");
    (!paths.iter().any(is_unknown)).then_some(paths)
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{FileTarget, SecretReference, TaskSpec, mount::BindOptions};

    use super::*;
    use crate::service::container;

    #[test]
    fn a_program_is_looked_for_unless_a_mount_may_have_it() {
        let environment = ["PATH=/bin:/opt".to_owned()];
        for (program, covered, expected) in [
            ("sh", "/data", Some(&["/bin/sh", "/opt/sh"][..])),
            ("sh", "/opt", None),
            ("./run", "/data", Some(&["/app/run"][..])),
            ("./run", "/app", None),
            ("../data/run", "/data", None),
            ("/run.sh", "/run.sh", None),
        ] {
            let found = program_paths(program, &environment, Path::new("/app"), &[covered.into()]);
            assert_eq!(
                found,
                expected.map(|paths| paths.iter().map(PathBuf::from).collect()),
                "{program} {covered}"
            );
        }
    }

    #[test]
    fn only_mounts_that_create_nothing_stay() {
        let mount = |kind: Type, source: &str, createmountpoint| Mount {
            r#type: kind.into(),
            source: source.into(),
            target: format!("/to/{source}"),
            bind_options: Some(BindOptions {
                createmountpoint,
                ..Default::default()
            }),
            ..Default::default()
        };
        let target = secret_reference::Target::File(FileTarget {
            name: "/etc/passwd".into(),
            ..Default::default()
        });
        let runtime = Runtime::Container(ContainerSpec {
            user: "app".into(),
            secrets: vec![SecretReference {
                target: Some(target),
                ..Default::default()
            }],
            mounts: vec![
                mount(Type::Volume, "data", false),
                mount(Type::Bind, "new", true),
                mount(Type::Bind, "old", false),
            ],
            ..Default::default()
        });
        let mut spec = ServiceSpec {
            task: Some(TaskSpec {
                runtime: Some(runtime),
                ..Default::default()
            }),
            ..Default::default()
        };
        drop_references(&mut spec);
        let mut task = Task {
            spec: spec.task.map(Into::into),
            ..Default::default()
        };
        assert_eq!(isolate(&mut task).len(), 4);
        let left = container(task.spec()).unwrap();
        assert_eq!(left.mounts, [mount(Type::Bind, "old", false)]);
        assert_eq!((&*left.user, left.secrets.len()), ("0:0", 0));
    }
}
