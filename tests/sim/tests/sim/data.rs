//! Random runs of the data simulator, its planted bugs, and the faults that it has found in the product.

use skep_sim::{
    Mutation, Options,
    data::{self, Counts, Outcome},
};

fn run(seed: u64, script: Option<&str>, mutation: Option<Mutation>) -> Outcome {
    let options = Options {
        data: true,
        mutation,
        ..Options::default()
    };
    data::run(
        env!("CARGO_BIN_EXE_skep-sim").as_ref(),
        seed,
        script,
        options,
    )
    .expect("the simulator leaves a result")
}

/// Deploys the file of the first step, and runs the other steps after the first sync.
fn play(steps: &str, mutation: Option<Mutation>) -> Outcome {
    let script = steps
        .replacen(';', "; expect success deploy; wait 25;", 1)
        .replace(';', "\n");
    run(1, Some(&script), mutation)
}

fn passes(steps: &str) -> Counts {
    play(steps, None).unwrap_or_else(|failure| panic!("{steps}\n{failure}"))
}

#[test]
fn random_commands_and_faults_lose_nothing() {
    for seed in 1..5 {
        let counts = run(seed, None, None).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(counts.0["writes"] > 50, "{counts:?}");
    }
}

#[test]
fn a_run_repeats_itself() {
    let steps = "file standby failover sidecar; swarmctl volume move shop_data & 900 elect 1; cut-off PRIMARY; wait 60; checkup";
    assert_eq!(passes(steps), passes(steps));
}

#[test]
#[ignore = "tests only the simulator; the part `simulation` of CI includes it"]
fn each_rule_finds_a_planted_bug() {
    for (mutation, rule, steps) in [
        (
            Mutation::CopyEarly,
            "all acknowledged data",
            "file plain; swarmctl volume move shop_data; swarmctl volume move shop_data; wait 5",
        ),
        (
            Mutation::HideReports,
            "last copy",
            "file standby; save-image PRIMARY; wait 25; restore-image PRIMARY; wait 45",
        ),
        (
            Mutation::IgnoreLease,
            "one writer",
            "file standby failover; cut-off PRIMARY; wait 50",
        ),
        (
            Mutation::PromoteOldPoint,
            "no more than the user accepts",
            "file standby failover; wait 60; power-off PRIMARY; wait 50",
        ),
        (
            Mutation::SkipVolume,
            "one moment",
            "file standby; swarmctl volume failover shop_data; wait 10",
        ),
        (
            Mutation::HideReports,
            "silent only if",
            "file standby; swarmctl volume snapshot shop_data; rot-kept STANDBY; checkup",
        ),
        (
            Mutation::KeepPoint,
            "remedies",
            "file standby; swarmctl volume snapshot shop_data; wait 25; rot-kept STANDBY; checkup",
        ),
    ] {
        passes(steps);
        let failure = play(steps, Some(mutation)).expect_err(steps);
        assert!(failure.rule.contains(rule), "{failure}");
    }
}

#[test]
fn no_task_starts_empty_beside_the_standby_of_a_volume_that_an_engine_has_deleted() {
    passes("file standby; swarmctl stack rm shop --volumes; expect success volume create shop_data --node node1;
        expect success deploy; wait 25; delete-volumes node1; wait 60; checkup");
}

#[test]
fn a_standby_keeps_its_data_after_a_task_has_filled_an_emptied_volume() {
    passes("file standby sidecar; wait 12; delete-files PRIMARY; wait 45");
}

#[test]
fn a_standby_keeps_the_whole_group_while_that_is_split() {
    passes("file standby; swarmctl volume use shop_wal --empty --node THIRD; wait 60; power-off FIRST; wait 30;
        expect success volume failover shop_data; expect success deploy --force --no-point");
}

#[test]
fn a_command_warns_before_it_mixes_the_moments_of_a_group() {
    passes(
        "file plain; swarmctl stack rm shop; expect success volume use shop_wal --empty --node FIRST; expect success deploy",
    );
    passes("file plain; swarmctl volume use shop_wal --empty --node THIRD; swarmctl volume use shop_data --empty --node FIRST;
        expect success volume use shop_data --node FIRST; wait 10");
}

#[test]
fn a_command_warns_before_it_mixes_the_split_group_of_a_removed_stack() {
    passes("file plain; swarmctl volume export shop_wal shop_wal.tar --frozen; swarmctl stack rm shop;
        swarmctl volume use shop_wal --empty --node THIRD; expect success volume import shop_wal shop_wal.tar --node FIRST;
        expect success deploy; wait 5");
}

#[test]
fn an_intact_recovery_point_stays_after_a_failover_to_a_damaged_one() {
    passes("file plain; file standby; expect success deploy; wait 50; wipe PRIMARY; rot-newest STANDBY;
        expect success volume failover --allow-damaged shop_data; wait 90");
}

#[test]
fn a_replacement_that_has_waited_for_a_move_is_refused() {
    passes("file plain; swarmctl stack stop shop;
        swarmctl volume move shop_data --to SECOND & 50 expect meanwhile volume use shop_data --empty --node THIRD");
}

#[test]
fn a_snapshot_goes_to_another_node_after_a_move_to_the_standby() {
    passes("file standby; swarmctl node drain FIRST THIRD; expect success volume move shop_data; wait 42;
        swarmctl node activate FIRST; expect success volume snapshot shop_data; expect success volume failover shop_data");
}

#[test]
fn a_backup_of_a_primary_that_is_behind_comes_from_its_standby() {
    passes(
        "file standby; save-image PRIMARY; wait 25; restore-image PRIMARY; wait 5; expect success cluster export cluster.tar",
    );
}

#[test]
fn the_doctor_has_a_remedy_that_works() {
    for fault in [
        "file plain; save-image THIRD; swarmctl volume move shop_data --to THIRD; restore-image THIRD",
        "file plain; swarmctl volume use shop_wal --empty --node THIRD; swarmctl node rm FIRST --force",
        "file plain; swarmctl volume use shop_wal --empty --node THIRD; swarmctl stack rm shop;
         swarmctl volume rm shop_wal --node THIRD; swarmctl deploy --detach",
        "file plain; swarmctl stack rm shop; swarmctl node rm FIRST --force; swarmctl cluster export cluster.tar",
        "file plain; swarmctl volume use shop_wal --empty --node THIRD; swarmctl stack rm shop;
         swarmctl volume rm shop_wal --node THIRD; swarmctl deploy --detach; power-off FIRST; swarmctl node rm FIRST --force",
        "file standby; swarmctl stack stop shop; delete-files PRIMARY",
        "file standby; swarmctl node drain SECOND THIRD; swarmctl volume rm shop_data --standby",
        "file standby; swarmctl stack stop shop; unmount PRIMARY; swarmctl volume rm shop_data --standby",
    ] {
        assert!(
            passes(&format!("{fault}; wait 60; checkup"))
                .0
                .contains_key("remedies"),
            "{fault}"
        );
    }
}

#[test]
fn no_command_starts_a_service_empty_while_only_its_standby_has_the_data() {
    for steps in [
        "file standby; swarmctl stack stop shop; delete-files PRIMARY; expect failover stack start shop",
        "file standby; swarmctl stack rm shop; delete-files PRIMARY; expect failover deploy",
        "file standby; delete-files PRIMARY; wait 45; expect failover volume move shop_data",
        "file standby; swarmctl stack rm shop; power-off PRIMARY; wait 40; swarmctl volume rm --force shop_data shop_wal; expect failover deploy",
    ] {
        passes(&format!(
            "{steps}; expect success volume failover shop_data; expect success deploy; checkup"
        ));
    }
}

#[test]
fn no_task_starts_empty_beside_the_stale_copy_of_a_move() {
    for steps in [
        "delete-files SECOND; wait 45; swarmctl volume prune; expect stale volume move shop_data --to THIRD",
        "swarmctl stack stop shop; delete-files SECOND; expect stale stack start shop; expect stale deploy",
    ] {
        passes(&format!(
            "file plain; swarmctl volume move shop_data --to SECOND; {steps};
            expect success volume use shop_data --node FIRST; expect success deploy; checkup"
        ));
    }
}

#[test]
fn an_emptied_volume_gets_a_task_if_its_stale_copy_is_gone_or_given_up() {
    for steps in [
        "swarmctl volume prune; delete-files SECOND",
        "delete-files SECOND; wait 45; expect success volume use shop_data --empty --node SECOND; swarmctl volume rm shop_wal --node FIRST",
    ] {
        let counts = passes(&format!(
            "file plain; swarmctl volume move shop_data --to SECOND; {steps}; wait 60; checkup"
        ));
        assert!(!counts.0.contains_key("remedies"), "{steps}");
    }
}

#[test]
fn a_stale_copy_stays_after_a_task_has_filled_its_emptied_successor() {
    passes("file plain sidecar; swarmctl volume move shop_data --to SECOND; delete-files SECOND; wait 45;
        swarmctl volume prune; expect since volume move shop_data --to FIRST; checkup");
}

#[test]
fn a_second_power_cut_before_the_task_has_restarted_fails_over() {
    let counts =
        passes("file standby failover; power-off FIRST; heal; wait 2; power-off FIRST; wait 60");
    assert!(counts.0.contains_key("automatic failover"));
}

#[test]
fn a_question_names_all_volumes_of_a_standby_whose_group_is_split() {
    passes(
        "file standby; wipe PRIMARY; swarmctl volume use shop_wal --node OTHER --empty; swarmctl volume rm shop_wal --standby; wait 5",
    );
}

#[test]
fn no_question_is_asked_about_a_node_that_has_not_listed_its_volumes() {
    passes("file plain; cut-off node3; expect list volume use shop_data --empty --node node3");
}

#[test]
fn a_move_to_a_drained_node_names_the_remedy() {
    passes(
        "file plain; swarmctl volume move shop_data --to node1; swarmctl node drain node2; expect activate volume move shop_data --to node2",
    );
}

#[test]
fn an_emptied_volume_gets_a_task_after_each_remedy() {
    for remedy in [
        "failover shop_data",
        "rm --standby shop_data",
        "use shop_data --node PRIMARY",
        "use shop_data --empty --node PRIMARY",
    ] {
        let counts = passes(&format!(
            "file standby; delete-files PRIMARY; wait 45; expect success volume {remedy}; wait 90; checkup"
        ));
        assert!(!counts.0.contains_key("remedies"), "{remedy}");
    }
}

#[test]
fn a_promoted_standby_stays_if_its_volumes_are_emptied_before_the_next_sync() {
    passes(
        "file standby sidecar; fill-disk STANDBY; wipe PRIMARY; expect success volume failover shop_data; delete-files PRIMARY; wait 10; heal; wait 90",
    );
}

#[test]
fn a_revert_keeps_both_copies_if_the_primary_is_behind_its_standby() {
    passes(
        "file standby; save-image PRIMARY; wait 25; restore-image PRIMARY; wait 15; expect success volume revert shop_data POINT; checkup",
    );
}
