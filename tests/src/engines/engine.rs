//! A stock Docker engine in a network namespace.
#![expect(
    clippy::disallowed_methods,
    reason = "tests of engines run without a runtime"
)]

use std::{
    env, fs,
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use super::{EngineVersion, lab};

/// How long a daemon may take to start or to stop.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running engine. Dropping it removes its containers and its network, and stops it.
pub struct Engine {
    version: EngineVersion,
    /// The host name. The namespace and the network interface have the same name.
    name: String,
    address: String,
    dir: PathBuf,
    daemon: Option<Child>,
}

impl Engine {
    pub(super) fn start(
        version: &EngineVersion,
        name: String,
        address: &str,
        dir: PathBuf,
    ) -> Self {
        fs::create_dir_all(&dir).unwrap();
        let mut engine = Self {
            version: version.clone(),
            name,
            address: address.to_owned(),
            dir,
            daemon: None,
        };
        engine.launch();
        engine
    }

    fn launch(&mut self) {
        let at = |file: &str| self.dir.join(file).display().to_string();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"))
            .unwrap();
        // The storage driver `vfs` mounts nothing. So no mounts are left after a crash of the engine.
        let daemon = format!(
            "hostname {} && exec dockerd --data-root {} --exec-root {} --pidfile {} -H unix://{} \
             --storage-driver vfs --insecure-registry {}/24",
            self.name,
            at("data"),
            at("run"),
            at("pid"),
            at("sock"),
            self.address,
        );
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/var/run/netns/{}", self.name))
            .args(["unshare", "--uts", "sh", "-c", &daemon])
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        if let Some(programs) = &self.version.programs {
            let path = env::var_os("PATH").unwrap_or_default();
            let dirs = std::iter::once(programs.clone()).chain(env::split_paths(&path));
            command.env("PATH", env::join_paths(dirs).unwrap());
        }
        self.daemon = Some(command.spawn().unwrap());
        let start = Instant::now();
        while self
            .try_docker(&["version", "--format", "{{.Server.Version}}"])
            .is_err()
        {
            let exited = self.daemon.as_mut().unwrap().try_wait().unwrap();
            assert!(
                exited.is_none() && start.elapsed() < TIMEOUT,
                "no engine: {}",
                self.log()
            );
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the host name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the address of the API, as for `docker --host`.
    pub fn host(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Returns the socket of the API.
    pub fn socket(&self) -> PathBuf {
        self.dir.join("sock")
    }

    /// Returns the socket of the control API, which a manager serves with TLS.
    pub fn control_socket(&self) -> PathBuf {
        self.dir.join("run/swarm/control.sock")
    }

    /// Returns the process ID of the daemon, if it was started.
    pub fn process(&self) -> Option<u32> {
        self.daemon.as_ref().map(Child::id)
    }

    /// Returns the IP address.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Runs a `docker` command on this engine. Panics if it fails.
    pub fn docker(&self, args: &[&str]) -> String {
        self.try_docker(args)
            .unwrap_or_else(|err| panic!("{}: docker {args:?}: {err}", self.version.name))
    }

    /// Runs a `docker` command on this engine. The error contains its output.
    pub fn try_docker(&self, args: &[&str]) -> Result<String, String> {
        let output = Command::new("docker")
            .args(["--host", &self.host()])
            .args(args)
            .env("DOCKER_CONFIG", &self.dir)
            .output()
            .unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            Ok(text(&output.stdout))
        } else {
            Err(text(&output.stderr))
        }
    }

    /// Joins a swarm with `docker swarm join`.
    pub fn join(&self, token: &str, addr: &str) {
        self.docker(&["swarm", "join", "--token", token, addr]);
    }

    /// Returns the node ID of this engine in its swarm.
    pub fn node_id(&self) -> String {
        self.docker(&["info", "--format", "{{.Swarm.NodeID}}"])
    }

    /// Returns the running containers of a service on this engine, each as `ID STARTED_AT`.
    pub fn containers_of(&self, service_id: &str) -> Vec<String> {
        let filter = format!("label=com.docker.swarm.service.id={service_id}");
        let ids = self.docker(&["ps", "--no-trunc", "--quiet", "--filter", &filter]);
        let mut all: Vec<_> = ids
            .lines()
            // A container may end after it was listed.
            .filter_map(|id| self.inspect(id, "{{.Id}} {{.State.StartedAt}}"))
            .collect();
        all.sort();
        all
    }

    /// Returns a property of a container, or `None` if the container does not exist.
    pub fn inspect(&self, container: &str, format: &str) -> Option<String> {
        self.try_docker(&["inspect", "--format", format, container])
            .ok()
    }

    /// Disconnects the engine from the network.
    pub fn cut(&self) {
        lab::ip(&format!("link set {} down", self.name));
    }

    /// Connects the engine to the network again.
    pub fn heal(&self) {
        lab::ip(&format!("link set {} up", self.name));
    }

    /// Restarts the daemon.
    pub fn restart(&mut self) {
        self.restart_with(|_| ());
    }

    /// Restarts the daemon, and calls `change` while it is stopped.
    pub fn restart_with(&mut self, change: impl FnOnce(&Self)) {
        self.stop();
        change(self);
        self.launch();
    }

    /// Reads a file of the engine's swarm identity, such as `swarm-node.crt`. Returns an empty text if it does not
    /// exist.
    pub fn identity_file(&self, name: &str) -> String {
        fs::read_to_string(self.identity().join(name)).unwrap_or_default()
    }

    /// Replaces a file of the engine's swarm identity.
    pub fn set_identity_file(&self, name: &str, content: &str) {
        fs::write(self.identity().join(name), content).unwrap();
    }

    fn identity(&self) -> PathBuf {
        self.dir.join("data/swarm/certificates")
    }

    /// Returns the log of the daemon.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    fn stop(&mut self) {
        let Some(mut daemon) = self.daemon.take() else {
            return;
        };
        let pid = Pid::from_raw(daemon.id().cast_signed()).unwrap();
        let _ = kill_process(pid, Signal::TERM);
        let start = Instant::now();
        while daemon.try_wait().unwrap().is_none() {
            if start.elapsed() > TIMEOUT {
                daemon.kill().unwrap();
            }
            thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(30)..];
            eprintln!("last log lines of {}:\n{}", self.name, last.join("\n"));
        }
        // Containers continue to run when the engine stops. So they are removed first.
        let _ = self.try_docker(&["swarm", "leave", "--force"]);
        if let Ok(ids) = self.try_docker(&["ps", "--all", "--quiet"])
            && !ids.is_empty()
        {
            let mut remove = vec!["rm", "--force"];
            remove.extend(ids.lines());
            let _ = self.try_docker(&remove);
        }
        self.stop();
        // An engine leaves the namespaces of its networks mounted if it could not leave its swarm.
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        let targets = mounts.lines().filter_map(|it| it.split(' ').nth(1));
        for target in targets.filter(|it| Path::new(it).starts_with(&self.dir)) {
            let _ = Command::new("umount").args(["--lazy", target]).status();
        }
        for kind in ["link", "netns"] {
            let _ = Command::new("ip")
                .args([kind, "delete", &self.name])
                .status();
        }
    }
}
