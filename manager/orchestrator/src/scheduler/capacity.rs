//! How many tasks of a service the nodes could run if they ran nothing else.

use skep_proto::v1::Node;
use skep_store::{Snapshot, Task};

use super::{
    advice,
    filters::{Filter, Needs, Refusals},
    node_info::NodeInfo,
};

/// The capacity of the nodes for the tasks of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    /// The number of suitable nodes. Counting stops when there are enough for the requested tasks.
    pub nodes: u64,
    /// The largest number of tasks on each. `None` if there is no limit.
    pub per_node: Option<u64>,
    /// Whether the limit is one because the tasks publish a port of the node.
    pub has_host_ports: bool,
}

impl Capacity {
    /// Counts the nodes that are suitable for a task. Stops when they have room for the requested number of tasks.
    ///
    /// # Errors
    /// Returns the reason if there are available nodes but none is suitable.
    pub fn of(snapshot: &Snapshot, task: &Task, tasks: u64) -> Result<Self, String> {
        let needs = Needs::find(task, snapshot);
        let has_host_ports = needs.has_host_ports();
        let per_node = match has_host_ports {
            true => Some(1),
            false => needs.max_replicas(),
        };
        let enough = tasks.div_ceil(per_node.unwrap_or(u64::MAX)).max(1);
        let mut refusals = Refusals::default();
        let (mut nodes, mut is_any_ready) = (0, false);
        for node in snapshot.all::<Node>() {
            let info = NodeInfo::idle(snapshot, node);
            is_any_ready |= info.is_ready();
            match needs.obstacle(&info) {
                // Affinity is the last filter, so the node has passed all others. The affinity may be satisfied later,
                // when other services start.
                None | Some(Filter::Affinity) => nodes += 1,
                Some(filter) => refusals.add(filter),
            }
            if nodes >= enough {
                break;
            }
        }
        if nodes == 0 && is_any_ready {
            let infos = snapshot
                .all::<Node>()
                .map(|node| NodeInfo::idle(snapshot, node));
            let infos: Vec<_> = infos.collect();
            return Err(advice::explain(refusals.explain(), &needs, &infos));
        }
        Ok(Self {
            nodes,
            per_node,
            has_host_ports,
        })
    }

    /// Returns the largest number of tasks that can run at the same time.
    pub fn tasks(&self) -> u64 {
        let per_node = self.per_node.unwrap_or(u64::MAX);
        self.nodes.saturating_mul(per_node)
    }
}
