//! Tests that recorded responses of a Docker engine survive a round trip through the control API's messages.

use serde_json::{Value, json};
use skep_proto::v1;

use super::{read, sample, wire, write};
use crate::{
    api,
    convert::{config, drop_newer_fields, network, node, secret, service, swarm, task},
};

#[test]
fn services_are_written_as_recorded() {
    for recorded in [
        include_str!("../samples/service-full.json"),
        include_str!("../samples/service-updated.json"),
    ] {
        let recorded = sample(recorded);
        let service = wire::service(read(&recorded));
        assert_eq!(write(service::to_json(&service, None)), recorded);
    }
}

#[test]
fn the_statuses_of_services_are_written_as_recorded() {
    let recorded = sample(include_str!("../samples/service-list-status.json"));
    for recorded in recorded.as_array().unwrap() {
        let counts = &recorded["ServiceStatus"];
        let number = |name: &str| counts[name].as_u64().unwrap();
        let status = v1::list_service_statuses_response::ServiceStatus {
            desired_tasks: number("DesiredTasks"),
            running_tasks: number("RunningTasks"),
            completed_tasks: number("CompletedTasks"),
            ..Default::default()
        };
        let mut spec = recorded["Spec"].clone();
        spec["TaskTemplate"] = json!({"ContainerSpec": {"Image": "bb:latest"}});
        let job_status = &recorded["JobStatus"];
        let service = v1::Service {
            spec: Some(service::spec_from_json(read(&spec)).unwrap()),
            job_status: (!job_status.is_null()).then(|| v1::JobStatus {
                last_execution: wire::time(job_status["LastExecution"].as_str().unwrap()),
                ..Default::default()
            }),
            ..Default::default()
        };
        let written = write(service::to_json(&service, Some(&status)));
        assert_eq!(&written["ServiceStatus"], counts);
        assert_eq!(written.get("JobStatus"), recorded.get("JobStatus"));
        assert_eq!(written["Spec"]["Mode"], spec["Mode"]);
    }
}

#[test]
fn tasks_are_written_as_recorded() {
    let recorded = sample(include_str!("../samples/tasks.json"));
    let full = recorded["running"]["Spec"].clone();
    for (name, recorded) in recorded.as_object().unwrap() {
        let mut recorded = recorded.clone();
        if recorded["Spec"].get("...").is_some() {
            // The recording is abbreviated here.
            recorded["Spec"] = full.clone();
        }
        let task = wire::task(read(&recorded));
        assert_eq!(write(task::to_json(&task)), recorded, "{name}");
    }
}

#[test]
fn nodes_and_the_cluster_are_written_as_recorded() {
    let recorded = sample(include_str!("../samples/node.json"));
    let node = wire::node(read(&recorded));
    assert_eq!(write(node::to_json(&node)), recorded);

    let recorded = sample(include_str!("../samples/swarm.json"));
    let cluster = wire::swarm(read(&recorded));
    assert_eq!(
        write(swarm::to_json(&cluster)),
        recorded,
        "with the issuer from the certificate"
    );
}

#[test]
fn secrets_and_configs_are_written_as_recorded() {
    let recorded = sample(include_str!("../samples/secret.json"));
    let read_secret: api::Secret = read(&recorded);
    let mut spec = secret::spec_from_json(read_secret.spec);
    spec.data = "never shown".into();
    let written = secret::to_json(&v1::Secret {
        spec: Some(spec),
        ..Default::default()
    });
    assert_eq!(write(written)["Spec"], recorded["Spec"]);

    let recorded = sample(include_str!("../samples/config.json"));
    let read_config: api::Config = read(&recorded);
    let spec = config::spec_from_json(read_config.spec);
    assert_eq!(spec.data, "full-option-secret");
    let written = config::to_json(&v1::Config {
        spec: Some(spec),
        ..Default::default()
    });
    assert_eq!(write(written)["Spec"], recorded["Spec"]);
}

#[test]
fn networks_are_written_as_recorded() {
    let recorded = sample(include_str!("../samples/networks.json"));
    for recorded in recorded.as_array().unwrap() {
        let network = wire::network(read(recorded));
        let mut written = write(network::to_json(&network));
        // The recorded engine is too old to send this field.
        let is_new = written.as_object_mut().unwrap().remove("EnableIPv4");
        assert_eq!(is_new, Some(Value::Bool(true)));
        assert_eq!(&written, recorded);
    }
}

#[test]
fn requests_of_the_command_line_are_read() {
    let recorded = sample(include_str!("../samples/create-requests-from-cli.json"));

    let request = &recorded["POST /networks/create"]["request"];
    let spec = network::spec_from_json(read(request));
    assert_eq!(spec.annotations().name, "net1");
    assert_eq!(spec.driver_config.unwrap().name, "overlay");
    assert_eq!(spec.ipam.unwrap().configs[0].subnet, "10.77.0.0/24");
    assert_eq!((spec.attachable, spec.config_from), (true, None));

    // The engine has answered with this service.
    let request = &recorded["POST /services/create"]["request"];
    let spec = service::spec_from_json(read(request)).unwrap();
    let answer = sample(include_str!("../samples/service-full.json"));
    assert_eq!(write(service::spec_to_json(&spec)), answer["Spec"]);
}

#[test]
fn names_of_fields_match_in_any_case() {
    let spec = json!({
        "name": "job",
        "TASKTEMPLATE": {"containerspec": {"image": "bb"}, "Resources": null},
        "Mode": {"replicatedJob": {"maxconcurrent": 3}, "Global": null},
        "Unknown": [{"a": {}}],
        "RollbackConfig": {"order": "start-first"},
    });
    let written = write(service::spec_to_json(
        &service::spec_from_json(read(&spec)).unwrap(),
    ));
    let mode = json!({"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 3}});
    assert_eq!(written["Mode"], mode);
    assert_eq!(written["Name"], "job");
    assert_eq!(written["RollbackConfig"]["Order"], "start-first");
    assert_eq!(written["RollbackConfig"]["FailureAction"], "pause");
}

#[test]
fn commands_of_the_host_have_an_image_without_a_tag() {
    for (given, expected) in [("process:latest", "process"), ("bb:latest", "bb:latest")] {
        let spec = json!({"TaskTemplate": {"ContainerSpec": {"Image": given}}});
        let spec = service::spec_from_json(read(&spec)).unwrap();
        let written = write(service::spec_to_json(&spec));
        assert_eq!(written["TaskTemplate"]["ContainerSpec"]["Image"], expected);
    }
}

#[test]
fn newer_fields_are_dropped_for_old_clients() {
    let mut full = sample(include_str!("../samples/service-full.json"))["Spec"].clone();
    full["Mode"] = json!({"GlobalJob": {}});
    full["TaskTemplate"]["ContainerSpec"]["OomScoreAdj"] = json!(5);
    let with = |minor| {
        let mut spec = read(&full);
        drop_newer_fields(&mut spec, minor);
        write(service::spec_to_json(
            &service::spec_from_json(spec).unwrap(),
        ))
    };
    assert_eq!(with(46), full);
    assert!(
        with(45)["TaskTemplate"]["ContainerSpec"]
            .get("OomScoreAdj")
            .is_none()
    );
    let old = with(39);
    assert_eq!(old["Mode"], json!({"Replicated": {"Replicas": 1}}));
    let container = &old["TaskTemplate"]["ContainerSpec"];
    for field in ["Sysctls", "CapabilityAdd", "Ulimits"] {
        assert!(container.get(field).is_none(), "{field}");
    }
    assert_eq!(container["Hostname"], "hh");
}

#[test]
fn plugins_are_services_too() {
    let plugin = json!({
        "name": "sshfs", "remote": "vieux/sshfs", "disabled": true, "env": ["DEBUG=1"],
        "privileges": [{"name": "network", "value": ["host"]}],
    });
    let spec = json!({"TaskTemplate": {"PluginSpec": plugin, "Runtime": "plugin"}});
    let spec = service::spec_from_json(read(&spec)).unwrap();
    let written = write(service::spec_to_json(&spec));
    assert_eq!(written["TaskTemplate"]["PluginSpec"], plugin);
    assert_eq!(written["TaskTemplate"]["Runtime"], "plugin");
    assert_eq!(
        written["Mode"],
        json!({"Global": {}}),
        "a plugin service is global by default"
    );
}
