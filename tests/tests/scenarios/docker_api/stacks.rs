//! Stacks from typical Compose files, sent as `docker stack deploy` sends them.

use http::Method;
use serde_json::{Value, json};
use skep_tests::cluster::{Cluster, eventually};

use super::Docker;

const NAMESPACE: &str = "com.docker.stack.namespace";

/// The objects that the Docker client creates from a Compose file. Their names are prefixed with the stack name.
struct Stack {
    name: &'static str,
    /// Bodies of `POST /networks/create`.
    networks: Vec<Value>,
    /// Names and data in base64.
    secrets: Vec<(&'static str, &'static str)>,
    configs: Vec<(&'static str, &'static str)>,
    /// Specs. References to secrets and configs have no IDs yet.
    services: Vec<Value>,
}

impl Stack {
    fn filter(&self) -> Value {
        json!({"label": {format!("{NAMESPACE}={}", self.name): true}})
    }

    fn labels(&self) -> Value {
        json!({NAMESPACE: self.name})
    }

    /// Sends the requests of `docker stack deploy`, in its order.
    async fn deploy(&self, docker: &Docker) {
        let info = docker.get("/info").await;
        assert_eq!(info["Swarm"]["ControlAvailable"], true);
        let existing = docker.list("/networks", self.filter()).await;
        for network in &self.networks {
            if !existing
                .iter()
                .any(|known| known["Name"] == network["Name"])
            {
                let mut network = network.clone();
                network["Labels"] = self.labels();
                docker.post("/networks/create", &network).await;
            }
        }
        for (kind, objects) in [("secrets", &self.secrets), ("configs", &self.configs)] {
            for (name, data) in objects {
                let spec = json!({"Name": name, "Labels": self.labels(), "Data": data});
                let path = format!("/{kind}/{name}");
                match docker.send(Method::GET, &path, String::new()).await {
                    (200, known) => {
                        let (id, version) = (&known["ID"], &known["Version"]["Index"]);
                        let id = id.as_str().unwrap();
                        let path = format!("/{kind}/{id}/update?version={version}");
                        docker.post(&path, &spec).await;
                    }
                    (404, _) => {
                        docker.post(&format!("/{kind}/create"), &spec).await;
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        let existing = docker.list("/services", self.filter()).await;
        for spec in &self.services {
            let mut spec = spec.clone();
            spec["Labels"][NAMESPACE] = json!(self.name);
            spec["TaskTemplate"]["ContainerSpec"]["Labels"] = self.labels();
            self.refer(docker, &mut spec).await;
            let name = &spec["Name"];
            match existing.iter().find(|known| known["Spec"]["Name"] == *name) {
                None => {
                    docker.post("/services/create", &spec).await;
                }
                Some(known) => {
                    // The Docker client copies this counter. Otherwise the update would replace all tasks.
                    spec["TaskTemplate"]["ForceUpdate"] =
                        known["Spec"]["TaskTemplate"]["ForceUpdate"].clone();
                    let id = known["ID"].as_str().unwrap();
                    docker
                        .update(id, "", |current| *current = spec.clone())
                        .await;
                }
            }
        }
    }

    /// Puts the IDs of secrets and configs into a spec.
    async fn refer(&self, docker: &Docker, spec: &mut Value) {
        let container = &mut spec["TaskTemplate"]["ContainerSpec"];
        for (kind, list, id, name) in [
            ("/secrets", "Secrets", "SecretID", "SecretName"),
            ("/configs", "Configs", "ConfigID", "ConfigName"),
        ] {
            for reference in container[list].as_array_mut().into_iter().flatten() {
                let wanted = reference[name].as_str().unwrap().to_owned();
                let found = docker.list(kind, json!({"name": {&wanted: true}})).await;
                let found = found.iter().find(|found| found["Spec"]["Name"] == *wanted);
                reference[id] = found.unwrap()["ID"].clone();
            }
        }
    }

    /// Sends the requests of `docker stack rm`, which does not wait for tasks.
    async fn remove(&self, docker: &Docker) {
        let mut objects = Vec::new();
        for (kind, id) in [
            ("services", "ID"),
            ("secrets", "ID"),
            ("configs", "ID"),
            ("networks", "Id"),
        ] {
            for object in docker.list(&format!("/{kind}"), self.filter()).await {
                objects.push(format!("/{kind}/{}", object[id].as_str().unwrap()));
            }
        }
        for path in objects {
            docker.delete(&path).await;
        }
    }
}

fn file(name: &str) -> Value {
    json!({"Name": name, "UID": "0", "GID": "0", "Mode": 292})
}

/// A web server and its database, with a secret, a config, health checks, and rolling updates.
fn shop() -> Stack {
    let healthcheck = json!({
        "Test": ["CMD-SHELL", "curl -f http://localhost"], "Interval": 30_000_000_000_u64, "Retries": 3,
    });
    let web = json!({
        "Name": "shop_web",
        "Labels": {"com.docker.stack.image": "nginx:1.27", "traefik.enable": "true"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx:1.27",
                "Env": ["DB_HOST=db", "REGION=eu"],
                "Privileges": {"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false},
                "StopGracePeriod": 20_000_000_000_u64,
                "Healthcheck": healthcheck,
                "Configs": [{"File": file("/etc/nginx/nginx.conf"), "ConfigName": "shop_nginx"}],
            },
            "Resources": {"Limits": {"NanoCPUs": 500_000_000, "MemoryBytes": 67_108_864}},
            "RestartPolicy": {"Condition": "on-failure", "Delay": 1_000_000_000, "MaxAttempts": 3},
            "Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
            "ForceUpdate": 0,
        },
        "Mode": {"Replicated": {"Replicas": 2}},
        "UpdateConfig": {
            "Parallelism": 1, "FailureAction": "rollback", "Monitor": 100_000_000, "MaxFailureRatio": 0.3,
            "Order": "start-first",
        },
    });
    let db = json!({
        "Name": "shop_db",
        "Labels": {"com.docker.stack.image": "postgres:17"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "postgres:17",
                "Env": ["POSTGRES_PASSWORD_FILE=/run/secrets/password"],
                "Mounts": [{
                    "Type": "volume", "Source": "shop_data", "Target": "/var/lib/postgresql/data",
                    "VolumeOptions": {"Labels": {NAMESPACE: "shop"}},
                }],
                "Secrets": [{"File": file("password"), "SecretName": "shop_password"}],
            },
            "Resources": {},
            "Placement": {"Constraints": ["node.role == worker"]},
            "ForceUpdate": 0,
        },
        "Mode": {"Replicated": {}},
        "EndpointSpec": {"Mode": "dnsrr"},
    });
    Stack {
        name: "shop",
        networks: Vec::new(),
        secrets: vec![("shop_password", "c2VjcmV0")],
        configs: vec![("shop_nginx", "c2VydmVyIHt9")],
        services: vec![web, db],
    }
}

/// Returns the `shop` stack with a shared network, a network for the web server alone, and a published port.
fn shop_on_networks() -> Stack {
    let mut shop = shop();
    shop.networks = vec![
        json!({"Name": "shop_front", "Driver": "overlay", "IPAM": null, "Attachable": false}),
        json!({
            "Name": "shop_back", "Driver": "overlay", "Internal": true,
            "IPAM": {"Driver": "", "Config": [{"Subnet": "10.77.0.0/24"}]},
        }),
    ];
    let back = |alias| json!({"Target": "shop_back", "Aliases": [alias]});
    let front = json!({"Target": "shop_front", "Aliases": ["web"]});
    let port = json!({"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"});
    shop.services[0]["TaskTemplate"]["Networks"] = json!([front, back("web")]);
    shop.services[0]["EndpointSpec"] = json!({"Ports": [port]});
    shop.services[1]["TaskTemplate"]["Networks"] = json!([back("db")]);
    shop
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stack_is_deployed_and_the_second_time_changes_nothing() {
    let cluster = Cluster::start(1, 1).await;
    let docker = Docker::of(&cluster);
    let shop = shop();
    shop.deploy(&docker).await;
    let web = docker.running("shop_web", 2).await;
    let db = docker.running("shop_db", 1).await;

    let task = docker.get(&format!("/tasks/{}", db[0])).await;
    assert_eq!(task["NodeID"], cluster.id("worker-1"));

    let listed = docker.get("/services?status=true").await;
    let listed = listed.as_array().unwrap();
    let service = listed
        .iter()
        .find(|it| it["Spec"]["Name"] == "shop_web")
        .unwrap();
    let counts = json!({"RunningTasks": 2, "DesiredTasks": 2, "CompletedTasks": 0});
    assert_eq!(service["ServiceStatus"], counts);

    let before = docker.get("/services/shop_web").await["Spec"].clone();
    shop.deploy(&docker).await;
    assert_eq!(docker.get("/services/shop_web").await["Spec"], before);
    assert_eq!(docker.running("shop_web", 2).await, web);
    assert_eq!(docker.running("shop_db", 1).await, db);
    let all = docker.list("/tasks", shop.filter()).await;
    assert_eq!(all.len(), 3, "no task was replaced");

    shop.remove(&docker).await;
    assert!(docker.list("/services", shop.filter()).await.is_empty());
    eventually("end of all tasks", async || {
        docker
            .list("/tasks", json!({}))
            .await
            .is_empty()
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stack_gets_its_networks_and_ports_and_frees_them() {
    let cluster = Cluster::start(1, 1).await;
    let docker = Docker::of(&cluster);
    let shop = shop_on_networks();
    for _ in 0..2 {
        shop.deploy(&docker).await;
        docker.running("shop_web", 2).await;
        let db = docker.running("shop_db", 1).await;
        let service = docker.get("/services/shop_web").await;
        assert_eq!(service["Endpoint"]["Ports"][0]["PublishedPort"], 8080);

        let back = docker.get("/networks/shop_back").await;
        assert_eq!(back["IPAM"]["Config"][0]["Subnet"], "10.77.0.0/24");
        let task = docker.get(&format!("/tasks/{}", db[0])).await;
        let attachment = &task["NetworksAttachments"][0];
        assert_eq!(attachment["Network"]["ID"], back["Id"]);
        assert!(
            attachment["Addresses"][0]
                .as_str()
                .unwrap()
                .starts_with("10.77.0.")
        );

        // The tasks are still stopping when the networks are removed.
        shop.remove(&docker).await;
        assert!(docker.list("/networks", shop.filter()).await.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_image_is_rolled_out_and_back() {
    let cluster = Cluster::start(1, 1).await;
    let docker = Docker::of(&cluster);
    let mut shop = shop();
    shop.deploy(&docker).await;
    let first = docker.running("shop_web", 2).await;

    shop.services[0]["TaskTemplate"]["ContainerSpec"]["Image"] = json!("nginx:1.28");
    shop.deploy(&docker).await;
    let ended = async |state: &str| {
        eventually(state, async || {
            let service = docker.get("/services/shop_web").await;
            (service["UpdateStatus"]["State"] == state).then_some(service)
        })
        .await
    };
    let image = |spec: &Value| spec["TaskTemplate"]["ContainerSpec"]["Image"].clone();
    let service = ended("completed").await;
    assert_eq!(image(&service["Spec"]), "nginx:1.28");
    assert_eq!(image(&service["PreviousSpec"]), "nginx:1.27");
    assert_eq!(service["UpdateStatus"]["Message"], "update completed");
    let second = docker.running("shop_web", 2).await;
    assert!(second.iter().all(|task| !first.contains(task)));

    docker
        .update("shop_web", "&rollback=previous", |_| ())
        .await;
    let service = ended("rollback_completed").await;
    assert_eq!(image(&service["Spec"]), "nginx:1.27");
    docker.running("shop_web", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_runs_on_each_node_and_a_job_to_its_end() {
    let cluster = Cluster::of_processes(1, 1).await;
    let docker = Docker::of(&cluster);
    let agent = json!({
        "Name": "ops_agent",
        "TaskTemplate": {"ContainerSpec": {"Image": "process:latest", "Args": ["sleep", "1000"]}},
        "Mode": {"Global": {}},
    });
    let job = json!({
        "Name": "ops_backup",
        "TaskTemplate": {"ContainerSpec": {"Image": "process:latest", "Args": ["true"]}},
        "Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 3}},
    });
    let services = vec![agent, job];
    let (networks, secrets, configs) = (Vec::new(), Vec::new(), Vec::new());
    let ops = Stack {
        name: "ops",
        networks,
        secrets,
        configs,
        services,
    };
    ops.deploy(&docker).await;

    for id in docker.running("ops_agent", 2).await {
        let task = docker.get(&format!("/tasks/{id}")).await;
        assert_eq!(task.get("Slot"), None, "global tasks have no slot");
    }
    let done = eventually("completed job", async || {
        let listed = docker.get("/services?status=true").await;
        let jobs = listed
            .as_array()?
            .iter()
            .find(|it| it["Spec"]["Name"] == "ops_backup")?;
        (jobs["ServiceStatus"]["CompletedTasks"] == 3).then(|| jobs.clone())
    })
    .await;
    assert_eq!(done["JobStatus"]["JobIteration"], json!({}));
    ops.remove(&docker).await;
}
