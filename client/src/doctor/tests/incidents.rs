//! The causes of findings, the stacks that they affect, and the names in them.

use skep_model::{
    features::FEATURES,
    labels::STACK,
    notify::Format,
    reason::{Absence, Obstacle, Waiting},
    rights::Rights,
};
use skep_proto::{
    skep::{Grant, Receiver, User, VolumeBackup, VolumeRecord},
    v1::{NodeRole, node_spec::Availability},
};

use super::*;
use crate::notify::ReceiverState;

/// Returns each finding as `ID < INCIDENT: STACKS`.
fn summary(facts: &Facts) -> Vec<String> {
    Vec::from_iter(findings(facts).into_iter().map(|finding| {
        let topic = finding.topic;
        let stacks = Vec::from_iter(topic.stacks).join(",");
        format!("{} < {}: {stacks}", topic.id, topic.incident)
    }))
}

/// Puts the service into a stack, and gives it a new task that waits for this reason.
fn waiting(reason: &str) -> Facts {
    let mut facts = healthy();
    let labels = &mut facts.services[0].spec_mut().annotations_mut().labels;
    labels.insert(STACK.to_owned(), "shop".to_owned());
    facts.statuses = [("s1".to_owned(), status(0))].into();
    let mut task = facts.tasks[0].clone();
    facts.tasks[0].set_desired_state(TaskState::Shutdown);
    task.node_id.clear();
    task.meta_mut().created_at = at(NOW - 10);
    task.status_mut().set_state(TaskState::Pending);
    task.status_mut().err = reason.to_owned();
    facts.tasks.push(task);
    facts
}

fn for_volume(node: &str, obstacle: Obstacle) -> String {
    let (name, node) = ("rows".to_owned(), node.to_owned());
    Waiting::Volume {
        name,
        node,
        obstacle,
    }
    .to_string()
}

#[test]
fn a_drained_node_is_a_finding_only_as_the_cause_of_others() {
    let drained = Obstacle::Absent {
        state: Absence::Drained,
        successor: None,
    };
    for reason in [&*for_volume("host-2", drained), "no suitable node"] {
        let mut facts = waiting(reason);
        facts.nodes[1]
            .spec_mut()
            .set_availability(Availability::Drain);
        assert_eq!(
            summary(&facts),
            [
                "service/web < node-drained/host-2: shop",
                "node-drained/host-2 < node-drained/host-2: ",
            ]
        );
        let found = format!("{:?}", findings(&facts));
        assert!(
            found.contains("node activate host-2") && !found.contains("n2"),
            "{found}"
        );
    }
    let mut facts = waiting("no suitable node");
    facts.tasks[1].meta_mut().created_at = at(NOW - 100);
    facts.nodes[2]
        .spec_mut()
        .set_availability(Availability::Drain);
    assert_eq!(summary(&facts), ["service/web < service/web: shop"]);
}

#[test]
fn a_removed_node_has_no_id_in_a_finding() {
    let facts = waiting(&for_volume("n9", Obstacle::Left));
    let found = format!("{:?}", findings(&facts));
    assert!(
        found.contains("is on a server, which has left") && !found.contains("n9"),
        "{found}"
    );
}

#[test]
fn a_failover_belongs_to_its_node_while_that_is_down() {
    let mut facts = healthy();
    facts.volumes.push(VolumeRecord {
        name: "rows".into(),
        node_id: "n3".into(),
        services: vec!["web".into()],
        outdated: true,
        abandoned_after: at(NOW),
        ..Default::default()
    });
    assert_eq!(
        summary(&facts),
        ["failover/host-3/rows < failover/host-3/rows: web"]
    );
    facts.nodes[2].status_mut().set_state(State::Down);
    assert_eq!(
        summary(&facts)[1],
        "failover/host-3/rows < node-down/host-3: web"
    );
}

#[test]
fn the_paths_of_one_node_and_backups_with_one_error_are_one_incident() {
    let incidents = |facts: &Facts| {
        Vec::from_iter(
            findings(facts)
                .into_iter()
                .map(|finding| finding.topic.incident),
        )
    };
    let mut facts = healthy();
    let paths = [("n1", "n2"), ("n2", "n1"), ("n3", "n2"), ("n2", "n3")];
    facts.reports = Vec::from_iter(paths.map(|(from, to)| NetworkReport {
        node_id: from.to_owned(),
        problems: vec![NetworkProblem {
            peer_id: to.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    }));
    assert_eq!(incidents(&facts), ["path/host-2"; 4]);
    facts.reports.clear();
    for (name, error) in [("a", "no space"), ("b", "damaged"), ("c", "no space")] {
        let backup = VolumeBackup {
            error: error.into(),
            ..Default::default()
        };
        facts.backups.volumes.insert(name.into(), backup);
        facts.volumes.push(VolumeRecord {
            name: name.into(),
            ..Default::default()
        });
    }
    assert_eq!(incidents(&facts), ["backup/a", "backup/b", "backup/a"]);
}

#[test]
fn a_key_is_found_for_two_weeks_before_and_after_its_expiry() {
    for (days, key, expected) in [
        (Some(15), "key", None),
        (Some(14), "key", Some("expires at 2026-06-15T00:00:00Z")),
        (Some(-1), "key", Some("has expired at 2026-05-31T00:00:00Z")),
        (Some(-15), "key", None),
        (Some(1), "", None),
        (None, "key", None),
    ] {
        let user = User {
            grants: vec![Grant {
                role: 1,
                stacks: "shop".into(),
            }],
            expires: days.and_then(|days| at(NOW + days * 86_400)),
            key: key.into(),
            ..Default::default()
        };
        let mut facts = healthy();
        facts.users = vec![Rights::of_user("ci", user)];
        let found = findings(&facts).pop();
        assert!(
            found
                .iter()
                .all(|finding| finding.topic.stacks.contains("shop"))
        );
        assert_eq!(
            found.map(|finding| finding.problem),
            expected.map(|end| format!("the key of the user ci {end}"))
        );
    }
}

#[test]
fn a_manager_that_does_not_know_the_format_of_a_receiver_is_found() {
    let older = |facts: &mut Facts| {
        facts.nodes[2].set_role(NodeRole::Manager);
        report(&mut facts.nodes[2], FEATURES, "findings");
        let formats = [Format::Slack, Format::Discord];
        facts.receivers = Vec::from_iter(formats.map(|format| ReceiverState {
            name: format.name(),
            receiver: Receiver {
                kind: format as i32,
                ..Default::default()
            },
            delivery: Default::default(),
        }));
    };
    assert_eq!(
        found(older).problem,
        "as a leader, host-3 would send no notifications to discord"
    );
}
