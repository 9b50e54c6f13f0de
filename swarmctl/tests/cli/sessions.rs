//! Snapshot tests of the main commands, both on a terminal of 80 columns and through a pipe.
//!
//! The expected output is in `sessions/`. After a wanted change, write it again with
//! `SKEP_UPDATE_SESSIONS=1 cargo test -p swarmctl --test cli sessions`, and read the difference.

use std::{env, fs, path::Path};

use skep_proto::{
    Timestamp,
    skep::{
        Checkpoint, CheckpointProgress, CheckpointResult, ExplainServiceResponse,
        GetRaftStatusResponse, Quorum, RaftStatusMember, TaskWait, Wait,
    },
    v1::{
        Endpoint, EngineDescription, GlobalService, ManagerStatus, PortConfig, ReplicatedJob,
        ResourceRequirements, Resources, TaskState, list_service_statuses_response::ServiceStatus,
        node_spec::Availability, node_status::State, raft_member_status::Reachability,
        service_spec::Mode, task_spec::Runtime,
    },
};

use crate::{
    fake::{Fake, World, node, service},
    run::{Run, swarmctl, swarmctl_on_a_terminal},
};

const LINES: [&str; 18] = [
    "node ls",
    "node usage",
    "node ps worker-1",
    "node inspect worker-1",
    "service ls",
    "service ps web",
    "service inspect web",
    "service scale -d web=4",
    "service rm nothing",
    "task inspect web.2",
    "task ls --filter state=pending",
    "task checkpoints",
    "task move web.1",
    "cluster members",
    "cluster join-token worker",
    "secret ls",
    "doctor",
    "service ls --format {{.Name}}:{{.Replicas}}",
];

fn ago(seconds: i64) -> Option<Timestamp> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Some(Timestamp {
        seconds: now.unwrap().as_secs() as i64 - seconds,
        nanos: 0,
    })
}

fn nodes(world: &mut World) {
    let all = [
        ("0k8s3pd1w2x4y5z6a7b8c9d0e", "manager-1", State::Ready),
        ("1m9t4qe2x3y5z6a7b8c9d0e1f", "manager-2", State::Ready),
        ("2n0u5rf3y4z6a7b8c9d0e1f2g", "manager-3", State::Down),
        ("3p1v6sg4z5a7b8c9d0e1f2g3h", "worker-1", State::Ready),
        ("4q2w7th5a6b8c9d0e1f2g3h4i", "worker-2", State::Disconnected),
    ];
    for (index, (id, hostname, state)) in all.into_iter().enumerate() {
        let mut node = node(id, hostname);
        node.status_mut().set_state(state);
        if index < 3 {
            node.manager_status = Some(ManagerStatus {
                raft_id: index as u64 + 1,
                // Nothing listens on port 1, and the kernel never assigns it to another test.
                addr: "127.0.0.1:1".to_owned(),
                leader: index == 0,
                reachability: if state == State::Ready {
                    Reachability::Reachable
                } else {
                    Reachability::Unreachable
                }
                .into(),
            });
        }
        let description = node.description.as_mut().unwrap();
        description.engine = Some(EngineDescription {
            engine_version: "28.2.2".to_owned(),
            ..Default::default()
        });
        description.resources = Some(Resources {
            nano_cpus: 4_000_000_000,
            memory_bytes: (8 << 30) + 5_000_000,
            ..Default::default()
        });
        world.nodes.push(node);
    }
    world.nodes[0]
        .spec_mut()
        .set_availability(Availability::Drain);
    world.nodes[4].status_mut().message =
        "no docker engine at unix:///var/run/docker.sock: connection refused".to_owned();
    let members = (0..3).map(|index| RaftStatusMember {
        raft_id: index as u64 + 1,
        node_id: all[index].0.to_owned(),
        addr: format!("10.0.0.{}:4242", index + 1),
        leader: index == 0,
        reachable: Some(index != 2),
        matched_index: 1234,
        ..Default::default()
    });
    world.raft = Some(GetRaftStatusResponse {
        raft_id: 1,
        leader_raft_id: 1,
        last_index: 1234,
        committed_index: 1234,
        applied_index: 1234,
        members: members.collect(),
        quorum: Some(Quorum {
            voters: 3,
            reachable: 2,
            needed: 2,
        }),
        ..Default::default()
    });
}

fn services(world: &mut World) {
    let modes = [
        (
            "5r3x8ui6b7c9d0e1f2g3h4i5j",
            "web",
            Mode::Replicated(Default::default()),
        ),
        (
            "6s4y9vj7c8d0e1f2g3h4i5j6k",
            "agent",
            Mode::Global(GlobalService {}),
        ),
        (
            "7t5z0wk8d9e1f2g3h4i5j6k7l",
            "backup",
            Mode::ReplicatedJob(ReplicatedJob {
                max_concurrent: 1,
                total_completions: 4,
            }),
        ),
    ];
    for (id, name, mode) in modes {
        let mut service = service(id, name, 3);
        if !matches!(mode, Mode::Replicated(_)) {
            service.spec_mut().mode = Some(mode);
        }
        if let Some(Runtime::Container(container)) = &mut service.spec_mut().task_mut().runtime {
            container.image = format!("registry.example.com/team/{name}:1.27@sha256:0123");
        }
        world.services.push(service);
        world.statuses.push(ServiceStatus {
            service_id: id.to_owned(),
            desired_tasks: if name == "backup" { 1 } else { 3 },
            running_tasks: if name == "web" { 2 } else { 1 },
            completed_tasks: if name == "backup" { 2 } else { 0 },
        });
    }
    world.services[0].endpoint = Some(Endpoint {
        ports: vec![PortConfig {
            published_port: 8080,
            target_port: 80,
            ..Default::default()
        }],
        ..Default::default()
    });
}

fn tasks(world: &mut World) {
    let service = world.services[0].clone();
    for (id, slot, state, desired, node, age) in [
        (
            "a1b2c3d4e5f6g7h8i9j0k1l2m",
            1,
            TaskState::Running,
            TaskState::Running,
            "3p1v6sg4z5a7b8c9d0e1f2g3h",
            7200,
        ),
        (
            "b2c3d4e5f6g7h8i9j0k1l2m3n",
            1,
            TaskState::Failed,
            TaskState::Shutdown,
            "1m9t4qe2x3y5z6a7b8c9d0e1f",
            10_800,
        ),
        (
            "c3d4e5f6g7h8i9j0k1l2m3n4o",
            2,
            TaskState::Pending,
            TaskState::Running,
            "",
            14_400,
        ),
        (
            "d4e5f6g7h8i9j0k1l2m3n4o5p",
            3,
            TaskState::Running,
            TaskState::Running,
            "3p1v6sg4z5a7b8c9d0e1f2g3h",
            14_400,
        ),
    ] {
        let task = world.task(id, slot, state, desired);
        task.service_id.clone_from(&service.id);
        task.node_id = node.to_owned();
        task.spec = service.spec().task.clone().map(Into::into);
        task.spec_mut().resources = Some(ResourceRequirements {
            reservations: Some(Resources {
                nano_cpus: 1_500_000_000,
                memory_bytes: 1 << 30,
                ..Default::default()
            }),
            ..Default::default()
        });
        task.meta_mut().created_at = ago(age + 1);
        task.meta_mut().updated_at = ago(age);
        task.status_mut().timestamp = ago(age);
        task.status_mut().err = match state {
            TaskState::Failed => "task: non-zero exit (137)",
            TaskState::Pending => {
                "no suitable node (insufficient resources on 4 nodes; most free memory: worker-1, 1 GiB)"
            }
            _ => "",
        }
        .to_owned();
    }
    let wait = |task_id: &str, task_name: &str, reason: &str| TaskWait {
        task_id: task_id.to_owned(),
        task_name: task_name.to_owned(),
        wait: Some(Wait {
            reason: reason.to_owned(),
            until: None,
        }),
    };
    world.waits = Some(ExplainServiceResponse {
        update: Vec::new(),
        tasks: vec![wait("d4e5f6g7h8i9j0k1l2m3n4o5p", "web.3", "web.2 to start")],
    });
}

fn checkpoints(world: &mut World) {
    let pause = Some(skep_proto::Duration {
        seconds: 0,
        nanos: 912_000_000,
    });
    let task = &world.tasks[0];
    world.checkpoints.push(Checkpoint {
        name: "before-upgrade".to_owned(),
        task_id: task.id.clone(),
        service_id: task.service_id.clone(),
        node_id: task.node_id.clone(),
        created_at: ago(300),
        size: 48 << 20,
        pause,
        ..Default::default()
    });
    let step = |step: &str| CheckpointProgress {
        step: step.to_owned(),
        ..Default::default()
    };
    let result = CheckpointResult {
        node_id: "1m9t4qe2x3y5z6a7b8c9d0e1f".to_owned(),
        pause,
        ..Default::default()
    };
    let steps = vec![
        step("creating the checkpoint"),
        step("transferring the checkpoint"),
        step("starting the task on the new node"),
        CheckpointProgress {
            result: Some(result),
            ..Default::default()
        },
    ];
    world.steps.insert(task.id.clone(), steps);
}

fn world() -> World {
    let mut world = World::default();
    nodes(&mut world);
    services(&mut world);
    tasks(&mut world);
    checkpoints(&mut world);
    let mut cluster = skep_proto::v1::Cluster {
        id: "8u6a1xl9e0f2g3h4i5j6k7l8m".to_owned(),
        ..Default::default()
    };
    cluster.spec_mut().annotations_mut().name = "default".to_owned();
    cluster.root_ca_mut().join_tokens_mut().worker = "SWMTKN-1-0digest-0secret".to_owned();
    world.clusters.push(cluster);
    let mut secret = skep_proto::v1::Secret {
        id: "9v7b2ym0f1g3h4i5j6k7l8m9n".to_owned(),
        ..Default::default()
    };
    secret.spec_mut().annotations_mut().name = "db-password".to_owned();
    secret.meta_mut().created_at = ago(90_000);
    secret.meta_mut().updated_at = ago(90_000);
    world.secrets.push(secret);
    world
}

/// Replaces times such as `2026-01-02T03:04:05Z`. Ages in words stay.
fn without_times(text: &str) -> String {
    let is_time = |word: &str| {
        let bytes = word.as_bytes();
        bytes.len() == 20 && bytes[10] == b'T' && bytes[19] == b'Z'
    };
    let words = text.split_inclusive(char::is_whitespace).map(|word| {
        let bare = word.trim_end();
        match is_time(bare) {
            true => format!("<time>{}", &word[bare.len()..]),
            false => word.to_owned(),
        }
    });
    words.collect()
}

fn transcript(line: &str, run: &Run) -> String {
    let mut text = format!("$ swarmctl {line}\n{}", run.out);
    if !run.err.is_empty() {
        text.push_str(&format!("[stderr]\n{}", run.err));
    }
    if run.exit.code() != 0 {
        text.push_str(&format!("[exit code {}]\n", run.exit.code()));
    }
    // Make the escape sequences of colours visible.
    without_times(&text.replace('\u{1b}', "␛")) + "\n"
}

#[track_caller]
fn compare(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/cli/sessions")
        .join(name);
    if env::var_os("SKEP_UPDATE_SESSIONS").is_some() {
        fs::write(&path, actual).unwrap();
        return;
    }
    let expected = fs::read_to_string(&path).unwrap();
    let mut lines = expected.lines().zip(actual.lines());
    if let Some((expected, actual)) = lines.find(|(expected, actual)| expected != actual) {
        panic!("{name} has changed:\n- {expected}\n+ {actual}");
    }
    assert_eq!(
        expected.len(),
        actual.len(),
        "{name} has lost or got lines at its end"
    );
}

#[tokio::test]
async fn sessions_for_programs() {
    let fake = Fake::new(world());
    let mut text = String::new();
    for line in LINES {
        text.push_str(&transcript(line, &swarmctl(&fake, line).await));
    }
    compare("piped.txt", &text);
}

#[tokio::test]
async fn sessions_for_people_fit_eighty_columns() {
    let fake = Fake::new(world());
    let mut text = String::new();
    for line in LINES {
        let run = swarmctl_on_a_terminal(&fake, line).await;
        let is_table = !line.contains("inspect") && !line.starts_with("doctor");
        for line in run.out.lines().filter(|_| is_table) {
            let plain = line
                .replace("\u{1b}[31m", "")
                .replace("\u{1b}[33m", "")
                .replace("\u{1b}[0m", "");
            assert!(plain.chars().count() <= 80, "{line}");
        }
        text.push_str(&transcript(line, &run));
    }
    compare("terminal.txt", &text);
}
