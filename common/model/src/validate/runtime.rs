//! Validation of the runtimes of tasks.

use skep_proto::v1::{Annotations, TaskSpec, task_spec::Runtime};

use super::{Error, container, generic};

/// Checks the runtime of a service's tasks. `service` contains the name and labels of the service.
pub fn check(spec: &TaskSpec, service: &Annotations) -> Result<(), Error> {
    match &spec.runtime {
        None => Err(Error::invalid("TaskSpec: missing runtime")),
        Some(Runtime::Container(spec)) => container::check(spec, service),
        Some(Runtime::Generic(spec)) => generic::check(spec),
        Some(Runtime::Attachment(_)) => Err(Error::unimplemented(
            "RuntimeSpec: unimplemented runtime in service spec",
        )),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, NetworkAttachmentSpec};

    use super::*;
    use crate::validate::text;

    #[test]
    fn runtimes() {
        let check_runtime = |runtime: Option<Runtime>, expected: &str| {
            let spec = TaskSpec {
                runtime,
                ..Default::default()
            };
            assert_eq!(text(check(&spec, &Annotations::default())), expected);
        };
        check_runtime(None, "TaskSpec: missing runtime");
        check_runtime(
            Some(Runtime::Attachment(NetworkAttachmentSpec::default())),
            "RuntimeSpec: unimplemented runtime in service spec",
        );
        check_runtime(
            Some(Runtime::Container(ContainerSpec::default())),
            "ContainerSpec: image reference must be provided",
        );
        check_runtime(
            Some(Runtime::Container(ContainerSpec {
                image: "nginx".into(),
                ..Default::default()
            })),
            "",
        );
    }
}
