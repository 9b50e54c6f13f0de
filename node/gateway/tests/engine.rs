//! Requests that do not concern the cluster go to an engine.
#![allow(clippy::unwrap_used)] // A test that cannot go on should stop.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use skep_gateway::{Access, Config, Gateway, Listener, LocalNode, Member, State, serve};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
    task::JoinSet,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

/// The time limit for each step of a test.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A gateway of a worker, with an engine that answers all requests.
struct Fixture {
    dir: TempDir,
    /// The heads of all requests that the engine has received.
    heads: Arc<Mutex<Vec<String>>>,
    /// The gateway and the engine.
    _serving: JoinSet<()>,
}

impl Fixture {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let engine = UnixListener::bind(dir.path().join("engine.sock")).unwrap();
        let heads = Arc::default();
        let mut serving = JoinSet::new();
        serving.spawn(run_engine(engine, Arc::clone(&heads)));
        serving.spawn(gateway(dir.path(), Some(dir.path().join("engine.sock"))));
        Self {
            dir,
            heads,
            _serving: serving,
        }
    }

    async fn connect(&self) -> UnixStream {
        UnixStream::connect(self.dir.path().join("gateway.sock"))
            .await
            .unwrap()
    }

    /// Sends a request and returns everything that comes back until the server closes the connection.
    async fn send(&self, request: &str) -> String {
        let mut stream = self.connect().await;
        let mut answer = Vec::new();
        // The server may close the connection before it has read everything.
        let _ = stream.write_all(request.as_bytes()).await;
        let _ = timeout(TIMEOUT, stream.read_to_end(&mut answer))
            .await
            .unwrap();
        String::from_utf8_lossy(&answer).into_owned()
    }

    async fn get(&self, path: &str) -> String {
        self.send(&format!(
            "GET {path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n"
        ))
        .await
    }

    /// Returns the heads of the requests that the engine has received, except the gateway's own requests.
    fn heads(&self) -> Vec<String> {
        let heads = self.heads.lock().unwrap().clone();
        heads
            .into_iter()
            .filter(|head| !head.starts_with("GET /_ping"))
            .collect()
    }
}

/// A node without a manager.
struct Worker;

impl LocalNode for Worker {
    fn state(&self) -> State {
        State::Member(Member {
            id: "node".to_owned(),
            ..Default::default()
        })
    }
}

/// Serves a gateway on `gateway.sock` in `dir`.
fn gateway(dir: &Path, engine: Option<PathBuf>) -> impl Future<Output = ()> + use<> {
    let listener = UnixListener::bind(dir.join("gateway.sock")).unwrap();
    let gateway = Gateway::new(Config {
        control_socket: dir.join("none.sock"),
        engine,
        registries: Default::default(),
        version: "0.0.0",
        node: Arc::new(Worker),
        access: Access::default(),
        allowed_origin: None,
    });
    serve(
        gateway,
        vec![Listener::Unix(listener)],
        CancellationToken::new(),
    )
}

/// Runs a fake engine with API version 1.41. It echoes the data on upgraded connections.
async fn run_engine(listener: UnixListener, heads: Arc<Mutex<Vec<String>>>) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let heads = heads.clone();
        connections.spawn(async move {
            let mut stream = BufReader::new(stream);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if stream.read_line(&mut head).await.unwrap() == 0 {
                    return;
                }
            }
            heads.lock().unwrap().push(head.clone());
            let answer = match head.split(['/', '?', ' ']).nth(2) {
                _ if head.contains("/exec/") => {
                    "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
                }
                Some("events") => {
                    "HTTP/1.1 200 OK\r\n\r\n{\"scope\":\"swarm\"}\n{\"scope\":\"local\"}\n"
                }
                _ => {
                    "HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nConnection: close\r\nContent-Length: 6\r\n\r\nengine"
                }
            };
            stream.write_all(answer.as_bytes()).await.unwrap();
            let (mut reader, mut writer) = tokio::io::split(stream);
            if head.contains("/exec/") {
                let _ = tokio::io::copy(&mut reader, &mut writer).await;
                let _ = writer.write_all(b"end").await;
                let _ = writer.shutdown().await;
            }
        });
    }
}

#[tokio::test]
async fn a_request_is_forwarded_in_a_version_that_the_engine_knows() {
    let fixture = Fixture::new();
    let answer = fixture.get("/v1.50/containers/json?all=1").await;
    assert!(
        answer.starts_with("HTTP/1.1 200") && answer.ends_with("engine"),
        "{answer}"
    );
    fixture.get("/v1.30/images/a/b:latest/json").await;
    let heads = fixture.heads();
    assert!(
        heads[0].starts_with("GET /v1.41/containers/json?all=1 HTTP/1.1"),
        "{heads:?}"
    );
    assert!(
        heads[1].starts_with("GET /v1.30/images/a/b:latest/json HTTP/1.1"),
        "{heads:?}"
    );
}

#[tokio::test]
async fn a_client_that_closes_its_sending_half_gets_its_answer() {
    let fixture = Fixture::new();
    let mut stream = fixture.connect().await;
    let request = b"GET /containers/json HTTP/1.1\r\nHost: docker\r\n\r\n";
    stream.write_all(request).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut answer))
        .await
        .unwrap()
        .unwrap();
    assert!(answer.ends_with("engine"), "{answer}");
}

/// The stock client reports a failed write instead of the answer.
#[tokio::test]
async fn a_refused_client_can_send_the_rest_of_its_request() {
    let fixture = Fixture::new();
    let body = vec![b' '; 500_000];
    for (path, connection) in [
        ("/v9.99/secrets/create", "close"),
        ("/nosuch", "keep-alive"),
    ] {
        let mut stream = BufReader::new(fixture.connect().await);
        let fields = format!("Connection: {connection}\r\nContent-Length: {}", body.len());
        let head = format!("POST {path} HTTP/1.1\r\nHost: docker\r\n{fields}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let answer = timeout(TIMEOUT, stream.fill_buf()).await.unwrap().unwrap();
        assert!(answer.starts_with(b"HTTP/1.1 4"), "{path}");
        stream.write_all(&body).await.expect(path);
    }
}

#[tokio::test]
async fn a_terminal_is_connected_both_ways_until_both_sides_end() {
    let fixture = Fixture::new();
    let mut stream = fixture.connect().await;
    let request = "POST /v1.41/exec/abc/start HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\
                   Content-Type: application/json\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        timeout(TIMEOUT, stream.read_line(&mut head))
            .await
            .unwrap()
            .unwrap();
    }
    assert!(head.starts_with("HTTP/1.1 101"), "{head}");
    assert!(head.to_lowercase().contains("upgrade: tcp"), "{head}");
    stream.write_all(b"\x00hello\xff").await.unwrap();
    let mut echo = [0; 7];
    timeout(TIMEOUT, stream.read_exact(&mut echo))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(&echo, b"\x00hello\xff");
    // Output continues after the client closes its standard input.
    stream.shutdown().await.unwrap();
    let mut rest = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut rest))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(rest, b"end");
}

#[tokio::test]
async fn events_of_the_engine_end_only_when_the_client_wants_it() {
    let fixture = Fixture::new();
    let end = "0\r\n\r\n";
    let answer = fixture.get("/events?until=1").await;
    assert!(
        answer.contains("local") && !answer.contains("\"swarm\""),
        "{answer}"
    );
    assert!(answer.ends_with(end), "{answer}");
    // The client must notice that it misses events from now on.
    let answer = fixture.get("/events").await;
    assert!(
        answer.contains("local") && !answer.ends_with(end),
        "{answer}"
    );
}

#[tokio::test]
async fn paths_cannot_escape_to_the_swarm_of_the_engine() {
    let fixture = Fixture::new();
    for path in [
        "/v1.41/containers/../services",
        "/containers/%2e%2e/services",
        "/containers/..%2Fservices",
        "//services",
        "/%73ervices",
        "/services/",
        "/nosuch",
        "/swarm/nosuch",
        "/v1.41/v1.41/services",
    ] {
        let answer = fixture.get(path).await;
        assert!(answer.starts_with("HTTP/1.1 404"), "{path}: {answer}");
        assert!(
            answer.ends_with("{\"message\":\"page not found\"}\n"),
            "{answer}"
        );
    }
    assert_eq!(fixture.heads(), Vec::<String>::new());
}

#[tokio::test]
async fn a_request_cannot_hide_another_one() {
    let fixture = Fixture::new();
    // A server that reads the length sees two requests here, and one that reads the chunks sees one.
    let hidden = "GET /containers/hidden HTTP/1.1\r\nX: ";
    let request = format!(
        "POST /containers/create HTTP/1.1\r\nHost: docker\r\nConnection: close, X-Lost\r\nX-Lost: 1\r\n\
         Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\n{hidden}\r\n0\r\n\r\n",
        hidden.len()
    );
    let answer = fixture.send(&request).await;
    for head in fixture.heads() {
        let head = head.to_lowercase();
        assert!(head.starts_with("post /v1.41/containers/create"), "{head}");
        assert!(
            !head.contains("content-length") && !head.contains("x-lost"),
            "{head}"
        );
    }
    assert!(answer.matches("HTTP/1.1").count() <= 1, "{answer}");
    // A request with two different lengths is invalid.
    let before = fixture.heads().len();
    let request = "POST /containers/create HTTP/1.1\r\nHost: d\r\nContent-Length: 5\r\nContent-Length: 0\r\n\r\nhello";
    assert!(fixture.send(request).await.starts_with("HTTP/1.1 400"));
    assert_eq!(fixture.heads().len(), before);
}

#[tokio::test]
async fn without_an_engine_the_answer_says_so() {
    let dir = TempDir::new().unwrap();
    let fixture = Fixture {
        heads: Arc::default(),
        _serving: JoinSet::from_iter([gateway(dir.path(), None)]),
        dir,
    };
    let answer = fixture.get("/containers/json").await;
    assert!(answer.starts_with("HTTP/1.1 501"), "{answer}");
    assert!(answer.contains("--docker-host"), "{answer}");
    // The gateway answers cluster requests itself.
    let answer = fixture.get("/services").await;
    assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    assert!(answer.contains("Worker nodes can't be used"), "{answer}");
    let answer = fixture.get("/_ping").await.to_lowercase();
    for header in [
        "api-version: 1.55",
        "swarm: active/worker",
        "ostype: linux",
        "docker-experimental: false",
    ] {
        assert!(answer.contains(header), "{header}: {answer}");
    }
}

#[tokio::test]
async fn a_gateway_is_no_engine_for_itself() {
    let dir = TempDir::new().unwrap();
    let own = dir.path().join("gateway.sock");
    let fixture = Fixture {
        heads: Arc::default(),
        _serving: JoinSet::from_iter([gateway(dir.path(), Some(own))]),
        dir,
    };
    let answer = fixture.get("/containers/json").await;
    assert!(answer.starts_with("HTTP/1.1 501"), "{answer}");
    assert!(answer.contains("is not a Docker engine"), "{answer}");
}

#[tokio::test]
async fn a_head_without_end_is_refused() {
    let fixture = Fixture::new();
    let request = format!("GET /_ping?{} HTTP/1.1\r\n\r\n", "a".repeat(300_000));
    let answer = fixture.send(&request).await;
    assert!(
        answer.is_empty() || answer.starts_with("HTTP/1.1 4"),
        "{answer}"
    );
}

#[tokio::test]
async fn without_an_engine_the_registry_is_asked_for_the_digest() {
    let other = skep_images::testing::digest(b"other");
    let platform = serde_json::json!({"architecture": "arm64", "os": "linux"});
    let index =
        format!(r#"{{"manifests":[{{"digest":"{other}","size":5,"platform":{platform}}}]}}"#);
    let digest = skep_images::testing::digest(index.as_bytes());
    let registry = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = registry.local_addr().unwrap();
    let dir = TempDir::new().unwrap();
    let mut serving = JoinSet::new();
    serving.spawn(gateway(dir.path(), None));
    serving.spawn(async move {
        loop {
            let mut stream = BufReader::new(registry.accept().await.unwrap().0);
            // The client tries TLS first.
            if !stream.fill_buf().await.unwrap().starts_with(b"G") {
                continue;
            }
            let mut line = String::new();
            stream.read_line(&mut line).await.unwrap();
            let is_manifest = line == "GET /v2/shop/web/manifests/1 HTTP/1.1\r\n";
            let body = if is_manifest { &index } else { "{}" };
            let head = format!("Connection: close\r\nContent-Length: {}", body.len());
            let answer = format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    });
    let fixture = Fixture {
        dir,
        heads: Arc::default(),
        _serving: serving,
    };
    let request = format!("GET /v1.41/distribution/{addr}/shop/web:1/json HTTP/1.0\r\n\r\n");
    let answer = fixture.send(&request).await;
    let (_, body) = answer.split_once("\r\n\r\n").unwrap();
    let body: serde_json::Value = serde_json::from_str(body).unwrap();
    assert_eq!(body["Descriptor"]["digest"], digest, "{answer}");
    assert_eq!(body["Platforms"][0], platform);
}

#[tokio::test]
async fn a_limited_socket_cannot_unlock_although_no_manager_checks_it() {
    let gateway = Gateway::new(Config {
        control_socket: "/nonexistent".into(),
        engine: None,
        registries: Default::default(),
        version: "0.0.0",
        node: Arc::new(Worker),
        access: Access {
            is_read_only: true,
            stack: None,
        },
        allowed_origin: None,
    });
    let request = http::Request::post("/swarm/unlock").header("content-type", "application/json");
    let answer = gateway.answer(request.body("{}".into()).unwrap()).await;
    assert_eq!(answer.status(), 403);
}
