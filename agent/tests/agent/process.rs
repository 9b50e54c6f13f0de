//! The process executor with real processes.

use std::{fs, path::Path, process::Command};

use skep_agent::executor::{
    Adopted, Controller, Executor as _, Exit, Failure, TaskRecord, process::ProcessExecutor,
};
use skep_proto::v1::{self, TaskState};
use tokio::time::{Instant, timeout};

use crate::support::{
    TIMEOUT, alive, command, context, controller, grace, log, numbers, record, shell, until, with,
    written,
};

async fn started(task: &v1::Task, dir: &Path) -> Box<dyn Controller> {
    let mut controller = controller(&ProcessExecutor::default(), task, dir);
    controller.prepare().await.unwrap();
    controller.start().await.unwrap();
    controller
}

async fn exit(controller: &mut Box<dyn Controller>) -> Exit {
    timeout(TIMEOUT, controller.wait()).await.unwrap().unwrap()
}

fn pid(controller: &dyn Controller) -> i32 {
    controller.container().unwrap().pid
}

#[tokio::test]
async fn an_exit_has_its_code_or_signal() {
    let dir = tempfile::tempdir().unwrap();
    for (line, code, reason) in [
        ("exit 0", 0, "exited with code 0"),
        ("exit 3", 3, "exited with code 3"),
        ("kill -KILL $$", 137, "killed by signal 9 (SIGKILL)"),
    ] {
        let mut controller = started(&shell(line), dir.path()).await;
        let exit = exit(&mut controller).await;
        assert_eq!(
            (exit.code, exit.reason.as_str()),
            (Some(code), reason),
            "{line}"
        );
        assert_eq!(controller.container().unwrap().exit_code, code);
    }
}

#[tokio::test]
async fn a_process_gets_the_environment_of_its_spec_but_not_that_of_the_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let work = tempfile::tempdir().unwrap();
    let task = with(shell("pwd; env; echo problem >&2; cat"), |spec| {
        spec.env = vec!["COLOR=red".to_owned()];
        spec.dir = work.path().to_str().unwrap().to_owned();
    });
    let mut controller = started(&task, dir.path()).await;
    assert!(
        exit(&mut controller).await.is_success(),
        "standard input is empty"
    );
    let output = written(&ProcessExecutor::default(), &task, dir.path()).await;
    let lines: Vec<_> = output.lines().collect();
    // Each stream has a pipe of its own, so only lines of the same stream keep their order.
    let pwd = lines.iter().find(|line| line.starts_with('/')).unwrap();
    assert_eq!(Path::new(pwd), work.path().canonicalize().unwrap());
    assert!(lines.contains(&"COLOR=red"), "{output}");
    assert!(
        lines.contains(&format!("SKEP_TASK_ID={}", task.id).as_str()),
        "{output}"
    );
    assert!(
        !output.contains("CARGO"),
        "the daemon's environment is not inherited: {output}"
    );
    let errors = v1::LogSubscriptionOptions {
        streams: vec![v1::LogStream::Stderr as i32],
        ..Default::default()
    };
    let lines = log(&ProcessExecutor::default(), &task, dir.path(), errors).await;
    assert_eq!(lines.len(), 1);
    assert_eq!(lines[0].data, "problem\n");
}

#[tokio::test]
async fn another_user_needs_root() {
    let dir = tempfile::tempdir().unwrap();
    let task = with(shell("id -u; id -g"), |spec| {
        spec.user = "12345:54321".to_owned()
    });
    let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
    if rustix::process::geteuid().is_root() {
        controller.prepare().await.unwrap();
        controller.start().await.unwrap();
        exit(&mut controller).await;
        let output = written(&ProcessExecutor::default(), &task, dir.path()).await;
        assert_eq!(output, "12345\n54321\n");
    } else {
        let Err(Failure::Fatal(why)) = controller.prepare().await else {
            panic!("accepted")
        };
        assert!(why.contains("only root"), "{why}");
    }
}

#[tokio::test]
async fn an_impossible_task_is_refused_before_the_start() {
    let dir = tempfile::tempdir().unwrap();
    for (task, part) in [
        (command(&["no-such-command-anywhere"]), "was not found"),
        (
            with(shell("true"), |spec| spec.image = "nginx".to_owned()),
            "image \"nginx\"",
        ),
        (
            with(shell("true"), |spec| spec.hostname = "x".to_owned()),
            "a hostname",
        ),
    ] {
        let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
        let Err(Failure::Fatal(why)) = controller.prepare().await else {
            panic!("accepted")
        };
        assert!(why.contains(part), "{why}");
        controller.remove().await.unwrap();
    }
    // An invalid program file is only noticed at the start.
    let file = dir.path().join("not-a-program");
    fs::write(&file, "x").unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    fs::set_permissions(&file, mode).unwrap();
    let mut controller = controller(
        &ProcessExecutor::default(),
        &command(&[file.to_str().unwrap()]),
        dir.path(),
    );
    controller.prepare().await.unwrap();
    assert!(matches!(controller.start().await, Err(Failure::Fatal(_))));
    controller.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_real_time_signal_stops_a_process() {
    let dir = tempfile::tempdir().unwrap();
    let task = with(shell("exec sleep 1000"), |spec| {
        spec.stop_signal = "SIGRTMIN+3".to_owned();
    });
    let mut controller = started(&task, dir.path()).await;
    controller.shutdown().await.unwrap();
    assert_eq!(controller.container().unwrap().exit_code, 128 + 37);
}

#[tokio::test]
async fn the_stop_signal_reaches_the_whole_group() {
    let dir = tempfile::tempdir().unwrap();
    let line = "trap 'echo got; exit 7' USR1; sleep 1000 & echo $! > pid; wait";
    let task = with(shell(line), |spec| {
        spec.stop_signal = "SIGUSR1".to_owned();
        spec.dir = dir.path().to_str().unwrap().to_owned();
    });
    let mut controller = started(&task, dir.path()).await;
    let child = numbers(&dir.path().join("pid"), 1).await[0];
    controller.shutdown().await.unwrap();
    assert_eq!(controller.container().unwrap().exit_code, 7);
    assert!(!alive(pid(controller.as_ref())));
    until("the child is gone", || !alive(child)).await;
}

#[tokio::test]
async fn a_process_that_ignores_the_signal_is_killed_after_the_grace_period_with_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let line = "trap '' TERM; sleep 1000 & echo $! > pid; while :; do sleep 1; done";
    let task = grace(shell(line), 300);
    let task = with(task, |spec| {
        spec.dir = dir.path().to_str().unwrap().to_owned()
    });
    let mut controller = started(&task, dir.path()).await;
    let child = numbers(&dir.path().join("pid"), 1).await[0];
    let before = Instant::now();
    controller.shutdown().await.unwrap();
    assert!(before.elapsed().as_millis() >= 300, "killed too early");
    assert_eq!(controller.container().unwrap().exit_code, 137);
    until("the child is gone", || !alive(child)).await;
}

#[tokio::test]
async fn children_end_with_the_main_process() {
    let dir = tempfile::tempdir().unwrap();
    let task = with(shell("sleep 1000 & echo $! > pid"), |spec| {
        spec.dir = dir.path().to_str().unwrap().to_owned();
    });
    let mut controller = started(&task, dir.path()).await;
    assert!(exit(&mut controller).await.is_success());
    let child = numbers(&dir.path().join("pid"), 1).await[0];
    until("the child is gone", || !alive(child)).await;
}

#[tokio::test]
async fn n13_children_in_sessions_of_their_own_end_with_the_task() {
    for (end, stopped) in [("exec sleep 1000", true), ("exit 0", false)] {
        let dir = tempfile::tempdir().unwrap();
        let line =
            format!("setsid sh -c 'setsid sleep 1000 & echo $! > pid; wait' & sleep 0.2; {end}");
        let task = with(shell(&line), |spec| {
            spec.dir = dir.path().to_str().unwrap().to_owned();
        });
        let mut controller = started(&task, dir.path()).await;
        let child = numbers(&dir.path().join("pid"), 1).await[0];
        if stopped {
            assert!(alive(child));
            controller.shutdown().await.unwrap();
        } else {
            assert!(exit(&mut controller).await.is_success());
        }
        assert!(!alive(child), "{line}");
    }
}

#[tokio::test]
async fn an_interrupted_start_is_still_stopped() {
    let deadline = Instant::now() + TIMEOUT;
    let (_dir, mut controller) = loop {
        let dir = tempfile::tempdir().unwrap();
        let task = shell("sleep 1000");
        let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
        controller.prepare().await.unwrap();
        // The future is polled once and dropped. The start continues in the background.
        let Some(started) = futures_util::FutureExt::now_or_never(controller.start()) else {
            break (dir, controller);
        };
        // On a busy machine, the start can finish during the first poll.
        started.unwrap();
        controller.remove().await.unwrap();
        assert!(Instant::now() < deadline, "no start was interrupted");
    };
    controller.shutdown().await.unwrap();
    assert!(
        !alive(pid(controller.as_ref())),
        "it was started and then stopped"
    );
}

/// Starts `line` like an earlier daemon: with a mark, as the leader of a group, and not as a child of this process.
async fn orphan(task: &v1::Task, dir: &Path, line: &str) -> i32 {
    let launcher = "setsid sh -c \"$LINE\" > /dev/null 2>&1 & echo $!";
    let output = Command::new("sh")
        .args(["-c", launcher])
        .env("SKEP_TASK_ID", &task.id)
        .env("LINE", line)
        .current_dir(dir)
        .output()
        .unwrap();
    let pid: i32 = String::from_utf8(output.stdout)
        .unwrap()
        .trim()
        .parse()
        .unwrap();
    // Between `fork` and `exec`, the process is not the leader of a group yet.
    until("the orphan leads a group", || {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(')').is_some_and(|(_, rest)| {
            rest.split_ascii_whitespace().nth(2) == Some(pid.to_string().as_str())
        })
    })
    .await;
    pid
}

fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .unwrap()
        .trim()
        .to_owned()
}

/// Saves the record of a process like the agent that has started it.
fn save_record(dir: &Path, boot_id: &str, process: Option<(i32, u64)>) {
    let process = process.map_or("null".to_owned(), |(pid, start_time)| {
        format!(r#"{{"pid":{pid},"start_time":{start_time}}}"#)
    });
    let saved = format!(r#"{{"boot_id":"{boot_id}","process":{process}}}"#);
    let writer = record(dir).writer().unwrap();
    let saving = std::thread::spawn(move || writer.save(saved.into_bytes()));
    saving.join().unwrap().unwrap();
}

fn start_time(pid: i32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, rest) = stat.rsplit_once(')').unwrap();
    rest.split_ascii_whitespace()
        .nth(19)
        .unwrap()
        .parse()
        .unwrap()
}

#[tokio::test]
async fn the_exit_code_of_a_process_of_an_earlier_daemon_is_unknown() {
    let dir = tempfile::tempdir().unwrap();
    let task = shell("unused");
    let pid = orphan(
        &task,
        dir.path(),
        "while [ ! -e stop ]; do sleep 0.05; done",
    )
    .await;
    save_record(dir.path(), &boot_id(), Some((pid, start_time(pid))));
    let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
    assert_eq!(
        controller.adopt(TaskState::Running).await,
        Ok(Adopted::Running)
    );
    assert_eq!(controller.container().unwrap().pid, pid);
    fs::write(dir.path().join("stop"), "").unwrap();
    let exit = exit(&mut controller).await;
    assert_eq!(exit.code, None);
    assert!(exit.reason.contains("unknown"), "{}", exit.reason);
    assert_eq!(controller.container().unwrap().exit_code, -1);
}

#[tokio::test]
async fn a_process_of_an_earlier_daemon_is_stopped_with_its_children() {
    let dir = tempfile::tempdir().unwrap();
    let task = grace(shell("unused"), 5000);
    // `setsid` leaves the process group, so a signal to the group does not reach this child.
    let pid = orphan(
        &task,
        dir.path(),
        "setsid sleep 1000 & echo $! > inner; wait",
    )
    .await;
    let inner = numbers(&dir.path().join("inner"), 1).await[0];
    save_record(dir.path(), &boot_id(), Some((pid, start_time(pid))));
    let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
    assert_eq!(
        controller.adopt(TaskState::Running).await,
        Ok(Adopted::Running)
    );
    controller.shutdown().await.unwrap();
    until("all processes have exited", || !alive(pid) && !alive(inner)).await;
}

#[tokio::test]
async fn a_process_without_a_recorded_id_is_found_by_its_mark() {
    let dir = tempfile::tempdir().unwrap();
    let task = shell("unused");
    let pid = orphan(&task, dir.path(), "sleep 1000; true").await;
    save_record(dir.path(), &boot_id(), None);
    let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
    assert_eq!(
        controller.adopt(TaskState::Starting).await,
        Ok(Adopted::Running)
    );
    assert_eq!(controller.container().unwrap().pid, pid);
    let written = String::from_utf8(record(dir.path()).load().unwrap()).unwrap();
    assert!(written.contains(&format!("\"pid\":{pid}")), "{written}");
    controller.remove().await.unwrap();
    until("the process has exited", || !alive(pid)).await;
}

#[tokio::test]
async fn a_process_whose_record_is_lost_or_damaged_is_taken_over() {
    for damaged in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let task = shell("sleep 1000");
        let first = started(&task, dir.path()).await;
        let pid = pid(first.as_ref());
        drop(first);
        let mut context = context(&task, dir.path());
        context.record = TaskRecord::in_memory();
        if damaged {
            let writer = context.record.writer().unwrap();
            let saving = std::thread::spawn(move || writer.save(b"{\"boot_id\":".to_vec()));
            saving.join().unwrap().unwrap();
        }
        let mut second = ProcessExecutor::default().controller(context).unwrap();
        assert_eq!(second.adopt(TaskState::Running).await, Ok(Adopted::Running));
        assert_eq!(second.container().unwrap().pid, pid);
        second.remove().await.unwrap();
        assert!(!alive(pid));
    }
}

#[tokio::test]
async fn an_agent_ends_processes_of_its_own_removed_tasks_and_no_others() {
    let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (forgotten, known) = (shell("sleep 1000"), shell("sleep 1000"));
    let forgotten = pid(started(&forgotten, own.path()).await.as_ref());
    let mut kept = started(&known, own.path()).await;
    let mut foreign = started(&shell("sleep 1000"), other.path()).await;
    ProcessExecutor::default().resume("node", own.path(), std::slice::from_ref(&known.id));
    assert!(!alive(forgotten));
    for controller in [&mut kept, &mut foreign] {
        assert!(alive(pid(controller.as_ref())));
        controller.remove().await.unwrap();
    }
}

#[tokio::test]
async fn a_reused_process_id_is_not_taken_for_the_task() {
    let own = i32::try_from(std::process::id()).unwrap();
    for (boot, start) in [
        (boot_id(), start_time(own) + 1),
        ("another-boot".to_owned(), start_time(own)),
        (boot_id(), u64::MAX),
    ] {
        let dir = tempfile::tempdir().unwrap();
        save_record(dir.path(), &boot, Some((own, start)));
        let mut controller = controller(&ProcessExecutor::default(), &shell("unused"), dir.path());
        let adopted = controller.adopt(TaskState::Running).await.unwrap();
        assert!(matches!(adopted, Adopted::Gone(_)), "{adopted:?}");
        controller.remove().await.unwrap();
    }
}

#[tokio::test]
async fn the_exit_code_is_known_if_the_same_daemon_adopts_the_task() {
    let dir = tempfile::tempdir().unwrap();
    let task = with(
        shell("while [ ! -e stop ]; do sleep 0.05; done; exit 5"),
        |spec| {
            spec.dir = dir.path().to_str().unwrap().to_owned();
        },
    );
    drop(started(&task, dir.path()).await);
    let mut controller = controller(&ProcessExecutor::default(), &task, dir.path());
    assert_eq!(
        controller.adopt(TaskState::Running).await,
        Ok(Adopted::Running)
    );
    fs::write(dir.path().join("stop"), "").unwrap();
    assert_eq!(exit(&mut controller).await.code, Some(5));
}
