//! Reads the routers, services and middlewares that the Traefik labels of one service define.

use std::collections::BTreeMap;

use skep_proto::v1::ServiceSpec;

use super::{
    fault::{Fault, Kind},
    options::{self, Options, Rejection},
    proxy::Proxies,
    rule::Protocol,
    settings::Guards,
};
use crate::{service::container, team::proxies::Claim};

/// The types of Traefik's services that labels cannot define.
const FILE_ONLY: [&str; 4] = [
    "failover.",
    "highestrandomweight.",
    "mirroring.",
    "weighted.",
];

/// Identifies an object within its stack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub protocol: Protocol,
    pub kind: Kind,
    /// In lower case.
    pub name: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Object<'a> {
    pub options: Options<'a>,
    /// The first label that Traefik would reject.
    pub fault: Option<Fault>,
}

/// The value of `traefik.enable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Enable {
    Yes,
    No,
    Absent,
}

/// The Traefik labels of one service.
pub(super) struct Definitions<'a> {
    pub spec: &'a ServiceSpec,
    pub objects: BTreeMap<Key, Object<'a>>,
    /// The password and the allow-list of the service.
    pub guards: Result<Guards, String>,
    pub enable: Enable,
    /// Whether they are for the cluster's proxy.
    pub is_read: bool,
    /// A label that belongs to no object. It closes all routers, because it may be meant to protect one.
    pub fault: Option<Fault>,
    /// The network in which the proxy should reach the service.
    pub network: Option<&'a str>,
    /// The value of `traefik.swarm.lbswarm`.
    pub uses_virtual_ip: bool,
}

fn is_for_traefik(key: &str) -> bool {
    key.get(..7)
        .is_some_and(|start| strsim::damerau_levenshtein(&start.to_lowercase(), "traefik") <= 1)
}

impl<'a> Definitions<'a> {
    /// Returns the labels that are meant for the cluster's proxy, and those for another Traefik, if there are any.
    pub fn of(spec: &'a ServiceSpec, proxies: &Proxies<'_>) -> Vec<Self> {
        let of_service = &spec.annotations().labels;
        let of_container = container(spec.task()).map(|container| &container.labels);
        let of_container = of_container.into_iter().flatten();
        let read = |labels: &mut dyn Iterator<Item = (&'a String, &'a String)>| {
            let mut labels = labels.filter(|(key, _)| is_for_traefik(key)).peekable();
            labels.peek()?;
            Some(Self::read(spec, labels, proxies.minor_version()))
        };
        if !proxies.has_other_for(spec) {
            return Vec::from_iter(read(&mut of_container.chain(of_service)));
        }
        let unread = read(&mut of_container.into_iter()).map(|other| Self {
            is_read: false,
            ..other
        });
        Vec::from_iter(read(&mut of_service.iter()).into_iter().chain(unread))
    }

    fn read(
        spec: &'a ServiceSpec,
        labels: impl Iterator<Item = (&'a String, &'a String)>,
        minor_version: u32,
    ) -> Self {
        let mut found = Self {
            spec,
            objects: BTreeMap::new(),
            guards: Guards::of(spec),
            enable: Enable::Absent,
            is_read: false,
            fault: None,
            network: None,
            uses_virtual_ip: false,
        };
        for (label, value) in labels {
            found.add(label, value, minor_version);
        }
        found.is_read = found.enable == Enable::Yes;
        for protocol in [Protocol::Http, Protocol::Tcp, Protocol::Udp] {
            // Traefik gives such a service a backend with its own name.
            if found.all(protocol, Kind::Service).next().is_none() {
                let words = spec.annotations().name.to_lowercase();
                let words = words.split(|letter: char| !letter.is_ascii_alphanumeric());
                let name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
                let kind = Kind::Service;
                let key = Key {
                    protocol,
                    kind,
                    name,
                };
                found.objects.insert(key, Object::default());
            }
        }
        found
    }

    fn add(&mut self, label: &str, value: &'a str, minor_version: u32) {
        let lower = label.to_ascii_lowercase();
        let rejected = |rejection| Fault::Label(label.chars().take(200).collect(), rejection);
        let is_true = options::boolean(&value.to_lowercase()) == Some(true);
        match Vec::from_iter(lower.splitn(5, '.'))[..] {
            ["traefik", "enable"] if is_true => self.enable = Enable::Yes,
            ["traefik", "enable"] => self.enable = Enable::No,
            ["traefik", "swarm" | "docker", "network"] => self.network = Some(value),
            ["traefik", "swarm" | "docker", "lbswarm"] => self.uses_virtual_ip = is_true,
            // Traefik has these options only in files, and ignores them in labels.
            [
                "traefik",
                "http" | "tcp",
                "serverstransports" | "models",
                ..,
            ] => {}
            ["traefik", _, "services", _, option]
                if FILE_ONLY.iter().any(|start| option.starts_with(start)) => {}
            [
                "traefik",
                protocol @ ("http" | "tcp" | "udp"),
                kinds,
                name,
                option,
            ] => {
                let Some(key) = Key::parse(protocol, kinds, name) else {
                    self.fault.get_or_insert(rejected(Rejection::Unknown));
                    return;
                };
                let (section, object) = (
                    format!("{protocol}.{kinds}"),
                    self.objects.entry(key).or_default(),
                );
                let option = &label[label.len() - option.len()..];
                let added = object.options.add(&section, option, value, minor_version);
                object.fault = object.fault.take().or(added.err().map(rejected));
            }
            ["traefik", "http" | "tcp" | "udp", ..] => {
                self.fault.get_or_insert(rejected(Rejection::Unknown));
            }
            // Traefik ignores this label, and would serve the route without its middlewares.
            _ if lower.ends_with(".middlewares") => {
                self.fault.get_or_insert(rejected(Rejection::Unknown));
            }
            _ => {}
        }
    }

    /// Returns the objects of one type.
    pub fn all(&self, protocol: Protocol, kind: Kind) -> impl Iterator<Item = (&Key, &Object<'a>)> {
        let objects = self.objects.iter();
        objects.filter(move |(key, _)| (key.protocol, key.kind) == (protocol, kind))
    }

    pub fn routers(&self) -> impl Iterator<Item = (&Key, &Object<'a>)> {
        let objects = self.objects.iter();
        objects.filter(|(key, _)| key.kind == Kind::Router)
    }
}

impl Key {
    pub fn claim(&self) -> Claim {
        Claim::Name(format!("{}s.{}", self.kind.word(), self.name))
    }

    fn parse(protocol: &str, kinds: &str, name: &str) -> Option<Self> {
        Some(Self {
            protocol: [Protocol::Http, Protocol::Tcp, Protocol::Udp]
                .into_iter()
                .find(|known| known.word() == protocol)?,
            kind: [Kind::Router, Kind::Service, Kind::Middleware]
                .into_iter()
                .find(|known| Some(known.word()) == kinds.strip_suffix('s'))?,
            name: options::is_name(name).then(|| name.to_owned())?,
        })
    }
}
