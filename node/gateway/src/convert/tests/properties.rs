//! Tests that random specs survive a round trip through JSON.
//!
//! The specs are generated from the protobuf descriptors. So the tests cover every field, including future ones.

use proptest::prelude::*;
use std::sync::LazyLock;

use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value,
};
use skep_proto::v1;

use super::{read, write};
use crate::{
    convert::{
        config, drop_newer_fields, keep_unseen, network, node, secret, service, swarm, volume,
    },
    request::{MAX_VERSION, MIN_VERSION},
};

/// Generates messages from random bytes. When the bytes run out, the remaining fields stay empty. So proptest can
/// shrink a message by removing bytes.
struct Random<'a> {
    bytes: std::slice::Iter<'a, u8>,
}

impl Random<'_> {
    fn below(&mut self, bound: usize) -> usize {
        usize::from(self.bytes.next().copied().unwrap_or_default()) % bound
    }

    fn message(&mut self, descriptor: MessageDescriptor) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        let set = |message: &mut DynamicMessage, name: &str, value| {
            message.set_field_by_name(name, value);
        };
        match descriptor.full_name() {
            "google.protobuf.Duration" => {
                set(&mut message, "seconds", Value::I64(self.below(9) as i64));
                set(&mut message, "nanos", Value::I32(self.below(9) as i32));
                return message;
            }
            "google.protobuf.Any" => {
                set(
                    &mut message,
                    "type_url",
                    Value::String("types.docker.com/RuntimePlugin".into()),
                );
                return message;
            }
            _ => (),
        }
        for field in descriptor.fields() {
            let mut rivals = field.containing_oneof().into_iter().flat_map(|it| {
                let fields: Vec<_> = it.fields().collect();
                fields
            });
            if self.below(3) == 0 || rivals.any(|rival| message.has_field(&rival)) {
                continue;
            }
            let value = if field.is_map() {
                let Kind::Message(entry) = field.kind() else {
                    unreachable!("a map is a list of entries");
                };
                let value = self.value(&entry.map_entry_value_field());
                Value::Map([(MapKey::String(self.text()), value)].into())
            } else if field.is_list() {
                let length = 1 + self.below(2);
                Value::List((0..length).map(|_| self.value(&field)).collect())
            } else {
                self.value(&field)
            };
            message.set_field(&field, value);
        }
        message
    }

    fn text(&mut self) -> String {
        ["a", "B-1", "x=y", "ä \"q\"", "10.0.0.0/24"][self.below(5)].to_owned()
    }

    fn value(&mut self, field: &FieldDescriptor) -> Value {
        match field.kind() {
            Kind::Message(inner) => Value::Message(self.message(inner)),
            Kind::String => Value::String(self.text()),
            Kind::Bytes => Value::Bytes(self.text().into()),
            Kind::Bool => Value::Bool(true),
            Kind::Enum(values) => {
                let values: Vec<_> = values.values().collect();
                Value::EnumNumber(values[self.below(values.len())].number())
            }
            Kind::Uint32 => Value::U32(u32::MAX - self.below(99) as u32),
            Kind::Uint64 => Value::U64(u64::MAX - self.below(99) as u64),
            Kind::Int32 => Value::I32(i32::MIN + self.below(99) as i32),
            Kind::Int64 => Value::I64(i64::MIN + self.below(99) as i64),
            Kind::Float => Value::F32(self.below(99) as f32 / 10.0),
            kind => panic!("no random value for {kind:?}"),
        }
    }
}

fn random<M: Message + Default>(name: &str, bytes: &[u8]) -> M {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(skep_proto::FILE_DESCRIPTOR_SET).unwrap());
    let name = format!("docker.swarmkit.v1.{name}");
    let mut random = Random {
        bytes: bytes.iter(),
    };
    let message = random.message(POOL.get_message_by_name(&name).unwrap());
    M::decode(&*message.encode_to_vec()).unwrap()
}

/// Clears the fields that the Docker API lacks, and normalises values that it cannot distinguish.
#[allow(deprecated)]
fn normalise_service(spec: &mut v1::ServiceSpec) {
    use v1::{service_spec::Mode, task_spec::Runtime};
    normalise_annotations(&mut spec.annotations);
    spec.networks.iter_mut().for_each(|it| it.addresses.clear());
    let networks = spec.networks.clone();
    spec.mode
        .get_or_insert(Mode::Replicated(v1::ReplicatedService { replicas: 1 }));
    for config in [&mut spec.update, &mut spec.rollback].into_iter().flatten() {
        config.delay.get_or_insert_default();
        unset_zero(&mut config.monitor);
    }
    let task = spec.task_mut();
    if task.networks.is_empty() {
        task.networks = networks;
    }
    for network in &mut task.networks {
        network.addresses.clear();
    }
    task.resource_references.clear();
    if !matches!(task.runtime, Some(Runtime::Container(_))) {
        // The other runtimes have tests of their own.
        task.runtime = Some(Runtime::Container(v1::ContainerSpec::default()));
    }
    if let Some(resources) = &mut task.resources {
        if let Some(limits) = &mut resources.limits {
            limits.generic.clear();
        }
        if resources
            .limits
            .as_ref()
            .is_none_or(|limits| limits.memory_bytes == 0)
        {
            resources.swap_bytes = None;
        }
        let reserved = resources.reservations.iter_mut();
        reserved.for_each(|reserved| reserved.generic.retain(|it| it.resource.is_some()));
    }
    if let Some(placement) = &mut task.placement {
        placement.preferences.retain(|it| it.preference.is_some());
    }
    if let Some(Runtime::Container(container)) = &mut task.runtime {
        if container.pids_limit != 0 {
            let resources = task.resources.get_or_insert_default();
            resources.limits.get_or_insert_default();
        }
        normalise_container(container);
    }
}

fn normalise_container(container: &mut v1::ContainerSpec) {
    use v1::config_reference::Target;
    container.pull_options = None;
    for config in &mut container.configs {
        config
            .target
            .get_or_insert(Target::Runtime(v1::RuntimeTarget {}));
    }
    if let Some(health) = &mut container.healthcheck {
        unset_zero(&mut health.interval);
        unset_zero(&mut health.timeout);
        unset_zero(&mut health.start_period);
        unset_zero(&mut health.start_interval);
    }
    for mount in &mut container.mounts {
        if let Some(options) = &mut mount.tmpfs_options {
            // The options have two equivalent formats. Normalise them to JSON.
            options.options = match options.options.as_str() {
                "" => String::new(),
                text => serde_json::json!([text.splitn(2, '=').collect::<Vec<_>>()]).to_string(),
            };
        }
    }
    let privileges = container.privileges.as_mut();
    if let Some(privileges) = privileges
        && privileges
            .credential_spec
            .as_ref()
            .is_some_and(|spec| spec.source.is_none())
    {
        privileges.credential_spec = None;
    }
}

fn normalise_annotations(annotations: &mut Option<v1::Annotations>) {
    annotations.get_or_insert_default().indices.clear();
}

fn unset_zero(duration: &mut Option<skep_proto::Duration>) {
    *duration = duration.filter(|it| *it != skep_proto::Duration::default());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..Default::default() })]

    #[test]
    fn services_survive(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        let mut spec: v1::ServiceSpec = random("ServiceSpec", &bytes);
        normalise_service(&mut spec);
        let echo = write(service::spec_to_json(&spec));
        let back = service::spec_from_json(read(&echo)).unwrap();
        prop_assert_eq!(&back, &spec);
        prop_assert_eq!(write(service::spec_to_json(&back)), echo);
    }

    #[test]
    fn a_client_of_any_version_changes_only_what_it_has_changed(
        bytes in prop::collection::vec(any::<u8>(), 0..2000),
        minor in MIN_VERSION..=MAX_VERSION,
    ) {
        let mut stored: v1::ServiceSpec = random("ServiceSpec", &bytes);
        stored.annotations_mut();
        if !matches!(stored.task().runtime, Some(v1::task_spec::Runtime::Container(_))) {
            stored.task_mut().runtime = Some(v1::task_spec::Runtime::Container(Default::default()));
        }
        let write_back = |stored: &v1::ServiceSpec, change: fn(&mut crate::api::ServiceSpec)| {
            let mut sent = read(&write(service::spec_to_json(stored)));
            change(&mut sent);
            drop_newer_fields(&mut sent, minor);
            Some(keep_unseen(service::spec_from_json(sent).ok()?, stored, minor))
        };
        // The API refuses some random specs. That loses nothing.
        if let Some(back) = write_back(&stored, |_| {}) {
            prop_assert_eq!(&back, &stored);
            let back = write_back(&stored, |sent| {
                sent.labels.insert("new".to_owned(), "1".to_owned());
                sent.task_template.container_spec.as_mut().unwrap().env.push("NEW=1".to_owned());
            });
            stored.annotations_mut().labels.insert("new".to_owned(), "1".to_owned());
            if let Some(v1::task_spec::Runtime::Container(container)) = &mut stored.task_mut().runtime {
                container.env.push("NEW=1".to_owned());
            }
            prop_assert_eq!(back, Some(stored));
        }
    }

    #[test]
    fn other_specs_survive(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut spec: v1::NodeSpec = random("NodeSpec", &bytes);
        normalise_annotations(&mut spec.annotations);
        let node = v1::Node { spec: Some(spec.clone()), ..Default::default() };
        let echo = write(node::to_json(&node).spec);
        prop_assert_eq!(node::spec_from_json(read(&echo), &spec).unwrap(), spec);

        let mut spec: v1::SecretSpec = random("SecretSpec", &bytes);
        normalise_annotations(&mut spec.annotations);
        spec.data.clear();
        let secret = v1::Secret { spec: Some(spec.clone()), ..Default::default() };
        let echo = write(secret::to_json(&secret).spec);
        prop_assert_eq!(secret::spec_from_json(read(&echo)), spec);

        let mut spec: v1::ConfigSpec = random("ConfigSpec", &bytes);
        normalise_annotations(&mut spec.annotations);
        let config = v1::Config { spec: Some(spec.clone()), ..Default::default() };
        let echo = write(config::to_json(&config).spec);
        prop_assert_eq!(config::spec_from_json(read(&echo)), spec);
    }

    #[test]
    fn the_settings_of_a_cluster_survive(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut spec: v1::ClusterSpec = random("ClusterSpec", &bytes);
        #[allow(deprecated)]
        { spec.acceptance_policy = None; }
        normalise_annotations(&mut spec.annotations);
        unset_zero(&mut spec.dispatcher_mut().heartbeat_period);
        let ca = spec.ca_config_mut();
        unset_zero(&mut ca.node_cert_expiry);
        ca.signing_ca_cert.clear();
        ca.signing_ca_key.clear();
        spec.orchestration.get_or_insert_default();
        spec.raft.get_or_insert_default();
        spec.task_defaults.get_or_insert_default();
        spec.encryption_config.get_or_insert_default();
        let cluster = v1::Cluster { spec: Some(spec.clone()), ..Default::default() };
        let echo = write(swarm::to_json(&cluster).spec);
        let back = swarm::spec_from_json(read(&echo), v1::ClusterSpec::default());
        prop_assert_eq!(back.unwrap(), spec);
    }

    #[test]
    fn cluster_volumes_survive(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut spec: v1::VolumeSpec = random("VolumeSpec", &bytes);
        normalise_annotations(&mut spec.annotations);
        let driver = spec.driver.get_or_insert_default().clone();
        let volume = v1::Volume { spec: Some(spec.clone()), ..Default::default() };
        let shown = volume::to_json(&volume);
        let request = crate::api::VolumeCreate {
            cluster_volume_spec: shown.cluster_volume.map(|volume| volume.spec),
            driver: driver.name,
            driver_opts: driver.options,
            labels: shown.labels,
            name: shown.name,
        };
        prop_assert_eq!(volume::spec_from_json(read(&write(request))).unwrap(), spec);
    }

    /// Read-only fields have no round trip. Converting them to JSON must at least not panic.
    #[test]
    fn every_object_can_be_shown(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
        write(service::to_json(&random("Service", &bytes), None));
        write(crate::convert::task::to_json(&random("Task", &bytes)));
        write(network::to_json(&random("Network", &bytes)));
        write(node::to_json(&random("Node", &bytes)));
        write(swarm::to_json(&random("Cluster", &bytes)));
        write(volume::to_json(&random("Volume", &bytes)));
    }
}
