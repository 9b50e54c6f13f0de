//! All keys of the Compose Specification. They include those of the stack files of version 3.

use crate::{
    shape::Shape::{
        self, Any, Bool, Bytes, Fields, Float, Int, Kept, List, Map, Mode, Set, Short, Text, Time,
        Whole, Word,
    },
    short,
    tree::{Node, Value},
};

const PATH: Shape = Short(short::path, &Text);
const PATHS: Shape = Short(short::list, &List(&PATH));
const TEXTS: Shape = List(&Text);
/// One text or several, each of which is there once.
const NAMES: Shape = Short(
    short::list,
    &Set(&Text, |it| it.as_str().unwrap_or_default().to_owned()),
);
const LABELS: Shape = Short(short::labels, &Map(&Text));
const VARIABLES: Shape = Short(short::variables, &Map(&Whole(&Text)));
const HOSTS: Shape = Short(short::hosts, &NAMES);
const COMMAND: Shape = Whole(&Kept(&Short(short::command, &TEXTS)));
const ULIMITS: Shape = Map(&Whole(&Short(
    short::ulimit,
    &Fields(&[("soft hard", Kept(&Int))]),
)));
const EXTERNAL: (&str, Shape) = ("external", Bool);

pub(crate) const PROJECT: Shape = Fields(&[
    ("version", Any),
    ("name", Text),
    ("include", List(&INCLUDE)),
    ("services", Map(&SERVICE)),
    ("networks", Map(&Short(short::external, &NETWORK))),
    ("volumes", Map(&Short(short::external, &VOLUME))),
    ("secrets", Map(&Short(short::external, &SECRET))),
    ("configs", Map(&Short(short::external, &CONFIG))),
    ("models", Any),
]);

const INCLUDE: Shape = Short(
    |node, _, _| Ok(short::field(node, "path")),
    &Fields(&[("path env_file", PATHS), ("project_directory", PATH)]),
);

pub(crate) const SERVICE: Shape = Fields(&[
    (
        "cgroup_parent container_name cpuset domainname hostname image ipc isolation mac_address network_mode pid \
         platform pull_policy pull_refresh_after restart runtime stop_signal user userns_mode uts working_dir",
        Text,
    ),
    (
        "oom_kill_disable privileged read_only stdin_open tty use_api_socket",
        Bool,
    ),
    ("attach init", Kept(&Bool)),
    (
        "cpu_count cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares oom_score_adj pids_limit",
        Int,
    ),
    ("scale", Kept(&Int)),
    ("cpus cpu_percent", Float),
    (
        "mem_limit mem_reservation mem_swappiness memswap_limit shm_size",
        Bytes,
    ),
    ("stop_grace_period", Kept(&Time)),
    ("cgroup", Word("host private")),
    (
        "cap_add cap_drop dns dns_opt dns_search expose links profiles",
        NAMES,
    ),
    (
        "device_cgroup_rules external_links group_add security_opt volumes_from",
        TEXTS,
    ),
    ("tmpfs", NAMES),
    ("annotations labels storage_opt sysctls", LABELS),
    ("environment", VARIABLES),
    ("command entrypoint", COMMAND),
    ("extra_hosts", HOSTS),
    ("label_file", PATHS),
    ("ulimits", ULIMITS),
    ("blkio_config develop models provider", Any),
    (
        "build",
        Short(|node, _, _| Ok(short::field(node, "context")), &BUILD),
    ),
    ("configs secrets", FILE_REFERENCES),
    ("credential_spec", Fields(&[("config file registry", Text)])),
    ("depends_on", Short(short::dependencies, &Map(&DEPENDENCY))),
    ("deploy", DEPLOY),
    ("devices", Set(&DEVICE, target)),
    (
        "env_file",
        Short(
            short::list,
            &Set(&ENV_FILE, |it| it.text("path").to_owned()),
        ),
    ),
    (
        "extends",
        Short(
            |node, _, _| Ok(short::field(node, "service")),
            &Fields(&[("service", Text), ("file", PATH)]),
        ),
    ),
    ("gpus", Short(short::gpus, &List(&DEVICE_REQUEST))),
    ("healthcheck", HEALTHCHECK),
    ("logging", Fields(&[("driver", Text), ("options", LABELS)])),
    ("networks", Short(short::names, &Map(&ATTACHMENT))),
    ("ports", Short(short::ports, &Set(&PORT, port))),
    ("pre_start", List(&STEP)),
    ("post_start pre_stop", List(&HOOK)),
    ("volumes", Set(&Short(short::mount, &MOUNT), target)),
]);

const BUILD: Shape = Fields(&[
    ("context", Short(short::context, &Text)),
    (
        "dockerfile dockerfile_inline isolation network provenance sbom target",
        Text,
    ),
    ("no_cache privileged pull", Bool),
    ("cache_from cache_to entitlements platforms", TEXTS),
    ("no_cache_filter tags", NAMES),
    (
        "additional_contexts",
        Short(short::labels, &Map(&Short(short::context, &Text))),
    ),
    ("args", VARIABLES),
    ("labels", LABELS),
    ("extra_hosts", HOSTS),
    ("secrets", FILE_REFERENCES),
    ("shm_size", Bytes),
    ("ssh", Any),
    ("ulimits", ULIMITS),
]);

const DEPENDENCY: Shape = Fields(&[
    (
        "condition",
        Word("service_started service_healthy service_completed_successfully"),
    ),
    ("required", Kept(&Bool)),
    ("restart", Bool),
]);

const DEPLOY: Shape = Fields(&[
    ("mode", Word("replicated global replicated-job global-job")),
    ("endpoint_mode", Word("vip dnsrr")),
    ("replicas", Kept(&Int)),
    ("labels", LABELS),
    ("update_config rollback_config", ROLLOUT),
    (
        "resources",
        Fields(&[("limits", LIMITS), ("reservations", RESERVATIONS)]),
    ),
    ("restart_policy", RESTART_POLICY),
    ("placement", PLACEMENT),
]);

const ROLLOUT: Shape = Fields(&[
    ("parallelism", Kept(&Int)),
    ("delay monitor", Time),
    ("failure_action", Word("pause continue rollback")),
    ("max_failure_ratio", Float),
    ("order", Word("stop-first start-first")),
]);

const LIMITS: Shape = Fields(&[("cpus", Float), ("memory", Bytes), ("pids", Int)]);

const RESERVATIONS: Shape = Fields(&[
    ("cpus", Float),
    ("memory", Bytes),
    ("devices", List(&DEVICE_REQUEST)),
    (
        "generic_resources",
        List(&Fields(&[(
            "discrete_resource_spec",
            Fields(&[("kind", Text), ("value", Int)]),
        )])),
    ),
]);

const DEVICE_REQUEST: Shape = Short(
    short::device_request,
    &Fields(&[
        ("capabilities device_ids", TEXTS),
        ("count", Int),
        ("driver", Text),
        ("options", LABELS),
    ]),
);

const RESTART_POLICY: Shape = Fields(&[
    (
        "condition",
        Word("none on-failure any no always unless-stopped"),
    ),
    ("delay window", Kept(&Time)),
    ("max_attempts", Kept(&Int)),
]);

const PLACEMENT: Shape = Fields(&[
    ("constraints", TEXTS),
    ("preferences", List(&Fields(&[("spread", Text)]))),
    ("max_replicas_per_node", Int),
]);

const DEVICE: Shape = Short(
    short::device,
    &Fields(&[("source target permissions", Text)]),
);

const ENV_FILE: Shape = Short(
    |node, _, _| Ok(short::field(node, "path")),
    &Fields(&[
        ("path", PATH),
        ("format", Word("raw")),
        ("required", Kept(&Bool)),
    ]),
);

const FILE_REFERENCES: Shape = Set(
    &Short(
        |node, _, _| Ok(short::field(node, "source")),
        &Fields(&[("source target uid gid", Text), ("mode", Kept(&Mode))]),
    ),
    |it| match it.text("target") {
        "" => it.text("source").to_owned(),
        target => target
            .trim_start_matches("/run/secrets")
            .trim_start_matches('/')
            .to_owned(),
    },
);

const HEALTHCHECK: Shape = Fields(&[
    ("test", Whole(&Short(short::health_test, &TEXTS))),
    ("interval timeout start_period start_interval", Kept(&Time)),
    ("retries", Kept(&Int)),
    ("disable", Bool),
]);

const HOOK: Shape = Fields(&[
    ("command", COMMAND),
    ("user working_dir", Text),
    ("privileged", Bool),
    ("environment", VARIABLES),
]);

const STEP: Shape = Fields(&[
    ("command", COMMAND),
    ("image user working_dir", Text),
    ("privileged per_replica", Bool),
    ("environment", VARIABLES),
]);

const ATTACHMENT: Shape = Fields(&[
    ("aliases link_local_ips", NAMES),
    ("interface_name ipv4_address ipv6_address mac_address", Text),
    ("driver_opts", LABELS),
    ("priority gw_priority", Int),
]);

const PORT: Shape = Fields(&[
    ("name host_ip published app_protocol", Text),
    ("mode", Word("ingress host")),
    ("protocol", Word("tcp udp sctp")),
    ("target", Int),
]);

const MOUNT: Shape = Fields(&[
    ("type", Word("bind volume tmpfs cluster npipe image")),
    ("source target consistency", Text),
    ("read_only", Bool),
    (
        "bind",
        Fields(&[
            (
                "propagation",
                Word("private rprivate shared rshared slave rslave"),
            ),
            ("create_host_path", Kept(&Bool)),
            ("recursive", Word("enabled disabled writable readonly")),
            ("selinux", Word("z Z")),
        ]),
    ),
    (
        "volume",
        Fields(&[("labels", LABELS), ("nocopy", Bool), ("subpath", Text)]),
    ),
    ("tmpfs", Fields(&[("size", Bytes), ("mode", Int)])),
    ("image", Fields(&[("subpath", Text)])),
]);

const NETWORK: Shape = Fields(&[
    ("name driver", Text),
    ("driver_opts labels", LABELS),
    ("internal attachable", Bool),
    ("enable_ipv4 enable_ipv6", Kept(&Bool)),
    (
        "ipam",
        Fields(&[
            ("driver", Text),
            ("options", LABELS),
            ("config", Set(&SUBNET, |it| it.text("subnet").to_owned())),
        ]),
    ),
    EXTERNAL,
]);

const SUBNET: Shape = Fields(&[("subnet ip_range gateway", Text), ("aux_addresses", LABELS)]);

const VOLUME: Shape = Fields(&[
    ("name driver", Text),
    ("driver_opts labels", LABELS),
    EXTERNAL,
]);

const SECRET: Shape = Fields(&[
    ("name environment driver template_driver", Text),
    ("file", PATH),
    ("driver_opts labels", LABELS),
    EXTERNAL,
]);

const CONFIG: Shape = Fields(&[
    ("name content environment template_driver", Text),
    ("file", PATH),
    ("labels", LABELS),
    EXTERNAL,
]);

fn target(node: &Node) -> String {
    node.text("target").to_owned()
}

fn port(node: &Node) -> String {
    let target = match node.get("target").map(|it| &it.value) {
        Some(Value::Int(port)) => *port,
        _ => 0,
    };
    let address = node.text("host_ip").trim_start_matches("0.0.0.0");
    format!(
        "{address} {} {target} {}",
        node.text("published"),
        node.text("protocol")
    )
}
