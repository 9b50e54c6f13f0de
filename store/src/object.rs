//! The kinds of objects, with the name and the index values of each.

pub(crate) mod any;
pub(crate) mod table;

use std::sync::Arc;

use prost::{DecodeError, Message};
use skep_proto::v1::{
    Annotations, Cluster, Config, Extension, Meta, Network, NetworkAttachmentConfig, Node,
    Resource, Secret, Service, ServiceSpec, TaskSpec, Volume, task_spec::Runtime,
};

use crate::{
    AnyObject, Index, Task,
    by::Value::{self, Exact, NoCase, Slot},
    object::table::{Table, Tables},
};

/// The kind of an object. Each kind has a table of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Kind {
    Node,
    Service,
    Task,
    Network,
    Cluster,
    Secret,
    Config,
    Resource,
    Extension,
    Volume,
}

impl Kind {
    /// Returns the name of the kind in messages and watch requests.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Service => "service",
            Self::Task => "task",
            Self::Network => "network",
            Self::Cluster => "cluster",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Resource => "resource",
            Self::Extension => "extension",
            Self::Volume => "volume",
        }
    }
}

/// A message that the store keeps in a table.
pub trait Object: Message + Clone + Default + PartialEq + Send + Sync + 'static {
    /// The type of this object in calls. It has the same bytes.
    type Wire: Message + Into<Self>;
    /// The kind of this type.
    const KIND: Kind;
    /// The field number of this kind in `StoreAction.target`.
    const ACTION_TAG: u32;
    /// Whether the names of this kind are unique.
    const UNIQUE_NAMES: bool;

    /// The object's ID.
    fn id(&self) -> &str;
    /// The object's version and times.
    fn meta(&self) -> &Meta;
    /// The object's version and times, mutable.
    fn meta_mut(&mut self) -> &mut Meta;
    /// The name that users see. Empty if the object has none.
    fn name(&self) -> &str;
    /// `annotations` of the object or of its spec.
    fn annotations(&self) -> &Annotations;
    /// Calls `add` for every index value except the name and the custom indices.
    #[doc(hidden)]
    fn index<'a>(&'a self, add: &mut dyn FnMut(Index, Value<'a>));

    /// Copies the object for a call.
    fn to_wire(&self) -> Self::Wire;
    /// Converts the object into an [`AnyObject`].
    fn wrap(self: Arc<Self>) -> AnyObject;
    /// Returns the object inside an [`AnyObject`] if it is of this type.
    fn downcast(any: &AnyObject) -> Option<&Arc<Self>>;
    #[doc(hidden)]
    fn table(tables: &Tables) -> &Table<Self>;
    #[doc(hidden)]
    fn table_mut(tables: &mut Tables) -> &mut Table<Self>;

    /// Shares equal parts with other objects in memory. The store calls it before it keeps an object.
    #[doc(hidden)]
    fn share(&mut self) {}
    /// Decodes an object and shares its parts.
    #[doc(hidden)]
    fn read(encoded: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(encoded)
    }

    /// `meta.version.index`, 0 when absent.
    fn version(&self) -> u64 {
        self.meta().version().index
    }
}

macro_rules! object {
    ($kind:ident, $table:ident, tag $tag:literal, unique $unique:literal,
     name |$n:ident| $name:expr, annotations |$a:ident| $annotations:expr,
     index |$i:ident, $add:ident| $index:block $(, $($more:tt)*)?) => {
        impl Object for $kind {
            type Wire = skep_proto::v1::$kind;
            const KIND: Kind = Kind::$kind;
            const ACTION_TAG: u32 = $tag;
            const UNIQUE_NAMES: bool = $unique;

            fn id(&self) -> &str {
                &self.id
            }
            fn meta(&self) -> &Meta {
                $kind::meta(self)
            }
            fn meta_mut(&mut self) -> &mut Meta {
                $kind::meta_mut(self)
            }
            fn name(&self) -> &str {
                let $n = self;
                $name
            }
            fn annotations(&self) -> &Annotations {
                let $a = self;
                $annotations
            }
            fn index<'a>(&'a self, $add: &mut dyn FnMut(Index, Value<'a>)) {
                let $i = self;
                $index
            }
            fn to_wire(&self) -> Self::Wire {
                self.clone().into()
            }
            fn wrap(self: Arc<Self>) -> AnyObject {
                AnyObject::$kind(self)
            }
            fn downcast(any: &AnyObject) -> Option<&Arc<Self>> {
                match any {
                    AnyObject::$kind(object) => Some(object),
                    _ => None,
                }
            }
            fn table(tables: &Tables) -> &Table<Self> {
                &tables.$table
            }
            fn table_mut(tables: &mut Tables) -> &mut Table<Self> {
                &mut tables.$table
            }
            $($($more)*)?
        }
    };
}

object!(Node, nodes, tag 2, unique false,
name |node| node.description.as_ref().map_or("", |d| &d.hostname),
annotations |node| node.spec().annotations(),
index |node, add| {
    add(Index::Role, Exact(node.role().as_str_name()));
    add(Index::Membership, Exact(node.spec().membership().as_str_name()));
    let engine = node.description.as_ref().and_then(|d| d.engine.as_ref());
    let plugins = engine.map_or(&[][..], |engine| &engine.plugins);
    for name in ["overlay", skep_model::overlay::PLUGIN] {
        if plugins.iter().any(|plugin| plugin.r#type == "Network" && plugin.name == name) {
            add(Index::OverlayDriver, Exact(name));
        }
    }
});

object!(Service, services, tag 3, unique true,
name |service| &service.spec().annotations().name,
annotations |service| service.spec().annotations(),
index |service, add| {
    let spec = service.spec();
    index_task_spec(spec.task(), add);
    index_networks(service_networks(spec), add);
});

object!(Task, tasks, tag 4, unique false,
name |task| &task.annotations().name,
annotations |task| task.annotations(),
index |task, add| {
    index_task_spec(task.spec(), add);
    if !task.service_id.is_empty() {
        add(Index::Service, Slot(&task.service_id, task.slot));
    }
    if !task.node_id.is_empty() {
        add(Index::Node, Exact(&task.node_id));
    }
    add(Index::DesiredState, Exact(task.desired_state().as_str_name()));
    add(Index::TaskState, Exact(task.status().state().as_str_name()));
    for attachment in &task.volumes {
        add(Index::VolumeAttachment, Exact(&attachment.id));
    }
},
fn share(&mut self) {
    Task::share(self);
}
fn read(encoded: &[u8]) -> Result<Self, DecodeError> {
    Task::read(encoded)
});

object!(Network, networks, tag 5, unique true,
    name |network| &network.spec().annotations().name,
    annotations |network| network.spec().annotations(),
    index |_network, _add| {});

object!(Cluster, clusters, tag 6, unique true,
    name |cluster| &cluster.spec().annotations().name,
    annotations |cluster| cluster.spec().annotations(),
    index |_cluster, _add| {});

object!(Secret, secrets, tag 7, unique true,
    name |secret| &secret.spec().annotations().name,
    annotations |secret| secret.spec().annotations(),
    index |_secret, _add| {});

object!(Config, configs, tag 10, unique true,
    name |config| &config.spec().annotations().name,
    annotations |config| config.spec().annotations(),
    index |_config, _add| {});

object!(Resource, resources, tag 8, unique true,
    name |resource| &resource.annotations().name,
    annotations |resource| resource.annotations(),
    index |resource, add| { add(Index::Kind, Exact(&resource.kind)); });

object!(Extension, extensions, tag 9, unique true,
    name |extension| &extension.annotations().name,
    annotations |extension| extension.annotations(),
    index |_extension, _add| {});

object!(Volume, volumes, tag 11, unique true,
name |volume| &volume.spec().annotations().name,
annotations |volume| volume.spec().annotations(),
index |volume, add| {
    let spec = volume.spec();
    if !spec.group.is_empty() {
        add(Index::Group, Exact(&spec.group));
    }
    if let Some(driver) = &spec.driver {
        add(Index::Driver, Exact(&driver.name));
    }
    for status in &volume.publish_status {
        add(Index::Node, Exact(&status.node_id));
    }
});

fn index_task_spec<'a>(spec: &'a TaskSpec, add: &mut dyn FnMut(Index, Value<'a>)) {
    index_networks(&spec.networks, add);
    match &spec.runtime {
        Some(Runtime::Container(container)) => {
            add(Index::Runtime, Exact("container"));
            for secret in &container.secrets {
                add(Index::Secret, Exact(&secret.secret_id));
            }
            for config in &container.configs {
                add(Index::Config, Exact(&config.config_id));
            }
        }
        Some(Runtime::Attachment(_)) => add(Index::Runtime, Exact("attachment")),
        Some(Runtime::Generic(generic)) => add(Index::Runtime, NoCase(&generic.kind)),
        None => {}
    }
}

/// Returns the networks in the field that old clients use. Newer ones set them in the task spec.
#[allow(deprecated)]
fn service_networks(spec: &ServiceSpec) -> &[NetworkAttachmentConfig] {
    &spec.networks
}

fn index_networks<'a>(
    networks: &'a [NetworkAttachmentConfig],
    add: &mut dyn FnMut(Index, Value<'a>),
) {
    for network in networks {
        add(Index::Network, Exact(&network.target));
    }
}
