//! The memory and processes that a node keeps from its containers, and the shortages that it reports.

use skep_proto::v1::{Cluster, Node};

use crate::{executor::NO_HEADROOM, features::RESERVES, labels::RESERVE, node::label};

const MIB: u64 = 1 << 20;

/// Returns the bytes that a node with this much memory keeps for its system and `swarmd`.
pub fn memory(total: u64) -> u64 {
    (total / 10).clamp(256 * MIB, 1024 * MIB).min(total / 3)
}

/// Returns the processes and threads that a node keeps of this many.
pub fn processes(total: u64) -> u64 {
    (total / 10).max(1000).min(total / 3)
}

/// Returns the setting for a node: its own label, or else that of the cluster.
pub fn setting(node: &Node, cluster: Option<&Cluster>) -> Option<bool> {
    let of_cluster = || RESERVE.get(&cluster?.spec().annotations().labels);
    RESERVE
        .get(&node.spec().annotations().labels)
        .or_else(of_cluster)
}

/// Returns the bytes of a node's memory that the reservations of tasks cannot have.
pub fn withheld_memory(node: &Node, cluster: Option<&Cluster>) -> i64 {
    let resources = node
        .description
        .as_ref()
        .and_then(|description| description.resources.as_ref());
    let is_on = setting(node, cluster) == Some(true) && RESERVES.is_on(node);
    let total = resources
        .filter(|_| is_on)
        .map_or(0, |resources| resources.memory_bytes);
    memory(total.max(0).unsigned_abs()).cast_signed()
}

/// Whether the memory of a node suffices to run all its stateless tasks twice, and has done so in the last minutes.
pub fn has_headroom(node: &Node) -> bool {
    label(node, NO_HEADROOM).is_none()
}

/// Something that a container can use up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    /// The memory of the node.
    Memory,
    /// Its processes and threads.
    Processes,
    /// The bytes or inodes of its disk, with files outside of mounts.
    Disk,
}

impl Shortage {
    /// All shortages.
    pub const ALL: [Self; 3] = [Self::Memory, Self::Processes, Self::Disk];

    /// Returns the engine label with the name of the service that causes the shortage.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Memory => "skep.shortage.memory",
            Self::Processes => "skep.shortage.processes",
            Self::Disk => "skep.shortage.disk",
        }
    }

    /// Returns the name of the service that causes the shortage on a node, or has caused it in the last minutes.
    pub fn culprit(self, node: &Node) -> Option<&str> {
        label(node, self.label())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_is_a_tenth_within_bounds_and_never_more_than_a_third() {
        let kept = [0, 480, 1024, 4000, 65_536].map(|total| memory(total * MIB) / MIB);
        assert_eq!(kept, [0, 160, 256, 400, 1024]);
        assert_eq!([600, 7000, 32_768].map(processes), [200, 1000, 3276]);
    }
}
