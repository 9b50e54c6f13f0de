//! The answers of `swarmd --listen-metrics`.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::Stdio,
};

use serde_json::{Value, json};
use skep_client::Client;
use skep_proto::v1::{
    ContainerSpec, CreateNetworkRequest, CreateServiceRequest, NetworkAttachmentConfig,
    NetworkSpec, NodeRole, ReplicatedService, ServiceSpec, TaskSpec, service_spec::Mode,
    task_spec::Runtime,
};
use skep_security::ReservedPort;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::{Child, Command},
};

use super::{Dir, Manager, eventually, joining, node, output, refused, socket};

fn reserve_ports<const N: usize>() -> [ReservedPort; N] {
    std::array::from_fn(|_| ReservedPort::on_loopback().unwrap())
}

/// Returns the status and the body of the response to `GET path`.
async fn get(port: u16, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

async fn ready(port: u16) {
    eventually("ready node", async || {
        (get(port, "/readyz").await?.0 == 200).then_some(())
    })
    .await;
}

fn observed(mut command: Command, port: u16) -> Command {
    // A port alone means the loopback address.
    command.args(["--listen-metrics", &port.to_string()]);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_tells_its_numbers_and_whether_it_works() {
    let dir = tempfile::tempdir().unwrap();
    let reserved = reserve_ports();
    let [first, second] = reserved.each_ref().map(ReservedPort::port);
    let state = dir.path().join("manager");
    let manager = Manager::spawn(&state, observed(node(&state), first)).await;
    ready(first).await;
    let (_, metrics) = get(first, "/metrics").await.unwrap();
    for line in ["swarm_manager_leader 1", "swarm_node_manager 1"] {
        assert!(metrics.lines().any(|it| it == line), "{line} in\n{metrics}");
    }
    assert_eq!(get(first, "/secrets").await.unwrap().0, 404);
    let other = dir.path().join("other");
    let taken = observed(node(&other), first);
    refused(taken, &[&first.to_string(), "--listen-metrics"]).await;

    let token = manager.token(NodeRole::Worker).await;
    let state = dir.path().join("worker");
    let worker = joining(&state, &manager.addr().await, &token);
    let _worker = observed(worker, second).spawn().unwrap();
    ready(second).await;
    let (_, metrics) = get(second, "/metrics").await.unwrap();
    assert!(metrics.contains("\nswarm_node_manager 0\n"), "{metrics}");
    assert!(!metrics.contains("swarm_manager_leader"), "{metrics}");
    manager.stop().await;
    eventually("report of the lost session", async || {
        let (status, why) = get(second, "/readyz").await?;
        (status == 503 && why.contains("session")).then_some(())
    })
    .await;
    assert_eq!(get(second, "/healthz").await.unwrap().0, 200);
}

/// A running Prometheus server.
struct Prometheus {
    programs: PathBuf,
    url: String,
    _child: Child,
    _port: ReservedPort,
}

impl Prometheus {
    /// Returns the programs, or `None` if they are missing. With `SKEP_REQUIRE_ALL=1` that is a failure.
    fn programs() -> Option<PathBuf> {
        let programs = env::var_os("SKEP_PROMETHEUS").map(PathBuf::from);
        if programs.is_none() {
            skep_skip::skip("SKEP_PROMETHEUS does not say where prometheus and promtool are");
        }
        programs
    }

    /// Scrapes the targets of this configuration each second, as the job `swarm`.
    fn start(programs: PathBuf, dir: &Path, mut scrape: Value) -> Self {
        scrape["job_name"] = "swarm".into();
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": [deploy("prometheus/alerts.yml")],
            "scrape_configs": [scrape],
        });
        // JSON is YAML, too.
        fs::write(dir.join("prometheus.yml"), config.to_string()).unwrap();
        let address = ReservedPort::on_loopback().unwrap();
        let child = Command::new(programs.join("prometheus"))
            .arg(format!("--web.listen-address={address}"))
            .arg("--config.file=prometheus.yml")
            .arg("--storage.tsdb.path=data")
            .arg("--log.level=warn")
            .current_dir(dir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        Self {
            programs,
            url: format!("http://{address}"),
            _child: child,
            _port: address,
        }
    }

    /// Returns the lines of the response to a query. There is one for each series.
    async fn query(&self, query: &str) -> Vec<String> {
        let mut command = Command::new(self.programs.join("promtool"));
        command.args(["query", "instant", &self.url, query]);
        let answer = output(command).await;
        let errors = String::from_utf8_lossy(&answer.stderr);
        assert!(!errors.contains("parse error"), "{query}: {errors}");
        let lines = String::from_utf8(answer.stdout).unwrap();
        lines.lines().map(ToOwned::to_owned).collect()
    }
}

fn deploy(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy")
        .join(file)
}

/// Returns all queries of the dashboard, as Grafana would send them.
fn queries() -> Vec<String> {
    let dashboard = fs::read_to_string(deploy("grafana/swarm.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array());
    let queries = targets.flatten().map(|target| {
        let query = target["expr"].as_str().unwrap();
        let query = query.replace("$job", "swarm");
        query.replace("$__rate_interval", "1m")
    });
    queries.collect()
}

/// Returns the names of our metrics in the alert rules.
fn alerted() -> BTreeSet<String> {
    let rules = fs::read_to_string(deploy("prometheus/alerts.yml")).unwrap();
    let words = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("swarm_") || word.starts_with("process_"));
    names.map(ToOwned::to_owned).collect()
}

/// Creates a service of three tasks that are attached to these networks.
async fn create_service(manager: &Manager, networks: Vec<NetworkAttachmentConfig>) {
    let container = ContainerSpec {
        image: "process".to_owned(),
        command: vec!["sleep".to_owned(), "1000".to_owned()],
        ..Default::default()
    };
    let mut spec = ServiceSpec {
        task: Some(TaskSpec {
            runtime: Some(Runtime::Container(container)),
            networks,
            ..Default::default()
        }),
        mode: Some(Mode::Replicated(ReplicatedService { replicas: 3 })),
        ..Default::default()
    };
    spec.annotations_mut().name = "sleep".to_owned();
    let client = Client::connect(&socket(&manager.dir)).await.unwrap();
    let request = CreateServiceRequest { spec: Some(spec) };
    client.control().create_service(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_has_data_for_every_query_of_the_dashboard_and_the_alerts() {
    let Some(programs) = Prometheus::programs() else {
        return;
    };
    let dir = Dir::new();
    let reserved = reserve_ports::<3>();
    let ports = reserved.each_ref().map(ReservedPort::port);
    let start = |name: &str| dir.path().join(name);
    let (first, second, third) = (start("first"), start("second"), start("third"));
    let leader = Manager::spawn(&first, observed(node(&first), ports[0])).await;
    let addr = leader.addr().await;
    let token = leader.token(NodeRole::Manager).await;
    let command = observed(joining(&second, &addr, &token), ports[1]);
    let _follower = Manager::spawn(&second, command).await;
    let token = leader.token(NodeRole::Worker).await;
    let mut command = observed(joining(&third, &addr, &token), ports[2]);
    let _worker = command.spawn().unwrap();
    create_service(&leader, Vec::new()).await;

    let targets: Vec<_> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    let scrape = json!({ "static_configs": [{ "targets": targets }] });
    let prometheus = Prometheus::start(programs, dir.path(), scrape);
    for query in queries().into_iter().chain(alerted()) {
        eventually(&query, async || {
            let series = prometheus.query(&query).await;
            (!series.is_empty()).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prometheus_discovers_tasks_through_the_docker_api() {
    let Some(programs) = Prometheus::programs() else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("manager");
    let mut command = node(&state);
    // Tasks of this executor have addresses, but nothing listens on them.
    command.args(["--executor", "null", "--hostname", "bee"]);
    let manager = Manager::spawn(&state, command).await;

    let client = Client::connect(&socket(&state)).await.unwrap();
    let mut spec = NetworkSpec::default();
    spec.annotations_mut().name = "back".to_owned();
    let request = CreateNetworkRequest { spec: Some(spec) };
    let created = client.control().create_network(request).await.unwrap();
    let target = created.into_inner().network.unwrap().id;
    let attachment = NetworkAttachmentConfig {
        target,
        ..Default::default()
    };
    create_service(&manager, vec![attachment]).await;

    let host = format!("unix://{}/swarmd-docker.sock", dir.path().display());
    let discovery =
        json!({ "host": host, "role": "tasks", "port": 9000, "refresh_interval": "1s" });
    let label =
        |name: &str, source: &str| json!({ "source_labels": [source], "target_label": name });
    let scrape = json!({
        "dockerswarm_sd_configs": [discovery],
        "relabel_configs": [
            label("service", "__meta_dockerswarm_service_name"),
            label("node", "__meta_dockerswarm_node_hostname"),
            label("network", "__meta_dockerswarm_network_name"),
            label("slot", "__meta_dockerswarm_task_slot"),
        ],
    });
    let prometheus = Prometheus::start(programs, dir.path(), scrape);
    let query = "count by (service, node, network) (up{slot=~'1|2|3'})";
    let expected = r#"{network="back", node="bee", service="sleep"} => 3 "#;
    eventually("targets", async || {
        let found = prometheus.query(query).await;
        found
            .iter()
            .any(|line| line.starts_with(expected))
            .then_some(())
    })
    .await;
    manager.stop().await;
}
