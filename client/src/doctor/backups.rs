//! Checks that backups have all data, and that standbys and exports can go on reading it within their pauses.

use std::time::Duration;

use skep_model::{
    backup::{Coverage, large_data_advice},
    volume::standby::{self, DEFAULT_PAUSE, pause_of},
};
use skep_proto::skep::Standby;

use super::{
    affected,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::Kind,
};

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let coverage = Coverage::of(&facts.services, &facts.nodes);
    if facts.backup_details.is_some() || !facts.backups.volumes.is_empty() {
        for gap in coverage.gaps(&facts.services, &facts.account) {
            findings.push(Diagnosis {
                severity: Severity::Warning,
                topic: Kind::NotBackedUp
                    .of(&format!("{}/{}", gap.service, gap.name))
                    .affecting(affected::of_services(facts, [&*gap.service])),
                problem: format!("the backups leave out {gap}"),
                consequence: "If its server is lost, so is this data.".to_owned(),
                remedy: gap.remedy(),
            });
        }
    }
    let of_standbys = facts.account.standbys.iter().filter_map(|standby| {
        // A standby whose syncs fail has a finding of its own.
        let point = standby
            .point
            .as_ref()
            .filter(|_| standby.error.is_empty())?;
        let (name, limit) = (standby.volumes.first()?, limit_of(facts, standby)?);
        near_limit(facts, "sync", name, pause_of(point), limit)
    });
    findings.extend(of_standbys);
    let pauses = facts
        .backup_details
        .iter()
        .flat_map(|details| &details.pauses);
    findings.extend(pauses.filter_map(|(name, pause)| {
        let (taken, limit) = (pause.taken?.try_into().ok()?, pause.limit?.try_into().ok()?);
        facts.account.primary(name)?;
        near_limit(facts, "export", name, taken, limit)
    }));
}

/// Returns `None` if no service asks for the standby any more.
fn limit_of(facts: &Facts, standby: &Standby) -> Option<Duration> {
    let all = facts
        .services
        .iter()
        .map(|service| service.spec().annotations());
    all.filter(|annotations| standby.services.contains(&annotations.name))
        .map(|annotations| standby::pause(&annotations.labels).unwrap_or(DEFAULT_PAUSE))
        .min()
}

fn near_limit(
    facts: &Facts,
    reader: &str,
    name: &str,
    taken: Duration,
    limit: Duration,
) -> Option<Diagnosis> {
    let (taken_ms, limit_ms) = (taken.as_millis(), limit.as_millis());
    (taken > limit / 3 * 2).then(|| Diagnosis {
        severity: Severity::Warning,
        topic: Kind::PauseLimit
            .of(&format!("{reader}/{name}"))
            .affecting(affected::of_volumes(facts, &[name])),
        problem: format!("the last {reader} of {name} has frozen its tasks for {taken_ms} ms, of at most {limit_ms} ms"),
        consequence: format!("If the changed files grow, each {reader} fails."),
        remedy: large_data_advice(),
    })
}

#[cfg(test)]
mod tests {
    use skep_model::labels::{COMPOSE, PAUSE};
    use skep_proto::{
        skep::{LocalVolume, StandbyPoint},
        v1::{ContainerSpec, Mount, Service, task_spec::Runtime},
    };
    use skep_proto_internal::inventory::{BackupDetails, ExportPause};

    use super::*;

    fn facts() -> Facts {
        let (mut facts, mut service) =
            (Facts::new(jiff::Timestamp::UNIX_EPOCH), Service::default());
        let annotations = service.spec_mut().annotations_mut();
        annotations.name = "db".into();
        annotations.labels.insert(PAUSE.name.into(), "3s".into());
        facts.services.push(service);
        facts
    }

    fn ids(facts: &Facts) -> Vec<String> {
        let mut findings = Vec::new();
        check(facts, &mut findings);
        findings.into_iter().map(|found| found.topic.id).collect()
    }

    #[test]
    fn a_host_directory_is_named_once_the_cluster_makes_backups() {
        let mut facts = facts();
        facts.services[0].spec_mut().task_mut().runtime = Some(Runtime::Container(ContainerSpec {
            labels: [(COMPOSE.name.into(), "true".into())].into(),
            mounts: vec![Mount {
                source: "/opt/db".into(),
                ..Mount::default()
            }],
            ..ContainerSpec::default()
        }));
        assert_eq!(ids(&facts), [""; 0]);
        facts.backup_details = Some(BackupDetails::default());
        assert_eq!(ids(&facts), ["not-backed-up/db//opt/db"]);
    }

    #[test]
    fn a_pause_is_named_above_two_thirds_of_its_limit() {
        let span = |millis| Duration::from_millis(millis).try_into().ok();
        let both = ["pause-limit/sync/rows", "pause-limit/export/rows"];
        for (millis, expected) in [(1900, &both[..0]), (2100, &both[..])] {
            let mut facts = facts();
            facts.account.0.volumes.push(LocalVolume {
                name: "rows".into(),
                main: true,
                ..LocalVolume::default()
            });
            facts.account.0.standbys.push(Standby {
                volumes: vec!["rows".into()],
                services: vec!["db".into()],
                point: Some(StandbyPoint {
                    pause: span(millis),
                    ..StandbyPoint::default()
                }),
                ..Standby::default()
            });
            let pause = ExportPause {
                taken: span(millis),
                limit: span(3000),
            };
            facts.backup_details = Some(BackupDetails {
                pauses: [("rows".into(), pause)].into(),
            });
            assert_eq!(ids(&facts), expected);
        }
    }
}
