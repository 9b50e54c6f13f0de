//! Names and ID prefixes that match both an object of the local engine and an object of the cluster.

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use http::Method;
use serde_json::{Value, json};
use skep_tests::cluster::Cluster;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixListener,
    task::JoinSet,
};

use super::Docker;

/// An engine with one network and one volume.
struct Engine {
    dir: TempDir,
    /// The first lines of all requests that are not GET.
    changes: Arc<Mutex<Vec<String>>>,
    _serving: JoinSet<()>,
}

impl Engine {
    fn start(network: &str, volume: &str) -> Self {
        let dir = TempDir::new().unwrap();
        let listener = UnixListener::bind(dir.path().join("engine.sock")).unwrap();
        let changes = Arc::default();
        let objects = [
            (
                format!("/networks/{network}"),
                json!({"Name": network, "Id": "f".repeat(64), "Scope": "local"}),
            ),
            (
                format!("/volumes/{volume}"),
                json!({"Name": volume, "Scope": "local"}),
            ),
        ];
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, objects, Arc::clone(&changes)));
        Self {
            dir,
            changes,
            _serving: serving,
        }
    }

    fn socket(&self) -> &Path {
        self.dir.path()
    }

    fn changes(&self) -> Vec<String> {
        std::mem::take(&mut self.changes.lock().unwrap())
    }
}

async fn serve(
    listener: UnixListener,
    objects: [(String, Value); 2],
    changes: Arc<Mutex<Vec<String>>>,
) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap() == 0 {
                break;
            }
        }
        let mut words = head.split([' ', '?']);
        let (method, path) = (words.next().unwrap(), words.next().unwrap_or_default());
        if method != "GET" {
            changes.lock().unwrap().push(format!("{method} {path}"));
        }
        let found = objects.iter().find(|(known, _)| path.ends_with(&**known));
        let (status, body) = match found {
            Some((_, object)) => ("200 OK", object.to_string()),
            None => (
                "404 Not Found",
                json!({"message": "engine: not found"}).to_string(),
            ),
        };
        let answer = format!(
            "HTTP/1.1 {status}\r\nApi-Version: 1.41\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(answer.as_bytes()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_name_is_not_the_beginning_of_an_id() {
    let cluster = Cluster::start(1, 0).await;
    let created = Docker::of(&cluster)
        .post(
            "/networks/create",
            &json!({"Name": "back", "Driver": "overlay"}),
        )
        .await;
    let id = created["Id"].as_str().unwrap();
    let (short, other) = id.split_at(8);
    let longer = format!("{short}{}", &other[..3]);

    let engine = Engine::start(short, "data");
    let docker = Docker::with_engine(&cluster, &engine.socket().join("engine.sock"));
    let name = async |path: &str| docker.get(path).await["Name"].clone();
    assert_eq!(name(&format!("/networks/{short}")).await, short);
    assert_eq!(name(&format!("/networks/{longer}")).await, "back");
    let of_swarm = format!("/networks/{short}?scope=swarm");
    assert_eq!(name(&of_swarm).await, "back");
    docker.delete(&format!("/networks/{short}")).await;
    assert_eq!(
        engine.changes(),
        [format!("DELETE /v1.41/networks/{short}")]
    );
    assert_eq!(name("/networks/back").await, "back");
    // An ID prefix is enough if it matches no other network.
    docker.delete(&format!("/networks/{longer}")).await;
    assert_eq!(engine.changes(), [""; 0]);
    let gone = docker.send(Method::GET, "/networks/back", "").await;
    assert_eq!(gone.0, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_names_are_not_confused() {
    let cluster = Cluster::start(1, 0).await;
    let engine = Engine::start("back", "data");
    let docker = Docker::with_engine(&cluster, &engine.socket().join("engine.sock"));
    let network = json!({"Name": "back", "Driver": "overlay"});
    let created = docker.post("/networks/create", &network).await;
    let (status, answer) = docker.send(Method::DELETE, "/networks/back", "").await;
    assert_eq!(status, 400);
    assert_eq!(
        answer["message"],
        "network back is ambiguous (2 matches found)"
    );
    let id = created["Id"].as_str().unwrap();
    docker.delete(&format!("/networks/{id}")).await;
    docker.delete("/networks/back").await;
    assert_eq!(engine.changes(), ["DELETE /v1.41/networks/back"]);

    // An engine looks at its own volumes first.
    docker.delete("/volumes/data").await;
    assert_eq!(engine.changes(), ["DELETE /v1.41/volumes/data"]);
}
