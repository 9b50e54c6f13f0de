//! A container as an engine describes it. These functions are pure.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Map as Object, Value, json};
use skep_model::{node_container::NodeContainer, reason::Ended, service, task};
use skep_proto::v1::{
    ContainerSpec, Network, TaskState, mount::Type as MountType, task_status::RuntimeStatus,
};

use super::Image;
use crate::{
    api::{HealthConfig, Map},
    convert::{container, task::container_id},
};

/// Go's zero time.
const NEVER: &str = "0001-01-01T00:00:00Z";

/// The stages in the life of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Created,
    /// It runs, and has not passed its health check yet.
    Starting,
    Running,
    Exited,
}

impl Phase {
    pub fn of(container: &NodeContainer) -> Self {
        let status = container.task.status();
        match status.state() {
            TaskState::Running => Self::Running,
            TaskState::Starting if container.process.is_some() => Self::Starting,
            state if state > TaskState::Running && status.runtime_status.is_some() => Self::Exited,
            _ => Self::Created,
        }
    }
}

/// A container with its image.
#[derive(Clone, Debug)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub phase: Phase,
    pub spec: ContainerSpec,
    /// All labels, with those of the image.
    pub labels: Map,
    pub local: NodeContainer,
    image: Image,
}

fn time(time: Option<skep_proto::Timestamp>) -> Timestamp {
    time.and_then(|it| Timestamp::new(it.seconds, it.nanos).ok())
        .unwrap_or_default()
}

/// Returns a duration in the words of `docker ps`.
fn in_words(seconds: i64) -> String {
    let (minutes, hours) = (seconds / 60, (seconds + 1800) / 3600);
    match (seconds, minutes, hours) {
        (..1, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (..60, ..) => format!("{seconds} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, ..60, _) => format!("{minutes} minutes"),
        (.., 1) => "About an hour".to_owned(),
        (.., ..48) => format!("{hours} hours"),
        (.., ..336) => format!("{} days", hours / 24),
        (.., ..1440) => format!("{} weeks", hours / 168),
        (.., ..17_520) => format!("{} months", hours / 720),
        _ => format!("{} years", hours / 8760),
    }
}

/// Returns `null` for an empty list, as Go does.
pub(super) fn or_null(list: &[String]) -> Value {
    json!(Some(list).filter(|it| !it.is_empty()))
}

impl Container {
    pub(super) fn new(local: NodeContainer, image: Image) -> Self {
        Self {
            id: container_id(&local.task.id),
            name: task::name(&local.task),
            phase: Phase::of(&local),
            spec: service::container(local.task.spec())
                .cloned()
                .unwrap_or_default(),
            labels: image
                .1
                .labels
                .clone()
                .into_iter()
                .chain(local.labels.clone())
                .collect(),
            local,
            image,
        }
    }

    pub fn image_id(&self) -> &str {
        &self.image.0
    }

    pub fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Running)
    }

    pub fn state(&self) -> &'static str {
        match self.phase {
            Phase::Created => "created",
            Phase::Starting | Phase::Running => "running",
            Phase::Exited => "exited",
        }
    }

    /// Returns `None` if the container has no health check, or does not run.
    pub fn health(&self) -> Option<&'static str> {
        let own = self
            .spec
            .healthcheck
            .as_ref()
            .and_then(|it| it.test.first());
        let test = own.or(self
            .image
            .1
            .health_check
            .as_ref()
            .and_then(|it| it.test.first()));
        test.filter(|it| *it != "NONE" && self.is_running())?;
        Some(if self.phase == Phase::Starting {
            "starting"
        } else {
            "healthy"
        })
    }

    pub fn exit_code(&self) -> i32 {
        match &self.local.task.status().runtime_status {
            Some(RuntimeStatus::Container(status)) => status.exit_code,
            None => 0,
        }
    }

    pub fn created_at(&self) -> Timestamp {
        time(self.local.task.meta().created_at).min(self.changed_at())
    }

    /// The node does not know when an ended container has started, so its creation stands in.
    pub fn started_at(&self) -> Timestamp {
        let started = self.local.process.and_then(|it| it.1.try_into().ok());
        started.unwrap_or(self.created_at()).max(self.created_at())
    }

    /// Returns the time at which the task has entered its state.
    pub fn changed_at(&self) -> Timestamp {
        time(self.local.task.status().timestamp)
    }

    /// Returns the entry point and the command.
    fn command(&self) -> (&[String], &[String]) {
        match (&self.spec.command[..], &self.spec.args[..]) {
            ([], []) => (&self.image.1.entrypoint, &self.image.1.command),
            ([], args) => (&self.image.1.entrypoint, args),
            ([empty], args) if empty.is_empty() => (&[], args),
            own => own,
        }
    }

    fn attached(&self) -> impl Iterator<Item = (&Network, &[String])> {
        let attachments = self.local.task.networks.iter();
        attachments.filter_map(|it| Some((it.network.as_ref()?, &it.addresses[..])))
    }

    /// Returns the settings on each network, by its name.
    pub fn networks(&self) -> Object<String, Value> {
        let bridge = self.local.bridge_address.map(|it| it.to_string());
        let endpoint = |id: &str, address: &str| {
            let address = if self.is_running() { address } else { "" };
            let (ip, length) = address.split_once('/').unwrap_or((address, ""));
            json!({"NetworkID": id, "IPAddress": ip, "IPPrefixLen": length.parse::<u8>().unwrap_or(0), "Gateway": ""})
        };
        let mut networks: Object<_, _> = self
            .attached()
            .map(|(network, addresses)| {
                let name = &network.spec().annotations().name;
                let address = addresses
                    .first()
                    .or(bridge.as_ref().filter(|_| name == "bridge"));
                (
                    name.clone(),
                    endpoint(&network.id, address.map_or("", |it| it)),
                )
            })
            .collect();
        if networks.is_empty() {
            networks.insert(
                "bridge".to_owned(),
                endpoint("", &bridge.unwrap_or_default()),
            );
        }
        networks
    }

    fn network_mode(&self) -> &str {
        let mut names = self
            .attached()
            .map(|it| it.0.spec().annotations().name.as_str());
        names
            .find(|it| ["host", "none"].contains(it))
            .unwrap_or("bridge")
    }

    /// Returns each port of the container with its protocol, and the port of the host that leads to it.
    fn ports(&self) -> Vec<(u32, String, Option<u32>)> {
        let published = self
            .local
            .task
            .status()
            .port_status
            .iter()
            .flat_map(|it| &it.ports);
        let mut ports: Vec<_> = published
            .map(|it| {
                (
                    it.target_port,
                    it.protocol().as_str_name().to_lowercase(),
                    Some(it.published_port),
                )
            })
            .collect();
        for exposed in &self.image.1.exposed_ports {
            let (port, protocol) = exposed.split_once('/').unwrap_or((exposed, "tcp"));
            if let Ok(port) = port.parse()
                && !ports.iter().any(|it| it.0 == port && it.1 == protocol)
            {
                ports.push((port, protocol.to_owned(), None));
            }
        }
        ports
    }

    pub fn mounts(&self) -> Vec<Value> {
        let mounts = self.spec.mounts.iter().map(|it| {
            let kind = it.r#type().as_str_name().to_lowercase();
            let mut mount = json!({"Type": kind, "Source": it.source, "Destination": it.target, "RW": !it.readonly});
            if it.r#type() == MountType::Volume {
                let driver = it.volume_options.as_ref().and_then(|it| it.driver_config.as_ref());
                let driver = driver.map(|it| it.name.as_str()).filter(|it| !it.is_empty()).unwrap_or("local");
                let is_known = driver == "local" && !it.source.is_empty();
                let source = if is_known { self.local.volumes_dir.join(&it.source) } else { Default::default() };
                (mount["Name"], mount["Driver"], mount["Source"]) = (json!(it.source), json!(driver), json!(source.to_string_lossy()));
            }
            mount
        });
        mounts.collect()
    }

    /// Returns the entry in `GET /containers/json`.
    pub(super) fn summary(&self, now: Timestamp) -> Value {
        let since = |time: Timestamp| in_words(now.as_second() - time.as_second());
        let status = match (self.phase, self.health()) {
            (Phase::Created, _) => "Created".to_owned(),
            (Phase::Exited, _) => format!(
                "Exited ({}) {} ago",
                self.exit_code(),
                since(self.changed_at())
            ),
            (_, None) => format!("Up {}", since(self.started_at())),
            (Phase::Starting, _) => format!("Up {} (health: starting)", since(self.started_at())),
            (Phase::Running, _) => format!("Up {} (healthy)", since(self.started_at())),
        };
        let (entry, command) = self.command();
        let words = entry.iter().chain(command).map(|it| {
            if it.contains(' ') {
                format!("'{it}'")
            } else {
                it.clone()
            }
        });
        let ports = self.ports().into_iter().filter(|_| self.is_running()).map(|(port, protocol, public)| match public {
            Some(public) => json!({"IP": "0.0.0.0", "PrivatePort": port, "PublicPort": public, "Type": protocol}),
            None => json!({"PrivatePort": port, "Type": protocol}),
        });
        json!({
            "Id": self.id, "Names": [format!("/{}", self.name)], "Image": self.spec.image, "ImageID": self.image_id(),
            "Command": Vec::from_iter(words).join(" "), "Created": self.created_at().as_second(),
            "Ports": Vec::from_iter(ports), "Labels": self.labels, "State": self.state(), "Status": status,
            "HostConfig": {"NetworkMode": self.network_mode()}, "NetworkSettings": {"Networks": self.networks()},
            "Mounts": self.mounts(),
        })
    }

    /// Returns the health check of the service, with the values of the image where it has none.
    fn health_check(&self) -> Option<HealthConfig> {
        let own = self.spec.healthcheck.as_ref().map(container::health);
        let Some(image) = &self.image.1.health_check else {
            return own;
        };
        let own = own.unwrap_or_default();
        let or = |own: i64, image: Option<Duration>| match (own, image) {
            (0, Some(it)) => it.as_nanos().try_into().unwrap_or(i64::MAX),
            _ => own,
        };
        Some(HealthConfig {
            interval: or(own.interval, image.interval),
            timeout: or(own.timeout, image.timeout),
            start_period: or(own.start_period, image.start_period),
            start_interval: or(own.start_interval, image.start_interval),
            retries: if own.retries == 0 {
                image.retries.unwrap_or(0).into()
            } else {
                own.retries
            },
            test: if own.test.is_empty() {
                image.test.clone()
            } else {
                own.test
            },
        })
    }

    fn config(&self) -> Value {
        let (spec, image) = (&self.spec, &self.image.1);
        let name = |entry: &String| entry.split('=').next().map(str::to_owned);
        let inherited = image
            .env
            .iter()
            .filter(|it| !spec.env.iter().any(|own| name(own) == name(it)));
        let or = |own: &str, other: &str| if own.is_empty() { other } else { own }.to_owned();
        let hostname = match self.network_mode() {
            "host" => rustix::system::uname()
                .nodename()
                .to_string_lossy()
                .into_owned(),
            _ => self.local.task.id.clone(),
        };
        let (entry, command) = self.command();
        let exposed = self
            .ports()
            .into_iter()
            .map(|it| (format!("{}/{}", it.0, it.1), json!({})));
        json!({
            "Hostname": or(&spec.hostname, &hostname), "User": or(&spec.user, &image.user),
            "Tty": spec.tty, "OpenStdin": spec.open_stdin, "ExposedPorts": Object::from_iter(exposed),
            "Env": Vec::from_iter(spec.env.iter().chain(inherited)), "Cmd": or_null(command), "Entrypoint": or_null(entry),
            "Image": spec.image, "WorkingDir": or(&spec.dir, &image.working_dir), "Labels": self.labels,
            "Healthcheck": self.health_check(),
            "StopSignal": or(&spec.stop_signal, image.stop_signal.as_deref().unwrap_or_default()),
        })
    }

    /// Returns the answer to `GET /containers/{id}/json`.
    pub(super) fn details(&self) -> Value {
        let (task, spec) = (&self.local.task, &self.spec);
        let at = |time: Timestamp, has_happened: bool| {
            if has_happened {
                time.to_string()
            } else {
                NEVER.to_owned()
            }
        };
        let mut state = json!({
            "Status": self.state(), "Running": self.is_running(), "Paused": false, "Restarting": false, "Dead": false,
            "OOMKilled": matches!(Ended::of(&task.status().err), Some(Ended::OutOfMemory | Ended::NodeOutOfMemory)),
            "Pid": self.local.process.map_or(0, |it| it.0), "ExitCode": self.exit_code(), "Error": "",
            "StartedAt": at(self.started_at(), self.phase != Phase::Created),
            "FinishedAt": at(self.changed_at(), self.phase == Phase::Exited),
        });
        if let Some(health) = self.health() {
            state["Health"] = json!({"Status": health, "Log": []});
        }
        let limits = task
            .spec()
            .resources
            .as_ref()
            .and_then(|it| it.limits.clone())
            .unwrap_or_default();
        let log = task.log_driver.clone().unwrap_or_default();
        let mut ports = Object::new();
        for (port, protocol, public) in self.ports() {
            let bindings = ports
                .entry(format!("{port}/{protocol}"))
                .or_insert(Value::Null);
            if let Some(public) = public {
                let others = bindings.as_array().into_iter().flatten().cloned();
                *bindings = others
                    .chain([json!({"HostIp": "0.0.0.0", "HostPort": public.to_string()})])
                    .collect();
            }
        }
        let (entry, command) = self.command();
        let words = [entry, command].concat();
        json!({
            "Id": self.id, "Name": format!("/{}", self.name), "Created": self.created_at().to_string(),
            "Path": words.first(), "Args": words.get(1..).unwrap_or_default(), "State": state, "Image": self.image_id(),
            "RestartCount": 0, "Platform": "linux", "Mounts": self.mounts(), "Config": self.config(),
            "HostConfig": {
                "NetworkMode": self.network_mode(), "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0},
                "LogConfig": {"Type": if log.name.is_empty() { "json-file" } else { &log.name }, "Config": log.options},
                "Memory": limits.memory_bytes, "NanoCpus": limits.nano_cpus, "PidsLimit": Some(spec.pids_limit).filter(|it| *it > 0),
                "ReadonlyRootfs": spec.read_only, "CapAdd": or_null(&spec.capability_add), "CapDrop": or_null(&spec.capability_drop),
            },
            "NetworkSettings": {"Ports": ports, "Networks": self.networks()},
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_words_of_an_engine() {
        let hour = 3600;
        assert_eq!(
            [
                -5,
                1,
                59,
                119,
                120,
                89 * 60,
                47 * hour,
                48 * hour,
                336 * hour,
                1440 * hour
            ]
            .map(in_words),
            [
                "Less than a second",
                "1 second",
                "59 seconds",
                "About a minute",
                "2 minutes",
                "About an hour",
                "47 hours",
                "2 days",
                "2 weeks",
                "2 months"
            ]
        );
    }
}
