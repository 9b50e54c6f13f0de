//! Checks the last deploy of each stack.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{labels::STACK, resource};
use skep_proto::{
    skep::{StackRevision, stack_revision::Outcome},
    v1::Resource,
};

use super::{
    advice,
    facts::{Deploy, Facts},
    finding::{Diagnosis, Severity},
    topic::{Kind, Topic},
};

/// A client that has not renewed the lock of its stack for this many seconds has ended.
const LOCK_SECONDS: i64 = 45;

/// The number of stacks for which the nodes are searched.
const MAX_SEARCHES: usize = 5;

/// Returns the last deploys by the names of their stacks. The locks must have been read before the revisions.
pub(super) fn last(
    facts: &Facts,
    locks: &[Resource],
    revisions: &[Resource],
) -> BTreeMap<String, Deploy> {
    let stack = |resource: &Resource| resource.annotations().labels.get(STACK).cloned();
    let is_recent =
        |record: &Resource| facts.seconds_since(record.meta().updated_at) < LOCK_SECONDS;
    let mut revisions = Vec::from_iter(revisions);
    revisions.sort_by_cached_key(|record| {
        let (_, number) = record.annotations().name.rsplit_once('/')?;
        number.parse::<u64>().ok()
    });
    let newest = revisions
        .into_iter()
        .filter_map(|record| Some((stack(record)?, record)));
    let deploys = BTreeMap::from_iter(newest)
        .into_iter()
        .filter_map(|(name, record)| {
            let revision: StackRevision = resource::read(record).ok()?;
            let mut own = locks
                .iter()
                .filter(|lock| stack(lock).as_ref() == Some(&name));
            let deploy = Deploy {
                // It may have begun after the locks were read.
                is_running: own.any(is_recent)
                    || revision.outcome() == Outcome::Unfinished && is_recent(record),
                version: record.meta().version().index,
                age: facts.seconds_since(record.meta().updated_at),
                revision,
            };
            Some((name, deploy))
        });
    deploys.collect()
}

/// Returns the stacks whose last command was killed, or has failed and left no service. It may have been an adoption.
pub(super) fn abandoned(facts: &Facts, locks: &[Resource]) -> Vec<String> {
    let old = locks
        .iter()
        .filter(|lock| facts.seconds_since(lock.meta().updated_at) >= LOCK_SECONDS);
    let killed = old.filter_map(|lock| lock.annotations().labels.get(STACK));
    let has_services = |stack: &String| {
        let mut specs = facts.services.iter().map(|service| service.spec());
        specs.any(|spec| spec.annotations().labels.get(STACK) == Some(stack))
    };
    let failed = facts.deploys.iter().filter(|(stack, deploy)| {
        !deploy.is_running && deploy.revision.outcome() == Outcome::Failed && !has_services(stack)
    });
    let stacks = BTreeSet::from_iter(killed.chain(failed.map(|(stack, _)| stack)));
    stacks.into_iter().take(MAX_SEARCHES).cloned().collect()
}

pub(super) fn check(facts: &Facts, findings: &mut Vec<Diagnosis>) {
    findings.extend(facts.interrupted_adoptions.iter().map(|stack| Diagnosis {
        topic: Kind::Deploy.of(stack),
        severity: Severity::Critical,
        problem: format!("the adoption of the Compose project {stack} has not been completed"),
        consequence:
            "Its containers are stopped, and the services of the stack may be missing.".to_owned(),
        remedy: format!(
            "repeat swarmctl deploy --adopt, or return to Compose (swarmctl stack hand-back {})",
            advice::word(stack)
        ),
    }));
    for (stack, deploy) in &facts.deploys {
        if facts.interrupted_adoptions.contains(stack) {
            continue;
        }
        let StackRevision {
            number,
            user,
            error,
            ..
        } = &deploy.revision;
        let problem = match deploy.revision.outcome() {
            Outcome::Failed if error.is_empty() => {
                format!("revision {number} of {stack}, deployed by {user}, has failed")
            }
            Outcome::Failed => {
                format!("revision {number} of {stack}, deployed by {user}, has failed: {error}")
            }
            Outcome::Unfinished if !deploy.is_running => {
                format!("the deploy of revision {number} of {stack} by {user} was interrupted")
            }
            _ => continue,
        };
        let name = advice::word(stack);
        let back = match number {
            ..2 => format!("remove the stack (swarmctl stack rm {name})"),
            _ => format!("return to the last good revision (swarmctl stack rollback {name})"),
        };
        findings.push(Diagnosis {
            topic: Topic {
                occasion: Some(deploy.version.to_string()),
                ..Kind::Deploy.of(stack)
            },
            severity: Severity::Warning,
            problem,
            consequence: "Its services may differ from its files.".to_owned(),
            remedy: format!("fix the cause and deploy again, or {back}"),
        });
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::{Timestamp, skep::StackLock};

    use super::*;

    fn written(mut record: Resource, age: i64) -> Resource {
        record.meta_mut().updated_at = Some(Timestamp {
            seconds: 1000 - age,
            nanos: 0,
        });
        record
    }

    #[test]
    fn an_old_lock_or_a_failure_without_services_may_come_from_an_adoption() {
        let mut facts = Facts::new(jiff::Timestamp::from_second(1000).unwrap());
        for (stack, outcome) in [
            ("again", Outcome::Done),
            ("failed", Outcome::Failed),
            ("returned", Outcome::Done),
        ] {
            let mut deploy = Deploy::default();
            deploy.revision.set_outcome(outcome);
            facts.deploys.insert(stack.to_owned(), deploy);
        }
        let locks = [("again", 99), ("live", 1), ("killed", 99)];
        let locks = locks.map(|(stack, age)| {
            written(
                resource::new(stack.into(), &StackLock::default(), Some(stack)),
                age,
            )
        });
        facts.interrupted_adoptions = abandoned(&facts, &locks);
        let mut findings = Vec::new();
        check(&facts, &mut findings);
        assert_eq!(
            Vec::from_iter(findings.into_iter().map(|finding| finding.problem)),
            ["again", "failed", "killed"].map(|stack| format!(
                "the adoption of the Compose project {stack} has not been completed"
            ))
        );
    }

    #[test]
    fn only_the_last_deploy_counts_and_a_live_one_is_not_interrupted() {
        use Outcome::{Done, Failed, Unfinished};
        for (outcomes, age, lock_age, expected) in [
            ([Failed, Done], 99, None, ""),
            (
                [Done, Failed],
                0,
                Some(0),
                "revision 10 of shop, deployed by me, has failed: no image",
            ),
            ([Done, Unfinished], 99, Some(1), ""),
            ([Done, Unfinished], 1, None, ""),
            ([Done, Unfinished], 99, Some(90), "was interrupted"),
            ([Done, Unfinished], 99, None, "was interrupted"),
        ] {
            let revisions = [10, 9].into_iter().zip(outcomes.into_iter().rev());
            let revisions = revisions.map(|(number, outcome)| {
                let revision = StackRevision {
                    number,
                    outcome: outcome.into(),
                    user: "me".into(),
                    error: "no image".into(),
                    ..Default::default()
                };
                written(
                    resource::new(format!("shop/{number}"), &revision, Some("shop")),
                    age,
                )
            });
            let lock = resource::new("shop".into(), &StackLock::default(), Some("shop"));
            let lock = lock_age.map(|age| written(lock, age));
            let mut facts = Facts::new(jiff::Timestamp::from_second(1000).unwrap());
            facts.deploys = last(&facts, lock.as_slice(), &Vec::from_iter(revisions));
            let mut findings = Vec::new();
            check(&facts, &mut findings);
            let found = String::from_iter(findings.into_iter().map(|finding| finding.problem));
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{found}"
            );
        }
    }
}
