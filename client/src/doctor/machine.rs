//! Checks the resources of the manager on this machine, and the disks that nodes report as full.

use skep_model::{executor::DISK_FULL, node, units::bytes};
use skep_proto::v1::node_status::State;

use super::{
    facts::Facts,
    finding::{Finding, Severity},
};

/// The threshold for low free disk space, in percent.
const FREE_DISK: u64 = 10;
const LITTLE_DISK: u64 = 3;

/// The threshold for file descriptor usage, in percent. The Prometheus alert rules use the same value.
const USED_DESCRIPTORS: u64 = 80;

pub(super) fn check(facts: &Facts, findings: &mut Vec<Finding>) {
    let ready = facts
        .nodes
        .iter()
        .filter(|node| node.status().state() == State::Ready);
    for (name, directory) in
        ready.filter_map(|node| Some((node::name(node), node::label(node, DISK_FULL)?)))
    {
        findings.push(Finding {
            severity: Severity::Warning,
            check: "disk",
            problem: format!("{name} has almost no room on the disk with {directory}"),
            consequence: "It gets only the tasks that no other node can run, and they may fail.".to_owned(),
            remedy: format!("find what uses the space (on {name}: du -xh --max-depth=2 $(findmnt -nT {directory} -o TARGET))"),
        });
    }
    let Ok(process) = &facts.process else {
        return;
    };
    let directory = process.state_dir.display();
    let (free, total) = (process.free_bytes, process.total_bytes);
    let share = free.saturating_mul(100) / total.max(1);
    if share < FREE_DISK {
        findings.push(Finding {
            severity: match share < LITTLE_DISK {
                true => Severity::Critical,
                false => Severity::Warning,
            },
            check: "disk",
            problem: format!(
                "the disk with {directory} has {} left ({share} %)",
                bytes(free.try_into().unwrap_or(i64::MAX))
            ),
            consequence: "A manager that cannot write its log stops.".to_owned(),
            remedy: format!("find what uses the space: du -xh --max-depth=2 $(findmnt -nT {directory} -o TARGET)"),
        });
    }
    let (open, limit) = (process.open_descriptors, process.max_descriptors);
    if open.saturating_mul(100) / limit.max(1) >= USED_DESCRIPTORS {
        findings.push(Finding {
            severity: Severity::Warning,
            check: "descriptors",
            problem: format!("swarmd uses {open} of {limit} file descriptors"),
            consequence: "Without a free one, it accepts no more nodes and starts no more tasks."
                .to_owned(),
            remedy:
                "set LimitNOFILE=1048576 (systemctl edit swarmd), then: systemctl restart swarmd"
                    .to_owned(),
        });
    }
}
