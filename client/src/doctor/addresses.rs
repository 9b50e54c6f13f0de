//! Reports the domains and the published ports that do not answer although their tasks run.

use std::{collections::BTreeMap, time::Duration};

use super::{
    affected,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};
use crate::reachability::{AddressCheck, Cause, OUTDATED, OUTDATED_REMEDY, State, describe};

/// The time for which a running deploy has the chance to report a failure itself.
const DEPLOY: Duration = Duration::from_secs(900);
/// The number of seconds after which a proxy with outdated routes is stuck.
const STUCK: u64 = 30;

/// Adds one finding for each service. It runs after all other checks, because one of them may have found the cause.
pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    // A failed deploy has confirmed the failure. Its message must have it, or a second one would follow.
    let is_down = |check: &&AddressCheck| match check.state() {
        State::Starting | State::Suspect => has_failed_deploy(facts, check),
        state => state == State::Down,
    };
    let down = facts.checks.iter().filter(is_down);
    let (of_proxy, others): (Vec<_>, Vec<_>) =
        down.partition(|check| check.cause() == Cause::Proxy);
    if let Some(first) = of_proxy.first()
        && findings
            .iter()
            .all(|finding| finding.topic.kind != Kind::Proxy)
    {
        let stacks = affected::of_services(facts, of_proxy.iter().map(|check| &*check.service));
        findings.push(Diagnosis {
            topic: Topic {
                patience: Duration::ZERO,
                ..Kind::Proxy.of("").affecting(stacks)
            },
            severity: Severity::Critical,
            problem: first.problem.clone(),
            consequence: "All domains are unreachable.".to_owned(),
            remedy: first.remedy.clone(),
        });
    }
    if facts
        .checks
        .iter()
        .any(|check| check.outdated_seconds >= Some(STUCK))
        && findings
            .iter()
            .all(|finding| finding.topic.kind != Kind::Proxy)
    {
        findings.push(Diagnosis {
            topic: Kind::Proxy.of(""),
            severity: Severity::Critical,
            problem: OUTDATED.to_owned(),
            consequence: "New domains, passwords and allow-lists do not apply.".to_owned(),
            remedy: OUTDATED_REMEDY.to_owned(),
        });
    }
    let mut by_service = BTreeMap::<&str, Vec<&AddressCheck>>::new();
    for check in others {
        by_service.entry(&check.service).or_default().push(check);
    }
    let new = by_service
        .values()
        .filter_map(|checks| diagnose(facts, checks, findings));
    findings.extend(Vec::from_iter(new));
}

/// Whether an address has failed without a break since a deploy of its stack has failed.
fn has_failed_deploy(facts: &Facts, check: &AddressCheck) -> bool {
    let service = facts
        .services
        .iter()
        .find(|service| service.id == check.service_id);
    let deploy = service.and_then(|service| facts.deploy_of(service));
    deploy.is_some_and(|deploy| {
        deploy.has_failed()
            && deploy.age <= i64::try_from(check.failing_seconds).unwrap_or(i64::MAX)
    })
}

fn diagnose(facts: &Facts, checks: &[&AddressCheck], earlier: &[Diagnosis]) -> Option<Diagnosis> {
    let (first, rest) = checks.split_first()?;
    let stack = affected::of_services(facts, [&*first.service]).pop_first()?;
    let mut topic = Kind::Address.of(&first.service).affecting([stack.clone()]);
    let other = earlier
        .iter()
        .find(|finding| explains(facts, finding, first, &stack));
    let cause = match (other, first.cause()) {
        (Some(finding), _) => Topic {
            patience: Duration::ZERO,
            ..finding.topic.clone()
        },
        // One firewall breaks the services of a whole node.
        (None, Cause::Network) => Kind::Address.of(""),
        (None, _) => Kind::Address.of(&first.first_service),
    };
    topic = topic.caused_by(Some(cause));
    if facts
        .deploys
        .get(&stack)
        .is_some_and(|deploy| deploy.is_running)
    {
        topic.patience = DEPLOY;
    }
    let more = match rest.len() {
        0 => String::new(),
        1 => format!(" ({} fails too)", rest[0].address),
        count => format!(" ({count} more addresses fail)"),
    };
    let is_partial = checks.iter().all(|check| check.is_partial);
    Some(Diagnosis {
        topic,
        severity: if is_partial {
            Severity::Warning
        } else {
            Severity::Critical
        },
        problem: format!("{}: {}{more}", first.service, describe(first)),
        consequence: format!(
            "{} get an error, although the tasks run.",
            if is_partial {
                "Some clients"
            } else {
                "Clients"
            }
        ),
        remedy: first.remedy.clone(),
    })
}

/// Whether another finding is the likely cause of a failed check.
fn explains(facts: &Facts, other: &Diagnosis, check: &AddressCheck, stack: &str) -> bool {
    let names = Vec::from_iter(other.topic.object().split('/'));
    match (other.topic.kind, check.cause()) {
        (Kind::Deploy, _) => names[0] == stack && has_failed_deploy(facts, check),
        (Kind::ClosedRoute, Cause::Route) => names[0] == check.service,
        // A warning can stay open for weeks, and would hide each outage in that time.
        (Kind::Service | Kind::Disk, Cause::Application | Cause::NotReady) => {
            other.severity == Severity::Critical && other.topic.stacks.contains(stack)
        }
        (Kind::Path | Kind::NodeNetwork | Kind::NodeDown, Cause::Network | Cause::Application) => {
            check.nodes.iter().any(|node| names.contains(&&**node))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use skep_model::labels::STACK;
    use skep_proto::{skep::stack_revision::Outcome, v1::Service};

    use super::*;
    use crate::doctor::facts::Deploy;

    /// Returns a cluster in which shop_web and wiki_web have failed for a minute.
    fn failing(cause: Cause, state: State) -> Facts {
        let mut facts = Facts::new(Timestamp::UNIX_EPOCH);
        for name in ["shop_web", "wiki_web"] {
            let mut service = Service {
                id: name.to_owned(),
                ..Default::default()
            };
            let annotations = service.spec_mut().annotations_mut();
            annotations.name = name.to_owned();
            annotations
                .labels
                .insert(STACK.to_owned(), name[..4].to_owned());
            facts.services.push(service);
            let check = AddressCheck {
                service: name.to_owned(),
                service_id: name.to_owned(),
                first_service: name.to_owned(),
                state: state.into(),
                cause: cause.into(),
                nodes: vec!["node2".to_owned()],
                failing_seconds: 60,
                ..Default::default()
            };
            facts.checks.extend([check.clone(), check]);
        }
        facts
    }

    /// Returns the incident of each new finding.
    fn incidents(facts: &Facts, earlier: Topic, severity: Severity) -> Vec<String> {
        let mut findings = vec![Diagnosis::new(
            earlier.affecting(["shop".to_owned()]),
            severity,
            String::new(),
        )];
        check(facts, &mut findings);
        findings
            .into_iter()
            .skip(1)
            .map(|finding| finding.topic.incident)
            .collect()
    }

    #[test]
    fn one_cause_is_one_incident() {
        use Severity::{Critical, Warning};
        let (path, database) = (Kind::Path.of("node1/node2"), Kind::Service.of("shop_db"));
        for (cause, earlier, severity, expected) in [
            (
                Cause::Setting,
                &database,
                Critical,
                "address/shop_web address/wiki_web",
            ),
            (
                Cause::Application,
                &database,
                Critical,
                "service/shop_db address/wiki_web",
            ),
            (
                Cause::Application,
                &database,
                Warning,
                "address/shop_web address/wiki_web",
            ),
            (Cause::Proxy, &database, Critical, "proxy"),
            (Cause::Network, &database, Critical, "address address"),
            (
                Cause::Network,
                &path,
                Critical,
                "path/node1/node2 path/node1/node2",
            ),
        ] {
            let found = incidents(&failing(cause, State::Down), earlier.clone(), severity);
            assert_eq!(found.join(" "), expected);
        }
    }

    #[test]
    fn a_proxy_that_is_stuck_is_reported_and_one_that_is_late_is_not() {
        for (seconds, expected) in [(None, ""), (Some(20), ""), (Some(40), "proxy")] {
            let mut facts = failing(Cause::None, State::Up);
            facts.checks[0].outdated_seconds = seconds;
            let found = incidents(&facts, Kind::Deploy.of("shop"), Severity::Warning);
            assert_eq!(found.join(" "), expected);
        }
    }

    #[test]
    fn a_failed_deploy_explains_only_a_failure_that_it_has_left() {
        for (age, state, expected) in [
            (10, State::Starting, "deploy/shop"),
            (3600, State::Starting, ""),
            (3600, State::Down, "address/shop_web address/wiki_web"),
        ] {
            let (mut facts, mut deploy) = (
                failing(Cause::Setting, state),
                Deploy {
                    age,
                    ..Default::default()
                },
            );
            deploy.revision.set_outcome(Outcome::Failed);
            facts.deploys.insert("shop".to_owned(), deploy);
            assert_eq!(
                incidents(&facts, Kind::Deploy.of("shop"), Severity::Warning).join(" "),
                expected
            );
        }
    }
}
