//! Turns flags into service specs.
//!
//! A setting that the user does not give stays absent in the spec. For most fields, the managers and nodes then
//! use their own default.
//!
//! There are three kinds of flags. [`NewService`] describes a service to create. [`Edits`] change an existing
//! service. Both contain [`Settings`].

mod edits;
mod env_file;
mod lists;
mod mount;
pub(crate) mod name;
pub(crate) mod network;
mod new_service;
mod pairs;
mod port;
mod reference;
mod registry;
mod settings;
mod swarmkit;
pub mod values;

pub use edits::Edits;
pub use lists::{ListEdits, NewLists};
pub use new_service::NewService;
pub(crate) use reference::resolve;
pub(crate) use registry::RegistryFlags;
pub use settings::{LogFlags, STRATEGIES, Settings};

use skep_proto::v1::{ContainerSpec, TaskSpec, task_spec::Runtime};

use crate::Error;

pub(crate) use lists::resolve_networks;
pub use skep_model::executor::PROCESS_IMAGE;

/// Returns the container of `task`. Adds one if the task has no runtime yet.
fn container(task: &mut TaskSpec) -> Result<&mut ContainerSpec, Error> {
    match task
        .runtime
        .get_or_insert_with(|| Runtime::Container(ContainerSpec::default()))
    {
        Runtime::Container(container) => Ok(container),
        Runtime::Attachment(_) | Runtime::Generic(_) => Err(Error::Usage(
            "this service does not run containers or processes".to_owned(),
        )),
    }
}
