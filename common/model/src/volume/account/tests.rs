use skep_proto::skep::*;
use skep_proto_internal::inventory::*;

use super::*;
use crate::volume::history::{Synced, count_sync};

const NAMES: [&str; 2] = ["data", "wal"];

/// Returns `data` and `wal`, which have moved from n1 to n2, and have a standby on n3.
fn moved() -> Inventory {
    let mut inventory = Inventory::default();
    let sources = Vec::from(NAMES.map(|name| PointSource {
        name: name.into(),
        ..Default::default()
    }));
    let history = |name: &str| {
        let mut history = CopyHistory {
            volume: name.into(),
            seal: Some(Seal::default()),
            ..Default::default()
        };
        count_sync(&mut history, "s", "p", Synced::Files);
        history
    };
    for node in ["n1", "n2"] {
        inventory.nodes.push(InventoryNode {
            id: node.into(),
            name: node.into(),
            state: 0,
        });
        for name in NAMES {
            let main = node == "n2";
            let record = VolumeRecord {
                name: name.into(),
                outdated: !main,
                lineage: "m".into(),
                ..Default::default()
            };
            inventory.volumes.push(LocalVolume {
                name: name.into(),
                node_id: node.into(),
                record: Some(record),
                stored: Some(StoredVolume::default()),
                users: Vec::from_iter(main.then(|| "db".into())),
                main,
                answered: true,
            });
            inventory.volume_reports.push(VolumeReport {
                name: name.into(),
                node_id: node.into(),
                history: Some(history(name)),
                ..Default::default()
            });
        }
    }
    inventory.groups.push(VolumeGroup {
        node_id: "n2".into(),
        members: sources.clone(),
    });
    inventory.standbys.push(Standby {
        id: "s".into(),
        node_id: "n3".into(),
        source_node_id: "n2".into(),
        volumes: NAMES.map(String::from).into(),
        point: Some(StandbyPoint {
            sources,
            ..Default::default()
        }),
        answered: true,
        ..Default::default()
    });
    inventory.standby_reports.push(StandbyReport {
        standby_id: "s".into(),
        histories: NAMES.map(history).into(),
        ..Default::default()
    });
    inventory
}

const OLD_WAL: usize = 1;
const WAL: usize = 3;

fn account(edit: fn(&mut Inventory)) -> Account {
    let mut inventory = moved();
    edit(&mut inventory);
    Account(inventory)
}

fn lost(node: &str, edit: fn(&mut Inventory)) -> String {
    let account = account(edit);
    let words = account
        .losses(Step::LoseNode(node))
        .into_iter()
        .map(|loss| match loss {
            Loss::Primary(copy) => format!("all {}", copy.name),
            Loss::RecentWrites(copy, _) => format!("recent {}", copy.name),
            Loss::Stale(copy, why) => format!("{why:?} {}", copy.name),
            Loss::Untracked(copy) => format!("untracked {}", copy.name),
            Loss::LastStandby(_, name) => format!("last {name}"),
            Loss::Snapshots(_) => "snapshots".to_owned(),
        });
    Vec::from_iter(words).join(", ")
}

#[test]
fn each_fault_of_a_primary_makes_its_standby_and_its_ancestor_precious() {
    assert_eq!([lost("n1", |_| ()), lost("n3", |_| ())], ["", ""]);
    let check = |expected, edit| {
        assert!(
            matches!(account(edit).newest("wal"), Newest::Standby(_, fault) if fault == expected),
            "{expected:?}"
        );
        assert_eq!(
            [lost("n1", edit), lost("n3", edit)],
            ["Sibling data, SuccessorLost wal", "last wal"]
        );
    };
    check(Fault::Unreachable, |all| {
        (all.volumes[WAL].stored, all.volumes[WAL].answered) = (None, false)
    });
    check(Fault::Missing, |all| all.volumes[WAL].stored = None);
    check(Fault::Emptied, |all| {
        all.volumes[WAL].stored.as_mut().unwrap().empty = true
    });
    check(Fault::WrongGeneration, |all| {
        all.volumes[WAL].record.as_mut().unwrap().generation = 1
    });
    check(Fault::Behind, |all| {
        all.volume_reports[WAL].history = Some(CopyHistory::default())
    });
}

#[test]
fn a_standby_without_data_of_its_own_can_go() {
    assert_eq!(lost("n3", |all| all.standbys[0].answered = false), "");
    assert_eq!(
        lost("n3", |all| (
            all.volumes[WAL].stored,
            all.standbys[0].point
        ) = (None, None)),
        ""
    );
    let always_empty = |all: &mut Inventory| {
        all.volumes[WAL].stored.as_mut().unwrap().empty = true;
        all.standby_reports[0].empty.push("wal".into());
    };
    assert_eq!(lost("n3", always_empty), "");
    assert_eq!(
        lost("n3", |all| all.standbys[0].kept.push(StandbyPoint {
            note: "by hand".into(),
            ..Default::default()
        })),
        "snapshots"
    );
}

#[test]
fn a_stale_copy_is_precious_unless_a_move_has_carried_all_of_it() {
    assert_eq!(
        lost("n1", |all| all.volume_reports[OLD_WAL].modified = true),
        "Sibling data, Modified wal"
    );
    assert_eq!(
        lost("n1", |all| all.volume_reports[OLD_WAL]
            .writers
            .push(Default::default())),
        "Sibling data, Modified wal"
    );
    assert_eq!(
        lost("n1", |all| all.volumes[WAL]
            .record
            .as_mut()
            .unwrap()
            .lineage
            .clear()),
        "Sibling data, Replaced wal"
    );
    assert_eq!(
        lost("n1", |all| all.volumes[OLD_WAL].record = None),
        "Sibling data, untracked wal"
    );
    assert_eq!(lost("n1", |all| all.volume_reports.clear()), "");
}

#[test]
fn a_standby_saves_only_the_volumes_of_its_recovery_point() {
    assert_eq!(
        lost("n2", |all| drop(
            all.standbys[0].point.as_mut().unwrap().sources.pop()
        )),
        "recent data, all wal"
    );
    assert_eq!(
        lost("n2", |all| all.standbys[0].answered = false),
        "all data, all wal"
    );
}

#[test]
fn choosing_a_copy_takes_its_whole_group_from_one_moment() {
    let others = |edit| {
        account(edit)
            .chosen_with("data", "n1")
            .ok()
            .map(|others| others.len())
    };
    assert_eq!(others(|_| ()), Some(1));
    assert_eq!(others(|all| all.volume_reports.clear()), Some(1));
    assert_eq!(
        others(|all| (all.volumes[0].record, all.volumes[OLD_WAL].record) = (None, None)),
        Some(1)
    );
    assert_eq!(
        others(|all| (all.volumes[OLD_WAL].stored, all.volumes[WAL].users) = (None, vec![])),
        Some(0)
    );
    assert_eq!(others(|all| all.volumes[OLD_WAL].stored = None), None);
    assert_eq!(others(|all| all.volumes[OLD_WAL].record = None), None);
    assert_eq!(
        others(|all| all.volumes[OLD_WAL]
            .record
            .as_mut()
            .unwrap()
            .lineage
            .clear()),
        None
    );
    let other_move = |all: &mut Inventory| {
        let history = all.volume_reports[OLD_WAL].history.as_mut().unwrap();
        history.seal.as_mut().unwrap().move_id = "another".into();
    };
    assert_eq!(others(other_move), None);
}

#[test]
fn a_copy_that_was_replaced_alone_may_differ_from_its_sibling() {
    let mut copies = moved().volumes;
    assert!(!Account::may_differ(&copies[0], &copies[OLD_WAL]));
    for wal in [OLD_WAL, WAL] {
        copies[wal].record.as_mut().unwrap().staging_id = "import".into();
    }
    assert!(Account::may_differ(&copies[0], &copies[OLD_WAL]));
    assert!(
        !Account::may_differ(&copies[2], &copies[WAL]),
        "tasks have both already"
    );
}

#[test]
fn a_copy_is_hidden_if_it_has_files_and_no_command_has_replaced_it() {
    let hidden = |edit| {
        let account = account(edit);
        account.hidden_by(&account.volumes[WAL]).count()
    };
    assert_eq!(hidden(|_| ()), 0);
    assert_eq!(hidden(|all| all.volumes[OLD_WAL].record = None), 1);
    assert_eq!(
        hidden(|all| all.volumes[OLD_WAL].record = Some(VolumeRecord::default())),
        1
    );
    assert_eq!(
        hidden(|all| all.volumes[OLD_WAL].record = Some(VolumeRecord {
            unwritten: true,
            ..Default::default()
        })),
        0
    );
}

#[test]
fn a_stale_copy_stays_after_its_emptied_successor_was_filled_again() {
    let reset = |all: &mut Inventory| {
        all.volume_reports[WAL].history = Some(CopyHistory {
            reset_id: "r".into(),
            ..Default::default()
        })
    };
    assert_eq!(lost("n1", reset), "Sibling data, SuccessorReset wal");
    let emptied = account(reset).emptied_after_move("wal").unwrap();
    assert!(emptied.remedy().ends_with("volume rm wal --node n1`"));
    let reset_before_the_move = |all: &mut Inventory| {
        for report in &mut all.volume_reports {
            report.history.as_mut().unwrap().reset_id = "r".into();
        }
    };
    assert_eq!(lost("n1", reset_before_the_move), "");
}

#[test]
fn tasks_wait_only_if_all_files_of_a_move_are_gone_and_a_stale_copy_has_them() {
    for (emptied, move_id, has_stale_copy, waits) in [
        (2..4, "m", true, true),
        (3..4, "m", true, false),
        (2..4, "", true, false),
        (2..4, "m", false, false),
    ] {
        let mut inventory = moved();
        for index in 2..4 {
            inventory.volumes[index].stored.as_mut().unwrap().empty = emptied.contains(&index);
            inventory.volume_reports[index]
                .history
                .as_mut()
                .unwrap()
                .move_id = move_id.into();
        }
        inventory.volumes.retain(|copy| copy.main || has_stale_copy);
        let found = Account(inventory).emptied_after_move("wal");
        assert_eq!(
            found.map(|found| found.has_restarted),
            waits.then_some(false)
        );
    }
}

#[test]
fn a_host_directory_is_chosen_only_as_it_is() {
    for (stored, wants_empty, is_allowed) in [
        (None, false, false),
        (None, true, true),
        (Some(true), false, true),
        (Some(true), true, true),
        (Some(false), false, true),
        (Some(false), true, false),
    ] {
        let mut inventory = moved();
        inventory.volumes[0].name = "/srv/db".into();
        inventory.volumes[0].stored = stored.map(|empty| StoredVolume {
            empty,
            ..Default::default()
        });
        let checked = Account(inventory).check_chosen_directory("/srv/db", "n1", wants_empty);
        assert_eq!(checked.is_ok(), is_allowed, "{stored:?} {wants_empty}");
    }
}
