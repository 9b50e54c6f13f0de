//! Crashes and restarts of the engine.

use std::{
    fs::File,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

use skep_agent::executor::{Executor as _, Failure};
use skep_model::executor::unavailable;
use skep_proto::v1::NodeDescription;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Bench, TIMEOUT, bench, bench_at};

/// An engine for this test only. Its containers survive a restart of the engine.
struct Daemon {
    dir: TempDir,
    process: Child,
}

impl Daemon {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let process = run(&dir);
        let daemon = Self { dir, process };
        daemon.answers().await;
        daemon
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("docker.sock")
    }

    async fn answers(&self) {
        let deadline = Instant::now() + TIMEOUT;
        while UnixStream::connect(self.socket()).is_err() {
            let log = std::fs::read_to_string(self.dir.path().join("log"));
            assert!(Instant::now() < deadline, "{}", log.unwrap());
            sleep(Duration::from_millis(50)).await;
        }
    }

    fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    async fn restart(&mut self) {
        // The next engine can only start after the containerd of this one has ended.
        let containerd = self.dir.path().join("exec/containerd/containerd.pid");
        let containerd = std::fs::read_to_string(containerd).unwrap();
        let process = Path::new("/proc").join(containerd.trim());
        let deadline = Instant::now() + TIMEOUT;
        while process.exists() {
            assert!(Instant::now() < deadline, "containerd does not end");
            sleep(Duration::from_millis(10)).await;
        }
        self.process = run(&self.dir);
        self.answers().await;
    }
}

fn run(dir: &TempDir) -> Child {
    let path = |name: &str| dir.path().join(name);
    let log = File::options().create(true).append(true).open(path("log"));
    let log = log.unwrap();
    Command::new("dockerd")
        .arg("--data-root")
        .arg(path("data"))
        .arg("--exec-root")
        .arg(path("exec"))
        .arg("--pidfile")
        .arg(path("pid"))
        .arg("--host")
        .arg(format!("unix://{}", path("docker.sock").display()))
        .args(["--bridge=none", "--iptables=false", "--live-restore"])
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // With SIGTERM, the engine also stops its containerd.
        let pid = rustix::process::Pid::from_child(&self.process);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        let _ = self.process.wait();
        // The killed engine has mounted its data directory on itself, and its successor leaves that mount.
        let data = self.dir.path().join("data");
        let _ = rustix::mount::unmount(data, rustix::mount::UnmountFlags::DETACH);
    }
}

fn unavailable_reason(bench: &Bench) -> Option<String> {
    let mut description = NodeDescription::default();
    bench.executor.describe(&mut description);
    unavailable(&description).map(str::to_owned)
}

#[tokio::test]
async fn n03_tasks_survive_a_restart_of_the_engine_and_the_node_reports_its_absence() {
    // This only checks whether there is an engine for tests.
    if bench().await.is_none() {
        return;
    }
    let mut daemon = Daemon::start().await;
    let bench = bench_at(daemon.socket().to_str().unwrap()).await;
    let task = bench.shell("sleep 1000");
    let mut controller = bench.started(&task).await;
    let status = controller.container();
    assert_eq!(unavailable_reason(&bench), None);

    let changed = bench.executor.changed();
    daemon.kill();
    let failure = timeout(TIMEOUT, controller.wait()).await.unwrap();
    assert!(matches!(failure, Err(Failure::Temporary(_))), "{failure:?}");
    timeout(TIMEOUT, changed).await.unwrap();
    let reason = unavailable_reason(&bench).unwrap();
    assert!(
        reason.starts_with("docker: the engine does not answer"),
        "{reason}"
    );

    let changed = bench.executor.changed();
    daemon.restart().await;
    timeout(TIMEOUT, changed).await.unwrap();
    assert_eq!(unavailable_reason(&bench), None);
    let moment = Duration::from_millis(500);
    assert!(
        timeout(moment, controller.wait()).await.is_err(),
        "the task still runs"
    );
    assert_eq!(controller.container(), status);
    controller.remove().await.unwrap();
}
