//! The values of labels that can differ between the addresses of a service, such as `8000; 9000 for admin.example.com`.

use std::{collections::BTreeMap, fmt, net::IpAddr, num::NonZeroU16, str::FromStr};

use super::{
    Value,
    address::{Address, MAX_ENTRIES, Path, list, unquote},
    domain::Domain,
};

const MAX_SCOPES: usize = 200;
const MAX_SUBNETS: usize = 200;
const MAX_SECRET_NAME: usize = 64;
const MAX_CHECK_PATH: usize = 300;

/// The requests to which a value applies. The default stands for all.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    /// `None` for each domain.
    pub domain: Option<Domain>,
    /// The path, with all paths below it.
    pub path: Path,
}

impl Scope {
    /// Whether all requests of `other` are in this scope.
    pub fn covers(&self, other: &Self) -> bool {
        (self.domain.is_none() || self.domain == other.domain) && self.path.covers(&other.path)
    }

    /// Whether some requests for an address are in this scope.
    pub fn overlaps(&self, address: &Address) -> bool {
        self.domain.iter().all(|domain| *domain == address.domain)
            && (self.path.covers(&address.path) || address.path.covers(&self.path))
    }

    /// Of two scopes with the same request, that with the greater result decides.
    pub fn specificity(&self) -> impl Ord + use<> {
        (self.path.as_str().len(), self.domain.is_some())
    }
}

impl From<&Address> for Scope {
    fn from(address: &Address) -> Self {
        Self {
            domain: Some(address.domain.clone()),
            path: address.path.clone(),
        }
    }
}

impl FromStr for Scope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.starts_with('/') {
            true => text.parse().map(|path| Self { domain: None, path }),
            false => text.parse().map(|address: Address| Self::from(&address)),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let domain = self.domain.as_ref().map_or("", Domain::as_str);
        write!(f, "{domain}{}", self.path.as_str())
    }
}

impl Value for Vec<Scope> {
    const FORM: &'static str = "domains and paths, separated by commas";

    fn parse(text: &str) -> Result<Self, String> {
        list(text, MAX_SCOPES)
    }
}

/// A value for each of some scopes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scoped<T>(BTreeMap<Scope, T>);

impl<T> Default for Scoped<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> Scoped<T> {
    /// Returns the value of the most specific scope that covers this one.
    pub fn at(&self, wanted: &Scope) -> Option<&T> {
        let covering = self.0.iter().filter(|(scope, _)| scope.covers(wanted));
        Some(covering.max_by_key(|(scope, _)| scope.specificity())?.1)
    }

    /// Gives a scope a value.
    pub fn set(&mut self, scope: Scope, value: T) {
        self.0.insert(scope, value);
    }

    /// Returns each scope with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&Scope, &T)> {
        self.0.iter()
    }

    /// Returns the scopes that have a value.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.0.keys()
    }
}

fn clauses<T: FromStr<Err = String>>(text: &str) -> Result<Scoped<T>, String> {
    let mut values = BTreeMap::new();
    for clause in unquote(text).trim_end_matches(';').split(';') {
        let (value, scopes) = match clause.split_once(" for ") {
            Some((value, scopes)) => (value, list(scopes, MAX_ENTRIES)?),
            None => (clause, vec![Scope::default()]),
        };
        for scope in scopes {
            if values.insert(scope, value.trim().parse()?).is_some() {
                return Err("it has two values for the same requests; add `for` and a domain or a path to one".to_owned());
            }
        }
        if values.len() > MAX_ENTRIES {
            return Err(format!("it has more than {MAX_ENTRIES} entries"));
        }
    }
    Ok(Scoped(values))
}

/// A port of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port(pub NonZeroU16);

impl FromStr for Port {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let port = text.parse().ok().map(Self);
        port.ok_or_else(|| format!("'{text}' is not a port from 1 to 65535"))
    }
}

/// The protocol that a container speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// HTTP/1.1.
    Http,
    /// HTTP/2 without TLS.
    Grpc,
}

impl FromStr for Scheme {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_ascii_lowercase() {
            "http" => Ok(Self::Http),
            "grpc" | "h2c" => Ok(Self::Grpc),
            _ => Err(format!("'{text}' is not http or grpc")),
        }
    }
}

/// The name of the secret with the users who may log in. `None` if requests need no password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Password(pub Option<String>);

impl FromStr for Password {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if (1..=MAX_SECRET_NAME).contains(&text.len()) && text.bytes().all(is_plain) {
            return Ok(Self((text != "none").then(|| text.to_owned())));
        }
        // The text may be the password itself.
        Err("it is not the name of a secret; put USER:PASSWORD into a secret, and name that secret here".to_owned())
    }
}

impl Password {
    /// Returns the names of the secrets in the text of a label.
    pub fn names(text: &str) -> impl Iterator<Item = &str> {
        let clauses = unquote(text).split(';');
        let names = clauses.filter_map(|clause| clause.split_whitespace().next());
        names.filter(|name| *name != "none")
    }

    /// Replaces the names of secrets in the text of a label.
    pub fn rename(text: &str, new_name: impl Fn(&str) -> Option<String>) -> String {
        let clauses = unquote(text).split(';').map(|clause| {
            let name = clause.split_whitespace().next().unwrap_or_default();
            match new_name(name).filter(|_| name != "none") {
                Some(new) => clause.replacen(name, &new, 1),
                None => clause.to_owned(),
            }
        });
        Vec::from_iter(clauses).join(";")
    }
}

/// An IP address, or a range of them, in a form that Traefik accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subnet(String);

impl FromStr for Subnet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (address, bits) = text.split_once('/').unwrap_or((text, "0"));
        let number = bits.parse::<u8>().ok();
        match (
            address.parse(),
            number.filter(|number| number.to_string() == bits),
        ) {
            (Ok(IpAddr::V4(_)), Some(..=32)) | (Ok(IpAddr::V6(_)), Some(..=128)) => {
                Ok(Self(text.to_owned()))
            }
            _ => Err(format!(
                "'{text}' is not an IP address or a range such as 192.0.2.0/24"
            )),
        }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The clients that have access. `None` for all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allow(pub Option<Vec<Subnet>>);

impl FromStr for Allow {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let subnets = (text != "all").then(|| list(text, MAX_SUBNETS));
        subnets.transpose().map(Self)
    }
}

/// The path that the checks of an address request, with its query. `None` if there are no checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckPath(pub Option<String>);

impl CheckPath {
    /// Whether a text can stand unchanged in the first line of an HTTP request.
    pub fn is_valid(text: &str) -> bool {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~?=&%:@+,".contains(&byte);
        text.starts_with('/') && text.len() <= MAX_CHECK_PATH && text.bytes().all(is_plain)
    }
}

impl FromStr for CheckPath {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            // YAML 1.1 turns an unquoted `off` into `false`.
            "off" | "false" | "none" => Ok(Self(None)),
            _ if Self::is_valid(text) => Ok(Self(Some(text.to_owned()))),
            _ => Err("it is neither a path such as /healthz nor off".to_owned()),
        }
    }
}

macro_rules! scoped {
    ($($type:ty = $form:literal;)*) => {
        $(impl Value for Scoped<$type> {
            const FORM: &'static str = concat!($form, ", optionally [for some addresses](https.md#settings-for-one-domain-or-path)");

            fn parse(text: &str) -> Result<Self, String> {
                clauses(text)
            }
        })*
    };
}

scoped! {
    Port = "a port";
    Scheme = "http or grpc";
    Password = "the name of a secret, or none";
    Allow = "IP addresses and ranges, or all";
    CheckPath = "a path, or off";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_scope_decides() {
        let text = "1; 2 for b.example; 3 for /api, a.example/v1; 4 for b.example/api;";
        let ports = Scoped::<Port>::parse(text).unwrap();
        for (address, port) in [
            ("a.example", 1),
            ("a.example/apiary", 1),
            ("b.example/v1", 2),
            ("a.example/api/x", 3),
            ("a.example/v1", 3),
            ("b.example/api", 4),
        ] {
            let found = ports.at(&address.parse().unwrap()).unwrap();
            assert_eq!(found.0.get(), port, "{address}");
        }
    }

    #[test]
    fn a_value_that_would_protect_less_than_it_seems_is_refused() {
        for text in [
            "",
            "a; b",
            "a for",
            "a for admin",
            "a /admin",
            "a for /x; b for /x/",
        ] {
            assert!(Scoped::<Password>::parse(text).is_err(), "{text}");
        }
        for text in [
            "",
            "office",
            "10.0.0.0/33",
            "10.0.0.0/+8",
            "10.0.0.1 10.0.0.2",
            "all, ::1",
        ] {
            assert!(Scoped::<Allow>::parse(text).is_err(), "{text}");
        }
        let error = Scoped::<Password>::parse("bee:honey").unwrap_err();
        assert!(!error.contains("honey"), "{error}");
    }

    #[test]
    fn a_secret_is_renamed_in_each_clause() {
        let renamed =
            Password::rename("a; none for /a; b for /b", |name| Some(format!("s_{name}")));
        assert_eq!(renamed, "s_a; none for /a; s_b for /b");
    }
}
