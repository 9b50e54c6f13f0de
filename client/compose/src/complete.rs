//! Completes the merged tree: selects services by profile, adds defaults, and checks the references between its parts.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use skep_model::labels::{DOMAIN_PASSWORD, scoped::Password};

use crate::{
    Variables,
    context::{Context, Scope},
    dotenv::{self, Layer},
    problem::{Place, Result, did_you_mean},
    stored::Precedence,
    tree::{Map, Node, Value},
};

/// The number of services of a project.
const MAX_SERVICES: usize = 1000;

/// The keys under which a project declares what its services use.
const KINDS: [&str; 4] = ["networks", "volumes", "secrets", "configs"];

/// An `env_file` that leaves variables out without an error.
#[derive(Debug)]
pub struct Omission {
    /// The name of the service in the Compose file.
    pub service: String,
    /// The unset variable that the file passes on. `None` if the whole file is optional and missing.
    pub variable: Option<String>,
    /// The line that names the file.
    pub place: Place,
}

/// Returns the names of the services that no active profile selects. They are removed from the tree.
pub(crate) fn complete(
    tree: &mut Node,
    name: &str,
    profiles: &[&str],
    scope: &Scope<'_>,
    omissions: &mut Vec<Omission>,
    context: &mut Context<'_>,
) -> Result<Vec<String>> {
    tree.remove("version");
    tree.or_insert("name", Value::Null).value = Value::Text(name.to_owned());
    let services = tree.or_insert("services", Value::Map(Map::new()));
    let too_many = services.problem(format!(
        "there are more than {MAX_SERVICES} services; split them into several stacks"
    ));
    let place = services.place.clone();
    let mut inactive = Vec::new();
    if let Some(map) = services.as_map_mut() {
        if map.len() > MAX_SERVICES {
            return Err(too_many);
        }
        let known = map.values().flat_map(|it| it.items("profiles"));
        let known: BTreeSet<_> = known.filter_map(Node::as_str).chain(["", "*"]).collect();
        for profile in profiles.iter().filter(|it| !known.contains(*it)) {
            let hint = did_you_mean(profile, known.iter().copied());
            context.warn(place.problem(format!("no service has the profile `{profile}`{hint}")));
        }
        let is_active = |it: &Node| {
            profiles.contains(&"*") || profiles.contains(&it.as_str().unwrap_or_default())
        };
        let is_inactive = |service: &Node| {
            service.get("profiles").is_some_and(|it| !it.is_zero())
                && !service.items("profiles").iter().any(is_active)
        };
        inactive.extend(
            map.extract_if(.., |_, service| is_inactive(service))
                .map(|it| it.0),
        );
    }
    for (name, service) in tree.entries_mut("services") {
        defaults(name, service, scope)?;
        omissions.extend(read_variables(name, service, scope, context)?);
    }
    check_dependencies(tree, &inactive)?;
    declarations(tree, name)?;
    Ok(inactive)
}

fn defaults(name: &str, service: &mut Node, scope: &Scope<'_>) -> Result<()> {
    let image = service.text("image").to_owned();
    if image.is_empty() && service.get("build").or(service.get("provider")).is_none() {
        return Err(service.problem(format!(
            "the service `{name}` needs an `image` or a `build`"
        )));
    }
    let networks = service.get("networks").filter(|it| !it.is_zero());
    match (
        service.get("network_mode").filter(|it| !it.is_zero()),
        networks,
    ) {
        (Some(mode), Some(_)) => {
            return Err(mode
                .problem("a service cannot have both `network_mode` and `networks`; remove one"));
        }
        (None, None) => drop(
            service
                .or_insert("networks", Value::Null)
                .or_insert("default", Value::Null),
        ),
        _ => {}
    }
    if let Some(build) = service.get_mut("build") {
        build.or_insert(
            "context",
            Value::Local(scope.directory.to_string_lossy().into_owned()),
        );
        if build.get("dockerfile_inline").is_none() {
            build.or_insert("dockerfile", Value::Text("Dockerfile".to_owned()));
        }
        if let Some(arguments) = build.get_mut("args").and_then(Node::as_map_mut) {
            arguments.retain(|_, value| !value.is_null());
        }
    }
    if let Some(Value::List(steps)) = service.get_mut("pre_start").map(|it| &mut it.value) {
        for step in steps {
            step.or_insert("image", Value::Text(image.clone()));
        }
    }
    let links: Vec<_> = service
        .items("links")
        .iter()
        .map(|it| (it.as_str().unwrap_or_default().to_owned(), it.place.clone()))
        .collect();
    for (link, place) in links {
        let other = link.split(':').next().unwrap_or_default();
        let dependency = service
            .or_insert("depends_on", Value::Null)
            .or_insert(other, Value::Null);
        if dependency.is_null() {
            dependency.place = place;
            // Compose restarts a linked service, because it has the address of the other one.
            dependency
                .or_insert("restart", Value::Bool(true))
                .is_used
                .set(true);
        }
    }
    for (_, dependency) in service.entries_mut("depends_on") {
        dependency.or_insert("condition", Value::Text("service_started".to_owned()));
        dependency.or_insert("required", Value::Bool(true));
    }
    Ok(())
}

/// Adds the content of `env_file` to `environment`, and that of `label_file` to `labels`.
fn read_variables(
    name: &str,
    service: &mut Node,
    scope: &Scope<'_>,
    context: &mut Context<'_>,
) -> Result<Vec<Omission>> {
    let mut omissions = Vec::new();
    let own = service.entries("environment");
    let own: Variables = own
        .filter_map(|(name, it)| Some((name.clone(), it.as_str()?.to_owned())))
        .collect();
    for (from, to) in [("env_file", "environment"), ("label_file", "labels")] {
        let mut found = Variables::new();
        for file in service.items(from) {
            let path = Path::new(file.as_str().unwrap_or(file.text("path")));
            let omission = |variable| {
                (from == "env_file").then(|| Omission {
                    service: name.to_owned(),
                    variable,
                    place: file.place.clone(),
                })
            };
            let layer = if from == "env_file" {
                Layer::Storable
            } else {
                Layer::Plain
            };
            let is_stored = layer == Layer::Storable
                && (context.precedence == Precedence::Files
                    || context.stored.contains_key(&context.stored_path(path)));
            if file.get("required").is_some_and(Node::is_zero)
                && !is_stored
                && !context.exists(path)
            {
                omissions.extend(omission(None));
                continue;
            }
            let source = dotenv::Source {
                path,
                named_at: &file.place,
                is_raw: file.text("format") == "raw",
                layer,
            };
            let unset = dotenv::read(&source, &[scope.variables, &own], &mut found, context)?;
            omissions.extend(unset.into_iter().map(Some).filter_map(omission));
        }
        for (name, value) in found {
            let value = Node {
                incomplete: context.gaps_in(&name, &value),
                ..service.with_text(value)
            };
            if let Some(map) = service.or_insert(to, Value::Map(Map::new())).as_map_mut() {
                map.entry(name).or_insert(value);
            }
        }
    }
    service.remove("env_file");
    Ok(omissions)
}

/// Fails if a service depends on a missing one, or on itself.
fn check_dependencies(tree: &mut Node, inactive: &[String]) -> Result<()> {
    let active: BTreeSet<_> = tree.entries("services").map(|it| it.0.clone()).collect();
    for (_, service) in tree.entries("services") {
        for (other, dependency) in service
            .entries("depends_on")
            .filter(|it| !active.contains(it.0))
        {
            if !inactive.contains(other) {
                let hint = did_you_mean(other, active.iter().map(String::as_str));
                return Err(
                    dependency.problem(format!("there is no service `{other}` to depend on{hint}"))
                );
            }
            if !dependency.get("required").is_some_and(Node::is_zero) {
                let text = format!(
                    "the profile of `{other}` is not active; select it with --profile, or write `required: false`"
                );
                return Err(dependency.problem(text));
            }
        }
    }
    let mut waiting: BTreeMap<_, _> = tree.entries("services").collect();
    loop {
        let is_free = |service: &Node| {
            service
                .entries("depends_on")
                .all(|it| !waiting.contains_key(it.0))
        };
        let free: BTreeSet<_> = waiting
            .iter()
            .filter(|it| is_free(it.1))
            .map(|it| *it.0)
            .collect();
        if free.is_empty() {
            break;
        }
        waiting.retain(|name, _| !free.contains(name));
    }
    // Each service that is left depends on another such service. So a walk returns to one of them.
    let (mut path, mut next) = (Vec::<&str>::new(), waiting.keys().next().copied());
    while let Some(name) = next {
        path.push(name);
        let dependency = waiting[name]
            .entries("depends_on")
            .find(|it| waiting.contains_key(it.0));
        if let Some((other, dependency)) = dependency
            && let Some(start) = path.iter().position(|it| it == other)
        {
            let cycle = path[start..].join(" → ");
            return Err(dependency.problem(format!(
                "services depend on each other: {cycle} → {other}; remove one of these dependencies"
            )));
        }
        next = dependency.map(|it| it.0);
    }
    Ok(())
}

/// Returns the names of the networks, volumes, secrets or configs that a service uses.
fn references<'a>(service: &'a Node, kind: &str) -> Vec<(&'a str, &'a Node)> {
    if kind == "networks" {
        return service
            .entries(kind)
            .map(|(name, node)| (name.as_str(), node))
            .collect();
    }
    let of_build = service.get("build").map_or(&[][..], |it| it.items(kind));
    let is_reference = |it: &&Node| match (it.text("type"), it.text("source")) {
        ("volume" | "cluster", source) => !source.is_empty() && !source.starts_with("group:"),
        (other, _) => other.is_empty(),
    };
    let all = service
        .items(kind)
        .iter()
        .chain(of_build)
        .filter(is_reference);
    all.map(|it| (it.text("source"), it)).collect()
}

/// Returns the secrets that the label [`DOMAIN_PASSWORD`] of a service names.
fn passwords(service: &Node) -> impl Iterator<Item = (&str, &Node)> {
    let owners = [service].into_iter().chain(service.get("deploy"));
    let labels = owners.filter_map(|owner| owner.get("labels")?.get(DOMAIN_PASSWORD.name));
    labels.flat_map(|label| {
        Password::names(label.as_str().unwrap_or_default()).map(move |name| (name, label))
    })
}

/// Names the networks, volumes, secrets and configs, and removes those that no service uses.
fn declarations(tree: &mut Node, project: &str) -> Result<()> {
    for kind in KINDS {
        let mut used = Map::new();
        let declared = tree.get(kind).and_then(Node::as_map);
        let services = || tree.entries("services").map(|(_, service)| service);
        // An error must not repeat an undeclared name, which may be the password itself.
        let of_labels = services().flat_map(passwords).filter(|(name, _)| {
            kind == "secrets" && declared.is_some_and(|secrets| secrets.contains_key(*name))
        });
        for (name, reference) in services()
            .flat_map(|service| references(service, kind))
            .chain(of_labels)
        {
            if used.contains_key(name) {
                continue;
            }
            let mut node = match declared.and_then(|it| it.get(name)) {
                Some(node) => node.clone(),
                None if (kind, name) == ("networks", "default") => reference.with(Value::Null),
                None => {
                    let hint = did_you_mean(name, tree.entries(kind).map(|it| it.0.as_str()));
                    return Err(reference.problem(format!(
                        "`{name}` is not declared; add it to `{kind}` at the top of the file{hint}"
                    )));
                }
            };
            let full_name = match node.get("external").is_some_and(|it| !it.is_zero()) {
                true => name.to_owned(),
                false => format!("{project}_{name}"),
            };
            if node.text("name").is_empty() {
                node.or_insert("name", Value::Null).value = Value::Text(full_name);
            }
            used.insert(name.to_owned(), node);
        }
        tree.or_insert(kind, Value::Null).value = Value::Map(used);
    }
    Ok(())
}
