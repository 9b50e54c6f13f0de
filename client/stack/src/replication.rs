//! Finds the volumes that the standbys of a stack include. This module does no I/O.

use std::collections::BTreeSet;

use skep_model::{
    labels::STANDBY,
    service::is_global,
    volume::{self, directory::is_directory, writers},
};
use skep_proto::v1::ServiceSpec;

use crate::{
    rules::first_task,
    standby_label::{asks, has_asked},
    state::State,
    step::Step,
};

/// Returns the volumes that have a standby: those of the services with the label, and of all that share one with them.
pub(crate) fn replicated<'a>(specs: impl Iterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    let names_of = |spec| {
        BTreeSet::from_iter(
            volume::of_task(&first_task(spec), None)
                .into_iter()
                .map(|mounted| mounted.name),
        )
    };
    let mut waiting = Vec::from_iter(
        specs
            .filter(|spec| !is_global(spec))
            .map(|spec| (spec, names_of(spec))),
    );
    let mut names = BTreeSet::new();
    while let Some(index) = waiting
        .iter()
        .position(|(spec, own)| asks(spec) || !own.is_disjoint(&names))
    {
        let (_, own) = waiting.swap_remove(index);
        names.extend(own.into_iter().filter(|name| !is_directory(name)));
    }
    names
}

/// Returns a warning for each volume that has had a standby only through another service, and loses it. `left` are the
/// services that stay without being a part of the deploy.
pub(crate) fn dropped(state: &State, steps: &[Step], left: &[&ServiceSpec]) -> BTreeSet<String> {
    let before = replicated(state.own_services().map(|service| service.spec()));
    let after = replicated(
        steps
            .iter()
            .map(|step| &step.spec)
            .chain(left.iter().copied()),
    );
    let others = steps.iter().filter(|step| !has_asked(step));
    others
        .flat_map(|step| writers::written(&first_task(&step.spec)))
        .filter(|name| before.contains(name) && !after.contains(name))
        .map(|name| {
            format!("{name} loses its standby; to keep one, give its service the label {STANDBY}")
        })
        .collect()
}
