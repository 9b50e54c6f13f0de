//! Converts a project to the specs of a stack.
//!
//! Each service first gets the spec that `docker stack deploy` would give it (`swarm.rs`). Then it gets the settings
//! that only Compose knows (`extras.rs`). The rules of Compose come last (`meaning.rs`). A deploy needs each
//! of these forms to adopt a stack without a restart.

mod builds;
mod copies;
mod extras;
mod locals;
mod meaning;
mod mounts;
mod networks;
mod order;
mod payloads;
mod ports;
mod swarm;
mod unused;
mod view;

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{
    compose,
    labels::{self, Labels, SCHEDULE, STACK},
    schedule::Schedule,
    service::{container, is_job},
    validate,
};
use skep_proto::{
    skep::{StackService, StackSpec},
    v1::{Annotations, ContainerSpec, Service, ServiceSpec, task_spec::Runtime},
};

pub use self::{
    builds::Build,
    locals::Source,
    meaning::Chosen,
    payloads::{Payload, PayloadKind},
};
use self::{locals::Locals, view::View};
use crate::{Files, Problem, Project, context::Context, problem::Result};

/// The specs, secrets and configs of a project.
#[derive(Debug, Default)]
pub struct Stack {
    /// A reference to a secret or config has its position in `payloads` as its ID. That of an external one has no ID.
    pub spec: StackSpec,
    /// The secrets and configs that are not external.
    pub payloads: Vec<Payload>,
    /// The secrets whose files are missing, by their positions in `payloads`. Only one that exists can stay as it is.
    pub missing: BTreeMap<usize, Problem>,
    /// The images to build, each once.
    pub builds: Vec<Build>,
    /// The files to upload. The upload of a mount has its position here as its ID.
    pub sources: Vec<Source>,
    /// The specs with the rules of Swarm, by name, for the services that run with these rules.
    pub earlier: BTreeMap<String, ServiceSpec>,
    /// The update policies of the file, by the name of the service.
    pub chosen: BTreeMap<String, Chosen>,
    /// The keys that have no effect, or another one than on a single machine.
    pub warnings: Vec<Problem>,
}

impl Stack {
    /// Returns all forms of all services.
    pub fn specs_mut(&mut self) -> impl Iterator<Item = &mut ServiceSpec> {
        let services = self.spec.services.iter_mut();
        let forms =
            services.flat_map(|service| service.spec.iter_mut().chain(&mut service.docker_spec));
        forms.chain(self.earlier.values_mut())
    }
}

/// The rules by which a service treats its data, names and ports.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    Compose,
    Swarm,
}

struct Converter<'a> {
    project: &'a Project,
    root: View<'a>,
    context: Context<'a>,
    rules: Rules,
    /// The services of the stack in the cluster, by name.
    running: BTreeMap<&'a str, &'a Service>,
    /// The names of the volumes that hold data.
    written: &'a BTreeSet<String>,
    /// Whether any service has the key `deploy`, so that the file is meant for a cluster.
    has_deploy: bool,
    /// The services for whose end others wait.
    awaited: BTreeSet<&'a str>,
    /// The further names that `links` give to each service.
    linked: BTreeMap<&'a str, Vec<&'a str>>,
    locals: Locals,
    builds: Vec<Build>,
    payloads: Vec<Payload>,
    missing: BTreeMap<usize, Problem>,
    /// The positions in `payloads`, by their kind and their key or path.
    positions: BTreeMap<(&'static str, String), usize>,
}

/// A stack, or the first mistake of each service and network, and each key that a service cannot do without.
type Converted = std::result::Result<Stack, Vec<Problem>>;

impl Project {
    /// Converts the project. A service in `running` keeps the directories of its node that it mounts. `written` has the
    /// names of the volumes that hold data.
    ///
    /// # Errors
    /// Returns all mistakes.
    pub fn stack(
        &self,
        files: &dyn Files,
        running: &[Service],
        written: &BTreeSet<String>,
    ) -> Converted {
        self.convert(Rules::Compose, files, running, written)
    }

    /// Like [`Self::stack`], with the rules of Swarm.
    ///
    /// # Errors
    /// Also fails for the mounts and ports that need the rules of Compose.
    pub fn swarm_stack(&self, files: &dyn Files, running: &[Service]) -> Converted {
        self.convert(Rules::Swarm, files, running, &BTreeSet::new())
    }

    /// Returns the name that a service of the file has in the cluster.
    pub fn full_name(&self, service: &str) -> String {
        compose::service_name(&self.name, service)
    }

    fn convert(
        &self,
        rules: Rules,
        files: &dyn Files,
        running: &[Service],
        written: &BTreeSet<String>,
    ) -> Converted {
        let root = View::of(&self.tree);
        let own = running
            .iter()
            .filter(|service| service.spec().annotations().labels.get(STACK) == Some(&self.name));
        let mut converter = Converter {
            project: self,
            root,
            context: Context::new(files, &self.working_directory),
            rules,
            running: own
                .map(|service| (&*service.spec().annotations().name, service))
                .collect(),
            written,
            has_deploy: self
                .tree
                .entries("services")
                .any(|(_, service)| service.get("deploy").is_some()),
            awaited: order::awaited(&self.tree),
            linked: networks::linked(root),
            locals: Locals::default(),
            builds: Vec::new(),
            payloads: Vec::new(),
            missing: BTreeMap::new(),
            positions: BTreeMap::new(),
        };
        converter.survey_locals();
        let (mut earlier, mut chosen) = (BTreeMap::new(), BTreeMap::new());
        let (mut spec, mut errors) = (StackSpec::default(), Vec::new());
        for (key, network) in root.part("networks").entries() {
            match converter.network(key, network) {
                Ok(network) => spec.networks.extend(network),
                Err(error) => errors.push(error),
            }
        }
        for (name, service) in root.part("services").entries() {
            match converter.service(name, service) {
                Ok(services) => spec.services.extend(services),
                Err(error) => errors.push(error),
            }
            earlier.extend(converter.earlier(name, service));
            chosen.insert(self.full_name(name), Chosen::of(service));
        }
        if spec.services.is_empty() && errors.is_empty() {
            errors.push(root.problem(match self.inactive.is_empty() {
                true => "there are no services; `swarmctl stack rm` removes a stack",
                false => "all services have profiles; select one with --profile",
            }));
        }
        // A service with a mistake has many keys that the conversion has not reached.
        if errors.is_empty() {
            errors = unused::report(&self.tree, &mut converter.context);
        }
        if !errors.is_empty() {
            errors.sort();
            errors.dedup();
            return Err(errors);
        }
        spec.inactive = self
            .inactive
            .iter()
            .map(|it| converter.full_name(it))
            .collect();
        Ok(Stack {
            spec,
            builds: converter.builds,
            payloads: converter.payloads,
            missing: converter.missing,
            sources: converter.locals.sources,
            earlier,
            chosen,
            warnings: converter.context.warnings.into_iter().collect(),
        })
    }
}

impl<'a> Converter<'a> {
    /// Returns the jobs of `pre_start`, followed by the service.
    fn service(&mut self, name: &str, service: View<'a>) -> Result<Vec<StackService>> {
        self.add_build(name, service)?;
        let docker_spec = self.swarm_spec(name, service)?;
        let mut spec = docker_spec.clone();
        self.add_extras(name, service, &mut spec)?;
        if self.rules == Rules::Compose {
            self.add_meaning(service, &mut spec)?;
        }
        self.add_passwords(service, &mut spec)?;
        if is_job(&spec)
            && Schedule::of(&spec).is_none()
            && let Some(mistake) = labels::warnings(&spec).find(|it| it.contains(SCHEDULE.name))
        {
            let problem = format!("the job `{name}` would not run on its schedule: {mistake}");
            return Err(service.problem(problem));
        }
        let whole = StackService {
            docker_spec: Some(docker_spec).filter(|it| *it != spec),
            spec: Some(spec),
            dependencies: self.dependencies(service),
        };
        let services = self.with_steps(service, whole)?;
        for spec in services.iter().filter_map(|it| it.spec.as_ref()) {
            check(spec).map_err(|error| {
                service.problem(format!("the service {}: {error}", spec.annotations().name))
            })?;
        }
        Ok(services)
    }

    fn full_name(&self, service: &str) -> String {
        self.project.full_name(service)
    }

    /// Returns the specs of a service and its steps with the rules of Swarm, if it runs with those rules.
    fn earlier(&mut self, name: &str, service: View<'a>) -> Vec<(String, ServiceSpec)> {
        let running = self.running.get(&*self.full_name(name));
        if self.rules == Rules::Swarm
            || running.is_none_or(|stored| compose::follows(stored.spec().task()))
        {
            return Vec::new();
        }
        let warnings = std::mem::take(&mut self.context.warnings);
        self.rules = Rules::Swarm;
        let services = self.service(name, service).unwrap_or_default();
        (self.rules, self.context.warnings) = (Rules::Compose, warnings);
        let specs = services.into_iter().filter_map(|service| service.spec);
        specs
            .map(|spec| (spec.annotations().name.clone(), spec))
            .collect()
    }

    /// Returns the labels under the key `labels`, and that of the stack.
    fn labels(&self, owner: View<'_>) -> Labels {
        let mut labels = owner.pairs("labels");
        labels.insert(STACK.to_owned(), self.project.name.clone());
        labels
    }

    fn annotations(&self, name: String, owner: View<'_>) -> Option<Annotations> {
        Some(Annotations {
            name,
            labels: self.labels(owner),
            ..Default::default()
        })
    }

    /// Returns the container that the service has in the cluster.
    fn running(&self, name: &str) -> Option<&'a ContainerSpec> {
        container(self.running.get(&*self.full_name(name))?.spec().task())
    }
}

fn container_of(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    match spec
        .task_mut()
        .runtime
        .get_or_insert_with(|| Runtime::Container(Default::default()))
    {
        Runtime::Container(container) => container,
        _ => unreachable!("this module creates only containers"),
    }
}

/// Applies the rules of the managers, so that a mistake stops a deploy before it has changed anything.
fn check(spec: &ServiceSpec) -> std::result::Result<(), validate::Error> {
    let mut spec = spec.clone();
    let container = container_of(&mut spec);
    for secret in &mut container.secrets {
        secret.secret_id.clone_from(&secret.secret_name);
    }
    for config in &mut container.configs {
        config.config_id.clone_from(&config.config_name);
    }
    validate::service(&spec)?;
    validate::new_values(&spec, None)
}
