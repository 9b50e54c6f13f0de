//! All labels with the prefix `skep.`. They carry what SwarmKit's objects have no field for, so every client and stack
//! file can set them. The tables of `docs/labels.md` come from here.

pub mod address;
mod devices;
pub(crate) mod domain;
mod hooks;
pub(crate) mod link_local;
pub(crate) mod repository;
pub(crate) mod schedule;
pub mod scoped;
pub(crate) mod socket;
pub(crate) mod times;
pub(crate) mod values;

use std::{collections::BTreeMap, fmt, marker::PhantomData, net::IpAddr, time::Duration};

use skep_proto::v1::{Annotations, ServiceSpec};

use self::{
    address::Address,
    domain::Domain,
    link_local::Block,
    repository::Repository,
    schedule::{Concurrency, Missed},
    scoped::{Allow, CheckPath, Password, Port, Scheme, Scope, Scoped},
    socket::Socket,
    times::{Times, Zone},
};
pub use self::{
    devices::{Device, Size},
    hooks::Hooks,
    values::Value,
};
use crate::{
    constraint::Subject,
    disk_fault, executor, features, machine, overlay,
    placement::{self, Rule, Strategy, Target},
    service::container,
};

/// Docker's label with the name of an object's stack.
pub const STACK: &str = "com.docker.stack.namespace";

/// Docker's label of networks that each node has without the cluster, such as `host`. Engines then use their own
/// network with this name.
pub const PREDEFINED: &str = "com.docker.swarm.predefined";

/// The label of the network `host` in a cluster that has received its ingress network in an upgrade.
pub const HAD_INGRESS: &str = "skep.had-ingress";

/// The label of a cluster that was restored from a backup, with the time of that backup. It changes no node meanwhile.
pub const RESTORED: &str = "skep.restored";

/// The label of a cluster at the end of `swarmctl cluster reboot`. It is the default of [`REBALANCE`] meanwhile.
pub const REBALANCING: &str = "skep.rebalancing";

/// The start of the names of all labels.
const PREFIX: &str = "skep.";

/// The number of characters of a label that are compared with the known names.
const MAX_NAME: usize = 64;

/// The labels of an object.
pub type Labels = BTreeMap<String, String>;

/// The kind of object on which a label has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A service.
    Service,
    /// The containers of a service.
    Container,
    /// The cluster.
    Cluster,
    /// A node.
    Node,
}

/// A label that users set, with a value of type `T`. It is displayed as its name.
#[derive(Debug)]
pub struct Label<T> {
    /// The name of the label.
    pub name: &'static str,
    value: PhantomData<T>,
}

impl<T: Value> Label<T> {
    /// Returns the value. One that cannot be read counts as absent. The API refuses it, but a Docker manager may have
    /// stored it.
    pub fn get(&self, labels: &Labels) -> Option<T> {
        T::parse(labels.get(self.name)?).ok()
    }

    /// Returns why the value cannot be read. `None` if it can, or if the label is absent.
    pub fn problem(&self, labels: &Labels) -> Option<String> {
        T::parse(labels.get(self.name)?).err()
    }

    /// Returns the value, or the default if the label is absent.
    ///
    /// # Errors
    /// Says why the value cannot be read.
    pub fn read(&self, labels: &Labels) -> Result<T, String>
    where
        T: Default,
    {
        let value = labels.get(self.name).map(|text| T::parse(text)).transpose();
        value
            .map(Option::unwrap_or_default)
            .map_err(|why| format!("label {self}: {why}"))
    }
}

impl<T> fmt::Display for Label<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// The description of a label that users set.
#[derive(Debug)]
pub struct Setting {
    /// The name of the label.
    pub name: &'static str,
    /// The objects that can have it.
    pub owners: &'static [Owner],
    /// The form of its value.
    pub form: &'static str,
    /// Its effect.
    pub meaning: &'static str,
    problem: fn(&str) -> Option<String>,
}

macro_rules! settings {
    ($($constant:ident: $type:ty = $name:expr, $($owner:ident)|+, $meaning:literal;)*) => {
        $(#[doc = $meaning]
        pub const $constant: Label<$type> = Label { name: $name, value: PhantomData };)*

        /// The labels that users set.
        pub const SETTINGS: &[Setting] = &[$(Setting {
            name: $name,
            owners: &[$(Owner::$owner),+],
            form: <$type>::FORM,
            meaning: $meaning,
            problem: |text| <$type as Value>::parse(text).err(),
        }),*];
    };
}

settings! {
    DOMAIN: Vec<Address> = "skep.domain", Service,
        "The cluster's proxy serves the service over HTTPS at these addresses.";
    DOMAIN_PORT: Scoped<Port> = "skep.domain.port", Service,
        "The container speaks HTTP on this port. A deploy sets it if the file or the image declares the port.";
    DOMAIN_PROTOCOL: Scoped<Scheme> = "skep.domain.protocol", Service,
        "With `grpc`, the proxy speaks HTTP/2 without TLS to the container.";
    DOMAIN_REDIRECT: Vec<Domain> = "skep.domain.redirect", Service,
        "These domains redirect to the first address of the service.";
    DOMAIN_PASSWORD: Scoped<Password> = "skep.domain.password", Service,
        "The proxy asks for a user and a password from this secret.";
    DOMAIN_ALLOW: Scoped<Allow> = "skep.domain.allow", Service,
        "The proxy serves only these clients.";
    DOMAIN_EXCEPT: Vec<Scope> = "skep.domain.except", Service,
        "The proxy sends no request for these paths to the service. A deploy sets it for the paths that another service protects.";
    CHECK: Scoped<CheckPath> = "skep.check", Service,
        "The [checks](https.md#checks-of-addresses) of the domains request this path. With `off`, neither domains nor published ports are checked.";
    OWN_NAMES: Vec<String> = "skep.traefik.own-names", Service,
        "The proxy looks up these Traefik middlewares and services only in the service's stack. A deploy sets it.";
    REBALANCE: bool = "skep.rebalance", Service,
        "Tasks move, one at a time, to nodes that have joined or returned. This needs the strategy `spread` and no placement preferences.";
    LOST_NODE_GRACE: Duration = "skep.lost-node.grace", Service,
        "The tasks of a node that is down are replaced only after this time.";
    STOP_WHEN_ISOLATED: Duration = executor::STOP_WHEN_ISOLATED, Service,
        "A task stops by itself if its node has not reached the managers for this time.";
    QUORUM: String = "skep.quorum", Service,
        "The tasks of the stack's services with this value are the members of [one quorum](operating.md#replicated-applications). They stop one at a time.";
    IGNORE_QUORUM: Vec<String> = "skep.quorum.ignore", Service | Node,
        "The current update or drain does not wait for these members. `--ignore-quorum` sets it, and it ends with the next update or with the drain.";
    START_EMPTY: bool = "skep.volumes.start-empty", Service,
        "A task whose node is not available starts on another one, without the data of its local volumes.";
    STANDBY: Duration = "skep.volumes.standby", Service,
        "Another node keeps a standby of the volumes, which is synced at this interval.";
    PAUSE: Duration = "skep.volumes.pause", Service,
        "The tasks are frozen for at most this time, for a recovery point or an export. The default is one second.";
    FAILOVER: Duration = "skep.volumes.failover", Service,
        "If their node is lost, the tasks fail over to the standby automatically, unless more than this period of \
         writes would be lost.";
    TOGETHER: bool = "skep.volumes.together", Service,
        "With `false`, a service with the rules of Compose does not follow other tasks to their data. Each node has a copy of its own.";
    NEAR: String = "skep.volumes.near", Service,
        "The tasks run on the node of this volume or directory. A deploy sets it on services that share data.";
    SHARES: Vec<String> = "skep.volumes.shares", Service,
        "Other services of the stack may write to these volumes and directories too. A deploy sets it.";
    DUMP: String = "skep.backup.dump", Service,
        "An export runs this shell command in the task, and stores its output as [a dump](backups.md#large-databases).";
    DUMP_RESTORE: String = "skep.backup.restore", Service,
        "A restore runs this shell command in an isolated copy of the task, with the dump as its input.";
    DUMP_REPLACES: Vec<String> = "skep.backup.replaces", Service,
        "The dump has all data of these mounts, so an export does not copy them.";
    BACKUP_INCLUDE: Vec<String> = "skep.backup.include", Service,
        "An export also copies these host directories.";
    BACKUP_EXCLUDE: Vec<String> = "skep.backup.exclude", Service,
        "These mounts need no backup. They are empty after a restore on new servers.";
    USES_REPOSITORY: bool = "skep.backup.repository", Service,
        "The service restores its data from a repository of its own, which it may reach in [a drill](drills.md#databases-with-their-own-repository).";
    UNLESS_WRITTEN: bool = "skep.update.unless-written", Service,
        "After a write to an uploaded directory, a failed update pauses and is not undone. A deploy sets it.";
    CANARY: bool = "skep.update.canary", Service,
        "With `start-first`, a parallelism of 1 and no delay, an update [starts a batch of tasks](stacks.md#canary-updates), and one of them gets traffic first. A deploy sets it.";
    IMAGE_FACTS: String = "skep.image", Service,
        "The digest, the volumes and the health check that a deploy has found in the image.";
    COPY_IMAGE: bool = "skep.image.copy", Service | Cluster,
        "With `false`, the cluster keeps no copy of an image from a registry. The cluster's value is the default of all services.";
    STOPPED: String = "skep.stopped", Service,
        "The replicas that `swarmctl stack start` gives back to the service.";
    STRATEGY: Strategy = skep_proto::placement::STRATEGY, Service | Cluster,
        "The order in which nodes receive tasks. The cluster's value is the default of all services.";
    CONSTRAINTS: Vec<Rule<Subject>> = skep_proto::placement::CONSTRAINTS, Service,
        "The nodes that tasks need or prefer.";
    AFFINITIES: Vec<Rule<Target>> = skep_proto::placement::AFFINITIES, Service,
        "The services beside which tasks run, or do not run.";
    SCHEDULE: Times = "skep.schedule", Service,
        "The job runs at these times, instead of after each change.";
    TIME_ZONE: Zone = "skep.schedule.timezone", Service,
        "The time zone of the schedule. The default is UTC.";
    CONCURRENCY: Concurrency = "skep.schedule.concurrency", Service,
        "If the previous run has not ended, the new one is skipped (the default), waits for it, or stops it.";
    MISSED: Missed = "skep.schedule.missed", Service,
        "Runs that were missed while the cluster had no leader are replaced by one run (the default), or skipped.";
    KEEP_LOGS: Duration = "skep.logs.keep", Service,
        "Log retention: how long nodes keep the logs of removed tasks. The default is seven days.";
    COMPOSE: bool = "skep.compose", Container,
        "The service follows the rules of Compose for data, names and health. A deploy sets it.";
    SHARED: Vec<String> = "skep.volumes.shared", Container,
        "These volumes and directories of the host are the same on all nodes, so they bind no task.";
    NETWORK_OF: String = "skep.network-of", Container,
        "The container shares the network of a task of this service. A deploy sets it for `network_mode`.";
    POST_START: Hooks = "skep.post-start", Container,
        "These commands run in the container after its start. A deploy sets it for `post_start`.";
    PRE_STOP: Hooks = "skep.pre-stop", Container,
        "These commands run in the container before its stop signal. A deploy sets it for `pre_stop`.";
    PRIVILEGED: bool = "skep.privileged", Container,
        "The container has all capabilities and devices of its node, as with `docker run --privileged`.";
    DEVICES: Vec<Device> = "skep.devices", Container,
        "The container has these devices of its node, as with `docker run --device`.";
    SHM_SIZE: Size = "skep.shm-size", Container,
        "The size of `/dev/shm`. The default is 64 MiB.";
    DOCKER_SOCKET: Socket = "skep.docker-socket", Container,
        "What a mount of `/var/run/docker.sock` provides: the Docker API of the node, the same API read-only, or \
         the file of the host.";
    MIX: bool = "skep.mix-networks", Cluster,
        "Skep nodes and stock engines share networks.";
    ENCRYPT: bool = "skep.encrypt-networks", Cluster,
        "All overlay networks are encrypted.";
    RESERVE: bool = "skep.reserve", Cluster | Node,
        "Nodes keep [memory, processes and disk space](small-servers.md#reserves) from containers. The cluster's value is the default of all nodes.";
    BLOCK_LINK_LOCAL: Block = "skep.link-local.block", Cluster,
        "The containers of these stacks reach no [link-local addresses](users.md#link-local-addresses).";
    LINK_LOCAL_STACKS: Vec<String> = "skep.link-local.allow", Cluster,
        "The containers of these stacks reach link-local addresses all the same. A name can end with `*`.";
    DRILL_REPOSITORIES: Vec<Repository> = "skep.drill.repositories", Cluster,
        "In a drill, the services with `skep.backup.repository` may reach these addresses. `cluster setup --repository` sets it.";
    ADDRESS: IpAddr = "skep.data-path-addr", Node,
        "Other nodes reach the overlay networks of the node at this address instead of its usual one.";
    LOG_SPACE: Size = "skep.logs.space", Node,
        "Retained logs use at most this much of the node's disk. The default is 1 GiB.";
}

/// The labels with commands, whose values can hold passwords.
pub const HOOKS: [&str; 2] = [POST_START.name, PRE_STOP.name];

/// The same for the labels of a service.
pub const DUMP_COMMANDS: [&str; 2] = [DUMP.name, DUMP_RESTORE.name];

/// The engine labels that nodes report, with their values.
pub const REPORTED: [(&str, &str); 23] = [
    (features::VERSION, "the version of `swarmd`"),
    (features::FEATURES, "its features, separated by commas"),
    (
        executor::ABILITIES,
        "the groups of settings that its executor supports",
    ),
    (executor::RUNTIME, "the runtime of its new containers"),
    (
        executor::HIDDEN_VOLUME,
        "with the name of a volume: its directory, if tasks no longer see its data",
    ),
    (
        executor::UNAVAILABLE,
        "why the node cannot run tasks at the moment",
    ),
    (executor::DISK_FULL, "a directory whose disk is nearly full"),
    (
        executor::DISK_LOW,
        "a directory whose disk has less than 10% free space",
    ),
    (
        disk_fault::NODE_DISK,
        "`stalled`, `read-only` or `failing`, and a directory on such a disk with its state, containers or volumes",
    ),
    (
        disk_fault::DIRECTORY_DISK,
        "the same for a disk that only has host directories of tasks",
    ),
    (
        "skep.shortage.",
        "with `memory`, `processes` or `disk`: the service that uses it up",
    ),
    (
        executor::NO_HEADROOM,
        "`true` while its memory does not suffice to run its stateless tasks twice",
    ),
    (
        executor::FEW_DESCRIPTORS,
        "the limit of file descriptors, while `swarmd` uses most of them",
    ),
    (
        executor::CHECKPOINTS,
        "`true` if it can create and restore checkpoints",
    ),
    (
        executor::MOVES,
        "`true` if its checkpoints can continue on other nodes",
    ),
    (executor::NO_CHECKPOINTS, "why it has no checkpoints"),
    (overlay::UNAVAILABLE, "why it has no overlay networks"),
    (
        overlay::NO_ENCRYPTION,
        "why it cannot encrypt overlay networks",
    ),
    (
        overlay::PORT,
        "its UDP port for overlay networks, if that is not the cluster's",
    ),
    (overlay::PUBLIC_KEY, "its public key for WireGuard"),
    (
        machine::ENGINE,
        "the node ID of the Docker engine on its machine, if that is a member too",
    ),
    (
        machine::ENGINE_WAS,
        "the role that this engine has had on its own",
    ),
    (
        machine::ENGINE_SOCKET,
        "the socket of the Docker API for the tasks of this engine",
    ),
];

/// The settings of a service that concern its life on nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The value of [`REBALANCE`].
    pub rebalance: bool,
    /// The value of [`LOST_NODE_GRACE`].
    pub lost_node_grace: Duration,
    /// The value of [`STOP_WHEN_ISOLATED`].
    pub stop_when_isolated: Option<Duration>,
}

impl Settings {
    /// Returns the settings of a stored spec.
    pub fn of(spec: &ServiceSpec) -> Self {
        let labels = &spec.annotations().labels;
        Self {
            rebalance: REBALANCE.get(labels).unwrap_or_default(),
            lost_node_grace: LOST_NODE_GRACE.get(labels).unwrap_or_default(),
            stop_when_isolated: STOP_WHEN_ISOLATED.get(labels),
        }
    }
}

/// The placement rules of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The value of [`STRATEGY`].
    pub strategy: Option<Strategy>,
    /// The value of [`CONSTRAINTS`].
    pub constraints: Vec<Rule<Subject>>,
    /// The value of [`AFFINITIES`].
    pub affinities: Vec<Rule<Target>>,
}

impl Rules {
    /// Returns the rules of stored labels.
    pub fn of(annotations: &Annotations) -> Self {
        let labels = &annotations.labels;
        Self {
            strategy: STRATEGY.get(labels),
            constraints: CONSTRAINTS.get(labels).unwrap_or_default(),
            affinities: AFFINITIES.get(labels).unwrap_or_default(),
        }
    }
}

/// Returns why an object cannot have this label with this value.
pub fn problem(owner: Owner, label: &str, value: &str) -> Option<String> {
    let reason = match SETTINGS.iter().find(|it| it.name == label) {
        Some(known) if known.owners.contains(&owner) => (known.problem)(value)?,
        Some(known) if owner == Owner::Service && known.owners.contains(&Owner::Container) => {
            "it belongs to the container; set it with --container-label, or under `labels` beside `image` in a stack file"
                .to_owned()
        }
        None if owner == Owner::Service && label.starts_with("skep.schedule.") => {
            format!("unknown; the labels are {}", schedule::OPTIONS.join(", "))
        }
        _ if matches!(owner, Owner::Node | Owner::Container) || !label.starts_with(placement::PREFIX) => return None,
        Some(_) => format!("only services can have it; the cluster can have {STRATEGY}"),
        None => format!("unknown; the labels are {STRATEGY}, {CONSTRAINTS} and {AFFINITIES}"),
    };
    Some(format!("label {label}: {reason}"))
}

/// Returns a warning for each label of a service that looks like a setting and has no effect.
pub fn warnings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let warn = move |(label, value): (&String, &String)| {
        if let Some(problem) = problem(Owner::Service, label, value) {
            return Some(format!("{problem}; it has no effect"));
        }
        let known = SETTINGS.iter().find(|it| it.name == label);
        if let Some(known) = known.filter(|it| !it.owners.contains(&Owner::Service)) {
            let owner = format!("{:?}", known.owners.first()?).to_lowercase();
            return Some(format!(
                "the label {label} has no effect on a service; set it on the {owner}"
            ));
        }
        mistyped(label)
    };
    // In a stack file, this is an easy mistake.
    let misplaced = names(Owner::Service).filter(|name| {
        container(spec.task()).is_some_and(|container| container.labels.contains_key(*name))
    });
    let misplaced = misplaced.map(|label| {
        format!("the label {label} has no effect on a container; set it on the service (deploy.labels in a stack file)")
    });
    let of_container = container(spec.task())
        .into_iter()
        .flat_map(|it| it.labels.keys());
    let unknown = of_container.filter(|label| SETTINGS.iter().all(|it| it.name != *label));
    spec.annotations()
        .labels
        .iter()
        .filter_map(warn)
        .chain(schedule::problem(spec, None))
        .chain(misplaced)
        .chain(unknown.filter_map(|label| mistyped(label)))
}

/// Returns the names of the labels that users set on an object.
pub fn names(owner: Owner) -> impl Iterator<Item = &'static str> {
    let settings = SETTINGS.iter().filter(move |it| it.owners.contains(&owner));
    settings.map(|it| it.name)
}

/// Returns a warning with the nearest known name, if a label has the prefix of the settings and is none of them.
fn mistyped(label: &str) -> Option<String> {
    // In a Compose file, both kinds can stand under `labels`.
    let known = names(Owner::Service).chain(names(Owner::Container));
    let start = String::from_iter(label.chars().take(MAX_NAME)).to_lowercase();
    let is_meant = start.starts_with(PREFIX) || start.starts_with("skep_");
    let nearest =
        is_meant.then(|| known.min_by_key(|name| strsim::levenshtein(name, &start)))??;
    (nearest != label).then(|| {
        format!("the label {label} is not known and has no effect; did you mean {nearest}?")
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, task_spec::Runtime};

    use super::*;

    #[test]
    fn a_bad_value_is_refused_with_the_name_of_its_label() {
        let of_service = |label, value| problem(Owner::Service, label, value);
        assert_eq!(of_service("other", "x"), None);
        assert_eq!(of_service(LOST_NODE_GRACE.name, "1m 30s"), None);
        assert_eq!(
            of_service(REBALANCE.name, "yes").unwrap(),
            "label skep.rebalance: 'yes' is not true or false"
        );
        assert_eq!(
            of_service(LOST_NODE_GRACE.name, "90").unwrap(),
            "label skep.lost-node.grace: '90' is not a duration such as 30s or 5m"
        );
    }

    #[test]
    fn a_label_of_the_cluster_on_a_service_is_named_as_such() {
        let mut spec = ServiceSpec::default();
        let label = ("skep.encrypt-networks".to_owned(), "true".to_owned());
        spec.annotations_mut().labels.extend([label]);
        assert_eq!(
            Vec::from_iter(warnings(&spec)),
            ["the label skep.encrypt-networks has no effect on a service; set it on the cluster"]
        );
    }

    #[test]
    fn the_manual_has_the_tables_of_all_labels() {
        let settings = SETTINGS.iter().map(|it| {
            let owners = Vec::from_iter(it.owners.iter().map(|owner| format!("{owner:?}")));
            let owners = owners.join(", ").to_lowercase();
            format!(
                "| `{}` | {owners} | {} | {} |\n",
                it.name, it.form, it.meaning
            )
        });
        let reported = REPORTED.map(|(name, value)| format!("| `{name}` | {value} |\n"));
        for rows in [String::from_iter(settings), reported.concat()] {
            let page = include_str!("../../../docs/labels.md");
            assert!(
                page.contains(&format!("-|\n{rows}\n")),
                "docs/labels.md needs:\n{rows}"
            );
        }
    }

    fn spec(labels: &[(&str, &str)]) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        let labels = labels
            .iter()
            .map(|&(label, value)| (label.to_owned(), value.to_owned()));
        spec.annotations_mut().labels.extend(labels);
        spec
    }

    #[test]
    fn only_the_bad_label_of_a_stored_service_is_dropped() {
        let spec = spec(&[
            (LOST_NODE_GRACE.name, "soon"),
            (REBALANCE.name, "true"),
            (AFFINITIES.name, "?"),
            (STRATEGY.name, "binpack"),
        ]);
        assert!(Settings::of(&spec).rebalance);
        assert!(Rules::of(spec.annotations()).strategy.is_some());
        let warnings = Vec::from_iter(warnings(&spec));
        assert!(
            matches!(&warnings[..], [a, b] if a.contains(LOST_NODE_GRACE.name) && b.contains(AFFINITIES.name))
        );
    }

    #[test]
    fn a_mistyped_label_is_answered_with_the_nearest_name() {
        for (label, nearest) in [
            ("skep.isolated-node.stop_after", STOP_WHEN_ISOLATED.name),
            ("Skep.Rebalance", REBALANCE.name),
            ("skep_lost_node_grace", LOST_NODE_GRACE.name),
        ] {
            let text = String::from_iter(warnings(&spec(&[(label, "1m")])));
            assert!(
                text.ends_with(&format!("did you mean {nearest}?")),
                "{text}"
            );
        }
        let mut beside_image = spec(&[]);
        let labels = Labels::from_iter([("skep.volumes.stanby".to_owned(), "1m".to_owned())]);
        beside_image.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            labels,
            ..Default::default()
        }));
        assert!(String::from_iter(warnings(&beside_image)).contains(STANDBY.name));
        assert_eq!(
            warnings(&spec(&[(REBALANCE.name, "true"), ("skeptic", "x")])).count(),
            0
        );
    }

    #[test]
    fn a_setting_among_the_labels_of_the_container_is_named() {
        let mut spec = spec(&[]);
        spec.task_mut().runtime = Some(skep_proto::v1::task_spec::Runtime::Container(
            skep_proto::v1::ContainerSpec {
                labels: [(REBALANCE.name.to_owned(), "true".to_owned())].into(),
                ..Default::default()
            },
        ));
        assert!(String::from_iter(warnings(&spec)).contains("deploy.labels"));
    }
}
