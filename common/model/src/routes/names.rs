//! Finds the middlewares and services that a Traefik router names. A name belongs to its stack.

use std::collections::BTreeMap;

use skep_proto::v1::ServiceSpec;

use super::{
    definitions::{Definitions, Key, Object},
    fault::{Fault, Kind},
    options,
    proxy::Proxies,
};
use crate::team::{
    middlewares::{Foreign, Middlewares, stack},
    proxies,
};

/// The deploys of stacks. Only managers read them, and `()` knows none.
pub trait History {
    /// Returns the names of the services in the last revision of a stack, also while its deploy runs.
    fn declared(&self, _stack: &str) -> Vec<String> {
        Vec::new()
    }

    /// Whether a deployer has added this middleware of another stack, which earlier releases have accepted.
    fn is_forbidden(&self, _foreign: &Foreign<'_>) -> bool {
        false
    }
}

impl History for () {}

/// An object with the labels that define it.
#[derive(Clone, Copy)]
pub(super) struct Defined<'d, 'a> {
    pub by: &'d Definitions<'a>,
    pub key: &'d Key,
    pub object: &'d Object<'a>,
}

/// The result of looking up a name.
pub(super) enum Found<'d, 'a> {
    /// The definitions in one stack, the oldest first. There is at least one.
    Labels(Vec<Defined<'d, 'a>>),
    /// An object that only Traefik knows, such as `api@internal`.
    External(String),
}

/// The objects of all services.
pub(super) struct Names<'d, 'a> {
    objects: BTreeMap<&'d Key, Vec<Defined<'d, 'a>>>,
    middlewares: Middlewares<'a>,
    pub proxies: &'d Proxies<'a>,
    history: &'d dyn History,
}

impl<'d, 'a> Names<'d, 'a> {
    pub fn of(
        all: &'d [Definitions<'a>],
        proxies: &'d Proxies<'a>,
        history: &'d dyn History,
    ) -> Self {
        let mut objects = BTreeMap::<_, Vec<_>>::new();
        for by in all {
            for (key, object) in &by.objects {
                let defined = Defined { by, key, object };
                objects.entry(key).or_default().push(defined);
            }
        }
        Self {
            objects,
            middlewares: Middlewares::of(all.iter().map(|labels| labels.spec)),
            proxies,
            history,
        }
    }

    /// Looks up a name in the labels of `user`. The name of `wanted` may end in a provider.
    pub fn find(&self, user: &Definitions<'a>, mut wanted: Key) -> Result<Found<'d, 'a>, Fault> {
        let (kind, text) = (wanted.kind, std::mem::take(&mut wanted.name));
        let (name, provider) = text.split_once('@').unwrap_or((&text, "swarm"));
        let missing = || Fault::Missing(kind, text.chars().take(100).collect());
        // The objects that the routes file has for other stacks have a colon in their names.
        if !options::is_name(name) || !options::is_name(provider) {
            return Err(missing());
        } else if !["swarm", "docker"].contains(&provider) {
            return Ok(Found::External(text));
        }
        wanted.name = name.to_lowercase();
        let candidates = self.objects.get(&wanted).into_iter().flatten().copied();
        let (own, foreign): (Vec<_>, Vec<_>) = candidates
            .filter(|defined| defined.by.is_read || !user.is_read)
            .partition(|defined| stack(defined.by.spec) == stack(user.spec));
        if !own.is_empty() {
            return Ok(Found::Labels(own));
        }
        if proxies::own_names(user.spec).contains(&wanted.claim()) {
            // While the object of a stack is missing, that of another stack must not stand in for it.
            return Err(missing());
        }
        let Some(first) = foreign.first() else {
            // The users of a stack do not see the objects that an admin has shared with it.
            return match self.proxies.cluster {
                Some(_) => Err(missing()),
                None => Ok(Found::External(format!("{name}@swarm"))),
            };
        };
        let is_copy = |other: &Defined<'_, '_>| match kind {
            Kind::Middleware => other.object == first.object,
            _ => stack(other.by.spec) == stack(first.by.spec),
        };
        if !foreign.iter().all(is_copy) {
            Err(Fault::Ambiguous(kind, wanted.name))
        } else if self.is_forbidden(user.spec, &wanted) {
            Err(Fault::Forbidden(wanted.name))
        } else {
            Ok(Found::Labels(foreign))
        }
    }

    fn is_forbidden(&self, user: &'a ServiceSpec, wanted: &Key) -> bool {
        let foreign = self.middlewares.foreign(user);
        wanted.kind == Kind::Middleware
            && foreign
                .iter()
                .any(|foreign| foreign.name == wanted.name && self.history.is_forbidden(foreign))
    }

    /// Returns a middleware of a service's stack whose name is nearly this one.
    pub fn similar(&self, user: &ServiceSpec, name: &str) -> Option<String> {
        let name = name.split('@').next()?.to_lowercase();
        let mut all = self.objects.values().flatten();
        let found = all.find(|Defined { by, key, .. }| {
            key.kind == Kind::Middleware
                && stack(by.spec) == stack(user)
                && (1..=2).contains(&strsim::damerau_levenshtein(&key.name, &name))
                && name.len() > 3
        });
        Some(found?.key.name.clone())
    }
}
