//! Finds the services that `deploy SERVICE…` changes. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use skep_compose::{Project, Stack};
use skep_model::upload::{self, Mode};
use skep_proto::skep::StackService;

use crate::{Error, State, plan::runs_in_deploy};

/// Like [`select`], for the names that a user has written. `None` stands for all services.
pub(crate) fn of_names(
    state: &State,
    project: &Project,
    stack: &Stack,
    names: &[String],
) -> Result<Option<BTreeSet<String>>, Error> {
    let all = BTreeSet::from_iter(
        stack
            .spec
            .services
            .iter()
            .map(|service| &service.spec().annotations().name),
    );
    let full = names.iter().map(|name| {
        match [project.full_name(name), name.clone()]
            .into_iter()
            .find(|full| all.contains(full))
        {
            Some(full) => Ok(full),
            None if project.inactive.contains(name) => Err(Error::Refused(format!(
                "the service {name} has a profile; select the profile with --profile"
            ))),
            None => Err(Error::Refused(format!(
                "the file has no service {name}; if you meant the name of the stack, use --name"
            ))),
        }
    });
    let full = full.collect::<Result<Vec<_>, _>>()?;
    Ok((!full.is_empty()).then(|| select(state, stack, full)))
}

/// Returns the named services, with those that they cannot do without: the jobs that they wait for, their dependencies that
/// do not exist yet, and the services that see the same uploaded files.
pub(crate) fn select(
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
