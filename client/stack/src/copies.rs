//! Decides what a deploy does and says about the second copies of its data. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::{
    features::STANDBYS,
    labels::STANDBY,
    node,
    service::container,
    volume::{self, starts_empty, writers},
};
use skep_proto::{
    skep::{Standby, StandbyPoint},
    v1::{NodeRole, ServiceSpec},
};

use crate::{
    plan::{Plan, runs_in_deploy},
    rules::first_task,
    state::State,
    step::{Action, Step},
};

/// A point that a deploy takes before it changes anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted<'a> {
    /// One of the volumes that share the point.
    pub volume: &'a str,
    /// The note of the point.
    pub note: String,
    /// Whether the deploy must stop without it, because it changes a user of the data or runs a job.
    pub is_needed: bool,
}

/// Returns why the cluster would ignore that a service begins to ask for a standby.
pub(crate) fn refusal(state: &State, step: &Step) -> Option<String> {
    let asks = |spec: &ServiceSpec| STANDBY.get(&spec.annotations().labels).is_some();
    let is_misplaced = !asks(&step.spec)
        && container(step.spec.task())
            .is_some_and(|container| container.labels.contains_key(STANDBY.name));
    let is_new = asks(&step.spec)
        && !step
            .stored
            .as_ref()
            .is_some_and(|stored| asks(stored.spec()));
    let (name, mut nodes) = (step.name(), state.nodes.iter());
    match nodes.find(|node| node.role() == NodeRole::Manager && !STANDBYS.is_on(node)) {
        Some(old) if is_new || is_misplaced => Some(format!(
            "{name} asks for a standby, and the manager {} is a Docker engine or has an older swarmd; upgrade it first, or remove the label {STANDBY}",
            node::name(old)
        )),
        _ => is_misplaced.then(|| format!("{name} has the rules of Swarm, so it gets a standby only if {STANDBY} is under deploy.labels; move it there")),
    }
}

fn note(stack: &str, revision: u64) -> String {
    format!("at the end of revision {revision} of {stack:.100}")
}

/// Returns the standbys that the services of a stack ask for.
fn of_stack<'a>(state: &State, standbys: &'a [Standby]) -> Vec<&'a Standby> {
    let is_own = |name: &String| {
        state
            .own_services()
            .any(|service| service.spec().annotations().name == *name)
    };
    Vec::from_iter(
        standbys
            .iter()
            .filter(|standby| standby.services.iter().any(is_own)),
    )
}

/// Returns the points for a deploy. A standby without any has not protected the data so far either.
pub fn wanted<'a>(state: &State, plan: &Plan, standbys: &'a [Standby]) -> Vec<Wanted<'a>> {
    let changed = plan.steps.iter().filter(|step| step.action != Action::Keep);
    let changed = Vec::from_iter(changed.map(|step| &step.spec));
    let ready = of_stack(state, standbys).into_iter();
    let ready = ready.filter(|standby| {
        !changed.is_empty()
            && !standby.id.is_empty()
            && (standby.point.is_some() || !standby.answered)
    });
    Vec::from_iter(ready.filter_map(|standby| {
        let uses = |spec: &ServiceSpec| {
            writers::written(&first_task(spec))
                .iter()
                .any(|name| standby.volumes.contains(name))
        };
        Some(Wanted {
            volume: standby.volumes.first()?,
            note: note(
                &state.stack,
                state.history.last().map_or(0, |revision| revision.number),
            ),
            is_needed: plan.rollback_to.is_none()
                && changed
                    .iter()
                    .any(|spec| runs_in_deploy(spec) || uses(spec)),
        })
    }))
}

/// Returns the points with the data of the revision to which a rollback returns.
pub fn of_rollback<'a>(
    state: &State,
    plan: &Plan,
    standbys: &'a [Standby],
) -> Vec<&'a StandbyPoint> {
    let wanted = plan
        .rollback_to
        .map(|revision| note(&state.stack, revision));
    let points = of_stack(state, standbys).into_iter();
    points
        .filter_map(|standby| {
            standby
                .kept
                .iter()
                .find(|point| Some(&point.note) == wanted.as_ref())
        })
        .collect()
}

/// Returns the volumes and directories to which the services of a plan write, and which have no standby.
pub fn single(plan: &Plan) -> BTreeSet<String> {
    let written = |has_label: bool| {
        let specs = plan.steps.iter().map(|step| &step.spec);
        let specs = specs.filter(|spec| {
            STANDBY.get(&spec.annotations().labels).is_some() == has_label && !starts_empty(spec)
        });
        BTreeSet::from_iter(specs.flat_map(|spec| {
            let mounted = volume::of_task(&first_task(spec), None).into_iter();
            mounted
                .filter(|volume| !volume.is_readonly && volume.belongs_to_slot(spec))
                .map(|volume| volume.name)
        }))
    };
    &written(false) - &written(true)
}
