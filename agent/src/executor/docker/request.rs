//! Converts a task to the requests that create its container.
//!
//! The conversion only reads the descriptions of CDI devices. It fails if no engine supports a setting of the task. [`ContainerRequest::check`] then
//! checks that the engine of this node is new enough.

mod devices;
mod mounts;
mod networks;
mod resources;
mod security;

/// Returns the name of an image in the engine. One from the cluster has its ID as its tag, because an engine with the
/// store of containerd gives it another ID.
pub(super) fn local_name(reference: &str) -> String {
    let own = cluster_image::parse(reference);
    let own = own.and_then(|it| Some(format!("{}:{}", it.name, it.digest?.split_once(':')?.1)));
    own.unwrap_or_else(|| reference.to_owned())
}

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use bollard::{
    ClientVersion,
    models::{ContainerCreateBody, HealthConfig, HostConfig, HostConfigLogConfig},
};
use skep_proto::v1::{self, container_spec::Isolation, task_spec};

pub(super) use self::networks::Attachment;
use skep_model::{cluster_image, host_access::HostAccess, https::PROXY, task::name};

use crate::{
    executor::container::{
        cdi, environment,
        files::{self, File},
        is_isolated, labels,
    },
    overlays::{self, Joined},
};

/// The network through which an engine leads containers out of overlay networks. They cannot reach each other in it.
pub(super) const GATEWAY_NETWORK: &str = "docker_gwbridge";

/// The default grace period in seconds. It is also the default of Docker.
const DEFAULT_GRACE: i32 = 10;

/// A container to create, and everything that must exist before that.
#[derive(Clone)]
pub(super) struct ContainerRequest {
    /// The name of the container. It is also the name of the task.
    pub(super) name: String,
    /// The container, without the mounts of `files`.
    pub(super) body: ContainerCreateBody,
    /// Secrets and configs.
    pub(super) files: Vec<File>,
    /// The networks to attach after the container was created. `body` contains the first one.
    pub(super) further: Vec<Attachment>,
    /// The overlay networks. They are [joined](Self::join) when the engine has them.
    pub(super) overlays: Vec<Joined>,
    /// The ingress network, if the container has another overlay network. It is attached after the start, because an
    /// engine may otherwise give the host name this address, which other services cannot reach.
    pub(super) ingress: Option<Joined>,
    /// Whether its only network is the engine's way out, which may not exist yet.
    pub(super) is_isolated: bool,
    /// Seconds between the stop signal and the kill.
    pub(super) grace: i32,
    /// The settings that older engines ignore.
    pub(super) requirements: Vec<Requirement>,
}

/// A setting that needs a newer version of the engine's API. Older engines ignore it silently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requirement {
    /// The name for users.
    what: &'static str,
    /// The first minor version of the API 1.x with this setting.
    pub(super) since: usize,
}

impl ContainerRequest {
    /// Converts a task.
    ///
    /// # Errors
    /// The settings that are invalid, or that this executor does not support.
    pub(super) fn new(task: &v1::Task) -> Result<Self, String> {
        let spec = match &task.spec().runtime {
            Some(task_spec::Runtime::Container(spec)) => spec,
            Some(task_spec::Runtime::Attachment(_)) => {
                return Err(
                    "the docker executor cannot attach existing containers to networks".into(),
                );
            }
            Some(task_spec::Runtime::Generic(generic)) => {
                let kind = &generic.kind;
                return Err(format!(
                    "the docker executor cannot run a task of kind {kind:?}"
                ));
            }
            None => return Err("the task has nothing to run".into()),
        };
        if spec.isolation() != Isolation::Default {
            return Err("isolation is a Windows setting; leave it out".into());
        }
        if !task.volumes.is_empty() {
            return Err("the docker executor does not support cluster volumes".into());
        }
        let mut requirements = Vec::new();
        if spec.image.is_empty() {
            return Err("the task has no image".to_owned());
        }
        let name = name(task);
        let networks = networks::convert(task);
        let mut host = HostConfig {
            mounts: some(mounts::convert(&spec.mounts, &mut requirements)?),
            dns: dns(spec, |dns| &dns.nameservers),
            dns_search: dns(spec, |dns| &dns.search),
            dns_options: dns(spec, |dns| &dns.options),
            extra_hosts: some(hosts(&spec.hosts)),
            group_add: some(spec.groups.clone()),
            readonly_rootfs: spec.read_only.then_some(true),
            init: spec.init,
            cap_add: some(spec.capability_add.clone()),
            cap_drop: some(spec.capability_drop.clone()),
            sysctls: map(&spec.sysctls),
            oom_score_adj: (spec.oom_score_adj != 0).then_some(spec.oom_score_adj),
            security_opt: some(security::convert(spec.privileges.as_ref())?),
            log_config: task.log_driver.as_ref().map(log_config),
            network_mode: networks.mode,
            port_bindings: networks.ports,
            ..HostConfig::default()
        };
        resources::convert(task, spec, &mut host)?;
        let access = HostAccess::granted(task.spec())?;
        devices::convert(access, cdi::reserved(task), &mut host, &mut requirements);
        let body = ContainerCreateBody {
            image: Some(local_name(&spec.image)),
            entrypoint: some(spec.command.clone()),
            cmd: some(spec.args.clone()),
            env: some(environment(task, spec)),
            working_dir: text(&spec.dir),
            user: text(&spec.user),
            hostname: text(&spec.hostname),
            tty: spec.tty.then_some(true),
            open_stdin: spec.open_stdin.then_some(true),
            stop_signal: text(&spec.stop_signal),
            labels: Some(labels(task, spec, &name)),
            healthcheck: spec
                .healthcheck
                .as_ref()
                .map(|check| health(task, check, &mut requirements)),
            exposed_ports: some(networks.exposed),
            host_config: Some(host),
            networking_config: networks.first,
            ..ContainerCreateBody::default()
        };
        let mut overlays = overlays::joined(task)?;
        let has_several = overlays.len() > 1;
        Ok(Self {
            name,
            body,
            files: files::convert(spec)?,
            further: networks.further,
            ingress: overlays.pop_if(|network| network.is_ingress && has_several),
            overlays,
            is_isolated: is_isolated(task),
            grace: grace(spec),
            requirements,
        })
    }

    /// Adds a network of the engine.
    pub(super) fn join(&mut self, attachment: Attachment) {
        let mode = &mut self.body.host_config.get_or_insert_default().network_mode;
        if mode.is_some() {
            return self.further.push(attachment);
        }
        *mode = Some(attachment.network.clone());
        let first = self.body.networking_config.get_or_insert_default();
        first.endpoints_config = Some([(attachment.network, attachment.endpoint)].into());
    }

    /// Returns the names of the networks that must exist on the engine.
    pub(super) fn networks(&self) -> Vec<String> {
        let first = self.body.networking_config.as_ref();
        let first = first.and_then(|first| first.endpoints_config.as_ref());
        let first = first.into_iter().flat_map(HashMap::keys).cloned();
        let further = self.further.iter().map(|it| it.network.clone());
        first.chain(further).collect()
    }

    /// Checks that an engine with this version of the API supports all settings.
    pub(super) fn check(&self, api: &ClientVersion) -> Result<(), String> {
        let missing: Vec<_> = self
            .requirements
            .iter()
            .filter(|need| api.major_version == 1 && api.minor_version < need.since)
            .map(|need| format!("{} (API 1.{})", need.what, need.since))
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(format!(
            "the engine of this node speaks API 1.{} and does not support: {}; upgrade it",
            api.minor_version,
            missing.join(", ")
        ))
    }
}

/// Converts lines of a hosts file to `name:address`.
fn hosts(lines: &[String]) -> Vec<String> {
    let entries = lines.iter().flat_map(|line| {
        let mut words = line.split_whitespace();
        let address = words.next();
        words.filter_map(move |name| address.map(|address| format!("{name}:{address}")))
    });
    entries.collect()
}

fn dns(
    spec: &v1::ContainerSpec,
    part: impl Fn(&v1::container_spec::DnsConfig) -> &Vec<String>,
) -> Option<Vec<String>> {
    some(part(spec.dns_config.as_ref()?).clone())
}

fn log_config(driver: &v1::Driver) -> HostConfigLogConfig {
    HostConfigLogConfig {
        typ: text(&driver.name),
        config: map(&driver.options),
    }
}

/// Converts a health check. For absent values, the engine uses those of the image or its defaults.
fn health(
    task: &v1::Task,
    check: &v1::HealthConfig,
    requirements: &mut Vec<Requirement>,
) -> HealthConfig {
    let nanos = |duration: &Option<skep_proto::Duration>| {
        let duration = (*duration)?;
        let nanos = duration.seconds.saturating_mul(1_000_000_000);
        Some(nanos.saturating_add(i64::from(duration.nanos)))
    };
    let start_interval = nanos(&check.start_interval).filter(|nanos| *nanos != 0);
    // Skep sets this for its HTTPS proxy only to speed up the start, so an older engine may ignore it.
    if start_interval.is_some() && task.service_annotations().name != PROXY {
        requirements.push(Requirement {
            what: "an interval of health checks during the start",
            since: 44,
        });
    }
    HealthConfig {
        test: some(check.test.clone()),
        interval: nanos(&check.interval),
        timeout: nanos(&check.timeout),
        retries: (check.retries != 0).then_some(check.retries.into()),
        start_period: nanos(&check.start_period),
        start_interval,
    }
}

/// Returns the grace period in seconds, rounded up.
fn grace(spec: &v1::ContainerSpec) -> i32 {
    let Some(period) = &spec.stop_grace_period else {
        return DEFAULT_GRACE;
    };
    let seconds = period.seconds.saturating_add((period.nanos > 0).into());
    i32::try_from(seconds.max(0)).unwrap_or(i32::MAX)
}

/// Returns `None` for an empty list, so that the engine uses its default.
fn some<T>(values: Vec<T>) -> Option<Vec<T>> {
    (!values.is_empty()).then_some(values)
}

fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

fn map(values: &BTreeMap<String, String>) -> Option<HashMap<String, String>> {
    let values: HashMap<_, _> = values.clone().into_iter().collect();
    (!values.is_empty()).then_some(values)
}
