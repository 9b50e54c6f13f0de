//! Simple facts about tasks, nodes and services that several reconcilers need.

use std::sync::Arc;

use skep_model::constraint;
use skep_proto::v1::{
    Cluster, Node, Service, TaskState, TaskStatus, node_spec::Availability, node_status,
    restart_policy::RestartCondition, update_status::UpdateState,
};
use skep_store::{Change, Object, Snapshot, Task};

use crate::{
    reconciler::{Plan, Trigger, View},
    time::Time,
};

/// Returns the observed state.
pub(super) fn state(task: &Task) -> TaskState {
    task.status().state()
}

/// Whether the task is supposed to run.
pub(super) fn is_live(task: &Task) -> bool {
    match task.desired_state() {
        // A task of a job.
        TaskState::Complete => state(task) != TaskState::Complete,
        desired => desired <= TaskState::Running,
    }
}

/// Whether the task has ended, successfully or not.
pub(super) fn is_over(task: &Task) -> bool {
    state(task) > TaskState::Running
}

/// Whether the task has ended although it should run.
pub(super) fn has_failed(task: &Task) -> bool {
    match state(task) {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete => !may_complete(task),
        _ => false,
    }
}

/// Whether the task is meant to end, so that its end is a success.
pub(super) fn may_complete(task: &Task) -> bool {
    let policy = task.spec().restart.as_ref();
    policy.is_some_and(|policy| policy.condition() != RestartCondition::Any)
}

/// Whether a rollback runs, is paused or was the last change.
pub(super) fn is_rollback(service: &Service) -> bool {
    matches!(
        service.update_status.as_ref().map(|status| status.state()),
        Some(
            UpdateState::RollbackStarted
                | UpdateState::RollbackPaused
                | UpdateState::RollbackCompleted
        )
    )
}

/// Whether the task was created since the last change of the service's spec.
///
/// A rollback returns to a version that older tasks have too, so only then does the time matter. Otherwise it would
/// mislead, because the clocks of leaders differ.
pub(super) fn is_of_update(service: &Service, task: &Task) -> bool {
    let status = service.update_status.as_ref();
    let started = status.and_then(|it| it.started_at).map(Time::from);
    task.spec_version == service.spec_version
        && !(is_rollback(service) && Some(created_at(task)) < started)
}

/// The status message of a [parked](crate::canary) task.
pub(super) const PARKED: &str = "started; gets traffic when the canary has passed";

/// Whether a task runs on its node, and waits for its release.
pub(super) fn is_parked(task: &Task) -> bool {
    state(task) == TaskState::Starting && task.status().message == PARKED
}

/// Whether a node may still be running the task: it was assigned and has not ended.
pub(super) fn is_on_node(task: &Task) -> bool {
    (TaskState::Assigned..=TaskState::Running).contains(&state(task))
}

/// Returns the time at which the task was created, by the clock of a manager.
pub(super) fn created_at(task: &Task) -> Time {
    task.meta().created_at.map(Time::from).unwrap_or_default()
}

/// Returns the time of the task's current state, by the clock of the manager that stored it. If
/// that time is missing, by the clock of the node that reported it.
pub(super) fn status_at(task: &Task) -> Time {
    let status = task.status();
    status
        .applied_at
        .or(status.timestamp)
        .map_or_else(|| created_at(task), Time::from)
}

/// Whether tasks must leave the node, because it is deleted, down or drained.
pub(super) fn is_invalid(node: Option<&Node>) -> bool {
    node.is_none_or(|node| is_down(Some(node)) || is_drained(Some(node)))
}

/// Whether the node cannot report its tasks, because it is deleted or down.
pub(super) fn is_down(node: Option<&Node>) -> bool {
    node.is_none_or(|node| node.status().state() == node_status::State::Down)
}

/// Whether the node is drained.
pub(super) fn is_drained(node: Option<&Node>) -> bool {
    node.is_some_and(|node| node.spec().availability() == Availability::Drain)
}

/// Returns the node of a task, if it exists.
pub(super) fn node_of<'a>(snapshot: &'a Snapshot, task: &Task) -> Option<&'a Node> {
    snapshot.get::<Node>(&task.node_id).map(|node| &**node)
}

/// Returns the cluster object. There is only one.
pub(super) fn cluster(snapshot: &Snapshot) -> Option<&Cluster> {
    snapshot.all::<Cluster>().next().map(|cluster| &**cluster)
}

/// Adds a change of the task's desired state to the plan.
pub(super) fn desire(plan: &mut Plan, task: &Arc<Task>, desired: TaskState) {
    let mut task = Task::clone(task);
    task.set_desired_state(desired);
    plan.update(task);
}

/// Creates a task status on behalf of a manager.
pub(super) fn status(state: TaskState, message: &str, now: Time) -> TaskStatus {
    TaskStatus {
        state: state.into(),
        message: message.to_owned(),
        timestamp: Some(now.into()),
        ..TaskStatus::default()
    }
}

/// Ends a task that was never assigned and is not needed any more.
pub(super) fn end_unassigned(plan: &mut Plan, task: &Arc<Task>, now: Time) {
    let mut task = Task::clone(task);
    let status = task.status_mut();
    status.set_state(TaskState::Shutdown);
    status.timestamp = Some(now.into());
    status.err.clear();
    plan.update(task);
}

/// Returns the changed objects of type `T`, in their old and new states. `None` if the trigger is
/// not a list of changes.
pub(super) fn changed<'a, T: Object>(
    view: &View<'a>,
) -> Option<impl Iterator<Item = &'a Arc<T>> + use<'a, T>> {
    let Trigger::Changes(changes) = view.trigger else {
        return None;
    };
    Some(changes.iter().flat_map(|change: &Change| {
        [Some(change.object()), change.old()]
            .into_iter()
            .flatten()
            .filter_map(|any| any.get::<T>())
    }))
}

/// Whether a change only tells that a node has a session with a new leader, or has none yet. That happens to all nodes
/// at once, and means nothing for the tasks on them.
pub(super) fn is_reconnection(change: &Change) -> bool {
    use node_status::State::{Ready, Unknown};
    let old = change.old().and_then(|it| it.get::<Node>());
    old.zip(change.current::<Node>()).is_some_and(|(old, new)| {
        matches!(
            (old.status().state(), new.status().state()),
            (Ready, Unknown) | (Unknown, Ready)
        ) && (&old.status().addr, old.role) == (&new.status().addr, new.role)
            && (&old.spec, &old.description) == (&new.spec, &new.description)
            && old.attachments == new.attachments
    })
}

/// Returns the nodes with other changes than a [reconnection](is_reconnection). `None` if the trigger is not a list of
/// changes.
pub(super) fn altered_nodes<'a>(
    view: &View<'a>,
) -> Option<impl Iterator<Item = &'a Arc<Node>> + use<'a>> {
    let Trigger::Changes(changes) = view.trigger else {
        return None;
    };
    let changes = changes.iter().filter(|it| !is_reconnection(it));
    Some(changes.filter_map(|it| it.object().get::<Node>()))
}

/// Returns the nodes that a reconciler must look at: those that have changed and still exist, or all of
/// them if the trigger is not a list of changes.
pub(super) fn affected_nodes<'a>(view: &View<'a>) -> impl Iterator<Item = &'a Node> + use<'a> {
    let snapshot = view.snapshot;
    let changed = altered_nodes(view);
    let all = changed.is_none().then(|| snapshot.all::<Node>());
    let changed = changed.into_iter().flatten();
    changed
        .filter_map(|node| snapshot.get::<Node>(&node.id))
        .chain(all.into_iter().flatten())
        .map(|node| &**node)
}

/// Whether the node meets the constraints of the task, or those that its service has now.
///
/// If only the service's constraints fail, the task is outdated, and an update replaces it. Rejecting it here would
/// stop all such tasks at once, so a mistyped constraint would take the service down.
pub(crate) fn meets_constraints(snapshot: &Snapshot, node: &Node, task: &Task) -> bool {
    let service = snapshot.get::<Service>(&task.service_id);
    let current = service.map(|service| service.spec().task());
    current.into_iter().chain([task.spec()]).any(|spec| {
        let placement = spec.placement.as_ref();
        let constraints = placement.and_then(|p| constraint::parse(&p.constraints).ok());
        let mut constraints = constraints.iter().flatten();
        constraints.all(|constraint| constraint.tolerates(node))
    })
}
