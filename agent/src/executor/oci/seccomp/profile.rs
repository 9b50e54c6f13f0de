//! Converts a seccomp profile from Docker's format. That is the format of the runtimes, with conditions for its rules.

use oci_spec::runtime::{Capabilities, LinuxSeccomp};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use skep_model::constraint::go_architecture;

use crate::executor::oci::confinement::{has_kernel, version};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Profile {
    arch_map: Option<Vec<Family>>,
    syscalls: Option<Vec<Rule>>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// An architecture, and others whose programs run on it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Family {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Rule {
    name: Option<String>,
    /// The rule applies if all of these hold, and none of `excludes`.
    includes: Option<Conditions>,
    excludes: Option<Conditions>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Conditions {
    arches: Option<Vec<String>>,
    caps: Option<Capabilities>,
    min_kernel: Option<String>,
}

impl Conditions {
    /// Returns for each condition whether it holds.
    fn results(self, capabilities: &Capabilities) -> impl Iterator<Item = bool> {
        let own = go_architecture(std::env::consts::ARCH);
        let arches = self.arches.filter(|it| !it.is_empty());
        let caps = self.caps.into_iter().flatten();
        (arches.map(|all| all.iter().any(|it| it == own)).into_iter())
            .chain(self.min_kernel.map(|it| has_kernel(&version(&it))))
            .chain(caps.map(|it| capabilities.contains(&it)))
    }
}

/// Returns the filter for a container with these capabilities. An empty profile means none.
pub(super) fn convert(
    bytes: &[u8],
    capabilities: &Capabilities,
) -> serde_json::Result<Option<LinuxSeccomp>> {
    let Profile {
        arch_map,
        syscalls,
        mut rest,
    } = serde_json::from_slice(bytes)?;
    let syscalls = syscalls.unwrap_or_default();
    if syscalls.is_empty() && !rest.contains_key("defaultAction") {
        return Ok(None);
    }
    let own = format!("SCMP_ARCH_{}", std::env::consts::ARCH.to_uppercase());
    if let Some(family) = arch_map
        .into_iter()
        .flatten()
        .find(|it| it.architecture == own)
    {
        let all = [own]
            .into_iter()
            .chain(family.sub_architectures.into_iter().flatten());
        rest.insert("architectures".to_owned(), all.collect());
    }
    let rules = syscalls.into_iter().filter_map(|mut rule| {
        if let Some(name) = rule.name.filter(|it| !it.is_empty()) {
            rule.rest.insert("names".to_owned(), json!([name]));
        }
        let results =
            |of: Option<Conditions>| of.into_iter().flat_map(|it| it.results(capabilities));
        let applies = results(rule.includes).all(|it| it) && !results(rule.excludes).any(|it| it);
        applies.then_some(rule.rest)
    });
    rest.insert("syscalls".to_owned(), rules.collect());
    serde_json::from_value(rest.into()).map(Some)
}
