//! Each test injects a problem into a healthy cluster. The checks must find that problem and no other.

use jiff::Timestamp;
use skep_proto::{
    skep::{
        GetRaftStatusResponse, NetworkProblem, NetworkReport, PortProbe, Quorum, RaftStatusMember,
    },
    v1::{
        Network, NetworkAttachmentConfig, Node, NodeDescription, RootRotation, Service, Task,
        TaskState, UpdateStatus, list_service_statuses_response::ServiceStatus, node_status::State,
        update_status::UpdateState,
    },
};

mod incidents;
mod members;

use super::{
    facts::Facts,
    finding::{Diagnosis, Severity},
    findings,
    process::Process,
};
use crate::SubnetUsage;

/// The time of all tests: 2026-06-01.
const NOW: i64 = 1_780_272_000;

/// Valid from 2026-01-01 to 2036-01-01.
const ROOT: &str = include_str!("testdata/root.pem");
/// Valid from 2026-05-01 to 2026-08-01.
const LEAF: &str = include_str!("testdata/leaf.pem");

fn at(seconds: i64) -> Option<skep_proto::Timestamp> {
    Some(skep_proto::Timestamp { seconds, nanos: 0 })
}

fn node(id: &str, hostname: &str) -> Node {
    let mut node = Node {
        id: id.to_owned(),
        description: Some(NodeDescription {
            hostname: hostname.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    node.status_mut().set_state(State::Ready);
    node.certificate_mut().certificate = LEAF.into();
    node
}

/// Three managers, and a service with one task.
fn healthy() -> Facts {
    let mut facts = Facts::new(Timestamp::from_second(NOW).unwrap());
    let members = (1..=3).map(|number| RaftStatusMember {
        raft_id: number,
        node_id: format!("n{number}"),
        addr: format!("10.0.0.{number}:4242"),
        leader: number == 1,
        reachable: Some(true),
        matched_index: 50_000,
        ..Default::default()
    });
    facts.raft = Some(GetRaftStatusResponse {
        raft_id: 1,
        last_index: 50_000,
        committed_index: 50_000,
        applied_index: 50_000,
        members: members.collect(),
        quorum: Some(Quorum {
            voters: 3,
            reachable: 3,
            needed: 2,
        }),
        ..Default::default()
    });
    facts.cluster.root_ca_mut().ca_cert = ROOT.into();
    facts.nodes = (1..=3)
        .map(|n| node(&format!("n{n}"), &format!("host-{n}")))
        .collect();
    let mut service = Service {
        id: "s1".to_owned(),
        ..Default::default()
    };
    service.spec_mut().annotations_mut().name = "web".to_owned();
    service.spec_mut().mode = Some(skep_proto::v1::service_spec::Mode::Replicated(
        skep_proto::v1::ReplicatedService { replicas: 1 },
    ));
    facts.services = vec![service];
    facts.statuses = [("s1".to_owned(), status(1))].into();
    let mut task = Task {
        id: "t1".to_owned(),
        service_id: "s1".to_owned(),
        node_id: "n2".to_owned(),
        desired_state: TaskState::Running.into(),
        ..Default::default()
    };
    task.meta_mut().created_at = at(NOW - 500);
    task.meta_mut().updated_at = at(NOW - 400);
    task.status_mut().set_state(TaskState::Running);
    task.status_mut().timestamp = at(NOW - 401);
    facts.tasks = vec![task];
    facts.networks = vec![network(100, 154)];
    facts.process = Ok(Process {
        state_dir: "/var/lib/swarmd".into(),
        free_bytes: 50 << 30,
        total_bytes: 100 << 30,
        open_descriptors: 100,
        max_descriptors: 1024,
    });
    facts
}

fn status(running_tasks: u64) -> ServiceStatus {
    ServiceStatus {
        service_id: "s1".to_owned(),
        desired_tasks: 1,
        running_tasks,
        ..Default::default()
    }
}

fn network(used: u64, free: u64) -> (Network, Vec<SubnetUsage>) {
    let mut network = Network::default();
    network.spec_mut().annotations_mut().name = "front".to_owned();
    let usage = SubnetUsage {
        address: [10, 0, 1, 0].into(),
        prefix_len: 24,
        used,
        free,
    };
    (network, vec![usage])
}

/// Changes the healthy cluster, and returns the only problem.
#[track_caller]
fn found(change: impl FnOnce(&mut Facts)) -> Diagnosis {
    let mut facts = healthy();
    change(&mut facts);
    let mut findings = findings(&facts);
    assert_eq!(findings.len(), 1, "{findings:#?}");
    findings.remove(0)
}

#[track_caller]
fn check(change: impl FnOnce(&mut Facts), severity: Severity, problem: &str, remedy: &str) {
    let finding = found(change);
    assert_eq!(finding.severity, severity, "{finding:?}");
    assert!(finding.problem.contains(problem), "{finding:?}");
    assert!(finding.remedy.contains(remedy), "{finding:?}");
    assert!(finding.consequence.ends_with('.'), "{finding:?}");
}

fn raft(facts: &mut Facts) -> &mut GetRaftStatusResponse {
    facts.raft.as_mut().unwrap()
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    assert!(findings(&healthy()).is_empty());
}

#[test]
fn a_lost_quorum_is_found_although_no_manager_answers() {
    let lost = |facts: &mut Facts| {
        *facts = Facts {
            silence: Some("The swarm does not have a leader".to_owned()),
            raft: facts.raft.take(),
            process: facts.process.clone(),
            ..Facts::new(facts.now)
        };
        raft(facts).quorum.as_mut().unwrap().reachable = 1;
    };
    check(
        lost,
        Severity::Critical,
        "1 of 3 managers",
        "swarmd --state-dir /var/lib/swarmd --force-new-cluster",
    );
    let unknown = |facts: &mut Facts| {
        lost(facts);
        raft(facts).quorum = None;
    };
    check(
        unknown,
        Severity::Critical,
        "does not have a leader",
        "cluster members",
    );
}

#[test]
fn a_quorum_at_risk_is_found_with_its_cause() {
    let mut facts = healthy();
    raft(&mut facts).quorum.as_mut().unwrap().reachable = 2;
    raft(&mut facts).members[2].reachable = Some(false);
    let findings = findings(&facts);
    let problems: Vec<_> = findings.iter().map(|it| &*it.problem).collect();
    let expected = [
        "2 of 3 managers are reachable, and all of them are needed",
        "manager host-3 (10.0.0.3:4242) does not answer",
    ];
    assert_eq!(problems, expected);
}

#[test]
fn an_even_number_of_managers_is_found() {
    let even = |facts: &mut Facts| {
        let quorum = raft(facts).quorum.as_mut().unwrap();
        (quorum.voters, quorum.reachable, quorum.needed) = (4, 4, 3);
    };
    check(even, Severity::Warning, "even: 4", "join-token manager");
}

#[test]
fn lagging_managers_are_found() {
    let follower = |facts: &mut Facts| raft(facts).members[1].matched_index = 30_000;
    check(
        follower,
        Severity::Warning,
        "host-2 is 20000 Raft log entries behind",
        "on host-2",
    );
    let own = |facts: &mut Facts| raft(facts).applied_index = 1;
    check(
        own,
        Severity::Warning,
        "host-1 is 49999 Raft log entries behind",
        "on host-1",
    );
}

#[test]
fn certificates_at_their_end_are_found() {
    let later = |days: i64| Timestamp::from_second(NOW + days * 86_400).unwrap();
    // The certificates of the nodes end on 2026-08-01.
    let without_nodes = |facts: &mut Facts, days| {
        facts.nodes.clear();
        facts.tasks.clear();
        facts.now = later(days);
    };
    check(
        |facts| without_nodes(facts, 3450),
        Severity::Warning,
        "the root certificate expires in",
        "cluster ca --rotate",
    );
    check(
        |facts| without_nodes(facts, 4000),
        Severity::Critical,
        "has expired",
        "cluster ca --rotate",
    );
    let one_node = |facts: &mut Facts, days| {
        facts.nodes.truncate(1);
        facts.now = later(days);
    };
    check(
        |facts| one_node(facts, 57),
        Severity::Critical,
        "certificate of host-1 expires in",
        "journalctl",
    );
    check(
        |facts| one_node(facts, 70),
        Severity::Critical,
        "certificate of host-1 has expired",
        "journalctl",
    );
}

#[test]
fn a_rotation_that_waits_is_found() {
    let mut facts = healthy();
    facts.cluster.root_ca_mut().root_rotation = Some(RootRotation::default());
    assert!(
        findings(&facts).is_empty(),
        "a rotation alone is no problem"
    );
    facts.nodes[2].status_mut().set_state(State::Down);
    let problems: Vec<_> = findings(&facts).into_iter().map(|it| it.problem).collect();
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(
        problems[0].ends_with("waits for nodes that are down: host-3"),
        "{problems:?}"
    );
}

#[test]
fn nodes_that_are_down_are_found() {
    let down = |facts: &mut Facts| facts.nodes[2].status_mut().set_state(State::Down);
    check(
        down,
        Severity::Warning,
        "host-3 is down",
        "swarmctl node rm host-3",
    );
}

#[test]
fn two_nodes_with_one_identity_are_found() {
    let copied = |facts: &mut Facts| {
        facts.nodes[1].status_mut().message =
            "two machines use the identity of this node: a has its session, and b is refused"
                .to_owned();
    };
    check(
        copied,
        Severity::Critical,
        "b is refused",
        "swarmd leave --force",
    );
    let joined_again = |facts: &mut Facts| {
        let mut old = node("old", "host-2");
        old.status_mut().set_state(State::Down);
        old.spec_mut()
            .set_desired_role(skep_proto::v1::NodeRole::Manager);
        facts.nodes.push(old);
    };
    check(
        joined_again,
        Severity::Warning,
        "host-2 has joined again",
        "node demote old && swarmctl node rm old",
    );
}

#[test]
fn a_lost_engine_is_found() {
    let lost = |facts: &mut Facts| {
        let status = facts.nodes[0].status_mut();
        status.set_state(State::Disconnected);
        status.message = "no docker engine at unix:///var/run/docker.sock".to_owned();
    };
    check(
        lost,
        Severity::Critical,
        "host-1 cannot run tasks: no docker engine",
        "restart docker",
    );
}

#[test]
fn wrong_clocks_are_found_in_both_directions() {
    let ahead = |facts: &mut Facts| facts.tasks[0].status_mut().timestamp = at(NOW - 100);
    check(
        ahead,
        Severity::Warning,
        "host-2 is at least 300 seconds ahead",
        "timedatectl",
    );
    let behind = |facts: &mut Facts| facts.tasks[0].status_mut().timestamp = at(NOW - 600);
    check(
        behind,
        Severity::Warning,
        "host-2 is at least 100 seconds behind",
        "timedatectl",
    );
    let manager = |facts: &mut Facts| raft(facts).members[2].clock_offset = 86_400;
    check(
        manager,
        Severity::Warning,
        "host-3 is at least 86400 seconds ahead",
        "timedatectl",
    );
    let harmless = |facts: &mut Facts| {
        let mut future = facts.tasks[0].clone();
        future.meta_mut().created_at = at(NOW + 86_400);
        facts.tasks.push(future);
        facts.tasks[0].status_mut().timestamp = at(NOW - 397);
        facts.process = Err("elsewhere".to_owned());
    };
    let mut facts = healthy();
    harmless(&mut facts);
    assert!(findings(&facts).is_empty());
}

#[test]
fn full_disks_and_few_descriptors_are_found() {
    let process = |facts: &mut Facts, disk, descriptors| {
        let process = facts.process.as_mut().unwrap();
        (process.free_bytes, process.total_bytes) = disk;
        (process.open_descriptors, process.max_descriptors) = descriptors;
    };
    let gib = 1 << 30;
    check(
        |facts| process(facts, (9 * gib, 100 * gib), (1, 10)),
        Severity::Warning,
        "host-1 has less than 10% free space",
        "du -xh",
    );
    check(
        |facts| process(facts, (0, 100 * gib), (1, 10)),
        Severity::Critical,
        "almost no free space",
        "du -xh",
    );
    check(
        |facts| process(facts, (50 * gib, 100 * gib), (900, 1024)),
        Severity::Warning,
        "most of its 1024 file descriptors",
        "LimitNOFILE",
    );
}

#[test]
fn closed_ports_are_found() {
    let port = |addr: &str, is_manager| PortProbe {
        node_id: "n2".to_owned(),
        node: "host-2".to_owned(),
        addr: addr.to_owned(),
        is_manager,
        error: "Connection refused".to_owned(),
    };
    check(
        |facts| facts.surroundings.ports = vec![port("10.0.0.2:4242", true)],
        Severity::Warning,
        "10.0.0.2:4242 on host-2 accepts no connections",
        "open TCP port 4242",
    );
    check(
        |facts| facts.surroundings.ports = vec![port("10.0.0.2:7946", false)],
        Severity::Warning,
        "Connection refused",
        "4789",
    );
}

#[test]
fn pools_that_run_full_are_found() {
    check(
        |facts| facts.networks = vec![network(240, 14)],
        Severity::Warning,
        "front uses 240 of 254 addresses in 10.0.1.0/24",
        "network grow front --subnet",
    );
    let mut grown = healthy();
    grown.networks = vec![network(254, 0)];
    grown.networks[0].1.extend(network(1, 253).1);
    assert_eq!(findings(&grown), []);
    check(
        |facts| {
            let description = facts.nodes[2].description.get_or_insert_default();
            let plugins = &mut description.engine.get_or_insert_default().plugins;
            plugins.push(skep_proto::v1::PluginDescription {
                r#type: "Network".to_owned(),
                name: "overlay".to_owned(),
            });
            facts.networks = vec![network(254, 0)];
            facts.networks[0].0.id = "net1".to_owned();
            let attachment = NetworkAttachmentConfig {
                target: "net1".to_owned(),
                aliases: vec!["www".to_owned()],
                ..Default::default()
            };
            facts.services[0].spec_mut().task_mut().networks = vec![attachment];
        },
        Severity::Critical,
        "254 of 254",
        "--network-add 'name=front-2,alias=www' --network-rm front web",
    );
    check(
        |facts| {
            facts.cluster.default_address_pool = vec!["10.0.0.0/20".to_owned()];
            facts.networks = vec![network(1, 253); 15];
        },
        Severity::Warning,
        "15 of 16 subnets",
        "network rm",
    );
}

#[test]
fn services_that_do_not_run_are_found() {
    let stuck = |facts: &mut Facts| {
        facts.statuses = [("s1".to_owned(), status(0))].into();
        let task = &mut facts.tasks[0];
        task.node_id.clear();
        task.status_mut().set_state(TaskState::Pending);
        task.status_mut().err = "no suitable node".to_owned();
    };
    check(
        stuck,
        Severity::Critical,
        "0 of 1 tasks of web run: no suitable node",
        "service ps web",
    );
    let waits_beside_the_old_task = |facts: &mut Facts| {
        stuck(facts);
        facts.statuses = [("s1".to_owned(), status(1))].into();
    };
    check(
        waits_beside_the_old_task,
        Severity::Warning,
        "a new task of web waits: no suitable node",
        "service ps web",
    );
    let mut facts = healthy();
    stuck(&mut facts);
    facts.tasks[0].meta_mut().created_at = at(NOW - 3);
    assert!(findings(&facts).is_empty(), "a new task needs time");
    let paused = |facts: &mut Facts| {
        facts.services[0].update_status = Some(UpdateStatus {
            state: UpdateState::Paused.into(),
            message: "update paused due to failure".to_owned(),
            ..Default::default()
        });
    };
    check(
        paused,
        Severity::Warning,
        "the update of web has stopped",
        "service rollback web",
    );
}

/// Gives the task of the service three predecessors that have failed, and lets it start `age` seconds ago.
fn fail_thrice(facts: &mut Facts, age: i64) {
    let mut running = facts.tasks.remove(0);
    for seconds in [age + 60, age + 40, age + 20, age] {
        running.meta_mut().created_at = at(NOW - seconds);
        running.meta_mut().updated_at = at(NOW - seconds);
        running.status_mut().timestamp = at(NOW - seconds);
        let mut task = running.clone();
        if seconds > age {
            task.set_desired_state(TaskState::Shutdown);
            task.status_mut().set_state(TaskState::Failed);
            task.status_mut().err = "exit 1".to_owned();
        }
        facts.tasks.push(task);
    }
}

#[test]
fn repeated_failures_are_found_until_a_task_lasts() {
    check(
        |facts| fail_thrice(facts, 10),
        Severity::Critical,
        "tasks of web fail repeatedly: exit 1",
        "service logs --since 24h web",
    );
    let ends: [fn(&mut Facts); 4] = [
        |facts| facts.now = Timestamp::from_second(NOW + 60).unwrap(),
        |facts| facts.tasks[0].meta_mut().updated_at = at(NOW - 3600),
        |facts| facts.tasks[1].status_mut().set_state(TaskState::Shutdown),
        |facts| facts.tasks[1].slot = 2,
    ];
    for (index, end) in ends.iter().enumerate() {
        let mut facts = healthy();
        fail_thrice(&mut facts, 10);
        end(&mut facts);
        assert_eq!(findings(&facts), [], "{index}");
    }
}

#[test]
fn a_slow_crash_loop_has_not_passed_after_a_minute() {
    for (delay, expected) in [(5, 1), (90, 0)] {
        let mut facts = healthy();
        fail_thrice(&mut facts, 80);
        // The last failure came 95 seconds after the creation of its task.
        facts
            .tasks
            .iter_mut()
            .for_each(|task| task.meta_mut().created_at = at(NOW - 500));
        facts.tasks[2].meta_mut().created_at = at(NOW - 80 - delay - 95);
        facts.tasks[2].meta_mut().updated_at = at(NOW - 80 - delay);
        facts.tasks[3].meta_mut().created_at = at(NOW - 80 - delay);
        assert_eq!(findings(&facts).len(), expected, "{delay}");
    }
}

#[test]
fn an_unfinished_upgrade_is_found() {
    check(
        |facts| {
            let description = facts.nodes[0].description.get_or_insert_default();
            let labels = &mut description.engine.get_or_insert_default().labels;
            labels.insert(skep_model::features::VERSION.to_owned(), "0.2.0".to_owned());
        },
        Severity::Warning,
        "0.1.0 on host-2 and host-3; 0.2.0 on host-1",
        "upgrade",
    );
}

#[test]
fn two_releases_with_one_version_number_are_told_apart() {
    let nodes = [("a", "volumes"), ("b", "volumes,compose")].map(|(name, features)| {
        let mut node = Node::default();
        let description = node.description.get_or_insert_default();
        description.hostname = name.to_owned();
        let labels = &mut description.engine.get_or_insert_default().labels;
        labels.insert(skep_model::features::VERSION.to_owned(), "0.2.0".to_owned());
        labels.insert(
            skep_model::features::FEATURES.to_owned(),
            features.to_owned(),
        );
        node
    });
    assert_eq!(
        super::mixed_versions(&nodes).unwrap(),
        "0.2.0 on b; early 0.2.0 on a"
    );
}

#[test]
fn the_nodes_of_a_version_are_named_in_order() {
    let nodes = [("c", "1"), ("b", "1"), ("a", "2")].map(|(name, version)| {
        let mut node = Node::default();
        let description = node.description.get_or_insert_default();
        description.hostname = name.to_owned();
        let labels = &mut description.engine.get_or_insert_default().labels;
        labels.insert(skep_model::features::VERSION.to_owned(), version.to_owned());
        node
    });
    assert_eq!(
        super::mixed_versions(&nodes).unwrap(),
        "1 on b and c; 2 on a"
    );
}

#[test]
fn a_global_task_that_its_node_no_longer_suits_has_not_failed_for_good() {
    let rejected = |facts: &mut Facts, constraint: &str| {
        let spec = facts.services[0].spec_mut();
        spec.mode = Some(skep_proto::v1::service_spec::Mode::Global(
            Default::default(),
        ));
        spec.task_mut()
            .placement
            .get_or_insert_default()
            .constraints = vec![constraint.to_owned()];
        let task = &mut facts.tasks[0];
        *task.spec_mut() = spec.task().clone();
        task.set_desired_state(TaskState::Shutdown);
        task.status_mut().set_state(TaskState::Rejected);
    };
    let suiting = |facts: &mut Facts| rejected(facts, "node.role==worker");
    check(suiting, Severity::Warning, "failed permanently", "--force");
    let mut facts = healthy();
    rejected(&mut facts, "node.role==manager");
    assert_eq!(findings(&facts), []);
}

fn report(node: &mut Node, label: &str, value: &str) {
    let engine = node
        .description
        .get_or_insert_default()
        .engine
        .get_or_insert_default();
    engine.labels.insert(label.to_owned(), value.to_owned());
}

#[test]
fn the_disk_of_another_node_is_found_before_it_is_full_and_keeps_its_id() {
    use skep_model::executor::{DISK_FULL, DISK_LOW};
    for (label, severity) in [
        (DISK_LOW, Severity::Warning),
        (DISK_FULL, Severity::Critical),
    ] {
        let finding = found(|facts| {
            report(&mut facts.nodes[2], DISK_LOW, "/my disk");
            report(&mut facts.nodes[2], label, "/my disk");
        });
        assert_eq!(
            (&*finding.topic.id, finding.severity),
            ("disk/host-3", severity)
        );
        assert!(finding.remedy.contains("-nT '/my disk' "), "{finding:?}");
    }
}

#[test]
fn a_stalled_disk_is_named_with_its_directory() {
    let finding = found(|facts| report(&mut facts.nodes[2], "skep.disk-fault", "stalled /my disk"));
    assert_eq!(finding.topic.id, "disk-fault/host-3");
    assert_eq!(
        finding.problem,
        "host-3 cannot complete a write: the disk with /my disk is stalled"
    );
}

#[test]
fn a_shortage_names_the_culprit_and_the_task_that_was_killed() {
    let problem = |culprit: Option<&str>, age: i64| {
        let mut facts = healthy();
        let mut killed = facts.tasks[0].clone();
        killed.node_id.clone_from(&facts.nodes[2].id);
        killed.service_annotations_mut().name = "web".to_owned();
        killed.set_desired_state(TaskState::Shutdown);
        killed.status_mut().err =
            "task: non-zero exit (137): its server ran out of memory".to_owned();
        killed.status_mut().timestamp = at(NOW - age);
        facts.tasks.push(killed);
        if let Some(culprit) = culprit {
            report(&mut facts.nodes[2], "skep.shortage.memory", culprit);
        }
        let mut findings = findings(&facts).into_iter();
        findings
            .find(|finding| finding.topic.id == "shortage/host-3/memory")
            .map(|finding| finding.problem)
    };
    assert_eq!(
        problem(None, 5).unwrap(),
        "host-3 ran out of memory, and the kernel killed a task of web"
    );
    assert!(
        problem(Some("leak"), 5)
            .unwrap()
            .contains("which leak uses up, and the kernel killed a task of web")
    );
    assert_eq!(
        problem(Some("leak"), 700).unwrap(),
        "host-3 is running out of memory, which leak uses up"
    );
    assert_eq!(problem(None, 700), None);
}

#[test]
fn all_findings_of_a_dead_server_are_one_incident() {
    let mut facts = healthy();
    raft(&mut facts).quorum.as_mut().unwrap().reachable = 2;
    raft(&mut facts).members[2].reachable = Some(false);
    facts.nodes[2].status_mut().set_state(State::Down);
    facts.nodes[2].meta_mut().updated_at = at(NOW - 500);
    facts.statuses = [("s1".to_owned(), status(0))].into();
    facts.tasks[0].status_mut().set_state(TaskState::Pending);
    let incidents = |facts: &Facts| {
        Vec::from_iter(
            findings(facts)
                .into_iter()
                .map(|finding| finding.topic.incident),
        )
    };
    assert_eq!(incidents(&facts), ["node-down/host-3"; 4]);
    facts.nodes[2].meta_mut().updated_at = at(NOW - 86_400);
    assert!(incidents(&facts).contains(&"service/web".to_owned()));
}

#[test]
fn an_automatic_rollback_is_found_with_its_cause_and_one_by_hand_is_not() {
    let undone = |facts: &mut Facts| {
        let mut failed = facts.tasks[0].clone();
        failed.spec_mut().force_update = 1;
        failed.meta_mut().created_at = at(NOW - 600);
        failed.status_mut().set_state(TaskState::Failed);
        failed.status_mut().err = "exit 7".to_owned();
        facts.tasks.push(failed);
        facts.services[0].update_status = Some(UpdateStatus {
            state: UpdateState::RollbackCompleted.into(),
            completed_at: at(NOW - 400),
            ..Default::default()
        });
    };
    check(
        undone,
        Severity::Warning,
        "was rolled back: exit 7",
        "service logs",
    );
    let mut facts = healthy();
    undone(&mut facts);
    facts.services[0].previous_spec = Some(Default::default());
    assert_eq!(findings(&facts), []);
}

#[test]
fn nodes_behind_one_address_are_one_finding() {
    let behind = |facts: &mut Facts| {
        for node in &mut facts.nodes[1..] {
            node.status_mut().addr = "10.9.9.9".to_owned();
            let engine = node
                .description
                .get_or_insert_default()
                .engine
                .get_or_insert_default();
            engine.plugins.push(skep_proto::v1::PluginDescription {
                r#type: "Network".to_owned(),
                name: skep_model::overlay::PLUGIN.to_owned(),
            });
        }
        let ids = ["n1", "n2", "n3"];
        let lost = |peer: &str| NetworkProblem {
            peer_id: peer.to_owned(),
            ..Default::default()
        };
        facts.reports = Vec::from_iter(ids.map(|id| {
            NetworkReport {
                node_id: id.to_owned(),
                problems: ids
                    .into_iter()
                    .filter(|peer| *peer != id)
                    .map(lost)
                    .collect(),
                ..Default::default()
            }
        }));
    };
    check(
        behind,
        Severity::Critical,
        "host-2, host-3 share the address 10.9.9.9",
        "skep.data-path-addr",
    );
}

#[test]
fn managers_that_run_are_not_to_be_started() {
    let refused = |facts: &mut Facts| {
        facts.silence = Some("The swarm does not have a leader".to_owned());
        raft(facts).quorum.as_mut().unwrap().reachable = 1;
        raft(facts).members[1].reachable = Some(false);
        facts.surroundings.ports = vec![PortProbe {
            node_id: "n2".to_owned(),
            node: "host-2".to_owned(),
            is_manager: true,
            ..Default::default()
        }];
    };
    assert!(!found(refused).remedy.contains("systemctl start"));
    assert!(!found(refused).remedy.contains("cluster unlock"));
    let locked = |facts: &mut Facts| {
        refused(facts);
        let settings = &mut facts.cluster.spec_mut().encryption_config;
        settings.get_or_insert_default().auto_lock_managers = true;
    };
    let remedy = found(locked).remedy;
    assert!(remedy.contains("on host-2: swarmctl cluster unlock"));
    let expired = |facts: &mut Facts| {
        refused(facts);
        (
            facts.surroundings.valid_from,
            facts.surroundings.valid_until,
        ) = (at(0), at(NOW - 1));
    };
    check(
        expired,
        Severity::Critical,
        "certificate of the manager host-1",
        "timedatectl",
    );
}

#[test]
fn a_task_that_starts_after_a_late_mount_and_a_clock_that_was_set_end_their_findings() {
    let mut facts = healthy();
    fail_thrice(&mut facts, 10);
    for task in &mut facts.tasks[..3] {
        task.status_mut().set_state(TaskState::Rejected);
    }
    assert_eq!(findings(&facts), []);
    facts.tasks[3].status_mut().timestamp = at(NOW + 500);
    assert_eq!(findings(&facts).len(), 1);
    facts.clocks.insert("n2".to_owned(), 0);
    assert_eq!(findings(&facts), []);
}

#[test]
fn a_copy_of_the_proxy_network_is_found_and_left() {
    let moved = |facts: &mut Facts| {
        for name in ["skep-https", "skep-https-2"] {
            let (mut network, usage) = network(1, 100);
            network.id = name.to_owned();
            network.spec_mut().annotations_mut().name = name.to_owned();
            facts.networks.push((network, usage));
            let attachment = NetworkAttachmentConfig {
                target: name.to_owned(),
                ..Default::default()
            };
            facts.services[0]
                .spec_mut()
                .task_mut()
                .networks
                .push(attachment);
        }
    };
    check(
        moved,
        Severity::Critical,
        "does not isolate",
        "network grow skep-https --subnet 10.200.0.0/16 && swarmctl service update --detach --network-rm skep-https-2 web",
    );
}

#[test]
fn a_bypass_is_found_beside_any_traefik() {
    let published = |facts: &mut Facts| {
        let labels = [
            ("traefik.enable", "true"),
            ("traefik.http.routers.a.middlewares", "login@file"),
            ("traefik.http.services.a.loadbalancer.server.port", "80"),
        ];
        let spec = facts.services[0].spec_mut();
        spec.annotations_mut()
            .labels
            .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let port = skep_proto::v1::PortConfig {
            target_port: 80,
            ..Default::default()
        };
        spec.endpoint.get_or_insert_default().ports.push(port);
    };
    check(
        published,
        Severity::Warning,
        "bypasses the password",
        "127.0.0.1",
    );
}
