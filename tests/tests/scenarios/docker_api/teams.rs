//! Restricted sockets, and attempts to bypass their restrictions.

use axum::body::Body;
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use skep_gateway::Access;
use skep_tests::cluster::Cluster;

use super::Docker;

const NAMESPACE: &str = "com.docker.stack.namespace";

fn of_stack(stack: &str) -> Access {
    Access {
        is_read_only: false,
        stack: Some(stack.to_owned()),
    }
}

/// Returns the spec of a service with this name and these container settings.
fn service(name: &str, container: Value) -> Value {
    let mut spec = json!({"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}}});
    for (setting, value) in container.as_object().unwrap() {
        spec["TaskTemplate"]["ContainerSpec"][setting] = value.clone();
    }
    spec
}

fn labelled(mut spec: Value, stack: &str) -> Value {
    spec["Labels"] = json!({NAMESPACE: stack});
    spec
}

/// A cluster with the stack `other`, and the IDs of that stack's objects.
struct Fixture {
    cluster: Cluster,
    operator: Docker,
    team: Docker,
    service: String,
    secret: String,
    config: String,
    network: String,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::start(1, 0).await;
        let operator = Docker::of(&cluster);
        let id = |created: Value| {
            let id = [&created["ID"], &created["Id"]];
            let mut id = id.into_iter().filter_map(Value::as_str);
            id.next().unwrap().to_owned()
        };
        let data = |name| labelled(json!({"Name": name, "Data": "c2VjcmV0"}), "other");
        let secret = id(operator.post("/secrets/create", &data("password")).await);
        let config = id(operator.post("/configs/create", &data("settings")).await);
        let network = labelled(json!({"Name": "back", "Driver": "overlay"}), "other");
        let network = id(operator.post("/networks/create", &network).await);
        let web = labelled(service("other_web", json!({})), "other");
        let service = id(operator.post("/services/create", &web).await);
        operator.running("other_web", 1).await;
        Self {
            team: Docker::new(&cluster, None, of_stack("shop")),
            operator,
            cluster,
            service,
            secret,
            config,
            network,
        }
    }
}

/// Sends requests that must be refused with one of these statuses.
async fn refused(docker: &Docker, statuses: &[u16], requests: &[(&str, Value)]) {
    for (request, body) in requests {
        let (method, path) = request.split_once(' ').unwrap();
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let (status, answer) = docker.send(method, path, body).await;
        assert!(statuses.contains(&status), "{request}: {status} {answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_works_with_its_stack() {
    let Fixture {
        cluster: _cluster,
        operator,
        team,
        ..
    } = Fixture::start().await;
    let info = team.get("/info").await;
    assert_eq!(info["Swarm"]["ControlAvailable"], true);
    let secret = json!({"Name": "shop_key", "Data": "c2VjcmV0"});
    let secret = team.post("/secrets/create", &secret).await;
    let network = json!({"Name": "shop_default", "Driver": "overlay"});
    team.post("/networks/create", &network).await;
    let file = json!({"Name": "key", "UID": "0", "GID": "0", "Mode": 292});
    let mut web = service(
        "shop_web",
        json!({"Secrets": [{"SecretID": secret["ID"], "SecretName": "shop_key", "File": file}]}),
    );
    web["TaskTemplate"]["Networks"] = json!([{"Target": "shop_default"}]);
    team.post("/services/create", &web).await;
    let tasks = team.running("shop_web", 1).await;
    team.update("shop_web", "", |spec| {
        spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["A=1"]);
    })
    .await;
    team.update("shop_web", "&rollback=previous", |_| {}).await;

    // The gateway adds the stack label, even if the client removes it.
    team.update("shop_web", "", |spec| spec["Labels"] = json!({}))
        .await;
    for path in ["/services/shop_web", "/secrets/shop_key"] {
        let found = operator.get(path).await;
        assert_eq!(found["Spec"]["Labels"][NAMESPACE], "shop", "{path}");
    }
    for path in ["/services", "/secrets", "/networks"] {
        assert_eq!(team.list(path, json!({})).await.len(), 1, "{path}");
    }
    let services = team.get("/services?status=true").await;
    assert_eq!(services[0]["ServiceStatus"]["DesiredTasks"], 1);
    assert!(!team.list("/tasks", json!({})).await.is_empty());
    let nodes = team.list("/nodes", json!({})).await;
    assert_eq!(nodes[0]["Description"]["Hostname"], "manager-1");
    assert_eq!(nodes[0]["Status"]["State"], "ready");
    assert_eq!(nodes[0]["Status"]["Addr"], Value::Null);
    assert_eq!(tasks.len(), 1);
    team.delete("/services/shop_web").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_does_not_see_other_stacks() {
    let fixture = Fixture::start().await;
    let (team, operator) = (&fixture.team, &fixture.operator);
    let task = operator.running("other_web", 1).await.remove(0);
    let Fixture {
        service,
        secret,
        config,
        network,
        ..
    } = &fixture;
    let mut hidden = Vec::new();
    for (kind, id, name) in [
        ("services", service, "other_web"),
        ("secrets", secret, "password"),
        ("configs", config, "settings"),
        ("networks", network, "back"),
    ] {
        let found = team.list(&format!("/{kind}"), json!({})).await;
        assert_eq!(found, [Value::Null; 0], "{kind}");
        let of_other = json!({"label": [format!("{NAMESPACE}=other")]});
        let found = team.list(&format!("/{kind}"), of_other).await;
        assert_eq!(found, [Value::Null; 0], "{kind}");
        for text in [id, name, &id[..10]] {
            hidden.push(format!("GET /{kind}/{text}"));
            hidden.push(format!("DELETE /{kind}/{text}"));
        }
    }
    hidden.push(format!("GET /tasks/{task}"));
    hidden.push(format!("GET /tasks/{task}/logs?stdout=1"));
    hidden.push(format!("GET /services/{service}/logs?stdout=1"));
    hidden.push("GET /services/other_web/logs?stdout=1".to_owned());
    let hidden: Vec<_> = hidden.iter().map(|it| (&**it, Value::Null)).collect();
    refused(team, &[404], &hidden).await;
    let tasks = team.list("/tasks", json!({})).await;
    assert_eq!(tasks, [Value::Null; 0]);

    // Everything is still there.
    operator.get(&format!("/secrets/{secret}")).await;
    operator.get(&format!("/networks/{network}")).await;
    operator.running("other_web", 1).await;

    // The time range covers all objects created above, but the team must see only its own event.
    let own = json!({"Name": "shop_key", "Data": "c2VjcmV0"});
    team.post("/secrets/create", &own).await;
    let now = std::time::SystemTime::now();
    let now = now.duration_since(std::time::UNIX_EPOCH).unwrap();
    let path = format!("/events?since=1&until={}", now.as_secs() + 1);
    let request = http::Request::get(format!("/v1.50{path}"));
    let answer = team.gateway.answer(request.body(Body::empty()).unwrap());
    let events = answer.await.into_body().collect().await.unwrap().to_bytes();
    let events = String::from_utf8(events.to_vec()).unwrap();
    assert_eq!(events.lines().count(), 1, "{events}");
    assert!(events.contains("shop_key"), "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_cannot_refer_to_other_stacks() {
    let fixture = Fixture::start().await;
    let team = &fixture.team;
    let Fixture {
        service: other,
        secret,
        config,
        network,
        ..
    } = &fixture;
    let file = json!({"Name": "f", "UID": "0", "GID": "0", "Mode": 292});
    let create = "POST /services/create";
    let with_secret = service(
        "a",
        json!({"Secrets": [{"SecretID": secret, "SecretName": "password", "File": file}]}),
    );
    let with_config = service(
        "a",
        json!({"Configs": [{"ConfigID": config, "ConfigName": "settings", "File": file}]}),
    );
    let with_network = |target: &str| {
        let mut spec = service("a", json!({}));
        spec["TaskTemplate"]["Networks"] = json!([{"Target": target}]);
        spec
    };
    let volume = |source: &str| {
        service(
            "a",
            json!({"Mounts": [{"Type": "volume", "Source": source, "Target": "/d"}]}),
        )
    };
    refused(
        team,
        &[403],
        &[
            (create, with_secret),
            (create, with_config),
            (create, labelled(service("a", json!({})), "other")),
            (create, service("a", json!({"Image": "process"}))),
            (
                create,
                service(
                    "a",
                    json!({"Mounts": [{"Type": "bind", "Source": "/", "Target": "/d"}]}),
                ),
            ),
            (create, volume("other_data")),
            (
                "POST /secrets/create",
                labelled(json!({"Name": "a", "Data": "eA=="}), "other"),
            ),
            (
                "POST /secrets/create",
                json!({"Name": "a", "Driver": {"Name": "vault"}}),
            ),
        ],
    )
    .await;
    // The lookup finds only networks that are visible to the client.
    let networks: Vec<_> = [
        network.as_str(),
        "back",
        &network[..9],
        "host",
        "bridge",
        "ingress",
    ]
    .into_iter()
    .map(|target| (create, with_network(target)))
    .collect();
    refused(team, &[500], &networks).await;
    let path = format!("POST /services/{other}/update?version=1");
    refused(team, &[404], &[(&path, service("other_web", json!({})))]).await;
    assert_eq!(team.list("/services", json!({})).await, [Value::Null; 0]);
    assert_eq!(team.list("/secrets", json!({})).await, [Value::Null; 0]);

    // The stack `shop_eu` and its volumes start with the team's prefix `shop_`, but do not belong to the team.
    team.post("/services/create", &volume("shop_eu_data")).await;
    team.delete("/services/a").await;
    let eu = labelled(service("shop_eu_web", json!({})), "shop_eu");
    fixture.operator.post("/services/create", &eu).await;
    refused(team, &[403], &[(create, volume("shop_eu_data"))]).await;
    team.post("/services/create", &volume("shop_data")).await;
}

/// An operator may give a team's service more privileges. The team controls the content of the image. So it must not be
/// able to restore those privileges through a failed update or a rollback.
#[tokio::test(flavor = "multi_thread")]
async fn a_team_cannot_return_to_the_rights_of_an_operator() {
    let fixture = Fixture::start().await;
    let (team, operator) = (&fixture.team, &fixture.operator);
    let mount = json!({"Mounts": [{"Type": "bind", "Source": "/", "Target": "/host"}]});
    let backup = labelled(service("shop_backup", mount), "shop");
    operator.post("/services/create", &backup).await;
    let refusal = async |query: &str| {
        let body = service("shop_backup", json!({})).to_string();
        loop {
            let current = team.get("/services/shop_backup").await;
            let version = &current["Version"]["Index"];
            let path = format!("/services/shop_backup/update?version={version}{query}");
            let (status, answer) = team.send(Method::POST, &path, body.clone()).await;
            let reason = answer["message"].as_str().unwrap_or_default().to_owned();
            // The allocator can write to the service at any time.
            if !reason.ends_with("update out of sequence") {
                return (status, reason);
            }
        }
    };
    let (status, reason) = refusal("").await;
    assert!(
        status == 403 && reason.contains("only an operator"),
        "{reason}"
    );

    operator
        .update("shop_backup", "", |spec| {
            spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = json!([]);
        })
        .await;
    let (status, reason) = refusal("&rollback=previous").await;
    assert!(
        status == 403 && reason.contains("only an operator"),
        "{reason}"
    );
    team.update("shop_backup", "", |spec| {
        spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["A=1"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_clients_do_not_reach_the_cluster_itself() {
    let fixture = Fixture::start().await;
    let id = fixture.cluster.id("manager-1");
    let node = fixture.operator.get(&format!("/nodes/{id}")).await;
    let version = &node["Version"]["Index"];
    let drain = json!({"Role": "manager", "Availability": "drain"});
    let update_node = format!("POST /nodes/{id}/update?version={version}");
    let remove_node = format!("DELETE /nodes/{id}?force=1");
    let requests = [
        ("GET /swarm", Value::Null),
        ("GET /swarm/unlockkey", Value::Null),
        ("POST /swarm/update?version=1", json!({})),
        (
            "POST /swarm/update?version=1&rotateWorkerToken=1",
            json!({}),
        ),
        ("POST /swarm/init", json!({})),
        (
            "POST /swarm/join",
            json!({"RemoteAddrs": ["127.0.0.1:1"], "JoinToken": "x"}),
        ),
        ("POST /swarm/leave?force=1", Value::Null),
        (&*update_node, drain),
        (&*remove_node, Value::Null),
        (
            "POST /volumes/create",
            json!({"Name": "v", "Driver": "csi", "ClusterVolumeSpec": {"AccessMode": {"Scope": "single", "Sharing": "none", "BlockVolume": {}}, "Availability": "active"}}),
        ),
    ];
    let of_engine = [
        ("GET /containers/json", Value::Null),
        ("GET /images/json", Value::Null),
        ("POST /containers/create", json!({"Image": "x"})),
        (
            "POST /networks/create",
            json!({"Name": "x", "Driver": "bridge"}),
        ),
        ("POST /volumes/create", json!({"Name": "x"})),
    ];
    let read_only = Access {
        is_read_only: true,
        stack: None,
    };
    let own_and_read_only = Access {
        is_read_only: true,
        ..of_stack("other")
    };
    // Even if there is an engine, these clients do not reach it.
    let engine = fixture.cluster.state_dir("manager-1").join("s.sock");
    for access in [of_stack("shop"), own_and_read_only, read_only] {
        let docker = Docker::new(&fixture.cluster, Some(engine.clone()), access.clone());
        refused(&docker, &[403], &requests).await;
        refused(&docker, &[501], &of_engine).await;
        let info = docker.get("/info").await.to_string();
        assert!(!info.contains("SWMTKN"), "{info}");
        if access.is_read_only {
            let other = &fixture.service;
            docker.get(&format!("/services/{other}")).await;
            let remove = format!("DELETE /services/{other}");
            let update = format!("POST /services/{other}/update?version=1");
            let spec = service("other_web", json!({}));
            let create = service("other_b", json!({}));
            let writes = [
                (&*remove, Value::Null),
                (&*update, spec),
                ("POST /services/create", create),
                ("POST /secrets/create", json!({"Name": "a", "Data": "eA=="})),
                ("DELETE /secrets/password", Value::Null),
                ("DELETE /networks/back", Value::Null),
            ];
            refused(&docker, &[403], &writes).await;
        }
    }
    let after = fixture.operator.get(&format!("/nodes/{id}")).await;
    assert_eq!(after["Spec"], node["Spec"]);
}
