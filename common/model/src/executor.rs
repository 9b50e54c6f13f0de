//! The executors of nodes: their names, and the settings that each of them supports.

pub use skep_proto::executor::*;
use skep_proto::v1::{self, port_config::PublishMode, privileges::seccomp_opts};

/// The engine label with the [abilities](crate::ability) of a Skep node, separated by commas.
pub const ABILITIES: &str = "skep.abilities";

/// The engine label with the runtime of the executor [`OCI`].
pub const RUNTIME: &str = "skep.runtime";

/// The engine label with a directory of the node whose disk is nearly full.
pub const DISK_FULL: &str = "skep.disk-full";

/// The engine label with a directory of the node whose disk has less than a tenth left.
pub const DISK_LOW: &str = "skep.disk-low";

/// The engine label with the limit of file descriptors, while `swarmd` uses most of them.
pub const FEW_DESCRIPTORS: &str = "skep.few-descriptors";

/// The engine label of a node whose memory does not suffice to run its stateless tasks twice.
pub const NO_HEADROOM: &str = "skep.no-headroom";

/// The start of the engine labels that name volumes with data which tasks no longer see. Each has the directory.
pub const HIDDEN_VOLUME: &str = "skep.hidden-volume.";

/// A word in the extra hosts of a container that a node replaces by its own address.
pub const HOST_GATEWAY: &str = "host-gateway";

/// Returns which filter for system calls a container asks for.
pub fn seccomp_mode(spec: &v1::ContainerSpec) -> seccomp_opts::SeccompMode {
    let seccomp = spec.privileges.as_ref().and_then(|it| it.seccomp.as_ref());
    seccomp
        .map(v1::privileges::SeccompOpts::mode)
        .unwrap_or_default()
}

/// Returns the settings that the executor [`PROCESS`] lacks, by the names that users know.
pub fn beyond_process(task: &v1::Task, spec: &v1::ContainerSpec) -> Vec<&'static str> {
    let resources = task.spec().resources.as_ref();
    let limits = resources.and_then(|resources| resources.limits.as_ref());
    let swap = resources.is_some_and(|resources| {
        resources.swap_bytes.is_some() || resources.memory_swappiness.is_some()
    });
    // A process listens on ports of the host. So a port can only be published under its own number and on its own host.
    let ports = task
        .endpoint
        .iter()
        .flat_map(|endpoint| &endpoint.ports)
        .any(|port| {
            port.publish_mode() != PublishMode::Host || port.published_port != port.target_port
        });
    let is_host = |attachment: &v1::NetworkAttachment| {
        let network = attachment.network.as_ref();
        let driver = network.and_then(|network| network.driver_state.as_ref());
        driver.is_some_and(|driver| driver.name == "host")
    };
    let of_task = [
        ("cluster volumes", !task.volumes.is_empty()),
        ("networks (but host)", !task.networks.iter().all(is_host)),
        (
            "published ports (but host ports equal to the target)",
            ports,
        ),
        (
            "limits of generic resources",
            limits.is_some_and(|limits| !limits.generic.is_empty()),
        ),
        ("swap settings", swap),
    ];
    let of_task = of_task.into_iter().filter(|(_, asked)| *asked);
    let mut all = container_only_settings(spec);
    all.extend(of_task.map(|(name, _)| name));
    all
}

/// The meaning of a task's image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Image {
    /// A container image.
    Container,
    /// A command that runs on the host.
    Process,
    /// The task has no image.
    None,
}

impl Image {
    /// Returns the meaning of the image in a spec.
    pub fn of(spec: &v1::TaskSpec) -> Self {
        match &spec.runtime {
            Some(v1::task_spec::Runtime::Container(container)) => match container.image.as_str() {
                PROCESS_IMAGE => Self::Process,
                _ => Self::Container,
            },
            _ => Self::None,
        }
    }

    /// Whether the node has an executor for this type of image. A node that does not report an engine is not checked.
    pub fn runs_on(self, node: &v1::Node) -> bool {
        let description = node.description.as_ref();
        let Some(engine) = description.and_then(|d| d.engine.as_ref()) else {
            return true;
        };
        let mut plugins = engine.plugins.iter();
        let executor = plugins.find(|plugin| plugin.r#type == PLUGIN);
        match self {
            Self::None => true,
            Self::Process => executor.is_some(),
            Self::Container => executor.is_none_or(|plugin| plugin.name != PROCESS),
        }
    }
}
