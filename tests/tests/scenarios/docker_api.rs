//! The Docker API of a cluster, with the requests that the stock command line sends.

mod logs;
mod mistakes;
mod owners;
mod stacks;
mod teams;

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use axum::body::Body;
use http::{Method, Request};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use skep_gateway::{Access, Config, Gateway, LocalNode, Member, State};
use skep_tests::cluster::{Cluster, eventually};

/// The node with this ID, which runs a manager.
struct Manager(String);

impl LocalNode for Manager {
    fn state(&self) -> State {
        State::Member(Member {
            id: self.0.clone(),
            is_manager: true,
            ..Default::default()
        })
    }
}

/// A client of the gateway of `manager-1`.
struct Docker {
    gateway: Gateway,
}

impl Docker {
    fn of(cluster: &Cluster) -> Self {
        Self::new(cluster, None, Access::default())
    }

    /// A client of the gateway of this manager.
    fn at(cluster: &Cluster, manager: &str) -> Self {
        Self::build(cluster, manager, None, Access::default())
    }

    /// A client of a gateway with an engine behind it.
    fn with_engine(cluster: &Cluster, engine: &Path) -> Self {
        Self::new(cluster, Some(engine.to_owned()), Access::default())
    }

    fn new(cluster: &Cluster, engine: Option<PathBuf>, access: Access) -> Self {
        Self::build(cluster, "manager-1", engine, access)
    }

    fn build(cluster: &Cluster, manager: &str, engine: Option<PathBuf>, access: Access) -> Self {
        let id = cluster.id(manager);
        let gateway = Gateway::new(Config {
            control_socket: cluster.state_dir(manager).join("s.sock"),
            engine,
            registries: Default::default(),
            version: "0.0.0",
            node: Arc::new(Manager(id)),
            access,
            allowed_origin: None,
        });
        Self { gateway }
    }

    /// Sends a request. Returns the status and the body of the answer, or `null` if it has none.
    async fn send(&self, method: Method, path: &str, body: impl Into<Body>) -> (u16, Value) {
        let request = Request::builder()
            .method(method)
            .uri(format!("/v1.50{path}"))
            .header("content-type", "application/json")
            .body(body.into())
            .unwrap();
        let response = self.gateway.answer(request).await;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let body = match &*body {
            [] => Value::Null,
            body => serde_json::from_slice(body).unwrap(),
        };
        (status, body)
    }

    async fn get(&self, path: &str) -> Value {
        let (status, body) = self.send(Method::GET, path, Body::empty()).await;
        assert_eq!(status, 200, "GET {path}: {body}");
        body
    }

    /// Lists objects that pass filters.
    async fn list(&self, path: &str, filters: Value) -> Vec<Value> {
        let mut query = String::new();
        for byte in filters.to_string().bytes() {
            write!(query, "%{byte:02X}").unwrap();
        }
        let found = self.get(&format!("{path}?filters={query}")).await;
        found.as_array().unwrap().clone()
    }

    async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, answer) = self.send(Method::POST, path, body.to_string()).await;
        assert!(status < 300, "POST {path}: {answer}");
        answer
    }

    async fn delete(&self, path: &str) {
        let (status, answer) = self.send(Method::DELETE, path, Body::empty()).await;
        assert!(status < 300, "DELETE {path}: {answer}");
    }

    /// Updates a service as the command line does: reads it, changes its spec, and sends that with the version.
    async fn update(&self, id: &str, query: &str, change: impl Fn(&mut Value)) {
        eventually("update", async || {
            let service = self
                .get(&format!("/services/{id}?insertDefaults=false"))
                .await;
            let version = &service["Version"]["Index"];
            let mut spec = service["Spec"].clone();
            change(&mut spec);
            let path = format!("/services/{id}/update?version={version}{query}");
            let (status, answer) = self.send(Method::POST, &path, spec.to_string()).await;
            // The allocator can write to the service at any time.
            let is_stale = answer["message"]
                .as_str()
                .is_some_and(|message| message.ends_with("update out of sequence"));
            assert!(status == 200 || is_stale, "{answer}");
            (status == 200).then_some(())
        })
        .await;
    }

    /// Waits as the command line does, until `count` tasks of the current spec run. Returns their IDs.
    async fn running(&self, service: &str, count: usize) -> Vec<String> {
        let filters = json!({"service": {service: true}, "_up-to-date": {"true": true}});
        eventually(&format!("{count} tasks of {service}"), async || {
            let tasks = self.list("/tasks", filters.clone()).await;
            let states = |task: &&Value| {
                task["DesiredState"] == "running" && task["Status"]["State"] == "running"
            };
            let running = tasks.iter().filter(states);
            let mut ids: Vec<_> = running
                .map(|task| task["ID"].as_str().unwrap().to_owned())
                .collect();
            ids.sort();
            (ids.len() == count).then_some(ids)
        })
        .await
    }
}
