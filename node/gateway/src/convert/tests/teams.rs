//! The specs that the manager allows a team, as clients of the Docker API write them.

use serde_json::{Value, json};
use skep_model::team::*;
use skep_proto::v1::{self, Driver, SecretSpec, ServiceSpec, task_spec::Runtime};

use crate::{api, convert, json as go};

/// Returns the spec that the control API receives for the body of a request.
fn service(body: &Value) -> ServiceSpec {
    let spec: api::ServiceSpec = go::from_slice(body.to_string().as_bytes()).unwrap();
    convert::service::spec_from_json(spec).unwrap()
}

/// Returns the body for a service with these parts in its container.
fn with(container: Value) -> Value {
    let mut spec = json!({"TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}}});
    for (name, value) in container.as_object().unwrap() {
        spec["TaskTemplate"]["ContainerSpec"][name] = value.clone();
    }
    spec
}

fn refusal(body: &Value) -> String {
    match check_service(&service(body), "shop") {
        Ok(references) => panic!("allowed: {body}: {references:?}"),
        Err(reason) => reason,
    }
}

#[test]
fn a_usual_service_is_allowed_and_its_references_are_found() {
    let file = json!({"Name": "f", "UID": "0", "GID": "0", "Mode": 292});
    let body = json!({
        "Labels": {"traefik.enable": "true"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "nginx:1",
                "Labels": {skep_model::labels::STACK: "shop", "skep.shm-size": "256m"},
                "CapabilityDrop": ["ALL"],
                "Privileges": {"NoNewPrivileges": true},
                "Sysctls": {"net.core.somaxconn": "1024"},
                "Mounts": [
                    {"Type": "volume", "Source": "shop_data", "Target": "/data", "VolumeOptions": {"Labels": {}}},
                    {"Type": "volume", "Target": "/cache"},
                    {"Type": "tmpfs", "Target": "/tmp"},
                    {"Type": "bind", "Source": "/etc/localtime", "Target": "/etc/localtime", "ReadOnly": true},
                    {"Type": "cluster", "Source": "disk", "Target": "/disk"},
                ],
                "Secrets": [{"SecretID": "s1", "SecretName": "a", "File": file}],
                "Configs": [{"ConfigID": "c1", "ConfigName": "b", "File": file}],
            },
            "Resources": {"Limits": {"MemoryBytes": 100_000_000}},
            "LogDriver": {"Name": "json-file", "Options": {"max-size": "10m"}},
            "Networks": [{"Target": "n1", "Aliases": ["web"]}],
        },
        "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}, {"TargetPort": 81}]},
    });
    let expected = References {
        networks: vec!["n1"],
        secrets: vec!["s1"],
        configs: vec!["c1"],
        cluster_volumes: vec!["disk"],
        volumes: vec!["shop_data"],
    };
    assert_eq!(check_service(&service(&body), "shop"), Ok(expected));
}

#[test]
fn nothing_of_the_host_is_in_reach() {
    let mount = |mount: Value| with(json!({"Mounts": [mount]}));
    for (body, reason) in [
        (with(json!({"Image": "process"})), "processes of the host"),
        // The command line adds this tag.
        (
            with(json!({"Image": "process:latest"})),
            "processes of the host",
        ),
        (with(json!({"Image": ""})), "processes of the host"),
        (
            mount(json!({"Type": "bind", "Source": "/", "Target": "/host"})),
            "mounts of the host",
        ),
        (
            mount(json!({"Type": "bind", "Source": "/etc/localtime", "Target": "/zone"})),
            "mounts of the host, such as \"/etc/localtime\"",
        ),
        (
            mount(
                json!({"Type": "bind", "Source": "/etc/localtime/..", "Target": "/zone", "ReadOnly": true}),
            ),
            "mounts of the host",
        ),
        (
            mount(json!({"Type": "npipe", "Source": "x", "Target": "/host"})),
            "mounts of the host",
        ),
        (
            mount(json!({
                "Type": "volume", "Source": "shop_x", "Target": "/host",
                "VolumeOptions": {"DriverConfig": {"Name": "local", "Options": {
                    "type": "none", "o": "bind", "device": "/"
                }}},
            })),
            "volumes with a driver",
        ),
        (
            with(json!({"CapabilityAdd": ["CAP_SYS_ADMIN"]})),
            "capabilities",
        ),
        (
            with(json!({"Labels": {"skep.privileged": "true"}})),
            "skep.privileged",
        ),
        (
            with(json!({"Labels": {"skep.devices": "/dev/sda"}})),
            "skep.devices",
        ),
        (
            with(json!({"Privileges": {"Seccomp": {"Mode": "unconfined"}}})),
            "seccomp",
        ),
        (
            with(json!({"Privileges": {"AppArmor": {"Mode": "disabled"}}})),
            "AppArmor",
        ),
        (
            with(json!({"Privileges": {"SELinuxContext": {"Disable": true}}})),
            "SELinux",
        ),
        (
            with(json!({"Privileges": {"CredentialSpec": {"File": "x"}}})),
            "credential specs",
        ),
        (with(json!({"OomScoreAdj": -1000})), "oom-score-adj"),
    ] {
        let found = refusal(&body);
        assert!(found.contains(reason), "{body}: {found}");
    }
    let mut plugin = ServiceSpec::default();
    plugin.task_mut().runtime = Some(Runtime::Generic(v1::GenericRuntimeSpec::default()));
    assert!(check_service(&plugin, "shop").is_err());
    plugin.task_mut().runtime = Some(Runtime::Attachment(v1::NetworkAttachmentSpec::default()));
    assert!(check_service(&plugin, "shop").is_err());
}

#[test]
fn nothing_of_the_nodes_and_of_other_stacks_is_in_reach() {
    let volume = |source: &str| {
        with(json!({"Mounts": [{"Type": "volume", "Source": source, "Target": "/d"}]}))
    };
    for source in [
        "other_data",
        "shop",
        "shop_",
        "shopping_data",
        "/etc",
        "shop_/../../etc",
        "{{.Service.Name}}",
        "shop_{{.Service.Name}}",
        "shop{{.Task.Slot}}",
    ] {
        refusal(&volume(source));
    }
    let mut deployed = volume("shop_db.data.{{.Task.Slot}}");
    deployed["TaskTemplate"]["ContainerSpec"]["Labels"] = json!({"skep.compose": "true"});
    deployed["Labels"] = json!({"skep.volumes.near": "shop_data"});
    assert!(check_service(&service(&deployed), "shop").is_ok());
    deployed["Labels"] = json!({"skep.volumes.near": "other_data"});
    refusal(&deployed);
    refusal(&with(json!({"Labels": {"skep.network-of": "other_vpn"}})));
    let task = |name: &str, value: Value| {
        let mut body = with(json!({}));
        body["TaskTemplate"][name] = value;
        body
    };
    let port = |port: u32| {
        let mut body = with(json!({}));
        body["EndpointSpec"] = json!({"Ports": [{"TargetPort": 1, "PublishedPort": port}]});
        body
    };
    for body in [
        with(json!({"Labels": {skep_model::labels::STACK: "other"}})),
        with(json!({"Mounts": [{"Type": "cluster", "Source": "group:x", "Target": "/d"}]})),
        task("LogDriver", json!({"Name": "syslog"})),
        task(
            "LogDriver",
            json!({"Name": "json-file", "Options": {"gelf-address": "udp://127.0.0.1:1"}}),
        ),
        task(
            "Resources",
            json!({"Reservations": {"GenericResources": [{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}]}}),
        ),
        task(
            "Networks",
            json!([{"Target": "n", "DriverOpts": {"a": "b"}}]),
        ),
        port(22),
        port(2377),
        port(4242),
    ] {
        refusal(&body);
    }
    for allowed in [0, 80, 443, 1024, 30_000] {
        assert!(check_service(&service(&port(allowed)), "shop").is_ok());
    }
}

#[test]
fn networks_and_secrets_cannot_reach_further() {
    let network = |body: Value| {
        let body: api::NetworkCreate = go::from_slice(body.to_string().as_bytes()).unwrap();
        check_network(&convert::network::spec_from_json(body))
    };
    // `docker stack deploy` sends the second variant.
    for body in [
        json!({"Driver": "overlay", "Options": {"encrypted": ""}, "Attachable": true}),
        json!({"Driver": "overlay", "Scope": "", "IPAM": null, "Labels": {}}),
        json!({"Driver": "overlay", "IPAM": {"Driver": "default", "Config": [{"Subnet": "10.9.0.0/24"}]}}),
    ] {
        assert_eq!(network(body.clone()), Ok(()), "{body}");
    }
    for body in [
        json!({"Driver": "macvlan", "Scope": "swarm", "Options": {"parent": "eth0"}}),
        json!({"Driver": "overlay", "Ingress": true}),
        json!({"Driver": "overlay", "Name": "ingress", "Labels": {"com.docker.swarm.internal": "true"}}),
        json!({"Driver": "overlay", "ConfigFrom": {"Network": "x"}}),
        json!({"Driver": "overlay", "IPAM": {"Driver": "other"}}),
        json!({"Driver": "overlay", "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4097"}}),
    ] {
        assert!(network(body.clone()).is_err(), "{body}");
    }
    let driver = Some(Driver::default());
    let secret = SecretSpec {
        driver,
        ..Default::default()
    };
    assert!(check_secret(&secret).is_err());
    assert_eq!(check_secret(&SecretSpec::default()), Ok(()));
}
