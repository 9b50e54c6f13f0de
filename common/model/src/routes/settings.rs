//! Reads and checks the labels `skep.domain.*` of one service.

use skep_proto::v1::ServiceSpec;

use crate::{
    https::{self, Domain},
    labels::{
        self, CHECK, DOMAIN, DOMAIN_ALLOW, DOMAIN_EXCEPT, DOMAIN_PASSWORD, DOMAIN_PORT,
        DOMAIN_PROTOCOL, DOMAIN_REDIRECT, Owner,
        scoped::{Allow, Password, Scope, Scoped},
    },
    service::container,
    team::proxies,
};

/// The labels that restrict access.
pub const PROTECTING: [&str; 2] = [DOMAIN_PASSWORD.name, DOMAIN_ALLOW.name];

/// The words with which users would name such a label.
const PROTECTING_WORDS: [&str; 9] = [
    "allow",
    "auth",
    "deny",
    "login",
    "pass",
    "protect",
    "secret",
    "user",
    "whitelist",
];

/// The password and the allow-list of a service. They apply to each HTTP route that leads to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Guards {
    /// The value of [`DOMAIN_PASSWORD`].
    pub password: Scoped<Password>,
    /// The value of [`DOMAIN_ALLOW`].
    pub allow: Scoped<Allow>,
    /// The value of [`DOMAIN_EXCEPT`].
    pub except: Vec<Scope>,
}

impl Guards {
    /// Reads the labels.
    ///
    /// # Errors
    /// Fails if a label seems to ask for protection, and would not give it.
    pub fn of(spec: &ServiceSpec) -> Result<Self, String> {
        let labels = &spec.annotations().labels;
        let of_container = container(spec.task()).into_iter();
        let of_container = of_container.flat_map(|container| container.labels.keys());
        if let Some(label) = of_container
            .clone()
            .find(|label| PROTECTING.contains(&label.as_str()))
        {
            return Err(format!(
                "the label {label} has no effect on a container; put it under `deploy.labels`, or deploy with a newer swarmctl"
            ));
        }
        if let Some(label) = labels
            .keys()
            .chain(of_container)
            .find(|label| is_mistyped(label))
        {
            return Err(format!(
                "the label {:?} is not known, and would protect nothing; use {DOMAIN_PASSWORD} or {DOMAIN_ALLOW}",
                String::from_iter(label.chars().take(100))
            ));
        }
        let guards = Self {
            password: DOMAIN_PASSWORD.read(labels)?,
            allow: DOMAIN_ALLOW.read(labels)?,
            except: DOMAIN_EXCEPT.read(labels)?,
        };
        guards
            .scopes()
            .try_for_each(|scope| check_scope(spec, scope))?;
        Ok(guards)
    }

    /// Whether a scope has neither a password nor an allow-list.
    pub(super) fn is_open(&self, scope: &Scope) -> bool {
        self.password
            .at(scope)
            .is_none_or(|found| found.0.is_none())
            && self.allow.at(scope).is_none_or(|found| found.0.is_none())
    }

    pub(super) fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.password.scopes().chain(self.allow.scopes())
    }
}

fn is_mistyped(label: &str) -> bool {
    if !label.starts_with(['s', 'S']) && !label.contains("domain") {
        return false;
    }
    let name = String::from_iter(label.chars().take(64)).to_lowercase();
    let is_ours = name.starts_with("skep") && name[4..].starts_with(['.', '_', '-']);
    let is_near = |known: &&str| strsim::damerau_levenshtein(known, &name) <= 2;
    let is_known = || {
        let mut known = labels::names(Owner::Service).chain(labels::names(Owner::Container));
        known.any(|known| known == label)
    };
    let last = name.rsplit(['.', '_']).next().unwrap_or_default();
    let is_protecting = PROTECTING_WORDS.iter().any(|word| name.contains(word))
        || ["ip", "ips", "pw", "pwd"].contains(&last);
    (is_ours && is_protecting || label.contains("domain") && PROTECTING.iter().any(is_near))
        && !is_known()
}

/// Fails if no request of a scope reaches the service.
fn check_scope(spec: &ServiceSpec, scope: &Scope) -> Result<(), String> {
    let in_rules = proxies::hosts(spec);
    let is_routed = match &scope.domain {
        Some(domain) => in_rules.contains(domain),
        None => !proxies::settings(spec).is_empty(),
    };
    match is_routed
        || https::addresses(spec)
            .iter()
            .any(|address| scope.overlaps(address))
    {
        true => Ok(()),
        false if *scope == Scope::default() => Err(format!(
            "a password or an allow-list applies only behind the proxy; add the label {DOMAIN}"
        )),
        false => Err(format!(
            "a label names {scope}, which is not among the addresses in {DOMAIN}; correct one of them"
        )),
    }
}

/// Returns the names of the secrets with the passwords of a service.
pub fn password_secrets(spec: &ServiceSpec) -> impl Iterator<Item = &str> {
    let text = spec.annotations().labels.get(DOMAIN_PASSWORD.name);
    text.into_iter().flat_map(|text| Password::names(text))
}

/// Gives these secrets other names.
pub fn rename_passwords(spec: &mut ServiceSpec, new_name: impl Fn(&str) -> Option<String>) {
    if let Some(text) = spec.annotations_mut().labels.get_mut(DOMAIN_PASSWORD.name) {
        *text = Password::rename(text, new_name);
    }
}

/// Returns why the labels for the domains of a service do not fit together.
pub fn mistake(spec: &ServiceSpec) -> Option<String> {
    let (labels, addresses) = (&spec.annotations().labels, https::addresses(spec));
    let (ports, schemes) = (
        DOMAIN_PORT.get(labels).unwrap_or_default(),
        DOMAIN_PROTOCOL.get(labels).unwrap_or_default(),
    );
    let redirects = DOMAIN_REDIRECT.get(labels).unwrap_or_default();
    let mut scopes = ports.scopes().chain(schemes.scopes());
    let checks = CHECK.get(labels).unwrap_or_default();
    let is_requested = |scope: &Scope| {
        !proxies::hosts(spec).is_empty()
            || addresses.iter().any(|own| scope.covers(&own.into()))
            || scope.domain.iter().any(|domain| redirects.contains(domain))
    };
    let is_served = |domain: &&Domain| addresses.iter().any(|own| own.domain == **domain);
    if let Err(why) = Guards::of(spec) {
        Some(why)
    } else if let Some(scope) = scopes.find(|scope| {
        **scope != Scope::default() && !addresses.iter().any(|own| scope.covers(&own.into()))
    }) {
        Some(format!(
            "the port or the protocol for {scope} has no effect; add that address to {DOMAIN}"
        ))
    } else if let Some((scope, _)) = checks.iter().find(|(scope, path)| {
        (path.0.is_some() || **scope != Scope::default()) && !is_requested(scope)
    }) {
        let place = if *scope == Scope::default() {
            String::new()
        } else {
            format!(" for {scope}")
        };
        Some(format!(
            "the label {CHECK}{place} has no effect; add that address to {DOMAIN}, or remove the label"
        ))
    } else if let Some(domain) = redirects.iter().find(is_served) {
        Some(format!(
            "{domain} is in both {DOMAIN} and {DOMAIN_REDIRECT}; remove it from one"
        ))
    } else {
        let mut dependent = [DOMAIN_REDIRECT.name, DOMAIN_PROTOCOL.name].into_iter();
        let label = dependent.find(|label| addresses.is_empty() && labels.contains_key(*label))?;
        Some(format!("the label {label} has no effect without {DOMAIN}"))
    }
}

/// Whether a manager without [`ROUTES`](crate::features::ROUTES) would misread the labels of a service.
pub fn has_new_labels(spec: &ServiceSpec) -> bool {
    let labels = &spec.annotations().labels;
    let new = [
        DOMAIN_EXCEPT.name,
        DOMAIN_REDIRECT.name,
        DOMAIN_PROTOCOL.name,
    ];
    let mut domains = labels
        .get(DOMAIN.name)
        .into_iter()
        .flat_map(|text| text.split(','));
    new.iter()
        .chain(&PROTECTING)
        .any(|label| labels.contains_key(*label))
        || domains.any(|name| name.trim().parse::<Domain>().is_err())
        || labels
            .get(DOMAIN_PORT.name)
            .is_some_and(|text| text.parse::<u16>().is_err())
}
