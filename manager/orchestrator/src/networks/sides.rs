//! Keeps an overlay network on one kind of node if native nodes and Docker engines cannot [share](Policy::shares) it.
//!
//! - A network is on the side of its newest active task. The ingress network counts separately for each service.
//! - Without an active task, it follows the networks that services link it to, and then the newest task that has ended.
//! - The rule applies only while both sides have a node that is not drained.

use std::{
    cell::OnceCell,
    collections::{HashMap, HashSet},
};

use skep_proto::v1::{Network, Node, Service};
use skep_store::{Snapshot, Task};

use super::{
    is_ingress,
    native::{self, Side},
    policy::Policy,
};
use crate::{
    facts::{created_at, is_live, is_on_node, is_over},
    time::Time,
};

/// The claim of a task to its networks, for the side of its node. The greatest claim decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    is_active: bool,
    created_at: Time,
    /// The side of the task's node.
    pub side: Side,
}

impl Claim {
    /// Returns the claim of a task that is or was on a node.
    pub fn of(snapshot: &Snapshot, task: &Task) -> Option<Self> {
        // A task of a global service names its node even if it never got there. Only reports have `applied_at`.
        let has_run = is_over(task) && task.status().applied_at.is_some();
        if task.networks.is_empty() || !(is_on_node(task) || has_run) {
            return None;
        }
        Some(Self {
            is_active: is_on_node(task) && is_live(task),
            created_at: created_at(task),
            side: Side::of(snapshot.get::<Node>(&task.node_id)?),
        })
    }
}

/// Returns the IDs that a task claims: those of its networks, with that of its service for the ingress network.
pub fn claimed(policy: Policy, task: &Task) -> impl Iterator<Item = &str> {
    native::of_task(task).filter_map(move |network| key(policy, network, &task.service_id))
}

fn key<'a>(policy: Policy, network: &'a Network, service_id: &'a str) -> Option<&'a str> {
    (!policy.shares(network)).then_some(match is_ingress(network) {
        true => service_id,
        false => &network.id,
    })
}

fn keys<'a>(snapshot: &'a Snapshot, service: &'a Service) -> impl Iterator<Item = &'a str> {
    let (policy, networks) = (Policy::of(snapshot), native::of_service(snapshot, service));
    networks
        .into_iter()
        .filter_map(move |network| key(policy, network, &service.id))
}

/// The side on which a task must run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Home {
    /// The rule does not apply.
    Anywhere,
    /// Its networks are new. They go to the engines if one can take the task.
    Undecided,
    On(Side),
    /// Its networks are on different sides.
    Nowhere,
}

impl Home {
    /// Returns the reason why the task cannot run on the node.
    pub fn obstacle(self, node: &Node) -> Option<&'static str> {
        match self {
            Self::Anywhere | Self::Undecided => None,
            Self::On(side) if side == Side::of(node) => None,
            Self::On(Side::Engines) => Some(
                "its networks are on Docker engines, which Skep's own nodes cannot reach; `swarmctl cluster update \
                 --mix-networks` connects those that are not encrypted",
            ),
            Self::On(Side::Native) => Some(
                "its networks are on Skep's own nodes, which Docker engines cannot reach; `swarmctl cluster update \
                 --mix-networks` connects those that are not encrypted",
            ),
            Self::Nowhere => Some(
                "some of its networks are on Docker engines and some on Skep's own nodes, which cannot reach each other",
            ),
        }
    }
}

/// The sides of all networks in one snapshot. The first question reads all tasks, if the rule applies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sides(OnceCell<Option<Claims>>);

#[derive(Clone, Debug, Default)]
struct Claims {
    policy: Policy,
    greatest: HashMap<String, Claim>,
    links: HashMap<String, Vec<String>>,
}

/// Whether the rule applies.
pub(crate) fn is_mixed(snapshot: &Snapshot) -> bool {
    let mut sides = [Side::Native, Side::Engines].into_iter();
    sides.all(|side| side.nodes(snapshot).next().is_some())
}

impl Sides {
    pub fn of_task(&self, snapshot: &Snapshot, task: &Task) -> Home {
        self.home(snapshot, claimed(Policy::of(snapshot), task).collect())
    }

    pub fn of_service(&self, snapshot: &Snapshot, service: &Service) -> Home {
        self.home(snapshot, keys(snapshot, service).collect())
    }

    /// Records an assignment that the snapshot does not have yet. Call [`Self::of_task`] first.
    pub fn assign(&mut self, task: &Task, node: &Node) {
        if let Some(Some(claims)) = self.0.get_mut() {
            let claim = Claim {
                is_active: true,
                created_at: created_at(task),
                side: Side::of(node),
            };
            claims.add(task, claim);
        }
    }

    fn home<'a>(&'a self, snapshot: &Snapshot, mut keys: Vec<&'a str>) -> Home {
        if keys.is_empty() {
            return Home::Anywhere;
        }
        let read = || is_mixed(snapshot).then(|| Claims::read(snapshot));
        let Some(Claims {
            greatest, links, ..
        }) = self.0.get_or_init(read)
        else {
            return Home::Anywhere;
        };
        let own = keys.iter().filter_map(|key| greatest.get(*key));
        let mut active = own.filter(|claim| claim.is_active);
        if let Some(first) = active.next() {
            return match active.all(|claim| claim.side == first.side) {
                true => Home::On(first.side),
                false => Home::Nowhere,
            };
        }
        let mut linked = HashSet::new();
        while let Some(key) = keys.pop() {
            if linked.insert(key) {
                keys.extend(links.get(key).into_iter().flatten().map(String::as_str));
            }
        }
        let claim = linked.into_iter().filter_map(|key| greatest.get(key)).max();
        claim.map_or(Home::Undecided, |claim| Home::On(claim.side))
    }
}

impl Claims {
    fn read(snapshot: &Snapshot) -> Self {
        let mut claims = Self {
            policy: Policy::of(snapshot),
            ..Self::default()
        };
        for task in snapshot.all::<Task>() {
            if let Some(claim) = Claim::of(snapshot, task) {
                claims.add(task, claim);
            }
        }
        for service in snapshot.all::<Service>() {
            // A ring leads from each network of the service to all others.
            let keys: Vec<_> = keys(snapshot, service).collect();
            for (&from, &to) in keys.iter().zip(keys.iter().cycle().skip(1)) {
                claims.links.entry(from.into()).or_default().push(to.into());
            }
        }
        claims
    }

    fn add(&mut self, task: &Task, claim: Claim) {
        for key in claimed(self.policy, task) {
            if self.greatest.get(key) < Some(&claim) {
                self.greatest.insert(key.to_owned(), claim);
            }
        }
    }
}
