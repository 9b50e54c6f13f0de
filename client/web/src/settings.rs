//! The settings of a service as the page shows them.
//!
//! The values of environment variables and the options of drivers can contain passwords. They never reach a browser.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use skep_model::service::{container, service_networks};
use skep_proto::v1::{
    ContainerSpec, FileTarget, Mount, NetworkAttachmentConfig, Resources, ServiceSpec,
    config_reference, placement_preference::Preference, restart_policy::RestartCondition,
    secret_reference,
};

use crate::view::processors;

/// The settings of one version of a service.
#[derive(Debug, Serialize)]
pub struct Settings {
    command: Vec<String>,
    user: String,
    directory: String,
    /// The names of the environment variables.
    environment: Vec<String>,
    labels: BTreeMap<String, String>,
    container_labels: BTreeMap<String, String>,
    reserved: Amount,
    limit: Amount,
    constraints: Vec<String>,
    spread: Vec<String>,
    max_per_node: u64,
    restart: &'static str,
    max_restarts: u64,
    health_check: Vec<String>,
    capabilities: Vec<String>,
    read_only: bool,
    log_driver: String,
    mounts: Vec<MountView>,
    /// The aliases of the service, by the ID of the network.
    networks: BTreeMap<String, Vec<String>>,
    secrets: Vec<File>,
    configs: Vec<File>,
}

/// Processors, and bytes of memory. 0 means that nothing is set.
#[derive(Debug, Serialize)]
struct Amount {
    cpus: f64,
    memory: i64,
}

#[derive(Debug, Serialize)]
struct MountView {
    kind: String,
    source: String,
    target: String,
    read_only: bool,
}

/// The name of a secret or a config, and the name of its file in the container.
#[derive(Debug, Serialize)]
struct File {
    name: String,
    target: String,
}

impl From<&ServiceSpec> for Settings {
    fn from(spec: &ServiceSpec) -> Self {
        let (task, absent) = (spec.task(), ContainerSpec::default());
        let container = container(task).unwrap_or(&absent);
        let resources = task.resources.as_ref();
        let placement = task.placement.clone().unwrap_or_default();
        let spread = placement.preferences.iter().filter_map(|it| {
            let Preference::Spread(spread) = it.preference.as_ref()?;
            Some(spread.spread_descriptor.clone())
        });
        let secrets = container.secrets.iter().map(|it| match &it.target {
            Some(secret_reference::Target::File(target)) => file(&it.secret_name, Some(target)),
            None => file(&it.secret_name, None),
        });
        let configs = container.configs.iter().map(|it| match &it.target {
            Some(config_reference::Target::File(target)) => file(&it.config_name, Some(target)),
            _ => file(&it.config_name, None),
        });
        let networks = attachments(spec);
        let networks = networks.map(|it| (it.target.clone(), it.aliases.clone()));
        Self {
            command: container
                .command
                .iter()
                .chain(&container.args)
                .cloned()
                .collect(),
            user: container.user.clone(),
            directory: container.dir.clone(),
            environment: variables(spec).into_keys().map(str::to_owned).collect(),
            labels: spec.annotations().labels.clone(),
            container_labels: container.labels.clone(),
            reserved: amount(resources.and_then(|it| it.reservations.as_ref())),
            limit: amount(resources.and_then(|it| it.limits.as_ref())),
            constraints: placement.constraints.clone(),
            spread: spread.collect(),
            max_per_node: placement.max_replicas,
            restart: match task.restart.as_ref().map(|it| it.condition()) {
                Some(RestartCondition::None) => "none",
                Some(RestartCondition::OnFailure) => "on-failure",
                Some(RestartCondition::Any) | None => "any",
            },
            max_restarts: task.restart.as_ref().map_or(0, |it| it.max_attempts),
            health_check: container
                .healthcheck
                .iter()
                .flat_map(|it| &it.test)
                .cloned()
                .collect(),
            capabilities: container.capability_add.clone(),
            read_only: container.read_only,
            log_driver: task
                .log_driver
                .as_ref()
                .map_or("", |it| &it.name)
                .to_owned(),
            mounts: container.mounts.iter().map(MountView::from).collect(),
            networks: networks.collect(),
            secrets: secrets.collect(),
            configs: configs.collect(),
        }
    }
}

impl From<&Mount> for MountView {
    fn from(mount: &Mount) -> Self {
        Self {
            kind: mount.r#type().as_str_name().to_lowercase(),
            source: mount.source.clone(),
            target: mount.target.clone(),
            read_only: mount.readonly,
        }
    }
}

/// Returns the networks of a service. Old clients name them in the spec of the service.
pub fn attachments(spec: &ServiceSpec) -> impl Iterator<Item = &NetworkAttachmentConfig> {
    spec.task().networks.iter().chain(service_networks(spec))
}

/// Returns the names of the environment variables that both versions have, with different values.
pub fn changed_variables(old: &ServiceSpec, new: &ServiceSpec) -> BTreeSet<String> {
    let old = variables(old);
    let changed = variables(new).into_iter();
    let changed = changed.filter(|(name, value)| old.get(name).is_some_and(|old| old != value));
    changed.map(|(name, _)| name.to_owned()).collect()
}

fn variables(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    let all = container(spec.task()).into_iter().flat_map(|it| &it.env);
    all.map(|it| it.split_once('=').unwrap_or((it, "")))
        .collect()
}

fn amount(resources: Option<&Resources>) -> Amount {
    Amount {
        cpus: resources.map_or(0.0, |it| processors(it.nano_cpus)),
        memory: resources.map_or(0, |it| it.memory_bytes),
    }
}

fn file(name: &str, target: Option<&FileTarget>) -> File {
    File {
        name: name.to_owned(),
        target: target.map_or("", |it| &it.name).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        Driver, container_spec::PullOptions, mount::VolumeOptions, task_spec::Runtime,
    };

    use super::*;

    fn spec(env: &[&str]) -> ServiceSpec {
        let driver = Some(Driver {
            name: "cifs".to_owned(),
            options: [("o".to_owned(), "password=hunter2".to_owned())].into(),
        });
        let mut spec = ServiceSpec::default();
        spec.task_mut().log_driver = driver.clone();
        spec.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            env: env.iter().map(|it| it.to_string()).collect(),
            pull_options: Some(PullOptions {
                registry_auth: "hunter2".to_owned(),
            }),
            mounts: vec![Mount {
                volume_options: Some(VolumeOptions {
                    driver_config: driver,
                    ..Default::default()
                }),
                ..Default::default()
            }],
            ..Default::default()
        }));
        spec
    }

    #[test]
    fn passwords_of_variables_drivers_and_registries_are_left_out() {
        let settings = Settings::from(&spec(&["PASSWORD=hunter2=", "EMPTY"]));
        assert_eq!(settings.environment, ["EMPTY", "PASSWORD"]);
        let json = serde_json::to_string(&settings).unwrap();
        assert!(!json.contains("hunter2"), "{json}");
    }

    #[test]
    fn a_variable_with_another_value_is_named() {
        let (old, new) = (spec(&["A=1", "B=1", "C=1"]), spec(&["A=1", "B=2", "D=1"]));
        assert_eq!(Vec::from_iter(changed_variables(&old, &new)), ["B"]);
    }
}
