//! Placement constraints: `<key>==<value>` or `<key>!=<value>`, as SwarmKit reads them.
//!
//! Keys: `node.id`, `node.hostname`, `node.ip` (address or CIDR), `node.role`, `node.platform.os`,
//! `node.platform.arch`, `node.labels.NAME`, `engine.labels.NAME`. Comparisons ignore case and do not support patterns.
//! A value that a node does not report counts as the empty string.

use std::{fmt, net::IpAddr};

use skep_proto::v1::Node;

use crate::{machine, node::own_hostname};

/// The reason why a constraint is invalid. The messages are the same as in SwarmKit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The left side is not a valid key.
    #[error("key '{0}' is invalid")]
    Key(String),
    /// The right side contains invalid characters.
    #[error("value '{0}' is invalid")]
    Value(String),
    /// There is no operator.
    #[error("constraint expected one operator from ==, !=")]
    Operator,
}

/// One constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    subject: Subject,
    equal: bool,
    /// In lower case.
    value: String,
    /// The constraint as the user wrote it.
    text: String,
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A property of a node that a constraint or a preference is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// `node.id`
    Id,
    /// `node.hostname`
    Hostname,
    /// `node.ip`
    Ip,
    /// `node.role`
    Role,
    /// `node.platform.os`
    Os,
    /// `node.platform.arch`
    Architecture,
    /// `node.labels.NAME`
    NodeLabel(String),
    /// `engine.labels.NAME`
    EngineLabel(String),
    /// Any other key.
    Unknown,
}

impl Subject {
    /// Reads a key. Upper and lower case count as equal, except in the name of a label.
    pub fn parse(key: &str) -> Self {
        let label = |prefix: &str| {
            let (start, name) = key.split_at_checked(prefix.len())?;
            let is_label = start.eq_ignore_ascii_case(prefix) && !name.is_empty();
            is_label.then(|| name.to_owned())
        };
        if let Some(name) = label("node.labels.") {
            return Self::NodeLabel(name);
        }
        if let Some(name) = label("engine.labels.") {
            return Self::EngineLabel(name);
        }
        match key.to_ascii_lowercase().as_str() {
            "node.id" => Self::Id,
            "node.hostname" => Self::Hostname,
            "node.ip" => Self::Ip,
            "node.role" => Self::Role,
            "node.platform.os" => Self::Os,
            "node.platform.arch" => Self::Architecture,
            _ => Self::Unknown,
        }
    }

    /// Returns the node's value. It is empty if the node has none. `None` for an unknown subject.
    pub fn of<'n>(&self, node: &'n Node) -> Option<&'n str> {
        let description = node.description.as_ref();
        let platform = description.and_then(|description| description.platform.as_ref());
        let value = match self {
            Self::Id => Some(&node.id),
            Self::Hostname => description.map(|description| &description.hostname),
            Self::Ip => Some(&node.status().addr),
            Self::Role => return Some(machine::role(node).as_str_name()),
            Self::Os => platform.map(|platform| &platform.os),
            Self::Architecture => platform.map(|platform| &platform.architecture),
            Self::NodeLabel(name) => node.spec().annotations().labels.get(name),
            Self::EngineLabel(name) => description
                .and_then(|description| description.engine.as_ref())
                .and_then(|engine| engine.labels.get(name)),
            Self::Unknown => return None,
        };
        Some(value.map_or("", String::as_str))
    }
}

/// Parses all constraints of a placement. Returns the error of the first invalid one.
pub fn parse<S: AsRef<str>>(constraints: &[S]) -> Result<Vec<Constraint>, Error> {
    constraints
        .iter()
        .map(|text| Constraint::parse(text.as_ref()))
        .collect()
}

impl Constraint {
    fn parse(text: &str) -> Result<Self, Error> {
        let (equal, (key, value)) = match (text.split_once("=="), text.split_once("!=")) {
            (Some(sides), _) => (true, sides),
            (None, Some(sides)) => (false, sides),
            (None, None) => return Err(Error::Operator),
        };
        let (key, value) = (key.trim(), value.trim());
        if !is_key(key) {
            return Err(Error::Key(key.to_owned()));
        }
        if !is_value(value) {
            return Err(Error::Value(value.to_owned()));
        }
        Ok(Self {
            subject: Subject::parse(key),
            equal,
            value: value.to_ascii_lowercase(),
            text: text.to_owned(),
        })
    }

    /// Returns the property that the constraint is about.
    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// Whether the node satisfies the constraint. An unknown key is never satisfied.
    pub fn matches(&self, node: &Node) -> bool {
        let Some(actual) = self.subject.of(node) else {
            return false;
        };
        match &self.subject {
            Subject::Ip => self.compare_ip(actual),
            Subject::Hostname => {
                let mut names = machine::shared_name(node).into_iter().chain([actual]);
                names.any(|it| self.compare(it) == self.equal) == self.equal
            }
            Subject::Architecture => {
                let actual = actual.to_lowercase();
                (go_architecture(&actual) == go_architecture(&self.value)) == self.equal
            }
            _ => self.compare(actual),
        }
    }

    /// Whether a task with this constraint may stay on the node. An engine keeps the tasks that it has received before
    /// it got the role and the name of its machine.
    pub fn tolerates(&self, node: &Node) -> bool {
        self.matches(node)
            || match self.subject {
                Subject::Role => {
                    machine::was_worker(node) && self.compare(node.role().as_str_name())
                }
                Subject::Hostname => self.compare(own_hostname(node)),
                _ => false,
            }
    }

    /// Compares without regard to case. The value of a constraint contains only ASCII characters.
    fn compare(&self, actual: &str) -> bool {
        let is_same = if actual.is_ascii() {
            actual.eq_ignore_ascii_case(&self.value)
        } else {
            actual.to_lowercase() == self.value
        };
        is_same == self.equal
    }

    fn compare_ip(&self, actual: &str) -> bool {
        let actual = actual.parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
        if let Ok(ip) = self.value.parse::<IpAddr>() {
            return (actual == Some(ip.to_canonical())) == self.equal;
        }
        match parse_cidr(&self.value) {
            Some(net) => actual.is_some_and(|ip| contains(net, ip)) == self.equal,
            None => false,
        }
    }
}

/// Returns Go's name for an architecture. Images and users use this name, but nodes report the name from `uname`.
pub fn go_architecture(name: &str) -> &str {
    match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv6l" | "armv7l" | "armv8l" => "arm",
        "i386" | "i686" => "386",
        other => other,
    }
}

/// `(?i)^[a-z_][a-z0-9\-_.]+$`
fn is_key(key: &str) -> bool {
    let mut bytes = key.bytes();
    key.len() >= 2
        && bytes
            .next()
            .is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
        && bytes.all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// `(?i)^[a-z0-9:\-_\s.*()?+\[\]\\^$|/]+$`
fn is_value(value: &str) -> bool {
    !value.is_empty()
        && value.bytes().all(|b| {
            b.is_ascii_alphanumeric()
                || b.is_ascii_whitespace()
                || b":-_.*()?+[]\\^$|/".contains(&b)
        })
}

fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (address, bits) = text.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let bits: u32 = bits.parse().ok()?;
    let most = if address.is_ipv4() { 32 } else { 128 };
    (bits <= most).then_some((address, bits))
}

fn contains((net, bits): (IpAddr, u32), ip: IpAddr) -> bool {
    match (net, ip) {
        (IpAddr::V4(net), IpAddr::V4(ip)) => {
            let mask = u32::MAX.checked_shl(32 - bits).unwrap_or(0);
            net.to_bits() & mask == ip.to_bits() & mask
        }
        (IpAddr::V6(net), IpAddr::V6(ip)) => {
            let mask = u128::MAX.checked_shl(128 - bits).unwrap_or(0);
            net.to_bits() & mask == ip.to_bits() & mask
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{EngineDescription, NodeDescription, NodeRole, Platform};

    use super::*;

    fn node() -> Node {
        let mut node = Node {
            id: "abc".to_owned(),
            description: Some(NodeDescription {
                hostname: "Host1".to_owned(),
                platform: Some(Platform {
                    architecture: "x86_64".to_owned(),
                    os: "linux".to_owned(),
                }),
                engine: Some(EngineDescription {
                    labels: [("disk".to_owned(), "ssd".to_owned())].into(),
                    ..EngineDescription::default()
                }),
                ..NodeDescription::default()
            }),
            role: NodeRole::Manager.into(),
            ..Node::default()
        };
        node.status_mut().addr = "10.1.2.3".to_owned();
        node.spec_mut()
            .annotations_mut()
            .labels
            .insert("zone.Name".to_owned(), "east 1".to_owned());
        node
    }

    fn matches(text: &str) -> bool {
        Constraint::parse(text).unwrap().matches(&node())
    }

    #[test]
    fn keys_and_values() {
        for good in [
            "node.id==ABC",
            "NODE.hostname == host1",
            "node.hostname!=host2",
            "node.role==manager",
            "node.role!=worker",
            "node.platform.os==Linux",
            "node.platform.arch==x86_64",
            "node.labels.zone.Name==East 1",
            "Node.Labels.zone.Name==east 1",
            "engine.labels.disk==ssd",
            "node.labels.none!=x",
        ] {
            assert!(matches(good), "{good}");
        }
        for bad in [
            "node.id!=abc",
            "node.labels.zone.name==east 1",
            "engine.labels.disk!=SSD",
            "node.role==work",
            "node.unknown==x",
            "node.unknown!=x",
            "node.labels.!=x",
        ] {
            assert!(!matches(bad), "{bad}");
        }
        assert!(
            Constraint::parse("engine.labels.a!=b")
                .unwrap()
                .matches(&Node::default()),
            "a missing value counts as the empty string"
        );
    }

    #[test]
    fn n15_architectures_have_two_names() {
        for good in [
            "node.platform.arch==amd64",
            "node.platform.arch == AMD64",
            "node.platform.arch!=arm64",
            "node.platform.arch!=aarch64",
        ] {
            assert!(matches(good), "{good}");
        }
        assert!(!matches("node.platform.arch!=amd64"));
        let mut arm = node();
        let platform = arm.description.as_mut().unwrap().platform.as_mut();
        platform.unwrap().architecture = "aarch64".to_owned();
        let arm64 = Constraint::parse("node.platform.arch==arm64").unwrap();
        assert!(arm64.matches(&arm) && !arm64.matches(&node()));
    }

    #[test]
    fn addresses_and_networks() {
        assert!(matches("node.ip==10.1.2.3"));
        assert!(matches("node.ip==::ffff:10.1.2.3"));
        assert!(matches("node.ip==10.1.0.0/16"));
        assert!(matches("node.ip==0.0.0.0/0"));
        assert!(matches("node.ip!=10.2.0.0/16"));
        assert!(matches("node.ip!=2001:db8::/32"));
        assert!(!matches("node.ip!=10.1.2.3"));
        assert!(!matches("node.ip==10.1.2.4/32"));
        assert!(
            !matches("node.ip==10.1.2.3/33"),
            "a malformed value never matches"
        );
        assert!(
            !matches("node.ip!=nonsense"),
            "a malformed value never matches"
        );
        assert!(
            !Constraint::parse("node.ip==0.0.0.0/0")
                .unwrap()
                .matches(&Node::default())
        );
    }

    #[test]
    fn errors_have_the_known_texts() {
        let error = |text: &str| Constraint::parse(text).unwrap_err().to_string();
        assert_eq!(
            error("node.id"),
            "constraint expected one operator from ==, !="
        );
        assert_eq!(
            error("node.id=x"),
            "constraint expected one operator from ==, !="
        );
        assert_eq!(error("1node==x"), "key '1node' is invalid");
        assert_eq!(error("n==x"), "key 'n' is invalid");
        assert_eq!(error("node.id=="), "value '' is invalid");
        assert_eq!(error("node.id== a#b "), "value 'a#b' is invalid");
        assert_eq!(
            error("a!=b==c"),
            "key 'a!=b' is invalid",
            "== is looked for first"
        );
    }
}
