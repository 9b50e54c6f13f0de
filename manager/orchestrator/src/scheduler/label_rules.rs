//! The placement rules in the labels of a service, applied to nodes.

use std::collections::HashSet;

use skep_model::{
    constraint::Subject,
    labels::Rules,
    placement::{Rule, Strategy, Target},
};
use skep_proto::v1::Service;
use skep_store::{Snapshot, Task};

use super::node_info::NodeInfo;
use crate::{facts, ids::ServiceId};

/// The placement rules for a task.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LabelRules {
    pub strategy: Strategy,
    constraints: Vec<Rule<Subject>>,
    affinities: Vec<Affinity>,
}

/// A rule about the other services on a node.
#[derive(Clone, Debug, PartialEq)]
struct Affinity {
    rule: Rule<Target>,
    /// The IDs of the services that the rule is about.
    services: HashSet<ServiceId>,
}

impl LabelRules {
    /// Returns the rules of the task's service. The strategy defaults to that of the cluster.
    pub fn of(task: &Task, snapshot: &Snapshot) -> Self {
        let rules = Rules::of(task.service_annotations());
        let default = || {
            let cluster = facts::cluster(snapshot)?;
            Rules::of(cluster.spec().annotations()).strategy
        };
        let affinities = rules.affinities.into_iter().map(|rule| {
            // A positive affinity ignores the task's own service. Otherwise its first task could wait for ever.
            let concerned = snapshot.all::<Service>().filter(|service| {
                rule.concerns(service) && !(rule.is_equal && service.id == task.service_id)
            });
            let services = concerned
                .map(|service| ServiceId::of(service).clone())
                .collect();
            Affinity { rule, services }
        });
        Self {
            strategy: rules.strategy.or_else(default).unwrap_or_default(),
            affinities: affinities.collect(),
            constraints: rules.constraints,
        }
    }

    /// Returns the rules that the node must satisfy.
    pub fn constraints(&self) -> impl Iterator<Item = &Rule<Subject>> {
        self.constraints.iter().filter(|rule| !rule.is_soft)
    }

    /// Returns the first rule about other services that the node must satisfy and does not.
    pub fn missing_affinity(&self, info: &NodeInfo) -> Option<&Rule<Target>> {
        let mut required = self.affinities.iter().filter(|it| !it.rule.is_soft);
        required
            .find(|affinity| !affinity.holds(info))
            .map(|affinity| &affinity.rule)
    }

    /// Returns the number of soft rules that the node does not satisfy.
    pub fn unmet(&self, info: &NodeInfo) -> u32 {
        let constraints = self.constraints.iter();
        let constraints = constraints.filter(|rule| rule.is_soft && !rule.holds(&info.node));
        let affinities = self.affinities.iter();
        let affinities = affinities.filter(|it| it.rule.is_soft && !it.holds(info));
        u32::try_from(constraints.count() + affinities.count()).unwrap_or(u32::MAX)
    }
}

impl Affinity {
    fn holds(&self, info: &NodeInfo) -> bool {
        info.runs_any_of(&self.services) == self.rule.is_equal
    }
}
