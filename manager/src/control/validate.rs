//! Checks of requests that do not depend on the state of the cluster.
//!
//! There is one module for each part of a spec. Its functions are pure, and return the first problem.

pub(super) mod cluster;
mod container;
mod endpoint;
mod generic;
mod health;
mod image;
pub(super) mod limits;
mod mode;
mod mounts;
pub(super) mod name;
pub(super) mod network;
pub(super) mod payload;
mod placement;
mod process;
mod references;
mod resources;
mod restart;
mod runtime;
mod settings;
mod update;

use prost::Message;
use skep_orchestrator::labels::Settings;
use skep_proto::{Duration, v1::ServiceSpec};

use super::ApiError;

/// Checks the enums, times and durations of any request. `name` is the type of the request.
pub(super) fn values(name: &str, request: &impl Message) -> Result<(), ApiError> {
    skep_proto::bad_value(name, request).map_or(Ok(()), |bad| {
        Err(ApiError::invalid(format!(
            "{}: {} {}",
            bad.message, bad.field, bad.why
        )))
    })
}

/// A check of one part of a service spec.
type ServiceCheck = fn(&ServiceSpec) -> Result<(), ApiError>;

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
pub(super) fn service(spec: &ServiceSpec) -> Result<(), ApiError> {
    SERVICE.iter().try_for_each(|check| check(spec))
}

/// Returns the first problem in each part of a service spec.
pub(super) fn service_problems(spec: &ServiceSpec) -> impl Iterator<Item = ApiError> {
    SERVICE.iter().filter_map(|check| check(spec).err())
}

/// Checks what applies only to values that the stored spec does not have yet. An engine or an older version may have
/// stored any, and such a service must still be able to change.
pub(super) fn new_values(spec: &ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), ApiError> {
    labels(spec, stored)?;
    limits::service(spec, stored)
}

/// Checks the settings in the new or changed labels of a service.
pub(super) fn labels(spec: &ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), ApiError> {
    let mut changed = ServiceSpec {
        annotations: spec.annotations.clone(),
        mode: spec.mode,
        ..Default::default()
    };
    let labels = &mut changed.annotations_mut().labels;
    labels.retain(|name, value| {
        stored.is_none_or(|it| it.annotations().labels.get(name) != Some(value))
    });
    Settings::parse(labels).map_err(|error| ApiError::invalid(error.to_string()))?;
    placement::check_labels(&changed)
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
