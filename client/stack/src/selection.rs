//! Finds the services that `deploy SERVICE…` changes. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use skep_compose::Stack;
use skep_model::upload::{self, Mode};
use skep_proto::skep::StackService;

use crate::{State, plan::runs_in_deploy};

/// Returns the named services, with those that they cannot do without: the jobs that they wait for, their dependencies that
/// do not exist yet, and the services that see the same uploaded files.
pub fn select(
    state: &State,
    stack: &Stack,
    names: impl IntoIterator<Item = String>,
) -> BTreeSet<String> {
    let services = stack.spec.services.iter();
    let services =
        BTreeMap::from_iter(services.map(|service| (&*service.spec().annotations().name, service)));
    let uploaded = |service: &StackService| -> BTreeSet<String> {
        let mounts =
            upload::of_task(service.spec().task()).filter(|(_, upload)| upload.mode != Mode::Copy);
        mounts.map(|(mount, _)| mount.source.clone()).collect()
    };
    let (mut selected, mut open) = (BTreeSet::new(), Vec::from_iter(names));
    while let Some(name) = open.pop() {
        let Some(service) = services
            .get(&*name)
            .filter(|_| selected.insert(name.clone()))
        else {
            continue;
        };
        let is_needed = |other: &&String| {
            state.service(other).is_none()
                || services
                    .get(other.as_str())
                    .is_some_and(|other| runs_in_deploy(other.spec()))
        };
        open.extend(
            service
                .dependencies
                .iter()
                .map(|dependency| &dependency.service)
                .filter(is_needed)
                .cloned(),
        );
        let own = uploaded(service);
        let sharing = services.iter().filter(|(name, other)| {
            !own.is_empty() && state.service(name).is_some() && !own.is_disjoint(&uploaded(other))
        });
        open.extend(sharing.map(|(name, _)| (*name).to_owned()));
    }
    selected
}
