//! Checks the specs sent by clients that are limited to stacks.
//!
//! All functions destructure every field of a message. So a new field causes a compile error until it is allowed or
//! refused here.

pub mod images;
pub mod middlewares;
pub mod proxies;
pub mod quota;

use skep_proto::v1::{
    ConfigSpec, ContainerSpec, Driver, EndpointSpec, IpamOptions, Mount, NetworkAttachmentConfig,
    NetworkSpec, PortConfig, Privileges, ResourceRequirements, Resources, SecretSpec, ServiceSpec,
    TaskSpec,
    container_spec::Isolation,
    mount::{Type, VolumeOptions},
    privileges::{AppArmorOpts, SeLinuxContext, SeccompOpts},
    task_spec::Runtime,
};

use crate::{
    executor::PROCESS_IMAGE,
    host_access,
    labels::{NEAR, STACK},
    volume::anonymous,
};

/// The ports below 1024 that a stack may publish. All others can belong to services of the hosts, such as SSH.
pub const LOW_PORTS: [u32; 2] = [80, 443];

/// The usual ports of clusters: those of managers, of users, of the gossip, and of the traffic between nodes.
const CLUSTER_PORTS: [u32; 8] = [2375, 2376, 2377, 4242, 4244, 4789, 7946, 7947];

/// The log drivers that only write files on the node.
const LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];

/// The options of these drivers that concern only the files.
const LOG_OPTIONS: [&str; 9] = [
    "mode",
    "max-size",
    "max-file",
    "compress",
    "labels",
    "labels-regex",
    "env",
    "env-regex",
    "tag",
];

/// The options of overlay networks that do not reach into other networks.
const NETWORK_OPTIONS: [&str; 2] = ["encrypted", "com.docker.network.driver.mtu"];

/// The objects that a service refers to. They must belong to the stack, too.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct References<'a> {
    /// IDs of networks.
    pub networks: Vec<&'a str>,
    /// IDs of secrets.
    pub secrets: Vec<&'a str>,
    /// IDs of configs.
    pub configs: Vec<&'a str>,
    /// Names of volumes of the cluster.
    pub cluster_volumes: Vec<&'a str>,
    /// Names of volumes of the nodes.
    pub volumes: Vec<&'a str>,
}

/// Returns the refusal of something that no team may have.
pub fn needs_admin(what: &str) -> String {
    format!("only an admin of the whole cluster may use {what}")
}

/// Whether a service has the name that `swarmctl run` gives to its job.
pub fn is_one_off(name: &str) -> bool {
    name.rsplit_once("-run-")
        .is_some_and(|(_, suffix)| suffix.len() == 6)
}

/// Returns an error that names the feature `what` if the spec uses it.
fn refuse(what: &str, is_there: bool) -> Result<(), String> {
    match is_there {
        true => Err(needs_admin(what)),
        false => Ok(()),
    }
}

fn is_set<T: Default + PartialEq>(message: Option<&T>) -> bool {
    message.is_some_and(|message| *message != T::default())
}

/// Checks the spec of a service, and returns what it refers to.
#[allow(deprecated)] // Old clients name networks in the service.
pub fn check_service<'a>(spec: &'a ServiceSpec, stack: &str) -> Result<References<'a>, String> {
    let ServiceSpec {
        annotations: _,
        task,
        update: _,
        networks,
        endpoint,
        rollback: _,
        mode: _,
    } = spec;
    let mut references = References::default();
    if let Some(EndpointSpec { mode: _, ports }) = endpoint {
        ports.iter().try_for_each(check_port)?;
    }
    attach(networks, &mut references)?;
    if let Some(near) = spec.annotations().labels.get(NEAR.name) {
        refuse(
            &format!("the label {NEAR} for data of other stacks"),
            !is_volume_of(near, stack),
        )?;
        references.volumes.push(near);
    }
    let Some(task) = task else {
        return Ok(references);
    };
    let TaskSpec {
        resources,
        restart: _,
        // Clients may choose the nodes for their tasks. They can list these nodes anyway.
        placement: _,
        log_driver,
        networks,
        force_update: _,
        resource_references,
        runtime,
    } = task;
    attach(networks, &mut references)?;
    refuse("references to resources", !resource_references.is_empty())?;
    if let Some(ResourceRequirements {
        limits,
        reservations,
        swap_bytes: _,
        memory_swappiness: _,
    }) = resources
    {
        for Resources {
            nano_cpus: _,
            memory_bytes: _,
            generic,
        } in [limits, reservations].into_iter().flatten()
        {
            // Generic resources stand for devices of the host.
            refuse("generic resources", !generic.is_empty())?;
        }
    }
    if let Some(Driver { name, options }) = log_driver {
        let is_known = |option: &String| LOG_OPTIONS.contains(&option.as_str());
        let is_allowed = LOG_DRIVERS.contains(&name.as_str()) && options.keys().all(is_known);
        refuse("log drivers that do not write files", !is_allowed)?;
    }
    match runtime {
        Some(Runtime::Container(container)) => {
            check_container(container, stack, &mut references)?;
            Ok(references)
        }
        // The other runtimes install plugins, or attach a standalone container to a network.
        _ => Err(needs_admin("services other than those of containers")),
    }
}

fn check_port(port: &PortConfig) -> Result<(), String> {
    let PortConfig {
        name: _,
        protocol: _,
        target_port: _,
        published_port: port,
        publish_mode: _,
    } = port;
    // Without a number, the managers choose one that is free.
    let is_low = *port != 0 && *port < 1024 && !LOW_PORTS.contains(port);
    let what = format!("the published port {port}");
    refuse(&what, is_low || CLUSTER_PORTS.contains(port))
}

fn attach<'a>(
    networks: &'a [NetworkAttachmentConfig],
    references: &mut References<'a>,
) -> Result<(), String> {
    for network in networks {
        let NetworkAttachmentConfig {
            target,
            aliases: _,
            addresses: _,
            driver_attachment_opts,
        } = network;
        let what = "options of the connection to a network";
        refuse(what, !driver_attachment_opts.is_empty())?;
        references.networks.push(target);
    }
    Ok(())
}

fn check_container<'a>(
    container: &'a ContainerSpec,
    stack: &str,
    references: &mut References<'a>,
) -> Result<(), String> {
    let ContainerSpec {
        image,
        labels,
        command: _,
        args: _,
        env: _,
        dir: _,
        user: _,
        mounts,
        stop_grace_period: _,
        pull_options: _,
        groups: _,
        secrets,
        tty: _,
        hostname: _,
        dns_config: _,
        healthcheck: _,
        hosts: _,
        open_stdin: _,
        read_only: _,
        stop_signal: _,
        configs,
        privileges,
        init: _,
        isolation,
        pids_limit: _,
        // Nodes accept only sysctls that are limited to the container's own namespaces.
        sysctls: _,
        capability_add,
        capability_drop: _,
        ulimits: _,
        oom_score_adj,
    } = container;
    refuse(
        "processes of the host",
        image.is_empty() || image == PROCESS_IMAGE,
    )?;
    // Monitoring tools use this label to attribute logs and metrics to a stack.
    let label = labels.get(STACK);
    refuse(
        "containers with the label of another stack",
        label.is_some_and(|label| label != stack),
    )?;
    // A hook can do nothing that the command could not.
    if let Some(label) =
        host_access::labels(container).find(|label| !crate::labels::HOOKS.contains(label))
    {
        refuse(
            &format!("the label {label}, or the key of a Compose file that sets it"),
            true,
        )?;
    }
    refuse("additional capabilities", !capability_add.is_empty())?;
    refuse("isolation", *isolation != i32::from(Isolation::Default))?;
    // With a negative value, the OOM killer would kill the processes of other stacks first.
    refuse("a negative oom-score-adj", *oom_score_adj < 0)?;
    if let Some(privileges) = privileges {
        check_privileges(privileges)?;
    }
    for mount in mounts {
        check_mount(mount, stack, references)?;
    }
    let secrets = secrets.iter().map(|secret| secret.secret_id.as_str());
    references.secrets.extend(secrets);
    let configs = configs.iter().map(|config| config.config_id.as_str());
    references.configs.extend(configs);
    Ok(())
}

fn check_privileges(privileges: &Privileges) -> Result<(), String> {
    let Privileges {
        credential_spec,
        selinux_context,
        seccomp,
        apparmor,
        no_new_privileges: _,
    } = privileges;
    let source = credential_spec.as_ref();
    let has_source = source.is_some_and(|spec| spec.source.is_some());
    refuse("credential specs", has_source)?;
    refuse(
        "a SELinux context",
        is_set::<SeLinuxContext>(selinux_context.as_ref()),
    )?;
    refuse("a seccomp profile", is_set::<SeccompOpts>(seccomp.as_ref()))?;
    refuse(
        "an AppArmor profile",
        is_set::<AppArmorOpts>(apparmor.as_ref()),
    )
}

fn check_mount<'a>(
    mount: &'a Mount,
    stack: &str,
    references: &mut References<'a>,
) -> Result<(), String> {
    let Mount {
        r#type,
        source,
        target: _,
        readonly,
        bind_options,
        volume_options,
        tmpfs_options: _,
        consistency: _,
    } = mount;
    match Type::try_from(*r#type) {
        Ok(Type::Tmpfs) => Ok(()),
        Ok(Type::Volume) => {
            if let Some(VolumeOptions {
                nocopy: _,
                labels: _,
                driver_config: Some(Driver { name, options }),
                subpath: _,
            }) = volume_options
            {
                // The driver `local` mounts anything that its options name.
                let is_plain = matches!(&**name, "" | "local") && options.is_empty();
                refuse("volumes with a driver or its options", !is_plain)?;
            }
            // A volume without a name is new.
            if source.is_empty() {
                return Ok(());
            }
            // Nodes expand templates, so the result is not known here. A slot adds only digits.
            let source = source.strip_suffix(anonymous::SLOT).unwrap_or(source);
            refuse("templates in the names of volumes", source.contains("{{"))?;
            if !is_volume_of(source, stack) {
                return Err(needs_admin(&format!(
                    "the volume {source:?}: the stack's volumes have names that begin with {stack}_"
                )));
            }
            references.volumes.push(source);
            Ok(())
        }
        Ok(Type::Cluster) => {
            refuse("groups of volumes", source.starts_with("group:"))?;
            refuse("templates in the names of volumes", source.contains("{{"))?;
            references.cluster_volumes.push(source);
            Ok(())
        }
        // Many Compose files take the time zone from their host.
        Ok(Type::Bind)
            if *readonly
                && matches!(&**source, "/etc/localtime" | "/etc/timezone")
                && bind_options
                    .as_ref()
                    .is_none_or(|options| options.propagation == 0) =>
        {
            Ok(())
        }
        Ok(Type::Bind | Type::Npipe) | Err(_) => Err(needs_admin(&format!(
            "mounts of the host, such as {source:.200?}"
        ))),
    }
}

/// Whether the name of a volume is one that `docker stack deploy` gives to the volumes of a stack.
pub fn is_volume_of(name: &str, stack: &str) -> bool {
    let rest = name.strip_prefix(stack);
    let rest = rest.and_then(|rest| rest.strip_prefix('_'));
    // An engine treats a name with a slash as a path on the host.
    rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', '\\']))
}

/// Checks the spec of a network.
pub fn check_network(spec: &NetworkSpec) -> Result<(), String> {
    let NetworkSpec {
        annotations,
        driver_config,
        ipv6_enabled: _,
        internal: _,
        ipam,
        attachable: _,
        ingress,
        config_from,
    } = spec;
    // Labels with the prefix `com.docker.swarm.` mark the cluster's own networks.
    let labels = annotations.iter().flat_map(|it| it.labels.keys());
    let is_reserved = |label: &String| label.starts_with("com.docker.swarm.");
    refuse(
        "labels of swarm itself",
        labels.into_iter().any(is_reserved),
    )?;
    refuse("an ingress network", *ingress)?;
    refuse("the settings of another network", config_from.is_some())?;
    if let Some(Driver { name, options }) = driver_config {
        refuse(
            "networks with a driver other than overlay",
            !matches!(&**name, "" | "overlay"),
        )?;
        let is_known = |option: &String| NETWORK_OPTIONS.contains(&option.as_str());
        refuse(
            "options of networks other than encrypted and com.docker.network.driver.mtu",
            !options.keys().all(is_known),
        )?;
    }
    if let Some(IpamOptions {
        driver: Some(Driver { name, options }),
        configs: _,
    }) = ipam
    {
        let is_default = matches!(&**name, "" | "default") && options.is_empty();
        refuse("other sources of addresses", !is_default)?;
    }
    Ok(())
}

/// Checks the spec of a secret.
pub fn check_secret(spec: &SecretSpec) -> Result<(), String> {
    let SecretSpec {
        annotations: _,
        data: _,
        // A template can read the secrets and configs of its own task.
        templating: _,
        driver,
    } = spec;
    refuse("secrets from a driver", driver.is_some())
}

/// Checks the spec of a config.
pub fn check_config(spec: &ConfigSpec) -> Result<(), String> {
    let ConfigSpec {
        annotations: _,
        data: _,
        templating: _,
    } = spec;
    Ok(())
}
