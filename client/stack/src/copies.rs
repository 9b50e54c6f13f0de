//! Decides what a deploy does and says about the second copies of its data. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::{
    backup::{named_by, recorded_names},
    labels::BACKUP_EXCLUDE,
    volume::{
        self,
        role::Role,
        standby::point_kind::{DEPLOY, FIRST_DEPLOY},
        starts_empty, writers,
    },
};
use skep_proto::{
    Timestamp,
    skep::{LocalVolume, StackRevision, Standby, StandbyPoint, VolumeRecord},
    v1::ServiceSpec,
};

use crate::{
    plan::{Plan, runs_in_deploy},
    replication::replicated,
    rules::first_task,
    state::State,
    step::Action,
};

/// A point that a deploy takes before it changes anything.
#[derive(Clone, Debug, PartialEq)]
pub struct Wanted<'a> {
    /// One of the volumes that share the point.
    pub volume: &'a str,
    /// The note of the point.
    pub note: String,
    /// Whether the deploy must stop without it, because it changes a user of the data or runs a job.
    pub is_needed: bool,
    /// The standby that gets the point.
    pub standby: &'a Standby,
}

/// The time tells a revision from one of an earlier stack with the same name, whose points may still exist.
fn note(stack: &str, revision: Option<&StackRevision>) -> String {
    let Some(revision) = revision else {
        return format!("{FIRST_DEPLOY}{stack:.100}");
    };
    let time = Timestamp {
        nanos: 0,
        ..revision.time.unwrap_or_default()
    };
    format!(
        "{DEPLOY}{} of {stack:.100}, deployed {time}",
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

/// Returns the points for a deploy. A standby that has never completed a sync needs one too.
pub fn wanted<'a>(state: &State, plan: &Plan, standbys: &'a [Standby]) -> Vec<Wanted<'a>> {
    let changed = plan.steps.iter().filter(|step| step.action != Action::Keep);
    let changed = Vec::from_iter(changed.map(|step| &step.spec));
    if changed.is_empty() {
        return Vec::new();
    }
    Vec::from_iter(of_stack(state, standbys).into_iter().filter_map(|standby| {
        let uses = |spec: &ServiceSpec| {
            writers::written(&first_task(spec))
                .iter()
                .any(|name| standby.volumes.contains(name))
        };
        Some(Wanted {
            volume: standby.volumes.first()?,
            standby,
            note: note(&state.stack, state.history.last()),
            is_needed: plan.rollback_to.is_none()
                && changed
                    .iter()
                    .any(|spec| runs_in_deploy(spec) || uses(spec)),
        })
    }))
}

/// Whether the volumes of a standby are known to have no data yet, as after a first deploy whose task never started.
pub(crate) fn is_unused(standby: &Standby, copies: &[LocalVolume]) -> bool {
    let has_no_point = standby.point.is_none() && (standby.answered || standby.id.is_empty());
    let is_empty = |name: &String| {
        let mut copies = copies.iter();
        let primary =
            copies.find(|copy| copy.name == *name && copy.node_id == standby.source_node_id);
        // Nodes do not list host directories.
        !volume::directory::is_directory(name)
            && primary.is_some_and(|copy| {
                copy.answered && copy.stored.as_ref().is_none_or(|stored| stored.empty)
            })
    };
    has_no_point && standby.volumes.iter().all(is_empty)
}

/// Returns a warning for each changed service that asks for a standby, but has no volume that can have one.
pub(crate) fn unprotected(plan: &Plan, standbys: &[Standby]) -> Vec<String> {
    let changed = plan.steps.iter().filter(|step| step.action != Action::Keep);
    Vec::from_iter(changed.filter_map(|step| {
        let name = &step.spec.annotations().name;
        let mut unbound = standbys.iter().filter(|standby| standby.volumes.is_empty());
        let standby = unbound.find(|standby| standby.services.contains(name))?;
        Some(format!("{name} gets no recovery point: {}", standby.error))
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

/// Returns the volumes and directories to which the services of a plan write, and which have no standby, unless they need no backup.
pub fn single(plan: &Plan) -> BTreeSet<String> {
    let specs = plan.steps.iter().map(|step| &step.spec);
    let excluded = specs
        .clone()
        .flat_map(|spec| recorded_names(spec, named_by(spec, &BACKUP_EXCLUDE), &[]));
    let wanted = &written(specs.clone()) - &BTreeSet::from_iter(excluded);
    &wanted - &replicated(specs)
}

/// Returns the volumes and directories to which these services write, and without which they must not start.
pub(crate) fn written<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    specs
        .filter(|spec| !starts_empty(spec))
        .flat_map(|spec| {
            let mounted = volume::of_task(&first_task(spec), None).into_iter();
            mounted
                .filter(|volume| !volume.is_readonly && volume.belongs_to_slot(spec))
                .map(|volume| volume.name)
        })
        .collect()
}

/// Returns the volumes and directories in which services keep data. `records` are those of the whole cluster.
pub fn data(specs: &[&ServiceSpec], records: &[VolumeRecord]) -> BTreeSet<String> {
    let written = records
        .iter()
        .filter(|copy| Role::of(copy) == Role::Primary);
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
