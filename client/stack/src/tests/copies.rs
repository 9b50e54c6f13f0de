//! The points that a deploy takes, and the standbys that it refuses.

use skep_model::features;
use skep_proto::{
    skep::{LocalVolume, Standby, StandbyPoint, StoredVolume},
    v1::{Node, NodeRole},
};

use super::{rollback::rollback, *};
use crate::copies;

const LABELS: &str = "labels: {skep.volumes.standby: 1m}";

fn file(db: u32, web: u32, more: &str) -> String {
    format!(
        "services:
          db: {{image: 'db:{db}', volumes: ['rows:/data'], deploy: {{{LABELS}}}}}
          web: {{image: 'web:{web}', volumes: ['uploads:/uploads', 'rows:/rows:ro']}}
          {more}\nvolumes: {{rows: , uploads: }}"
    )
}

fn standby(service: &str) -> Standby {
    Standby {
        id: "standby".into(),
        volumes: vec!["shop_rows".into()],
        services: vec![service.into()],
        point: Some(StandbyPoint::default()),
        answered: true,
        ..Default::default()
    }
}

/// Returns for each point of a plan whether the deploy stops without it.
fn needs(cluster: &Cluster, plan: &Plan, standby: Standby) -> Vec<bool> {
    let standbys = [standby];
    let wanted = copies::wanted(&cluster.0, plan, &standbys);
    wanted.iter().map(|point| point.is_needed).collect()
}

#[test]
fn each_change_takes_a_point_and_only_a_writer_or_a_job_needs_it() {
    let cluster = Cluster::after(&[&file(1, 1, "")]);
    let job = "migrate: {image: app, deploy: {mode: replicated-job}}";
    for (file, expected) in [
        (file(1, 1, ""), &[][..]),
        (file(1, 2, ""), &[false]),
        (file(2, 1, ""), &[true]),
        (file(1, 1, job), &[true]),
    ] {
        let plan = cluster.plan(&file, Choices::default()).unwrap();
        assert_eq!(
            needs(&cluster, &plan, standby("shop_db")),
            expected,
            "{file}"
        );
    }
}

#[test]
fn each_standby_of_the_stack_needs_a_point_even_if_it_has_never_synced() {
    let cluster = Cluster::after(&[&file(1, 1, "")]);
    let plan = cluster.plan(&file(2, 1, ""), Choices::default()).unwrap();
    let without_point = |answered| Standby {
        point: None,
        answered,
        ..standby("shop_db")
    };
    assert!(needs(&cluster, &plan, standby("blog_db")).is_empty());
    assert_eq!(needs(&cluster, &plan, without_point(true)), [true]);
    assert_eq!(needs(&cluster, &plan, without_point(false)), [true]);
    let mut without_node = without_point(false);
    without_node.id.clear();
    assert_eq!(needs(&cluster, &plan, without_node.clone()), [true]);

    assert!(copies::unprotected(&plan, &[standby("shop_db")]).is_empty());
    without_node.volumes.clear();
    assert_eq!(copies::unprotected(&plan, &[without_node]).len(), 1);
}

#[test]
fn only_a_volume_that_is_known_to_have_no_data_needs_no_point() {
    for (name, has_point, answered, is_empty, expected) in [
        ("rows", false, true, None, true),
        ("rows", false, true, Some(true), true),
        ("rows", false, true, Some(false), false),
        ("rows", false, false, None, false),
        ("rows", true, true, Some(true), false),
        ("/srv/rows", false, true, None, false),
    ] {
        let standby = Standby {
            volumes: vec![name.into()],
            point: has_point.then(StandbyPoint::default),
            ..standby("shop_db")
        };
        let primary = [LocalVolume {
            name: name.into(),
            answered,
            stored: is_empty.map(|empty| StoredVolume {
                empty,
                ..Default::default()
            }),
            ..Default::default()
        }];
        assert_eq!(
            copies::is_unused(&standby, &primary),
            expected,
            "{primary:?}"
        );
        assert!(!copies::is_unused(&standby, &[]));
    }
}

#[test]
fn a_rollback_needs_no_point_and_finds_the_one_that_ended_its_revision() {
    let mut cluster = Cluster::after(&[&file(1, 1, "")]);
    let earlier = Standby {
        services: Vec::new(),
        ..standby("")
    };
    let mut standbys = [earlier, standby("shop_db")];
    for version in [2, 3] {
        let plan = cluster.plan(&file(version, 1, ""), Choices::default());
        let plan = plan.unwrap();
        let point = StandbyPoint {
            id: format!("before {version}"),
            note: copies::wanted(&cluster.0, &plan, &standbys).remove(0).note,
            ..Default::default()
        };
        standbys[version as usize - 2].kept.push(point);
        cluster.apply(&plan, Outcome::Done);
    }
    for (revision, expected) in [(None, "before 3"), (Some(1), "before 2")] {
        let plan = rollback(&cluster, revision).unwrap();
        let found = copies::of_rollback(&cluster.0, &plan, &standbys);
        assert_eq!(
            Vec::from_iter(found.iter().map(|point| &point.id)),
            [expected]
        );
        assert_eq!(needs(&cluster, &plan, standby("shop_db")), [false]);
    }
    // The stack was removed, and has got the same revisions again.
    for revision in &mut cluster.0.history {
        revision.time.as_mut().unwrap().seconds += 60;
    }
    let plan = rollback(&cluster, None).unwrap();
    assert!(copies::of_rollback(&cluster.0, &plan, &standbys).is_empty());
}

#[test]
fn only_written_volumes_without_the_label_have_a_single_copy() {
    let file = file(1, 1, "").replace(", 'rows:/rows:ro'", "");
    let plan = Cluster::new().plan(&file, Choices::default());
    assert_eq!(
        Vec::from_iter(copies::single(&plan.unwrap())),
        ["shop_uploads"]
    );
}

#[test]
fn the_end_of_a_standby_is_named() {
    let cluster = Cluster::after(&[&file(1, 1, "")]);
    let plan = cluster.plan(&file(1, 1, "").replace(LABELS, ""), Choices::default());
    assert!(
        plan.unwrap()
            .warnings
            .concat()
            .contains("shop_db no longer has the label")
    );
}

#[test]
fn a_standby_that_the_cluster_would_ignore_is_refused() {
    let misplaced = format!("services: {{db: {{image: db, {LABELS}}}}}");
    let error = Cluster::new().plan(&misplaced, Choices::default());
    assert!(error.unwrap_err().to_string().contains("deploy.labels"));

    let on_volume = format!(
        "services: {{db: {{image: db, volumes: ['rows:/data']}}}}\nvolumes: {{rows: {{{LABELS}}}}}"
    );
    let error = Cluster::new().plan(&on_volume, Choices::default());
    assert!(
        error
            .unwrap_err()
            .to_string()
            .contains("no effect on a volume")
    );

    let mut manager = Node::default();
    manager.set_role(NodeRole::Manager);
    let description = manager.description.get_or_insert_default();
    description.hostname = "old".into();
    let labels = &mut description.engine.get_or_insert_default().labels;
    labels.insert(features::FEATURES.into(), features::VOLUMES.0.into());
    let plan = |mut cluster: Cluster| {
        let stack = cluster.convert(&file(2, 1, ""));
        cluster.0.nodes.push(manager.clone());
        Plan::new(&cluster.0, stack.spec, stack.payloads, Choices::default())
    };
    let error = plan(Cluster::new()).unwrap_err().to_string();
    assert!(error.contains("the manager old") && error.contains("upgrade"));
    // The leader reports this for a standby that exists, and a release must not wait for it.
    plan(Cluster::after(&[&file(1, 1, "")])).unwrap();
}

#[test]
fn the_data_of_a_stack_is_what_its_services_write() {
    let cluster = Cluster::after(&[&file(1, 1, "cache: {image: cache}")]);
    let record = |name: &str, outdated| skep_proto::skep::VolumeRecord {
        name: name.into(),
        services: vec!["shop_db".into()],
        outdated,
        ..Default::default()
    };
    let records = [record("second_slot", false), record("moved", true)];
    let data = |name| copies::data(&[cluster.0.service(name).unwrap().spec()], &records);
    assert_eq!(
        Vec::from_iter(data("shop_db")),
        ["second_slot", "shop_rows"]
    );
    assert_eq!(Vec::from_iter(data("shop_web")), ["shop_uploads"]);
    assert!(data("shop_cache").is_empty());
}
