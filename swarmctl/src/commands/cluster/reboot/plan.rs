//! Decides whether a reboot may begin, in which order, and what it takes down. This module does no I/O.

use skep_client::quorum::Waiver;
use skep_model::{
    https::PROXY,
    quorum::{Group, Member},
    service::is_global,
};
use skep_proto::{
    skep::{ServiceTaskForecast, task_forecast::Action},
    v1::{Service, Task, restart_policy::RestartCondition, update_config::UpdateOrder},
};

use super::{applications::Applications, progress};
use crate::{
    commands::members,
    servers::{Findings, View, order},
};

/// The names of the services that a server's reboot interrupts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Effects {
    /// They have no running task until the server is back.
    pub down: Vec<String>,
    /// They stop on this server before they start on another one.
    pub paused: Vec<String>,
}

/// Returns the position of a node. An interrupted one comes first, because the others need it back.
/// The nodes that a degraded quorum depends on come last, because the reboot may repair its missing member.
pub(super) fn rank(view: &View, groups: &[Group], node_id: &str) -> impl Ord + use<> {
    (
        !progress::is_interrupted(view, node_id),
        Waiver::default().obstacle(groups, node_id).is_some(),
        order::rank(view, node_id),
    )
}

/// Checks that the nodes with these IDs can be rebooted.
pub(super) fn check(
    view: &View,
    ids: &[&str],
    applications: &Applications,
    findings: &mut Findings,
) {
    let interrupted = Vec::from_iter(
        view.nodes
            .iter()
            .map(|node| node.id.as_str())
            .filter(|id| progress::is_interrupted(view, id)),
    );
    for id in &interrupted {
        if !ids.contains(id) && view.check_up(id, false).is_ok() {
            findings.error(
                view.name(id),
                "an earlier reboot has stopped at this server; name it too",
            );
        }
    }
    for id in ids.iter().filter(|id| !progress::is_done(view, id)) {
        if let Err(problem) = order::check_quorum(view, id, &interrupted) {
            findings.error(view.name(id), problem);
        } else if view.member(id).is_some() && view.members.len() < 3 {
            findings.warn(
                view.name(id),
                "with fewer than three managers, no task is replaced while this one reboots",
            );
        }
        for volume in applications
            .unbound
            .iter()
            .filter(|volume| volume.node_id == *id)
        {
            let text = format!(
                "a task would start on another server without its volume {}; run `swarmctl volume bind` first",
                volume.name
            );
            findings.error(view.name(id), text);
        }
    }
    // The turn of an interrupted server ends with a wait for the applications.
    if let Some(problem) = applications.problem().filter(|_| interrupted.is_empty()) {
        findings.error(
            "applications",
            format!("{problem}. Repair that service, or name it with --ignore"),
        );
    }
}

/// Checks that the reboot of a node leaves each quorum without one member at most. `forecast` is that of its drain.
pub(super) fn check_members(
    groups: &[Group],
    node_id: &str,
    forecast: &[ServiceTaskForecast],
    waiver: &Waiver,
) -> Result<(), String> {
    members::check(groups, node_id, waiver)?;
    for group in groups.iter().filter(|_| !waiver.is_given) {
        let stays = |member: &&Member| !slot_moves(&member.service_id, member.slot, forecast);
        if let [one, other, ..] = Vec::from_iter(group.on(node_id).filter(stays))[..] {
            return Err(format!(
                "{} and {} of the quorum {} would be down together; move one to another server, or add --ignore-quorum",
                one.name, other.name, one.group
            ));
        }
    }
    Ok(())
}

/// Whether the forecast of a drain lets a task run on another node.
pub(super) fn moves(task: &Task, forecast: &[ServiceTaskForecast]) -> bool {
    slot_moves(&task.service_id, task.slot, forecast)
}

fn slot_moves(service_id: &str, slot: u64, forecast: &[ServiceTaskForecast]) -> bool {
    let own = forecast
        .iter()
        .filter(|change| change.service_id == service_id);
    let mut changes = own.flat_map(|change| &change.task);
    changes.any(|change| {
        change.slot == slot && change.action() == Action::Move && change.reason.is_empty()
    })
}

/// Returns what the reboot of a node does to the services whose tasks all run there.
pub(super) fn effects(
    applications: &Applications,
    node_id: &str,
    forecast: &[ServiceTaskForecast],
) -> Effects {
    let mut effects = Effects::default();
    for service in &applications.services {
        let (name, tasks) = (
            &service.spec().annotations().name,
            Vec::from_iter(applications.running(service)),
        );
        if tasks.is_empty() || tasks.iter().any(|task| task.node_id != node_id) {
            continue;
        }
        let moving = tasks.iter().filter(|task| moves(task, forecast)).count();
        if applications
            .standbys
            .iter()
            .any(|standby| standby.services.contains(name))
        {
            effects.paused.push(name.clone());
        } else if moving == 0 || is_global(service.spec()) {
            let note = if name == PROXY {
                " (the proxy of all domains)"
            } else if restarts(service) {
                ""
            } else {
                " (its restart policy keeps it down)"
            };
            effects.down.push(format!("{name}{note}"));
        } else if tasks.len() == 1 && !starts_first(service) {
            effects.paused.push(name.clone());
        }
    }
    effects
}

fn restarts(service: &Service) -> bool {
    let policy = service.spec().task().restart.as_ref();
    policy.is_none_or(|policy| policy.condition() != RestartCondition::None)
}

fn starts_first(service: &Service) -> bool {
    let update = service.spec().update.as_ref();
    update.is_some_and(|update| update.order() == UpdateOrder::StartFirst)
}

#[cfg(test)]
mod tests {
    use skep_proto::{
        skep::{Standby, StandbyPoint, TaskForecast, VolumeRecord},
        v1::{ReplicatedService, TaskState, node_spec::Availability, service_spec::Mode},
    };

    use super::{
        super::progress::{Progress, Stage},
        *,
    };

    /// Returns running services. Each has its name, and the node of each replica.
    fn applications(services: &[(&str, &[&str])]) -> Applications {
        let mut all = Applications::default();
        for (name, nodes) in services {
            let mut service = Service {
                id: (*name).to_owned(),
                ..Service::default()
            };
            service.spec_mut().annotations_mut().name = (*name).to_owned();
            service.spec_mut().mode = Some(Mode::Replicated(ReplicatedService {
                replicas: nodes.len() as u64,
            }));
            all.services.push(service);
            for (node, slot) in nodes.iter().zip(1..) {
                let mut task = Task {
                    service_id: (*name).to_owned(),
                    node_id: (*node).to_owned(),
                    slot,
                    ..Task::default()
                };
                task.status_mut().set_state(TaskState::Running);
                all.tasks.push(task);
            }
        }
        all
    }

    fn checked(view: &View, applications: &Applications) -> Findings {
        let mut findings = Findings::default();
        check(view, &["n1", "n2"], applications, &mut findings);
        findings
    }

    #[test]
    fn only_services_without_a_task_elsewhere_are_named() {
        let mut all = applications(&[
            ("web", &["n1", "n2"]),
            ("queue", &["n1"]),
            ("files", &["n1"]),
            ("db", &["n1"]),
        ]);
        all.standbys.push(Standby {
            services: vec!["db".to_owned()],
            ..Standby::default()
        });
        let moved = TaskForecast {
            slot: 1,
            action: Action::Move.into(),
            ..TaskForecast::default()
        };
        let forecast = [ServiceTaskForecast {
            service_id: "queue".to_owned(),
            task: Some(moved),
        }];
        let found = effects(&all, "n1", &forecast);
        assert_eq!(
            (found.down.join(" "), found.paused.join(" ")),
            ("files".to_owned(), "queue db".to_owned())
        );
        assert_eq!(effects(&all, "n2", &[]), Effects::default());
    }

    #[test]
    fn a_reboot_begins_only_with_a_quorum_whole_applications_and_bound_volumes() {
        let whole = || applications(&[("web", &["n1", "n2"])]);
        assert_eq!(checked(&View::of("LMM"), &whole()), Findings::default());
        assert!(checked(&View::of("LMm"), &whole()).errors[0].contains("quorum"));
        let mut broken = whole();
        broken.tasks.pop();
        checked(&View::of("LMM"), &broken).assert_error("web lacks a replica");
        let mut behind = whole();
        behind.standbys.push(Standby {
            answered: true,
            point: Some(StandbyPoint::default()),
            ..Standby::default()
        });
        checked(&View::of("LMM"), &behind).assert_error("not up to date");
        let mut unbound = whole();
        unbound.unbound.push(VolumeRecord {
            node_id: "n2".to_owned(),
            ..VolumeRecord::default()
        });
        checked(&View::of("LMM"), &unbound).assert_error("volume bind");
    }

    #[test]
    fn a_reboot_takes_one_member_of_a_quorum_down_at_most() {
        let groups = |nodes: &[&str], letters: &str| {
            let mut all = applications(&[("db", nodes)]);
            let labels = &mut all.services[0].spec_mut().annotations_mut().labels;
            labels.insert("skep.quorum".to_owned(), "db".to_owned());
            Group::all(&all.services, &all.tasks, &View::of(letters).nodes)
        };
        let mut waiver = Waiver::default();
        let degraded = groups(&["n1", "n2", "n3"], "LMm");
        let refusal = check_members(&degraded, "n1", &[], &waiver).unwrap_err();
        assert!(refusal.contains("db.3 is down"), "{refusal}");
        assert_eq!(check_members(&degraded, "n3", &[], &waiver), Ok(()));

        let crowded = groups(&["n1", "n1", "n2"], "LMM");
        let refusal = check_members(&crowded, "n1", &[], &waiver).unwrap_err();
        assert!(refusal.starts_with("db.1 and db.2"), "{refusal}");
        let forecast = [ServiceTaskForecast {
            service_id: "db".to_owned(),
            task: Some(TaskForecast {
                slot: 1,
                action: Action::Move.into(),
                ..TaskForecast::default()
            }),
        }];
        assert_eq!(check_members(&crowded, "n1", &forecast, &waiver), Ok(()));

        waiver.is_given = true;
        waiver.members.push(degraded[0].members[2].clone());
        for groups in [degraded, crowded] {
            assert_eq!(check_members(&groups, "n1", &[], &waiver), Ok(()));
        }
    }

    #[test]
    fn the_server_of_a_failed_member_comes_first_even_if_it_is_the_leader() {
        let (view, mut all) = (
            View::of("LMM"),
            applications(&[("db", &["n1", "n2", "n3"])]),
        );
        let labels = &mut all.services[0].spec_mut().annotations_mut().labels;
        labels.insert("skep.quorum".to_owned(), "db".to_owned());
        let is_first = |all: &Applications| {
            let groups = Group::all(&all.services, &all.tasks, &view.nodes);
            rank(&view, &groups, "n1") < rank(&view, &groups, "n2")
        };
        assert!(!is_first(&all));
        all.tasks[0].status_mut().set_state(TaskState::Failed);
        assert!(is_first(&all));
    }

    #[test]
    fn an_interrupted_server_comes_first_and_may_have_left_tasks_waiting() {
        let (mut view, mut waiting) = (View::of("LMM"), applications(&[("db", &["n1"])]));
        waiting.tasks[0].status_mut().set_state(TaskState::Pending);
        Progress::new(Stage::Draining, Availability::Active).store(view.nodes[0].spec_mut());
        assert_eq!(checked(&view, &waiting), Findings::default());
        assert!(rank(&view, &[], "n1") < rank(&view, &[], "n2"));
    }
}
