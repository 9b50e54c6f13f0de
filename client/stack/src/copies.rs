//! Decides what a deploy does and says about the second copies of its data. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::volume::{self, starts_empty, writers};
use skep_proto::{
    Timestamp,
    skep::{StackRevision, Standby, StandbyPoint, VolumeRecord},
    v1::ServiceSpec,
};

use crate::{
    plan::{Plan, runs_in_deploy},
    rules::first_task,
    standby_label::asks,
    state::State,
    step::Action,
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

/// The time tells a revision from one of an earlier stack with the same name, whose points may still exist.
fn note(stack: &str, revision: Option<&StackRevision>) -> String {
    let Some(revision) = revision else {
        return format!("before the first deploy of {stack:.100}");
    };
    let time = Timestamp {
        nanos: 0,
        ..revision.time.unwrap_or_default()
    };
    format!(
        "at the end of revision {} of {stack:.100}, deployed {time}",
        revision.number
    )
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
            note: note(&state.stack, state.history.last()),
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
    let mut history = state.history.iter();
    let revision = history.find(|revision| plan.rollback_to == Some(revision.number));
    let wanted = revision.map(|revision| note(&state.stack, Some(revision)));
    let newest = |own: &Standby| {
        // An earlier standby may have it.
        let all = standbys.iter().filter(|standby| {
            standby
                .volumes
                .iter()
                .any(|name| own.volumes.contains(name))
        });
        let points = all
            .flat_map(|standby| &standby.kept)
            .filter(|point| Some(&point.note) == wanted.as_ref());
        points.max_by_key(|point| point.time.map(|time| (time.seconds, time.nanos)))
    };
    of_stack(state, standbys)
        .into_iter()
        .filter_map(newest)
        .collect()
}

/// Returns the volumes and directories to which the services of a plan write, and which have no standby.
pub fn single(plan: &Plan) -> BTreeSet<String> {
    let written = |has_label: bool| {
        let specs = plan.steps.iter().map(|step| &step.spec);
        let specs = specs.filter(|spec| asks(spec) == has_label && !starts_empty(spec));
        BTreeSet::from_iter(specs.flat_map(|spec| {
            let mounted = volume::of_task(&first_task(spec), None).into_iter();
            mounted
                .filter(|volume| !volume.is_readonly && volume.belongs_to_slot(spec))
                .map(|volume| volume.name)
        }))
    };
    &written(false) - &written(true)
}

/// Returns the volumes and directories in which services keep data. `records` are those of the whole cluster.
pub fn data(specs: &[&ServiceSpec], records: &[VolumeRecord]) -> BTreeSet<String> {
    let written = records
        .iter()
        .filter(|copy| !copy.outdated && !copy.unwritten);
    let mut names = BTreeSet::new();
    for spec in specs.iter().filter(|spec| !starts_empty(spec)) {
        let service = &spec.annotations().name;
        let own = written
            .clone()
            .filter(|copy| copy.services.contains(service));
        names.extend(own.map(|copy| copy.name.clone()));
        // A volume on a stock engine has no record, and one of several replicas has no owner.
        let mounted = volume::of_task(&first_task(spec), None).into_iter();
        let mounted = mounted.filter(|volume| {
            let is_known = || written.clone().any(|copy| copy.name == volume.name);
            !volume.is_readonly
                && !volume.is_uploaded
                && (volume.belongs_to_slot(spec) || is_known())
        });
        names.extend(mounted.map(|volume| volume.name));
    }
    names
}
