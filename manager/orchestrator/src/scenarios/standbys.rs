//! Standby copies, leases and failovers.

use std::{collections::BTreeMap, time::Duration};

use skep_model::{
    disk_fault, executor, features, labels,
    reason::Hold,
    volume::standby::{LEASE, MARGIN},
};
use skep_proto::{
    skep::{Blob, StandbyPoint, standby_record::State},
    v1::{Cluster, Node, NodeRole, Service, TaskState, node_spec::Availability, node_status},
};
use skep_store::Task;

use super::{
    SECOND,
    health::{report, stall},
    volumes::{commit, nodes, world},
};
use crate::{
    leftovers::Leftovers,
    reconciler::Plan,
    standbys::{self, Duty, Leases, Next, Pace, Protected, Standby, check_loss},
    volumes::{
        self, Cause, Switch,
        replacements::{self, Refusal},
    },
    world::{SERVICE, World},
};

fn label(world: &mut World, name: &str, value: Option<&str>) {
    world.change::<Service>(SERVICE, |service| {
        let labels = &mut service.spec_mut().annotations_mut().labels;
        labels.remove(name);
        labels.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    });
    world.rest();
}

fn protected(world: &World) -> Protected {
    let [one] = standbys::protected(&world.snapshot()).try_into().unwrap();
    one
}

fn arrange(world: &mut World, is_lost: bool) -> Result<Standby, String> {
    let plan = protected(world).arrange(&world.snapshot(), is_lost, world.now(), |_| true)?;
    commit(world, plan);
    Ok(protected(world).standby(&world.snapshot()).unwrap())
}

fn duty(world: &World) -> Duty {
    protected(world).duty(&world.snapshot(), world.now())
}

fn is_impossible(world: &World, word: &str) -> bool {
    matches!(duty(world), Duty::Impossible(why) if why.contains(word))
}

fn lose(world: &mut World, id: &str) {
    world.node_state(id, node_status::State::Down);
    world.pass(10 * SECOND);
}

/// Returns three managers with a database on `n0`, which has a standby.
fn with_standby() -> World {
    let mut world = world(1, &["data", "wal"]);
    for id in ["n0", "n1", "n2"] {
        world.change::<Node>(id, |node| {
            node.set_role(NodeRole::Manager);
            let engine = node
                .description
                .get_or_insert_default()
                .engine
                .get_or_insert_default();
            engine
                .labels
                .insert(features::FEATURES.to_owned(), features::of_this_version());
        });
    }
    label(&mut world, labels::STANDBY.name, Some("1m"));
    arrange(&mut world, false).unwrap();
    world
}

/// Also allows a failover, and returns the task that has a lease.
fn with_lease() -> (World, Vec<String>) {
    let mut world = with_standby();
    label(&mut world, labels::FAILOVER.name, Some("2m"));
    let Duty::Fence(ids) = duty(&world) else {
        panic!("{:?}", duty(&world))
    };
    let plan = protected(&world)
        .record_leases(&world.snapshot(), &ids)
        .unwrap();
    commit(&mut world, plan);
    assert_eq!(duty(&world), Duty::Nothing);
    (world, ids)
}

fn tidy(world: &mut World) {
    let snapshot = world.snapshot();
    let granted = Vec::from_iter(snapshot.all::<Task>().map(|task| task.id.clone()));
    commit(
        world,
        standbys::tidy(&snapshot, &standbys::protected(&snapshot), &granted),
    );
}

/// Treats each standby as surpassed.
fn retire(world: &mut World) {
    for standby in standbys::all(&world.snapshot()) {
        let plan = standbys::retire(&world.snapshot(), &standby.id).unwrap();
        commit(world, plan);
    }
}

fn fail_over(world: &mut World) {
    let (Protected { group, .. }, standby) = (
        protected(world),
        protected(world).standby(&world.snapshot()).unwrap(),
    );
    let copies = group.names.iter().map(|name| (&**name, &*group.node_id));
    let held = volumes::hold(&world.snapshot(), copies, &Hold::Replacement).unwrap();
    commit(world, held);
    let switches = Vec::from_iter(group.names.iter().map(|name| Switch {
        name: name.clone(),
        from: Some(group.node_id.clone()),
        to: standby.node_id.clone(),
        stored: 0,
        cause: Cause::Replacement,
    }));
    let mut plan = volumes::switch(&world.snapshot(), &switches, "staged").unwrap();
    standbys::promote(&world.snapshot(), &standby.id, &mut plan).unwrap();
    commit(world, plan);
    world.pass(10 * SECOND);
}

fn states(world: &World) -> Vec<State> {
    let mut states = Vec::from_iter(
        standbys::all(&world.snapshot())
            .iter()
            .map(|standby| standby.state()),
    );
    states.sort();
    states
}

#[test]
fn volumes_that_move_together_share_one_standby_on_another_node() {
    let mut world = with_standby();
    let first = arrange(&mut world, false).unwrap();
    assert_eq!(first.volumes, ["data", "wal"]);
    assert_ne!(first.node_id, "n0");
    assert_eq!(states(&world), [State::Active]);
}

#[test]
fn a_lost_standby_is_replaced_and_deleted_only_after_its_successor_has_a_point() {
    let mut world = with_standby();
    let first = arrange(&mut world, false).unwrap();
    lose(&mut world, &first.node_id);
    assert_eq!(arrange(&mut world, false).unwrap().id, first.id);
    let second = arrange(&mut world, true).unwrap();
    assert!(![&*first.node_id, "n0"].contains(&&*second.node_id));
    tidy(&mut world);
    assert_eq!(states(&world), [State::Active, State::Replaced]);
    world.availability(&second.node_id, Availability::Drain);
    assert_eq!(
        arrange(&mut world, true).unwrap().id,
        second.id,
        "no other node suits"
    );
    world.node_state(&first.node_id, node_status::State::Ready);
    assert_eq!(
        arrange(&mut world, true).unwrap().id,
        first.id,
        "it has most of the data"
    );
    retire(&mut world);
    assert_eq!(states(&world), [State::Active, State::Discarded]);
}

#[test]
fn each_standby_remembers_an_empty_original_until_it_has_a_later_point() {
    let mut world = with_standby();
    let first = arrange(&mut world, false).unwrap();
    lose(&mut world, &first.node_id);
    let second = arrange(&mut world, true).unwrap();
    let empty = ["data", "another"].map(String::from);
    let plan = standbys::note_empty(&world.snapshot(), &empty).unwrap();
    commit(&mut world, plan);
    let again = standbys::note_empty(&world.snapshot(), &empty).unwrap();
    assert_eq!(again.writes, []);
    for (empty, expected) in [(&empty[..], &["data"][..]), (&[], &[])] {
        let plan = standbys::note_point(&world.snapshot(), &second.id, empty).unwrap();
        commit(&mut world, plan);
        let emptied = |id| {
            standbys::find(&world.snapshot(), id)
                .unwrap()
                .emptied
                .clone()
        };
        assert_eq!(emptied(&first.id), ["data"]);
        assert_eq!(emptied(&second.id), expected);
    }
}

#[test]
fn nothing_changes_while_the_original_is_down_or_a_manager_is_older() {
    let mut world = with_standby();
    world.change::<Node>("n2", |node| {
        node.description.get_or_insert_default().engine = None
    });
    assert!(arrange(&mut world, true).unwrap_err().contains("upgrade"));
    let mut world = with_standby();
    lose(&mut world, "n0");
    assert!(arrange(&mut world, true).unwrap_err().contains("is down"));
    let reason = world.tasks().last().unwrap().status().err.clone();
    assert!(reason.contains("swarmctl volume failover data"), "{reason}");
}

#[test]
fn a_standby_outlives_its_label_and_goes_with_the_last_of_its_volumes() {
    let mut world = with_standby();
    label(&mut world, labels::STANDBY.name, None);
    retire(&mut world);
    for (name, expected) in [("data", State::Active), ("wal", State::Discarded)] {
        let mut plan = volumes::forget(&world.snapshot(), name, "n0");
        standbys::discard_orphans(&world.snapshot(), name, "n0", &mut plan).unwrap();
        commit(&mut world, plan);
        assert_eq!(states(&world), [expected]);
    }
}

#[test]
fn the_tasks_continue_on_the_standby_and_the_old_ones_get_no_lease_again() {
    let (mut world, ids) = with_lease();
    let (mut leases, to) = (
        Leases::default(),
        arrange(&mut world, false).unwrap().node_id.clone(),
    );
    assert_eq!(
        leases.end(&ids),
        LEASE + MARGIN,
        "an earlier leader may have granted one"
    );
    assert_eq!(
        leases
            .renew(&world.snapshot(), "n0", ids.clone(), 7 * SECOND)
            .granted,
        ids
    );
    assert_eq!(
        leases.renew(&world.snapshot(), "n1", ids.clone(), 9 * SECOND),
        Default::default()
    );
    assert_eq!(leases.end(&ids), 7 * SECOND + LEASE + MARGIN);
    lose(&mut world, "n0");
    tidy(&mut world);
    assert_eq!(duty(&world), Duty::FailOver(ids.clone()));
    leases.revoke(&ids);
    assert_eq!(
        leases.renew(&world.snapshot(), "n0", ids.clone(), 40 * SECOND),
        Default::default()
    );
    fail_over(&mut world);
    tidy(&mut world);
    leases.restore(&ids);
    assert_eq!(
        leases.renew(&world.snapshot(), "n0", ids.clone(), 50 * SECOND),
        Default::default()
    );
    assert!(nodes(&world).contains(&to), "{:?}", world.states());
    assert!(![&*to, "n0"].contains(&&*arrange(&mut world, false).unwrap().node_id));
}

#[test]
fn a_promoted_standby_gets_no_round_until_its_node_has_parted_it_from_the_volumes() {
    let (mut world, _) = with_lease();
    let id = arrange(&mut world, false).unwrap().id.clone();
    lose(&mut world, "n0");
    fail_over(&mut world);
    assert!(standbys::find(&world.snapshot(), &id).is_err());
    let plan = standbys::cleared(&world.snapshot(), &id).unwrap();
    commit(&mut world, plan);
    assert_eq!(states(&world), [State::Replaced]);
    retire(&mut world);
    let plan = standbys::cleared(&world.snapshot(), &id).unwrap();
    assert!(plan.writes.is_empty(), "a late answer has revived it");
}

#[test]
fn no_failover_is_automatic_without_a_lease_or_after_an_orderly_stop() {
    let mut world = with_standby();
    lose(&mut world, "n0");
    assert_eq!(duty(&world), Duty::Nothing);
    label(&mut world, labels::FAILOVER.name, Some("2m"));
    assert!(is_impossible(&world, "no lease"), "{:?}", duty(&world));

    let (mut world, _) = with_lease();
    world.scale(0);
    world.rest();
    lose(&mut world, "n0");
    world.scale(1);
    world.pass(10 * SECOND);
    assert!(
        is_impossible(&world, "stopped cleanly"),
        "{:?}",
        duty(&world)
    );
}

#[test]
fn a_node_that_is_lost_during_a_restart_delay_fails_over_unless_it_has_shut_down() {
    for (last_state, has_announced, fails_over) in [
        (TaskState::Failed, false, true),
        (TaskState::Failed, true, false),
        (TaskState::Shutdown, false, false),
    ] {
        let (mut world, ids) = with_lease();
        world.change::<Cluster>("cluster", |cluster| {
            cluster
                .spec_mut()
                .orchestration_mut()
                .task_history_retention_limit = 5
        });
        world.change::<Task>(&ids[0], |task| task.status_mut().set_state(last_state));
        world.settle();
        world.change::<Node>("n0", |node| {
            let engine = node.description.as_mut().unwrap().engine.as_mut().unwrap();
            let label = (
                executor::UNAVAILABLE.to_owned(),
                "the server shuts down".to_owned(),
            );
            engine.labels.extend(has_announced.then_some(label));
        });
        lose(&mut world, "n0");
        let duty = duty(&world);
        assert_eq!(
            matches!(duty, Duty::FailOver(_)),
            fails_over,
            "{last_state:?} {duty:?}"
        );
        assert_eq!(
            protected(&world).crashed_at(&world.snapshot()).is_some(),
            fails_over
        );
    }
}

#[test]
fn a_faulty_disk_costs_the_lease_only_if_a_healthy_standby_can_take_over() {
    let (mut world, ids) = with_lease();
    let target = protected(&world)
        .standby(&world.snapshot())
        .unwrap()
        .node_id
        .clone();
    report(
        &mut world,
        "n0",
        disk_fault::DIRECTORY_DISK,
        Some("stalled /srv/backups"),
    );
    assert_eq!(duty(&world), Duty::Nothing);
    stall(&mut world, "n0");
    stall(&mut world, &target);
    assert!(is_impossible(&world, "cannot run the tasks"));
    report(&mut world, &target, disk_fault::NODE_DISK, None);
    assert_eq!(duty(&world), Duty::Revoke(ids.clone()));

    let orphans = protected(&world).orphan_tasks(&world.snapshot(), world.now());
    commit(&mut world, orphans);
    for _ in 0..2 {
        protected(&world)
            .check_failover(&world.snapshot(), &ids, world.now())
            .unwrap();
        world.settle();
    }
    fail_over(&mut world);
    assert_eq!(nodes(&world), [target]);
}

#[test]
fn a_faulty_disk_fails_over_a_crashed_task_but_not_a_stopped_service() {
    let (mut world, ids) = with_lease();
    stall(&mut world, "n0");
    world.change::<Task>(&ids[0], |task| {
        task.status_mut().set_state(TaskState::Failed)
    });
    world.pass(10 * SECOND);
    assert_eq!(duty(&world), Duty::Revoke(Vec::new()));
    world.scale(0);
    world.rest();
    let duties = standbys::protected(&world.snapshot()).into_iter();
    assert!(
        duties
            .map(|volumes| volumes.duty(&world.snapshot(), world.now()))
            .all(|duty| duty == Duty::Nothing)
    );
}

#[test]
fn a_lease_is_released_only_after_the_store_has_stopped_counting_on_it() {
    let (mut world, ids) = with_lease();
    let mut leases = Leases::default();
    world.change::<Node>("n2", |node| node.set_role(NodeRole::Worker));
    assert!(is_impossible(&world, "3 managers"));
    assert_eq!(
        leases
            .renew(&world.snapshot(), "n0", ids.clone(), SECOND)
            .granted,
        ids
    );
    tidy(&mut world);
    assert_eq!(
        leases
            .renew(&world.snapshot(), "n0", ids.clone(), SECOND)
            .released,
        ids
    );
    leases.offer(&ids);
    assert_eq!(
        leases
            .renew(&world.snapshot(), "n0", ids.clone(), SECOND)
            .granted,
        ids
    );
}

#[test]
fn a_point_that_is_too_old_or_of_other_copies_is_not_promoted() {
    let world = with_standby();
    let (sources, now) = (protected(&world).sources(&world.snapshot()), world.now());
    let mut point = StandbyPoint {
        time: Some(now.into()),
        sources: sources.clone(),
        ..Default::default()
    };
    let check = |point: Option<&StandbyPoint>, seconds| {
        check_loss(
            point,
            &sources,
            now + seconds * SECOND,
            Duration::from_secs(120),
        )
    };
    assert_eq!(check(Some(&point), 120), Ok(()));
    assert!(
        check(Some(&point), 121)
            .unwrap_err()
            .contains("121 seconds")
    );
    assert!(check(None, 0).is_err());
    point.sources[1].generation += 1;
    assert!(check(Some(&point), 0).is_err());
}

#[test]
fn a_restored_cluster_names_what_it_will_delete_and_trusts_no_lease() {
    let (mut world, _) = with_lease();
    let point = StandbyPoint {
        sources: protected(&world).sources(&world.snapshot()),
        ..Default::default()
    };
    let known = arrange(&mut world, false).unwrap().id.clone();
    let blob = Blob {
        digest: "sha256:new".into(),
        size: 2048,
    };
    let leftovers = Leftovers {
        standbys: [(
            "n2".into(),
            BTreeMap::from([("newer".into(), point.clone()), (known, point)]),
        )]
        .into(),
        blobs: [("n1".into(), vec![blob]), ("n2".into(), Vec::new())].into(),
    };
    let named = leftovers
        .deletions(&world.snapshot())
        .into_iter()
        .map(|one| one.subject);
    assert_eq!(
        Vec::from_iter(named),
        ["standby of data, wal", "pushed images and uploads"]
    );
    let mut plan = Plan::default();
    standbys::adopt(&world.snapshot(), &leftovers.standbys, &mut plan);
    commit(&mut world, plan);
    assert_eq!(states(&world), [State::Active, State::Replaced]);
    assert!(matches!(duty(&world), Duty::Fence(_)));
}

#[test]
fn a_standby_is_the_last_copy_from_the_loss_of_its_primary_until_the_failover() {
    let mut world = with_standby();
    let node_id = arrange(&mut world, false).unwrap().node_id.clone();
    let is_last = |world: &World| standbys::last_copy_on(&world.snapshot(), &node_id).is_some();
    assert!(!is_last(&world));
    lose(&mut world, "n0");
    assert!(is_last(&world));
    assert!(standbys::last_copy_on(&world.snapshot(), "n0").is_none());
    fail_over(&mut world);
    assert!(!is_last(&world));
}

#[test]
fn a_server_that_rejoins_brings_back_only_the_standbys_of_current_primaries() {
    let mut world = with_standby();
    let standby = arrange(&mut world, false).unwrap();
    let point = StandbyPoint {
        sources: protected(&world).sources(&world.snapshot()),
        ..Default::default()
    };
    let report = |world: &mut World, point: &StandbyPoint| {
        let found = BTreeMap::from([(standby.id.clone(), point.clone())]);
        let plan = standbys::rediscover(&world.snapshot(), "rejoined", &found);
        commit(world, plan);
        standbys::all(&world.snapshot()).pop()
    };
    assert_eq!(
        report(&mut world, &point).unwrap().node_id,
        standby.node_id,
        "its node is still up"
    );
    lose(&mut world, &standby.node_id);
    assert_eq!(report(&mut world, &point).unwrap().node_id, "rejoined");

    let plan = standbys::forget(&world.snapshot(), &standby.id);
    commit(&mut world, plan);
    let (mut foreign, mut replaced) = (point.clone(), point.clone());
    foreign.sources[0].record_id = "of another cluster".into();
    replaced.sources[0].generation += 1;
    for other in [foreign, replaced, StandbyPoint::default()] {
        assert!(report(&mut world, &other).is_none(), "{other:?}");
    }
    let found = report(&mut world, &point).unwrap();
    assert_eq!(found.state(), State::Replaced);
    assert_eq!(found.emptied, ["data", "wal"]);
}

/// Replaces the task that has a lease, and returns the ID of its successor.
fn restart(world: &mut World) -> Vec<String> {
    world.change::<Service>(SERVICE, |service| {
        service.spec_mut().task_mut().force_update += 1;
        service.spec_version.get_or_insert_default().index += 1;
    });
    world.pass(30 * SECOND);
    let Duty::Fence(ids) = duty(world) else {
        panic!("{:?}", duty(world))
    };
    ids
}

#[test]
fn a_task_that_has_just_started_does_not_prevent_a_failover() {
    let (mut world, _) = with_lease();
    let ids = restart(&mut world);
    tidy(&mut world);
    let answer = Leases::default().renew(&world.snapshot(), "n0", ids.clone(), Duration::ZERO);
    assert_eq!(answer.granted, ids);
    lose(&mut world, "n0");
    assert_eq!(duty(&world), Duty::FailOver(ids));
}

#[test]
fn a_task_that_was_released_from_its_first_lease_no_longer_counts_as_fenced() {
    let (mut world, _) = with_lease();
    let ids = restart(&mut world);
    label(&mut world, labels::FAILOVER.name, None);
    tidy(&mut world);
    let answer = Leases::default().renew(&world.snapshot(), "n0", ids.clone(), Duration::ZERO);
    assert_eq!(answer.released, ids);
    label(&mut world, labels::FAILOVER.name, Some("2m"));
    lose(&mut world, "n0");
    assert!(is_impossible(&world, "no lease"), "{:?}", duty(&world));
}

#[test]
fn the_volumes_of_a_removed_service_still_move_together() {
    let mut world = with_standby();
    let mut plan = Plan::default();
    plan.remove(world.snapshot().get::<Service>(SERVICE).unwrap());
    commit(&mut world, plan);
    world.pass(30 * SECOND);
    let planned = volumes::plan_move(&world.snapshot(), "wal", ("", "n1"), world.now(), |_| None);
    assert_eq!(planned.unwrap().names, ["data", "wal"]);
}

#[test]
fn half_of_a_group_neither_syncs_nor_fails_over_nor_reverts() {
    let (mut world, _) = with_lease();
    let standby = arrange(&mut world, false).unwrap();
    let point = StandbyPoint {
        sources: protected(&world).sources(&world.snapshot()),
        ..Default::default()
    };
    let fail_over = |world: &World| {
        replacements::fail_over(&world.snapshot(), &standby, &point, Cause::Replacement)
            .map(|all| all.len())
    };
    let revert = |world: &World| {
        replacements::revert(&world.snapshot(), &standby, &point).map(|all| all.len())
    };
    assert_eq!([fail_over(&world), revert(&world)], [Ok(2), Ok(2)]);

    let switch = replacements::replace(&world.snapshot(), "wal", &standby.node_id).unwrap();
    let held = volumes::hold(
        &world.snapshot(),
        [("wal", "n0")].into_iter(),
        &Hold::Replacement,
    )
    .unwrap();
    commit(&mut world, held);
    world.rest();
    let switched = volumes::switch(&world.snapshot(), &[switch], "staged").unwrap();
    commit(&mut world, switched);
    world.rest();

    assert_eq!(fail_over(&world), Err(Refusal::SameNode("wal".into())));
    assert_eq!(revert(&world), Err(Refusal::OtherGroup("wal".into())));
    let halves: [_; 2] = standbys::protected(&world.snapshot()).try_into().unwrap();
    for half in halves {
        let why = half
            .arrange(&world.snapshot(), false, world.now(), |_| true)
            .unwrap_err();
        assert!(why.contains("swarmctl volume use data --node"), "{why}");
        assert!(matches!(
            half.duty(&world.snapshot(), world.now()),
            Duty::Impossible(_)
        ));
    }
}

#[test]
fn a_sync_is_due_by_the_age_of_its_point_or_after_the_loss_of_its_standby() {
    let (mut world, mut pace) = (with_standby(), Pace::default());
    let point = StandbyPoint {
        sources: protected(&world).sources(&world.snapshot()),
        time: Some(world.now().into()),
        ..Default::default()
    };
    let mut next = |world: &World, point, seconds: u32| {
        pace.next(
            &world.snapshot(),
            &protected(world),
            point,
            seconds * SECOND,
            world.now(),
        )
    };
    assert_eq!(next(&world, None, 0), Next::Sync);
    assert_eq!(next(&world, Some(&point), 20), Next::Wait(40 * SECOND));
    let node_id = arrange(&mut world, false).unwrap().node_id.clone();
    lose(&mut world, &node_id);
    assert_eq!(next(&world, Some(&point), 60), Next::Sync);
    assert_eq!(next(&world, Some(&point), 360), Next::Replace);
    arrange(&mut world, true).unwrap();
    assert_eq!(next(&world, None, 361), Next::Sync);
}

#[test]
fn a_failover_stays_due_only_while_its_node_is_down_and_all_leases_are_revoked() {
    let (mut world, ids) = with_lease();
    let planned = protected(&world);
    let is_due = |world: &World, revoked| {
        planned
            .check_failover(&world.snapshot(), revoked, world.now())
            .is_ok()
    };
    assert!(!is_due(&world, &ids[..]));
    lose(&mut world, "n0");
    assert!(is_due(&world, &ids[..]) && !is_due(&world, &[]));
    let switch = replacements::replace(&world.snapshot(), "data", "n1").unwrap();
    assert_eq!(standbys::leased_tasks(&world.snapshot(), &[switch]), ids);
}
