//! Traefik's middlewares. The router of one stack can name the middleware of another.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::{skep::StackRevision, v1::ServiceSpec};

use super::proxies::{self, Setting};
use crate::{
    labels::STACK,
    rights::{Level, Rights},
};

/// The types that do not decide who has access. The members of a chain count by themselves.
pub(crate) const OPEN: [&str; 20] = [
    "addprefix",
    "buffering",
    "chain",
    "circuitbreaker",
    "compress",
    "contenttype",
    "encodedcharacters",
    "errors",
    "grpcweb",
    "headers",
    "inflightreq",
    "passtlsclientcert",
    "ratelimit",
    "redirectregex",
    "redirectscheme",
    "replacepath",
    "replacepathregex",
    "retry",
    "stripprefix",
    "stripprefixregex",
];

/// The parts of labels with which a middleware passes on headers or pages of its stack.
const PRIVATE: [&str; 4] = [".headers.custom", ".errors.", ".forwardauth.", ".plugin."];

pub(crate) fn stack(spec: &ServiceSpec) -> Option<&str> {
    spec.annotations().labels.get(STACK).map(String::as_str)
}

/// The labels of all middlewares, by name and stack.
pub struct Middlewares<'a>(BTreeMap<String, BTreeMap<Option<&'a str>, BTreeSet<Setting>>>);

/// The use of a middleware outside of its stack.
pub struct Foreign<'a> {
    /// The name of the middleware.
    pub name: String,
    /// The service that names it.
    pub user: &'a ServiceSpec,
    /// Whether it passes on headers or pages of its stack.
    pub is_private: bool,
    /// Whether the stack has a different middleware with this name. The cluster's proxy then uses that one.
    pub has_own: bool,
    owner: Option<&'a str>,
}

impl<'a> Middlewares<'a> {
    /// Reads the definitions of these services.
    pub fn of(specs: impl Iterator<Item = &'a ServiceSpec>) -> Self {
        let mut all = Self(BTreeMap::new());
        for spec in specs {
            for setting in proxies::settings(spec) {
                if let ["traefik", _, "middlewares", name, ..] =
                    Vec::from_iter(setting.key.split('.'))[..]
                {
                    let stacks = all.0.entry(name.to_owned()).or_default();
                    stacks
                        .entry(stack(spec))
                        .or_default()
                        .insert(setting.clone());
                }
            }
        }
        all
    }

    fn settings(&self, name: &str) -> impl Iterator<Item = &Setting> {
        self.0
            .get(name)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flatten()
    }

    /// Adds the members of chains, at any depth.
    fn expand<'b>(&self, names: impl IntoIterator<Item = &'b str>) -> BTreeSet<String> {
        let mut pending = Vec::from_iter(names.into_iter().map(str::to_owned));
        let mut found = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if found.insert(name.clone()) {
                pending.extend(
                    self.settings(&name)
                        .flat_map(Setting::middlewares)
                        .map(str::to_owned),
                );
            }
        }
        found
    }

    /// Returns the middlewares of other stacks that a service names. An equal copy in its own stack is not foreign.
    pub fn foreign(&self, user: &'a ServiceSpec) -> Vec<Foreign<'a>> {
        let settings = proxies::settings(user);
        let names = BTreeSet::from_iter(settings.iter().flat_map(Setting::middlewares));
        let find = |name: &str| {
            let stacks = self.0.get(name)?;
            let own = stacks.get(&stack(user));
            let (owner, _) = stacks.iter().find(|(_, theirs)| Some(*theirs) != own)?;
            let is_private =
                |setting: &Setting| PRIVATE.iter().any(|part| setting.key.contains(part));
            Some(Foreign {
                name: name.to_owned(),
                user,
                is_private: self
                    .expand([name])
                    .iter()
                    .any(|member| self.settings(member).any(is_private)),
                has_own: own.is_some(),
                owner: *owner,
            })
        };
        names.into_iter().filter_map(find).collect()
    }
}

impl Foreign<'_> {
    /// Returns the stack that uses the middleware.
    pub fn stack(&self) -> Option<&str> {
        stack(self.user)
    }

    /// Whether a user gets data through it for which that user has no permission.
    pub fn leaks_to(&self, rights: &Rights) -> bool {
        self.is_private && rights.may(Level::Deployer, self.stack()) && !self.is_readable_by(rights)
    }

    /// Whether a user can read the data of the middleware's own stack anyway.
    pub fn is_readable_by(&self, rights: &Rights) -> bool {
        rights.may(Level::Deployer, self.owner)
    }

    /// Returns the author of the first of these revisions that names the middleware.
    pub fn author(&self, history: impl Iterator<Item = StackRevision>) -> Option<String> {
        let naming = history.filter(|revision| {
            let mut settings = revision
                .spec()
                .services
                .iter()
                .flat_map(|service| proxies::settings(service.spec()));
            settings.any(|setting| setting.middlewares().any(|name| name == self.name))
        });
        Some(naming.min_by_key(|revision| revision.number)?.user)
    }
}
