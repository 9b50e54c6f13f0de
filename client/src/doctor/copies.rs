//! Checks that the second copies of volumes are as new as the user has asked for.

use std::collections::BTreeMap;

use skep_model::{
    features::STANDBYS,
    labels::{FAILOVER, STANDBY},
    node,
    volume::{
        account::{Fault, Newest},
        role::{Cause, Role},
    },
};
use skep_proto::{Timestamp, skep::Standby, v1::NodeRole};

use super::{
    advice, affected, causes,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};

/// The seconds beyond two intervals after which a standby that reports an error is late, and one that reports none.
const LATE: [i64; 2] = [10, 600];

fn finding(
    topic: Topic,
    severity: Severity,
    problem: String,
    consequence: String,
    remedy: String,
) -> Diagnosis {
    Diagnosis {
        severity,
        topic,
        problem,
        consequence,
        remedy,
    }
}

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let wanted = facts
        .account
        .standbys
        .iter()
        .filter(|standby| !standby.services.is_empty());
    findings.extend(wanted.filter_map(|standby| of_standby(facts, standby)));
    findings.extend(unknown_to_leader(facts));
    findings.extend(failovers(facts));
    let exists = |name: &String| facts.volumes.iter().any(|record| record.name == *name);
    let backups = facts
        .backups
        .volumes
        .iter()
        .filter(|(name, _)| exists(name));
    let (failed, others): (Vec<_>, Vec<_>) =
        backups.partition(|(_, backup)| !backup.error.is_empty());
    let consequence =
        || "If the servers are lost, so is all data since the last backup.".to_owned();
    for (name, backup) in &failed {
        let first = failed.iter().find(|(_, other)| other.error == backup.error);
        let problem = format!(
            "the last backup of the volume {name} has failed: {}",
            backup.error
        );
        let remedy =
            "fix the cause, and repeat `swarmctl cluster export`, or run its job: swarmctl service run JOB".to_owned();
        findings.push(finding(
            Kind::Backup
                .of(name)
                .caused_by(first.map(|(first, _)| Kind::Backup.of(first))),
            Severity::Warning,
            problem,
            consequence(),
            remedy,
        ));
    }
    let late = others
        .iter()
        .filter(|(_, backup)| backup.due.is_some() && facts.seconds_since(backup.due) > 0);
    let late = Vec::from_iter(late.map(|(name, _)| name.as_str()));
    if !late.is_empty() {
        let problem = format!("the backup of these volumes is late: {}", late.join(", "));
        let remedy = "read the log of the job that runs `swarmctl cluster export`; to end the backups: swarmctl cluster export --forget";
        findings.push(finding(
            Kind::BackupLate
                .of("")
                .affecting(affected::of_volumes(facts, &late)),
            Severity::Warning,
            problem,
            consequence(),
            remedy.to_owned(),
        ));
    }
}

/// Nobody may have noticed the failover, because the node can be back within a minute.
fn failovers(facts: &Facts) -> impl Iterator<Item = Diagnosis> {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for copy in &facts.volumes {
        if let (Role::Stale(Cause::Failover(time)), Some(node)) =
            (Role::of(copy), facts.node(&copy.node_id))
        {
            groups
                .entry((node::name(node), time.seconds))
                .or_default()
                .push(&copy.name);
        }
    }
    groups.into_iter().map(|((node, seconds), mut names)| {
        let is_down = facts.down().any(|down| node::name(down) == node);
        names.sort_unstable();
        let (first, time) = (names[0], Timestamp { seconds, nanos: 0 });
        finding(
            Topic {
                occasion: Some(seconds.to_string()),
                ..Kind::Failover.of(&format!("{node}/{first}"))
            }
            .without(is_down.then_some(node))
            .affecting(affected::of_volumes(facts, &names)),
            Severity::Warning,
            format!("the data of {} has failed over from {node}, without its writes after {time}", names.join(", ")),
            format!("Only the old copy on {node} has those writes."),
            format!(
                "when {node} runs, save what you need of each volume (swarmctl volume export --node {node} VOLUME FILE), then remove the old copy (swarmctl volume rm --node {node} {})",
                names.join(" ")
            ),
        )
    })
}

/// An older leader stores the label without a word, and lists no standbys.
fn unknown_to_leader(facts: &Facts) -> Option<Diagnosis> {
    let mut nodes = facts.nodes.iter();
    let old = nodes.find(|node| node.role() == NodeRole::Manager && !STANDBYS.is_on(node))?;
    let all = facts
        .services
        .iter()
        .map(|service| service.spec().annotations());
    let asking = all.filter(|annotations| STANDBY.get(&annotations.labels).is_some());
    let names = Vec::from_iter(asking.map(|annotations| annotations.name.as_str()));
    (facts.account.standbys.is_empty() && !names.is_empty()).then(|| {
        finding(
            Kind::OldManagers.of("standbys"),
            Severity::Warning,
            format!(
                "the standby of {} gets no recovery point: {} is a Docker engine or has an older swarmd",
                names.join(", "),
                node::name(old)
            ),
            "If its node is lost, so is its data.".to_owned(),
            "upgrade all managers: swarmctl cluster upgrade".to_owned(),
        )
    })
}

fn of_standby(facts: &Facts, standby: &Standby) -> Option<Diagnosis> {
    let (services, first) = (standby.services.join(", "), standby.volumes.first());
    let age = standby
        .point
        .as_ref()
        .map(|point| facts.seconds_since(point.time));
    let topic = Kind::Standby.of(first.map_or("", String::as_str));
    let stacks = affected::of_services(facts, standby.services.iter().map(String::as_str));
    let topic = topic
        .affecting(stacks)
        .caused_by(absent_target(facts, standby));
    if let (true, Some(age), Some(first)) = (standby.source_is_down, age, first) {
        let source = facts.node(&standby.source_node_id).map(node::name);
        let target = facts.node_name(&standby.node_id);
        let unaided = match (&standby.max_loss, &*standby.no_failover) {
            (None, _) => String::new(),
            (Some(_), "") => " It fails over automatically within a minute.".to_owned(),
            (Some(_), why) => format!(" It does not fail over automatically: {why}."),
        };
        return Some(finding(
            topic.without(source),
            Severity::Critical,
            format!(
                "the data of {services} is on {}, which is down",
                source.unwrap_or("a removed server")
            ),
            format!(
                "It can fail over to {target}, without the writes after a recovery point that is {age} seconds \
                 old.{unaided}"
            ),
            format!(
                "{}make sure that it is off and run: swarmctl volume failover {first}",
                source
                    .map(|source| format!("start {source}, or "))
                    .unwrap_or_default()
            ),
        ));
    }
    // The finding about the primary has the cause and the remedy.
    if standby.volumes.iter().any(|name| {
        matches!(
            facts.account.newest(name),
            Newest::Standby(_, Fault::Behind)
        )
    }) {
        return None;
    }
    let limit = 2 * standby.interval.unwrap_or_default().seconds
        + LATE[usize::from(standby.error.is_empty())];
    if age.map_or(!standby.error.is_empty(), |age| age > limit) {
        let (cause, remedy) = match (&*standby.error, first) {
            ("", _) => (
                "its syncs take longer than their interval",
                format!("give the label {STANDBY} a longer interval"),
            ),
            (error, Some(first)) => (
                error,
                format!(
                    "{}, and check with: swarmctl volume snapshot {first}",
                    first_step(facts, standby)
                ),
            ),
            (error, None) => (error, format!("change the service, or its label {STANDBY}")),
        };
        let consequence = match age {
            Some(age) => {
                format!("If its node is lost, at least the last {age} seconds of writes are lost.")
            }
            None => "If its node is lost, so is its data.".to_owned(),
        };
        let problem = format!("the standby of {services} gets no new recovery point: {cause}");
        return Some(finding(
            topic,
            Severity::Warning,
            problem,
            consequence,
            remedy,
        ));
    }
    (!standby.no_failover.is_empty()).then(|| {
        finding(
            topic,
            Severity::Warning,
            format!(
                "{services} would not fail over automatically: {}",
                standby.no_failover
            ),
            "If its node is lost, it waits for `swarmctl volume failover`.".to_owned(),
            format!("fix that cause, or remove the label {FAILOVER}"),
        )
    })
}

/// Returns the absence of a node that may keep a standby from working.
fn absent_target(facts: &Facts, standby: &Standby) -> Option<Topic> {
    let has_no_target = standby.id.is_empty() || standby.node_id == standby.source_node_id;
    let targets = facts.nodes.iter().filter(|node| {
        !standby.error.is_empty()
            && node.id != standby.source_node_id
            && (has_no_target || node.id == standby.node_id)
    });
    facts.down().chain(targets).find_map(causes::absence)
}

/// Returns the advice for a standby whose syncs fail.
fn first_step(facts: &Facts, standby: &Standby) -> String {
    let mut others = Vec::from_iter(
        facts
            .nodes
            .iter()
            .filter(|node| node.id != standby.source_node_id),
    );
    others.sort_by_key(|node| node.role());
    let revivals: Option<Vec<String>> = others
        .into_iter()
        .map(|node| advice::revive(facts, node))
        .collect();
    match revivals
        .filter(|_| standby.id.is_empty() || standby.node_id == standby.source_node_id)
        .as_deref()
    {
        None => "fix that cause".to_owned(),
        Some([]) => "add a node".to_owned(),
        Some([first, ..]) => format!("{first} or add a node"),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        skep::{StandbyPoint, VolumeBackup, VolumeRecord},
        v1::{Node, Service},
    };

    use super::*;

    const NOW: i64 = 100_000;

    fn facts() -> Facts {
        Facts::new(jiff::Timestamp::from_second(NOW).unwrap())
    }

    fn ago(seconds: i64) -> Option<Timestamp> {
        Some(Timestamp {
            seconds: NOW - seconds,
            nanos: 0,
        })
    }

    fn problems(facts: &Facts) -> String {
        let mut findings = Vec::new();
        check(facts, &mut findings);
        Vec::from_iter(
            findings
                .into_iter()
                .map(|finding| finding.problem + " / " + &finding.remedy),
        )
        .join("\n")
    }

    #[test]
    fn a_standby_is_named_when_it_is_late_and_not_for_one_failed_round() {
        for (age, error, no_failover, source_is_down, expected) in [
            (Some(30), "", "", false, ""),
            (None, "", "", false, ""),
            (Some(100), "the leader has changed", "", false, ""),
            (
                Some(131),
                "the disk is full",
                "",
                false,
                "no new recovery point: the disk is full",
            ),
            (
                None,
                "no suitable node",
                "",
                false,
                "no new recovery point: no suitable node",
            ),
            (Some(721), "", "", false, "longer than their interval"),
            (
                Some(30),
                "",
                "it needs 3 managers",
                false,
                "automatically: it needs 3 managers",
            ),
            (Some(30), "", "", true, "swarmctl volume failover data"),
        ] {
            let mut facts = facts();
            facts.account.0.standbys = vec![Standby {
                volumes: vec!["data".into()],
                services: vec!["db".into()],
                interval: Some(skep_proto::Duration {
                    seconds: 60,
                    nanos: 0,
                }),
                point: age.map(|age| StandbyPoint {
                    time: ago(age),
                    ..Default::default()
                }),
                error: error.into(),
                no_failover: no_failover.into(),
                source_is_down,
                ..Default::default()
            }];
            let found = problems(&facts);
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{found}"
            );
        }
    }

    #[test]
    fn a_failover_is_named_once_until_its_old_copies_or_their_node_are_removed() {
        let mut facts = facts();
        for (name, abandoned_after) in [("rows", ago(0)), ("files", ago(0)), ("moved", None)] {
            facts.volumes.push(VolumeRecord {
                name: name.into(),
                node_id: "n1".into(),
                outdated: true,
                abandoned_after,
                ..Default::default()
            });
        }
        assert_eq!(problems(&facts), "");
        facts.nodes.push(Node {
            id: "n1".into(),
            ..Default::default()
        });
        let found = problems(&facts);
        assert!(found.starts_with("the data of files, rows has failed over from n1, without its writes after 1970-01-02T03:46:40"), "{found}");
        assert!(
            found.ends_with("rm --node n1 files rows)") && found.lines().count() == 1,
            "{found}"
        );
    }

    #[test]
    fn a_label_that_an_older_leader_ignores_is_named() {
        let (mut facts, mut manager, mut service) = (facts(), Node::default(), Service::default());
        manager.set_role(NodeRole::Manager);
        manager.description.get_or_insert_default().hostname = "old".into();
        facts.nodes.push(manager);
        assert_eq!(problems(&facts), "");
        let annotations = service.spec_mut().annotations_mut();
        annotations.name = "db".into();
        annotations.labels.insert(STANDBY.name.into(), "1m".into());
        facts.services.push(service);
        assert!(problems(&facts).contains("db gets no recovery point: old is"));
    }

    #[test]
    fn a_backup_is_named_when_it_is_late_or_has_failed_and_its_volume_exists() {
        let mut facts = facts();
        for (name, due, error) in [
            ("fresh", -5, ""),
            ("late", 5, ""),
            ("broken", -5, "node a is down"),
            ("removed", 5, ""),
        ] {
            let backup = VolumeBackup {
                time: ago(9000),
                due: ago(due),
                error: error.into(),
            };
            facts.backups.volumes.insert(name.into(), backup);
            facts
                .volumes
                .extend((name != "removed").then(|| VolumeRecord {
                    name: name.into(),
                    ..Default::default()
                }));
        }
        let found = problems(&facts);
        assert!(
            found.contains("broken has failed: node a is down")
                && found.contains("is late: late /"),
            "{found}"
        );
        assert_eq!(found.lines().count(), 2);
    }
}
