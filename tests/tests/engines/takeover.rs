//! Skep managers take over a running Docker swarm and then hand it back, while its services are in use.

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skep_node::Join;
use skep_proto::{
    skep::{
        CheckTakeoverRequest, CheckTakeoverResponse, takeover_client::TakeoverClient,
        takeover_finding::Severity,
    },
    v1::{
        Cluster as ClusterObject, EncryptionKey, EndpointSpec, Network, NetworkAttachmentConfig,
        Node, Service, endpoint_spec::ResolutionMode, node_spec::Availability, node_status::State,
    },
};
use skep_store::{By, Snapshot, Task};
use skep_tests::{
    cluster::{Cluster, eventually},
    control,
    engines::{Engine, Lab, engine_versions},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::fixture::{Fixture, container};

/// The number of engines. Docker recommends three managers.
const ENGINES: usize = 3;

/// The published port of the service `web` on each engine.
const PORT: u16 = 8080;

/// The pause of a client between two requests.
const PAUSE: Duration = Duration::from_millis(10);

/// The time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The stack. `web` serves the content of a secret and a config. `client` uses it by its name.
///
/// This kernel may have no IPVS, which virtual IP addresses need. So both services use DNS round robin.
const STACK: &str = r#"
version: "3.8"
services:
  web:
    image: "IMAGE"
    command: ["sh", "-c", "cat /run/secrets/key /motd >/index.html && exec busybox httpd -f -p 80 -h /"]
    networks: [front]
    secrets: [key]
    configs:
      - source: motd
        target: /motd
    ports:
      - target: 80
        published: 8080
        mode: host
    healthcheck:
      test: ["CMD", "test", "-s", "/index.html"]
      interval: 1s
    deploy: { mode: global, endpoint_mode: dnsrr }
  client:
    image: "IMAGE"
    command: ["sh", "-c", "SCRIPT"]
    networks: [front]
    deploy: { mode: global, endpoint_mode: dnsrr }
networks:
  front: { driver: overlay, attachable: true }
secrets:
  key: { file: ./key }
configs:
  motd: { file: ./motd }
"#;

/// The script of the service `client`. It adds a line to `/ok` or `/failed` for each request.
const SCRIPT: &str = "until busybox timeout 5 busybox wget -qO- http://web/ >/dev/null; do sleep 1; done; \
    while :; do if busybox timeout 5 busybox wget -qO- http://web/ >/dev/null; then echo >>/ok; else \
    busybox date >>/failed; fi; sleep 0.1; done";

/// The clients on this host. Each sends one request after the other to the published port of an engine.
struct Load {
    start: Instant,
    succeeded: Arc<AtomicU64>,
    failures: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

impl Load {
    fn start(engines: &[Engine]) -> Self {
        let mut load = Self {
            start: Instant::now(),
            succeeded: Arc::default(),
            failures: Arc::default(),
            stop: Arc::default(),
            clients: JoinSet::new(),
        };
        for engine in engines {
            let address = format!("{}:{PORT}", engine.address());
            let (succeeded, failures) = (load.succeeded.clone(), load.failures.clone());
            let (stop, start) = (load.stop.clone(), load.start);
            load.clients.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    match get(&address).await {
                        Ok(()) => _ = succeeded.fetch_add(1, Ordering::Relaxed),
                        Err(error) => {
                            let after = start.elapsed();
                            failures
                                .lock()
                                .push(format!("{address} after {after:?}: {error}"));
                        }
                    }
                    sleep(PAUSE).await;
                }
            });
        }
        load
    }

    /// Checks that requests still succeed after a step of the test, and that none has failed.
    async fn check(&self, step: &str) {
        let before = self.succeeded.load(Ordering::Relaxed);
        eventually("more answers", async || {
            let now = self.succeeded.load(Ordering::Relaxed);
            (now > before + 10 || !self.failures.lock().is_empty()).then_some(())
        })
        .await;
        let failures = self.failures.lock();
        let some = &failures[..failures.len().min(10)];
        assert!(failures.is_empty(), "{step}: {some:#?}");
    }

    async fn end(mut self) -> u64 {
        self.check("the end").await;
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.unwrap();
        }
        self.succeeded.load(Ordering::Relaxed)
    }
}

/// Requests the page of `web`.
async fn get(address: &str) -> Result<(), String> {
    let request = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = timeout(TIMEOUT, request).await;
    let answer = answer.map_err(|_| "no answer".to_owned())?;
    let answer = answer.map_err(|error| error.to_string())?;
    match answer.ends_with("open sesame\nwelcome\n") {
        true => Ok(()),
        false => Err(format!("unexpected answer {answer:?}")),
    }
}

/// Starts a swarm in which every engine is a manager.
fn swarm(lab: &Lab) -> Vec<Engine> {
    let versions = engine_versions();
    let versions = versions.iter().cycle().take(ENGINES);
    let engines: Vec<_> = versions.map(|version| lab.engine(version)).collect();
    let first = engines[0].address();
    engines[0].docker(&["swarm", "init", "--advertise-addr", first]);
    let token = manager_token(&engines[0]);
    for engine in &engines[1..] {
        engine.join(&token, &format!("{first}:2377"));
    }
    engines
}

fn manager_token(engine: &Engine) -> String {
    engine.docker(&["swarm", "join-token", "--quiet", "manager"])
}

/// Deploys the stack `shop` with `docker stack deploy`.
fn deploy(engine: &Engine, image: &str) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("stack.yml");
    // In a stack file, `$` begins a variable.
    let stack = STACK.replace("IMAGE", image).replace("SCRIPT", SCRIPT);
    fs::write(&file, stack).unwrap();
    fs::write(dir.path().join("key"), "open sesame\n").unwrap();
    fs::write(dir.path().join("motd"), "welcome\n").unwrap();
    let file = file.display().to_string();
    engine.docker(&[
        "stack",
        "deploy",
        "--resolve-image",
        "never",
        "--compose-file",
        &file,
        "shop",
    ]);
}

/// Returns the stored objects as a Skep manager sees them.
fn stored(cluster: &Cluster) -> Snapshot {
    let manager = cluster.node("manager-1").manager().unwrap();
    manager.store().snapshot()
}

fn find<T: skep_store::Object>(snapshot: &Snapshot, name: &str) -> Arc<T> {
    let found = snapshot.find::<T>(By::name(name)).next();
    found.unwrap_or_else(|| panic!("no {name}")).clone()
}

/// Everything that an allocator has given out.
#[derive(Debug, PartialEq)]
struct Allocated {
    networks: Vec<Network>,
    endpoints: Vec<(String, Option<skep_proto::v1::Endpoint>)>,
    /// The addresses of tasks and load balancers in each network.
    addresses: BTreeSet<(String, String, String)>,
    keys: Vec<EncryptionKey>,
}

impl Allocated {
    fn of(snapshot: &Snapshot) -> Self {
        // Each engine that becomes the leader writes all networks again, without a change.
        let networks = snapshot.all::<Network>().map(|network| Network {
            meta: None,
            ..Network::clone(network)
        });
        let mut networks: Vec<_> = networks.collect();
        networks.sort_by(|a, b| a.id.cmp(&b.id));
        let services = snapshot.all::<Service>();
        let mut endpoints: Vec<_> = services
            .map(|it| (it.id.clone(), it.endpoint.clone()))
            .collect();
        endpoints.sort_by(|a, b| a.0.cmp(&b.0));
        let of_tasks = snapshot.all::<Task>().flat_map(|task| {
            task.networks
                .iter()
                .map(move |network| (task.id.clone(), network.clone()))
        });
        // An engine that leads also gives load balancers to our managers, which need none.
        let engines = snapshot.all::<Node>();
        let engines = engines.filter(|node| node.spec().availability() == Availability::Active);
        let of_nodes = engines.flat_map(|node| {
            node.attachments
                .iter()
                .map(move |network| (node.id.clone(), network.clone().into()))
        });
        let attachments = of_tasks.chain(of_nodes);
        let addresses = attachments.flat_map(|(user, attachment)| {
            let network = attachment.network.as_ref().unwrap().id.clone();
            let addresses = attachment.addresses.into_iter();
            addresses.map(move |address| (network.clone(), address, user.clone()))
        });
        let cluster: Vec<_> = snapshot.all::<ClusterObject>().collect();
        Self {
            networks,
            endpoints,
            addresses: addresses.collect(),
            keys: cluster[0].network_bootstrap_keys.clone(),
        }
    }

    /// Checks that no address of a network is in use twice.
    fn is_unique(&self) {
        let places = self
            .addresses
            .iter()
            .map(|(network, address, _)| (network, address));
        let unique: BTreeSet<_> = places.collect();
        assert_eq!(unique.len(), self.addresses.len(), "{:#?}", self.addresses);
    }
}

/// Returns the answer of `swarmctl takeover --check`.
async fn check(cluster: &Cluster) -> CheckTakeoverResponse {
    let socket = cluster.state_dir("manager-1").join("s.sock");
    let mut takeover = TakeoverClient::new(control::channel(&socket, false).await.unwrap());
    let answer = takeover.check_takeover(CheckTakeoverRequest {}).await;
    answer.unwrap().into_inner()
}

/// Waits until the cluster has the given numbers of Docker managers and Skep managers.
async fn managers_are(cluster: &Cluster, engines: usize, ours: usize) {
    eventually(
        &format!("{engines} engines and {ours} of ours"),
        async || {
            let managers = check(cluster).await.managers;
            let votes = managers.iter().all(|manager| !manager.learner);
            let has_leader = managers.iter().any(|manager| manager.leader);
            let of_engines = managers.iter().filter(|manager| manager.engine).count();
            (votes && has_leader && (of_engines, managers.len()) == (engines, engines + ours))
                .then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_swarm_in_use_gets_managers_of_ours_and_its_old_ones_again() {
    let Some(lab) = Lab::open() else {
        return;
    };
    let engines = swarm(&lab);
    // On a busy machine, nodes may need more than the default time to find the next leader. Without this, they could
    // count as down, and their containers would be replaced. The documentation has this step, too.
    engines[0].docker(&["swarm", "update", "--dispatcher-heartbeat", "30s"]);
    deploy(&engines[0], lab.image());
    let all_run = async |engine: &Engine, name: &str| {
        eventually(&format!("{name} on all engines"), async || {
            let format = "{{.Name}} {{.Replicas}}";
            let listed = engine
                .try_docker(&["service", "ls", "--format", format])
                .ok()?;
            let expected = format!("{name} {ENGINES}/{ENGINES}");
            listed.lines().any(|line| line == expected).then_some(())
        })
        .await;
    };
    all_run(&engines[0], "shop_web").await;
    all_run(&engines[0], "shop_client").await;
    // This service may run only on managers. The takeover check must report that.
    let create = "service create --detach --no-resolve-image --replicas 0 --name";
    let constraint = ["--constraint", "node.role==manager"];
    let create: Vec<_> = create
        .split(' ')
        .chain(["gate"])
        .chain(constraint)
        .collect();
    engines[0].docker(&[&create[..], &[lab.image()]].concat());

    // Skep managers join. The engines still lead.
    let join = Join {
        addr: format!("{}:2377", engines[0].address()),
        token: Some(manager_token(&engines[0])),
    };
    let ips = [1, 2, 3].map(|number| lab.manager_ip(number));
    let cluster = Cluster::joining(join, &ips).await;
    let mut fixture = Fixture {
        engines,
        cluster,
        lab,
    };
    managers_are(&fixture.cluster, ENGINES, 3).await;
    let problems = async || {
        let answer = check(&fixture.cluster).await;
        assert!(answer.checked > 5, "{answer:#?}");
        let problems = answer.findings.into_iter();
        let problems = problems.filter(|it| it.severity() == Severity::Problem);
        problems.map(|it| it.name).collect::<Vec<_>>()
    };
    assert_eq!(problems().await, ["gate"]);
    fixture.engines[0].docker(&["service", "rm", "gate"]);
    eventually("a swarm without problems", async || {
        problems().await.is_empty().then_some(())
    })
    .await;

    let before = stored(&fixture.cluster);
    let (web, client) = (
        find::<Service>(&before, "shop_web"),
        find(&before, "shop_client"),
    );
    let front = find::<Network>(&before, "shop_front");
    let containers = || [&web, &client].map(|service| fixture.containers(service));
    let running = containers();
    assert_eq!(running.iter().map(Vec::len).sum::<usize>(), 2 * ENGINES);
    let load = Load::start(&fixture.engines);
    load.check("managers of ours have joined").await;

    // The engines become workers.
    for engine in &fixture.engines {
        fixture.cluster.demote(engine.name()).await;
        load.check("an engine was demoted").await;
    }
    managers_are(&fixture.cluster, 0, 3).await;
    for engine in &fixture.engines {
        fixture.cluster.node_is(engine.name(), State::Ready).await;
    }
    let after = Allocated::of(&stored(&fixture.cluster));
    assert_eq!(after, Allocated::of(&before));
    assert_eq!(containers(), running);

    // A new service uses the old network.
    let more = fixture
        .sleepers("more", ENGINES as u64, |spec| {
            spec.task_mut().networks = vec![NetworkAttachmentConfig {
                target: front.id.clone(),
                ..Default::default()
            }];
            spec.endpoint = Some(EndpointSpec {
                mode: ResolutionMode::Dnsrr.into(),
                ..Default::default()
            });
            container(spec).env = vec!["NEW=yes".to_owned()];
        })
        .await;
    fixture.runs(&more, ENGINES).await;
    Allocated::of(&stored(&fixture.cluster)).is_unique();
    for engine in &fixture.engines {
        for container in engine.containers_of(&more.id) {
            let id = container.split(' ').next().unwrap();
            let get = ["exec", id, "busybox", "wget", "-qO-", "http://web/"];
            eventually("an answer of the old service", async || {
                let answer = engine.try_docker(&get).ok()?;
                (answer == "open sesame\nwelcome").then_some(())
            })
            .await;
        }
    }

    // The engines become managers again.
    for engine in &fixture.engines {
        fixture.cluster.promote(engine.name()).await;
        load.check("an engine was promoted").await;
    }
    managers_are(&fixture.cluster, ENGINES, 3).await;
    for name in fixture.cluster.managers() {
        let id = fixture.cluster.id(&name);
        let demote = ["node", "demote", &id];
        eventually("a demotion by an engine", async || {
            fixture.engines[0].try_docker(&demote).ok()
        })
        .await;
        fixture.cluster.steps_down(&name).await;
        load.check("a manager of ours was demoted").await;
    }
    let format = "{{.Hostname}} {{.ManagerStatus}}";
    eventually("only engines as managers", async || {
        let listed = fixture.engines[0]
            .try_docker(&["node", "ls", "--format", format])
            .ok()?;
        let managers = listed.lines().filter(|line| line.contains(['L', 'R']));
        (managers.count() == ENGINES && listed.contains("Leader")).then_some(())
    })
    .await;
    // The engines can change services again, old and new ones.
    for service in ["shop_web", "more"] {
        all_run(&fixture.engines[0], service).await;
    }
    fixture.engines[0].docker(&["service", "scale", "--detach", "more=0"]);
    let [webs, clients] = running;
    assert_eq!(fixture.containers(&web), webs);
    assert_eq!(fixture.containers(&client), clients);
    for engine in &fixture.engines {
        for container in engine.containers_of(&client.id) {
            let id = container.split(' ').next().unwrap();
            let failed = engine.try_docker(&["exec", id, "cat", "/failed"]);
            assert!(failed.is_err(), "requests by name have failed: {failed:?}");
            engine.docker(&["exec", id, "test", "-s", "/ok"]);
        }
    }
    println!("{} requests have succeeded", load.end().await);
}
