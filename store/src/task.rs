//! A task as the store keeps it.
//!
//! Most of a task is copied from its service and its networks. Here these parts are [`Shared`], so all tasks have one copy
//! of them, which is encoded once. The fields and the bytes are those of [`v1::Task`], which remains the type of all calls.

use std::sync::LazyLock;

use prost::{DecodeError, Message};
use skep_model::task::Names;
use skep_proto::{
    Shared,
    v1::{
        self, Annotations, Driver, Endpoint, GenericResource, Meta, TaskSpec, TaskState,
        TaskStatus, Version, VolumeAttachment,
    },
};

use crate::{
    Attachment,
    fields::{self, Field},
};

/// See [`v1::Task`].
#[derive(Clone, PartialEq, Message)]
#[allow(missing_docs)]
pub struct Task {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub meta: Option<Meta>,
    #[prost(message, optional, tag = "3")]
    pub spec: Option<Shared<TaskSpec>>,
    #[prost(string, tag = "4")]
    pub service_id: String,
    #[prost(uint64, tag = "5")]
    pub slot: u64,
    #[prost(string, tag = "6")]
    pub node_id: String,
    #[prost(message, optional, tag = "7")]
    pub annotations: Option<Shared<Annotations>>,
    #[prost(message, optional, tag = "8")]
    pub service_annotations: Option<Shared<Annotations>>,
    #[prost(message, optional, tag = "9")]
    pub status: Option<TaskStatus>,
    #[prost(enumeration = "TaskState", tag = "10")]
    pub desired_state: i32,
    #[prost(message, repeated, tag = "11")]
    pub networks: Vec<Attachment>,
    #[prost(message, optional, tag = "12")]
    pub endpoint: Option<Shared<Endpoint>>,
    #[prost(message, optional, tag = "13")]
    pub log_driver: Option<Shared<Driver>>,
    #[prost(message, optional, tag = "14")]
    pub spec_version: Option<Version>,
    #[prost(message, repeated, tag = "15")]
    pub assigned_generic_resources: Vec<GenericResource>,
    #[prost(message, optional, tag = "16")]
    pub job_iteration: Option<Version>,
    #[prost(message, repeated, tag = "17")]
    pub volumes: Vec<VolumeAttachment>,
}

/// Like [`skep_proto::access`].
macro_rules! never_absent {
    ($($field:ident: $ty:ident / $field_mut:ident $(. $unshare:ident)?),*) => {
        impl Task {$(
            #[doc = concat!("Returns the field `", stringify!($field), "`, or an empty one.")]
            pub fn $field(&self) -> &$ty {
                static EMPTY: LazyLock<$ty> = LazyLock::new($ty::default);
                match &self.$field {
                    Some(present) => present,
                    None => &EMPTY,
                }
            }

            #[doc = concat!("Returns the field `", stringify!($field), "` for a change. Creates it if it is absent.")]
            pub fn $field_mut(&mut self) -> &mut $ty {
                self.$field.get_or_insert_default()$(.$unshare())?
            }
        )*}
    };
}

never_absent! {
    meta: Meta / meta_mut,
    status: TaskStatus / status_mut,
    spec: TaskSpec / spec_mut.make_mut,
    annotations: Annotations / annotations_mut.make_mut,
    service_annotations: Annotations / service_annotations_mut.make_mut
}

impl Task {
    /// Copies the task for a call.
    pub fn to_wire(&self) -> v1::Task {
        self.clone().into()
    }

    /// Returns the parts of the task's names.
    pub fn names(&self) -> Names<'_> {
        Names {
            id: &self.id,
            own: &self.annotations().name,
            service: &self.service_annotations().name,
            service_id: &self.service_id,
            slot: self.slot,
            node_id: &self.node_id,
        }
    }

    /// Shares each part with all other tasks that have it, and frees unused room.
    pub(crate) fn share(&mut self) {
        self.spec.iter_mut().for_each(Shared::pool);
        self.annotations.iter_mut().for_each(Shared::pool);
        self.service_annotations.iter_mut().for_each(Shared::pool);
        self.endpoint.iter_mut().for_each(Shared::pool);
        self.log_driver.iter_mut().for_each(Shared::pool);
        self.networks.shrink_to_fit();
        self.networks.iter_mut().for_each(Attachment::share);
    }

    /// Decodes a task, except for the parts that another task has already.
    pub(crate) fn read(encoded: &[u8]) -> Result<Self, DecodeError> {
        let mut task = Self::default();
        fields::each(encoded, |field| match field.tag {
            3 => read_shared(&mut task.spec, field),
            7 => read_shared(&mut task.annotations, field),
            8 => read_shared(&mut task.service_annotations, field),
            12 => read_shared(&mut task.endpoint, field),
            13 => read_shared(&mut task.log_driver, field),
            11 => {
                let mut attachment = Attachment::default();
                fields::each(field.message()?, |field| match field.tag {
                    1 => read_shared(&mut attachment.network, field),
                    _ => field.merge_into(&mut attachment),
                })?;
                task.networks.push(attachment);
                Ok(())
            }
            _ => field.merge_into(&mut task),
        })?;
        task.share();
        Ok(task)
    }
}

fn read_shared<T: Message + Clone + Default + 'static>(
    part: &mut Option<Shared<T>>,
    field: Field<'_>,
) -> Result<(), DecodeError> {
    match part {
        // A field that comes twice is merged.
        Some(part) => part.merge(field.message()?)?,
        None => *part = Some(Shared::decode_pooled(field.message()?)?),
    }
    Ok(())
}

impl From<v1::Task> for Task {
    fn from(task: v1::Task) -> Self {
        Self {
            id: task.id,
            meta: task.meta,
            spec: task.spec,
            service_id: task.service_id,
            slot: task.slot,
            node_id: task.node_id,
            annotations: task.annotations.map(Shared::from),
            service_annotations: task.service_annotations.map(Shared::from),
            status: task.status,
            desired_state: task.desired_state,
            networks: task.networks.into_iter().map(Attachment::from).collect(),
            endpoint: task.endpoint.map(Shared::from),
            log_driver: task.log_driver.map(Shared::from),
            spec_version: task.spec_version,
            assigned_generic_resources: task.assigned_generic_resources,
            job_iteration: task.job_iteration,
            volumes: task.volumes,
        }
    }
}

impl From<Task> for v1::Task {
    fn from(task: Task) -> Self {
        Self {
            id: task.id,
            meta: task.meta,
            spec: task.spec,
            service_id: task.service_id,
            slot: task.slot,
            node_id: task.node_id,
            annotations: task.annotations.as_deref().cloned(),
            service_annotations: task.service_annotations.as_deref().cloned(),
            status: task.status,
            desired_state: task.desired_state,
            networks: task.networks.into_iter().map(Into::into).collect(),
            endpoint: task.endpoint.as_deref().cloned(),
            log_driver: task.log_driver.as_deref().cloned(),
            spec_version: task.spec_version,
            assigned_generic_resources: task.assigned_generic_resources,
            job_iteration: task.job_iteration,
            volumes: task.volumes,
        }
    }
}
