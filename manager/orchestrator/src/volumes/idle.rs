//! Marks the copies that the replicas of a service have left, so that later replicas prefer the copies with newer data.

use skep_model::volume::Scope;
use skep_proto::v1::{Resource, TaskState, service_spec::Mode};
use skep_store::{By, Snapshot, Task};

use super::{Recorded, copies, of_service, tasks_on};
use crate::{
    facts::{is_live, state},
    ids::ServiceId,
    reconciler::Plan,
};

/// The label of such a copy's record. With a new field instead, older managers could not rewrite the record.
/// Its value is the copy's generation, so that new content, such as an import, ends the mark.
const IDLE: &str = "skep.idle";

impl Recorded {
    /// Whether all replicas have last run on other copies.
    pub(super) fn is_idle(&self) -> bool {
        let labels = &self.stored.resource().annotations().labels;
        labels.get(IDLE) == Some(&self.generation.to_string())
    }

    fn set_idle(&self, is_idle: bool, plan: &mut Plan) {
        let mut resource = Resource::clone(self.stored.resource());
        let labels = &mut resource.annotations_mut().labels;
        match is_idle {
            true => labels.insert(IDLE.to_owned(), self.generation.to_string()),
            false => labels.remove(IDLE),
        };
        plan.update(resource);
    }
}

/// Updates the marks of a service's copies, if all its replicas run. Returns whether that needs any write.
pub(crate) fn mark_idle_copies(snapshot: &Snapshot, id: &ServiceId, plan: &mut Plan) -> bool {
    let Some(service) = id.find(snapshot) else {
        return false;
    };
    let Some(Mode::Replicated(mode)) = &service.spec().mode else {
        return false;
    };
    let tasks = snapshot.find::<Task>(By::service(id.as_str()));
    let running = tasks
        .filter(|task| is_live(task) && state(task) == TaskState::Running)
        .count();
    if running == 0 || running as u64 != mode.replicas {
        return false;
    }
    let mut is_written = false;
    // A reader's copy gets no newer data.
    for volume in of_service(service)
        .iter()
        .filter(|volume| volume.scope == Scope::Service && !volume.is_readonly)
    {
        let mut open = copies(snapshot, &volume.name);
        open.retain(|copy| !copy.is_closed() && copy.check_writable().is_ok());
        for copy in &open {
            // The result must not depend on the service, or two services would undo each other's marks for ever.
            let is_idle = open.len() > 1
                && !tasks_on(snapshot, &copy.name, &copy.node_id).any(|task| is_live(task));
            if is_idle != copy.is_idle() {
                plan.together(|plan| copy.set_idle(is_idle, plan));
                is_written = true;
            }
        }
    }
    is_written
}
