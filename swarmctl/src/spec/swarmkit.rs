//! The `service create` flags of SwarmKit's `swarmctl`. Skep accepts them so that existing scripts work. They are
//! hidden from the help, because each has a documented equivalent.

use clap::Args;
use skep_proto::v1::{ContainerSpec, Mount, PortConfig, ServiceSpec, port_config::PublishMode};

use super::{container, mount::mount, port::port};
use crate::Error;

/// The flags. SwarmKit separates several values of a flag with commas.
#[derive(Debug, Clone, Default, Args)]
pub struct SwarmKitFlags {
    /// The entrypoint.
    #[arg(
        long = "command",
        id = "swarmkit_command",
        hide = true,
        value_delimiter = ','
    )]
    command: Vec<String>,
    /// The arguments of the entrypoint.
    #[arg(
        long = "args",
        id = "swarmkit_args",
        hide = true,
        value_delimiter = ',',
        allow_hyphen_values = true
    )]
    args: Vec<String>,
    /// Ports of the nodes.
    #[arg(long = "ports",
        id = "swarmkit_ports", hide = true, value_delimiter = ',', value_parser = named_port)]
    ports: Vec<PortConfig>,
    /// Directories of the nodes.
    #[arg(long = "bind",
        id = "swarmkit_bind", hide = true, value_delimiter = ',', value_parser = bind)]
    bind: Vec<Mount>,
    /// Volumes.
    #[arg(long = "volume",
        id = "swarmkit_volume", hide = true, value_delimiter = ',', value_parser = volume)]
    volume: Vec<Mount>,
    /// Directories in memory.
    #[arg(long = "tmpfs",
        id = "swarmkit_tmpfs", hide = true, value_delimiter = ',', value_parser = tmpfs)]
    tmpfs: Vec<Mount>,
}

/// Reads `NAME:TARGET[/PROTOCOL][:PUBLISHED[/PROTOCOL]]`.
fn named_port(text: &str) -> Result<PortConfig, String> {
    let expected = || "expected NAME:TARGET[/PROTOCOL][:PUBLISHED]".to_owned();
    let (name, ports) = text.split_once(':').ok_or_else(expected)?;
    let mut config = match ports.split_once(':') {
        None => port(ports)?,
        Some((target, published)) => {
            let published = published.split('/').next().unwrap_or_default();
            port(&format!("{published}:{target}"))?
        }
    };
    name.clone_into(&mut config.name);
    config.set_publish_mode(PublishMode::Host);
    Ok(config)
}

/// Reads `SOURCE:TARGET[:ro]`.
fn mounted(kind: &str, text: &str) -> Result<Mount, String> {
    let mut parts = text.splitn(3, ':');
    let (Some(source), Some(target)) = (parts.next(), parts.next()) else {
        return Err("expected SOURCE:TARGET[:ro]".to_owned());
    };
    let mut mount = mount(&format!("type={kind},target=/"))?;
    source.clone_into(&mut mount.source);
    target.clone_into(&mut mount.target);
    mount.readonly = match parts.next() {
        Some("ro") => true,
        Some("rw") | None => false,
        Some(other) => return Err(format!("unknown option {other:?}; use ro, rw or --mount")),
    };
    Ok(mount)
}

fn bind(text: &str) -> Result<Mount, String> {
    mounted("bind,source=/", text)
}

fn volume(text: &str) -> Result<Mount, String> {
    mounted("volume", text)
}

/// Reads `TARGET`. Mount options after a colon are not supported.
fn tmpfs(text: &str) -> Result<Mount, String> {
    if text.contains(':') {
        return Err(
            "expected a path without options; set options with --mount type=tmpfs".to_owned(),
        );
    }
    mount(&format!("type=tmpfs,target={text}"))
}

impl SwarmKitFlags {
    /// Writes the given settings into `spec`.
    pub(super) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), Error> {
        if !self.ports.is_empty() {
            let ports = &mut spec.endpoint.get_or_insert_default().ports;
            ports.extend(self.ports.iter().cloned());
        }
        self.apply_container(container(spec.task_mut())?);
        Ok(())
    }

    fn apply_container(&self, container: &mut ContainerSpec) {
        if !self.command.is_empty() {
            container.command.clone_from(&self.command);
        }
        if !self.args.is_empty() {
            container.args.clone_from(&self.args);
        }
        let mounts = self.bind.iter().chain(&self.volume).chain(&self.tmpfs);
        container.mounts.extend(mounts.cloned());
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::mount::Type;

    use super::*;

    #[test]
    fn ports_belong_to_the_nodes() {
        let port = named_port("http:80/tcp:8080/tcp").unwrap();
        assert_eq!((port.target_port, port.published_port), (80, 8080));
        assert_eq!(
            (port.name.as_str(), port.publish_mode()),
            ("http", PublishMode::Host)
        );
        assert_eq!(named_port("dns:53/udp").unwrap().target_port, 53);
        assert!(named_port("80").is_err());
    }

    #[test]
    fn mounts_have_a_short_form() {
        let mount = bind("/srv:/data:ro").unwrap();
        assert_eq!(
            (mount.source.as_str(), mount.target.as_str()),
            ("/srv", "/data")
        );
        assert_eq!((mount.r#type(), mount.readonly), (Type::Bind, true));
        assert_eq!(volume("data:/data").unwrap().r#type(), Type::Volume);
        assert_eq!(tmpfs("/tmp").unwrap().target, "/tmp");
        assert!(volume("/data").is_err());
    }

    #[test]
    fn unsupported_mount_options_are_refused() {
        assert!(tmpfs("/run:size=1m").is_err());
        assert!(bind("/srv:/data:ro,z").is_err());
    }
}
