//! Decides what an address that fails means for a deploy. This module does no I/O.

use std::time::Duration;

use skep_client::reachability::{AddressCheck, Cause, OUTDATED, OUTDATED_REMEDY, State};
use skep_model::{routes::rollback::may_weaken, service::container, volume};
use skep_proto::v1::{Service, ServiceSpec, update_config::FailureAction};

use crate::{Action, Plan, rules::has_health_check};

/// The time in which the proxy must load new routes, also on a starved server.
const RELOAD: Duration = Duration::from_secs(60);
/// The time in which each proxy gets a new route.
const ROUTE: Duration = Duration::from_secs(5);
/// The time for which a failure must last.
const CONFIRMATION: Duration = Duration::from_secs(10);
/// The time for which an application that starts may give errors.
const START: Duration = Duration::from_secs(60);
/// The age until which a task without a health check may listen only elsewhere. Its port for metrics can open first.
const OPENING: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Accept,
    Wait,
    Warn,
    Fail,
}

/// The state of an address before the deploy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    Absent,
    Working,
    Failing,
}

/// The part of the stack that the deploy has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Nothing,
    OtherServices,
    /// The service of the address. The repetition of a failed deploy counts too.
    Service,
}

/// Turns a check through an outdated proxy into a failure. The missing labels can also be those of an earlier deploy.
pub(super) fn fail_if_outdated(check: AddressCheck) -> AddressCheck {
    if check.outdated_seconds.is_none() {
        return check;
    }
    AddressCheck {
        state: State::Suspect.into(),
        problem: OUTDATED.to_owned(),
        remedy: OUTDATED_REMEDY.to_owned(),
        is_partial: false,
        ..check
    }
}

pub(super) struct Case<'a> {
    check: &'a AddressCheck,
    before: Before,
    change: Change,
    has_health_check: bool,
    /// Whether another address of the service works.
    has_working_sibling: bool,
}

impl<'a> Case<'a> {
    pub fn of(
        check: &'a AddressCheck,
        all: &[AddressCheck],
        baseline: Option<&[AddressCheck]>,
        plan: &Plan,
    ) -> Self {
        let step = plan.steps.iter().find(|step| step.name() == check.service);
        let is_same = |old: &&AddressCheck| {
            old.address == check.address && (!old.is_port || old.service == check.service)
        };
        Self {
            check,
            before: match baseline
                .unwrap_or_default()
                .iter()
                .find(is_same)
                .map(AddressCheck::state)
            {
                None => Before::Absent,
                Some(State::Up) => Before::Working,
                Some(_) => Before::Failing,
            },
            change: match (baseline, step) {
                (None, _) => Change::Nothing,
                (_, Some(step)) if step.action != Action::Keep || plan.changes_nothing() => {
                    Change::Service
                }
                _ => Change::OtherServices,
            },
            has_health_check: step.is_some_and(|step| has_health_check(&step.spec)),
            has_working_sibling: all
                .iter()
                .any(|other| other.service == check.service && other.state() == State::Up),
        }
    }

    /// `waited` is the time for which each check of the address has failed.
    pub fn decide(&self, waited: Duration, timeout: Duration) -> Decision {
        let (check, cause) = (self.check, self.check.cause());
        let (has_worked, is_changed) = (
            self.before == Before::Working,
            self.change == Change::Service,
        );
        match check.state() {
            State::Up => return Decision::Accept,
            _ if check.outdated_seconds.is_some() => {
                return if waited < RELOAD.min(timeout) {
                    Decision::Wait
                } else {
                    Decision::Fail
                };
            }
            // Many images have a port for an optional feature, and a slow start must not delay the deploy.
            State::Unused if !has_worked => {
                let is_news = self.before == Before::Absent || !self.has_working_sibling;
                return if is_changed && is_news && cause == Cause::Setting {
                    Decision::Warn
                } else {
                    Decision::Accept
                };
            }
            _ if !has_worked && (!is_changed || check.is_port) => return Decision::Warn,
            _ => {}
        }
        let slowest = 2 * Duration::from_secs(check.slowest_start_seconds);
        let (start, opening) = (START.max(slowest), OPENING.max(slowest));
        let is_opening =
            !self.has_health_check && Duration::from_secs(check.task_age_seconds) < opening;
        let limit = match (cause, self.before) {
            (Cause::Route, _) => ROUTE,
            (Cause::NotReady, Before::Working) => timeout,
            (Cause::NotReady | Cause::Application, Before::Working | Before::Absent) => start,
            (Cause::Setting, _) if is_opening => opening,
            _ => CONFIRMATION,
        };
        match cause {
            _ if waited < limit.min(timeout) => Decision::Wait,
            Cause::Proxy => Decision::Warn,
            Cause::Network if !is_changed => Decision::Warn,
            Cause::Setting => Decision::Fail,
            _ if has_worked => Decision::Fail,
            _ => Decision::Warn,
        }
    }
}

/// The reason why a deploy does not undo its update of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the new version may have changed its data")]
    Data,
    #[error("that could weaken its protection")]
    Protection,
    #[error("its failure_action is not rollback")]
    Policy,
}

/// Returns the spec that a service has had before this deploy has updated it. A rollback is never undone.
pub(super) fn replaced<'a>(service: &'a Service, plan: &Plan) -> Option<&'a ServiceSpec> {
    let mut steps = plan
        .steps
        .iter()
        .filter(|step| matches!(step.action, Action::Update(_)));
    let is_updated = plan.rollback_to.is_none()
        && steps.any(|step| step.name() == service.spec().annotations().name);
    service.previous_spec.as_ref().filter(|_| is_updated)
}

pub(super) fn obstacle(old: &ServiceSpec, new: &ServiceSpec) -> Option<Obstacle> {
    let mut mounts = container(new.task())
        .into_iter()
        .flat_map(|container| &container.mounts);
    if mounts.any(volume::holds_data) {
        Some(Obstacle::Data)
    } else if may_weaken(new, old) {
        Some(Obstacle::Protection)
    } else {
        let action = new.update.map(|update| update.failure_action());
        (action != Some(FailureAction::Rollback)).then_some(Obstacle::Policy)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::v1::{ContainerSpec, Mount, UpdateConfig, mount::Type, task_spec::Runtime};

    use super::{Before::*, Cause::*, Decision::*, *};

    /// Returns the first decision that is not to wait, and its time in seconds.
    fn outcome(
        mut check: AddressCheck,
        before: Before,
        change: Change,
        has_health_check: bool,
    ) -> (Decision, u64) {
        let decisions = (0..).map(|seconds| {
            check.task_age_seconds = seconds + 5;
            let case = Case {
                check: &check,
                before,
                change,
                has_health_check,
                has_working_sibling: false,
            };
            (
                case.decide(Duration::from_secs(seconds), Duration::from_secs(600)),
                seconds,
            )
        });
        decisions
            .into_iter()
            .find(|(decision, _)| *decision != Wait)
            .unwrap()
    }

    fn failing(state: State, cause: Cause) -> AddressCheck {
        AddressCheck {
            state: state.into(),
            cause: cause.into(),
            is_port: state == State::Unused,
            ..Default::default()
        }
    }

    #[test]
    fn a_deploy_fails_if_it_breaks_an_address_and_waits_for_a_slow_start() {
        for (cause, before, change, has_health_check, expected) in [
            (Setting, Working, Change::Service, true, (Fail, 10)),
            (Setting, Working, Change::Service, false, (Fail, 115)),
            (Setting, Absent, Change::Service, true, (Fail, 10)),
            (Setting, Failing, Change::OtherServices, true, (Warn, 0)),
            (Setting, Absent, Change::Nothing, true, (Warn, 0)),
            (NotReady, Working, Change::Service, false, (Fail, 600)),
            (NotReady, Absent, Change::Service, false, (Warn, 60)),
            (
                Application,
                Working,
                Change::OtherServices,
                true,
                (Fail, 60),
            ),
            (Application, Failing, Change::Service, true, (Warn, 10)),
            (Route, Working, Change::Service, true, (Fail, 5)),
            (Network, Working, Change::OtherServices, true, (Warn, 10)),
            (Proxy, Working, Change::Service, true, (Warn, 10)),
        ] {
            let found = outcome(
                failing(State::Suspect, cause),
                before,
                change,
                has_health_check,
            );
            assert_eq!(found, expected, "{cause:?} {before:?} {change:?}");
        }
        let slow = AddressCheck {
            slowest_start_seconds: 100,
            ..failing(State::Starting, Application)
        };
        assert_eq!(outcome(slow, Working, Change::Service, false), (Fail, 200));
    }

    #[test]
    fn an_answer_through_an_outdated_proxy_does_not_count() {
        for change in [Change::Service, Change::OtherServices, Change::Nothing] {
            for (outdated_seconds, expected) in [(Some(0), (Fail, 60)), (Option::None, (Accept, 0))]
            {
                let check = fail_if_outdated(AddressCheck {
                    outdated_seconds,
                    ..Default::default()
                });
                assert_eq!(outcome(check, Working, change, true), expected);
            }
        }
    }

    #[test]
    fn a_port_that_has_never_listened_neither_delays_nor_fails_a_deploy() {
        for (cause, change, expected) in [
            (Setting, Change::Service, Warn),
            (NotReady, Change::Service, Accept),
            (Setting, Change::Nothing, Accept),
        ] {
            assert_eq!(
                outcome(failing(State::Unused, cause), Absent, change, false),
                (expected, 0)
            );
        }
    }

    #[test]
    fn a_rollback_keeps_data_and_protection() {
        let spec = |labels: &[(&str, &str)], volumes: &[&str]| {
            let update = UpdateConfig {
                failure_action: FailureAction::Rollback.into(),
                ..Default::default()
            };
            let mut spec = ServiceSpec {
                update: Some(update),
                ..Default::default()
            };
            let all = [("skep.domain", "a.example"), ("skep.domain.port", "80")]
                .iter()
                .chain(labels);
            spec.annotations_mut().labels = all
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect();
            let mount = |name: &&str| Mount {
                r#type: Type::Volume.into(),
                source: (*name).into(),
                ..Default::default()
            };
            let container = ContainerSpec {
                mounts: volumes.iter().map(mount).collect(),
                ..Default::default()
            };
            spec.task_mut().runtime = Some(Runtime::Container(container));
            spec
        };
        let login = [
            ("traefik.enable", "true"),
            ("traefik.http.routers.a.rule", "Host(`a.example`)"),
            ("traefik.http.routers.a.middlewares", "login@file"),
        ];
        let old = spec(&[], &[]);
        let is_harmless = |old: &ServiceSpec, new: &ServiceSpec| obstacle(old, new).is_none();
        assert!(is_harmless(&old, &spec(&[("skep.domain.port", "81")], &[])));
        assert!(is_harmless(&spec(&login, &[]), &spec(&login, &[])));
        assert!(!is_harmless(&old, &spec(&[], &["data"])));
        assert!(!is_harmless(
            &old,
            &spec(&[("skep.domain.password", "staff")], &[])
        ));
        assert!(!is_harmless(&old, &spec(&login, &[])));
        let users = |users| {
            spec(
                &[("traefik.http.middlewares.m.basicauth.users", users)],
                &[],
            )
        };
        assert!(!is_harmless(&users("a:b,c:d"), &users("a:b")));
        let mut bypassed = spec(&login, &[]);
        bypassed
            .endpoint
            .get_or_insert_default()
            .ports
            .push(Default::default());
        assert!(!is_harmless(&bypassed, &spec(&login, &[])));
        assert!(!is_harmless(
            &old,
            &ServiceSpec {
                update: Option::None,
                ..old.clone()
            }
        ));
    }
}
