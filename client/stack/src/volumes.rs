//! Finds the changes of a deploy that endanger the data in volumes. This module does no I/O.

use skep_model::{service::is_job, volume};
use skep_proto::v1::{ServiceSpec, Task, service_spec::Mode};

use crate::step::Step;

/// Returns the names of the volumes to which a service writes all the time.
fn written(spec: &ServiceSpec) -> Vec<String> {
    if is_job(spec) || matches!(&spec.mode, Some(Mode::Replicated(it)) if it.replicas == 0) {
        return Vec::new();
    }
    let task = Task {
        spec: Some(spec.task().clone().into()),
        service_annotations: spec.annotations.clone(),
        slot: 1,
        ..Default::default()
    };
    let all = volume::named_of_task(&task, None).into_iter();
    all.filter(|it| !it.is_readonly).map(|it| it.name).collect()
}

/// Returns an error if a service begins to write to a volume of one that the file no longer has. That is usually the same
/// database under its old name.
pub(crate) fn second_writer(step: &Step, left: &ServiceSpec) -> Option<String> {
    let before = step
        .stored
        .as_ref()
        .map(|it| written(it.spec()))
        .unwrap_or_default();
    let others = written(left);
    let volume = written(&step.spec)
        .into_iter()
        .find(|it| others.contains(it) && !before.contains(it))?;
    let (name, left) = (step.name(), &left.annotations().name);
    Some(format!(
        "{name} and {left} would both write to the volume {volume}, which destroys most databases; --prune removes {left} first. If they can share it, deploy them together"
    ))
}

/// Returns a warning for each directory of a service that gets another volume, or none.
pub(crate) fn left_behind(step: &Step) -> impl Iterator<Item = String> {
    let before = step
        .stored
        .iter()
        .flat_map(|it| volume::named(it.spec().task()));
    let now = || volume::named(step.spec.task());
    before
        .filter(move |old| !old.readonly && now().all(|it| it.source != old.source))
        .map(move |old| {
            let new = now().find(|it| it.target == old.target);
            let new = new.map_or("no named volume".to_owned(), |it| {
                format!("the volume {}", it.source)
            });
            format!(
                "{} gets {new} at {}; its data stays behind in {}",
                step.name(),
                old.target,
                old.source
            )
        })
}
