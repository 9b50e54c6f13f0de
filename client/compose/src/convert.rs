//! Converts a project to the specs of a stack.
//!
//! Each service first gets the spec that `docker stack deploy` would give it (`swarm.rs`). Then it gets the settings
//! that only Compose knows (`extras.rs`). A deploy needs both forms to adopt a stack without a restart.

mod builds;
mod extras;
mod mounts;
mod networks;
mod order;
mod payloads;
mod swarm;
mod unused;
mod uploads;
mod view;

use std::collections::BTreeMap;

use skep_model::{
    labels::{self, Labels, SCHEDULE, STACK},
    schedule::is_scheduled,
    service::{container, is_job},
    validate,
};
use skep_proto::{
    skep::{StackService, StackSpec},
    v1::{Annotations, ContainerSpec, Service, ServiceSpec, task_spec::Runtime},
};

use self::view::View;
pub use self::{
    builds::Build,
    payloads::{Payload, PayloadKind},
};
use crate::{Files, Problem, Project, context::Context, problem::Result};

/// The specs, secrets and configs of a project.
#[derive(Debug, Default)]
pub struct Stack {
    /// A reference to a secret or config has its position in `payloads` as its ID. That of an external one has no ID.
    pub spec: StackSpec,
    /// The secrets and configs that are not external.
    pub payloads: Vec<Payload>,
    /// The images to build, each once.
    pub builds: Vec<Build>,
    /// The keys that have no effect, or another one than on a single machine.
    pub warnings: Vec<Problem>,
}

struct Converter<'a> {
    project: &'a Project,
    root: View<'a>,
    context: Context<'a>,
    /// The services of the cluster.
    running: &'a [Service],
    builds: Vec<Build>,
    payloads: Vec<Payload>,
    /// The positions in `payloads`, by their kind and their key or path.
    positions: BTreeMap<(&'static str, String), usize>,
}

impl Project {
    /// Converts the project. A service in `running` keeps the directories of its node that it mounts.
    ///
    /// # Errors
    /// Returns the first mistake of each service and network, and each key that a service cannot do without.
    pub fn stack(
        &self,
        files: &dyn Files,
        running: &[Service],
    ) -> std::result::Result<Stack, Vec<Problem>> {
        let root = View::of(&self.tree);
        let mut converter = Converter {
            project: self,
            root,
            context: Context::new(files, &self.working_directory),
            running,
            builds: Vec::new(),
            payloads: Vec::new(),
            positions: BTreeMap::new(),
        };
        let (mut spec, mut errors) = (StackSpec::default(), Vec::new());
        for (_, network) in root.part("networks").entries() {
            match converter.network(network) {
                Ok(network) => spec.networks.extend(network),
                Err(error) => errors.push(error),
            }
        }
        for (name, service) in root.part("services").entries() {
            match converter.service(name, service) {
                Ok(services) => spec.services.extend(services),
                Err(error) => errors.push(error),
            }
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
        if is_job(&spec)
            && !is_scheduled(&spec)
            && let Some(mistake) = labels::warnings(&spec).find(|it| it.contains(SCHEDULE.name))
        {
            return Err(service.problem(format!("the job `{name}` would run at once: {mistake}")));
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
        format!("{}_{service}", self.project.name)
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
        let name = self.full_name(name);
        let service = self
            .running
            .iter()
            .find(|it| it.spec().annotations().name == name)?;
        container(service.spec().task())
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
