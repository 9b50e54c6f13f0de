//! The properties of objects that events compare.

use skep_client::events::Properties;
use skep_proto::v1::{
    Node, Service, TaskState, object::Object as Kind, service_spec::Mode, task_spec::Runtime,
};

use crate::convert;

/// Returns the properties whose changes are part of an event.
pub(super) fn properties(object: &Kind) -> Properties {
    match object {
        Kind::Service(service) => of_service(service),
        Kind::Node(node) => of_node(node),
        Kind::Task(task) => {
            let word = |state: TaskState| state.as_str_name().to_ascii_lowercase();
            let (state, desired) = (task.status().state(), task.desired_state());
            vec![("state", word(state)), ("desired-state", word(desired))]
        }
        _ => Vec::new(),
    }
}

fn of_service(service: &Service) -> Properties {
    let replicas = match &service.spec().mode {
        Some(Mode::Replicated(mode)) => mode.replicas.to_string(),
        _ => String::new(),
    };
    let image = match &service.spec().task().runtime {
        Some(Runtime::Container(container)) => container.image.clone(),
        _ => String::new(),
    };
    let update = convert::service::to_json(service, None).update_status;
    let update = update.unwrap_or_default().state;
    vec![
        ("replicas", replicas),
        ("image", image),
        ("updatestate", update),
    ]
}

fn of_node(node: &Node) -> Properties {
    let node = convert::node::to_json(node);
    vec![
        ("availability", node.spec.availability),
        ("role", node.spec.role),
        ("state", node.status.state),
    ]
}
