//! The revision to which a rollback returns, and what it leaves alone.

use super::*;
use crate::order::Stages;

fn file(version: usize) -> String {
    format!(
        "services:
          migrate: {{image: 'app:{version}', deploy: {{mode: replicated-job}}}}
          web: {{image: 'app:{version}', depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
    )
}

/// Returns a cluster with one deploy of another version for each outcome.
fn deployed(outcomes: &[Outcome]) -> Cluster {
    let mut cluster = Cluster::new();
    for (index, outcome) in outcomes.iter().enumerate() {
        let plan = cluster.plan(&file(index + 1), Choices::default()).unwrap();
        cluster.apply(&plan, *outcome);
    }
    cluster
}

pub(super) fn rollback(cluster: &Cluster, number: Option<u64>) -> Result<Plan, Error> {
    let revision = history::earlier(&cluster.0, number)?;
    Plan::rollback(&cluster.0, revision, revision.spec().clone(), false)
}

#[test]
fn the_changes_of_a_revision_name_services_and_settings() {
    let cluster = Cluster::after(&[
        "services: {db: {image: db}, old: {image: a}, web: {image: 'web:1', environment: {KEY: a}}}",
        "services: {db: {image: db}, new: {image: a}, web: {image: 'web:2', environment: {KEY: b}}}",
    ]);
    let [first, second] = &cluster.0.history[..] else {
        panic!("{:?}", cluster.0.history)
    };
    let changes = history::changes(second, Some(first)).unwrap();
    let names = Vec::from_iter(changes.iter().map(|change| change.service));
    assert_eq!(names, ["shop_new", "shop_old", "shop_web"]);
    assert!(changes[0].old.is_none() && changes[1].new.is_none());
    assert_eq!(changes[2].settings(), ["image", "environment"]);
    assert_eq!(history::changes(first, None).unwrap().len(), 3);
    assert!(history::changes(second, None).is_none());
}

#[test]
fn a_rollback_returns_to_the_last_revision_that_has_worked() {
    use Outcome::*;
    for (outcomes, asked, expected) in [
        (&[Done, Done, Done][..], None, Some(2)),
        (&[Done, Failed, Done], None, Some(1)),
        (&[Done, Done, Failed], None, Some(2)),
        (&[Detached, Failed, Unfinished], None, Some(1)),
        (&[Done], None, None),
        (&[Failed, Failed], None, None),
        (&[Failed, Done], Some(1), Some(1)),
        (&[Done, Done], Some(7), None),
    ] {
        let found = rollback(&deployed(outcomes), asked).ok();
        assert_eq!(
            found.and_then(|plan| plan.rollback_to),
            expected,
            "{outcomes:?}"
        );
    }
}

#[test]
fn a_rollback_neither_runs_a_job_nor_waits_for_it() {
    let plan = rollback(&deployed(&[Outcome::Done; 2]), None).unwrap();
    assert_eq!(actions(&plan), [r#"web Update(["image"])"#]);
    assert!(Stages::new(&plan, []).is_due(&plan.steps[0]));
}

#[test]
fn only_a_deploy_waits_for_a_service_that_it_keeps() {
    let file = |version: u32| {
        format!(
            "services: {{db: {{image: db}}, web: {{image: 'app:{version}', depends_on: [db]}}}}"
        )
    };
    let cluster = Cluster::after(&[&file(1), &file(2)]);
    let is_web_due = |plan: Plan| Stages::new(&plan, []).is_due(&plan.steps[1]);
    assert!(!is_web_due(
        cluster.plan(&file(3), Choices::default()).unwrap()
    ));
    assert!(is_web_due(rollback(&cluster, None).unwrap()));
}

#[test]
fn a_full_history_keeps_the_revision_of_a_failed_rollback() {
    let mut cluster = deployed(&[Outcome::Done; 10]);
    cluster.apply(&rollback(&cluster, Some(1)).unwrap(), Outcome::Failed);
    history::take_old(&mut cluster.0.history);
    assert_eq!(rollback(&cluster, None).unwrap().rollback_to, Some(1));
}

#[test]
fn a_repeated_rollback_keeps_its_revision_until_it_has_succeeded() {
    use Outcome::*;
    for (outcome, expected) in [(Unfinished, 2), (Failed, 2), (Done, 1)] {
        let mut cluster = deployed(&[Outcome::Done; 3]);
        cluster.apply(&rollback(&cluster, None).unwrap(), outcome);
        assert_eq!(
            rollback(&cluster, None).unwrap().rollback_to,
            Some(expected)
        );
    }
}
