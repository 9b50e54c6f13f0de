//! Finds a node for a task that runs already and is about to move.
//!
//! Moves are rare, so this module reads all nodes each time and has no cache.

use std::{collections::BTreeMap, sync::Arc};

use skep_model::placement::Strategy;
use skep_proto::v1::{GenericResource, Node};
use skep_store::{By, Snapshot, Task};

use super::{
    candidates::Kinds,
    filters::{Needs, Refusals},
    node_info::{NodeInfo, group, is_active},
    nodes::Nodes,
    rank::{Rank, hash},
    spread::{self, Tree},
};
use crate::{ids::NodeId, time::Time};

/// The nodes to which a task can move.
pub(crate) struct Choice<F> {
    /// The ID of the only node that is considered. `None` for all.
    pub only: Option<NodeId>,
    /// An additional filter. It returns the reason why a node cannot take the task, such as "no room".
    pub obstacle: F,
}

/// Returns the node that the scheduler prefers for the task, except its present one. The error is the reason why there
/// is none.
pub(crate) fn choose<F>(
    snapshot: &Snapshot,
    task: &Task,
    choice: &Choice<F>,
    now: Time,
) -> Result<Arc<Node>, String>
where
    F: Fn(&Node) -> Option<&'static str>,
{
    let mut nodes = Nodes::default();
    nodes.refresh(snapshot, now);
    let mut kinds = Kinds::default();
    let candidates = kinds.find(Needs::find(task, snapshot), &nodes);
    let needs = candidates.needs.clone();
    let infos = nodes.infos();
    let is_considered = |node: &Node| {
        let only = choice.only.as_ref();
        node.id != task.node_id && only.is_none_or(|only| NodeId::of(node) == only)
    };
    let own_tasks = snapshot.find::<Task>(By::service(&task.service_id));
    let present = own_tasks
        .filter(|other| other.id != task.id && is_active(other))
        .filter_map(|other| nodes.place(NodeId::of_task(other)))
        .map(|place| spread::path(&needs.spread, &infos[place].node));
    let present: Vec<_> = present.collect();
    let is_random = needs.label_rules.strategy == Strategy::Random;
    let rank = |place: usize| Rank::of(&infos[place], group(task), &needs.label_rules);
    let place = Tree::new(&candidates.branches(), &present).next(
        &|branch| {
            let mut places = candidates.best(branch, group(task), infos.len(), &nodes);
            places.retain(|&place| {
                let node = &infos[place].node;
                is_considered(node) && (choice.obstacle)(node).is_none()
            });
            if is_random {
                places.sort_by_key(|&place| hash(&(&task.id, &infos[place].node.id)));
            }
            places
        },
        &|place| needs.obstacle(&infos[place]).is_none(),
        &|a, b| !is_random && rank(a) < rank(b),
    );
    place.map(|place| infos[place].node.clone()).ok_or_else(|| {
        let considered = infos.iter().filter(|info| is_considered(&info.node));
        explain(&needs, considered, &choice.obstacle)
    })
}

/// Returns the generic resources that the task would receive on the node. The error is the reason why the node cannot
/// take it.
pub(crate) fn assign(
    snapshot: &Snapshot,
    task: &Task,
    node: &Arc<Node>,
    now: Time,
) -> Result<Vec<GenericResource>, String> {
    let mut info = NodeInfo::read(snapshot, node, now);
    match Needs::find(task, snapshot).obstacle(&info) {
        Some(filter) => Err(filter.explain(1)),
        None => Ok(info.assign(task)),
    }
}

/// Whether the scheduler gives each suitable node the same number of such tasks.
pub(crate) fn spreads_evenly(snapshot: &Snapshot, task: &Task) -> bool {
    let needs = Needs::find(task, snapshot);
    needs.label_rules.strategy == Strategy::Spread && needs.spread.is_empty()
}

/// Whether `node` can run the task, and the scheduler ranks it before the present node of the task.
pub(crate) fn would_leave_for(
    snapshot: &Snapshot,
    task: &Task,
    node: &Arc<Node>,
    now: Time,
) -> bool {
    let Some(present) = snapshot.get::<Node>(&task.node_id) else {
        return false;
    };
    let needs = Needs::find(task, snapshot);
    let rank = |info: &NodeInfo| Rank::of(info, group(task), &needs.label_rules);
    let other = NodeInfo::read(snapshot, node, now);
    needs.obstacle(&other).is_none() && rank(&other) < rank(&NodeInfo::read(snapshot, present, now))
}

fn explain<'a>(
    needs: &Needs,
    infos: impl Iterator<Item = &'a NodeInfo>,
    obstacle: &impl Fn(&Node) -> Option<&'static str>,
) -> String {
    let mut refusals = Refusals::default();
    let mut others = BTreeMap::<&str, usize>::new();
    for info in infos {
        if let Some(filter) = needs.obstacle(info) {
            refusals.add(filter);
        } else if let Some(reason) = obstacle(&info.node) {
            *others.entry(reason).or_default() += 1;
        }
    }
    let refusals = Some(refusals.explain()).filter(|text| !text.is_empty());
    let others = others.into_iter().map(|(reason, n)| match n {
        1 => format!("{reason} on 1 node"),
        n => format!("{reason} on {n} nodes"),
    });
    let texts: Vec<_> = refusals.into_iter().chain(others).collect();
    match texts.is_empty() {
        true => "there is no other node".to_owned(),
        false => texts.join("; "),
    }
}
