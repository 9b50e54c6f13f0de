//! Tests that create and restore checkpoints of containers.

use std::{
    cell::OnceCell,
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    os::unix::fs::PermissionsExt as _,
    process::Command,
    time::Duration,
};

use skep_agent::{
    checkpoint::{CheckpointError, Checkpoints, Description, Held, Options},
    executor::{Adopted, Controller, TaskContext},
};
use skep_proto::v1::{TaskState, port_config::Protocol};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::{
    network::{answers, connection, has_bridge, port, published, server},
    support::{Bench, TIMEOUT, checkpoint_bench, until},
};

/// Counts in the memory of a shell. Each number is a line of the log, and the content of a file. The first process of a
/// container ignores signals without a handler.
pub(crate) const COUNTER: &str = "trap exit TERM; i=0; while true; do i=$((i+1)); echo $i; echo $i > /tmp/count; sleep 0.02; done";

fn checkpoints(bench: &Bench, task: &TaskContext) -> Checkpoints {
    Checkpoints::new(bench.dir.path(), &task.dir)
}

/// Writes a checkpoint. Without `leave_running`, the task is held.
async fn checkpoint(
    bench: &Bench,
    task: &TaskContext,
    controller: &mut dyn Controller,
    leave_running: bool,
) -> Result<Description, CheckpointError> {
    let options = Options {
        leave_running,
        ..Options::default()
    };
    checkpoint_with(bench, task, controller, options).await
}

async fn checkpoint_with(
    bench: &Bench,
    task: &TaskContext,
    controller: &mut dyn Controller,
    options: Options,
) -> Result<Description, CheckpointError> {
    let leave_running = options.leave_running;
    let cancel = CancellationToken::new();
    let draft = checkpoints(bench, task).create("", &task.task, options, cancel)?;
    let hold = (!leave_running).then(|| Held {
        checkpoint: draft.description.name.clone(),
        command: None,
    });
    controller.checkpoint(draft, hold).await
}

/// Returns the numbers that the task has written so far.
fn numbers(task: &TaskContext) -> Vec<u64> {
    let log = fs::read_to_string(task.dir.join("log")).unwrap_or_default();
    let lines = log.lines().filter_map(|line| line.split(' ').next_back());
    lines.filter_map(|number| number.parse().ok()).collect()
}

async fn counts_to(task: &TaskContext, number: u64) {
    until(&format!("the task counts to {number}"), async || {
        numbers(task).last().is_some_and(|last| *last >= number)
    })
    .await;
}

#[tokio::test]
async fn a_counter_goes_on_where_it_was() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let task = bench.shell(COUNTER);
    let mut controller = bench.started(&task).await;
    counts_to(&task, 5).await;
    let first = checkpoint(&bench, &task, controller.as_mut(), true).await;
    let first = first.unwrap();
    assert!(first.pause.is_some_and(|pause| pause > Duration::ZERO));
    let passed = *numbers(&task).last().unwrap();
    counts_to(&task, passed + 5).await;

    // The container stays stopped after the second checkpoint.
    let second = checkpoint(&bench, &task, controller.as_mut(), false).await;
    assert_eq!(
        (second.unwrap().name.as_str(), first.name.as_str()),
        ("2", "1")
    );
    let last = *numbers(&task).last().unwrap();
    let waiting = timeout(Duration::from_millis(200), controller.wait());
    assert!(waiting.await.is_err(), "a held task does not end");
    assert_eq!(*numbers(&task).last().unwrap(), last);
    let saved = checkpoints(&bench, &task).open("").unwrap();
    controller.restore(saved).await.unwrap();
    assert_eq!(checkpoints(&bench, &task).held().unwrap(), None);
    counts_to(&task, last + 5).await;
    let all = numbers(&task);
    assert!(
        all.windows(2).all(|pair| pair[1] == pair[0] + 1),
        "no number is lost or repeated: {all:?}"
    );

    // Restoring the first checkpoint rolls the running container back.
    let saved = checkpoints(&bench, &task).open("1").unwrap();
    controller.restore(saved).await.unwrap();
    let back = |all: &[u64]| all.windows(2).position(|pair| pair[1] < pair[0]);
    until("the task counts from an older number", async || {
        back(&numbers(&task)).is_some_and(|at| numbers(&task).len() > at + 3)
    })
    .await;
    let all = numbers(&task);
    assert!(all[back(&all).unwrap() + 1] <= passed + 1, "{all:?}");
    controller.shutdown().await.unwrap();
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_checkpoint_contains_the_volumes_of_the_image() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let mut task = bench.shell(&format!("echo honey >/state/order; {COUNTER}"));
    let spec = std::sync::Arc::make_mut(&mut task.task).spec_mut();
    if let Some(skep_proto::v1::task_spec::Runtime::Container(container)) = &mut spec.runtime {
        (container.init, container.open_stdin) = (Some(true), true);
    }
    let mut controller = bench.started(&task).await;
    counts_to(&task, 1).await;
    checkpoint(&bench, &task, controller.as_mut(), false)
        .await
        .unwrap();
    // Another node would not have the file.
    let file = task.dir.join("volumes/image-0/order");
    fs::remove_file(&file).unwrap();
    let saved = checkpoints(&bench, &task).open("").unwrap();
    controller.restore(saved).await.unwrap();
    assert_eq!(fs::read_to_string(file).unwrap(), "honey\n");
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_server_continues_behind_its_published_port() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    if !has_bridge(&bench) {
        return;
    }
    let line = "nc -ll -p 81 -e cat & exec nc -ll -p 80 -e echo hello";
    let ports = [80, 81].map(|target| port(Protocol::Tcp, target, 0));
    let task = server(&bench, line, &ports);
    let mut controller = bench.started(&task).await;
    let ports = published(&*controller);
    answers(Ipv4Addr::LOCALHOST, ports[0]).await;
    let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, ports[1]));
    let client = OnceCell::new();
    until("the second server listens", async || {
        connect().is_ok_and(|stream| client.set(stream).is_ok())
    })
    .await;
    let mut client = client.into_inner().unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut echoes = |text: &[u8; 5]| {
        let mut answer = [0; 5];
        client.write_all(text).unwrap();
        client.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, text);
    };
    echoes(b"first");

    let refused = checkpoint(&bench, &task, controller.as_mut(), true).await;
    let why = refused.unwrap_err().why;
    assert!(why.contains("--tcp-established"), "{why}");
    let mut options = Options {
        tcp_established: true,
        leave_running: true,
        ..Options::default()
    };
    let done = checkpoint_with(&bench, &task, controller.as_mut(), options.clone()).await;
    done.unwrap();
    echoes(b"later");

    options.leave_running = false;
    let done = checkpoint_with(&bench, &task, controller.as_mut(), options).await;
    done.unwrap();
    let saved = checkpoints(&bench, &task).open("").unwrap();
    controller.restore(saved).await.unwrap();
    answers(Ipv4Addr::LOCALHOST, published(&*controller)[0]).await;
    let (_, address) = connection(&task);
    let hosts = Command::new("find")
        .args(["/run/skep", "-path"])
        .arg(format!("*/{}/etc/hosts", task.task.id))
        .args(["-exec", "grep", "box", "{}", ";"])
        .output()
        .unwrap();
    let hosts = String::from_utf8(hosts.stdout).unwrap();
    assert_eq!(hosts, format!("{address}\tbox\n"), "no old address");
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_held_task_outlives_the_daemon() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let task = bench.shell(COUNTER);
    let mut first = bench.started(&task).await;
    counts_to(&task, 5).await;
    let done = checkpoint(&bench, &task, first.as_mut(), false).await;
    done.unwrap();
    let last = *numbers(&task).last().unwrap();
    drop(first);

    let mut second = bench.controller(&task);
    let adopted = second.adopt(TaskState::Running).await;
    assert_eq!(adopted, Ok(Adopted::Running));
    let waiting = timeout(Duration::from_millis(200), second.wait());
    assert!(waiting.await.is_err(), "the task is still held");
    let saved = checkpoints(&bench, &task).open("").unwrap();
    second.restore(saved).await.unwrap();
    counts_to(&task, last + 5).await;
    drop(second);

    // The restored container is found like any other.
    let mut third = bench.controller(&task);
    let adopted = third.adopt(TaskState::Running).await;
    assert_eq!(adopted, Ok(Adopted::Running));
    let before = *numbers(&task).last().unwrap();
    counts_to(&task, before + 5).await;
    third.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_held_task_can_be_ended() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let task = bench.shell(COUNTER);
    let mut controller = bench.started(&task).await;
    let done = checkpoint(&bench, &task, controller.as_mut(), false).await;
    done.unwrap();
    controller.shutdown().await.unwrap();
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn the_end_of_a_container_is_not_lost() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let task = bench.shell("exit 7");
    let mut controller = bench.started(&task).await;
    let end = task.dir.join("end.json");
    until("the container has ended", async || end.exists()).await;
    let error = checkpoint(&bench, &task, controller.as_mut(), true).await;
    let error = error.unwrap_err();
    let expected = "the container ended during its checkpoint";
    assert_eq!(
        (error.code, &*error.why),
        (Code::FailedPrecondition, expected)
    );
    assert_eq!(checkpoints(&bench, &task).list().unwrap(), []);
    let exit = timeout(TIMEOUT, controller.wait()).await.unwrap().unwrap();
    assert_eq!(exit.code, Some(7));
    controller.remove().await.unwrap();

    // This container is killed while it is paused.
    let task = bench.shell("head -c 60000000 /dev/urandom > /dev/shm/data; echo 1; sleep 1000");
    let mut controller = bench.started(&task).await;
    counts_to(&task, 1).await;
    let pid = controller.container().unwrap().pid.to_string();
    // On a busy machine, the search can miss the pause. This file then ends the search.
    let too_late = bench.dir.path().join("too-late");
    let find = "until find /run/skep -path \"*/$1/checkpoint/images/*\" | grep -q . || [ -e $3 ]; do :; done; kill -9 $2";
    let killer = Command::new("sh")
        .args(["-c", find, "sh", &task.task.id, &pid])
        .arg(&too_late)
        .spawn();
    let done = checkpoint(&bench, &task, controller.as_mut(), true).await;
    std::fs::write(too_late, "").unwrap();
    if let Err(error) = &done {
        assert_eq!(error.why, expected);
    }
    let listed = checkpoints(&bench, &task).list().unwrap();
    assert_eq!(listed, Vec::from_iter(done), "no other checkpoint is left");
    let killed = tokio::task::spawn_blocking(move || killer.unwrap().wait());
    assert!(killed.await.unwrap().unwrap().success());
    let exit = timeout(TIMEOUT, controller.wait()).await.unwrap().unwrap();
    assert_eq!(exit.code, Some(137));
    controller.remove().await.unwrap();
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_full_disk_leaves_the_container_running() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let task = bench.shell(&format!(
        "head -c 20000000 /dev/urandom > /dev/shm/data; {COUNTER}"
    ));
    fs::create_dir_all(&task.dir).unwrap();
    let run = |program: &str, args: &[&str]| {
        let done = Command::new(program).args(args).arg(&task.dir).status();
        assert!(done.unwrap().success(), "{program}");
    };
    run("mount", &["-t", "tmpfs", "-o", "size=8m", "tmpfs"]);
    let mut controller = bench.started(&task).await;
    counts_to(&task, 5).await;
    let error = checkpoint(&bench, &task, controller.as_mut(), false).await;
    let error = error.unwrap_err();
    assert_eq!(error.code, Code::ResourceExhausted, "{error}");
    assert!(error.why.contains("space"), "{error}");
    let last = *numbers(&task).last().unwrap();
    counts_to(&task, last + 5).await;
    let listed = checkpoints(&bench, &task).list().unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!((&listed[0].error, listed[0].parts), (&error.why, [0, 0]));
    let files = fs::read_dir(task.dir.join("checkpoints").join("1")).unwrap();
    assert_eq!(files.count(), 1, "only the description is left");
    controller.remove().await.unwrap();
    run("umount", &[]);
    bench.assert_clean(&task);
}

#[tokio::test]
async fn a_checkpoint_is_unreadable_on_the_disk() {
    let Some(bench) = checkpoint_bench().await else {
        return;
    };
    let task = bench.shell("secret=hunter2-$((40+2)); echo 1; while true; do sleep 1; done");
    let mut controller = bench.started(&task).await;
    counts_to(&task, 1).await;
    let done = checkpoint(&bench, &task, controller.as_mut(), true).await;
    done.unwrap();
    let saved = checkpoints(&bench, &task).open("").unwrap();
    for name in [
        "checkpoints/1/processes",
        "checkpoints/1/files",
        "../../checkpoints.key",
    ] {
        let mode = fs::metadata(task.dir.join(name))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    let grep = Command::new("grep")
        .args(["-r", "-l", "-a", "hunter2-42"])
        .arg(bench.dir.path())
        .output()
        .unwrap();
    assert!(
        !grep.status.success(),
        "{}",
        String::from_utf8_lossy(&grep.stdout)
    );
    assert!(
        saved.contains(b"hunter2-42"),
        "the checkpoint contains the secret"
    );
    controller.remove().await.unwrap();
}
