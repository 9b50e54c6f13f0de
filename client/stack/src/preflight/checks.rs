//! Decides which nodes check which services, and which answers stop a deploy.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{
    ability::Ability,
    cluster_image,
    compose::{self, port_addresses},
    constraint::go_architecture,
    features::PREFLIGHT,
    labels::{NEAR, TOGETHER},
    service::{container, is_global},
    volume::{self, Scope, starts_empty},
};
use skep_proto::{
    skep::TaskForecast,
    v1::{
        Node, Platform, PortConfig, ServiceSpec, TaskState, node_spec::Availability,
        port_config::PublishMode, service_spec::Mode,
    },
};
use skep_proto_internal::{
    adoption::ComposeProject,
    preflight::{CheckServiceRequest, CheckServiceResponse},
};

use crate::{
    Action, Plan, State, Step, compare,
    rules::{allows, first_task},
};

/// The number of nodes that get an image although no task is known to run there.
const MAX_POSSIBLE: usize = 5;
/// The number of nodes that check a port of the routing mesh.
const MAX_PUBLISHING: usize = 32;

/// The part that a node has in a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// It will run a task.
    Certain,
    /// It could run a task.
    Possible,
    /// It only publishes ports.
    Ports,
}

/// A question to one node about one service.
#[derive(Debug)]
pub(crate) struct Check {
    pub part: Part,
    pub request: CheckServiceRequest,
}

impl Check {
    pub fn service(&self) -> &str {
        self.request
            .spec
            .as_ref()
            .map_or("", |spec| &spec.annotations().name)
    }
}

/// The result of a [`Check`].
#[derive(Debug)]
pub(crate) enum Answer {
    Checked(CheckServiceResponse),
    /// The node has not answered, for this reason.
    Silent(String),
    /// The leader is too old.
    Unsupported,
}

impl Answer {
    pub fn obstacle(obstacle: String) -> Self {
        Self::Checked(CheckServiceResponse {
            obstacle,
            ..Default::default()
        })
    }
}

/// The result of all checks.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub obstacles: Vec<String>,
    pub warnings: Vec<String>,
}

/// The tasks after the change of a service, by its name.
pub type Forecasts = BTreeMap<String, Vec<TaskForecast>>;

/// The facts from which the checks follow.
pub(crate) struct Survey<'a> {
    pub state: &'a State,
    pub plan: &'a Plan,
    /// The project that stops for this plan.
    pub adopted: Option<&'a ComposeProject>,
    pub forecasts: Forecasts,
}

fn ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    let all = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    all.filter(|port| port.published_port != 0)
}

/// Returns the IDs of the nodes that have the data of all tasks of a service.
fn homes<'a>(state: &'a State, plan: &'a Plan, spec: &ServiceSpec) -> BTreeSet<&'a str> {
    let labels = &spec.annotations().labels;
    if is_global(spec) || starts_empty(spec) || TOGETHER.get(labels) == Some(false) {
        return BTreeSet::new();
    }
    let is_single = volume::is_single(spec);
    let data = volume::of_task(&first_task(spec), None).into_iter();
    let common = data.filter(|mounted| is_single || mounted.scope == Scope::Service);
    let home = |name: String| {
        let recorded = state.primary(&name).filter(|record| !record.unwritten);
        let planned = plan.homes.iter().find(|home| home.name == name);
        recorded
            .map(|record| &*record.node_id)
            .or(planned.map(|home| &*home.node_id))
    };
    common
        .map(|mounted| mounted.name)
        .chain(NEAR.get(labels))
        .filter_map(home)
        .collect()
}

/// Returns the nodes that could run a task of a service now.
pub(crate) fn possible_nodes<'a>(
    state: &'a State,
    plan: &Plan,
    spec: &ServiceSpec,
) -> Vec<&'a Node> {
    let (homes, abilities) = (homes(state, plan, spec), Ability::needed(spec.task()));
    let platforms = Vec::from_iter(
        spec.task()
            .placement
            .iter()
            .flat_map(|placement| &placement.platforms),
    );
    let fits = |node: &&Node| {
        let has_platform = platforms.iter().any(|platform| {
            go_architecture(&platform.architecture) == cluster_image::architecture(node)
        });
        (homes.is_empty() || homes.contains(&*node.id))
            && !state.is_down(&node.id)
            && node.spec().availability() == Availability::Active
            && allows(spec, node)
            && abilities.iter().all(|ability| ability.is_on(node))
            && (platforms.is_empty() || has_platform)
    };
    state.nodes.iter().filter(fits).collect()
}

impl Survey<'_> {
    pub fn checks(&self) -> Vec<Check> {
        self.steps().flat_map(|step| self.checks_of(step)).collect()
    }

    /// Returns the steps that start tasks or open ports. The rules of Swarm leave all checks to the tasks.
    fn steps(&self) -> impl Iterator<Item = &Step> {
        self.plan.steps.iter().filter(|step| {
            let is_idle =
                matches!(&step.spec.mode, Some(Mode::Replicated(mode)) if mode.replicas == 0);
            step.action != Action::Keep && !is_idle && compose::follows(step.spec.task())
        })
    }

    fn checks_of(&self, step: &Step) -> Vec<Check> {
        let (state, new_ports) = (self.state, self.new_ports(step));
        let old = step
            .stored
            .as_ref()
            .map(|stored| compare::by_name(state, stored.spec()));
        let has_new_tasks = old
            .is_none_or(|old| old.task != step.spec.task || old.mode != step.spec.mode)
            || new_ports
                .iter()
                .any(|port| port.publish_mode() == PublishMode::Host);
        let mut possible = possible_nodes(state, self.plan, &step.spec);
        possible.retain(|_| has_new_tasks);
        let (certain, mut spare) = (self.certain_nodes(step, &possible), 0..MAX_POSSIBLE);
        let mut publishing = (0..MAX_PUBLISHING).filter(|_| {
            new_ports
                .iter()
                .any(|port| port.publish_mode() != PublishMode::Host)
        });
        let able = state
            .nodes
            .iter()
            .filter(|node| PREFLIGHT.is_on(node) && !state.is_down(&node.id));
        let check = |node: &Node| {
            let part = match possible.iter().any(|other| other.id == node.id) {
                true if certain.contains(&*node.id) => Part::Certain,
                true if spare.next().is_some() => Part::Possible,
                _ => publishing.next().map(|_| Part::Ports)?,
            };
            let own = new_ports
                .iter()
                .filter(|port| part != Part::Ports || port.publish_mode() != PublishMode::Host);
            let own = Vec::from_iter(own.copied());
            let numbers = Vec::from_iter(own.iter().map(|port| port.published_port));
            // The request selects ports by number, which would include a present port of another protocol.
            let mut spec = step.spec.clone();
            if let Some(endpoint) = &mut spec.endpoint {
                endpoint
                    .ports
                    .retain(|port| own.contains(&port) || !numbers.contains(&port.published_port));
            }
            let request = CheckServiceRequest {
                spec: Some(spec),
                node_id: node.id.clone(),
                ports: numbers,
                only_ports: part == Part::Ports,
            };
            Some(Check { part, request })
        };
        able.filter_map(check).collect()
    }

    /// Returns the ports that neither the stack nor the adopted project has now.
    fn new_ports<'a>(&self, step: &'a Step) -> Vec<&'a PortConfig> {
        let own = self
            .state
            .own_services()
            .flat_map(|service| ports(service.spec()));
        let own = Vec::from_iter(own);
        let containers = self.adopted.iter().flat_map(|project| &project.containers);
        let adopted = BTreeSet::from_iter(
            containers
                .flat_map(|container| &container.ports)
                .map(|port| port.published),
        );
        let is_new = |port: &&PortConfig| {
            let is_same = |old: &&PortConfig| {
                (old.published_port, old.protocol) == (port.published_port, port.protocol)
            };
            let is_moved = |old: &&PortConfig| {
                port_addresses(port).is_some() && port_addresses(old) != port_addresses(port)
            };
            let is_host = port.publish_mode() == PublishMode::Host;
            let mut same = own.iter().copied().filter(is_same);
            !adopted.contains(&port.published_port)
                && same.all(|old| {
                    !is_host && old.publish_mode() != PublishMode::Host && is_moved(&old)
                })
        };
        ports(&step.spec).filter(is_new).collect()
    }

    fn certain_nodes<'a>(&'a self, step: &'a Step, possible: &[&'a Node]) -> BTreeSet<&'a str> {
        // After the stop of a project, even one rejected task is downtime.
        if is_global(&step.spec) || self.adopted.is_some() {
            return possible.iter().map(|node| &*node.id).collect();
        }
        let tasks = step
            .stored
            .iter()
            .flat_map(|stored| self.state.tasks_of(stored));
        let running = tasks.filter(|task| task.status().state() == TaskState::Running);
        let forecast = self.forecasts.get(step.name()).into_iter().flatten();
        running
            .map(|task| &*task.node_id)
            .chain(forecast.map(|task| &*task.node_after))
            .collect()
    }

    pub fn judge(&self, checks: &[Check], answers: &[Answer]) -> Verdict {
        let mut verdict = Verdict::default();
        for step in self.steps() {
            let own = checks
                .iter()
                .zip(answers)
                .filter(|(check, _)| check.service() == step.name());
            let mut checked = Vec::new();
            for (check, answer) in own {
                let node = self.state.node_name(&check.request.node_id);
                match answer {
                    Answer::Checked(response) => checked.push(Checked {
                        part: check.part,
                        node,
                        response,
                    }),
                    Answer::Silent(why) => verdict
                        .warnings
                        .push(format!("{} was not checked on {node}: {why}", step.name())),
                    Answer::Unsupported => {}
                }
            }
            self.judge_tasks(step, &checked, &mut verdict);
            self.judge_mesh(step, &checked, &mut verdict);
            verdict.obstacles.extend(self.unplaceable(step));
        }
        verdict
    }

    fn judge_tasks(&self, step: &Step, checked: &[Checked<'_>], verdict: &mut Verdict) {
        let hosts = Vec::from_iter(checked.iter().filter(|checked| checked.part != Part::Ports));
        let failed = Vec::from_iter(
            hosts
                .iter()
                .filter_map(|host| Some((host.obstacle(&step.spec)?, *host))),
        );
        let is_fatal = failed.len() == hosts.len()
            || failed.iter().any(|(_, host)| host.part == Part::Certain);
        let mut nodes = BTreeMap::<&String, Vec<&str>>::new();
        for (why, host) in &failed {
            nodes.entry(why).or_default().push(host.node);
        }
        let remedy = if failed.len() < hosts.len() {
            "; a placement constraint can keep it on the other nodes"
        } else {
            ""
        };
        let texts = nodes.iter().map(|(why, nodes)| {
            format!(
                "{} cannot start on {}: {why}{remedy}",
                step.name(),
                nodes.join(", ")
            )
        });
        match is_fatal {
            true => verdict.obstacles.extend(texts),
            false => verdict.warnings.extend(texts),
        }
    }

    fn judge_mesh(&self, step: &Step, checked: &[Checked<'_>], verdict: &mut Verdict) {
        let (name, is_serving) = (step.name(), step.stored.is_some() || self.adopted.is_some());
        for port in ports(&step.spec).filter(|port| port.publish_mode() != PublishMode::Host) {
            let taken = checked.iter().filter(|checked| checked.has_taken(port));
            let nodes = Vec::from_iter(taken.map(|checked| checked.node));
            // Otherwise, the managers warn when they create the service.
            if !nodes.is_empty() && (is_serving || nodes.len() == checked.len()) {
                verdict.obstacles.push(format!(
                    "{name} cannot publish the port {} on {}, because a process on the host uses it; stop that process, or choose another port",
                    port.published_port, nodes.join(", ")
                ));
            }
            for address in port_addresses(port)
                .into_iter()
                .flatten()
                .map(|address| address.to_string())
            {
                let lacking = checked
                    .iter()
                    .filter(|checked| checked.response.missing_addresses.contains(&address));
                if lacking.count() == self.state.nodes.len() {
                    verdict.obstacles.push(format!(
                        "{name} cannot publish the port {}, because no node has the address {address}",
                        port.published_port
                    ));
                }
            }
        }
    }

    /// Says why a running task would get no successor. A forecast sees only the change of its own service.
    fn unplaceable(&self, step: &Step) -> Option<String> {
        let affects_placement = |step: &Step| match &step.action {
            Action::Update(changes) => changes.iter().any(|change| {
                ["image", "resources", "placement", "networks", "replicas"].contains(change)
            }),
            action => *action != Action::Keep,
        };
        let frees_room = |other: &Step| {
            let reserves = other.stored.iter().any(|stored| {
                stored
                    .spec()
                    .task()
                    .resources
                    .iter()
                    .any(|resources| resources.reservations.is_some())
            });
            other.name() != step.name() && reserves && affects_placement(other)
        };
        let is_reliable = self.plan.removed.is_empty()
            && !self.plan.steps.iter().any(frees_room)
            && !self.plan.steps.iter().any(|other| {
                other.action == Action::Create
                    && step
                        .spec
                        .annotations()
                        .labels
                        .values()
                        .any(|value| value.contains(other.name()))
            });
        container(step.spec.task()).filter(|_| is_reliable && affects_placement(step))?;
        let mut tasks = self.forecasts.get(step.name())?.iter();
        // A task outlives a change of its platform, and would find no node at its next start.
        let platforms = Vec::from_iter(
            step.spec
                .task()
                .placement
                .iter()
                .flat_map(|placement| &placement.platforms),
        );
        let has_node = |platform: &&Platform| {
            let mut nodes = self.state.nodes.iter();
            platform.architecture.is_empty()
                || nodes.any(|node| {
                    cluster_image::architecture(node) == go_architecture(&platform.architecture)
                })
        };
        if let Some(platform) = platforms
            .first()
            .filter(|_| !platforms.iter().any(has_node))
        {
            return Some(format!(
                "no node could run the new task of {}: it needs the architecture {}",
                step.name(),
                platform.architecture
            ));
        }
        let stuck =
            tasks.find(|task| self.state.is_ready(&task.node_before) && !task.reason.is_empty())?;
        Some(format!(
            "no node could run the new task of {}: {}",
            step.name(),
            stuck.reason
        ))
    }
}

/// The answer of one node.
struct Checked<'a> {
    part: Part,
    node: &'a str,
    response: &'a CheckServiceResponse,
}

impl Checked<'_> {
    fn has_taken(&self, port: &PortConfig) -> bool {
        let name = format!(
            "{}/{}",
            port.published_port,
            port.protocol().as_str_name().to_lowercase()
        );
        self.response.taken_ports.contains(&name)
    }

    /// Returns why a task would not start on the node.
    fn obstacle(&self, spec: &ServiceSpec) -> Option<String> {
        let taken = ports(spec)
            .find(|port| port.publish_mode() == PublishMode::Host && self.has_taken(port));
        let taken = taken.map(|port| format!("the port {} is in use", port.published_port));
        Some(self.response.obstacle.clone())
            .filter(|obstacle| !obstacle.is_empty())
            .or(taken)
    }
}
