//! Checks the records of volumes against what the nodes have on their disks.

use skep_model::{
    reason::CopyState,
    volume::{
        account::{Account, BEFORE_FAILOVER, Fault, Newest},
        directory::is_directory,
        history::Conflict,
        standby::describe_damage,
        starts_empty, writers,
    },
};
use skep_proto::{
    skep::{LocalVolume, Standby},
    v1::Service,
};

use super::{
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};

pub(super) fn check(account: &Account, services: &[Service]) -> Vec<Diagnosis> {
    let mut findings = Vec::new();
    for copy in &account.volumes {
        findings.extend(primary(account, copy).or_else(|| missed(account, copy, services)));
        findings.extend(foreign_writer(account, copy).or_else(|| ended_writer(account, copy)));
        findings.extend(renamed(account, copy));
        findings.extend(emptied(account, copy));
    }
    findings.extend(
        account
            .standbys
            .iter()
            .filter_map(|standby| damage(account, standby)),
    );
    findings
}

pub(super) fn topic(kind: Kind, node: &str, volume: &str) -> Topic {
    Topic {
        reporter: Some(node.to_owned()),
        ..kind.of(&format!("{node}/{volume}"))
    }
}

fn primary(account: &Account, copy: &LocalVolume) -> Option<Diagnosis> {
    let fault = account.fault(copy).filter(|_| copy.main)?;
    let (volume, node) = (&*copy.name, account.node_name(&copy.node_id));
    let conflict = Conflict { volume, node };
    let (problem, consequence, remedy) = match (fault, account.newest(volume)) {
        (Fault::Behind, _) => (
            conflict.to_string(),
            "Its tasks see old data. Syncs have stopped, so both copies stay until you choose one.",
            conflict.remedy(),
        ),
        (Fault::Missing, Newest::Standby(..))
            if !copy.users.is_empty() && is_in_point(account, volume) =>
        {
            (
                format!("the volume {volume} is missing on {node}"),
                "Its standby has the only data that the cluster can reach.",
                format!(
                    "mount its disk, or continue on the standby with `swarmctl volume failover {volume}`"
                ),
            )
        }
        (Fault::Missing | Fault::WrongGeneration, newest) if is_older_than_record(copy) => {
            let has_files = |other: &&LocalVolume| {
                other.node_id != copy.node_id
                    && other.stored.as_ref().is_some_and(|stored| !stored.empty)
            };
            let other_copy = match (newest, account.copies(volume).find(has_files)) {
                (Newest::Standby(..), _) => {
                    format!("continue on the standby with `swarmctl volume failover {volume}`, ")
                }
                (_, Some(other)) => format!(
                    "go back to an older copy with `swarmctl volume use {volume} --node {}`, ",
                    account.node_name(&other.node_id)
                ),
                (_, None) => String::new(),
            };
            let empty = if fault == Fault::Missing {
                " --empty"
            } else {
                ""
            };
            (
                format!("the volume {volume} on {node} is {}", CopyState::of(copy)),
                "No task starts on it, and no sync or backup reads it.",
                format!(
                    "mount its disk, {other_copy}restore it with `swarmctl volume import {volume} FILE`, or accept the loss with \
                     `swarmctl volume use {volume}{empty} --node {node}`"
                ),
            )
        }
        (Fault::WrongGeneration, _) if CopyState::of(copy) == CopyState::Newer => (
            format!("the volume {volume} on {node} is {}", CopyState::Newer),
            "No sync or backup reads it, and its next task may not start.",
            format!("accept this copy with `swarmctl volume use {volume} --node {node}`"),
        ),
        _ => return None,
    };
    Some(Diagnosis {
        severity: Severity::Critical,
        topic: topic(Kind::Primary, node, volume),
        problem,
        consequence: consequence.to_owned(),
        remedy,
    })
}

/// Only the node knows that it has had a volume which no command has moved or replaced. Its services may be stopped.
fn missed(account: &Account, copy: &LocalVolume, services: &[Service]) -> Option<Diagnosis> {
    account
        .report(copy)
        .filter(|report| report.is_missed && copy.main)?;
    services
        .iter()
        .map(|service| service.spec())
        .find(|spec| copy.users.contains(&spec.annotations().name) && !starts_empty(spec))?;
    let (volume, node) = (&*copy.name, account.node_name(&copy.node_id));
    let restore = match is_directory(volume) {
        true => "restore its files".to_owned(),
        false => format!("restore it with `swarmctl volume import {volume} FILE`"),
    };
    Some(Diagnosis {
        severity: Severity::Critical,
        topic: topic(Kind::Primary, node, volume),
        problem: format!("the data of the volume {volume} is missing on {node}"),
        consequence: "No task starts on it, and no backup reads it.".to_owned(),
        remedy: format!(
            "mount its disk, {restore}, or accept the loss with `swarmctl volume use {volume} --empty --node {node}`"
        ),
    })
}

/// Whether a disk lacks the content that a command has given to a copy, or calls the copy stale.
fn is_older_than_record(copy: &LocalVolume) -> bool {
    match CopyState::of(copy) {
        CopyState::Older | CopyState::Missing => copy
            .record
            .as_ref()
            .is_some_and(|record| record.generation > 0),
        CopyState::Outdated => true,
        _ => false,
    }
}

/// A volume that was just added to a group has a record before a task creates it.
fn is_in_point(account: &Account, volume: &str) -> bool {
    let points = account
        .standbys_of(volume)
        .flat_map(|standby| &standby.point);
    points
        .flat_map(|point| &point.sources)
        .any(|source| source.name == volume)
}

fn ended_writer(account: &Account, copy: &LocalVolume) -> Option<Diagnosis> {
    let other = &account.report(copy)?.ended_writer;
    let (volume, node) = (&*copy.name, account.node_name(&copy.node_id));
    (!other.is_empty()).then(|| Diagnosis {
        severity: Severity::Critical,
        topic: topic(Kind::ForeignWriter, node, volume),
        problem: format!("{node} has ended the container {other} within the last day, because it could write to {volume} beside a task"),
        consequence: "It may have run for a moment. A database can then work until its next crash, and fail to start.".to_owned(),
        remedy: "take a dump and check it, then restart the service; turn off whatever runs docker compose on that node".to_owned(),
    })
}

fn foreign_writer(account: &Account, copy: &LocalVolume) -> Option<Diagnosis> {
    let is_stale = CopyState::of(copy) == CopyState::Outdated;
    let other = account
        .report(copy)?
        .writers
        .iter()
        .find(|other| is_stale || other.conflicts)?;
    let (volume, node) = (&*copy.name, account.node_name(&copy.node_id));
    let stop = writers::stop_command(other);
    let (place, consequence, remedy) = match is_stale {
        true => (
            format!("the stale copy of {volume}"),
            "It works on old data, and no task sees its writes.",
            format!("on {node}: {stop}"),
        ),
        false => (
            format!("{volume} beside a task"),
            "Two writers destroy most databases.",
            // A database that shuts down cleanly writes a checkpoint, which drops the task's transactions.
            format!(
                "on {node}: docker kill {}, because a clean shutdown writes too, and then {stop}; check the data, and restore a backup if it is damaged",
                other.name
            ),
        ),
    };
    Some(Diagnosis {
        severity: Severity::Critical,
        topic: topic(Kind::ForeignWriter, node, volume),
        problem: format!("the container {} on {node} writes to {place}", other.name),
        consequence: consequence.to_owned(),
        remedy,
    })
}

fn renamed(account: &Account, copy: &LocalVolume) -> Option<Diagnosis> {
    let (original, _) = copy
        .name
        .rsplit_once(BEFORE_FAILOVER)
        .filter(|_| copy.record.is_none())?;
    let (volume, node) = (&*copy.name, account.node_name(&copy.node_id));
    Some(Diagnosis {
        severity: Severity::Warning,
        topic: topic(Kind::HiddenVolume, node, volume),
        problem: format!(
            "a failover has renamed the stale copy of {original} on {node} to {volume}"
        ),
        consequence:
            "It may have writes that no other copy has. No task sees it, and no backup has it."
                .to_owned(),
        remedy: format!(
            "save what you need (swarmctl volume export {volume} FILE --node {node}), then remove it (swarmctl volume rm {volume} --node {node})"
        ),
    })
}

fn emptied(account: &Account, copy: &LocalVolume) -> Option<Diagnosis> {
    let emptied = account
        .emptied_after_move(&copy.name)
        .filter(|_| copy.main)?;
    Some(Diagnosis {
        severity: Severity::Warning,
        topic: topic(
            Kind::HiddenVolume,
            account.node_name(&copy.node_id),
            &copy.name,
        ),
        problem: emptied.to_string(),
        consequence: "No task sees the earlier data, which the stale copy still has.".to_owned(),
        remedy: emptied.remedy(),
    })
}

fn damage(account: &Account, standby: &Standby) -> Option<Diagnosis> {
    let file = account.standby_report(standby)?.damaged.first()?;
    // An older recovery point can have a volume by which no command finds this standby.
    let volume = standby
        .volumes
        .iter()
        .min_by_key(|name| **name != file.volume)?;
    let node = account.node_name(&standby.node_id);
    let (point, remedy) = match &*file.point_id {
        "" => (
            "the newest recovery point".to_owned(),
            match account.newest(volume) {
                Newest::Primary(_) if standby.services.is_empty() => format!(
                    "delete the standby with `swarmctl volume rm --standby {volume} --node {node}`"
                ),
                Newest::Primary(_) => format!(
                    "wait for the next sync, or repair it now with `swarmctl volume snapshot {volume}`"
                ),
                _ => format!(
                    "bring the primary back, restore a backup, accept the damage with `swarmctl volume failover --allow-damaged {volume}`, \
                     or give the standby up with `swarmctl volume rm --standby {volume} --node {node}`"
                ),
            },
        ),
        id => (
            format!("the recovery point {id:.12}"),
            format!("delete it with `swarmctl volume rm --point {id:.12} {volume}`"),
        ),
    };
    Some(Diagnosis {
        severity: Severity::Warning,
        topic: topic(Kind::Damage, node, volume),
        problem: format!("{point} on {node} is damaged: {}", describe_damage(file)),
        consequence: format!(
            "A failover or a revert refuses it. The disk of {node} may be failing."
        ),
        remedy,
    })
}

#[cfg(test)]
mod tests {
    use skep_model::labels::START_EMPTY;
    use skep_proto::skep::{StoredVolume, VolumeRecord};
    use skep_proto_internal::inventory::{ForeignContainer, VolumeReport};

    use super::*;

    #[test]
    fn a_foreign_container_is_a_finding_beside_a_task_and_on_a_stale_copy() {
        for (outdated, conflicts, findings) in
            [(false, false, 0), (false, true, 1), (true, false, 1)]
        {
            let mut account = Account::default();
            account.0.volumes.push(LocalVolume {
                record: Some(VolumeRecord {
                    outdated,
                    ..Default::default()
                }),
                ..Default::default()
            });
            account.0.volume_reports.push(VolumeReport {
                writers: vec![ForeignContainer {
                    conflicts,
                    ..Default::default()
                }],
                ..Default::default()
            });
            assert_eq!(check(&account, &[]).len(), findings);
        }
    }

    #[test]
    fn a_container_that_its_node_has_ended_is_still_a_finding() {
        let mut account = Account::default();
        account.0.volumes.push(LocalVolume::default());
        account.0.volume_reports.push(VolumeReport {
            ended_writer: "shop-db-1".into(),
            ..Default::default()
        });
        assert!(check(&account, &[])[0].problem.contains("shop-db-1"));
    }

    #[test]
    fn the_remedy_for_a_missing_primary_names_the_copy_from_before_its_move() {
        let copy = |node: &str, main: bool| LocalVolume {
            name: "data".into(),
            node_id: node.into(),
            main,
            answered: true,
            record: Some(VolumeRecord {
                outdated: !main,
                generation: main.into(),
                ..Default::default()
            }),
            stored: (!main).then(Default::default),
            ..Default::default()
        };
        let mut account = Account::default();
        account.0.volumes = vec![copy("old", false), copy("new", true)];
        assert!(
            check(&account, &[])[0]
                .remedy
                .contains("volume use data --node old")
        );
    }

    #[test]
    fn data_that_a_node_misses_is_a_finding_while_a_service_needs_it() {
        for (is_missed, user, findings) in [(true, "db", 1), (false, "db", 0), (true, "cache", 0)] {
            let mut account = Account::default();
            account.0.volumes.push(LocalVolume {
                record: Some(VolumeRecord::default()),
                users: vec![user.into()],
                main: true,
                answered: true,
                ..Default::default()
            });
            account.0.volume_reports.push(VolumeReport {
                is_missed,
                ..Default::default()
            });
            let mut service = Service::default();
            let annotations = service.spec_mut().annotations_mut();
            annotations.name = user.into();
            annotations
                .labels
                .insert(START_EMPTY.name.into(), (user == "cache").to_string());
            assert_eq!(check(&account, &[service]).len(), findings, "{user}");
        }
    }

    #[test]
    fn a_new_record_on_a_copy_from_an_earlier_membership_is_a_finding() {
        for (outdated, generation) in [(true, 0), (false, 1)] {
            let mut account = Account::default();
            account.0.volumes.push(LocalVolume {
                name: "data".into(),
                node_id: "n1".into(),
                main: true,
                record: Some(VolumeRecord::default()),
                stored: Some(StoredVolume {
                    outdated,
                    generation,
                    ..Default::default()
                }),
                ..Default::default()
            });
            assert!(
                check(&account, &[])[0]
                    .remedy
                    .contains("volume use data --node n1")
            );
        }
    }
}
