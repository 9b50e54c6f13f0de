//! `swarmd` as the stock `docker` command line sees it: idle, locked, with TLS, started by systemd, and with few
//! rights.
#![allow(clippy::unwrap_used)] // Test helpers may panic.

#[path = "dev/wait.rs"]
mod wait;

#[path = "docker/idle.rs"]
mod idle;
#[path = "docker/sockets.rs"]
mod sockets;

use std::{
    path::{Path, PathBuf},
    process::Stdio,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::AsyncWriteExt as _,
    net::UnixStream,
    process::{Child, Command},
    time::timeout,
};

use crate::wait::{TIMEOUT, eventually};

/// A running `swarmd` whose Docker API is on a socket in its directory.
struct Daemon {
    dir: PathBuf,
    child: Child,
}

impl Daemon {
    /// Starts a daemon, and waits until clients can connect. It may still be starting its node.
    async fn start(dir: &Path, args: &[&str]) -> Self {
        let child = swarmd(dir).args(args).spawn().unwrap();
        let socket = dir.join("docker.sock");
        eventually("a socket", async || UnixStream::connect(&socket).await.ok()).await;
        Self {
            dir: dir.to_owned(),
            child,
        }
    }

    fn docker(&self) -> Docker {
        Docker::new(format!("unix://{}", self.dir.join("docker.sock").display()))
    }

    /// Stops the daemon with SIGTERM, as systemd does.
    async fn stop(self) {
        let pid = Pid::from_raw(self.child.id().unwrap().try_into().unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        self.ends().await;
    }

    /// Ends the daemon with SIGKILL.
    async fn kill(mut self) {
        self.child.kill().await.unwrap();
    }

    /// Waits until the daemon has ended by itself.
    async fn ends(mut self) {
        let status = timeout(TIMEOUT, self.child.wait()).await.unwrap().unwrap();
        // Tasks outlive their daemon.
        let state = self.dir.join("state");
        if state.exists() {
            skep_agent::end_leftovers(&state).unwrap();
        }
        assert_eq!(status.code(), Some(0));
    }
}

/// Returns a command for `swarmd` with everything in `dir`.
fn swarmd(dir: &Path) -> Command {
    std::fs::create_dir_all(dir).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_swarmd"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("SWARM_") {
            command.env_remove(name);
        }
    }
    command
        .env("SWARM_LOG_LEVEL", "warn")
        .env("SWARM_EXECUTOR", "process")
        .env("SWARM_DOCKER_HOST", "unix:///no/such/engine.sock")
        .env("SWARM_LISTEN_REMOTE_API", "127.0.0.1:0")
        .env("SWARM_HOSTNAME", dir.file_name().unwrap())
        .arg("--state-dir")
        .arg(dir.join("state"))
        .arg("--listen-control-api")
        .arg(dir.join("swarmd.sock"))
        .arg("--listen-docker-api")
        .arg(dir.join("docker.sock"))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Whether this machine has the stock client. With `SKEP_REQUIRE_ALL=1` this panics if it has none.
fn has_client() -> bool {
    let version = std::process::Command::new("docker")
        .arg("--version")
        .output();
    if version.is_err() {
        skep_skip::skip("there is no docker command line on this machine");
    }
    version.is_ok()
}

/// The stock client, connected to one daemon.
struct Docker {
    host: String,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`, for TLS.
    certificates: Option<PathBuf>,
    config: tempfile::TempDir,
}

impl Docker {
    fn new(host: String) -> Self {
        Self {
            host,
            certificates: None,
            config: tempfile::tempdir().unwrap(),
        }
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new("docker");
        for setting in ["DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "DOCKER_API_VERSION"] {
            command.env_remove(setting);
        }
        command
            .args(shlex::split(args).unwrap())
            .current_dir(self.config.path())
            .env("DOCKER_HOST", &self.host)
            .env("DOCKER_CONFIG", self.config.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        if let Some(certificates) = &self.certificates {
            command.env("DOCKER_TLS_VERIFY", "1");
            command.env("DOCKER_CERT_PATH", certificates);
        }
        command
    }

    /// Runs a command with this text on its standard input. Returns whether it succeeded, and everything that it
    /// printed.
    async fn run(&self, args: &str, input: &str) -> (bool, String) {
        let mut child = self.command(args).spawn().unwrap();
        // A client that needs no input may have ended.
        let _ = child
            .stdin
            .take()
            .unwrap()
            .write_all(input.as_bytes())
            .await;
        let output = timeout(TIMEOUT, child.wait_with_output()).await;
        let output = output
            .unwrap_or_else(|_| panic!("`docker {args}` does not end"))
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text).trim_end().to_owned();
        eprintln!("$ docker {args}\n{text}");
        (output.status.success(), text)
    }

    /// Runs a command that must succeed and print `expected`.
    async fn prints(&self, args: &str, expected: &str) -> String {
        let (succeeded, text) = self.run(args, "").await;
        assert!(
            succeeded && text.contains(expected),
            "`docker {args}` without {expected:?}: {text}"
        );
        text
    }

    /// Repeats a command until it succeeds and prints `expected`.
    async fn eventually_prints(&self, args: &str, expected: &str) {
        wait::eventually(&format!("{expected:?} from `docker {args}`"), async || {
            let (succeeded, text) = self.run(args, "").await;
            (succeeded && text.contains(expected)).then_some(())
        })
        .await;
    }

    /// Runs a command that must fail and print `expected`.
    async fn refuses(&self, args: &str, expected: &str) {
        let (succeeded, text) = self.run(args, "").await;
        assert!(
            !succeeded && text.contains(expected),
            "`docker {args}` without {expected:?}: {text}"
        );
    }

    /// Checks what `docker info` tells about the cluster.
    async fn is(&self, state: &str) {
        let args = "info -f '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}'";
        let (_, found) = self.run(args, "").await;
        assert_eq!(found.lines().next(), Some(state));
    }
}
