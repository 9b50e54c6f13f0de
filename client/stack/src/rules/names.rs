//! Finds the names that lead to services of two stacks.

use std::collections::{BTreeMap, BTreeSet};

use skep_compose::Stack;

use super::wanted::{Extras, ruled};
use crate::State;

pub(super) fn complete(state: &State, stack: &Stack, extras: &mut Extras) {
    let attached = || ruled(stack).flat_map(|spec| &spec.task().networks);
    let own = BTreeSet::from_iter(attached().flat_map(|network| &network.aliases));
    let networks = BTreeSet::from_iter(attached().map(|network| &network.target));
    let by_id = networks
        .into_iter()
        .filter_map(|name| Some((&state.network(name)?.id, name)));
    let networks = BTreeMap::from_iter(by_id);
    for other in state.services.iter().map(|service| service.spec()) {
        for network in other
            .task()
            .networks
            .iter()
            .filter(|_| !state.owns(other.annotations()))
        {
            let Some(shared) = networks.get(&network.target) else {
                continue;
            };
            for alias in network.aliases.iter().filter(|alias| own.contains(alias)) {
                extras.warnings.push(format!(
                    "{alias} is also a name of {} in the network {}; the services of {} get their own {alias} if they share a network with it",
                    other.annotations().name, shared, state.stack
                ));
            }
        }
    }
}
