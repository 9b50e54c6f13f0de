//! Compares the clocks of nodes with those of the managers.

use std::collections::BTreeMap;

use skep_proto::{Timestamp, v1::TaskState};

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

/// The largest tolerated clock skew, in seconds.
const MAX_SKEW: i64 = 5;

/// A time that is this many seconds ahead of the doctor's comes from a wrong clock.
const FUTURE: i64 = 3600;

/// Returns the seconds by which a time is after a span, or before it if they are negative.
pub(super) fn outside(time: i64, start: i64, end: i64) -> i64 {
    time.saturating_sub(time.max(start).min(end))
}

/// Returns the skews that tasks show, by node ID. They stay after the clock was set, until the node starts another task.
///
/// The node sets the timestamp of a task's status. The managers set the creation and update times of the task. If the
/// clocks agree, the timestamp lies between those two times.
pub(super) fn of_tasks(facts: &Facts) -> BTreeMap<&str, i64> {
    let mut skews = BTreeMap::new();
    let mut tasks = Vec::from_iter(&facts.tasks);
    tasks.sort_by_key(|task| task.meta().created_at.map(|at| (at.seconds, at.nanos)));
    for task in tasks {
        let status = task.status();
        // Managers set these states, so the timestamp does not come from the node's clock.
        if status.state() <= TaskState::Assigned || status.state() == TaskState::Orphaned {
            continue;
        }
        let times = [
            task.meta().created_at,
            task.meta().updated_at,
            status.timestamp,
        ];
        let seconds = |time: Option<Timestamp>| time.map(|time| time.seconds);
        let [Some(created), Some(updated), Some(seen)] = times.map(seconds) else {
            continue;
        };
        // A leader with a wrong clock has written this, and it would stay the newest task.
        if updated > facts.now.as_second().saturating_add(FUTURE) || created > updated {
            continue;
        }
        skews.insert(&*task.node_id, outside(seen, created, updated));
    }
    skews.retain(|id, skew| skew.abs() > MAX_SKEW && facts.node(id).is_some());
    skews
}

/// The present time of a node counts more than its tasks. The leader compares the clocks of the other managers directly.
pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let mut skews = of_tasks(facts);
    for (id, skew) in &mut skews {
        *skew = facts.clocks.get(*id).copied().unwrap_or(*skew);
    }
    let members = facts.raft.iter().flat_map(|raft| &raft.members);
    let wrong = members.filter(|member| member.clock_offset != 0 && member.reachable == Some(true));
    skews.extend(wrong.map(|member| (&*member.node_id, member.clock_offset)));
    for (id, skew) in skews.into_iter().filter(|(_, skew)| skew.abs() > MAX_SKEW) {
        let name = facts.node_name(id);
        let direction = if skew > 0 { "ahead of" } else { "behind" };
        findings.push(Diagnosis {
            topic: Kind::Clock.on(&name),
            severity: Severity::Warning,
            problem: format!(
                "the clock of {name} is at least {} seconds {direction} the clocks of the managers",
                skew.abs()
            ),
            consequence: "Logs are in the wrong order. With a difference of an hour, certificates are refused."
                .to_owned(),
            remedy: format!("set the clock (on {name}: timedatectl set-ntp true)"),
        });
    }
}
