//! The settings with which a service means in a cluster what it means under Compose.

use skep_model::{
    executor::PROCESS_IMAGE,
    https,
    labels::{
        self, AFFINITIES, COMPOSE, DOMAIN, DOMAIN_ALLOW, DOMAIN_PASSWORD, DOMAIN_PORT,
        DOMAIN_PROTOCOL, DOMAIN_REDIRECT, FAILOVER, NETWORK_OF, Owner, PAUSE, SHARED, STACK,
        STANDBY,
    },
    routes,
    service::{container, is_job},
    template,
    volume::{anonymous, is_single},
};
use skep_proto::v1::{
    RestartPolicy, ServiceSpec, Task, mount::Type, restart_policy::RestartCondition,
};

use super::{Converter, container_of, view::View};
use crate::problem::Result;

/// The labels of a service that no release with the rules of Compose has known without giving them effect under `labels`.
const ALWAYS_MOVED: [&str; 9] = [
    STANDBY.name,
    PAUSE.name,
    FAILOVER.name,
    DOMAIN.name,
    DOMAIN_PORT.name,
    DOMAIN_PROTOCOL.name,
    DOMAIN_REDIRECT.name,
    DOMAIN_PASSWORD.name,
    DOMAIN_ALLOW.name,
];

/// The parts of the update policy that a file has chosen. A deploy chooses the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chosen {
    /// `update_config.order`.
    pub order: bool,
    /// `update_config.failure_action`.
    pub failure_action: bool,
    /// `update_config.parallelism` or `update_config.delay`.
    pub pace: bool,
    /// `rollback_config.order`.
    pub rollback_order: bool,
}

impl Chosen {
    pub(super) fn of(service: View<'_>) -> Self {
        let has =
            |config: &str, key: &str| service.part("deploy").part(config).present(key).is_some();
        Self {
            order: has("update_config", "order"),
            failure_action: has("update_config", "failure_action"),
            pace: has("update_config", "parallelism") || has("update_config", "delay"),
            rollback_order: has("rollback_config", "order"),
        }
    }
}

impl<'a> Converter<'a> {
    pub(super) fn add_meaning(&mut self, service: View<'a>, spec: &mut ServiceSpec) -> Result<()> {
        if !self.has_deploy && service.peek("restart").is_empty() && !is_job(spec) {
            let condition = RestartCondition::OnFailure.into();
            spec.task_mut().restart = Some(RestartPolicy {
                condition,
                ..Default::default()
            });
        }
        if !["host"].contains(&service.peek("network_mode")) {
            spec.endpoint.get_or_insert_default().ports = self.compose_ports(service)?;
        }
        self.fix_addresses(service, spec)?;
        let shared = spec.annotations_mut().labels.remove(SHARED.name);
        self.move_service_labels(service, spec);
        let owner = self.network_owner(service, spec)?;
        let (name, stack) = (
            spec.annotations().name.clone(),
            spec.annotations().labels.get(STACK).cloned(),
        );
        if routes::lacks_port(spec)
            && let Some(port) = https::choose_exposed(&service.texts("expose"))
        {
            https::set_default_port(spec, port);
        }
        let container = container_of(spec);
        for (label, value) in [
            (
                COMPOSE.name,
                (container.image != PROCESS_IMAGE).then(|| "true".to_owned()),
            ),
            (SHARED.name, shared),
            (NETWORK_OF.name, owner),
        ] {
            container
                .labels
                .extend(value.map(|value| (label.to_owned(), value)));
        }
        if container.command.is_empty() && service.present("entrypoint").is_some() {
            container.command.push(String::new());
        }
        container.env.iter_mut().for_each(keep_braces);
        for mount in &mut container.mounts {
            if mount.r#type() == Type::Volume && mount.source.is_empty() && !mount.readonly {
                anonymous::keep(mount, &name, stack.as_deref());
            }
        }
        Ok(())
    }

    /// Gives the service its labels from under `labels`. A file without `deploy:` has only those, and adding that key
    /// would change its restarts.
    fn move_service_labels(&mut self, service: View<'a>, spec: &mut ServiceSpec) {
        let running = self.running.get(&*spec.annotations().name);
        let running = running.and_then(|stored| container(stored.spec().task()));
        for label in labels::names(Owner::Service) {
            let Some(value) = container_of(spec).labels.get(label).cloned() else {
                continue;
            };
            // An unchanged file must not begin to move tasks or to run jobs.
            if !ALWAYS_MOVED.contains(&label)
                && running.is_some_and(|old| old.labels.get(label) == Some(&value))
            {
                self.context.warn(service.part("labels").problem(format!(
                    "the label {label} has had no effect here so far; to apply it, change its value or move it to `deploy.labels`"
                )));
                continue;
            }
            container_of(spec).labels.remove(label);
            spec.annotations_mut()
                .labels
                .entry(label.to_owned())
                .or_insert(value);
        }
    }

    fn fix_addresses(&mut self, service: View<'a>, spec: &mut ServiceSpec) -> Result<()> {
        for (key, attachment) in service.part("networks").entries() {
            let Some(address) = attachment.present("ipv4_address") else {
                continue;
            };
            if !is_single(spec) {
                return Err(address.problem(
                    "only one task can have this address; remove `ipv4_address`, or run \
                     one replica",
                ));
            }
            let name = self.network_name(key);
            let networks = spec.task_mut().networks.iter_mut();
            for network in networks.filter(|network| network.target == name) {
                network.addresses = vec![address.as_str().to_owned()];
            }
        }
        Ok(())
    }

    /// Applies `network_mode: service:NAME`, and returns the name of that service in the cluster.
    fn network_owner(&self, service: View<'a>, spec: &mut ServiceSpec) -> Result<Option<String>> {
        let Some(owner) = service.peek("network_mode").strip_prefix("service:") else {
            return Ok(None);
        };
        if spec
            .endpoint
            .as_ref()
            .is_some_and(|endpoint| !endpoint.ports.is_empty())
        {
            let text = format!(
                "a service that shares another service's network has no ports of its own; publish them in `{owner}`"
            );
            return Err(service.part("ports").problem(text));
        }
        let owner = self.full_name(owner);
        spec.task_mut().networks.clear();
        let rules = spec
            .annotations_mut()
            .labels
            .entry(AFFINITIES.name.to_owned())
            .or_default();
        rules.extend((!rules.is_empty()).then_some(','));
        *rules += &format!("service=={owner}");
        Ok(Some(owner))
    }
}

/// Keeps a node from expanding a value, unless it has Swarm's own placeholders.
fn keep_braces(text: &mut String) {
    let is_meant = [".Service.", ".Node.", ".Task."]
        .iter()
        .any(|field| text.contains(field));
    if text.contains("{{")
        && !(is_meant
            && template::expand_value(text, &Task::default(), &Default::default()).is_ok())
    {
        *text = text.replace("{{", r#"{{"{{"}}"#);
    }
}
