//! Keeps what a client cannot see of a spec.
//!
//! A client reads a spec, changes a part, and sends all of it back. But JSON lacks some fields, older versions of the API
//! lack more, and it cannot tell zero from unset. So only the parts that the client has changed are taken from it.

use std::sync::LazyLock;

use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, ReflectMessage as _, Value,
};
use skep_proto::v1::ServiceSpec;

use super::{drop_newer_fields, service};

static SPEC: LazyLock<Option<MessageDescriptor>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(skep_proto::FILE_DESCRIPTOR_SET).ok()?;
    pool.get_message_by_name("docker.swarmkit.v1.ServiceSpec")
});

/// Returns `stored` with the changes in `sent`, which comes from a client with the API version `1.minor`.
pub fn keep_unseen(sent: ServiceSpec, stored: &ServiceSpec, minor: u32) -> ServiceSpec {
    let merged = || {
        let mut seen = service::spec_to_json(stored);
        drop_newer_fields(&mut seen, minor);
        let seen = service::spec_from_json(seen).ok()?;
        let dynamic =
            |spec: &ServiceSpec| DynamicMessage::decode(SPEC.clone()?, &*spec.encode_to_vec()).ok();
        let mut merged = dynamic(&sent)?;
        merge(&mut merged, &dynamic(&seen)?, &dynamic(stored)?);
        merged.transcode_to::<ServiceSpec>().ok()
    };
    let mut spec = merged().unwrap_or(sent);
    // A client that removes the limit of memory may not know the limit of swap that depends on it.
    if let Some(resources) = &mut spec.task_mut().resources
        && resources
            .limits
            .as_ref()
            .is_none_or(|it| it.memory_bytes == 0)
        && resources.limits
            != stored
                .task()
                .resources
                .as_ref()
                .and_then(|it| it.limits.clone())
    {
        resources.swap_bytes = None;
    }
    spec
}

/// Restores each field of `sent` that is the same as in `seen`.
fn merge(sent: &mut DynamicMessage, seen: &DynamicMessage, stored: &DynamicMessage) {
    let fields: Vec<_> = sent.descriptor().fields().collect();
    let changed: Vec<_> = fields
        .iter()
        .filter(|it| get(sent, it) != get(seen, it))
        .collect();
    for field in &fields {
        if !changed.contains(&field) {
            // Setting one field of a `oneof` would undo the choice of another one.
            let choice = field.containing_oneof();
            if choice.is_none() || changed.iter().all(|it| it.containing_oneof() != choice) {
                match get(stored, field) {
                    Some(value) => sent.set_field(field, value),
                    None => sent.clear_field(field),
                }
            }
        } else if let (true, Some(seen), Some(stored)) =
            (sent.has_field(field), get(seen, field), get(stored, field))
        {
            match (sent.get_field_mut(field), seen, stored) {
                (Value::Message(sent), Value::Message(seen), Value::Message(stored)) => {
                    merge(sent, &seen, &stored)
                }
                (Value::List(sent), Value::List(seen), Value::List(stored))
                    if seen.len() == stored.len() && seen != stored =>
                {
                    for item in sent {
                        if let Some(place) = seen.iter().position(|it| it == item) {
                            item.clone_from(&stored[place]);
                        }
                    }
                }
                _ => {}
            }
        }
    }
}

fn get(message: &DynamicMessage, field: &FieldDescriptor) -> Option<Value> {
    message
        .has_field(field)
        .then(|| message.get_field(field).into_owned())
}
