//! The filters: which nodes can run a task, and why the others cannot.

use std::cmp::Reverse;

use skep_model::{
    ability::Ability,
    constraint::{self, Constraint, Subject, go_architecture},
    disk_fault,
    executor::{self, Image},
    features::{ISOLATION, RESERVES},
};
use skep_proto::v1::{Node, Platform, Resources, node_spec::Availability};
use skep_store::{Snapshot, Task};

use super::{
    label_rules::LabelRules,
    node_info::{HostPort, NodeInfo, host_ports},
    plugins::Needed,
    resources::reservations,
    spread,
};
use crate::{
    drill::Isolation,
    ids::{NodeId, ServiceId},
    link_local,
    networks::{
        policy::{Demands, Policy},
        sides::Home,
    },
};

/// The reasons why a node cannot run a task, in the order in which they are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Filter {
    Available,
    Ready,
    DiskFault,
    Resource,
    Plugin,
    Executor,
    Ability,
    Constraint,
    Platform,
    Overlay,
    Version,
    LinkLocal,
    Drill,
    Volume,
    HostPort,
    MaxReplicas,
    Machine,
    Affinity,
    Disk,
}

impl Filter {
    const ALL: [Self; 19] = [
        Self::Available,
        Self::Ready,
        Self::DiskFault,
        Self::Resource,
        Self::Plugin,
        Self::Executor,
        Self::Ability,
        Self::Constraint,
        Self::Platform,
        Self::Overlay,
        Self::Version,
        Self::LinkLocal,
        Self::Drill,
        Self::Volume,
        Self::HostPort,
        Self::MaxReplicas,
        Self::Machine,
        Self::Affinity,
        Self::Disk,
    ];

    /// Returns the text for users if `n` nodes failed the filter.
    pub fn explain(self, n: usize) -> String {
        let on = |what: &str| match n {
            1 => format!("{what} on 1 node"),
            n => format!("{what} on {n} nodes"),
        };
        match self {
            Self::Available => on("no answer from the container engine"),
            Self::Ready if n == 1 => "1 node not available for new tasks".to_owned(),
            Self::Ready => format!("{n} nodes not available for new tasks"),
            Self::DiskFault => on("a disk that cannot write"),
            Self::Resource => on("insufficient resources"),
            Self::Plugin => on("missing plugin"),
            Self::Executor => on("no executor for the image"),
            Self::Ability => on("unsupported settings"),
            Self::Constraint => on("scheduling constraints not satisfied"),
            Self::Platform => on("unsupported platform"),
            Self::Overlay => on("overlay network not available"),
            Self::Version => on(&format!(
                "swarmd too old for the label {}",
                executor::STOP_WHEN_ISOLATED
            )),
            Self::LinkLocal => on("no current swarmd to block link-local addresses"),
            Self::Drill => on("the drill cannot isolate the task"),
            Self::Volume => on("an outdated or busy copy of a volume"),
            Self::HostPort => on("host-mode port already in use"),
            Self::MaxReplicas => "max replicas per node limit exceed".to_owned(),
            Self::Machine => on("left to the Docker engine of the same machine"),
            Self::Affinity => on("affinities not satisfied"),
            Self::Disk => on("a full disk"),
        }
    }
}

/// The number of nodes that failed each filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Refusals([usize; Filter::ALL.len()]);

impl Refusals {
    pub fn add(&mut self, filter: Filter) {
        self.0[filter as usize] += 1;
    }

    pub fn has(&self, filter: Filter) -> bool {
        self.0[filter as usize] > 0
    }

    /// Reverts [`Self::add`].
    pub fn remove(&mut self, filter: Filter) {
        self.0[filter as usize] -= 1;
    }

    /// Returns the reasons for users, the most frequent first. Empty if no node failed.
    pub fn explain(&self) -> String {
        let mut counts = Filter::ALL.map(|filter| (filter, self.0[filter as usize]));
        counts.sort_by_key(|&(_, n)| Reverse(n));
        let failed = counts.iter().filter(|(_, n)| *n > 0);
        let texts = failed.map(|(filter, n)| filter.explain(*n));
        texts.collect::<Vec<_>>().join("; ")
    }
}

/// The requirements of a task that decide which nodes can run it and which of them are better.
///
/// Tasks with equal requirements can run on the same nodes.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Needs {
    /// The labels of the placement preferences.
    pub spread: Vec<Subject>,
    pub reservations: Option<Resources>,
    pub plugins: Needed,
    runtime: Image,
    pub abilities: Vec<Ability>,
    pub constraints: Vec<Constraint>,
    pub platforms: Vec<Platform>,
    host_ports: Vec<HostPort>,
    /// The ID of the task's service, and the largest number of its tasks on a node.
    max_replicas: Option<(ServiceId, u64)>,
    pub label_rules: LabelRules,
    networks: Demands,
    home: Home,
    stops_when_isolated: bool,
    blocks_link_local: bool,
    isolation: Isolation,
    /// The nodes whose copies of its volumes it must not use.
    closed: Vec<NodeId>,
    /// Whether its slot or its data has chosen the node.
    is_pinned: bool,
    /// Whether it avoids nodes whose disk is nearly full.
    pub needs_room: bool,
}

impl Needs {
    /// Returns all requirements of the task, including those that depend on other objects in the snapshot.
    pub fn find(task: &Task, snapshot: &Snapshot) -> Self {
        Self {
            label_rules: LabelRules::of(task, snapshot),
            networks: Demands::of_task(Policy::of(snapshot), task),
            blocks_link_local: link_local::must_block(snapshot, task),
            isolation: Isolation::of(snapshot, task),
            ..Self::of(task)
        }
    }

    /// Returns what the spec of the task needs.
    pub fn of(task: &Task) -> Self {
        let placement = task.spec().placement.as_ref();
        let most = placement.map_or(0, |placement| placement.max_replicas);
        Self {
            spread: spread::labels(task),
            reservations: reservations(task).cloned(),
            plugins: Needed::of(task),
            runtime: Image::of(task.spec()),
            abilities: Ability::needed(task.spec()),
            // The API refuses invalid constraints. SwarmKit ignores those that it cannot read, too.
            constraints: placement
                .and_then(|placement| constraint::parse(&placement.constraints).ok())
                .unwrap_or_default(),
            platforms: placement.map_or_else(Vec::new, |placement| placement.platforms.clone()),
            host_ports: host_ports(task).collect(),
            max_replicas: (most > 0).then(|| (ServiceId::of_task(task).clone(), most)),
            label_rules: LabelRules::default(),
            networks: Demands::default(),
            home: Home::Anywhere,
            stops_when_isolated: (task.service_annotations().labels)
                .contains_key(executor::STOP_WHEN_ISOLATED),
            blocks_link_local: false,
            isolation: Isolation::Unneeded,
            closed: Vec::new(),
            is_pinned: false,
            needs_room: false,
        }
    }

    /// Restricts the task to the kind of node that has its networks.
    pub fn at(self, home: Home) -> Self {
        Self { home, ..self }
    }

    /// Keeps the task from nodes whose copies of its volumes it must not use.
    pub fn without(self, closed: &[NodeId]) -> Self {
        let closed = closed.to_vec();
        Self { closed, ..self }
    }

    /// Lets the task return to a node that it had before the two nodes of that machine became one.
    pub fn pinned(self) -> Self {
        Self {
            is_pinned: true,
            ..self
        }
    }

    /// Whether an engine takes such tasks for its machine. If the `swarmd` took them too, the machine would give its
    /// resources and ports twice.
    fn suits(&self, engine: &NodeInfo) -> bool {
        use Filter::{Ability, Constraint, Executor, LinkLocal, Overlay, Platform, Plugin};
        engine.node.spec().availability() == Availability::Active
            && [
                Plugin, Executor, Ability, Constraint, Platform, Overlay, LinkLocal,
            ]
            .into_iter()
            .all(|it| self.passes(it, engine))
    }

    /// Returns the reason why a node with overlay networks cannot have those of the task.
    pub fn overlay_obstacle(&self, node: &Node) -> Option<&'static str> {
        self.networks
            .obstacle(node)
            .or_else(|| self.home.obstacle(node))
    }

    /// Whether the tasks publish ports of their node.
    pub fn has_host_ports(&self) -> bool {
        !self.host_ports.is_empty()
    }

    /// Returns the largest number of tasks of the service on a node. `None` if there is no limit.
    pub fn max_replicas(&self) -> Option<u64> {
        self.max_replicas.as_ref().map(|(_, most)| *most)
    }

    /// Returns the first filter that the node fails.
    pub fn obstacle(&self, info: &NodeInfo) -> Option<Filter> {
        Filter::ALL
            .into_iter()
            .find(|filter| !self.passes(*filter, info))
    }

    /// Whether the node fails this filter and passes all others.
    pub fn fails_only(&self, filter: Filter, info: &NodeInfo) -> bool {
        let others = Filter::ALL.into_iter().filter(|other| *other != filter);
        !self.passes(filter, info) && others.into_iter().all(|other| self.passes(other, info))
    }

    pub fn passes(&self, filter: Filter, info: &NodeInfo) -> bool {
        match filter {
            Filter::Available => {
                let description = info.node.description.as_ref();
                description.and_then(executor::unavailable).is_none()
            }
            Filter::Ready => info.is_ready(),
            Filter::DiskFault => !disk_fault::is_reported(&info.node),
            Filter::Resource => {
                let reservations = self.reservations.as_ref();
                reservations.is_none_or(|wanted| info.free.has(wanted))
            }
            Filter::Plugin => self.plugins.are_on(info),
            Filter::Executor => self.runtime.runs_on(&info.node),
            Filter::Ability => self.abilities.iter().all(|it| it.is_on(&info.node)),
            Filter::Constraint => {
                let mut rules = self.label_rules.constraints();
                let holds = if self.is_pinned {
                    Constraint::tolerates
                } else {
                    Constraint::matches
                };
                self.constraints.iter().all(|c| holds(c, &info.node))
                    && rules.all(|rule| rule.holds(&info.node))
            }
            Filter::Platform => self.platforms.is_empty() || self.supports_platform(info),
            Filter::Overlay => self.overlay_obstacle(&info.node).is_none(),
            Filter::Version => !(self.stops_when_isolated && ISOLATION.needs_upgrade(&info.node)),
            Filter::LinkLocal => !self.blocks_link_local || RESERVES.is_on(&info.node),
            Filter::Drill => self.isolation.is_given_by(&info.node),
            Filter::Volume => !self.closed.contains(info.id()),
            Filter::HostPort => info.has_ports(&self.host_ports),
            Filter::MaxReplicas => {
                let most = self.max_replicas.as_ref();
                most.is_none_or(|(service, most)| (info.active_of(service) as u64) < *most)
            }
            Filter::Machine => {
                self.is_pinned || !info.engine.as_ref().is_some_and(|it| self.suits(it))
            }
            Filter::Affinity => self.label_rules.missing_affinity(info).is_none(),
            Filter::Disk => !(self.needs_room && info.has_full_disk()),
        }
    }

    fn supports_platform(&self, info: &NodeInfo) -> bool {
        let description = info.node.description.as_ref();
        let Some(node) = description.and_then(|d| d.platform.as_ref()) else {
            return false;
        };
        self.platforms.iter().any(|wanted| {
            (wanted.os.is_empty() || wanted.os == node.os)
                && (wanted.architecture.is_empty()
                    || go_architecture(&wanted.architecture) == go_architecture(&node.architecture))
        })
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{
        ContainerSpec, Endpoint, EngineDescription, NodeDescription, Placement, PluginDescription,
        PortConfig, node_spec::Availability, node_status, port_config::PublishMode,
        task_spec::Runtime,
    };

    use super::*;

    fn node(id: &str) -> Node {
        let mut node = Node {
            id: id.to_owned(),
            description: Some(NodeDescription {
                platform: Some(Platform {
                    architecture: "x86_64".to_owned(),
                    os: "linux".to_owned(),
                }),
                ..NodeDescription::default()
            }),
            ..Node::default()
        };
        node.status_mut().set_state(node_status::State::Ready);
        node
    }

    fn placed(placement: Placement) -> Task {
        let mut task = Task::default();
        task.spec_mut().placement = Some(placement);
        task
    }

    fn obstacle(task: &Task) -> Option<Filter> {
        Needs::of(task).obstacle(&NodeInfo::new(node("a").into()))
    }

    #[test]
    fn images_go_to_engines_and_commands_to_hosts() {
        let task = |image: &str| {
            let mut task = Task::default();
            task.spec_mut().runtime = Some(Runtime::Container(ContainerSpec {
                image: image.to_owned(),
                ..Default::default()
            }));
            task
        };
        let fits = |image: &str, executor: Option<&str>| {
            let mut node = node("a");
            let plugins = executor.map(|name| PluginDescription {
                r#type: executor::PLUGIN.to_owned(),
                name: name.to_owned(),
            });
            node.description.get_or_insert_default().engine = Some(EngineDescription {
                plugins: plugins.into_iter().collect(),
                ..Default::default()
            });
            Needs::of(&task(image)).obstacle(&NodeInfo::new(node.into())) != Some(Filter::Executor)
        };
        assert!(fits("nginx", None) && !fits("process", None));
        assert!(!fits("nginx", Some("process")) && fits("process", Some("process")));
        assert!(fits("nginx", Some("null")) && fits("process", Some("null")));
    }

    #[test]
    fn only_ready_and_active_nodes() {
        let task = Task::default();
        assert_eq!(obstacle(&task), None);
        let needs = Needs::of(&task);
        for state in [
            node_status::State::Unknown,
            node_status::State::Down,
            node_status::State::Disconnected,
        ] {
            let mut node = node("a");
            node.status_mut().set_state(state);
            assert_eq!(
                needs.obstacle(&NodeInfo::new(node.into())),
                Some(Filter::Ready)
            );
        }
        for availability in [Availability::Pause, Availability::Drain] {
            let mut node = node("a");
            node.spec_mut().set_availability(availability);
            assert_eq!(
                needs.obstacle(&NodeInfo::new(node.into())),
                Some(Filter::Ready)
            );
        }
    }

    #[test]
    fn platforms_have_two_names() {
        let task = |architecture: &str, os: &str| {
            placed(Placement {
                platforms: vec![Platform {
                    architecture: architecture.into(),
                    os: os.into(),
                }],
                ..Placement::default()
            })
        };
        for (architecture, os) in [("amd64", "linux"), ("x86_64", ""), ("", "linux"), ("", "")] {
            assert_eq!(
                obstacle(&task(architecture, os)),
                None,
                "{architecture} {os}"
            );
        }
        assert_eq!(obstacle(&task("arm64", "linux")), Some(Filter::Platform));
        assert_eq!(obstacle(&task("amd64", "windows")), Some(Filter::Platform));
    }

    #[test]
    fn host_ports_and_copies_are_counted() {
        let mut task = placed(Placement {
            max_replicas: 1,
            ..Placement::default()
        });
        task.set_desired_state(skep_proto::v1::TaskState::Running);
        task.endpoint = Some(
            Endpoint {
                ports: vec![PortConfig {
                    publish_mode: PublishMode::Host.into(),
                    published_port: 80,
                    ..PortConfig::default()
                }],
                ..Endpoint::default()
            }
            .into(),
        );
        let node = node("a");
        let mut info = NodeInfo::new(node.into());
        assert_eq!(Needs::of(&task).obstacle(&info), None);
        info.add(&task);
        assert_eq!(Needs::of(&task).obstacle(&info), Some(Filter::HostPort));
        let mut portless = task.clone();
        portless.endpoint = None;
        assert_eq!(
            Needs::of(&portless).obstacle(&info),
            Some(Filter::MaxReplicas)
        );
    }

    #[test]
    fn reasons_are_told_most_frequent_first() {
        let task = placed(Placement {
            constraints: vec!["node.id==x".to_owned()],
            ..Placement::default()
        });
        let mut down = node("down");
        down.status_mut().set_state(node_status::State::Down);
        let nodes = [node("a"), node("b")];
        let mut refusals = Refusals::default();
        assert_eq!(refusals.explain(), "");
        for node in [&down, &nodes[0], &nodes[1]] {
            let info = NodeInfo::new(node.clone().into());
            refusals.add(Needs::of(&task).obstacle(&info).unwrap());
        }
        assert_eq!(
            refusals.explain(),
            "scheduling constraints not satisfied on 2 nodes; 1 node not available for new tasks"
        );
        assert_eq!(
            Filter::Ready.explain(2),
            "2 nodes not available for new tasks"
        );
        assert_eq!(
            Filter::Resource.explain(1),
            "insufficient resources on 1 node"
        );
        assert_eq!(Filter::Plugin.explain(2), "missing plugin on 2 nodes");
    }
}
