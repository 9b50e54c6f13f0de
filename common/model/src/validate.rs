//! Checks of requests that do not depend on the state of the cluster.
//!
//! There is one module for each part of a spec. Its functions are pure, and return the first problem.

pub mod cluster;
mod container;
mod endpoint;
mod generic;
mod health;
pub mod limits;
mod mode;
mod mounts;
pub mod name;
pub mod network;
pub mod payload;
pub mod placement;
mod process;
mod references;
mod resources;
mod restart;
mod runtime;
mod settings;
mod update;

use prost::Message;
use skep_proto::{
    Duration,
    v1::{NodeSpec, Resource, ServiceSpec},
};

use crate::{
    labels::{Labels, Owner, problem},
    service::is_global,
};

/// The reason why a request is refused. The variants stand for the codes that SwarmKit answers with. Its clients match
/// some of the texts, so those must not change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The code `InvalidArgument`.
    #[error("{0}")]
    Invalid(String),
    /// The code `PermissionDenied`.
    #[error("{0}")]
    PermissionDenied(String),
    /// The code `Unimplemented`.
    #[error("{0}")]
    Unimplemented(String),
    /// The code `Unknown`.
    #[error("{0}")]
    Plain(String),
}

impl Error {
    fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid(text.into())
    }

    fn unimplemented(text: &str) -> Self {
        Self::Unimplemented(text.to_owned())
    }
}

/// Checks the enums, times and durations of any request. `name` is the type of the request.
pub fn values(name: &str, request: &impl Message) -> Result<(), Error> {
    skep_proto::bad_value(name, request).map_or(Ok(()), |bad| {
        Err(Error::invalid(format!(
            "{}: {} {}",
            bad.message, bad.field, bad.why
        )))
    })
}

/// A check of one part of a service spec.
type ServiceCheck = fn(&ServiceSpec) -> Result<(), Error>;

/// The checks of a service spec, in the order in which they refuse it.
static SERVICE: [ServiceCheck; 10] = [
    |spec| name::dns(&spec.annotations().name),
    |spec| resources::check(spec.task().resources.as_ref()),
    |spec| restart::check(spec.task().restart.as_ref()),
    |spec| placement::check(spec.task().placement.as_ref()),
    |spec| references::check(spec.task()),
    |spec| runtime::check(spec.task(), spec.annotations()),
    mode::check,
    |spec| update::check(spec.update.as_ref()),
    |spec| endpoint::check(spec.endpoint.as_ref()),
    process::check,
];

/// Checks a service spec.
pub fn service(spec: &ServiceSpec) -> Result<(), Error> {
    SERVICE.iter().try_for_each(|check| check(spec))
}

/// Returns the first problem in each part of a service spec.
pub fn service_problems(spec: &ServiceSpec) -> impl Iterator<Item = Error> {
    SERVICE.iter().filter_map(|check| check(spec).err())
}

/// Checks what applies only to values that the stored spec does not have yet. An engine or an older version may have
/// stored any, and such a service must still be able to change.
pub fn new_values(spec: &ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), Error> {
    labels(spec, stored)?;
    limits::service(spec, stored)
}

/// Checks the settings in the new or changed labels of a service and of its containers.
pub fn labels(spec: &ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), Error> {
    let is_new = |(name, value): &(&String, &String)| {
        stored.is_none_or(|it| it.annotations().labels.get(*name) != Some(value))
    };
    for (name, value) in spec.annotations().labels.iter().filter(is_new) {
        if let Some(problem) = problem(Owner::Service, name, value) {
            return Err(Error::Invalid(problem));
        }
        if is_global(spec) && name.starts_with(crate::placement::PREFIX) {
            return Err(Error::Invalid(format!(
                "label {name}: a global service runs on every node that meets its placement constraints; \
                 use these instead"
            )));
        }
    }
    if let Some(problem) = crate::labels::schedule::problem(spec, stored) {
        return Err(Error::Invalid(problem));
    }
    for check in [
        crate::volume::standby::problem,
        crate::backup::problem,
        crate::routes::settings::mistake,
        crate::quorum::problem,
    ] {
        if let Some(problem) =
            check(spec).filter(|new| stored.and_then(check).as_ref() != Some(new))
        {
            return Err(Error::Invalid(problem));
        }
    }
    fn of_container(spec: &ServiceSpec) -> Option<&Labels> {
        crate::service::container(spec.task()).map(|it| &it.labels)
    }
    let old = stored.and_then(of_container);
    let mut new = of_container(spec).cloned().unwrap_or_default();
    new.retain(|name, value| old.is_none_or(|old| old.get(name) != Some(value)));
    all_labels(Owner::Container, &new)
}

/// Checks a node spec.
pub fn node(spec: &NodeSpec) -> Result<(), Error> {
    all_labels(Owner::Node, &spec.annotations().labels)
}

/// Checks a new resource.
pub fn resource(resource: &Resource) -> Result<(), Error> {
    let (name, kind) = (&resource.annotations().name, &resource.kind);
    let is_named_by_kind = name
        .strip_prefix(kind)
        .is_some_and(|rest| rest.starts_with('/'));
    Err(Error::invalid(match () {
        () if name.is_empty() => "Resource must have a name".to_owned(),
        () if kind.is_empty() => "Resource must belong to an Extension".to_owned(),
        () if kind.starts_with("skep.") && !is_named_by_kind => {
            format!("the name of a resource of the kind {kind} must begin with {kind}/")
        }
        () => return Ok(()),
    }))
}

fn all_labels(owner: Owner, labels: &Labels) -> Result<(), Error> {
    let first = labels
        .iter()
        .find_map(|(name, value)| problem(owner, name, value));
    first.map_or(Ok(()), |problem| Err(Error::Invalid(problem)))
}

/// Whether a path is absolute on Linux or on Windows, whose engines can be workers too.
fn is_absolute(path: &str) -> bool {
    let has_drive =
        matches!(path.as_bytes(), [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic());
    has_drive || path.starts_with(['/', '\\'])
}

/// Returns a duration in nanoseconds, or 0 if there is none.
fn nanos(duration: Option<&Duration>) -> i128 {
    duration.map_or(0, |d| {
        i128::from(d.seconds) * 1_000_000_000 + i128::from(d.nanos)
    })
}

/// Returns the text of an error, or an empty text if there is none.
#[cfg(test)]
fn text(result: Result<(), Error>) -> String {
    result.err().map_or_else(String::new, |it| it.to_string())
}
