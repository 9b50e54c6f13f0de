//! Writes messages as canonical proto3 JSON, with the help of their descriptors.

use std::{io::Write, sync::LazyLock};

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage as _, SerializeOptions, Value};
use skep_proto::{
    skep::{
        CheckTakeoverResponse, Checkpoint, CheckpointResult, CompareWithNodesResponse,
        CreateWebLoginResponse, ForecastNodeResponse, ForecastServiceResponse,
        GetRaftStatusResponse, LocalVolume,
    },
    v1::{Cluster, Config, LogMessage, Network, Node, Object, Secret, Service, Task, Volume},
};

use crate::Error;

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(skep_proto::FILE_DESCRIPTOR_SET)
        .expect("the descriptors were compiled together with the messages")
});

/// A message with its name in the descriptors.
pub(crate) trait Described: Message {
    /// The full name, with the package.
    const NAME: &'static str;
}

macro_rules! described {
    ($($message:ident),*) => {$(
        impl Described for $message {
            const NAME: &'static str = concat!("docker.swarmkit.v1.", stringify!($message));
        }
    )*};
}

described!(
    Service, Node, Task, Secret, Config, Cluster, Network, Volume, Object, LogMessage
);

impl Described for CheckTakeoverResponse {
    const NAME: &'static str = "skep.v1.CheckTakeoverResponse";
}

impl Described for skep_proto::skep::AuditEntry {
    const NAME: &'static str = "skep.v1.AuditEntry";
}

impl Described for skep_proto::skep::JobRun {
    const NAME: &'static str = "skep.v1.JobRun";
}

impl Described for skep_proto::skep::ScheduleRecord {
    const NAME: &'static str = "skep.v1.ScheduleRecord";
}

impl Described for Checkpoint {
    const NAME: &'static str = "skep.v1.Checkpoint";
}

impl Described for CheckpointResult {
    const NAME: &'static str = "skep.v1.CheckpointResult";
}

impl Described for ForecastServiceResponse {
    const NAME: &'static str = "skep.v1.ForecastServiceResponse";
}

impl Described for ForecastNodeResponse {
    const NAME: &'static str = "skep.v1.ForecastNodeResponse";
}

impl Described for CompareWithNodesResponse {
    const NAME: &'static str = "skep.v1.CompareWithNodesResponse";
}

impl Described for LocalVolume {
    const NAME: &'static str = "skep.v1.LocalVolume";
}

impl Described for GetRaftStatusResponse {
    const NAME: &'static str = "skep.v1.GetRaftStatusResponse";
}

impl Described for CreateWebLoginResponse {
    const NAME: &'static str = "skep.v1.CreateWebLoginResponse";
}

/// Writes `message` as one line of JSON.
pub(crate) fn write_line<M: Described>(out: &mut dyn Write, message: &M) -> Result<(), Error> {
    Ok(writeln!(out, "{}", to_value(message)?)?)
}

/// Writes `message` as indented JSON.
pub(crate) fn write_pretty<M: Described>(out: &mut dyn Write, message: &M) -> Result<(), Error> {
    Ok(writeln!(out, "{:#}", to_value(message)?)?)
}

/// Returns `message` as JSON. Names are in camel case, 64-bit integers are strings, and fields with default
/// values are included. Keys are sorted, so equal objects have equal text.
pub(crate) fn to_value<M: Described>(message: &M) -> Result<serde_json::Value, Error> {
    let failed = |error: &dyn std::fmt::Display| Error::Json(error.to_string());
    let descriptor = POOL
        .get_message_by_name(M::NAME)
        .ok_or_else(|| Error::Json(format!("{} has no descriptor", M::NAME)))?;
    let mut dynamic = DynamicMessage::decode(descriptor, message.encode_to_vec().as_slice())
        .map_err(|error| failed(&error))?;
    let text = match serialize(&dynamic) {
        Ok(text) => text,
        Err(_) => {
            remove_unwritable(&mut dynamic);
            serialize(&dynamic).map_err(|error| failed(&error))?
        }
    };
    // Maps of dynamic messages have no order, so parse the text again to sort them. Serializing to values
    // directly would show the 32-bit number 0.1 with the digits of a 64-bit number.
    serde_json::from_slice(&text).map_err(|error| failed(&error))
}

fn serialize(message: &DynamicMessage) -> Result<Vec<u8>, serde_json::Error> {
    let mut text = Vec::new();
    let options = SerializeOptions::new().skip_default_fields(false);
    message.serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options)?;
    Ok(text)
}

/// Removes fields that JSON cannot represent: times outside the calendar, and payloads of unknown types.
/// Without this, one such field would hide its object and all that follow in a list.
fn remove_unwritable(message: &mut DynamicMessage) {
    let mut unwritable = Vec::new();
    for (field, value) in message.fields_mut() {
        let messages: Vec<&mut DynamicMessage> = match value {
            Value::Message(message) => vec![message],
            Value::List(values) => values
                .iter_mut()
                .filter_map(Value::as_message_mut)
                .collect(),
            Value::Map(values) => values
                .values_mut()
                .filter_map(Value::as_message_mut)
                .collect(),
            _ => continue,
        };
        for message in messages {
            let descriptor = message.descriptor();
            if descriptor.package_name() != "google.protobuf" {
                remove_unwritable(message);
            } else if serialize(message).is_err() {
                unwritable.push(field.clone());
            }
        }
    }
    for field in unwritable {
        message.clear_field(&field);
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        Timestamp,
        v1::{
            Annotations, GenericRuntimeSpec, Meta, ServiceSpec, TaskStatus, UpdateConfig, Version,
            task_spec,
        },
    };

    use super::*;

    #[test]
    fn json_is_canonical_and_has_default_fields() {
        let service = Service {
            id: "s1".to_owned(),
            meta: Some(Meta {
                version: Some(Version { index: u64::MAX }),
                created_at: Some(Timestamp {
                    seconds: 1,
                    nanos: 0,
                }),
                updated_at: None,
            }),
            spec: Some(ServiceSpec {
                annotations: Some(Annotations {
                    labels: [("b", "2"), ("a", "1")]
                        .map(|(key, value)| (key.to_owned(), value.to_owned()))
                        .into(),
                    ..Default::default()
                }),
                update: Some(UpdateConfig {
                    max_failure_ratio: 0.1,
                    ..Default::default()
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        let value = to_value(&service).unwrap();
        assert_eq!(value["meta"]["version"]["index"], u64::MAX.to_string());
        assert_eq!(value["meta"]["createdAt"], "1970-01-01T00:00:01Z");
        assert_eq!(
            value["meta"].get("updatedAt"),
            None,
            "absent messages stay absent"
        );
        assert_eq!(value["pendingDelete"], false);
        assert_eq!(value["spec"]["update"]["failureAction"], "PAUSE");
        let text = value.to_string();
        assert!(text.contains(r#""labels":{"a":"1","b":"2"}"#), "{text}");
        assert!(text.contains(r#""maxFailureRatio":0.1,"#), "{text}");
    }

    #[test]
    fn a_field_that_json_cannot_have_does_not_hide_its_object() {
        let mut task = Task {
            id: "t1".to_owned(),
            status: Some(TaskStatus {
                timestamp: Some(Timestamp {
                    seconds: i64::MAX,
                    nanos: -1,
                }),
                message: "started".to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        task.spec_mut().runtime = Some(task_spec::Runtime::Generic(GenericRuntimeSpec {
            kind: "vm".to_owned(),
            payload: Some(skep_proto::Any {
                type_url: "example.com/not.Known".to_owned(),
                value: vec![1],
            }),
        }));
        let value = to_value(&task).unwrap();
        assert_eq!(value["status"]["message"], "started");
        assert_eq!(value["status"].get("timestamp"), None);
        assert_eq!(value["spec"]["generic"]["kind"], "vm");
        assert_eq!(value["spec"]["generic"].get("payload"), None);
    }
}
