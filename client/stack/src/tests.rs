//! The decisions of a deploy, from Compose files to plans. A model of the cluster takes the place of the managers.

mod adoption;
mod compose;
mod copies;
mod data;
mod domains;
mod existing;
mod image_names;
mod neighbours;
mod order;
mod planner;
mod preflight;
mod previews;
mod projects;
mod rollback;
mod unset;
mod versions;
mod writers;

use std::{collections::BTreeMap, path::PathBuf};

use skep_compose::{PayloadKind, Project, Stack};
use skep_proto::{
    skep::stack_revision::Outcome,
    v1::{Config, Network, Secret, Service},
};

use crate::{Action, Choices, Error, Plan, State, compare, history};

/// The stack `shop`, and everything else that the managers store.
struct Cluster(State);

impl Cluster {
    fn new() -> Self {
        Self(State {
            stack: "shop".to_owned(),
            ..Default::default()
        })
    }

    /// Returns a cluster on which these files were deployed.
    fn after(files: &[&str]) -> Self {
        let mut cluster = Self::new();
        for file in files {
            let plan = cluster.plan(file, Choices::default()).unwrap();
            cluster.apply(&plan, Outcome::Done);
        }
        cluster
    }

    /// Converts a file with the rules of Compose if the cluster has nodes.
    fn convert(&self, file: &str) -> Stack {
        let files = [
            ("/shop/compose.yaml", file),
            ("/shop/conf/a", "a"),
            ("/shop/Dockerfile", ""),
            ("/shop/honey", "bee:honey"),
            ("/shop/wax", "bee:wax"),
        ];
        let files = BTreeMap::from(files.map(|(path, text)| (PathBuf::from(path), text.into())));
        let variables = ["a", "b", "c"]
            .map(|name| (name.to_owned(), name.to_owned()))
            .into();
        let options = skep_compose::Options {
            variables,
            directory: "/shop".into(),
            ..Default::default()
        };
        let project = Project::load(&options, &files).unwrap();
        let stack = match self.0.nodes.is_empty() {
            true => project.swarm_stack(&files, &self.0.services),
            false => project.stack(&files, &self.0.services, &crate::rules::written(&self.0)),
        };
        let mut stack = stack.unwrap();
        // This model keeps the data of secrets, so it need not ask a leader.
        let found = stack.payloads.iter().map(|payload| {
            let mut versions = crate::versions::candidates(&self.0, payload).into_iter();
            let differs = |id: &str| {
                self.0
                    .secrets
                    .iter()
                    .any(|secret| secret.id == id && secret.spec().data != payload.spec.data)
            };
            let same = versions.find(|version| !differs(version.id))?;
            Some(same.annotations.name.clone())
        });
        let found = found.collect();
        crate::versions::rename(&self.0, &mut stack, found).unwrap();
        stack
    }

    fn plan(&self, file: &str, choices: Choices) -> Result<Plan, Error> {
        let stack = self.convert(file);
        Plan::new(&self.0, stack.spec, stack.payloads, choices)
    }

    /// Stores the objects of a plan, and its revision.
    fn apply(&mut self, plan: &Plan, outcome: Outcome) {
        let mut revision = history::next(&self.0, plan, "user");
        revision.set_outcome(outcome);
        let state = &mut self.0;
        state.history.retain(|old| old.number != revision.number);
        state.history.push(revision);
        for spec in &plan.networks {
            let (id, spec) = (skep_proto::id::random(), Some(spec.clone()));
            state.networks.push(Network {
                id,
                spec,
                ..Default::default()
            });
        }
        for payload in &plan.payloads {
            let id = skep_proto::id::random();
            match payload.kind {
                PayloadKind::Secret => state.secrets.push(Secret {
                    id,
                    spec: Some(payload.spec.clone()),
                    ..Default::default()
                }),
                PayloadKind::Config => state.configs.push(Config {
                    id,
                    spec: Some(payload.config()),
                    ..Default::default()
                }),
            }
        }
        for step in plan.steps.iter().filter(|step| step.action != Action::Keep) {
            let spec = Some(compare::by_id(state, step.spec.clone()));
            state.services.retain(|old| old.id != step.name());
            state.services.push(Service {
                id: step.name().to_owned(),
                spec,
                ..Default::default()
            });
        }
        state
            .services
            .retain(|service| !plan.removed.contains(service));
        state.sort();
    }
}

/// Describes the changes of services, such as `web Update(["image"])`.
fn actions(plan: &Plan) -> Vec<String> {
    let short = |name: &str| name.trim_start_matches("shop_").to_owned();
    let removed = plan
        .removed
        .iter()
        .map(|service| format!("{} Remove", short(&service.id)));
    let steps = plan
        .steps
        .iter()
        .map(|step| format!("{} {:?}", short(step.name()), step.action));
    removed.chain(steps).collect()
}

#[test]
fn a_plan_has_what_differs_from_the_last_deploy() {
    let first = "services: {web: {image: web:1}}";
    let (plain, force, prune) = (
        Choices::default(),
        Choices {
            force: true,
            ..Default::default()
        },
        Choices {
            prune: true,
            ..Default::default()
        },
    );
    for (file, choices, expected) in [
        (first, plain, &["web Keep"][..]),
        (first, force, &[r#"web Update(["forced"])"#]),
        (
            "services: {web: {image: 'docker.io/library/web:1'}}",
            plain,
            &[r#"web Update(["image"])"#],
        ),
        (
            "services: {web: {image: web:2, environment: [A=1]}}",
            plain,
            &[r#"web Update(["image", "environment"])"#],
        ),
        (
            "services: {web: {image: web:1, deploy: {mode: global}}}",
            plain,
            &["web Recreate"],
        ),
        ("services: {app: {image: web:1}}", plain, &["app Create"]),
        (
            "services: {app: {image: web:1}}",
            prune,
            &["web Remove", "app Create"],
        ),
    ] {
        let cluster = Cluster::after(&[first]);
        let plan = cluster.plan(file, choices).unwrap();
        assert_eq!(actions(&plan), expected, "{file}");
        assert_eq!(plan.is_done(&cluster.0), expected == ["web Keep"], "{file}");
    }
}

#[test]
fn all_mistakes_are_named_before_any_change() {
    let file = "
        services:
          a: {image: a, ports: ['80:80'], secrets: [key]}
          b: {image: b, ports: ['80:81'], networks: [edge]}
          c: {image: c, network_mode: host}
        secrets: {key: {external: true}}
        networks: {edge: {external: true}}";
    let error = Cluster::new().plan(file, Choices::default()).unwrap_err();
    assert_eq!(
        error.to_string(),
        "shop_b and shop_a both publish the port 80; change one of them
Error: shop_c uses the host's network; ask an admin of the cluster to deploy it
Error: the external network edge does not exist; create it with `swarmctl network create edge`, or have it shared with `swarmctl network share`
Error: the secret key does not exist; create it with `swarmctl secret create key FILE`
Nothing was changed."
    );
}

/// Compiles only if a server with several threads can run a deploy.
fn _deploy(
    client: skep_client::Client,
    lock: crate::Lock,
    options: crate::Options,
) -> impl Future<Output = Result<u64, Error>> + Send {
    Box::pin(async move {
        let state = State::read(&client, "shop").await?;
        lock.take(&mut drop).await?;
        crate::preflight::run(
            &client,
            &state,
            &Plan::default(),
            crate::preflight::forecasts(&client, &state, &Plan::default()).await,
            None,
            options.timeout,
            &mut drop,
        )
        .await?;
        Box::pin(crate::apply(
            &client,
            &state,
            &Plan::default(),
            &lock,
            options,
            &mut drop,
        ))
        .await
    })
}
