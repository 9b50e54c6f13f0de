//! Indexes and selections.

use std::borrow::Cow;

use skep_proto::v1::{NodeRole, TaskState, node_spec::Membership};

use crate::text::Text;

/// A property by which objects can be found, besides their ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Index {
    /// The name, in lower case.
    Name,
    /// `spec.annotations.indices`, as `key NUL value`.
    Custom,
    /// Tasks of a service.
    Service,
    /// Tasks on a node, and volumes with a publish status for it.
    Node,
    /// Tasks by desired state.
    DesiredState,
    /// Tasks by observed state.
    TaskState,
    /// Services and tasks by runtime: `container`, `attachment` or a generic kind.
    Runtime,
    /// Services and tasks by the target of a network attachment.
    Network,
    /// Services and tasks by secret ID.
    Secret,
    /// Services and tasks by config ID.
    Config,
    /// Tasks by the ID of an attached volume.
    VolumeAttachment,
    /// Nodes by observed role.
    Role,
    /// Nodes by membership.
    Membership,
    /// Nodes by the name of their plugin for overlay networks.
    OverlayDriver,
    /// Resources by extension name.
    Kind,
    /// Volumes by group.
    Group,
    /// Volumes by driver name.
    Driver,
}

/// A selection of objects of one table.
#[derive(Clone, Debug)]
pub enum By<'a> {
    /// Every object.
    All,
    /// Objects whose ID starts with this text.
    IdPrefix(&'a str),
    /// Tasks of a service, by its ID, in one slot.
    Slot(&'a str, u64),
    /// Objects with exactly this index value.
    Is(Index, Cow<'a, str>),
    /// Objects with an index value that starts with this text.
    StartsWith(Index, Cow<'a, str>),
}

impl<'a> By<'a> {
    /// Selects by name. Upper and lower case count as equal.
    pub fn name(name: &str) -> Self {
        Self::Is(Index::Name, name.to_lowercase().into())
    }
    /// Selects by the start of the name. Upper and lower case count as equal.
    pub fn name_prefix(prefix: &str) -> Self {
        Self::StartsWith(Index::Name, prefix.to_lowercase().into())
    }
    /// Tasks of a service.
    pub fn service(id: &'a str) -> Self {
        Self::Is(Index::Service, id.into())
    }
    /// Tasks or published volumes on a node.
    pub fn node(id: &'a str) -> Self {
        Self::Is(Index::Node, id.into())
    }
    /// Tasks of a slot.
    pub fn slot(service_id: &'a str, slot: u64) -> Self {
        Self::Slot(service_id, slot)
    }
    /// Tasks by desired state.
    pub fn desired_state(state: TaskState) -> Self {
        Self::Is(Index::DesiredState, state.as_str_name().into())
    }
    /// Tasks by observed state.
    pub fn task_state(state: TaskState) -> Self {
        Self::Is(Index::TaskState, state.as_str_name().into())
    }
    /// Nodes by observed role.
    pub fn role(role: NodeRole) -> Self {
        Self::Is(Index::Role, role.as_str_name().into())
    }
    /// Nodes by membership.
    pub fn membership(membership: Membership) -> Self {
        Self::Is(Index::Membership, membership.as_str_name().into())
    }
    /// Nodes by the name of their plugin for overlay networks.
    pub fn overlay_driver(name: &'a str) -> Self {
        Self::Is(Index::OverlayDriver, name.into())
    }
    /// Services and tasks that refer to a secret.
    pub fn secret(id: &'a str) -> Self {
        Self::Is(Index::Secret, id.into())
    }
    /// Services and tasks that refer to a config.
    pub fn config(id: &'a str) -> Self {
        Self::Is(Index::Config, id.into())
    }
    /// Selects by a custom index entry (`annotations.indices`).
    pub fn custom(key: &str, value: &str) -> Self {
        Self::Is(Index::Custom, format!("{key}\0{value}").into())
    }
}

/// An index value of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value<'a> {
    /// The text itself.
    Exact(&'a str),
    /// The text in lower case.
    NoCase(&'a str),
    /// The service's ID and a slot number.
    Slot(&'a str, u64),
}

impl<'a> Value<'a> {
    /// Returns the text and the number of a key.
    pub(crate) fn to_key(self) -> (Text, u32) {
        match self {
            Self::Exact(text) => (text.into(), 0),
            Self::NoCase(text) => (Text::lower(text), 0),
            // Higher slots have the same number.
            Self::Slot(service_id, slot) => {
                (service_id.into(), slot.try_into().unwrap_or(u32::MAX))
            }
        }
    }

    pub(crate) fn to_str(self) -> Cow<'a, str> {
        match self {
            Self::Exact(text) | Self::Slot(text, _) => text.into(),
            Self::NoCase(text) => text.to_lowercase().into(),
        }
    }
}

impl Index {
    /// Whether a table keeps keys for all values of this index. Every manager must maintain every
    /// key, so only frequent queries on large tables have them. All other queries search the whole
    /// table.
    pub(crate) fn is_kept(self) -> bool {
        matches!(
            self,
            Self::Name | Self::Service | Self::Node | Self::OverlayDriver
        )
    }

    /// Whether a table keeps keys for this value. Few tasks are being removed at a time, and the reaper often asks for them.
    pub(crate) fn keeps(self, value: Value<'_>) -> bool {
        self.is_kept()
            || (self, value)
                == (
                    Self::DesiredState,
                    Value::Exact(TaskState::Remove.as_str_name()),
                )
    }
}
