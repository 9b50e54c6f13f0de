//! `swarmd --join-engine`: a manager adds its local Docker engine to the cluster as a worker.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

use skep_proto::v1::{
    GlobalService, NodeRole, ServiceSpec, node_status::State, service_spec::Mode,
};
use skep_tests::{
    cluster::eventually,
    engines::{Engine, engine_versions},
};

use crate::{fixture::Fixture, swarmd};

/// A `swarmd` process on the host of an engine. Dropping it kills the process.
struct Daemon {
    /// The host name. The network namespace has the same name.
    host: String,
    address: String,
    engine: String,
    dir: tempfile::TempDir,
    process: Option<Child>,
}

impl Daemon {
    fn new(engine: &Engine) -> Self {
        Self {
            host: engine.name().to_owned(),
            address: engine.address().to_owned(),
            engine: engine.host(),
            dir: tempfile::tempdir().unwrap(),
            process: None,
        }
    }

    /// Returns a command that runs `swarmd` on the host of the engine.
    fn command(&self) -> Command {
        let program = swarmd();
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/var/run/netns/{}", self.host))
            .arg(program)
            .stdin(Stdio::null());
        command
    }

    fn state_dir(&self) -> PathBuf {
        self.dir.path().join("state")
    }

    /// Returns a command that runs `swarmd --join-engine`.
    fn node(&self, options: &[&str]) -> Command {
        let mut command = self.command();
        command
            .args(["--join-engine", "--docker-host", &self.engine])
            .args(["--hostname", "joining", "--listen-docker-api", "none"])
            .arg("--state-dir")
            .arg(self.state_dir())
            .arg("--listen-control-api")
            .arg(self.dir.path().join("s.sock"))
            .arg("--listen-remote-api")
            .arg(format!("{}:4242", self.address))
            .args(options);
        command
    }

    fn start(&mut self, options: &[&str]) {
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join("log"))
            .unwrap();
        let mut command = self.node(options);
        command.stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    fn leave(&mut self) -> Output {
        let mut command = self.command();
        command.args(["leave", "--state-dir"]).arg(self.state_dir());
        let left = command.output().unwrap();
        self.process.take().unwrap().wait().unwrap();
        left
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("log of swarmd:\n{}", self.log());
        }
        self.kill();
    }
}

/// Returns the state of an engine's membership, such as `active`.
fn membership(engine: &Engine) -> String {
    engine.docker(&["info", "--format", "{{.Swarm.LocalNodeState}}"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manager_makes_the_engine_of_its_host_a_worker() {
    let Some(mut fixture) = Fixture::start().await else {
        return;
    };
    let engine = fixture.lab.engine(&engine_versions()[0]);
    let mut daemon = Daemon::new(&engine);
    fixture.engines.push(engine);
    let manager = fixture.cluster.addr(&fixture.cluster.leader().await);
    let object = fixture.cluster.object().await;
    let token = &object.root_ca().join_tokens().manager;
    daemon.start(&["--join-addr", &manager, "--join-token", token]);

    let joined = &fixture.engines[fixture.engines.len() - 1];
    fixture.cluster.node_is(joined.name(), State::Ready).await;
    let node = fixture.node(joined).await;
    assert_eq!(node.spec().desired_role(), NodeRole::Worker);
    assert_eq!(node.status().addr, joined.address());
    assert_eq!(node.id, joined.node_id());

    // A new process finds the engine in the cluster, and changes nothing.
    let nodes = fixture.cluster.node_objects().await.unwrap().len();
    eventually("the end of the join", async || {
        daemon
            .log()
            .contains("is a worker of the cluster")
            .then_some(())
    })
    .await;
    daemon.kill();
    daemon.start(&[]);
    eventually("the engine to be found again", async || {
        let found = daemon.log().matches("is a worker of the cluster").count();
        (found == 2).then_some(())
    })
    .await;
    assert_eq!(fixture.cluster.node_objects().await.unwrap().len(), nodes);

    // Engines exchange service names on port 7946, so the manager on the same host must leave that port free. This must
    // still work after the engine restarts.
    let count = fixture.engines.len();
    let front = fixture.cluster.create_network("front").await;
    let everywhere = |spec: &mut ServiceSpec| spec.mode = Some(Mode::Global(GlobalService {}));
    let web = fixture.servers_by("web", &front, everywhere).await;
    let webs = fixture.runs(&web, count).await;
    fixture.reaches(&web, &web, &webs).await;
    fixture.engines[count - 1].restart();
    let joined = &fixture.engines[count - 1];
    fixture.cluster.node_is(joined.name(), State::Ready).await;

    let left = daemon.leave();
    assert!(left.status.success(), "{left:?}");
    assert_eq!(membership(joined), "inactive");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_in_another_swarm_is_refused() {
    let Some(fixture) = Fixture::start().await else {
        return;
    };
    // This engine is in the swarm of the fixture, and the new node would create another swarm.
    let engine = &fixture.engines[0];
    let daemon = Daemon::new(engine);
    let refused = daemon.node(&[]).output().unwrap();
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success());
    assert!(text.contains("member of another swarm"), "{text}");
    assert!(text.contains("docker swarm leave"), "{text}");
    assert!(!daemon.state_dir().join("certificates").exists());
    assert_eq!(membership(engine), "active");
}
