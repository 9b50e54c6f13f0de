//! Builds the configuration of a container for its runtime. Everything here is a pure function of the task, its image
//! and the node.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    Capabilities, Capability, Linux, LinuxBuilder, LinuxCapabilitiesBuilder, LinuxNamespaceBuilder,
    LinuxNamespaceType, Mount, PosixRlimitBuilder, PosixRlimitType, Process, ProcessBuilder,
    RootBuilder, Spec, SpecBuilder, UserBuilder,
};
use skep_images::{ImageConfig, User};

use super::{
    capabilities,
    confinement::Confinement,
    devices::Devices,
    mounts, resources, runtime, seccomp,
    setup::{ContainerSetup, Network},
};
use crate::executor::{
    container::{self, files::FileMount},
    local::{health_check::HealthCheck, signal},
};

/// The version of the specification that the configuration follows. Older runtimes know it.
const VERSION: &str = "1.0.2";
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The path of the init program in a container, as in Docker.
const INIT: &str = "/sbin/docker-init";
/// Files of the kernel that show secrets of the host, or let a container change it.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];
/// Docker lets every user bind low ports and ping in a container's own network, and images rely on that.
const NETWORK_SYSCTLS: [(&str, &str); 2] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
];

/// The properties of the image and the node that the configuration of a container depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConfigInputs<'a> {
    pub(super) image: &'a ImageConfig,
    /// The user of the container, found in its files.
    pub(super) user: &'a User,
    /// The root directory.
    pub(super) root: &'a Path,
    /// The directory of the container. Its subdirectory `etc` has the generated files for `/etc`.
    pub(super) bundle: &'a Path,
    /// Secrets and configs.
    pub(super) files: &'a [FileMount],
    /// The mounts of the service.
    pub(super) mounts: &'a [Mount],
    /// The capabilities that this node can give.
    pub(super) capabilities: &'a Capabilities,
    pub(super) confinement: &'a Confinement,
    pub(super) devices: &'a Devices,
    /// The init program, if the container needs one that its runtime lacks.
    pub(super) init: Option<&'a Path>,
}

/// Returns the configuration of a container.
///
/// # Errors
/// The reason why the task and its image cannot run together.
pub(super) fn build(setup: &ContainerSetup, around: &ConfigInputs<'_>) -> Result<Spec, String> {
    let spec = setup.spec();
    let invalid = |error: OciSpecError| error.to_string();
    let host = around.confinement;
    let mut granted = capabilities::of(spec, around.capabilities)?;
    let mut mounts = around.mounts.to_vec();
    if setup.access.privileged {
        granted.clone_from(around.capabilities);
    } else if host.lacks_device_filter() {
        // A container that creates or reaches device files could read the disks of the host.
        granted.remove(&Capability::Mknod);
        host.restrict(&mut mounts)?;
    }
    for file in around.files {
        mounts.push(mounts::of_file(file, host.is_built_in)?);
    }
    let mut provided = around.devices.mounts.clone();
    for name in ["hosts", "resolv.conf", "hostname"] {
        let source = around.bundle.join("etc").join(name);
        provided.push(mounts::of_node(
            &format!("/etc/{name}"),
            &source,
            spec.read_only,
        )?);
    }
    provided.extend(
        around
            .init
            .map(|it| mounts::of_node(INIT, it, true))
            .transpose()?,
    );
    provided.retain(|it| {
        mounts
            .iter()
            .all(|own| own.destination() != it.destination())
    });
    mounts.extend(provided);
    mounts.splice(..0, mounts::system(&mounts, &setup.access)?);
    // Runtimes mount in this order, so a later parent would cover its children. Their data would then be lost.
    mounts.sort_by_key(|it| it.destination().components().count());
    let root = RootBuilder::default()
        .path(around.root)
        .readonly(spec.read_only)
        .build()
        .map_err(invalid)?;
    let mut labels = container::labels(&setup.task, spec, &skep_model::task::name(&setup.task));
    // Runtimes obey annotations, for example one that replaces the filter for system calls. So users set none.
    labels.retain(|name, _| name.starts_with("com.docker.swarm."));
    // Runtimes pass the name of this file on to CRIU.
    let criu = runtime::criu_config(around.bundle);
    labels.insert("org.criu.config".to_owned(), criu.display().to_string());
    let mut builder = SpecBuilder::default();
    if let Some(hooks) = &around.devices.hooks {
        builder = builder.hooks(hooks.clone());
    }
    builder
        .version(VERSION)
        .hostname(&setup.hostname)
        .root(root)
        .mounts(mounts)
        .process(process(setup, around, &granted)?)
        .linux(linux(setup, around, &granted)?)
        .annotations(labels)
        .build()
        .map_err(invalid)
}

fn process(
    setup: &ContainerSetup,
    around: &ConfigInputs<'_>,
    granted: &Capabilities,
) -> Result<Process, String> {
    let (spec, image) = (setup.spec(), around.image);
    let invalid = |error: OciSpecError| error.to_string();
    let entrypoint = match spec.command.as_slice() {
        [] => None,
        // This removes the entry point of the image.
        [word] if word.is_empty() => Some(&[][..]),
        words => Some(words),
    };
    let mut args = image.command_line(entrypoint, &spec.args);
    if args.first().is_none_or(String::is_empty) {
        return Err(format!(
            "image {:?} has no command: set the command or the arguments of the service",
            spec.image
        ));
    }
    if around.init.is_some() {
        args.splice(..0, [INIT, "--"].map(str::to_owned));
    }
    let none = Capabilities::new;
    let sets = LinuxCapabilitiesBuilder::default()
        .bounding(granted.clone())
        .effective(granted.clone())
        .permitted(granted.clone())
        .inheritable(none())
        .ambient(none())
        .build()
        .map_err(invalid)?;
    // With an empty list, the built-in runtime would leave the groups of the daemon.
    let others = around
        .user
        .groups
        .iter()
        .chain(&around.devices.groups)
        .filter(|it| **it != around.user.gid);
    let groups: Vec<_> = [&around.user.gid]
        .into_iter()
        .chain(others)
        .copied()
        .collect();
    let user = UserBuilder::default()
        .uid(around.user.uid)
        .gid(around.user.gid)
        .additional_gids(groups)
        .umask(0o022_u32)
        .build()
        .map_err(invalid)?;
    let limits = setup.limits.ulimits.iter().map(|(name, soft, hard)| {
        let name = format!("RLIMIT_{}", name.to_ascii_uppercase());
        let kind: PosixRlimitType = serde_json::from_value(name.clone().into())
            .map_err(|_| format!("ulimit {name} is not known by the runtime"))?;
        let limit = PosixRlimitBuilder::default()
            .typ(kind)
            .soft(soft.unwrap_or(u64::MAX))
            .hard(hard.unwrap_or(u64::MAX));
        limit.build().map_err(invalid)
    });
    let limits: Vec<_> = limits.collect::<Result<_, String>>()?;
    let privileges = spec.privileges.as_ref();
    let score = setup.limits.oom_score_adj.unwrap_or_default();
    let mut process = ProcessBuilder::default();
    if let Some(profile) = around
        .confinement
        .profile(spec)?
        .filter(|_| !setup.access.privileged)
    {
        process = process.apparmor_profile(profile);
    }
    process
        .terminal(spec.tty)
        .user(user)
        .args(args)
        .env(environment(setup, around))
        .cwd(working_dir(setup, image))
        .capabilities(sets)
        .rlimits(limits)
        .no_new_privileges(privileges.is_some_and(|it| it.no_new_privileges))
        .oom_score_adj(i32::try_from(score).unwrap_or_default())
        .build()
        .map_err(invalid)
}

/// Returns the working directory of a container.
pub(super) fn working_dir(setup: &ContainerSetup, image: &ImageConfig) -> PathBuf {
    super::rootfs::clean(Path::new(match setup.spec().dir.as_str() {
        "" => image.working_dir.as_str(),
        dir => dir,
    }))
}

/// Returns the environment: first the defaults, then the variables of the image, then those of the task. Later ones
/// replace earlier ones. An entry without `=` removes a variable.
fn environment(setup: &ContainerSetup, around: &ConfigInputs<'_>) -> Vec<String> {
    let home = format!("HOME={}", around.user.home);
    let defaults = [
        DEFAULT_PATH.to_owned(),
        format!("HOSTNAME={}", setup.hostname),
        home.clone(),
    ];
    let terminal = setup.spec().tty.then(|| "TERM=xterm".to_owned());
    let own = container::environment(&setup.task, setup.spec());
    let mut variables: Vec<String> = Vec::new();
    let all = defaults
        .iter()
        .chain(&terminal)
        .chain(&around.image.env)
        .chain(&own);
    for entry in all.chain(&around.devices.env) {
        // runc replaces an empty home, so the other runtimes must do the same.
        let entry = if entry == "HOME=" { &home } else { entry };
        let (name, has_value) = match entry.split_once('=') {
            Some((name, _)) => (name, true),
            None => (entry.as_str(), false),
        };
        let old = variables
            .iter()
            .position(|it| it.split('=').next() == Some(name));
        match (old, has_value && !name.is_empty()) {
            (Some(old), true) => variables[old].clone_from(entry),
            (None, true) => variables.push(entry.clone()),
            (Some(old), false) => drop(variables.remove(old)),
            (None, false) => {}
        }
    }
    variables
}

fn linux(
    setup: &ContainerSetup,
    around: &ConfigInputs<'_>,
    granted: &Capabilities,
) -> Result<Linux, String> {
    let bundle = around.bundle;
    let invalid = |error: OciSpecError| error.to_string();
    let namespace = |kind| LinuxNamespaceBuilder::default().typ(kind);
    let mut namespaces = vec![
        namespace(LinuxNamespaceType::Pid),
        namespace(LinuxNamespaceType::Ipc),
        namespace(LinuxNamespaceType::Uts),
        namespace(LinuxNamespaceType::Mount),
    ];
    if setup.network != Network::Host {
        // The monitor creates the network namespace.
        namespaces
            .push(namespace(LinuxNamespaceType::Network).path(skep_network::bridge::path(bundle)));
    }
    if around.confinement.is_unified {
        // Programs then find their limits in /sys/fs/cgroup.
        namespaces.push(namespace(LinuxNamespaceType::Cgroup));
    }
    let namespaces = namespaces.into_iter().map(|it| it.build());
    let namespaces: Vec<_> = namespaces.collect::<Result<_, _>>().map_err(invalid)?;
    let texts = |paths: &[&str]| {
        paths
            .iter()
            .map(|path| (*path).to_owned())
            .collect::<Vec<_>>()
    };
    let mut read_only = texts(&READ_ONLY);
    read_only.extend(around.confinement.read_only(around.mounts));
    let mut masked = texts(&MASKED);
    if setup.access.privileged {
        (read_only, masked) = Default::default();
    }
    let linux = LinuxBuilder::default()
        .namespaces(namespaces)
        .cgroups_path(PathBuf::from("/skep").join(&setup.task.id))
        .resources(resources::of(setup, around.devices, around.confinement)?)
        .devices(around.devices.files.clone())
        .masked_paths(masked)
        .readonly_paths(read_only)
        .sysctl(sysctls(setup));
    let mut linux = linux.build().map_err(invalid)?;
    let propagation = mounts::propagation(around.mounts, around.confinement.is_built_in);
    linux.set_rootfs_propagation(propagation.map(str::to_owned));
    linux.set_seccomp(seccomp::of(setup, granted)?);
    Ok(linux)
}

fn sysctls(setup: &ContainerSetup) -> HashMap<String, String> {
    let defaults = NETWORK_SYSCTLS.iter();
    let defaults = defaults.filter(|_| setup.network != Network::Host);
    let defaults = defaults.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    defaults.chain(setup.spec().sysctls.clone()).collect()
}

/// Returns the signal that stops the container: that of the task, of its image, or SIGTERM.
pub(super) fn stop_signal(setup: &ContainerSetup, image: &ImageConfig) -> rustix::process::Signal {
    let own = Some(setup.spec().stop_signal.as_str()).filter(|text| !text.is_empty());
    let text = own.or(image.stop_signal.as_deref());
    text.and_then(signal::parse)
        .unwrap_or(rustix::process::Signal::TERM)
}

/// Returns the health check of the container. Values that the task does not set come from the image.
pub(super) fn health_check(
    setup: &ContainerSetup,
    image: &ImageConfig,
) -> Result<Option<HealthCheck>, String> {
    let own = setup.spec().healthcheck.as_ref();
    let Some(images) = &image.health_check else {
        return HealthCheck::of(own);
    };
    let mut merged = own.cloned().unwrap_or_default();
    if merged.test.is_empty() {
        merged.test.clone_from(&images.test);
    }
    let add = |value: &mut Option<skep_proto::Duration>, images: Option<std::time::Duration>| {
        if value.is_none_or(|value| value.seconds == 0 && value.nanos == 0) {
            *value = images.and_then(|images| images.try_into().ok());
        }
    };
    add(&mut merged.interval, images.interval);
    add(&mut merged.timeout, images.timeout);
    add(&mut merged.start_period, images.start_period);
    add(&mut merged.start_interval, images.start_interval);
    if merged.retries == 0 {
        let retries = images.retries.and_then(|it| it.try_into().ok());
        merged.retries = retries.unwrap_or_default();
    }
    HealthCheck::of(Some(&merged))
}

#[cfg(test)]
mod tests;
