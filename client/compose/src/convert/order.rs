//! The order in which services start: `depends_on`, and the jobs of `pre_start`.

use std::{collections::BTreeSet, mem};

use skep_model::{compose, labels, stack::IMAGE};
use skep_proto::{
    skep::{StackDependency, StackService, stack_dependency::Condition},
    v1::{HealthConfig, RestartPolicy, ServiceSpec},
};

use super::{Converter, Rules, container_of, swarm, view::View};
use crate::{problem::Result, tree::Node};

const COMPLETED: &str = "service_completed_successfully";

/// The number of steps of one service. Each is a copy of its spec.
const MAX_STEPS: usize = 20;

/// Returns the services for whose end another one waits, which makes them jobs.
pub(super) fn awaited(tree: &Node) -> BTreeSet<&str> {
    let dependencies = tree
        .entries("services")
        .flat_map(|(_, service)| service.entries("depends_on"));
    let awaited = dependencies.filter(|(_, entry)| entry.text("condition") == COMPLETED);
    awaited.map(|(name, _)| &**name).collect()
}

impl<'a> Converter<'a> {
    pub(super) fn dependencies(&self, service: View<'a>) -> Vec<StackDependency> {
        let dependency = |(name, entry): (&str, View<'_>)| {
            entry.part("required");
            let condition = match entry.part("condition").as_str() {
                COMPLETED => Condition::Completed,
                "service_healthy" => Condition::Healthy,
                _ => Condition::Started,
            };
            // The loader has allowed an inactive service only if it is not required.
            self.root.part("services").present(name)?;
            Some(StackDependency {
                service: self.full_name(name),
                condition: condition.into(),
            })
        };
        service
            .part("depends_on")
            .entries()
            .filter_map(dependency)
            .collect()
    }

    /// Returns a job for each step of `pre_start`, followed by the service. Each waits for the one before it.
    pub(super) fn with_steps(
        &self,
        service: View<'a>,
        mut whole: StackService,
    ) -> Result<Vec<StackService>> {
        let mut all = Vec::new();
        for (number, step) in (1..).zip(service.items("pre_start")) {
            if step.flag("per_replica") {
                let text = "a `pre_start` step runs once for all replicas; put this command into the entrypoint \
                    instead";
                return Err(step.part("per_replica").problem(text));
            }
            if number > MAX_STEPS {
                return Err(step.problem(format!(
                    "there are more than {MAX_STEPS} steps; combine them in a script"
                )));
            }
            let spec = self.step(whole.spec.clone().unwrap_or_default(), step, number);
            let completed = StackDependency {
                service: spec.annotations().name.clone(),
                condition: Condition::Completed.into(),
            };
            let dependencies = mem::replace(&mut whole.dependencies, vec![completed]);
            all.push(StackService {
                spec: Some(spec),
                dependencies,
                docker_spec: None,
            });
        }
        all.push(whole);
        Ok(all)
    }

    /// Makes a job of a service. Nothing must take it for the service, so it has no ports, names and labels of proxies.
    fn step(&self, mut spec: ServiceSpec, step: View<'_>, number: usize) -> ServiceSpec {
        let name = compose::shortened(format!("{}-pre-start-{number}", spec.annotations().name));
        let container = container_of(&mut spec);
        if !step.text("image").is_empty() {
            container.image = step.text("image");
        }
        let image = container.image.clone();
        (container.command, container.args) = (Vec::new(), step.texts("command"));
        container.healthcheck = Some(HealthConfig {
            test: vec!["NONE".to_owned()],
            ..Default::default()
        });
        container.labels.retain(|name, _| {
            name.starts_with("skep.") && !labels::HOOKS.contains(&name.as_str())
                || name == labels::STACK
        });
        if step.flag("privileged") {
            container
                .labels
                .insert(labels::PRIVILEGED.name.to_owned(), "true".to_owned());
        }
        for (key, field) in [
            ("user", &mut container.user),
            ("working_dir", &mut container.dir),
        ] {
            if let Some(value) = step.present(key) {
                value.as_str().clone_into(field);
            }
        }
        let own = step.pairs("environment");
        container
            .env
            .retain(|it| !own.contains_key(it.split('=').next().unwrap_or_default()));
        container.env.extend(swarm::environment(step));
        let mut task = spec.task().clone();
        task.restart = Some(RestartPolicy::default());
        for network in &mut task.networks {
            (network.aliases, network.addresses) = Default::default();
        }
        let mut job = ServiceSpec {
            annotations: self.annotations(name, step),
            task: Some(task),
            mode: Some(swarm::job(1)),
            ..Default::default()
        };
        let mut inherited = mem::take(&mut spec.annotations_mut().labels);
        inherited.retain(|name, _| {
            name == labels::CONSTRAINTS.name
                || name == labels::AFFINITIES.name && self.rules == Rules::Compose
        });
        inherited.insert(IMAGE.to_owned(), image);
        job.annotations_mut().labels.extend(inherited);
        job
    }
}
