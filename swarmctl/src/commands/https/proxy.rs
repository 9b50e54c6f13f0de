//! The specs of the proxy and of its network. This module does no I/O.

use ipnet::Ipv4Net;
use skep_model::{
    https::{self, DIRECTORY, PROXY},
    routes::proxy::CONSTRAINT,
};
use skep_proto::{
    Duration,
    v1::{
        ContainerSpec, Driver, GlobalService, HealthConfig, IpamConfig, IpamOptions, Mount,
        NetworkAttachmentConfig, NetworkSpec, PortConfig, Service, ServiceSpec, UpdateConfig,
        mount::{BindOptions, Type},
        port_config::Protocol,
        service_spec::Mode,
        task_spec::Runtime,
        update_config::{FailureAction, UpdateOrder},
    },
};

/// The version of Traefik with which the proxy is tested.
pub(super) const IMAGE: &str = "traefik:3.7";

/// The ports that the proxy publishes.
pub(super) const PORTS: [u32; 2] = [80, 443];

/// The directory of the routes in the container.
const ROUTES: &str = "/etc/skep";

/// Traefik's settings, each without the prefix `TRAEFIK_`. The health check reads them too.
const SETTINGS: [(&str, &str); 17] = [
    ("ENTRYPOINTS_WEB_ADDRESS", ":80"),
    (
        "ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_TO",
        "websecure",
    ),
    // The route of ACME challenges has a higher priority, so they are not redirected.
    (
        "ENTRYPOINTS_WEB_HTTP_REDIRECTIONS_ENTRYPOINT_PRIORITY",
        "1000000",
    ),
    ("ENTRYPOINTS_WEBSECURE_ADDRESS", ":443"),
    ("ENTRYPOINTS_WEBSECURE_ASDEFAULT", "true"),
    ("ENTRYPOINTS_WEBSECURE_HTTP_TLS", "true"),
    // The default of one minute ends large uploads.
    (
        "ENTRYPOINTS_WEBSECURE_TRANSPORT_RESPONDINGTIMEOUTS_READTIMEOUT",
        "1h",
    ),
    ("ENTRYPOINTS_PING_ADDRESS", "127.0.0.1:8082"),
    ("PING_ENTRYPOINT", "ping"),
    ("PING_MANUALROUTING", "true"),
    ("PROVIDERS_FILE_DIRECTORY", ROUTES),
    ("PROVIDERS_PROVIDERSTHROTTLEDURATION", "100ms"),
    ("ACCESSLOG", "true"),
    ("LOG_LEVEL", "WARN"),
    ("LOG_NOCOLOR", "true"),
    ("GLOBAL_CHECKNEWVERSION", "false"),
    ("GLOBAL_SENDANONYMOUSUSAGE", "false"),
];

fn seconds(seconds: i64) -> Option<Duration> {
    Some(Duration { seconds, nanos: 0 })
}

pub(super) fn network(subnet: Option<Ipv4Net>) -> NetworkSpec {
    let config = |subnet: Ipv4Net| IpamConfig {
        subnet: subnet.to_string(),
        ..Default::default()
    };
    let mut spec = NetworkSpec {
        driver_config: Some(Driver {
            name: skep_model::overlay::OVERLAY.to_owned(),
            ..Default::default()
        }),
        ipam: subnet.map(|subnet| IpamOptions {
            driver: None,
            configs: vec![config(subnet)],
        }),
        // Otherwise a service with only internal networks would reach the internet through this one.
        internal: true,
        ..Default::default()
    };
    PROXY.clone_into(&mut spec.annotations_mut().name);
    spec
}

pub(super) fn is_proxy(service: &Service) -> bool {
    https::is_proxy(service.spec().annotations())
}

pub(super) fn is_among(port: &PortConfig, numbers: &[u32]) -> bool {
    port.protocol() == Protocol::Tcp && numbers.contains(&port.published_port)
}

/// Whether a service publishes one of these TCP ports.
pub(super) fn publishes(service: &Service, numbers: &[u32]) -> bool {
    let mut ports = service
        .spec()
        .endpoint
        .iter()
        .flat_map(|endpoint| &endpoint.ports);
    ports.any(|port| is_among(port, numbers))
}

pub(super) fn port(number: u32) -> PortConfig {
    PortConfig {
        target_port: number,
        published_port: number,
        ..Default::default()
    }
}

/// Returns the spec of a new proxy.
pub(super) fn service(network_id: &str) -> ServiceSpec {
    let routes = Mount {
        r#type: Type::Bind.into(),
        source: DIRECTORY.to_owned(),
        target: ROUTES.to_owned(),
        readonly: true,
        bind_options: Some(BindOptions {
            createmountpoint: true,
            ..Default::default()
        }),
        ..Default::default()
    };
    let container = ContainerSpec {
        image: IMAGE.to_owned(),
        command: vec!["traefik".to_owned()],
        env: SETTINGS
            .iter()
            .map(|(name, value)| format!("TRAEFIK_{name}={value}"))
            .collect(),
        mounts: vec![routes],
        healthcheck: Some(HealthConfig {
            test: ["CMD", "traefik", "healthcheck"].map(str::to_owned).into(),
            interval: seconds(30),
            start_period: seconds(60),
            start_interval: seconds(1),
            ..Default::default()
        }),
        // Traefik waits ten seconds for open requests.
        stop_grace_period: seconds(15),
        // During an update, each request has a connection of its own to its service.
        sysctls: [("net.ipv4.tcp_tw_reuse".to_owned(), "1".to_owned())].into(),
        capability_drop: vec!["ALL".to_owned()],
        capability_add: vec!["CAP_NET_BIND_SERVICE".to_owned()],
        ..Default::default()
    };
    let rollout = |action: FailureAction| UpdateConfig {
        parallelism: 1,
        order: UpdateOrder::StartFirst.into(),
        failure_action: action.into(),
        ..Default::default()
    };
    let mut spec = ServiceSpec {
        mode: Some(Mode::Global(GlobalService {})),
        update: Some(rollout(FailureAction::Rollback)),
        rollback: Some(rollout(FailureAction::Pause)),
        ..Default::default()
    };
    PROXY.clone_into(&mut spec.annotations_mut().name);
    spec.endpoint.get_or_insert_default().ports = PORTS.map(port).into();
    let task = spec.task_mut();
    task.runtime = Some(Runtime::Container(container));
    task.placement.get_or_insert_default().constraints =
        ["node.role==manager", CONSTRAINT].map(str::to_owned).into();
    task.networks = vec![NetworkAttachmentConfig {
        target: network_id.to_owned(),
        ..Default::default()
    }];
    spec
}
