//! The checks of all stored objects.

use std::{sync::Arc, time::Duration};

use skep_model::constraint;
use skep_orchestrator::heartbeat;
use skep_proto::{
    skep::{TakeoverFinding, takeover_finding::Severity},
    v1::{
        Cluster, Config, Extension, Network, Node, NodeRole, Resource, Secret, Service, Volume,
        task_spec::Runtime,
    },
};
use skep_store::{Kind, Object, Snapshot, Tx};

use crate::{
    control::{ApiError, cluster, config, network, secret, service, volume},
    gossip_relay::is_engine,
};

/// The time in which a node should find a new manager, even if the machine is busy. Engines pause for
/// up to eight seconds between two attempts.
const ENOUGH_TIME: Duration = Duration::from_secs(60);

/// The findings so far.
#[derive(Default)]
pub(super) struct Findings {
    found: Vec<TakeoverFinding>,
    checked: u64,
}

impl Findings {
    /// Checks all objects. The transaction has the same state as the snapshot, and nothing is written.
    pub fn check_all(&mut self, tx: &Tx, snapshot: &Snapshot) {
        self.check(snapshot, |it: &Service| service::problems(tx, it));
        self.check(snapshot, |it: &Network| network::problems(tx, it));
        self.check(snapshot, |it: &Secret| secret::problems(it.spec()));
        self.check(snapshot, |it: &Config| config::problems(it.spec()));
        self.check(snapshot, cluster::problems);
        self.check(snapshot, |_: &Volume| vec![volume::no_changes()]);
        self.check(snapshot, |_: &Extension| Vec::new());
        self.check(snapshot, |_: &Resource| Vec::new());
        let engines: Vec<_> = snapshot.all::<Node>().filter(|it| is_engine(it)).collect();
        for service in snapshot.all::<Service>() {
            self.check_placement(service, &engines);
            for warning in skep_orchestrator::warnings(snapshot, service.spec()) {
                self.push(&**service, Severity::Notice, warning, String::new());
            }
        }
        for cluster in snapshot.all::<Cluster>() {
            self.check_heartbeat(cluster);
        }
    }

    /// Finds out whether nodes have enough time to find their new managers.
    fn check_heartbeat(&mut self, cluster: &Cluster) {
        let timeout = heartbeat::grace(Some(cluster));
        if timeout < ENOUGH_TIME {
            let notice = format!(
                "a node that finds no new manager for {} seconds counts as down, and its containers are replaced",
                timeout.as_secs()
            );
            let remedy = "during the takeover, use docker swarm update --dispatcher-heartbeat 30s";
            self.push(cluster, Severity::Notice, notice, remedy.to_owned());
        }
    }

    /// Reports the constraints and mounts of a service that stop working when the Docker engines become workers.
    fn check_placement(&mut self, service: &Service, engines: &[&Arc<Node>]) {
        for constraint in only_for_managers(service, engines) {
            let problem = format!(
                "Placement: the constraint {constraint:?} excludes the engines when they are workers, so the tasks there \
                 stop"
            );
            let remedy = format!(
                "use a label instead: docker node update --label-add edge=true ENGINE, then docker service update \
                 --constraint-rm '{constraint}' --constraint-add node.labels.edge==true {}",
                service.name()
            );
            self.push(service, Severity::Problem, problem, remedy);
        }
        if mounts_engine(service) {
            let notice = "it uses the socket of its engine, which does not answer for the swarm when the engine is a worker";
            let remedy = "mount the socket swarmd-docker.sock of a Skep manager instead";
            self.push(
                service,
                Severity::Notice,
                notice.to_owned(),
                remedy.to_owned(),
            );
        }
    }

    /// Adds the reason why the control API refuses an object.
    pub fn add<T: Object>(&mut self, object: &T, error: Option<ApiError>) {
        if let Some(error) = error {
            let remedy = remedy(T::KIND, object.name(), &error);
            self.push(object, Severity::Problem, error.to_string(), remedy);
        }
    }

    /// Returns all findings in order, and the number of checked objects.
    pub fn finish(mut self) -> (Vec<TakeoverFinding>, u64) {
        self.found.sort_by(|a, b| {
            (a.severity, &a.kind, &a.name, &a.id).cmp(&(b.severity, &b.kind, &b.name, &b.id))
        });
        (self.found, self.checked)
    }

    fn check<T: Object>(&mut self, snapshot: &Snapshot, problems: impl Fn(&T) -> Vec<ApiError>) {
        for object in snapshot.all::<T>() {
            self.checked += 1;
            for problem in problems(object) {
                self.add(&**object, Some(problem));
            }
        }
    }

    fn push<T: Object>(&mut self, object: &T, severity: Severity, problem: String, remedy: String) {
        let finding = TakeoverFinding {
            severity: severity.into(),
            kind: T::KIND.as_str().to_owned(),
            id: object.id().to_owned(),
            name: object.name().to_owned(),
            problem,
            remedy,
        };
        // The generic runtime, for example, is refused by two rules.
        let is_same = |it: &TakeoverFinding| it.id == finding.id && it.problem == finding.problem;
        if !self.found.iter().any(is_same) {
            self.found.push(finding);
        }
    }
}

/// Whether a container of the service can use the API of its engine.
fn mounts_engine(service: &Service) -> bool {
    let Some(Runtime::Container(container)) = &service.spec().task().runtime else {
        return false;
    };
    let mut sources = container.mounts.iter().map(|mount| &mount.source);
    sources.any(|source| source.ends_with("/docker.sock"))
}

/// Returns the constraints of a service that an engine satisfies only as long as it is a manager.
fn only_for_managers(service: &Service, engines: &[&Arc<Node>]) -> Vec<String> {
    let placement = service.spec().task().placement.as_ref();
    let constraints = placement.map_or(&[][..], |placement| &placement.constraints);
    // Invalid constraints are reported by the rules of the control API.
    let Ok(constraints) = constraint::parse(constraints) else {
        return Vec::new();
    };
    let with_role = |node: &Node, role: NodeRole| Node {
        role: role.into(),
        ..node.clone()
    };
    let excludes = |constraint: &&constraint::Constraint| {
        engines.iter().any(|engine| {
            constraint.matches(&with_role(engine, NodeRole::Manager))
                && !constraint.matches(&with_role(engine, NodeRole::Worker))
        })
    };
    let found = constraints.iter().filter(excludes);
    found.map(ToString::to_string).collect()
}

/// Returns what the user should do about a refused object.
fn remedy(kind: Kind, name: &str, error: &ApiError) -> String {
    if matches!(error, ApiError::Unimplemented(_)) {
        return match kind {
            Kind::Service => format!(
                "remove this setting with docker service update {name}, or keep the engines as managers"
            ),
            Kind::Cluster => {
                "change it with docker swarm update, or keep the engines as managers".to_owned()
            }
            kind => format!(
                "remove the {} if nothing needs it, or keep the engines as managers",
                kind.as_str()
            ),
        };
    }
    match kind {
        Kind::Service => format!(
            "correct it with docker service update {name}; until then the service runs on, but Skep refuses to update \
             it"
        ),
        Kind::Network => {
            "create another network without this, attach the services to it, and remove this one"
                .to_owned()
        }
        Kind::Secret if matches!(error, ApiError::FailedPrecondition(_)) => {
            "install the driver on each manager of Skep".to_owned()
        }
        Kind::Secret | Kind::Config => format!(
            "create another {0} without this, use it in the services, and remove this one",
            kind.as_str()
        ),
        _ => "change it with docker swarm update".to_owned(),
    }
}
