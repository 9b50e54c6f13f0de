//! The spec that `docker stack deploy` gives a service.

use std::collections::BTreeSet;

use skep_model::stack::IMAGE;
use skep_proto::v1::{
    ContainerSpec, DiscreteGenericResource, Driver, GenericResource, GlobalJob, GlobalService,
    HealthConfig, Placement, PlacementPreference, Privileges, ReplicatedJob, ReplicatedService,
    ResourceRequirements, Resources, RestartPolicy, ServiceSpec, SpreadOver, TaskSpec,
    UpdateConfig,
    container_spec::{DnsConfig, Isolation, Ulimit},
    generic_resource::Resource,
    placement_preference::Preference,
    privileges::{CredentialSpec, credential_spec::Source},
    restart_policy::RestartCondition,
    service_spec::Mode,
    task_spec::Runtime,
    update_config::{FailureAction, UpdateOrder},
};

use super::{Converter, view::View};
use crate::problem::Result;

impl<'a> Converter<'a> {
    pub(super) fn swarm_spec(&mut self, name: &str, service: View<'a>) -> Result<ServiceSpec> {
        let deploy = service.part("deploy");
        let (resources, placement) = (deploy.part("resources"), deploy.part("placement"));
        let preference = |it: View<'_>| PlacementPreference {
            preference: Some(Preference::Spread(SpreadOver {
                spread_descriptor: it.text("spread"),
            })),
        };
        for entry in placement.items("preferences") {
            if !["node.labels.", "engine.labels."]
                .iter()
                .any(|start| entry.peek("spread").to_lowercase().starts_with(start))
            {
                self.context.warn(entry.problem(
                    "this preference has no effect; name a label, such as node.labels.zone",
                ));
            }
        }
        let task = TaskSpec {
            resources: Some(ResourceRequirements {
                limits: resources.present("limits").map(amounts).transpose()?,
                reservations: resources.present("reservations").map(amounts).transpose()?,
                ..Default::default()
            }),
            restart: restart_policy(service)?,
            placement: Some(Placement {
                constraints: placement.texts("constraints"),
                preferences: placement.items("preferences").map(preference).collect(),
                max_replicas: placement.number_or_zero("max_replicas_per_node")?,
                ..Default::default()
            }),
            log_driver: service.present("logging").map(|it| Driver {
                name: it.text("driver"),
                options: it.pairs("options"),
            }),
            networks: self.attachments(name, service),
            runtime: Some(Runtime::Container(self.container(name, service)?)),
            ..Default::default()
        };
        let mut spec = ServiceSpec {
            annotations: self.annotations(self.full_name(name), deploy),
            task: Some(task),
            mode: Some(mode(deploy)?),
            endpoint: Some(self.endpoint(name, service)?),
            update: deploy.present("update_config").map(rollout).transpose()?,
            rollback: deploy.present("rollback_config").map(rollout).transpose()?,
            ..Default::default()
        };
        spec.annotations_mut()
            .labels
            .insert(IMAGE.to_owned(), self.image(name, service));
        Ok(spec)
    }

    fn container(&mut self, name: &str, service: View<'a>) -> Result<ContainerSpec> {
        let ulimit = |(name, limit): (&str, View<'_>)| {
            Ok(Ulimit {
                name: name.to_owned(),
                soft: limit.number_or_zero("soft")?,
                hard: limit.number_or_zero("hard")?,
            })
        };
        let host = |it: View<'_>| {
            let (name, address) = it.as_str().split_once('=').unwrap_or_default();
            format!("{address} {name}")
        };
        let dns = DnsConfig {
            nameservers: service.texts("dns"),
            search: service.texts("dns_search"),
            options: Vec::new(),
        };
        let credentials = service.part("credential_spec");
        let source = credentials
            .present("file")
            .map(|it| Source::File(it.as_str().to_owned()));
        let source = source.or_else(|| {
            Some(Source::Registry(
                credentials.present("registry")?.as_str().to_owned(),
            ))
        });
        let added = capabilities(service, "cap_add");
        let mut dropped = capabilities(service, "cap_drop");
        dropped.retain(|it| !added.contains(it));
        let limits = service.part("deploy").part("resources").part("limits");
        Ok(ContainerSpec {
            image: self.image(name, service),
            labels: self.labels(service),
            command: service.texts("entrypoint"),
            args: service.texts("command"),
            env: environment(service),
            dir: service.text("working_dir"),
            user: service.text("user"),
            mounts: self.mounts(service)?,
            stop_grace_period: service.time("stop_grace_period"),
            secrets: self.secrets(service)?,
            configs: self.configs(service)?,
            tty: service.flag("tty"),
            hostname: service.text("hostname"),
            dns_config: Some(dns).filter(|it| *it != DnsConfig::default()),
            healthcheck: service.present("healthcheck").map(health).transpose()?,
            hosts: service.items("extra_hosts").map(host).collect(),
            open_stdin: service.flag("stdin_open"),
            read_only: service.flag("read_only"),
            stop_signal: service.text("stop_signal"),
            privileges: Some(Privileges {
                credential_spec: source.is_some().then_some(CredentialSpec { source }),
                ..Default::default()
            }),
            init: service.boolean("init"),
            isolation: service.word("isolation", Isolation::from_str_name, "ISOLATION_"),
            pids_limit: limits.number_or_zero("pids")?,
            sysctls: service.pairs("sysctls"),
            capability_add: added,
            capability_drop: dropped,
            ulimits: service
                .part("ulimits")
                .entries()
                .map(ulimit)
                .collect::<Result<_>>()?,
            oom_score_adj: service.number_or_zero("oom_score_adj")?,
            ..Default::default()
        })
    }
}

/// Returns `NAME=VALUE` for each variable. One without a value removes that of the image.
pub(super) fn environment(owner: View<'_>) -> Vec<String> {
    let variable = |(name, value): (&str, View<'_>)| match value.node {
        Some(_) => format!("{name}={}", value.as_str()),
        None => name.to_owned(),
    };
    let mut all: Vec<_> = owner.part("environment").entries().map(variable).collect();
    all.sort();
    all
}

fn capabilities(service: View<'_>, key: &str) -> Vec<String> {
    let name = |it: View<'_>| {
        format!(
            "CAP_{}",
            it.as_str().trim().to_uppercase().trim_start_matches("CAP_")
        )
    };
    let names: BTreeSet<_> = service.items(key).map(name).collect();
    match names.contains("CAP_ALL") {
        true => vec!["ALL".to_owned()],
        false => names.into_iter().collect(),
    }
}

fn health(check: View<'_>) -> Result<HealthConfig> {
    let health = HealthConfig {
        test: check.texts("test"),
        interval: check.time("interval"),
        timeout: check.time("timeout"),
        retries: check.number_or_zero("retries")?,
        start_period: check.time("start_period"),
        start_interval: check.time("start_interval"),
    };
    Ok(match check.flag("disable") {
        true => HealthConfig {
            test: vec!["NONE".to_owned()],
            ..Default::default()
        },
        false => health,
    })
}

fn mode(deploy: View<'_>) -> Result<Mode> {
    let given = deploy.number("replicas")?;
    let replicas = given.unwrap_or(1);
    Ok(match deploy.part("mode").as_str() {
        "global" | "global-job" if given.is_some() => {
            return Err(deploy
                .part("replicas")
                .problem("a global service has one task on each node; remove `replicas`"));
        }
        "global" => Mode::Global(GlobalService {}),
        "global-job" => Mode::GlobalJob(GlobalJob {}),
        "replicated-job" => job(replicas),
        _ => Mode::Replicated(ReplicatedService { replicas }),
    })
}

pub(super) fn job(tasks: u64) -> Mode {
    Mode::ReplicatedJob(ReplicatedJob {
        max_concurrent: tasks,
        total_completions: tasks,
    })
}

pub(super) fn nano_cpus(owner: View<'_>) -> i64 {
    (owner.float("cpus") * 1e9).round() as i64
}

fn amounts(amounts: View<'_>) -> Result<Resources> {
    let generic = |it: View<'_>| {
        let it = it.part("discrete_resource_spec");
        let (kind, value) = (it.text("kind"), it.number_or_zero("value")?);
        let resource = Some(Resource::DiscreteResourceSpec(DiscreteGenericResource {
            kind,
            value,
        }));
        Ok(GenericResource { resource })
    };
    Ok(Resources {
        nano_cpus: nano_cpus(amounts),
        memory_bytes: amounts.number_or_zero("memory")?,
        generic: amounts
            .items("generic_resources")
            .map(generic)
            .collect::<Result<_>>()?,
    })
}

fn restart_policy(service: View<'_>) -> Result<Option<RestartPolicy>> {
    let restart = service.part("restart");
    let condition = |word| match word {
        "no" | "none" => RestartCondition::None,
        "on-failure" => RestartCondition::OnFailure,
        _ => RestartCondition::Any,
    };
    if let Some(policy) = service.part("deploy").present("restart_policy") {
        return Ok(Some(RestartPolicy {
            condition: condition(policy.part("condition").as_str()).into(),
            delay: policy.time("delay"),
            max_attempts: policy.number_or_zero("max_attempts")?,
            window: policy.time("window"),
        }));
    }
    let (word, attempts) = restart
        .as_str()
        .split_once(':')
        .unwrap_or((restart.as_str(), "0"));
    match (word, attempts.parse()) {
        // `docker stack deploy` ignores `no`.
        ("" | "no" | "false", Ok(0)) => Ok(None),
        ("always" | "unless-stopped" | "on-failure", Ok(max_attempts)) => Ok(Some(RestartPolicy {
            condition: condition(word).into(),
            max_attempts,
            ..Default::default()
        })),
        _ => Err(restart.problem(
            "`restart` must be one of no, always, unless-stopped, on-failure, on-failure:ATTEMPTS",
        )),
    }
}

fn rollout(config: View<'_>) -> Result<UpdateConfig> {
    Ok(UpdateConfig {
        parallelism: config.number("parallelism")?.unwrap_or(1),
        delay: Some(config.time("delay").unwrap_or_default()),
        failure_action: config.word("failure_action", FailureAction::from_str_name, ""),
        monitor: config
            .time("monitor")
            .filter(|it| *it != Default::default()),
        max_failure_ratio: config.float("max_failure_ratio") as f32,
        order: config.word("order", UpdateOrder::from_str_name, ""),
    })
}
