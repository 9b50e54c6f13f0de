//! The copies that a move may replace.

use skep_model::{reason::Hold, volume::has_stale_copy};
use skep_proto::v1::{Placement, Service, node_status};

use super::volumes::{commit, named, nodes, nodes_of, with_volumes, world};
use crate::{
    volumes::{self, Cause, Switch, Users},
    world::{SERVICE, World, service},
};

fn switch(world: &mut World, from: &str, to: &str, cause: Cause) -> Result<(), String> {
    let switch = Switch {
        name: "data".to_owned(),
        from: Some(from.to_owned()).filter(|from| from != to),
        to: to.to_owned(),
        stored: 0,
        cause,
    };
    let held = switch.nodes().map(|node_id| ("data", node_id));
    let plan = volumes::hold(&world.snapshot(), held, &Hold::Export)?;
    commit(world, plan);
    world.rest();
    let staging_id = skep_proto::id::random();
    let plan = volumes::switch(&world.snapshot(), &[switch], &staging_id)?;
    commit(world, plan);
    world.rest();
    assert_eq!(nodes(world), [to]);
    Ok(())
}

/// Returns the node to which the volume would move. With an empty ID, the scheduler chooses.
fn target(world: &World, to: &str) -> Result<String, String> {
    let planned = volumes::plan_move(&world.snapshot(), "data", ("", to), world.now(), |_| None);
    planned.map(|planned| planned.to.id.clone())
}

fn targets(world: &World) -> Vec<String> {
    let all = ["n0", "n1", "n2"].iter();
    all.filter_map(|id| target(world, id).ok()).collect()
}

#[test]
fn a_volume_can_return_to_each_copy_that_its_moves_have_left() {
    let mut world = world(1, &["data"]);
    for (from, to, others) in [
        ("n0", "n1", ["n0", "n2"]),
        ("n1", "n2", ["n0", "n1"]),
        ("n2", "n0", ["n1", "n2"]),
    ] {
        switch(&mut world, from, to, Cause::Move).unwrap();
        assert_eq!(targets(&world), others);
    }
}

#[test]
fn a_task_knows_of_a_stale_copy_only_if_moves_have_carried_its_data() {
    let mut world = world(1, &["data"]);
    for (from, to, cause) in [("n0", "n1", Cause::Move), ("n1", "n1", Cause::Replacement)] {
        switch(&mut world, from, to, cause).unwrap();
        let task = world.running()[0].to_wire();
        assert_eq!(has_stale_copy(&task, "data"), cause == Cause::Move);
    }
}

#[test]
fn no_move_replaces_the_copy_that_a_replacement_has_left() {
    let mut world = world(1, &["data"]);
    switch(&mut world, "n0", "n1", Cause::Replacement).unwrap();
    let refusal = target(&world, "n0").unwrap_err();
    assert!(refusal.contains("swarmctl volume rm"), "{refusal}");
    assert_eq!(target(&world, "").unwrap(), "n2");
    switch(&mut world, "n1", "n2", Cause::Move).unwrap();
    assert_eq!(targets(&world), ["n1"]);
}

#[test]
fn only_the_copy_that_an_unaided_failover_has_left_tells_of_it() {
    let (mut world, point) = (world(1, &["data"]), skep_proto::Timestamp::default());
    let times = |world: &World| {
        ["n0", "n1"].map(|id| {
            volumes::copy_on(&world.snapshot(), "data", id)
                .unwrap()
                .abandoned_after
        })
    };
    switch(&mut world, "n0", "n1", Cause::Failover(point)).unwrap();
    assert_eq!(
        (times(&world), targets(&world)),
        ([Some(point), None], vec!["n2".to_owned()])
    );
    switch(&mut world, "n1", "n0", Cause::Replacement).unwrap();
    assert_eq!(times(&world), [None; 2]);
}

#[test]
fn no_content_is_replaced_under_the_task_of_a_node_that_is_down() {
    let mut world = world(1, &["data"]);
    world.node_state("n0", node_status::State::Down);
    let refusal = switch(&mut world, "n0", "n0", Cause::Replacement).unwrap_err();
    assert!(refusal.contains("may still use"), "{refusal}");
}

#[test]
fn the_volumes_of_a_removed_service_stay_one_group_on_two_nodes() {
    let mut world = world(1, &["data", "wal"]);
    world.remove::<Service>(SERVICE);
    world.rest();
    let plan = volumes::hold(
        &world.snapshot(),
        [("data", "n0")].into_iter(),
        &Hold::Replacement,
    );
    commit(&mut world, plan.unwrap());
    let switch = Switch {
        name: "data".to_owned(),
        from: Some("n0".to_owned()),
        to: "n1".to_owned(),
        stored: 0,
        cause: Cause::Replacement,
    };
    let plan = volumes::switch(&world.snapshot(), &[switch], "staged");
    commit(&mut world, plan.unwrap());
    let snapshot = world.snapshot();
    for name in ["data", "wal"] {
        let groups = volumes::groups(&snapshot, &Users::of(&snapshot), &[name.to_owned()]);
        assert_eq!(groups[0].members.len(), 2, "{name}");
    }
}

#[test]
fn new_content_has_no_ancestors() {
    // The content replaces the present copy, goes to a third node, or is that of the older copy.
    for (to, expected) in [("n1", vec!["n2"]), ("n2", vec![]), ("n0", vec!["n2"])] {
        let mut world = world(1, &["data"]);
        switch(&mut world, "n0", "n1", Cause::Move).unwrap();
        switch(&mut world, "n1", to, Cause::Replacement).unwrap();
        assert_eq!(targets(&world), expected, "{to}");
    }
}

#[test]
fn a_move_keeps_a_copy_that_a_task_has_created_during_the_transfer() {
    let mut world = world(1, &["data"]);
    assert_eq!(target(&world, "n1").unwrap(), "n1");
    let mut agent: Service = with_volumes(named("agent", service(2)), &["data"]);
    agent.spec_mut().task_mut().placement = Some(Placement {
        constraints: vec!["node.id==n1".into()],
        ..Placement::default()
    });
    let labels = &mut agent.spec_mut().annotations_mut().labels;
    labels.insert(skep_model::labels::START_EMPTY.name.into(), "true".into());
    world.create(agent);
    world.rest();
    assert_eq!(nodes_of(&world, "agent"), ["n1"; 2]);
    let refusal = switch(&mut world, "n0", "n1", Cause::Move).unwrap_err();
    assert!(refusal.contains("volume rm data --node n1"), "{refusal}");
}

#[test]
fn a_replacement_that_was_planned_before_a_move_makes_no_second_primary() {
    let mut world = world(1, &["data"]);
    switch(&mut world, "n0", "n1", Cause::Move).unwrap();
    for to in ["n0", "n2"] {
        assert!(
            switch(&mut world, "n0", to, Cause::Replacement)
                .unwrap_err()
                .contains("try again")
        );
    }
}
