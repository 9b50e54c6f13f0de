//! Mistakes in requests get the engine's message.

use serde_json::{Value, json};

use super::read;
use crate::{
    api,
    convert::{Invalid, node, service, swarm},
    json::from_slice,
};

/// Replaces one part of a valid spec and returns the resulting error message.
fn refusal(path: &str, value: Value) -> String {
    let mut spec = json!({
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "bb"}, "Placement": {}},
        "EndpointSpec": {},
    });
    let (parent, last) = path.rsplit_once('/').unwrap();
    let parent = match parent {
        "" => &mut spec,
        parent => spec.pointer_mut(parent).unwrap(),
    };
    parent[last] = value;
    let spec = from_slice::<api::ServiceSpec>(spec.to_string().as_bytes());
    let refused = spec.and_then(service::spec_from_json);
    refused.expect_err(path).to_string()
}

#[test]
fn contradictions_are_refused_as_an_engine_does() {
    const CONTAINER: &str = "/TaskTemplate/ContainerSpec";
    let inside = |name: &str| format!("{CONTAINER}/{name}");
    let file = json!({"Name": "c"});
    for (path, value, expected) in [
        (
            CONTAINER.to_owned(),
            json!(null),
            "mismatched Runtime and *Spec fields",
        ),
        (
            "/TaskTemplate/Runtime".to_owned(),
            json!("plugin"),
            "mismatched Runtime and *Spec fields",
        ),
        (
            "/TaskTemplate/Runtime".to_owned(),
            json!("attachment"),
            "unsupported runtime",
        ),
        (
            "/TaskTemplate/Runtime".to_owned(),
            json!("other"),
            "unsupported runtime",
        ),
        (
            "/Mode".to_owned(),
            json!({"Replicated": {"Replicas": 1}, "Global": {}}),
            "must specify only one service mode",
        ),
        (
            "/TaskTemplate/RestartPolicy".to_owned(),
            json!({"Condition": "sometimes"}),
            "invalid RestartCondition: \"sometimes\"",
        ),
        (
            "/TaskTemplate/Resources".to_owned(),
            json!({"SwapBytes": 5}),
            "memory swap provided, but no memory-limit was set",
        ),
        (
            "/UpdateConfig".to_owned(),
            json!({"FailureAction": "cry"}),
            "unrecognized update failure action cry",
        ),
        (
            "/RollbackConfig".to_owned(),
            json!({"Order": "any"}),
            "unrecognized update order any",
        ),
        (
            "/EndpointSpec/Mode".to_owned(),
            json!("ipvs"),
            "invalid resolution mode: \"ipvs\"",
        ),
        (
            inside("Mounts"),
            json!([{"Type": "image"}]),
            "invalid MountType: \"image\"",
        ),
        (
            inside("Mounts"),
            json!([{"BindOptions": {"Propagation": "no"}}]),
            "invalid MountPropagation: \"no\"",
        ),
        (
            inside("Configs"),
            json!([{}]),
            "invalid Config: either File or Runtime should be set",
        ),
        (
            inside("Configs"),
            json!([{"File": file, "Runtime": {}}]),
            "invalid Config: cannot specify both File and Runtime",
        ),
        (
            inside("Privileges"),
            json!({"CredentialSpec": {"File": "a", "Registry": "b"}}),
            "invalid CredentialSpec: cannot specify both \"file\" and \"registry\" credential specs",
        ),
        (
            inside("Privileges"),
            json!({"CredentialSpec": {"Config": "c", "File": "a", "Registry": "b"}}),
            "invalid CredentialSpec: cannot specify both \"config\", \"file\", and \"registry\" \
             credential specs",
        ),
    ] {
        assert_eq!(refusal(&path, value), expected, "{path}");
    }
}

#[test]
fn values_of_a_wrong_type_are_refused_with_their_place() {
    for (path, value, expected) in [
        (
            "/Name",
            json!(5),
            "number into Go struct field ServiceSpec.Name of type string",
        ),
        (
            "/Labels",
            json!([]),
            "array into Go struct field ServiceSpec.Labels of type map[string]string",
        ),
        (
            "/Mode",
            json!("global"),
            "string into Go struct field ServiceSpec.Mode of type swarm.ServiceMode",
        ),
        (
            "/TaskTemplate/ForceUpdate",
            json!(-1),
            "number -1 into Go struct field TaskSpec.TaskTemplate.ForceUpdate of type uint64",
        ),
        (
            "/TaskTemplate/ContainerSpec/StopGracePeriod",
            json!("5s"),
            "string into Go struct field ContainerSpec.TaskTemplate.ContainerSpec.StopGracePeriod of type int64",
        ),
        (
            "/TaskTemplate/ContainerSpec/Env",
            json!({"A": "B"}),
            "object into Go struct field ContainerSpec.TaskTemplate.ContainerSpec.Env of type []string",
        ),
        (
            "/TaskTemplate/ContainerSpec/TTY",
            json!(1),
            "number into Go struct field ContainerSpec.TaskTemplate.ContainerSpec.TTY of type bool",
        ),
    ] {
        let expected = format!("invalid JSON: json: cannot unmarshal {expected}");
        assert_eq!(refusal(path, value), expected);
    }
}

#[test]
fn numbers_that_do_not_fit_are_refused() {
    let port = json!([{"TargetPort": 1_u64 << 32}]);
    assert!(refusal("/EndpointSpec/Ports", port).contains("number 4294967296"));
    let huge: Value = serde_json::from_str("1e300").unwrap();
    assert!(refusal("/UpdateConfig", json!({"Delay": huge})).contains("number 1e300"));
    assert!(refusal("/UpdateConfig", json!({"MaxFailureRatio": huge})).contains("of type float32"));
    let retries = json!({"Retries": 1_u64 << 40});
    assert!(refusal("/TaskTemplate/ContainerSpec/Healthcheck", retries).contains("Retries"));
}

/// The conversion must keep negative durations, so that the control API refuses them with the engine's message.
#[test]
fn negative_durations_reach_the_control_api() {
    let spec = json!({
        "TaskTemplate": {"ContainerSpec": {}, "RestartPolicy": {"Delay": -1_500_000_000}},
        "UpdateConfig": {"Monitor": -1},
    });
    let spec = service::spec_from_json(read(&spec)).unwrap();
    let duration = |seconds, nanos| Some(skep_proto::Duration { seconds, nanos });
    assert_eq!(
        spec.task().restart.as_ref().unwrap().delay,
        duration(-1, -500_000_000)
    );
    assert_eq!(spec.update.unwrap().monitor, duration(0, -1));
}

#[test]
fn a_body_that_is_not_json_is_refused_as_an_engine_does() {
    let refusal = |body: &str| from_slice::<api::ServiceSpec>(body.as_bytes()).unwrap_err();
    for (body, expected) in [
        (
            "{bad",
            "invalid JSON: key must be a string at line 1 column 2",
        ),
        (" ", "invalid JSON: got EOF while reading request body"),
        ("{}{}", "unexpected content after JSON"),
        (
            "{",
            "invalid JSON: EOF while parsing an object at line 1 column 1",
        ),
        (
            "[]",
            "invalid JSON: json: cannot unmarshal array into Go value of type swarm.ServiceSpec",
        ),
    ] {
        assert_eq!(refusal(body), Invalid::new(expected), "{body:?}");
    }
    let many = format!("{{\"Networks\": [{}{{}}]}}", "{},".repeat(20_000));
    assert!(
        refusal(&many)
            .to_string()
            .contains("more than 16384 entries")
    );
}

#[test]
fn the_last_of_two_equal_fields_counts_and_null_is_absent() {
    let spec: api::ServiceSpec =
        from_slice(br#"{"Name":"a","name":"b","Labels":{"k":null}}"#).unwrap();
    assert_eq!((spec.name.as_str(), spec.labels["k"].as_str()), ("b", ""));
    let spec: api::ServiceSpec = from_slice(b"null").unwrap();
    assert_eq!(spec, from_slice(b"").unwrap());
}

#[test]
fn nodes_need_role_and_availability() {
    let refusal = |spec| node::spec_from_json(read(&spec), &Default::default()).unwrap_err();
    let king = json!({"Role": "king", "Availability": "active"});
    assert_eq!(refusal(king).to_string(), "invalid Role: \"king\"");
    let silent = json!({"Role": "worker"});
    assert_eq!(refusal(silent).to_string(), "invalid Availability: \"\"");
}

#[test]
fn an_external_ca_needs_a_known_protocol() {
    let spec = json!({"CAConfig": {"ExternalCAs": [{"Protocol": "acme"}]}});
    let refused = swarm::spec_from_json(read(&spec), Default::default()).unwrap_err();
    assert_eq!(refused.to_string(), "invalid protocol: \"acme\"");
}
