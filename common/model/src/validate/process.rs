//! Validation of services that run processes on the host. A setting that needs a container would fail on every node.

use skep_proto::v1::{ContainerSpec, ServiceSpec, port_config::PublishMode, task_spec::Runtime};

use super::Error;
use crate::executor::{self, PROCESS_IMAGE};

pub fn check(spec: &ServiceSpec) -> Result<(), Error> {
    let Some(Runtime::Container(container)) = &spec.task().runtime else {
        return Ok(());
    };
    if container.image != PROCESS_IMAGE {
        return Ok(());
    }
    if no_command(container) {
        return Err(Error::invalid(format!(
            "ContainerSpec: image {PROCESS_IMAGE:?} runs a command of the host, and there is none: set \
             command or args"
        )));
    }
    let mut beyond = executor::container_only_settings(container);
    beyond.extend(crate::host_access::labels(container).next());
    let mut ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    // A process listens on the ports of the host directly, so nothing can translate port numbers.
    if ports.any(|port| {
        port.publish_mode() == PublishMode::Host && port.published_port != port.target_port
    }) {
        beyond.push("published ports other than the target port");
    }
    if beyond.is_empty() {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "ContainerSpec: image {PROCESS_IMAGE:?} runs a command of the host, which cannot have {}; leave \
         that out or name the image of a container",
        beyond.join(", ")
    )))
}

fn no_command(container: &ContainerSpec) -> bool {
    let mut words = container.command.iter().chain(&container.args);
    words.next().is_none_or(String::is_empty)
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{EndpointSpec, Mount, PortConfig};

    use super::*;
    use crate::validate::text;

    fn of(change: impl FnOnce(&mut ContainerSpec)) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        let mut container = ContainerSpec {
            image: PROCESS_IMAGE.to_owned(),
            args: vec!["true".to_owned()],
            ..Default::default()
        };
        change(&mut container);
        spec.task_mut().runtime = Some(Runtime::Container(container));
        spec
    }

    #[test]
    fn processes_cannot_have_what_needs_a_container() {
        assert_eq!(text(check(&of(|_| {}))), "");
        let text_of = |change: fn(&mut ContainerSpec)| text(check(&of(change)));
        let mounts = |container: &mut ContainerSpec| {
            container.mounts = vec![Mount::default()];
            container.tty = true;
        };
        let text_of_mounts = text_of(mounts);
        assert!(
            text_of_mounts.contains("cannot have mounts, a terminal;"),
            "{text_of_mounts}"
        );
        assert!(text_of(|container| container.args.clear()).contains("set command or args"));
        let image = |container: &mut ContainerSpec| {
            mounts(container);
            container.image = "nginx".to_owned();
        };
        assert_eq!(text(check(&of(image))), "");
    }

    #[test]
    fn processes_publish_the_ports_that_they_bind() {
        let with = |published_port| {
            let mut spec = of(|_| {});
            spec.endpoint = Some(EndpointSpec {
                ports: vec![PortConfig {
                    target_port: 80,
                    published_port,
                    publish_mode: PublishMode::Host.into(),
                    ..Default::default()
                }],
                ..Default::default()
            });
            text(check(&spec))
        };
        assert_eq!(with(80), "");
        assert!(with(8080).contains("published ports"));
        assert!(with(0).contains("published ports"));
    }
}
