//! Tests the statements about data in plans and outage forecasts.

use skep_model::{labels::NEAR, volume::account::Account};
use skep_proto::{
    Duration,
    skep::{LocalVolume, PointSource, Standby, StandbyPoint, StoredVolume, VolumeRecord},
    v1::{NodeRole, Task, TaskState},
};
use skep_proto_internal::inventory::{
    CopyHistory, Inventory, StandbyReport, SyncCount, VolumeGroup, VolumeReport,
};

use super::{compose::World, *};
use crate::{outage::Facts, planned_volumes};

const FILE: &str =
    "services: {db: {image: app, volumes: ['rows:/rows', 'wal:/wal']}, web: {image: app}}
volumes: {rows: , wal: }";

fn primary(name: &str) -> LocalVolume {
    let users = vec!["shop_db".to_owned()];
    LocalVolume {
        name: name.into(),
        node_id: "n1".into(),
        record: Some(VolumeRecord {
            services: users.clone(),
            ..Default::default()
        }),
        stored: Some(StoredVolume {
            size: Some(2 << 30),
            ..Default::default()
        }),
        users,
        main: true,
        answered: true,
    }
}

#[test]
fn a_plan_calls_a_volume_existing_only_as_far_as_its_node_confirms_it() {
    let mut cluster = Cluster::new().with_nodes();
    cluster.record("shop_rows", "n1");
    let plan = cluster.ruled(FILE, &World::default()).unwrap();
    let lost = LocalVolume {
        stored: None,
        ..primary("shop_rows")
    };
    for (copy, expected) in [
        (Some(primary("shop_rows")), "existing, 2"),
        (Some(lost), "not on the disk, n1"),
        (None, "existing, not checked, n1"),
    ] {
        let mut account = Account::default();
        account.0.volumes.extend(copy);
        let [rows, wal] = planned_volumes::list(&cluster.0, &plan, &account)
            .try_into()
            .unwrap();
        assert!(rows.to_string().starts_with(expected), "{rows}");
        assert_eq!(wal.to_string(), "new, empty");
    }
}

#[test]
fn a_service_whose_volumes_are_on_two_nodes_is_refused() {
    let mut cluster = Cluster::new().with_nodes();
    cluster.record("shop_rows", "n1");
    cluster.record("shop_wal", "n2");
    let error = cluster
        .ruled(FILE, &World::default())
        .unwrap_err()
        .to_string();
    assert!(error.contains("volume move shop_wal --to n1"), "{error}");
}

#[test]
fn a_standby_is_not_tied_to_the_directory_of_a_sidecar_and_its_limits_are_named() {
    let file = "services:
      db: {image: app, volumes: ['rows:/rows'], deploy: {labels: {skep.volumes.standby: 1m, skep.volumes.failover: 3m}}}
      dump: {image: app, volumes: ['rows:/rows:ro', '/opt/dumps:/out']}\nvolumes: {rows: }";
    let mut cluster = Cluster::new().with_nodes();
    cluster
        .0
        .nodes
        .iter_mut()
        .for_each(|node| node.set_role(NodeRole::Worker));
    let plan = cluster.ruled(file, &World::default()).unwrap();
    assert_eq!(
        NEAR.get(&plan.steps[0].spec.annotations().labels).unwrap(),
        "shop_rows"
    );
    let warnings = plan.warnings.join("\n");
    assert!(
        warnings.contains("/opt/dumps") && warnings.contains("needs 3 managers"),
        "{warnings}"
    );
}

/// Returns the fates of `db`, `web` and the volumes, which all are on n1.
fn outage(dead: usize, managers: usize, edit: fn(&mut Standby)) -> String {
    outage_of(dead, managers, |account| edit(&mut account.standbys[0]))
}

fn outage_of(dead: usize, managers: usize, edit: impl FnOnce(&mut Inventory)) -> String {
    let mut cluster = Cluster::new().with_nodes();
    cluster.deploy(FILE, &World::default());
    let mut state = cluster.0;
    for (index, node) in state.nodes.iter_mut().enumerate() {
        node.set_role(if index < managers {
            NodeRole::Manager
        } else {
            NodeRole::Worker
        });
    }
    for service in &state.services {
        let mut task = Task {
            service_id: service.id.clone(),
            node_id: "n1".into(),
            ..Default::default()
        };
        task.status_mut().set_state(TaskState::Running);
        state.tasks.push(task);
    }
    state.sort();
    let names = ["shop_rows", "shop_wal"];
    let sources = names
        .map(|name| PointSource {
            name: name.into(),
            ..Default::default()
        })
        .into();
    let standby = Standby {
        id: "s".into(),
        node_id: "n2".into(),
        source_node_id: "n1".into(),
        volumes: names.map(String::from).into(),
        point: Some(StandbyPoint {
            sources,
            ..Default::default()
        }),
        max_loss: Some(Duration {
            seconds: 60,
            nanos: 0,
        }),
        answered: true,
        ..Default::default()
    };
    let mut account = Account::default();
    (account.0.volumes, account.0.standbys) = (names.map(primary).into(), vec![standby]);
    edit(&mut account.0);
    if account.standbys[0].source_is_down {
        account
            .0
            .volumes
            .iter_mut()
            .for_each(|copy| copy.stored = None);
    }
    let facts = Facts {
        state: &state,
        account: &account,
        backups: &Default::default(),
        now: Default::default(),
    };
    let effects = facts.outage(&state.nodes[dead]).effects;
    Vec::from_iter(effects.iter().map(|effect| effect.fate.word())).join(" ")
}

#[test]
fn an_outage_follows_the_weakest_volume_and_the_quorum() {
    assert_eq!(
        outage(0, 3, |_| ()),
        "fails-over restarts loses-writes loses-writes"
    );
    assert_eq!(outage(1, 3, |_| ()), "stays-up stays-up");
    assert!(outage(1, 3, |standby| standby.source_is_down = true).ends_with("lost lost"));
    assert_eq!(
        outage(0, 2, |_| ()),
        "waits waits loses-writes loses-writes"
    );
    assert_eq!(
        outage(0, 3, |standby| standby.max_loss = None),
        "waits restarts loses-writes loses-writes"
    );
    assert_eq!(
        outage(0, 3, |standby| drop(standby.volumes.pop())),
        "waits restarts loses-writes lost"
    );
}

#[test]
fn an_outage_names_once_what_only_the_standbys_of_a_restored_primary_have() {
    let history = |count| CopyHistory {
        volume: "shop_rows".into(),
        syncs: vec![SyncCount {
            standby_id: "s".into(),
            count,
            ..Default::default()
        }],
        ..Default::default()
    };
    let restore = |all: &mut Inventory| {
        all.standbys.push(all.standbys[0].clone());
        all.groups.push(VolumeGroup {
            node_id: "n1".into(),
            members: all.standbys[0].point.clone().unwrap().sources,
        });
        all.volume_reports.push(VolumeReport {
            name: "shop_rows".into(),
            node_id: "n1".into(),
            history: Some(history(1)),
            ..Default::default()
        });
        all.standby_reports.push(StandbyReport {
            standby_id: "s".into(),
            histories: vec![history(2)],
            ..Default::default()
        });
    };
    assert_eq!(outage_of(1, 3, restore), "stays-up stays-up loses-writes");
}

#[test]
fn a_sidecar_has_a_standby_only_while_it_shares_a_volume() {
    let file = "services:
      db: {image: app, volumes: ['rows:/rows'], deploy: {labels: {skep.volumes.standby: 1m}}}
      dump: {image: app, volumes: ['rows:/rows:ro', 'dumps:/out']}\nvolumes: {rows: , dumps: }";
    let mut cluster = Cluster::new().with_nodes();
    assert!(crate::copies::single(&cluster.deploy(file, &World::default())).is_empty());
    let plan = cluster.deploy(&file.replace("'rows:/rows:ro', ", ""), &World::default());
    assert!(
        plan.warnings
            .concat()
            .contains("shop_dumps loses its standby")
    );
}
