use skep_model::{executor, features};
use skep_proto::{skep::VolumeRecord, v1::Task};

use super::{super::situation::Homeless, *};
use crate::servers::Facts;

/// Returns the cluster that [`View::of`] describes, and the server of its node `n2`. That answers if the node is up.
fn situation(letters: &str) -> Situation {
    let mut view = View::of(letters);
    for node in &mut view.nodes {
        let labels = &mut node
            .description
            .get_or_insert_default()
            .engine
            .get_or_insert_default()
            .labels;
        labels.insert(
            features::FEATURES.to_owned(),
            features::VOLUMES.0.to_owned(),
        );
        labels.insert(executor::ABILITIES.to_owned(), "cluster-images".to_owned());
    }
    let is_up = view.check_up("n2", false).is_ok();
    Situation {
        view,
        node_id: Some("n2".to_owned()),
        server: is_up.then(|| Facts::member(2, "ours", false)),
        ..Situation::default()
    }
}

/// Returns the steps in short, or else the errors.
fn plan(situation: &Situation) -> Result<String, String> {
    let mut findings = Findings::default();
    let steps = steps(situation, "h2", &mut findings);
    let steps = Vec::from_iter(steps.iter().map(|step| format!("{step:?}")));
    match findings.errors.is_empty() {
        true => Ok(steps.join(" ").replace(['"', '(', ')'], "")),
        false => Err(findings.errors.join("\n")),
    }
}

/// Checks the whole plan, or a part of the errors.
#[track_caller]
fn check(situation: &Situation, expected: Result<&str, &str>) {
    match (plan(situation), expected) {
        (Ok(steps), Ok(expected)) if steps == expected => {}
        (Err(errors), Err(part)) if errors.contains(part) => {}
        (found, _) => panic!("{found:?} instead of {expected:?}"),
    }
}

fn warnings(situation: &Situation) -> String {
    let mut findings = Findings::default();
    steps(situation, "h2", &mut findings);
    findings.warnings.join("\n")
}

const WORKER: Result<&str, &str> = Ok("Drain[] RemoveNode Leave");
const MANAGER: Result<&str, &str> = Ok("Drain[] Demote RemoveNode Leave");

#[test]
fn the_other_managers_must_have_a_quorum() {
    for (letters, expected) in [
        ("LW", WORKER),
        ("LWMm", WORKER),
        ("LMM", MANAGER),
        ("MLM", MANAGER),
        ("ML", MANAGER),
        ("LMMMm", MANAGER),
        ("LMMm", MANAGER),
        ("LmM", Ok("Demote ReplaceTokens RemoveNode")),
        ("LmMMm", Ok("Demote ReplaceTokens RemoveNode")),
        ("Lw", Ok("ReplaceTokens RemoveNode")),
        ("WL", Err("last manager")),
        ("LMm", Err("start or remove n3")),
        ("LMMmm", Err("n4 and n5")),
    ] {
        check(&situation(letters), expected);
    }
    let mut learning = situation("ML");
    learning.view.members[0].learner = true;
    check(&learning, Err("last manager"));
    assert!(warnings(&situation("LMM")).contains("does not survive"));
    assert_eq!(warnings(&situation("LMMM")), "");
}

#[test]
fn the_server_and_the_cluster_must_agree() {
    type Edit = fn(&mut Situation);
    fn server(situation: &mut Situation) -> &mut Facts {
        situation.server.as_mut().unwrap()
    }
    let cases: [(&str, Edit, _); 13] = [
        (
            "LW",
            |now| now.server = Some(Facts::member(2, "theirs", false)),
            Err("another cluster"),
        ),
        (
            "LW",
            |now| server(now).has_engine_in_swarm = true,
            Err("Docker engine"),
        ),
        ("LW", |now| server(now).program.clear(), Err("no unit")),
        ("LW", |now| now.server = None, Err("login is needed")),
        ("LW", |now| server(now).member = None, Err("its node is up")),
        (
            "LW",
            |now| now.view.nodes[1].status = None,
            Err("in a minute"),
        ),
        (
            "LW",
            |now| now.view.nodes[0].description = None,
            Err("n1 cannot track volumes"),
        ),
        ("LMM", |now| now.is_only_entrance = true, Err("--host")),
        ("L", |now| now.node_id = None, Err("no such node")),
        // Its swarmd is stopped.
        (
            "Lw",
            |now| now.server = Some(Facts::member(2, "ours", false)),
            Ok("RemoveNode Leave"),
        ),
        // It was installed anew.
        (
            "Lw",
            |now| now.server = Some(Facts::bare(2)),
            Ok("RemoveNode"),
        ),
        // It has returned after its removal.
        (
            "L",
            |now| now.server = Some(Facts::member(2, "ours", true)),
            Ok("Leave"),
        ),
        (
            "L",
            |now| (now.server, now.node_id) = (Some(Facts::bare(2)), None),
            Ok(""),
        ),
    ];
    for (letters, edit, expected) in cases {
        let mut situation = situation(letters);
        edit(&mut situation);
        check(&situation, expected);
    }
}

#[test]
fn tasks_need_another_node_and_a_finished_drain_is_left_out() {
    let mut situation = situation("LW");
    let node = &mut situation.view.nodes[1];
    node.spec_mut().set_availability(Availability::Drain);
    check(&situation, Ok("RemoveNode Leave"));
    let mut task = Task {
        slot: 1,
        ..Task::default()
    };
    task.service_annotations_mut().name = "web".to_owned();
    situation.tasks.push(task);
    check(&situation, Ok("Drain[web.1] RemoveNode Leave"));
    situation.homeless.push(Homeless {
        name: "web.1".to_owned(),
        reason: "no room".to_owned(),
    });
    check(&situation, Err("web.1: no room"));
}

/// Returns copies of the volume `db`. Each word is a node and a letter: `m` for the main copy, `c` for another current
/// one, `o` for one that a move has left, `x` for another outdated one, and `u` for one without a record.
fn copies(words: &str) -> Vec<LocalVolume> {
    let copy = |word: &str| LocalVolume {
        name: "db".to_owned(),
        node_id: word[..2].to_owned(),
        main: word.ends_with('m'),
        record: (!word.ends_with('u')).then(|| VolumeRecord {
            outdated: word.ends_with(['o', 'x']),
            lineage: if word.ends_with('x') { "" } else { "moved" }.to_owned(),
            ..VolumeRecord::default()
        }),
        stored: Some(StoredVolume::default()),
        ..LocalVolume::default()
    };
    words.split(' ').map(copy).collect()
}

#[test]
fn the_last_copy_of_a_volume_moves_or_stops_the_removal() {
    const MOVES: Result<&str, &str> = Ok("MoveVolumes[db] Drain[] RemoveNode Leave");
    for (letters, words, expected, stays) in [
        ("LW", "n2m", MOVES, false),
        ("LW", "n1o n2m", MOVES, false),
        ("LWW", "n1c n2m", MOVES, false),
        ("LWW", "n1x n2m", MOVES, false),
        ("LWW", "n1c n2m n3x", Err("volume rm db --node"), false),
        // The other copy is on a node that was removed.
        ("LW", "n2c n9c", MOVES, false),
        ("LW", "n1m n2o", WORKER, false),
        ("LW", "n1c n2c", WORKER, true),
        ("LW", "n2u", WORKER, true),
        ("Lw", "n1o n2m", Err("volume import db"), false),
        ("Lw", "n1m n2o", Ok("ReplaceTokens RemoveNode"), false),
    ] {
        let mut situation = situation(letters);
        situation.account.0.volumes = copies(words);
        check(&situation, expected);
        assert_eq!(
            warnings(&situation).contains("track them: db"),
            stays,
            "{words}"
        );
    }
    let mut situation = situation("LW");
    situation.account.0.volumes = copies("n2m");
    let other = &mut situation.view.nodes[0];
    other.spec_mut().set_availability(Availability::Drain);
    check(&situation, Err("no other node is ready and active"));
    situation.view.nodes[1].description = None;
    check(&situation, Err("too old"));
}

#[test]
fn an_outdated_copy_with_data_of_its_own_stops_the_removal_while_it_can_be_saved() {
    let mut up = situation("LW");
    up.account.0.volumes = copies("n1m n2x");
    check(&up, Err("volume export db"));
    for (words, is_named) in [("n1m n2x", true), ("n1m n2o", false)] {
        let mut down = situation("Lw");
        down.account.0.volumes = copies(words);
        check(&down, Ok("ReplaceTokens RemoveNode"));
        assert_eq!(warnings(&down).contains("copy of db"), is_named, "{words}");
    }
}

#[test]
fn another_node_has_each_image_before_the_removal() {
    const SAVED: &str = "Drain[] SaveImages[app] RemoveNode RestoreImages[app] Leave";
    for (letters, holders, expected) in [
        ("LWW", "n1 n3", WORKER),
        ("LWw", "n3", WORKER),
        (
            "LWW",
            "n1 n2",
            Ok("Drain[] RemoveNode RestoreImages[app] Leave"),
        ),
        ("LWW", "n2", Ok(SAVED)),
        ("LWw", "n2 n3", Ok(SAVED)),
        (
            "LwW",
            "n1 n2",
            Ok("ReplaceTokens RemoveNode RestoreImages[app]"),
        ),
        ("LwW", "n2", Err("the images or uploaded files app")),
        ("Lww", "n2 n3", Err("the images or uploaded files app")),
    ] {
        let mut situation = situation(letters);
        situation.images.push(ClusterImage {
            names: vec!["app".to_owned()],
            node_ids: holders.split(' ').map(str::to_owned).collect(),
            ..ClusterImage::default()
        });
        check(&situation, expected);
    }
}

#[test]
fn a_restored_cluster_cleans_up_only_its_own_former_servers() {
    for (replaced, is_blacklisted, expected) in [
        ("n2", true, Err("from whose backup")),
        ("other", false, Err("from whose backup")),
        ("other", true, Ok("Leave")),
    ] {
        let mut situation = situation("L");
        situation.server = Some(Facts::member(2, "ours", true));
        let labels = &mut situation.view.nodes[0].spec_mut().annotations_mut().labels;
        labels.insert(crate::restored::REPLACES.into(), replaced.into());
        let blacklist = &mut situation.view.cluster.blacklisted_certificates;
        blacklist.extend(is_blacklisted.then(|| ("n2".into(), Default::default())));
        check(&situation, expected);
    }
}

#[test]
fn a_failover_is_offered_only_with_a_standby() {
    let mut down = situation("Lw");
    down.account.0.volumes = copies("n2m");
    let refusal = plan(&down).unwrap_err();
    assert!(
        !refusal.contains("failover") && refusal.contains("volume rm --force db"),
        "{refusal}"
    );
}

#[test]
fn a_member_of_a_quorum_stays_while_another_is_down() {
    let mut service = skep_proto::v1::Service::default();
    skep_model::service::scale(service.spec_mut(), 2).unwrap();
    let annotations = service.spec_mut().annotations_mut();
    annotations.name = "db".to_owned();
    annotations.labels = [("skep.quorum".to_owned(), "db".to_owned())].into();
    let mut task = Task {
        slot: 1,
        node_id: "n2".to_owned(),
        ..Task::default()
    };
    task.status_mut()
        .set_state(skep_proto::v1::TaskState::Running);
    let mut situation = situation("LW");
    situation.groups = skep_model::quorum::Group::all([&service], &[task], &situation.view.nodes);
    check(&situation, Err("db.2 is down"));
    situation.waiver.members = situation.groups[0].members[1..].to_vec();
    check(&situation, WORKER);
}
