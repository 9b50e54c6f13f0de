//! The volumes whose services ask for a standby, and the choice of its node.

use std::collections::BTreeMap;

use skep_model::{
    features::STANDBYS,
    labels::SHARED,
    node,
    reason::after_removal,
    volume::{directory::is_directory, standby::Protection},
};
use skep_proto::{
    id,
    skep::{PointSource, StandbyRecord, standby_record::State},
    v1::{Node, NodeRole, Service},
};
use skep_store::{By, Snapshot};

use super::records::{self, Standby, change, overlaps};
use crate::{
    facts::is_down,
    networks::native::names,
    reconciler::Plan,
    time::Time,
    volumes::{self, Group, Recorded, Users},
};

/// Volumes that should have a standby.
#[derive(Clone, Debug)]
pub struct Protected {
    /// The volumes and their node.
    pub group: Group,
    /// The settings of all services that ask for it.
    pub protection: Protection,
    /// The names of these services.
    pub services: Vec<String>,
    /// The group with its sidecars. A node that can run them too is preferred.
    whole: Group,
}

/// Returns all such volumes. This is fast if there are none.
pub fn protected(snapshot: &Snapshot) -> Vec<Protected> {
    let wishes = snapshot.all::<Service>().filter_map(|service| {
        let annotations = service.spec().annotations();
        Some((&annotations.name, Protection::of(&annotations.labels)?))
    });
    let (wishes, mut all) = (BTreeMap::from_iter(wishes), Vec::<Protected>::new());
    if wishes.is_empty() {
        return all;
    }
    let users = Users::of(snapshot);
    for copy in users.own_copies(|service| wishes.contains_key(service)) {
        if all
            .iter()
            .any(|known| known.whole.names.contains(&copy.name))
        {
            continue;
        }
        let group = Group::of(snapshot, &users, copy);
        let asking = wishes
            .iter()
            .filter(|(name, _)| group.services.contains(**name));
        let (services, settings): (Vec<String>, Vec<Protection>) = asking
            .map(|(name, protection)| ((*name).clone(), *protection))
            .unzip();
        let protection = settings.into_iter().reduce(Protection::and);
        all.extend(protection.map(|protection| Protected {
            group: group.essential(&services),
            whole: group,
            protection,
            services,
        }));
    }
    all
}

/// Returns the present copies of volumes on a node.
pub fn sources(snapshot: &Snapshot, names: &[String], node_id: &str) -> Vec<PointSource> {
    let copies = names
        .iter()
        .filter_map(|name| volumes::copy_on(snapshot, name, node_id));
    let current = copies.filter(|copy| !copy.outdated);
    Vec::from_iter(current.map(|copy| copy.source()))
}

impl Protected {
    /// Returns the same volumes in a later snapshot, unless their group has changed.
    pub fn refresh(&self, snapshot: &Snapshot) -> Option<Self> {
        protected(snapshot)
            .into_iter()
            .find(|present| present.group.names == self.group.names)
    }

    /// Returns the standby that gets the points.
    pub fn standby(&self, snapshot: &Snapshot) -> Option<Standby> {
        let mut all = records::all(snapshot).into_iter();
        all.find(|standby| standby.state() == State::Active && overlaps(standby, &self.group.names))
    }

    /// Returns the copies from which the next point is made.
    pub fn sources(&self, snapshot: &Snapshot) -> Vec<PointSource> {
        sources(snapshot, &self.group.names, &self.group.node_id)
    }

    /// Checks that the cluster can copy these volumes.
    pub(super) fn check(&self, snapshot: &Snapshot) -> Result<(), String> {
        let asking = self
            .services
            .iter()
            .flat_map(|name| snapshot.find::<Service>(By::name(name)));
        let mut mounted = asking
            .flat_map(|service| volumes::of_service(service))
            .map(|mounted| mounted.name);
        if let Some(path) =
            mounted.find(|name| is_directory(name) && self.whole.names.contains(name))
        {
            return Err(format!(
                "{path} is a host directory, which cannot have a standby; use a volume, or name it in the label \
                 {SHARED} if all nodes have it"
            ));
        }
        // A recovery point of half a database would replace the whole one.
        let is_needed = |copy: &Recorded| {
            copy.services
                .iter()
                .any(|name| self.services.contains(name))
        };
        let mut own = self
            .group
            .names
            .iter()
            .filter_map(|name| volumes::copy_on(snapshot, name, &self.group.node_id));
        if let Some(other) = self.group.apart.iter().find(|copy| is_needed(copy))
            && let Some(own) = own.find(is_needed)
        {
            return Err(format!(
                "{} and {} are on different nodes; {}",
                own.name,
                other.name,
                volumes::reunion(snapshot, &own, other)
            ));
        }
        let nodes = snapshot.all::<Node>().map(|node| &**node);
        let involved =
            nodes.filter(|node| node.role() == NodeRole::Manager || node.id == self.group.node_id);
        names(involved.filter(|node| !STANDBYS.is_on(node))).map_or(Ok(()), |names| {
            Err(format!(
                "{names} is a Docker engine or has an older swarmd; upgrade it first"
            ))
        })
    }

    /// Returns the writes that give the volumes one standby on another node. One that `is_lost` is replaced if another
    /// node suits. `is_connected` tells whether a node can receive data.
    ///
    /// # Errors
    /// Says why the volumes get no new points.
    pub fn arrange(
        &self,
        snapshot: &Snapshot,
        is_lost: bool,
        now: Time,
        is_connected: impl Fn(&Node) -> bool,
    ) -> Result<Plan, String> {
        self.check(snapshot)?;
        let (group, source) = (&self.group, snapshot.get::<Node>(&self.group.node_id));
        let Some(source) = source else {
            let first = group.names.first().map_or("VOLUME", String::as_str);
            return Err(format!(
                "the node of the primary has left the cluster; {}",
                after_removal(first)
            ));
        };
        if is_down(Some(source)) {
            return Err(format!("the node {} is down", node::name(source)));
        }
        let present = self.standby(snapshot).filter(|standby| {
            standby.node_id != group.node_id && snapshot.get::<Node>(&standby.node_id).is_some()
        });
        let has_copy = |node: &Node| !sources(snapshot, &group.names, &node.id).is_empty();
        let choose_for = |group: &Group| {
            group.choose(
                snapshot,
                "",
                now,
                |node| has_copy(node).then_some("a volume of the same name"),
                |node| {
                    (!STANDBYS.is_on(node) || !is_connected(node))
                        .then_some("no connected swarmd that supports standbys")
                },
            )
        };
        let choose = || choose_for(&self.whole).or_else(|_| choose_for(group));
        let node_id = match (present, is_lost) {
            (Some(present), false) => present.node_id.clone(),
            (Some(present), true) => {
                choose().map_or(present.node_id.clone(), |node| node.id.clone())
            }
            (None, _) => {
                let advice =
                    |why| format!("{why}; a standby needs another node that could run the service");
                choose().map_err(advice)?.id.clone()
            }
        };
        let mut own = records::all(snapshot);
        own.retain(|standby| {
            standby.state() != State::Discarded && overlaps(standby, &group.names)
        });
        own.sort_by_key(|standby| standby.state());
        // An earlier standby on the chosen node has most of the data already.
        let (chosen, mut plan) = (
            own.iter().position(|standby| standby.node_id == node_id),
            Plan::default(),
        );
        for (index, standby) in own.iter().enumerate() {
            change(&mut plan, standby, |record| match Some(index) == chosen {
                true => {
                    (record.state, record.volumes) = (State::Active.into(), group.names.clone())
                }
                false => record.set_state(State::Replaced),
            })?;
        }
        let new = chosen.is_none().then(|| StandbyRecord {
            id: id::random(),
            node_id,
            volumes: group.names.clone(),
            ..StandbyRecord::default()
        });
        records::create(snapshot, &mut plan, new.as_slice());
        Ok(plan)
    }
}
