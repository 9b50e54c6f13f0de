//! Describes, stops and starts the containers that Docker Compose has created in an engine.

use std::{
    collections::{BTreeSet, HashMap},
    path::Path,
    time::Duration,
};

use bollard::{
    models::{
        ContainerInspectResponse, ContainerUpdateBody, HealthStatusEnum, MountPoint, RestartPolicy,
        VolumeCreateRequest,
    },
    query_parameters::{InspectImageOptions, ListContainersOptions, ListContainersOptionsBuilder},
};
use futures_util::future::try_join_all;
use skep_model::image::Reference;
use skep_proto_internal::adoption::{
    ComposeContainer, ComposeMount, ComposePort, ComposeProject, compose_mount::Kind,
};
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::{
    compose_networks::neighbours,
    engine::{Engine, failure, found},
    pins,
    writers::LABEL_PROJECT,
};
use crate::executor::{Failure, container::LABEL_TASK};

/// The number of containers of a project.
const MAX_CONTAINERS: usize = 500;
/// The longest `stop_grace_period` that is awaited.
const STOP_TIMEOUT: Duration = Duration::from_secs(3600);
/// The time for which a container waits until its dependencies are healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the containers of a project, except those of `docker compose run`.
pub(crate) async fn find(engine: &Engine, name: &str) -> Result<ComposeProject, Failure> {
    let filters = HashMap::from([("label", vec![format!("{LABEL_PROJECT}={name}")])]);
    let options = ListContainersOptionsBuilder::new()
        .all(true)
        .filters(&filters);
    let listed = engine.docker().list_containers(Some(options.build())).await;
    let listed = listed.map_err(failure("cannot list containers"))?;
    if listed.len() > MAX_CONTAINERS {
        return Err(Failure::Fatal(format!(
            "the Compose project {name} has more than {MAX_CONTAINERS} containers"
        )));
    }
    let mut project = ComposeProject::default();
    let own = Vec::from_iter(listed.iter().filter_map(|summary| summary.id.clone()));
    // The oldest is last in the list, and the newest one tells where the project is now.
    for summary in listed.into_iter().rev() {
        let labels = summary.labels.unwrap_or_default();
        let label = |name: &str| {
            labels
                .get(&format!("com.docker.compose.{name}"))
                .map_or("", String::as_str)
        };
        // A container also inherits the project's name from an image that Compose has built.
        if labels.contains_key(LABEL_TASK) || label("oneoff") != "False" {
            continue;
        }
        let inspected = engine
            .docker()
            .inspect_container(&summary.id.unwrap_or_default(), None)
            .await;
        let Some(details) = found(inspected, "container")? else {
            continue;
        };
        let list = |name: &str| label(name).split(',').filter(|item| !item.is_empty());
        label("project.working_dir").clone_into(&mut project.directory);
        project.env_files = list("project.environment_file")
            .map(str::to_owned)
            .collect();
        project.files = list("project.config_files").map(str::to_owned).collect();
        let networks = summary
            .network_settings
            .and_then(|settings| settings.networks);
        project.containers.push(ComposeContainer {
            neighbours: neighbours(engine, networks.unwrap_or_default().into_keys(), &own).await?,
            service: label("service").to_owned(),
            number: label("container-number").parse().unwrap_or(1),
            depends_on: list("depends_on")
                .filter_map(|entry| entry.split(':').next())
                .map(str::to_owned)
                .collect(),
            ..describe(engine, details).await?
        });
    }
    Ok(project)
}

async fn describe(
    engine: &Engine,
    details: ContainerInspectResponse,
) -> Result<ComposeContainer, Failure> {
    let (config, host) = (
        details.config.unwrap_or_default(),
        details.host_config.unwrap_or_default(),
    );
    let (image, image_id) = (
        config.image.unwrap_or_default(),
        details.image.unwrap_or_default(),
    );
    let stored = found(
        engine
            .docker()
            .inspect_image(&image_id, None::<InspectImageOptions>)
            .await,
        "image",
    )?
    .unwrap_or_default();
    let repository = |text: &str| {
        Reference::parse(text).map(|name| (name.registry().to_owned(), name.repository()))
    };
    let digest = stored
        .repo_digests
        .iter()
        .flatten()
        .find(|other| repository(other) == repository(&image));
    let defaults = stored.config.unwrap_or_default();
    let (default_env, default_labels) = (
        defaults.env.unwrap_or_default(),
        defaults.labels.unwrap_or_default(),
    );
    let overriding = |own: Option<Vec<String>>, default: Option<Vec<String>>| {
        own.filter(|own| Some(own) != default.as_ref())
            .unwrap_or_default()
    };
    let own = config
        .env
        .iter()
        .flatten()
        .filter(|entry| !default_env.contains(entry));
    let labels = config.labels.into_iter().flatten().filter(|(name, value)| {
        !name.starts_with("com.docker.") && default_labels.get(name) != Some(value)
    });
    let ports = host
        .port_bindings
        .into_iter()
        .flatten()
        .flat_map(|(target, bindings)| {
            let protocol = target
                .split_once('/')
                .map_or("tcp", |(_, protocol)| protocol)
                .to_owned();
            bindings.into_iter().flatten().filter_map(move |binding| {
                Some(ComposePort {
                    published: binding.host_port?.parse().ok().filter(|port| *port != 0)?,
                    address: binding.host_ip.unwrap_or_default(),
                    protocol: protocol.clone(),
                })
            })
        });
    let (policy, state) = (
        host.restart_policy.unwrap_or_default(),
        details.state.unwrap_or_default(),
    );
    let mut mounts = Vec::new();
    for mount in details.mounts.unwrap_or_default() {
        mounts.extend(describe_mount(engine, mount).await?);
    }
    Ok(ComposeContainer {
        id: details.id.unwrap_or_default(),
        name: details
            .name
            .unwrap_or_default()
            .trim_start_matches('/')
            .to_owned(),
        is_running: state.running == Some(true) || state.restarting == Some(true),
        digest: digest
            .and_then(|text| Some(text.split_once('@')?.1.to_owned()))
            .unwrap_or_default(),
        environment: own
            .filter_map(|entry| entry.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        labels: labels.collect(),
        entrypoint: overriding(config.entrypoint, defaults.entrypoint),
        user: config
            .user
            .filter(|user| Some(user) != defaults.user.as_ref())
            .unwrap_or_default(),
        command: overriding(config.cmd, defaults.cmd),
        ports: ports.collect(),
        restart_policy: policy.name.map(|name| name.to_string()).unwrap_or_default(),
        restart_attempts: policy.maximum_retry_count.unwrap_or_default(),
        image,
        image_id,
        mounts,
        ..Default::default()
    })
}

/// Returns `None` for a tmpfs.
async fn describe_mount(
    engine: &Engine,
    mount: MountPoint,
) -> Result<Option<ComposeMount>, Failure> {
    let (name, source) = (
        mount.name.unwrap_or_default(),
        mount.source.unwrap_or_default(),
    );
    let kind = match (&*name, &*source) {
        ("", "") => return Ok(None),
        ("", _) => Kind::Bind,
        _ => match found(engine.docker().inspect_volume(&name).await, "volume")? {
            Some(volume) if volume.driver == "local" && volume.options.is_empty() => Kind::Volume,
            _ => Kind::External,
        },
    };
    Ok(Some(ComposeMount {
        kind: kind.into(),
        name,
        source,
        target: mount.destination.unwrap_or_default(),
        is_writable: mount.rw != Some(false),
    }))
}

/// Returns the name of a running container outside of `own` that mounts `path` or a part of it.
pub(crate) async fn other_user(
    engine: &Engine,
    own: &[ComposeContainer],
    path: &Path,
) -> Result<Option<String>, Failure> {
    let listed = engine
        .docker()
        .list_containers(None::<ListContainersOptions>)
        .await;
    let mut others = listed
        .map_err(failure("cannot list containers"))?
        .into_iter();
    let user = others.find(|other| {
        let mut sources = other
            .mounts
            .iter()
            .flatten()
            .filter_map(|mount| mount.source.as_ref());
        own.iter()
            .all(|container| Some(&container.id) != other.id.as_ref())
            && pins::owner(other).is_none()
            && sources.any(|source| Path::new(source).starts_with(path))
    });
    Ok(user.map(|user| {
        user.names
            .unwrap_or_default()
            .concat()
            .trim_start_matches('/')
            .to_owned()
    }))
}

/// Groups containers so that each group depends only on earlier ones.
fn in_start_order(containers: &[ComposeContainer]) -> Vec<Vec<&ComposeContainer>> {
    let (mut waiting, mut groups) = (Vec::from_iter(containers), Vec::new());
    while !waiting.is_empty() {
        let services =
            BTreeSet::from_iter(waiting.iter().map(|container| container.service.clone()));
        let is_free = |container: &ComposeContainer| {
            !container
                .depends_on
                .iter()
                .any(|other| services.contains(other))
        };
        // Containers of different versions of a file can form a cycle.
        let has_free = waiting.iter().any(|container| is_free(container));
        groups.push(
            waiting
                .extract_if(.., |container| !has_free || is_free(container))
                .collect(),
        );
    }
    groups
}

pub(super) async fn set_policy(
    engine: &Engine,
    id: &str,
    name: &str,
    attempts: i64,
) -> Result<(), Failure> {
    let policy = RestartPolicy {
        name: name.parse().ok(),
        maximum_retry_count: Some(attempts),
    };
    let update = ContainerUpdateBody {
        restart_policy: Some(policy),
        ..Default::default()
    };
    found(
        engine.docker().update_container(id, update).await,
        "container",
    )
    .map(drop)
}

/// Stops containers, each before its dependencies. Not even a reboot starts them again.
pub(crate) async fn stop(engine: &Engine, containers: &[ComposeContainer]) -> Result<(), Failure> {
    try_join_all(
        containers
            .iter()
            .map(|container| set_policy(engine, &container.id, "no", 0)),
    )
    .await?;
    let docker = &engine.docker().clone().with_timeout(STOP_TIMEOUT);
    for group in in_start_order(containers).into_iter().rev() {
        let stops = group.into_iter().map(|container| async move {
            found(
                docker.stop_container(&container.id, None).await,
                "container",
            )
        });
        try_join_all(stops).await?;
    }
    Ok(())
}

/// Whether a mount is an anonymous volume, which has a random name of this length.
fn is_anonymous(mount: &ComposeMount) -> bool {
    mount.kind() == Kind::Volume && mount.name.len() == 64
}

/// Returns the paths of the anonymous volumes that have lost their containers. No new container would find them.
pub(crate) async fn dangling_sources(
    engine: &Engine,
    mounts: &[&ComposeMount],
) -> Result<Vec<String>, Status> {
    let mut sources = Vec::new();
    for mount in mounts.iter().filter(|mount| is_anonymous(mount)) {
        if engine.containers_on(&mount.name, true).await?.is_empty() {
            sources.push(mount.source.clone());
        }
    }
    Ok(sources)
}

/// Creates the named volumes of these mounts again, if the user has deleted them.
pub(crate) async fn restore_volumes(
    engine: &Engine,
    project: &str,
    mounts: &[&ComposeMount],
) -> Result<(), Failure> {
    for mount in mounts
        .iter()
        .filter(|mount| mount.kind() == Kind::Volume && !is_anonymous(mount))
    {
        let key = mount
            .name
            .strip_prefix(&format!("{project}_"))
            .unwrap_or(&mount.name);
        let labels = [(LABEL_PROJECT, project), ("com.docker.compose.volume", key)];
        let request = VolumeCreateRequest {
            name: Some(mount.name.clone()),
            labels: Some(
                labels
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
            ),
            ..Default::default()
        };
        if found(engine.docker().inspect_volume(&mount.name).await, "volume")?.is_none() {
            let created = engine.docker().create_volume(request).await;
            created.map_err(failure("cannot create a volume"))?;
        }
    }
    Ok(())
}

/// Gives containers their restart policies back, and starts those that have run.
pub(crate) async fn resume(
    engine: &Engine,
    containers: &[ComposeContainer],
) -> Result<(), Failure> {
    let mut started = Vec::<&ComposeContainer>::new();
    for group in in_start_order(containers) {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        for earlier in &started {
            while is_starting(engine, &earlier.id).await? && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
        }
        for container in group {
            set_policy(
                engine,
                &container.id,
                &container.restart_policy,
                container.restart_attempts,
            )
            .await?;
            if container.is_running {
                engine.start(&container.id).await?;
                started.push(container);
            }
        }
    }
    Ok(())
}

async fn is_starting(engine: &Engine, id: &str) -> Result<bool, Failure> {
    let state = engine.inspect(id).await?.unwrap_or_default();
    Ok(state.running && state.health == Some(HealthStatusEnum::STARTING))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_start_after_their_dependencies_and_a_cycle_starts_together() {
        let containers = [
            ("web", "app"),
            ("app", "db"),
            ("db", "gone"),
            ("a", "b"),
            ("b", "a"),
        ]
        .map(|(service, other)| ComposeContainer {
            service: service.into(),
            depends_on: vec![other.into()],
            ..Default::default()
        });
        let names = |group: Vec<&ComposeContainer>| {
            String::from_iter(group.iter().map(|container| &*container.service))
        };
        let order = Vec::from_iter(in_start_order(&containers).into_iter().map(names));
        assert_eq!(order, ["db", "app", "web", "ab"]);
    }
}
