//! Places the services that share data on one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use skep_compose::Stack;
use skep_model::{
    ability::Ability,
    compose,
    labels::{NEAR, SHARES, TOGETHER},
    service::is_global,
    volume::{
        Mounted, Scope, Sharing, directory::is_directory, is_single, role::Role, starts_empty,
    },
};
use skep_proto::v1::{Node, ServiceSpec, service_spec::Mode};

use super::wanted::{Extras, Home, allows, data, grouped, is_spread, ruled_mut};
use crate::{State, standby_label::asks};

/// A service with its data.
struct Member<'a> {
    spec: &'a mut ServiceSpec,
    data: Vec<Mounted>,
}

impl Member<'_> {
    fn name(&self) -> &str {
        &self.spec.annotations().name
    }

    fn label(&mut self, label: &str, value: impl Into<String>) {
        self.spec
            .annotations_mut()
            .labels
            .insert(label.to_owned(), value.into());
    }

    /// Returns the data that all its replicas have, and that other services can have too.
    fn common(&self) -> impl Iterator<Item = &Mounted> {
        self.data.iter().filter(|mounted| {
            mounted.scope == Scope::Service && mounted.sharing != Sharing::Anonymous
        })
    }

    fn is_free(&self) -> bool {
        is_global(self.spec)
            || starts_empty(self.spec)
            || TOGETHER.get(&self.spec.annotations().labels) == Some(false)
    }
}

/// The services in `neighbours` get one node too, if their data and constraints allow that.
pub(super) fn complete(
    state: &State,
    stack: &mut Stack,
    neighbours: &[String],
    extras: &mut Extras,
) {
    let specs = ruled_mut(&mut stack.spec.services);
    let mut members = Vec::from_iter(specs.map(|spec| Member {
        data: data(spec),
        spec,
    }));
    let written = members
        .iter()
        .flat_map(|member| &member.data)
        .filter(|mounted| !mounted.is_readonly);
    let writers = grouped(written.map(|mounted| (mounted.name.clone(), ())));
    for member in &mut members {
        let shared = member
            .data
            .iter()
            .filter(|mounted| !mounted.is_readonly && writers[&mounted.name].len() > 1);
        let shared = Vec::from_iter(shared.map(|mounted| &*mounted.name)).join(",");
        if !shared.is_empty() {
            member.label(SHARES.name, shared);
        }
        extras.warnings.extend(made_global(state, member));
        let common = member
            .common()
            .find(|mounted| writers.contains_key(&mounted.name));
        if let Some(why) = common
            .filter(|_| !member.is_free())
            .and_then(|mounted| spread(state, member, mounted))
        {
            extras.warnings.push(why);
            member.label(TOGETHER.name, "false");
        }
    }
    members.retain(|member| !member.is_free());
    let mut groups = groups(&members, &|name| writers.contains_key(name));
    join(state, &members, neighbours, &mut groups, extras);
    for mut group in grouped(groups.into_iter().zip(members)).into_values() {
        gather(
            state,
            &mut group,
            &|name| writers.contains_key(name),
            extras,
        );
    }
}

/// Returns a warning if a service begins to run on all nodes, of which only one has its data.
fn made_global(state: &State, member: &Member<'_>) -> Option<String> {
    let (name, stored) = (member.name(), state.service(member.name()));
    let is_new = is_global(member.spec) && !stored.is_some_and(|service| is_global(service.spec()));
    let own = stored.into_iter().flat_map(|service| data(service.spec()));
    let mut data = own
        .chain(member.data.clone())
        .filter(|mounted| is_new && !mounted.is_readonly);
    let (volume, home) =
        data.find_map(|mounted| state.home(&mounted.name).map(|home| (mounted.name, home)))?;
    let node = state.node_name(home);
    Some(format!(
        "{name} is global, so each node has its own copy of {volume}, and only {node} has the data"
    ))
}

/// Returns a warning if the replicas of a service cannot have one copy of their data.
fn spread(state: &State, member: &Member<'_>, mounted: &Mounted) -> Option<String> {
    let (Some(Mode::Replicated(mode)), name, volume) =
        (&member.spec.mode, member.name(), &mounted.name)
    else {
        return None;
    };
    if is_spread(member.spec) {
        return Some(format!(
            "the file spreads the replicas of {name}, so each node has its own copy of {volume}; remove its \
             `placement` to share one, or set the label {TOGETHER}=false"
        ));
    }
    let stored = state.service(name)?.spec();
    let was_apart = !compose::follows(stored.task())
        || TOGETHER.get(&stored.annotations().labels) == Some(false);
    let copies = state
        .copies(volume)
        .filter(|copy| Role::of(copy) == Role::Primary)
        .count();
    (mode.replicas > 1 && was_apart && copies > 1).then(|| {
        format!("the replicas of {name} have {copies} copies of {volume}, and keep them; to share one, stop {name} and remove the others with `swarmctl volume rm --node`")
    })
}

/// Returns the number of the group of each member. Members that share data or a network have the same one.
fn groups(members: &[Member<'_>], is_written: &dyn Fn(&str) -> bool) -> Vec<usize> {
    fn root(parents: &mut [usize], mut index: usize) -> usize {
        while parents[index] != index {
            parents[index] = parents[parents[index]];
            index = parents[index];
        }
        index
    }
    let numbered = || members.iter().enumerate();
    let users =
        grouped(numbered().flat_map(|(index, member)| {
            member.common().map(move |mounted| (&*mounted.name, index))
        }));
    let names = BTreeMap::from_iter(numbered().map(|(index, member)| (member.name(), index)));
    let mut links = Vec::new();
    for (name, own) in &users {
        // A directory also shares the data of those inside it.
        for outer in Path::new(name)
            .ancestors()
            .filter_map(Path::to_str)
            .filter(|outer| is_written(name) || is_written(outer))
        {
            if let Some(others) = users.get(outer) {
                links.extend(own.iter().chain(others).map(|index| [own[0], *index]));
            }
        }
    }
    for (index, member) in numbered() {
        let owner = compose::network_owner(member.spec.task());
        links.extend(owner.and_then(|owner| Some([index, *names.get(&*owner)?])));
    }
    let mut parents = Vec::from_iter(0..members.len());
    for link in links {
        let [one, other] = link.map(|index| root(&mut parents, index));
        parents[one] = other;
    }
    Vec::from_iter((0..members.len()).map(|index| root(&mut parents, index)))
}

/// Makes one group of those with `neighbours`, unless they cannot run on one node.
fn join(
    state: &State,
    members: &[Member<'_>],
    neighbours: &[String],
    groups: &mut [usize],
    extras: &Extras,
) {
    let numbered = || members.iter().zip(&*groups);
    let named =
        numbered().filter(|(member, _)| neighbours.iter().any(|name| name == member.name()));
    let joined = BTreeSet::from_iter(named.map(|(_, group)| *group));
    let all = Vec::from_iter(
        numbered()
            .filter(|(_, group)| joined.contains(group))
            .map(|(member, _)| member),
    );
    let home = |mounted: &Mounted| {
        let planned = extras.homes.iter().find(|home| home.name == mounted.name);
        planned
            .map(|home| &*home.node_id)
            .or(state.home(&mounted.name))
    };
    let homes = BTreeSet::from_iter(all.iter().flat_map(|member| &member.data).filter_map(home));
    let fits = |node: &Node| {
        homes.iter().all(|id| *id == node.id) && all.iter().all(|member| allows(member.spec, node))
    };
    if let Some(first) = joined.first().filter(|_| state.nodes.iter().any(fits)) {
        groups
            .iter_mut()
            .filter(|group| joined.contains(group))
            .for_each(|group| *group = *first);
    }
}

/// Ties the members of a group to one of their volumes.
fn gather(
    state: &State,
    group: &mut [Member<'_>],
    is_written: &dyn Fn(&str) -> bool,
    extras: &mut Extras,
) {
    if group.len() < 2 {
        return;
    }
    let binding = group.iter().flat_map(|member| {
        let binds = |mounted: &&Mounted| {
            is_written(&mounted.name)
                && (mounted.scope == Scope::Service
                    || is_single(member.spec) && mounted.scope == Scope::Slot)
        };
        member.data.iter().filter(binds)
    });
    let data =
        BTreeMap::from_iter(binding.map(|mounted| (mounted.name.clone(), mounted.is_uploaded)));

    let planned = extras
        .homes
        .iter()
        .filter(|home| data.contains_key(&home.name));
    let homes = BTreeSet::from_iter(
        planned
            .clone()
            .map(|home| &*home.node_id)
            .chain(data.keys().filter_map(|name| state.home(name))),
    );
    let names = Vec::from_iter(group.iter().map(Member::name)).join(", ");
    if let Some(split) = state.split(data.keys()) {
        return extras
            .errors
            .push(format!("{names} share data, but {split}"));
    }
    // Services that have run apart so far keep their copies. New ones would start without a part of their data.
    if homes.len() > 1
        && group
            .iter()
            .any(|member| state.service(member.name()).is_none())
    {
        let commands = Vec::from_iter(planned.map(|home| {
            format!(
                "`swarmctl volume create {} --node {}`",
                home.name,
                state.node_name(&home.node_id)
            )
        }));
        return extras.errors.push(format!(
            "{names} share data that is on several nodes; record it with {}, and deploy again to see what must move",
            commands.join(" and ")
        ));
    }
    let able = state
        .nodes
        .iter()
        .filter(|node| Ability::Compose.is_on(node));
    let (fitting, unfit): (Vec<_>, Vec<_>) =
        able.partition(|node| group.iter().all(|member| allows(member.spec, node)));
    let has_own_node = |member: &Member<'_>| unfit.iter().any(|node| allows(member.spec, node));
    if homes.len() > 1 || fitting.is_empty() && !unfit.is_empty() && group.iter().all(has_own_node)
    {
        extras.warnings.push(format!(
            "{names} share data, but cannot run on one node, so each node has a copy of its own; check their `placement`, or set the label {TOGETHER}=false"
        ));
        return group
            .iter_mut()
            .for_each(|member| member.label(TOGETHER.name, "false"));
    }
    let mut stored = group
        .iter()
        .filter_map(|member| NEAR.get(&state.service(member.name())?.spec().annotations().labels));
    let has_standby = group.iter().any(|member| asks(member.spec));
    // The group must follow a failover, which a host directory cannot. An uploaded directory may never bind anything.
    let rank = |name: &String| {
        data.get(name)
            .map(|is_uploaded| (has_standby && is_directory(name), *is_uploaded))
    };
    let best = data
        .keys()
        .min_by_key(|name| (rank(name), state.home(name).is_none()));
    if has_standby {
        extras
            .warnings
            .extend(group.iter().filter_map(stays_behind));
    }
    let Some(near) = stored
        .find(|name| best.is_some_and(|best| rank(name) == rank(best)))
        .or(best.cloned())
    else {
        return;
    };
    // The first task would choose a node by its own constraints alone.
    let chosen = fitting
        .iter()
        .filter(|node| !unfit.is_empty() && state.is_ready(&node.id));
    let chosen = chosen.min_by_key(|node| {
        state
            .volumes
            .iter()
            .filter(|copy| copy.node_id == node.id)
            .count()
    });
    let home = homes
        .first()
        .map(|id| (*id).to_owned())
        .or(chosen.map(|node| node.id.clone()));
    if let Some(node_id) = home.filter(|_| state.copies(&near).next().is_none()) {
        extras.homes.insert(Home {
            name: near.clone(),
            node_id,
        });
    }
    group
        .iter_mut()
        .for_each(|member| member.label(NEAR.name, &near));
}

/// Returns a warning if a service that shares data with a standby could not follow its failover.
fn stays_behind(member: &Member<'_>) -> Option<String> {
    let directory = member
        .data
        .iter()
        .find(|mounted| !mounted.is_readonly && is_directory(&mounted.name))?;
    let (name, path) = (member.name(), &directory.name);
    Some(format!(
        "the standby does not include the host directory {path}, so after a failover {name} waits for it; use a volume instead"
    ))
}
