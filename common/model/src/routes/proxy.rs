//! The settings of the cluster's proxy that routes depend on, and the Traefiks that users run themselves.

use std::collections::BTreeMap;

use skep_proto::v1::{ContainerSpec, ServiceSpec, task_spec::Runtime};

use crate::{
    docker_socket, https,
    image::Reference,
    labels::{DOCKER_SOCKET, scoped::Subnet},
    service::container,
    team::middlewares::stack,
};

/// The entry point of port 80.
pub const HTTP: &str = "web";
/// The entry point of port 443, and of routers that name none.
pub const HTTPS: &str = "websecure";

/// Keeps the proxy away from the managers that would not write the protection of its routes into the file.
pub const CONSTRAINT: &str = "engine.labels.skep.version!=0.2.0";

/// The settings with which release 0.2.0 has let the proxy read labels. The routes file replaces them.
const REPLACED: [&str; 3] = [
    "TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=false",
    "TRAEFIK_PROVIDERS_SWARM_NETWORK=skep-https",
    "TRAEFIK_PROVIDERS_SWARM_REFRESHSECONDS=",
];

/// The proxies among some services.
pub struct Proxies<'a> {
    /// The cluster's proxy. The users of stacks do not see it.
    pub cluster: Option<&'a ServiceSpec>,
    /// Its settings, with keys such as `entrypoints_web_address`.
    settings: BTreeMap<String, String>,
    /// The other Traefiks that read labels through Docker's socket.
    others: Vec<&'a ServiceSpec>,
}

fn settings(container: &ContainerSpec) -> BTreeMap<String, String> {
    let variables = container.env.iter();
    let variables = variables.filter_map(|text| text.strip_prefix("TRAEFIK_"));
    let flags = container.args.iter();
    let all = variables.chain(flags.filter_map(|text| text.strip_prefix("--")));
    let pairs = all.map(|text| text.split_once('=').unwrap_or((text, "true")));
    pairs
        .map(|(key, value)| (key.to_lowercase().replace('.', "_"), value.to_owned()))
        .collect()
}

fn image(spec: &ServiceSpec) -> &str {
    container(spec.task()).map_or("", |container| &container.image)
}

impl<'a> Proxies<'a> {
    /// Looks at all services.
    pub fn of(specs: &[&'a ServiceSpec]) -> Self {
        let is_traefik = |spec: &&ServiceSpec| {
            https::is_proxy(spec.annotations())
                || docker_socket::has_mount(spec.task()) && image(spec).contains("traefik")
        };
        let (cluster, others): (Vec<_>, Vec<_>) = specs
            .iter()
            .copied()
            .filter(is_traefik)
            .partition(|spec| https::is_proxy(spec.annotations()));
        let cluster = cluster.first().copied();
        let own = cluster.and_then(|spec| container(spec.task()));
        Self {
            cluster,
            settings: own.map(settings).unwrap_or_default(),
            others,
        }
    }

    /// Whether the cluster's proxy has a setting that begins with this text.
    pub fn has_setting(&self, start: &str) -> bool {
        self.settings.keys().any(|key| key.starts_with(start))
    }

    /// Returns the items of one of its settings.
    pub fn list(&self, key: &str) -> impl Iterator<Item = &str> {
        let items = self
            .settings
            .get(key)
            .into_iter()
            .flat_map(|list| list.split(','));
        items.map(str::trim).filter(|item| !item.is_empty())
    }

    /// Returns the addresses of the CDN or load balancer whose `X-Forwarded-` headers the cluster's proxy accepts.
    pub fn trusted(&self) -> Vec<Subnet> {
        let items = self.list("entrypoints_websecure_forwardedheaders_trustedips");
        items.filter_map(|item| item.parse().ok()).collect()
    }

    /// Whether the routes file is the only source of the proxy's routes.
    pub fn reads_only_file(&self) -> bool {
        self.cluster.is_some() && !self.has_setting("providers_swarm")
    }

    /// Whether each stack has its own names for routers, services and middlewares. A Traefik that reads labels itself
    /// has one set of names for all stacks.
    pub fn has_scoped_names(&self) -> bool {
        self.reads_only_file() && self.others.is_empty()
    }

    /// Whether another Traefik shares a stack or a network with a service. The labels of its containers are then for that one.
    pub fn has_other_for(&self, spec: &ServiceSpec) -> bool {
        let of_cluster = |target: &str| {
            target == https::PROXY || self.cluster.is_some_and(|proxy| is_in(proxy, target))
        };
        self.others.iter().any(|other| {
            let mut networks = spec.task().networks.iter().map(|network| &network.target);
            stack(spec).is_some() && stack(other) == stack(spec)
                || networks.any(|target| !of_cluster(target) && is_in(other, target))
        })
    }

    /// Whether the cluster's proxy shares a network with a service, or may do so.
    pub(super) fn reaches(&self, spec: &ServiceSpec) -> bool {
        let mut networks = spec.task().networks.iter();
        self.cluster
            .is_none_or(|proxy| networks.any(|network| is_in(proxy, &network.target)))
    }

    /// Returns the entry point that a router means. Files for another Traefik often have other names for the two ports.
    pub(super) fn entry_point(&self, name: &str) -> Option<String> {
        let name = name.to_lowercase();
        match &*name {
            _ if self.has_setting(&format!("entrypoints_{name}_address")) => Some(name),
            HTTP | "http" => Some(HTTP.to_owned()),
            HTTPS | "https" | "secure" | "web-secure" | "web-secured" | "websecured" => {
                Some(HTTPS.to_owned())
            }
            _ => self.cluster.is_none().then_some(name),
        }
    }

    /// Whether port 80 redirects the requests of a router with this priority.
    pub(super) fn redirects(&self, priority: i64) -> bool {
        let own = self
            .settings
            .get("entrypoints_web_http_redirections_entrypoint_priority");
        match own.and_then(|text| text.parse::<i64>().ok()) {
            Some(redirect) => priority <= redirect,
            None => self.cluster.is_none(),
        }
    }

    /// Returns the minor version of the cluster's proxy. An image without a version counts as the newest.
    pub(super) fn minor_version(&self) -> u32 {
        let minor = || {
            let reference = Reference::parse(image(self.cluster?))?;
            let rest = reference.tag?.trim_start_matches('v').strip_prefix("3.")?;
            rest.split(['.', '-']).next()?.parse().ok()
        };
        minor().unwrap_or(u32::MAX)
    }
}

fn is_in(spec: &ServiceSpec, target: &str) -> bool {
    let mut networks = spec.task().networks.iter();
    networks.any(|network| network.target == target)
}

/// Lets a proxy accept the client's address from these other proxies, in headers or by the PROXY protocol.
pub fn trust(container: &mut ContainerSpec, subnets: &[Subnet]) {
    let list = Vec::from_iter(subnets.iter().map(Subnet::to_string)).join(",");
    for entry_point in [HTTP, HTTPS] {
        for source in ["forwardedheaders", "proxyprotocol"] {
            let name =
                format!("traefik_entrypoints_{entry_point}_{source}_trustedips=").to_uppercase();
            container
                .env
                .retain(|variable| !variable.starts_with(&name));
            container
                .env
                .extend((!list.is_empty()).then(|| name + &list));
        }
    }
}

/// Returns the spec of an older proxy without Docker's socket. Returns `None` if it has none, or if the settings of an
/// admin depend on it.
pub fn without_socket(stored: &ServiceSpec) -> Option<ServiceSpec> {
    let mut spec = stored.clone();
    let Some(Runtime::Container(container)) = &mut spec.task_mut().runtime else {
        return None;
    };
    let count = container.env.len();
    container
        .env
        .retain(|variable| !REPLACED.iter().any(|start| variable.starts_with(start)));
    let needs_socket = settings(container).iter().any(|(key, value)| {
        key.starts_with("providers_swarm")
            || key.starts_with("providers_docker")
            || key == "core_defaultrulesyntax"
            || value.contains("@swarm")
    });
    if needs_socket || container.env.len() == count {
        return None;
    }
    container.labels.remove(DOCKER_SOCKET.name);
    container
        .mounts
        .retain(|mount| !mount.source.ends_with("/docker.sock"));
    let placement = spec.task_mut().placement.get_or_insert_default();
    placement.constraints.push(CONSTRAINT.to_owned());
    Some(spec)
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::Mount;

    use super::*;

    #[test]
    fn a_proxy_loses_its_socket_unless_an_admin_relies_on_it() {
        for (more, is_changed) in [
            ("TRAEFIK_LOG_LEVEL=DEBUG", true),
            ("TRAEFIK_PROVIDERS_SWARM_REFRESHSECONDS=1", true),
            ("TRAEFIK_PROVIDERS_SWARM_CONSTRAINTS=Label(`a`,`b`)", false),
            (
                "TRAEFIK_ENTRYPOINTS_WEBSECURE_HTTP_MIDDLEWARES=a@swarm",
                false,
            ),
        ] {
            let mut spec = ServiceSpec::default();
            spec.annotations_mut().name = https::PROXY.to_owned();
            spec.task_mut().runtime = Some(Runtime::Container(ContainerSpec {
                env: [REPLACED[0], REPLACED[1], more].map(str::to_owned).into(),
                mounts: vec![Mount {
                    source: "/var/run/docker.sock".to_owned(),
                    ..Default::default()
                }],
                ..Default::default()
            }));
            assert!(!Proxies::of(&[&spec]).reads_only_file());
            let changed = without_socket(&spec);
            assert_eq!(changed.is_some(), is_changed, "{more}");
            if let Some(new) = changed {
                assert!(Proxies::of(&[&new]).reads_only_file());
                assert_eq!(container(new.task()).unwrap().mounts, []);
                assert_eq!(without_socket(&new), None);
            }
        }
    }
}
