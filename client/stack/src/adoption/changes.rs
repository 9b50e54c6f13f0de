//! Finds the harmful differences between a project's containers and the services that replace them.
//!
//! The server may have a file, an edit or a variable of its shell that the user's machine lacks. This module does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    path::Path,
    slice::from_ref,
};

use skep_model::{compose::port_addresses, image::Reference, service::container, stack::IMAGE};
use skep_proto::v1::ServiceSpec;
use skep_proto_internal::adoption::{ComposeContainer, ComposeProject};

/// Describes the Compose files of a project whose names are not among the user's `files`.
pub(super) fn missing_files(project: &ComposeProject, files: &[String]) -> Vec<String> {
    let is_missing = |path: &&String| {
        let name = Path::new(path).file_name();
        files.iter().all(|own| Path::new(own).file_name() != name)
    };
    let missing = project.files.iter().filter(is_missing);
    Vec::from_iter(missing.map(|path| {
        format!("the server's project also has the settings of {path}; copy that file to your project, and name it with -f")
    }))
}

/// Describes what a service would lose, open or downgrade. No text contains a variable's value, a label's value or a command.
pub(super) fn of_container(old: &ComposeContainer, spec: &ServiceSpec) -> Vec<String> {
    let changes = [variables, labels, command, neighbours, ports, downgrade]
        .map(|compare| compare(old, spec));
    let name = &spec.annotations().name;
    Vec::from_iter(
        changes
            .into_iter()
            .flatten()
            .map(|text| format!("{name} {text}")),
    )
}

/// Returns the names whose old value differs from the new one. A missing value counts as empty.
fn changed_names(old: &BTreeMap<String, String>, new: &BTreeMap<&str, String>) -> Option<String> {
    let changed = old
        .iter()
        .filter(|(name, value)| new.get(name.as_str()).map_or("", String::as_str) != *value);
    let names = Vec::from_iter(changed.map(|(name, _)| &**name));
    (!names.is_empty()).then(|| names.join(", "))
}

fn variables(old: &ComposeContainer, spec: &ServiceSpec) -> Option<String> {
    let entries = container(spec.task())?.env.iter();
    // The conversion has escaped the braces for the templates of nodes.
    let new = entries
        .filter_map(|entry| entry.split_once('='))
        .map(|(name, value)| (name, value.replace(r#"{{"{{"}}"#, "{{")));
    let names = changed_names(&old.environment, &new.collect())?;
    Some(format!(
        "would not get the value that the container {} has for {names}; store what the file needs with `swarmctl env set`",
        old.name
    ))
}

/// Labels can hold the password of a proxy's route.
fn labels(old: &ComposeContainer, spec: &ServiceSpec) -> Option<String> {
    let both = spec
        .annotations()
        .labels
        .iter()
        .chain(&container(spec.task())?.labels);
    let new = both.map(|(name, value)| (&**name, value.clone()));
    let names = changed_names(&old.labels, &new.collect())?;
    Some(format!(
        "would not get the value that the container {} has for the labels {names}; use the server's settings",
        old.name
    ))
}

/// A command can hold a password, or turn on the persistence of a database.
fn command(old: &ComposeContainer, spec: &ServiceSpec) -> Option<String> {
    let new = container(spec.task())?;
    let settings = [
        ("entrypoint", &*old.entrypoint, &*new.command),
        ("command", &old.command, &new.args),
        ("user", from_ref(&old.user), from_ref(&new.user)),
    ];
    let (setting, ..) = settings
        .into_iter()
        .find(|(_, before, after)| !before.concat().is_empty() && before != after)?;
    Some(format!(
        "would not get the {setting} of the container {}; use the server's settings",
        old.name
    ))
}

/// A proxy in another project usually reaches its sites in this way.
fn neighbours(old: &ComposeContainer, _: &ServiceSpec) -> Option<String> {
    let others = old.neighbours.iter();
    let others = Vec::from_iter(others.map(|(other, network)| format!("{other} in {network}")));
    (!others.is_empty()).then(|| format!(
        "would lose the connection that the container {} has with {}, because a task cannot join a network of Docker; \
         connect them through a published port, or adopt those projects next",
        old.name,
        others.join(", ")
    ))
}

/// A published port on one address.
struct Binding {
    /// `None` stands for all addresses.
    address: Option<IpAddr>,
    port: u32,
    protocol: String,
}

/// Returns a text that is the same for bindings that admit the same clients.
fn describe(bindings: impl Iterator<Item = Binding>) -> String {
    let mut ports = BTreeMap::<_, BTreeSet<IpAddr>>::new();
    for Binding {
        address,
        port,
        protocol,
    } in bindings
    {
        let address = match address.filter(|address| !address.is_unspecified()) {
            None => Ipv4Addr::UNSPECIFIED.into(),
            Some(address) if address.is_ipv6() && address.is_loopback() => {
                Ipv4Addr::LOCALHOST.into()
            }
            Some(address) => address,
        };
        ports.entry((port, protocol)).or_default().insert(address);
    }
    let texts = ports.iter().flat_map(|((port, protocol), addresses)| {
        let is_open = addresses.iter().any(IpAddr::is_unspecified);
        let shown = addresses
            .iter()
            .filter(move |address| !is_open || address.is_unspecified());
        shown.map(move |address| format!("{address}:{port}/{protocol}"))
    });
    match Vec::from_iter(texts).join(", ") {
        text if text.is_empty() => "no port".to_owned(),
        text => text,
    }
}

fn ports(old: &ComposeContainer, spec: &ServiceSpec) -> Option<String> {
    // Docker records the ports of a container on the host's network, and ignores them.
    if spec
        .task()
        .networks
        .iter()
        .any(|network| network.target == "host")
    {
        return None;
    }
    let before = describe(old.ports.iter().map(|port| Binding {
        address: port.address.parse().ok(),
        port: port.published,
        protocol: port.protocol.clone(),
    }));
    let published = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let after = describe(
        published
            .filter(|port| port.published_port != 0)
            .flat_map(|port| {
                let addresses = port_addresses(port)
                    .map_or(vec![None], |list| list.into_iter().map(Some).collect());
                addresses.into_iter().map(|address| Binding {
                    address,
                    port: port.published_port,
                    protocol: port.protocol().as_str_name().to_lowercase(),
                })
            }),
    );
    (before != after).then(|| {
        format!("would publish {after}, and the container {} publishes {before}; use the server's settings", old.name)
    })
}

/// Returns the numbers with which a tag such as `v1.25.4-alpine` begins.
fn version(tag: &str) -> Vec<u64> {
    let numbers = tag
        .trim_start_matches('v')
        .split('-')
        .next()
        .unwrap_or_default();
    numbers
        .split('.')
        .map_while(|part| part.parse().ok())
        .collect()
}

/// An older version may damage the data of a newer one.
fn downgrade(old: &ComposeContainer, spec: &ServiceSpec) -> Option<String> {
    let written = spec.annotations().labels.get(IMAGE)?;
    let (before, after) = (Reference::parse(&old.image)?, Reference::parse(written)?);
    let mut numbers = version(before.tag?).into_iter().zip(version(after.tag?));
    let (old_number, new_number) = numbers.find(|(old, new)| old != new)?;
    (before.repository() == after.repository() && new_number < old_number).then(|| {
        format!("would run {written} on the data of the container {}, which has the newer {}; use the server's version", old.name, old.image)
    })
}
