//! Creation of task objects.

use skep_proto::{
    Shared, id,
    v1::{Endpoint, TaskState},
};
use skep_store::Task;

use super::context::Context;
use crate::{allocator, facts, slot_id::SlotId};

/// Creates a task for a slot.
pub(super) fn new_task(context: &Context<'_>, slot: &SlotId, desired: TaskState) -> Task {
    new_task_like(context, slot, desired, None)
}

/// Creates a task for a slot. It has the spec of `model` if there is one, and otherwise that of the service.
pub(super) fn new_task_like(
    context: &Context<'_>,
    slot: &SlotId,
    desired: TaskState,
    model: Option<&Task>,
) -> Task {
    let (service, spec) = (context.service, context.service.spec());
    let default_driver = || context.cluster?.spec().task_defaults().log_driver.as_ref();
    let log_driver = spec.task().log_driver.as_ref().or_else(default_driver);
    let (slot, node_id) = match slot {
        SlotId::Number(number) => (*number, String::new()),
        SlotId::Node(id) => (0, id.to_string()),
    };
    let mut task = Task {
        id: id::random(),
        service_id: service.id.clone(),
        slot,
        node_id,
        spec: Some(Shared::pooled(spec.task())),
        spec_version: service.spec_version,
        service_annotations: Some(Shared::pooled(spec.annotations())),
        status: Some(facts::status(TaskState::New, "created", context.now)),
        desired_state: desired.into(),
        endpoint: Some(Shared::pooled(&Endpoint {
            spec: spec.endpoint.clone(),
            ..Endpoint::default()
        })),
        log_driver: log_driver.map(Shared::pooled),
        job_iteration: context.job_iteration(),
        ..Task::default()
    };
    if let Some(model) = model {
        task.spec.clone_from(&model.spec);
        task.spec_version = model.spec_version;
        task.log_driver.clone_from(&model.log_driver);
        if let (Some(endpoint), Some(old)) = (&mut task.endpoint, &model.endpoint) {
            endpoint.make_mut().spec.clone_from(&old.spec);
        }
    }
    allocator::pass_if_free(&mut task, service, context.now);
    task
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_model::labels::Settings;
    use skep_proto::v1::{Cluster, Driver, NetworkAttachmentConfig, Service, Version};
    use skep_store::Store;

    use super::*;
    use crate::time::Time;

    fn create(cluster: Option<&Cluster>, service: &Service, slot: &SlotId, now: Time) -> Task {
        let context = Context {
            snapshot: &Store::new(Default::default).snapshot(),
            cluster,
            service,
            settings: Settings::default(),
            sides: &Default::default(),
            now,
            disks_changed_at: now,
        };
        new_task(&context, slot, TaskState::Ready)
    }

    #[test]
    fn a_task_is_a_copy_of_the_spec_of_its_service() {
        let mut service = Service {
            id: "service".to_owned(),
            spec_version: Some(Version { index: 7 }),
            ..Service::default()
        };
        let annotations = service.spec_mut().annotations_mut();
        annotations.name = "web".to_owned();
        annotations.labels.insert("a".to_owned(), "b".to_owned());
        let mut cluster = Cluster::default();
        let driver = |name: &str| {
            Some(Driver {
                name: name.to_owned(),
                ..Driver::default()
            })
        };
        cluster.spec_mut().task_defaults_mut().log_driver = driver("syslog");

        let now = Time::default() + Duration::from_secs(5);
        let slot = SlotId::Number(3);
        let task = create(Some(&cluster), &service, &slot, now);
        assert!(id::is_valid(&task.id));
        assert_eq!((task.slot, task.node_id.as_str()), (3, ""));
        assert_eq!(task.spec_version, service.spec_version);
        assert_eq!(task.service_annotations(), service.spec().annotations());
        assert!(task.annotations.is_none());
        assert_eq!(task.status().state(), TaskState::Pending);
        assert_eq!(task.status().message, "pending task scheduling");
        assert_eq!(task.status().timestamp, Some(now.into()));
        assert_eq!(task.desired_state(), TaskState::Ready);
        assert_eq!(task.to_wire().log_driver, driver("syslog"));

        service.spec_mut().task_mut().log_driver = driver("local");
        let task = create(Some(&cluster), &service, &slot, now);
        assert_eq!(task.to_wire().log_driver, driver("local"));
    }

    #[test]
    fn a_task_of_a_global_service_has_its_node_from_the_start() {
        let slot = SlotId::Node(crate::ids::NodeId::new("n1"));
        let task = create(None, &Service::default(), &slot, Time::default());
        assert_eq!((task.slot, task.node_id.as_str()), (0, "n1"));
    }

    #[test]
    fn a_task_that_needs_a_network_waits_for_the_allocator() {
        let mut service = Service::default();
        service.spec_mut().task_mut().networks = vec![NetworkAttachmentConfig::default()];
        let task = create(None, &service, &SlotId::Number(1), Time::default());
        assert_eq!(task.status().state(), TaskState::New);
        assert_eq!(task.status().message, "created");
    }
}
