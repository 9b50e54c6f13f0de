//! Reports the domains and the published ports that do not answer although their tasks run.

use std::{collections::BTreeMap, time::Duration};

use super::{
    affected,
    facts::Facts,
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};
use crate::reachability::{AddressCheck, Cause, State, describe};

/// The time for which a running deploy has the chance to report a failure itself.
const DEPLOY: Duration = Duration::from_secs(900);

/// Adds one finding for each service. It runs after all other checks, because one of them may have found the cause.
pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    let down = facts
        .checks
        .iter()
        .filter(|check| check.state() == State::Down);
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
    let mut by_service = BTreeMap::<&str, Vec<&AddressCheck>>::new();
    for check in others {
        by_service.entry(&check.service).or_default().push(check);
    }
    let new = by_service
        .values()
        .filter_map(|checks| diagnose(facts, checks, findings));
    findings.extend(Vec::from_iter(new));
}

fn diagnose(facts: &Facts, checks: &[&AddressCheck], earlier: &[Diagnosis]) -> Option<Diagnosis> {
    let (first, rest) = checks.split_first()?;
    let stack = affected::of_services(facts, [&*first.service]).pop_first()?;
    let mut topic = Kind::Address.of(&first.service).affecting([stack.clone()]);
    let cause = earlier
        .iter()
        .find(|finding| explains(&finding.topic, first, &stack));
    // One database that hangs breaks several services, and one firewall those of a whole node.
    let shared = match first.cause() {
        Cause::Application | Cause::NotReady => Some(Kind::Address.of(&stack)),
        Cause::Network => Some(Kind::Address.of("")),
        _ => None,
    };
    let cause = cause.map(|finding| Topic {
        patience: Duration::ZERO,
        ..finding.topic.clone()
    });
    topic = topic.caused_by(cause.or(shared));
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
fn explains(other: &Topic, check: &AddressCheck, stack: &str) -> bool {
    let names = Vec::from_iter(other.object().split('/'));
    match (other.kind, check.cause()) {
        (Kind::Deploy, Cause::NotReady | Cause::Setting | Cause::Application | Cause::Route) => {
            other.stacks.contains(stack)
        }
        (Kind::ClosedRoute, Cause::Route) => names[0] == check.service,
        (Kind::Service | Kind::Disk, Cause::Application | Cause::NotReady) => {
            other.stacks.contains(stack)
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
    use skep_proto::v1::Service;

    use super::*;

    /// Returns the incidents of these failures, beside an earlier finding.
    fn incidents(failures: &[(&str, Cause)], earlier: Option<Topic>) -> Vec<String> {
        let mut facts = Facts::new(Timestamp::UNIX_EPOCH);
        for (name, cause) in failures {
            let mut service = Service::default();
            let annotations = service.spec_mut().annotations_mut();
            annotations.name = (*name).to_owned();
            annotations
                .labels
                .insert(STACK.to_owned(), name[..4].to_owned());
            facts.services.push(service);
            facts
                .checks
                .extend(
                    [State::Down, State::Down, State::Starting].map(|state| AddressCheck {
                        service: (*name).to_owned(),
                        state: state.into(),
                        cause: (*cause).into(),
                        nodes: vec!["node2".to_owned()],
                        ..Default::default()
                    }),
                );
        }
        let mut findings = Vec::from_iter(
            earlier.map(|topic| Diagnosis::new(topic, Severity::Warning, String::new())),
        );
        check(&facts, &mut findings);
        let mut incidents =
            Vec::from_iter(findings.into_iter().map(|finding| finding.topic.incident));
        incidents.dedup();
        incidents
    }

    #[test]
    fn one_cause_is_one_incident() {
        let both = |cause| [("shop_web", cause), ("wiki_web", cause)];
        assert_eq!(
            incidents(&both(Cause::Setting), None),
            ["address/shop_web", "address/wiki_web"]
        );
        assert_eq!(incidents(&both(Cause::Proxy), None), ["proxy"]);
        assert_eq!(incidents(&both(Cause::Network), None), ["address"]);
        assert_eq!(
            incidents(&both(Cause::Network), Some(Kind::Path.of("node1/node2"))),
            ["path/node1/node2"]
        );
        let errors = [
            ("shop_api", Cause::Application),
            ("shop_web", Cause::Application),
        ];
        assert_eq!(incidents(&errors, None), ["address/shop"]);
        let database = Kind::Service.of("shop_db").affecting(["shop".to_owned()]);
        assert_eq!(
            incidents(&errors, Some(database.clone())),
            ["service/shop_db"]
        );
        assert_eq!(
            incidents(&both(Cause::Setting)[..1], Some(database)),
            ["service/shop_db", "address/shop_web"]
        );
    }
}
