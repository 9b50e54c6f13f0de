//! The gateway refuses invalid requests with the same status and message as a stock Docker engine.

use http::Method;
use serde_json::{Value, json};
use skep_tests::cluster::Cluster;

use super::Docker;

/// A spec of a service named `web`, with some parts replaced.
fn web(changes: Value) -> Value {
    let mut spec =
        json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "bb:latest"}}});
    for (name, value) in changes.as_object().unwrap() {
        spec[name] = value.clone();
    }
    spec
}

/// The part of a service spec that describes the container.
fn container(container: Value) -> Value {
    json!({"Name": "other", "TaskTemplate": {"ContainerSpec": container}})
}

/// Sends requests and compares the answers with those recorded from an engine.
async fn compare(docker: &Docker, cases: &[(&str, Value, u16, &str)]) {
    let mut different = Vec::new();
    for (request, body, status, message) in cases {
        let (method, path) = request.split_once(' ').unwrap();
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        let body = match body {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            body => body.to_string(),
        };
        let (found, answer) = docker.send(method, path, body).await;
        if (found, answer["message"].as_str()) != (*status, Some(*message)) {
            different.push(format!(
                "{request}\n  wanted {status} {message}\n  found {found} {answer}"
            ));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_refused_as_an_engine_does() {
    let cluster = Cluster::start(1, 0).await;
    let docker = Docker::of(&cluster);
    docker.post("/services/create", &web(json!({}))).await;
    docker.running("web", 1).await;
    let version = docker.get("/services/web").await["Version"]["Index"].clone();
    let current = format!("POST /services/web/update?version={version}");
    let with = |query: &str| format!("{current}{query}");
    let image = || json!({"Image": "bb:latest"});
    let ingress_port = json!({"Mode": "dnsrr", "Ports": [{"TargetPort": 80, "PublishedPort": 80}]});
    let file = json!({"Name": "n", "UID": "0", "GID": "0", "Mode": 292});
    let create = "POST /services/create";
    compare(
        &docker,
        &[
            (
                "POST /services/web/update?version=1",
                web(json!({})),
                500,
                "rpc error: code = Unknown desc = update out of sequence",
            ),
            (
                "POST /services/web/update",
                web(json!({})),
                400,
                "invalid service version '': strconv.ParseUint: parsing \"\": invalid syntax",
            ),
            (
                &current,
                web(json!({"Name": "other"})),
                501,
                "rpc error: code = Unimplemented desc = renaming services is not supported",
            ),
            (
                &current,
                web(json!({"Mode": {"Global": {}}})),
                501,
                "rpc error: code = Unimplemented desc = service mode change is not allowed",
            ),
            (
                &with("&rollback=foo"),
                web(json!({})),
                500,
                "unrecognized rollback option foo",
            ),
            (
                &with("&registryAuthFrom=foo"),
                web(json!({})),
                500,
                "unsupported registryAuthFrom value",
            ),
            (
                create,
                web(json!({})),
                409,
                "rpc error: code = AlreadyExists desc = name conflicts with an existing object: service web already \
                 exists",
            ),
            (
                create,
                web(json!({"Name": "a b"})),
                400,
                "rpc error: code = InvalidArgument desc = name must be valid as a DNS name component",
            ),
            (
                create,
                json!({"Name": "other"}),
                400,
                "mismatched Runtime and *Spec fields",
            ),
            (
                create,
                container(json!({})),
                400,
                "rpc error: code = InvalidArgument desc = ContainerSpec: image reference must be provided",
            ),
            (
                create,
                web(json!({"Mode": {"Global": {}, "Replicated": {}}})),
                400,
                "must specify only one service mode",
            ),
            (
                create,
                web(json!({"Name": "other", "EndpointSpec": ingress_port})),
                400,
                "rpc error: code = InvalidArgument desc = EndpointSpec: port published with ingress mode can't be \
                 used with dnsrr mode",
            ),
            (
                create,
                json!({"TaskTemplate": {"ContainerSpec": image(), "Networks": [{"Target": "nosuch"}]}}),
                500,
                "network nosuch not found",
            ),
            (
                create,
                container(json!({
                    "Image": "bb:latest",
                    "Secrets": [{"SecretID": "x", "SecretName": "n", "File": file}],
                })),
                400,
                "rpc error: code = InvalidArgument desc = secret not found: n",
            ),
            (
                create,
                json!({
                    "Name": "other",
                    "TaskTemplate": {"ContainerSpec": image(), "Resources": {"Limits": {"NanoCPUs": 100}}},
                }),
                400,
                "rpc error: code = InvalidArgument desc = invalid cpu value 1e-07: Must be at least 0.001",
            ),
            (
                create,
                json!("{bad"),
                400,
                "invalid JSON: key must be a string at line 1 column 2",
            ),
            ("DELETE /services/nosuch", json!(null), 404, "service nosuch not found"),
            ("GET /services/nosuch", json!(null), 404, "service nosuch not found"),
            ("GET /tasks/nosuch", json!(null), 404, "task nosuch not found"),
            ("GET /services?filters=xx", json!(null), 400, "invalid filter"),
            (
                "GET /services?filters=%7B%22foo%22%3A%20%5B%22x%22%5D%7D",
                json!(null),
                400,
                "invalid filter 'foo'",
            ),
            (
                "GET /tasks?filters=%7B%22desired-state%22%3A%20%5B%22foo%22%5D%7D",
                json!(null),
                500,
                "Invalid desired-state filter: 'foo'",
            ),
            (
                "GET /tasks?filters=%7B%22service%22%3A%20%5B%22nosuch%22%5D%7D",
                json!(null),
                404,
                "service nosuch not found",
            ),
            (
                "GET /services/web/logs",
                json!(null),
                500,
                "Bad parameters: you must choose at least one stream",
            ),
            (
                "GET /services/web/logs?stdout=1&tail=-5",
                json!(null),
                500,
                "negative tail values not supported",
            ),
            (
                "GET /services/web/logs?stdout=1&tail=foo",
                json!(null),
                500,
                "tail value must be a positive integer or \"all\"",
            ),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_objects_are_refused_as_an_engine_does() {
    let cluster = Cluster::start(1, 0).await;
    let docker = Docker::of(&cluster);
    let secret = json!({"Name": "s9", "Data": "YQ=="});
    let id = docker.post("/secrets/create", &secret).await["ID"].clone();
    let id = id.as_str().unwrap();
    let version = docker.get("/secrets/s9").await["Version"]["Index"].clone();
    let update = format!("POST /secrets/{id}/update?version={version}");
    let unversioned = format!("POST /secrets/{id}/update?version=zz");
    let node = cluster.id("manager-1");
    let update_node = format!("POST /nodes/{node}/update?version=1");
    let remove_node = format!("DELETE /nodes/{node}");
    let still_member = format!(
        "rpc error: code = FailedPrecondition desc = node {node} is a cluster manager and is a member of the raft \
         cluster. It must be demoted to worker before removal"
    );
    let volumes = docker.get("/volumes").await;
    assert_eq!(volumes, json!({"Volumes": [], "Warnings": null}));
    let manager = json!({"Role": "manager", "Availability": "active"});
    compare(
        &docker,
        &[
            ("GET /nodes/nosuch", json!(null), 404, "node nosuch not found"),
            ("GET /secrets/nosuch", json!(null), 404, "secret nosuch not found"),
            ("GET /configs/nosuch", json!(null), 404, "config nosuch not found"),
            ("GET /networks/nosuch", json!(null), 404, "network nosuch not found"),
            (
                "POST /secrets/create",
                secret,
                409,
                "rpc error: code = AlreadyExists desc = secret s9 already exists",
            ),
            (
                "POST /secrets/create",
                json!({"Name": "x"}),
                400,
                "rpc error: code = InvalidArgument desc = secret data must be larger than 0 and less than 512000 \
                 bytes",
            ),
            (
                "POST /secrets/create",
                json!({"Name": "-", "Data": "YQ=="}),
                400,
                "rpc error: code = InvalidArgument desc = invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, \
                 and the start and end character must be [a-zA-Z0-9]",
            ),
            (
                &update,
                json!({"Name": "s9", "Data": "Yg=="}),
                400,
                "rpc error: code = InvalidArgument desc = only updates to Labels are allowed",
            ),
            (&unversioned, json!({}), 400, "invalid secret version"),
            (
                "POST /configs/create",
                json!({"Name": "x"}),
                400,
                "rpc error: code = InvalidArgument desc = config data must be larger than 0 and less than 1024000 \
                 bytes",
            ),
            (
                &update_node,
                manager,
                500,
                "rpc error: code = Unknown desc = update out of sequence",
            ),
            (
                &update_node,
                json!({"Role": "king", "Availability": "active"}),
                400,
                "invalid Role: \"king\"",
            ),
            (&remove_node, json!(null), 400, &still_member),
            (
                "GET /nodes?filters=%7B%22role%22%3A%20%5B%22king%22%5D%7D",
                json!(null),
                500,
                "Invalid role filter: 'king'",
            ),
            (
                "GET /volumes/nosuch",
                json!(null),
                404,
                "volume nosuch not found",
            ),
            (
                "POST /volumes/create",
                json!({"Name": "v", "Driver": "csi", "ClusterVolumeSpec": {"AccessMode": {"BlockVolume": {}}}}),
                501,
                "rpc error: code = Unimplemented desc = creating volumes is not supported yet",
            ),
            (
                "POST /swarm/init",
                json!({"ListenAddr": "0.0.0.0"}),
                503,
                "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join \
                 another one.",
            ),
            (
                "POST /swarm/update?version=1",
                json!({"Name": "other"}),
                400,
                "swarm spec must be named \"default\"",
            ),
            (
                "POST /swarm/update?version=1",
                json!({"Name": "default", "CAConfig": {"NodeCertExpiry": 7_776_000_000_000_000_u64}}),
                500,
                "rpc error: code = Unknown desc = update out of sequence",
            ),
            ("POST /swarm/unlock", json!({"UnlockKey": "x"}), 409, "swarm is not locked"),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn networks_are_refused_as_an_engine_does() {
    let cluster = Cluster::start(1, 0).await;
    let docker = Docker::of(&cluster);
    let ingress = &docker.list("/networks", json!({"name": ["ingress"]})).await[0]["Id"];
    let second_ingress = format!(
        "rpc error: code = AlreadyExists desc = ingress network ({}) is already present",
        ingress.as_str().unwrap()
    );
    compare(
        &docker,
        &[
            (
                "POST /networks/create",
                json!({"Name": "ingress", "Driver": "overlay"}),
                409,
                "network with name ingress already exists",
            ),
            (
                "POST /networks/create",
                json!({"Name": "second", "Driver": "overlay", "Ingress": true}),
                409,
                &second_ingress,
            ),
            (
                "POST /networks/create",
                json!({"Name": "other", "Driver": "nosuch", "Scope": "swarm"}),
                404,
                "plugin \"nosuch\" not found",
            ),
            (
                "POST /networks/create",
                json!({"Name": "other", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "x"}]}}),
                400,
                "invalid network config:\ninvalid subnet x: invalid CIDR block notation",
            ),
        ],
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn warnings_about_a_service_reach_the_client() {
    let cluster = Cluster::start(1, 0).await;
    let docker = Docker::of(&cluster);
    let created = docker.post("/services/create", &web(json!({}))).await;
    assert_eq!(created["Warnings"], Value::Null);
    docker.running("web", 1).await;

    let mut nowhere = web(json!({}));
    nowhere["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.labels.disk==tape"]});
    let version = &docker.get("/services/web").await["Version"]["Index"];
    let path = format!("/services/web/update?version={version}");
    let updated = docker.post(&path, &nowhere).await;
    nowhere["Name"] = json!("other");
    let created = docker.post("/services/create", &nowhere).await;
    for answer in [updated, created] {
        let warning = answer["Warnings"][0].as_str().unwrap_or_default();
        assert!(warning.contains("no node can run its tasks"), "{answer}");
    }
}
