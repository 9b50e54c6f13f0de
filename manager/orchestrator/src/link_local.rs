//! Decides which tasks must not reach link-local addresses.

use skep_model::{
    labels::STACK,
    link_local::{self, BLOCKED, Block},
    resource::{self, Record},
    rights::{Level, Rights},
};
use skep_proto::{skep::User, v1::Resource};
use skep_store::{By, Snapshot, Task};

use crate::{facts::cluster, networks::native};

/// Whether a task must be blocked.
pub(crate) fn must_block(snapshot: &Snapshot, task: &Task) -> bool {
    let Some((cluster, stack)) =
        cluster(snapshot).zip(task.service_annotations().labels.get(STACK))
    else {
        return false;
    };
    let is_covered = match link_local::rule(cluster, stack) {
        Block::Off => false,
        Block::Deployers => has_deployer(snapshot, stack),
        Block::Stacks => true,
    };
    // Only an admin can give a task a network of its host.
    is_covered && native::of_task(task).count() == task.networks.len()
}

/// Users whose rights have expired count too, because their containers still run.
fn has_deployer(snapshot: &Snapshot, stack: &str) -> bool {
    let users = snapshot.find::<Resource>(By::name_prefix(&resource::name::<User>("")));
    let mut rights = users.map(|user| Rights::of_user("", User::clone(&Record::<User>::of(user))));
    rights.any(|rights| rights.may(Level::Deployer, Some(stack)) && !rights.is_full())
}

/// Labels a task that is being assigned, if it must be blocked.
pub(crate) fn mark(snapshot: &Snapshot, task: &mut Task) {
    if must_block(snapshot, task) {
        task.annotations_mut()
            .labels
            .insert(BLOCKED.to_owned(), true.to_string());
    }
}
