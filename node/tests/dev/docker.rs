//! The stock `docker` command line against a cluster of `swarmd dev`.

use std::{fs, path::PathBuf, process::Stdio};

use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Command,
    time::timeout,
};

use crate::{
    cluster::Dev,
    wait::{TIMEOUT, eventually},
};

/// A stack with commonly used features. The nodes here run only processes, so the tasks of `web` keep waiting for a
/// node with overlay networks.
const STACK: &str = r#"
version: '3.8'
x-environment: &environment
  REGION: eu
services:
  web:
    image: process
    command: ["sleep", "1000"]
    environment: *environment
    networks: [front]
    secrets: [password]
    configs: [settings]
    deploy:
      replicas: 2
      labels: {traefik.enable: "true"}
      update_config: {order: start-first, failure_action: rollback, monitor: 1s}
      placement: {preferences: [{spread: node.labels.zone}]}
  agent:
    image: process
    command: ["sleep", "1000"]
    networks: [outside]
    deploy: {mode: global}
networks:
  front:
  outside: {name: host, external: true}
secrets:
  password: {file: ./data}
configs:
  settings: {file: ./data}
"#;

/// The stock client, connected to one manager.
struct Docker {
    /// The directory with the files for the client.
    dir: tempfile::TempDir,
    socket: PathBuf,
}

impl Docker {
    /// Returns `None` if this machine has no client. With `SKEP_REQUIRE_ALL=1` this panics instead.
    fn find(socket: PathBuf) -> Option<Self> {
        let version = std::process::Command::new("docker")
            .arg("--version")
            .output();
        if version.is_err() {
            skep_skip::skip("there is no docker command line on this machine");
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("data"), "secret\n").unwrap();
        fs::write(dir.path().join("stack.yaml"), STACK).unwrap();
        Some(Self { dir, socket })
    }

    fn command(&self, args: &str) -> Command {
        let mut command = Command::new("docker");
        command
            .args(shlex::split(args).unwrap())
            .current_dir(self.dir.path())
            .env("DOCKER_HOST", format!("unix://{}", self.socket.display()))
            .env("DOCKER_CONFIG", self.dir.path())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        for setting in ["DOCKER_CONTEXT", "DOCKER_TLS_VERIFY", "DOCKER_API_VERSION"] {
            command.env_remove(setting);
        }
        command
    }

    /// Runs a command. Returns whether it succeeded, and everything that it printed.
    async fn run(&self, args: &str) -> (bool, String) {
        let output = timeout(TIMEOUT, self.command(args).output()).await;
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
        let (succeeded, text) = self.run(args).await;
        assert!(
            succeeded && text.contains(expected),
            "`docker {args}` without {expected:?}: {text}"
        );
        text
    }

    /// Runs a command that must fail and print `expected`.
    async fn refuses(&self, args: &str, expected: &str) {
        let (succeeded, text) = self.run(args).await;
        assert!(
            !succeeded && text.contains(expected),
            "`docker {args}` without {expected:?}: {text}"
        );
    }

    /// Runs a streaming command until it prints a line with `expected`. Then stops the command.
    async fn follows(&self, args: &str, expected: &str, meanwhile: impl Future<Output = ()>) {
        let mut command = self.command(args);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut seen = String::new();
        let read = async {
            while let Some(line) = lines.next_line().await.unwrap() {
                seen.push_str(&line);
                if line.contains(expected) {
                    return;
                }
            }
            panic!("`docker {args}` has ended");
        };
        let both = async { tokio::join!(read, meanwhile) };
        let found = timeout(TIMEOUT, both).await.is_ok();
        assert!(found, "`docker {args}` without {expected:?}: {seen}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stock_docker_client_drives_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    // Of two managers, one is a follower. It must answer like the leader.
    let args = ["--managers", "2", "--workers", "1"];
    let Some(docker) = Docker::find(dir.path().join("manager-2/docker.sock")) else {
        return;
    };
    let mut dev = Dev::start(dir.path(), &args).await;
    dev.says("export DOCKER_HOST=unix://").await;
    daemon_and_nodes(&docker).await;
    services(&docker).await;
    stacks(&docker).await;
    scheduled_jobs(&docker).await;
    refusals(&docker).await;
    dev.interrupt().await;
}

/// The client does not wait for a run of a scheduled job, and starts one only with `--force`.
async fn scheduled_jobs(docker: &Docker) {
    let create = "service create --name nightly --mode replicated-job --label 'skep.schedule=0 0 29 2 *' process true";
    docker.prints(create, "").await;
    docker
        .prints("service update --env-add A=1 nightly", "nightly")
        .await;
    docker.prints("service rollback nightly", "nightly").await;
    let runs = "service inspect --format 'runs: {{.JobStatus.JobIteration.Index}}' nightly";
    docker.prints(runs, "runs: 0").await;
    docker
        .prints("service update --force nightly", "nightly")
        .await;
    docker.prints(runs, "runs: 1").await;
    eventually("the run", async || {
        docker
            .run("service ps --format {{.CurrentState}} nightly")
            .await
            .1
            .contains("Complete")
            .then_some(())
    })
    .await;
    docker.prints("service rm nightly", "nightly").await;
}

async fn daemon_and_nodes(docker: &Docker) {
    docker.prints("version", "Server: Skep").await;
    docker.prints("info", "Is Manager: true").await;
    docker.prints("system df", "Images").await;
    let nodes = docker
        .prints(
            "node ls --format '{{.Hostname}} {{.Self}} {{.ManagerStatus}}'",
            "manager-2 true",
        )
        .await;
    assert!(
        nodes.contains("Leader") && nodes.contains("Reachable"),
        "{nodes}"
    );
    docker
        .prints("node inspect --pretty self", "manager-2")
        .await;
    docker
        .prints("node update --label-add zone=a worker-1", "worker-1")
        .await;
    docker
        .prints("node inspect -f '{{.Spec.Labels.zone}}' worker-1", "a")
        .await;
    docker
        .prints("node ps worker-1 manager-1 self", "demo.1")
        .await;
    docker
        .prints("swarm join-token -q worker", "SWMTKN-1-")
        .await;
    docker
        .prints("swarm join-token manager", "docker swarm join --token")
        .await;
    docker
        .prints("swarm update --task-history-limit 3", "Swarm updated")
        .await;
    docker.prints("swarm ca", "BEGIN CERTIFICATE").await;
}

async fn services(docker: &Docker) {
    docker.prints("secret create password data", "").await;
    docker.prints("secret ls", "password").await;
    docker
        .prints("secret inspect --pretty password", "password")
        .await;
    docker.prints("config create settings data", "").await;
    docker.prints("config ls", "settings").await;
    docker
        .prints(
            "config inspect -f '{{printf \"%s\" .Spec.Data}}' settings",
            "secret",
        )
        .await;
    docker
        .prints(
            "service create --name web --replicas 2 --secret password --config settings --update-monitor 1s \
             process sh -c 'echo out; echo err >&2; exec sleep 1000'",
            "converged",
        )
        .await;
    docker
        .refuses(
            "secret rm password",
            "secret 'password' is in use by the following service: web",
        )
        .await;
    docker
        .prints(
            "service ls --format '{{.Name}} {{.Mode}} {{.Replicas}}'",
            "web replicated 2/2",
        )
        .await;
    docker.prints("service ps web", "web.2").await;
    docker
        .prints("service inspect --pretty web", "Replicas:")
        .await;
    let logs = docker.prints("service logs web", "| out").await;
    assert!(logs.contains("web.1.") && logs.contains("| err"), "{logs}");
    docker
        .follows("service logs -f web", "| out", async {})
        .await;

    // Do not expect "converged". The client exits without printing it if the manager has already completed the update.
    docker
        .prints("service update --env-add A=1 web", "overall progress")
        .await;
    docker
        .prints(
            "service inspect -f '{{.Spec.TaskTemplate.ContainerSpec.Env}}' web",
            "[A=1]",
        )
        .await;
    docker
        .prints("service scale web=3", "overall progress")
        .await;
    docker
        .prints("service rollback web", "overall progress")
        .await;
    eventually("rollback", async || {
        let list = "service ls --format '{{.Name}} {{.Replicas}}'";
        let (_, services) = docker.run(list).await;
        services.contains("web 2/2").then_some(())
    })
    .await;

    // The client asks for events up to the last full second.
    let past = "events --since 1h --until 0s --filter type=service";
    let events = eventually("event", async || {
        let (_, events) = docker.run(past).await;
        events.contains("replicas.new=3").then_some(events)
    })
    .await;
    assert!(
        events.contains("service create") && !events.contains(" task "),
        "{events}"
    );
    let removal = async {
        docker.prints("service rm web", "web").await;
    };
    // The client may connect after the removal, so it asks for the past, too.
    let follow = "events --since 1h --filter service=web --filter event=remove";
    docker.follows(follow, "service remove", removal).await;
    docker.prints("secret rm password", "password").await;
    docker.prints("config rm settings", "settings").await;
}

async fn stacks(docker: &Docker) {
    let deploy = "stack deploy --resolve-image never -c stack.yaml shop";
    docker.prints(deploy, "Creating service shop_web").await;
    docker.prints("stack ls", "shop").await;
    docker.prints("stack services shop", "shop_agent").await;
    docker.prints("network ls", "shop_front").await;
    docker
        .prints("network inspect shop_front", "com.docker.stack.namespace")
        .await;
    let tasks = async || {
        let (_, tasks) = docker.run("stack ps --no-trunc -q shop").await;
        let mut tasks: Vec<_> = tasks.lines().map(str::to_owned).collect();
        tasks.sort();
        tasks
    };
    let specs = "service inspect -f '{{json .Spec}}' shop_web shop_agent";
    let first = eventually("five tasks", async || {
        let tasks = tasks().await;
        (tasks.len() == 5).then_some(tasks)
    })
    .await;
    let spec = docker.prints(specs, "shop_web").await;
    docker.prints(deploy, "Updating service shop_web").await;
    assert_eq!(docker.prints(specs, "shop_web").await, spec);
    assert_eq!(tasks().await, first, "the second time changes nothing");
    docker
        .prints("stack rm shop", "Removing network shop_front")
        .await;
    let (_, left) = docker
        .run("network ls --filter label=com.docker.stack.namespace=shop -q")
        .await;
    assert_eq!(left, "");

    docker
        .prints("network create -d overlay --subnet 10.9.0.0/24 back", "")
        .await;
    docker
        .refuses(
            "network create -d overlay back",
            "network with name back already exists",
        )
        .await;
    docker.prints("network inspect back", "10.9.0.0/24").await;
    docker.prints("network rm back", "back").await;
}

async fn refusals(docker: &Docker) {
    docker
        .refuses("service inspect nosuch", "no such service: nosuch")
        .await;
    docker
        .refuses("swarm init", "This node is already part of a swarm")
        .await;
    docker.refuses("swarm leave", "use `--force`").await;
    docker.refuses("swarm unlock", "swarm is not locked").await;
    docker
        .refuses("swarm unlock-key", "no unlock key is set")
        .await;
}
