//! Records that a newer version has written. No leader of this version may change them.

use std::sync::Arc;

use prost::encoding::string;
use skep_model::{
    labels::STACK,
    reason::Hold,
    resource::{self, Kind},
};
use skep_proto::{
    Any,
    skep::{ScheduleRecord, StoredVolume, VolumeRecord},
    v1::{Resource, Service},
};
use skep_store::Task;

use super::{
    schedules::{SCHEDULE, cluster, deploy, elect, job, label, tasks, until},
    volumes::{commit, force, named, nodes, nodes_of, with_volumes, world},
};
use crate::{
    restored, volumes, warnings,
    world::{SERVICE, World, service},
};

/// The two ways in which a payload can be newer.
const NOVELTIES: [fn(&mut Any); 2] = [
    |payload| string::encode(99, &"later".to_owned(), &mut payload.value),
    |payload| payload.type_url.push('0'),
];

fn records(world: &World) -> Vec<Arc<Resource>> {
    world.snapshot().all::<Resource>().cloned().collect()
}

/// Changes all records as a newer leader, and returns them.
fn rewrite<K: Kind>(
    world: &mut World,
    novelty: fn(&mut Any),
    change: impl Fn(&mut K),
) -> Vec<Arc<Resource>> {
    for stored in records(world) {
        let mut record: K = resource::read(&stored).unwrap();
        change(&mut record);
        let mut payload = resource::payload(&record);
        novelty(&mut payload);
        world.change::<Resource>(&stored.id, |stored| stored.payload = Some(payload));
    }
    records(world)
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>) {
    let refusal = result.err().expect("a refusal").to_string();
    assert!(refusal.contains("a newer version of Skep"), "{refusal}");
}

#[test]
fn tasks_run_on_a_newer_record_of_a_volume() {
    for novelty in NOVELTIES {
        let mut world = world(1, &["data"]);
        let before = rewrite(&mut world, novelty, |record: &mut VolumeRecord| {
            record.hold = "is moving".to_owned();
        });
        world.change_leader();
        let plan = volumes::release(&world.snapshot(), "");
        commit(&mut world, plan);
        world.create(with_volumes(named("second", service(1)), &["data"]));
        force(&mut world);
        assert_eq!([nodes(&world), nodes_of(&world, "second")], [["n0"]; 2]);
        assert_eq!(records(&world), before);
    }
}

#[test]
fn newer_records_that_disagree_with_a_task_do_not_stop_the_scheduler() {
    for novelty in NOVELTIES {
        let mut world = world(1, &["data"]);
        for replicas in [2, 1] {
            world.scale(replicas);
            world.rest();
        }
        let before = rewrite(&mut world, novelty, |_: &mut VolumeRecord| {});
        let old = Task::clone(&world.running()[0]);
        world.remove::<Task>(&old.id);
        world.create(Task {
            id: "other".to_owned(),
            node_id: "n1".to_owned(),
            meta: None,
            ..old
        });
        world.change_leader();
        world.create(named("second", service(1)));
        world.rest();
        assert_eq!(nodes_of(&world, "second").len(), 1);
        assert_eq!(records(&world), before);
    }
}

#[test]
fn a_schedule_with_a_newer_record_waits_and_says_why() {
    for novelty in NOVELTIES {
        let mut world = cluster(job(tasks(1), &[SCHEDULE]));
        until(&mut world, 1201);
        let before = rewrite(&mut world, novelty, |_: &mut ScheduleRecord| {});
        elect(&mut world);
        until(&mut world, 2500);
        deploy(&mut world, |spec| {
            label(spec, &[(SCHEDULE.0, "@hourly"), (STACK, "shop")]);
        });
        until(&mut world, 3700);
        assert_eq!((records(&world), world.tasks().len()), (before.clone(), 1));
        let warned = warnings(&world.snapshot(), world.service().spec()).concat();
        assert!(warned.contains("a newer version of Skep"), "{warned}");
        // The newer version may also know further forms of a schedule.
        deploy(&mut world, |spec| label(spec, &[(SCHEDULE.0, "@sunrise")]));
        until(&mut world, 3800);
        assert_eq!(records(&world), before);
        world.remove::<Service>(SERVICE);
        world.rest();
        assert_eq!(records(&world), []);
    }
}

#[test]
fn commands_refuse_to_change_a_newer_record_of_a_volume() {
    for novelty in NOVELTIES {
        let mut world = world(1, &["data"]);
        world.remove::<Service>(SERVICE);
        world.rest();
        rewrite(&mut world, novelty, |record: &mut VolumeRecord| {
            record.earlier_service_ids = vec![SERVICE.to_owned()];
        });
        let (snapshot, now) = (world.snapshot(), world.now());
        let copies = [("data", "n0")].into_iter();
        assert_refused(volumes::hold(&snapshot, copies, &Hold::Export));
        assert_refused(volumes::condemn(&snapshot, "data", "n0", false));
        assert_refused(volumes::bind(&snapshot, "data"));
        assert_refused(volumes::plan_move(&snapshot, "data", ("", ""), now, |_| {
            None
        }));
        let moved = StoredVolume {
            name: "data".to_owned(),
            generation: 1,
            ..StoredVolume::default()
        };
        let found = [("n1".to_owned(), (Vec::new(), vec![moved]))].into();
        assert_refused(restored::resume(&snapshot, &found, now));
    }
}

#[test]
fn a_restored_cluster_does_not_resume_with_a_newer_record_of_a_schedule() {
    for novelty in NOVELTIES {
        let mut world = cluster(job(tasks(1), &[SCHEDULE]));
        rewrite(&mut world, novelty, |_: &mut ScheduleRecord| {});
        let found = restored::Found::new();
        assert_refused(restored::resume(&world.snapshot(), &found, world.now()));
    }
}
