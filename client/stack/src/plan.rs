//! Decides what a deploy changes. This module does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::discriminant,
};

use skep_compose::{Confidential, Payload};
use skep_model::{
    https::PROXY,
    labels::DOMAIN,
    schedule::is_scheduled,
    service::{container, is_job},
    volume,
};
use skep_proto::{
    skep::{StackRevision, StackService, StackSpec, stack_revision::Outcome},
    v1::{
        NetworkSpec, Service, ServiceSpec, Task, TaskState, port_config::PublishMode,
        task_spec::Runtime, update_status::UpdateState,
    },
};

use crate::{
    Error, compare, ownership, port_moves, replication, routes,
    rules::{self, Extras, Home},
    standby_label,
    state::{State, forget_login},
    step::{Action, Step, ignore_kept},
    versions, volumes,
};

/// The user's choices.
#[derive(Clone, Copy, Debug, Default)]
pub struct Choices {
    /// Removes the services of the stack that are not wanted.
    pub prune: bool,
    /// Replaces the tasks of unchanged services too.
    pub force: bool,
    /// The revision to which a rollback returns. An old migration must not run against the new data, so a rollback leaves
    /// jobs alone.
    pub rollback_to: Option<u64>,
}

/// The names of the services in which a variable changes, by the variable's name.
pub type VariableChanges = BTreeMap<String, BTreeSet<String>>;

/// The changes of a deploy.
#[derive(Debug, Default)]
pub struct Plan {
    /// The new networks.
    pub networks: Vec<NetworkSpec>,
    /// The new versions of secrets and configs.
    pub payloads: Vec<Payload>,
    /// The wanted services.
    pub steps: Vec<Step>,
    /// The services that `--prune` removes.
    pub removed: Vec<Service>,
    /// The warnings that a client shows before the deploy.
    pub warnings: Vec<String>,
    /// The volumes and directories that are recorded on a node before any task starts.
    pub homes: BTreeSet<Home>,
    /// The services that start their new task first, although their file does not say so.
    pub doubled: BTreeSet<String>,
    /// The Git commit of the files, for the history.
    pub commit: String,
    /// The variables that change, with their services.
    pub variables: VariableChanges,
    /// The values that no message and no record may contain.
    pub confidential: Confidential,
    pub(crate) uses_stored_variables: bool,
    /// The spec that the history records.
    pub(crate) record: StackSpec,
    pub(crate) rollback_to: Option<u64>,
}

impl Plan {
    /// Decides how a stack gets from `state` to `wanted`.
    ///
    /// # Errors
    /// Has each reason why the cluster would refuse a part of the stack.
    pub fn new(
        state: &State,
        wanted: StackSpec,
        payloads: Vec<Payload>,
        choices: Choices,
    ) -> Result<Self, Error> {
        Self::of_services(state, wanted, payloads, choices, None)
    }

    /// Like [`Self::new`]. A mistake in another service than those of `only` is a warning, because that service stays.
    pub(crate) fn of_services(
        state: &State,
        wanted: StackSpec,
        payloads: Vec<Payload>,
        choices: Choices,
        only: Option<&BTreeSet<String>>,
    ) -> Result<Self, Error> {
        let (mut plan, mut errors) = (
            Self {
                payloads,
                rollback_to: choices.rollback_to,
                ..Default::default()
            },
            Vec::new(),
        );
        for network in &wanted.networks {
            if let Some(error) = ownership::foreign_network(state, &network.annotations().name) {
                errors.push(error);
                continue;
            }
            match state.network(&network.annotations().name) {
                None => plan.networks.push(network.clone()),
                Some(stored) => errors.extend(plan.keep_network(network, stored.spec())),
            }
        }
        let names = wanted
            .services
            .iter()
            .map(|service| &service.spec().annotations().name);
        let names = BTreeSet::from_iter(names.chain(&wanted.inactive));
        let is_wanted = |name: &String| names.contains(name);
        let (mut left, mut gone) = (Vec::new(), Vec::new());
        for service in state
            .own_services()
            .filter(|it| !is_wanted(&it.spec().annotations().name))
        {
            gone.push(service.spec());
            match choices.prune {
                true => plan.removed.push(service.clone()),
                false => {
                    left.push(service.spec());
                    let name = &service.spec().annotations().name;
                    plan.warnings.push(format!(
                        "{name} is not a part of this deploy and stays; --prune removes it"
                    ));
                }
            }
        }
        plan.record = wanted;
        let mut services = std::mem::take(&mut plan.record.services);
        let writers = volumes::Writers::of(state, &left);
        for service in &mut services {
            let stored = state
                .service(&service.spec().annotations().name)
                .filter(|_| choices.rollback_to.is_some());
            if let (Some(spec), Some(stored)) = (&mut service.spec, stored) {
                rules::for_rollback(spec, stored.spec());
            }
            if !(choices.rollback_to.is_some() && runs_in_deploy(service.spec())) {
                let step = plan.step(state, service, choices);
                let before = errors.len();
                errors.extend(plan.conflicts(state, &step));
                errors.extend(ownership::foreign_volumes(state, &step.spec));
                if choices.rollback_to.is_some() {
                    errors.extend(ownership::foreign_payloads(state, &step.spec));
                }
                errors.extend(writers.conflicts(&step));
                errors.extend(standby_label::refusal(state, &step));
                errors.extend(volumes::stranded(state, &step));
                if only.is_some_and(|names| !names.contains(step.name())) {
                    plan.warnings.extend(errors.drain(before..));
                }
                plan.warnings.extend(standby_label::ended(&step));
                plan.warnings
                    .extend(standby_label::no_failover(state, &step));
                plan.warnings.extend(volumes::left_behind(state, &step));
                plan.warnings.extend(volumes::renamed(state, &step, &gone));
                plan.steps.push(step);
            }
            for spec in service.spec.iter_mut().chain(&mut service.docker_spec) {
                forget_login(spec);
            }
        }
        plan.record.services = services;
        plan.warnings
            .extend(replication::dropped(state, &plan.steps, &left));
        plan.drop_unused_payloads();
        if choices.rollback_to.is_some() {
            ignore_kept(&mut plan.steps);
        }
        let shared = |plan: &Self| {
            [
                plan.port_conflicts(state),
                routes::check(state, &plan.steps, &left, &plan.removed).errors,
            ]
            .concat()
        };
        let mut conflicts = shared(&plan);
        if let Some(names) = only {
            plan.steps.retain(|step| names.contains(step.name()));
            let all = std::mem::replace(&mut conflicts, shared(&plan));
            plan.warnings.extend(
                all.into_iter()
                    .filter(|conflict| !conflicts.contains(conflict)),
            );
        }
        if conflicts.is_empty() {
            plan.warnings
                .extend(routes::check(state, &plan.steps, &left, &plan.removed).warnings);
        }
        errors.append(&mut conflicts);
        errors.extend(port_moves::order(&mut plan.steps));
        errors.sort();
        errors.dedup();
        if errors.is_empty() {
            Ok(plan)
        } else {
            Err(Error::mistakes(errors))
        }
    }

    /// Decides how a stack returns to a revision. `wanted` is its spec, to which the caller may have added logins.
    ///
    /// # Errors
    /// Those of [`Plan::new`].
    pub fn rollback(
        state: &State,
        revision: &StackRevision,
        wanted: StackSpec,
        prune: bool,
    ) -> Result<Self, Error> {
        let choices = Choices {
            prune,
            force: false,
            rollback_to: Some(revision.number),
        };
        Ok(Self {
            commit: revision.commit.clone(),
            ..Self::new(state, wanted, Vec::new(), choices)?
        })
    }

    /// Adds the parts of a deploy that are no specs.
    pub fn include(&mut self, extras: Extras) {
        (self.homes, self.doubled) = (extras.homes, extras.doubled);
        self.warnings.extend(extras.warnings);
    }

    /// Leaves all other services than these as they are. The history records what they run.
    pub fn limit(&mut self, state: &State, names: &BTreeSet<String>) {
        self.steps.retain(|step| names.contains(step.name()));
        self.record.services.retain_mut(|service| {
            let name = &service.spec().annotations().name;
            if names.contains(name) {
                return true;
            }
            let stored = state
                .service(name)
                .map(|stored| compare::by_name(state, stored.spec()));
            if stored
                .as_ref()
                .is_none_or(|stored| !compare::update(service.spec(), stored).1.is_empty())
            {
                (service.spec, service.docker_spec) = (stored, None);
                service.spec.iter_mut().for_each(forget_login);
            }
            service.spec.is_some()
        });
        let needed = self
            .steps
            .iter()
            .flat_map(|step| volume::of_task(&rules::first_task(&step.spec), None));
        let needed = BTreeSet::from_iter(needed.map(|mounted| mounted.name));
        self.homes.retain(|home| {
            needed.contains(&home.name)
                || names
                    .iter()
                    .any(|name| home.name.starts_with(&format!("{name}.")))
        });
        self.drop_unused_payloads();
    }

    /// A service that keeps the rules of Swarm and one that gets those of Compose need different copies of a file.
    fn drop_unused_payloads(&mut self) {
        let used = BTreeSet::from_iter(
            self.steps
                .iter()
                .flat_map(|step| versions::references(&step.spec)),
        );
        self.payloads
            .retain(|payload| used.contains(&(payload.kind, &*payload.spec.annotations().name)));
    }

    /// Whether the last deploy has succeeded with the same result.
    pub fn is_done(&self, state: &State) -> bool {
        let last = state.history.last();
        self.changes_nothing()
            && last
                .is_some_and(|last| last.outcome() == Outcome::Done && *last.spec() == self.record)
    }

    /// Whether the cluster has everything already.
    pub fn changes_nothing(&self) -> bool {
        let is_kept = self.steps.iter().all(|it| it.action == Action::Keep);
        is_kept && self.networks.is_empty() && self.payloads.is_empty() && self.removed.is_empty()
    }

    /// A network cannot change. Returns an error if the stored one protects less than the file asks.
    fn keep_network(&mut self, wanted: &NetworkSpec, stored: &NetworkSpec) -> Option<String> {
        let options = |it: &NetworkSpec| it.driver_config.clone().unwrap_or_default().options;
        let subnets = |it: &NetworkSpec| -> Vec<_> {
            it.ipam
                .iter()
                .flat_map(|it| &it.configs)
                .map(|it| it.subnet.clone())
                .collect()
        };
        let settings = |it: &NetworkSpec| {
            (
                it.internal,
                it.attachable,
                it.ipv6_enabled,
                options(it),
                subnets(it),
            )
        };
        let is_encrypted = |it: &NetworkSpec| options(it).contains_key("encrypted");
        let name = &wanted.annotations().name;
        let text = format!(
            "the network {name} exists with other settings, and they cannot change; give it another `name` in the file"
        );
        if (wanted.internal && !stored.internal) || (is_encrypted(wanted) && !is_encrypted(stored))
        {
            return Some(text);
        }
        self.warnings
            .extend((settings(wanted) != settings(stored)).then_some(text));
        None
    }

    /// Leaves `docker_spec` in `service` only if the service stays in that form.
    fn step(&mut self, state: &State, service: &mut StackService, choices: Choices) -> Step {
        let docker_spec = service.docker_spec.take();
        let wanted = service.spec().clone();
        let name = &wanted.annotations().name;
        let stored = state.service(name);
        let dependencies = service.dependencies.clone();
        let step = |action, spec| Step {
            action,
            spec,
            stored: stored.cloned(),
            dependencies,
        };
        let Some(stored) = stored else {
            return step(Action::Create, wanted);
        };
        if wanted.mode.as_ref().map(discriminant) != stored.spec().mode.as_ref().map(discriminant) {
            return step(Action::Recreate, wanted);
        }
        let old = compare::by_name(state, stored.spec());
        // Forcing a scheduled job would start a run.
        if choices.force && !is_scheduled(&wanted) {
            let mut spec = wanted;
            spec.task_mut().force_update = old.task().force_update.wrapping_add(1);
            if let Some(Runtime::Container(new)) = &mut spec.task_mut().runtime {
                new.pull_options = new
                    .pull_options
                    .take()
                    .or_else(|| container(old.task())?.pull_options.clone());
            }
            return step(Action::Update(vec!["forced"]), spec);
        }
        let (mut spec, changes) = compare::update(&wanted, &old);
        if changes.is_empty() {
            if is_rejected(state, stored) {
                // The pause before the next restart may have grown to minutes.
                spec.task_mut().force_update = old.task().force_update.wrapping_add(1);
                return step(Action::Update(vec!["another attempt"]), spec);
            }
            return step(
                if has_failed(state, stored) {
                    Action::Update(vec!["another attempt"])
                } else {
                    Action::Keep
                },
                spec,
            );
        }
        if let Some(docker_spec) = docker_spec
            .filter(|it| state.may_adopt(&wanted) && compare::update(it, &old).1.is_empty())
        {
            self.warnings.push(format!(
                "{name} keeps running without the settings that `docker stack deploy` has ignored ({}); its next change or --force applies them",
                changes.join(", ")
            ));
            service.docker_spec = Some(docker_spec);
            return step(Action::Keep, old);
        }
        step(Action::Update(changes), spec)
    }

    /// Returns the missing objects that a service needs, and the conflict of its name.
    fn conflicts(&self, state: &State, step: &Step) -> Vec<String> {
        let (name, mut errors) = (step.name(), Vec::new());
        let stored = step.stored.as_ref().map(|it| it.spec().annotations());
        if let Some(other) = stored.filter(|it| !state.owns(it) || it.name != name) {
            errors.push(format!("a service named {} exists outside of this stack; remove it, or choose another --name", other.name));
        }
        for network in step.spec.task().networks.iter().map(|it| &it.target) {
            if state.network(network).is_none()
                && !self
                    .networks
                    .iter()
                    .any(|it| it.annotations().name == *network)
            {
                errors.push(match network.as_str() {
                    // Each cluster has this network, but a team does not see it.
                    "host" => format!("{name} uses the host's network; ask an admin of the cluster to deploy it"),
                    _ => format!("the external network {network} does not exist; create it with `swarmctl network create {network}`, or have it shared with `swarmctl network share`"),
                });
            }
        }
        for (kind, name) in versions::references(&step.spec) {
            let mut new = self.payloads.iter();
            let is_new =
                new.any(|payload| payload.kind == kind && payload.spec.annotations().name == name);
            if !is_new && state.payload(kind, name).is_none() {
                errors.push(format!("the {kind} {name} does not exist; create it with `swarmctl {kind} create {name} FILE`"));
            }
        }
        errors
    }

    /// Returns the ports that two services would publish after the deploy.
    fn port_conflicts(&self, state: &State) -> Vec<String> {
        let replaced = self
            .removed
            .iter()
            .chain(self.steps.iter().flat_map(|step| &step.stored));
        let replaced = BTreeSet::from_iter(replaced.map(|service| &service.id));
        let is_replaced = |service: &&Service| replaced.contains(&service.id);
        let others = state
            .services
            .iter()
            .filter(|it| !is_replaced(it))
            .map(|it| (it.spec(), false));
        let (mut taken, mut errors) = (BTreeMap::new(), Vec::new());
        for (spec, is_own) in others.chain(self.steps.iter().map(|it| (&it.spec, true))) {
            let name = &spec.annotations().name;
            for port in spec
                .endpoint
                .iter()
                .flat_map(|it| &it.ports)
                .filter(|it| it.published_port != 0)
            {
                let is_host = port.publish_mode() == PublishMode::Host;
                let (other, was_host) = *taken
                    .entry((port.published_port, port.protocol))
                    .or_insert((name, is_host));
                // Services that use the ports of their nodes can run on different ones.
                if is_own && other == PROXY {
                    errors.push(format!(
                        "{name} publishes the port {}, which the proxy uses; replace its `ports` by `expose` and \
                         the label {DOMAIN}",
                        port.published_port
                    ));
                } else if is_own && other != name && !(is_host && was_host) {
                    errors.push(format!(
                        "{name} and {other} both publish the port {}; change one of them",
                        port.published_port
                    ));
                }
            }
        }
        errors
    }
}

/// Whether each change of the service starts a run of a job.
pub fn runs_in_deploy(spec: &ServiceSpec) -> bool {
    is_job(spec) && !is_scheduled(spec)
}

/// Whether nodes have refused the tasks of a service, for example for a missing image, and none has started.
fn is_rejected(state: &State, service: &Service) -> bool {
    let mut states = state.tasks_of(service).map(|it| it.status().state());
    state.has_failed()
        && !is_job(service.spec())
        && states.clone().any(|it| it == TaskState::Rejected)
        && !states.any(|it| matches!(it, TaskState::Starting | TaskState::Running))
}

/// Whether the managers have given up on the last change of a service, or on the last run of a job.
fn has_failed(state: &State, service: &Service) -> bool {
    if !runs_in_deploy(service.spec()) {
        let update = service.update_status.as_ref().map(|it| it.state());
        return matches!(
            update,
            Some(UpdateState::Paused | UpdateState::RollbackPaused)
        );
    }
    let run = service
        .job_status
        .as_ref()
        .map_or(0, |it| it.job_iteration().index);
    let tasks = state
        .tasks_of(service)
        .filter(|task| task.job_iteration.unwrap_or_default().index == run);
    let tasks: Vec<_> = tasks.collect();
    let place = |it: &Task| (it.slot, (it.slot == 0).then(|| it.node_id.clone()));
    let is_hopeful = |it: &Task| it.status().state() <= TaskState::Complete;
    tasks.iter().any(|task| {
        !tasks
            .iter()
            .any(|it| place(it) == place(task) && is_hopeful(it))
    })
}
