//! Tests that templates expand as expected, and that no text makes them panic.

use std::{collections::BTreeMap, sync::Arc};

use proptest::prelude::*;
use skep_proto::v1::task_spec::Runtime;

use super::*;

struct Files;

impl Payload for Files {
    fn secret(&self, target: &str) -> Option<Vec<u8>> {
        (target == "key").then(|| b"\xffhunter2".to_vec())
    }

    fn config(&self, target: &str) -> Option<Vec<u8>> {
        (target == "big").then(|| vec![b'x'; 1 << 20])
    }
}

fn node() -> Node {
    Node {
        id: "n1".to_owned(),
        hostname: "here".to_owned(),
        os: "linux".to_owned(),
        architecture: "x86_64".to_owned(),
    }
}

fn task() -> v1::Task {
    let mut task = v1::Task {
        id: "t1".to_owned(),
        service_id: "s1".to_owned(),
        slot: 3,
        ..Default::default()
    };
    let service = v1::Annotations {
        name: "web".to_owned(),
        labels: BTreeMap::from([
            ("tier".to_owned(), "front".to_owned()),
            ("com.example/x".to_owned(), "y".to_owned()),
        ]),
        ..Default::default()
    };
    task.service_annotations = Some(service);
    let spec = v1::ContainerSpec {
        env: vec!["A=1".to_owned(), "SLOT=no. {{.Task.Slot}}".to_owned()],
        ..Default::default()
    };
    task.spec_mut().runtime = Some(Runtime::Container(spec));
    task
}

fn expand_for(task: v1::Task, text: &str) -> Result<String, Error> {
    let mut task = task;
    let Some(Runtime::Container(spec)) = &mut task.spec_mut().runtime else {
        panic!("no container")
    };
    spec.hostname = text.to_owned();
    let expanded = expand_task(&Arc::new(task), &node())?;
    match &expanded.spec().runtime {
        Some(Runtime::Container(spec)) => Ok(spec.hostname.clone()),
        _ => panic!("no container"),
    }
}

fn expand(text: &str) -> Result<String, Error> {
    expand_for(task(), text)
}

fn payload(text: &str) -> Result<Vec<u8>, Error> {
    expand_payload(text.as_bytes(), &task(), &node(), Arc::new(Files))
}

/// Templates, each with the output that a Docker engine produces.
fn check(cases: &[(&str, &str)]) {
    for (text, expanded) in cases {
        assert_eq!(expand(text).as_deref(), Ok(*expanded), "{text}");
    }
}

#[test]
fn fields_of_service_node_and_task() {
    check(&[
        ("plain } } { {", "plain } } { {"),
        ("{{.Service.ID}}/{{ .Service.Name }}", "s1/web"),
        ("{{.Service.Labels.tier}}", "front"),
        (r#"{{index .Service.Labels "com.example/x"}}"#, "y"),
        ("{{index .Service.Labels `none`}}.", "."),
        ("{{.Node.ID}} {{.Node.Hostname}}", "n1 here"),
        (
            "{{.Node.Platform.OS}}-{{.Node.Platform.Architecture}}",
            "linux-x86_64",
        ),
        (
            "{{.Task.ID}} {{.Task.Name}} {{.Task.Slot}}",
            "t1 web.3.t1 3",
        ),
        (r#"{{join "-" .Service.Name .Task.Slot "x"}}"#, "web-3-x"),
        (r#"{{"a}}\"\\\n"}}"#, "a}}\"\\\n"),
        (r#"{{"{{"}} .Summary }}"#, "{{ .Summary }}"),
        ("a {{- /* gone */ -}} b{{/**/}}c", "abc"),
        ("a\n {{- .Task.Slot -}} \nb", "a3b"),
        ("{{ .Task.Slot -}}  ", "3"),
    ]);
}

#[test]
fn n08_the_logic_of_go_templates_works() {
    check(&[
        (
            r#"{{ if eq .Node.Hostname "dx" }}primary{{ else }}standby{{ end }}"#,
            "standby",
        ),
        (r#"{{ printf "%s-%d" .Service.Name 7 }}"#, "web-7"),
        (
            r#"{{if eq .Task.Slot "1"}}a{{else if eq .Task.Slot "3"}}b{{end}}"#,
            "b",
        ),
        (
            "{{range $key, $value := .Service.Labels}}{{$key}}={{$value}},{{end}}",
            "com.example/x=y,tier=front,",
        ),
        ("{{with .Node.Platform}}{{.OS}}{{end}}", "linux"),
        ("{{$slot := .Task.Slot}}{{$slot}}{{$slot}}", "33"),
        (r#"{{.Task.Slot | printf "%3s"}}"#, "  3"),
        (r#"{{.Task.Slot|printf "%q"}}"#, "\"3\""),
        (r#"{{len .Service.Name}} {{len .Service.Labels}}"#, "3 2"),
        (
            r#"{{slice .Service.Name 0 2}}{{slice .Service.Name 2}}"#,
            "web",
        ),
        (
            r#"{{and .Task.ID "x"}}{{or "" "y"}}{{not true}}"#,
            "xyfalse",
        ),
        (
            r#"{{if and (ne .Task.Slot "1") (gt (len .Task.ID) 1)}}more{{end}}"#,
            "more",
        ),
        (r#"{{print 1 2 "a" 3}} {{println "b"}}"#, "1 2a3 b\n"),
        (r#"{{html "<a>"}}{{urlquery "a b"}}"#, "&lt;a&gt;a+b"),
        (r#"{{index .Service.Labels (join "i" "t" "er")}}"#, "front"),
    ]);
}

#[test]
fn n07_templates_that_are_meant_for_somebody_else_are_errors() {
    for text in [
        "select env='{{index .env 0}}'",
        "{{- if .Summary -}}{{ .Summary }}{{- end -}}",
        "{{ .Extension }}",
    ] {
        let error = expand(text).expect_err(text).to_string();
        assert!(error.contains("can't evaluate field"), "{text}: {error}");
        assert!(
            error.contains(r#"{{"{{"}}"#),
            "the error explains how to escape braces: {error}"
        );
    }
}

#[test]
fn a_task_of_each_node_has_the_node_as_slot() {
    let mut task = task();
    (task.slot, task.node_id) = (0, "n1".to_owned());
    let expand = |task: &v1::Task, text: &str| expand_for(task.clone(), text).unwrap();
    assert_eq!(expand(&task, "{{.Task.Name}}"), "web.n1.t1");
    task.annotations_mut().name = "given".to_owned();
    assert_eq!(expand(&task, "{{.Task.Name}} {{.Task.Slot}}"), "given n1");
}

#[test]
fn invalid_templates_are_errors() {
    for text in [
        "x {{.Task.Slot",
        "{{}}",
        "{{.Task.Color}}",
        "{{.Service.Labels.none}}",
        "{{if .Task.Slot}}x",
        "{{end}}",
        "a{{end}}b",
        "a{{else}}b",
        "{{iff .Task.Slot}}",
        "{{if false}}{{iff .Task.Slot}}{{end}}",
        "{{!.Task.Slot}}",
        "{{.Task.ID .Task.ID}}",
        r#"{{env "A"}}"#,
        "{{$nobody}}",
        "{{range .Task.ID}}x{{end}}",
    ] {
        let error = expand(text).expect_err(text).to_string();
        assert!(
            error.starts_with("expanding hostname failed: template: "),
            "{text}: {error}"
        );
    }
}

#[test]
fn templates_that_call_templates_are_refused() {
    for text in [
        r#"{{define "a"}}{{template "a"}}{{template "a"}}{{end}}{{template "a"}}"#,
        r#"{{block "a" .}}x{{end}}"#,
        r#"{{template "a"}}"#,
        r#"{{template ""}}"#,
    ] {
        expand(text).expect_err(text);
        assert!(check_payload(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn work_memory_and_output_are_bounded() {
    let doubled = r#"{{$a := "0123456789abcdef"}}{{range 60}}{{$a = print $a $a}}{{end}}"#;
    let wide = r#"{{$a := ""}}{{range 9000}}{{$a = printf "%65000d" 1}}{{end}}"#;
    let many = format!(
        r#"{{{{$a := printf "%9999d" 1}}}}{{{{$b := printf "{}" $a}}}}"#,
        "%[1]s".repeat(10_000)
    );
    let endless = "{{range 1000000000}}{{range 1000000000}}{{end}}{{end}}";
    let long = r#"{{range 5000}}{{printf "%1000d" 1}}{{end}}"#;
    for text in [doubled, wide, &many, endless, long] {
        expand(text).expect_err(text);
    }
}

#[test]
fn payloads_see_environment_secrets_and_configs() {
    assert_eq!(payload("{{env \"A\"}}{{env \"none\"}}").unwrap(), b"1");
    assert_eq!(payload("<{{secret \"key\"}}>").unwrap(), b"<\xffhunter2>");
    let text = r#"{{if eq (env "A") "1"}}{{secret "key" | len}}{{end}}"#;
    assert!(payload(text).is_ok());
    let error = payload("{{secret \"none\"}}").unwrap_err().to_string();
    assert!(error.contains("no secret with target \"none\""), "{error}");
    let error = payload(&"{{config \"big\"}}".repeat(5)).unwrap_err();
    assert!(error.to_string().contains("4194304 bytes"), "{error}");
    assert!(check_payload(b"{{secret \"any\"}} {{.Task.Slot}}").is_ok());
    assert!(check_payload(b"{{secret \"any\"").is_err());
}

#[test]
fn a_task_is_expanded_as_a_whole_or_not_at_all() {
    let mut plain = task();
    let Some(Runtime::Container(spec)) = &mut plain.spec_mut().runtime else {
        panic!("no container")
    };
    spec.env.pop();
    let plain = Arc::new(plain);
    assert!(Arc::ptr_eq(&expand_task(&plain, &node()).unwrap(), &plain));

    let mut full = task();
    let Some(Runtime::Container(spec)) = &mut full.spec_mut().runtime else {
        panic!("no container")
    };
    spec.hostname = "{{.Node.Hostname}}-{{.Task.Slot}}".to_owned();
    let mut mount = v1::Mount {
        source: "/data/{{.Task.Slot}}".to_owned(),
        target: "/{{.Service.Name}}".to_owned(),
        ..Default::default()
    };
    let mut options = v1::mount::VolumeOptions::default();
    options
        .labels
        .insert("l".to_owned(), "{{.Task.ID}}".to_owned());
    let mut driver = v1::Driver::default();
    driver
        .options
        .insert("o".to_owned(), "{{.Node.Platform.OS}}".to_owned());
    options.driver_config = Some(driver);
    mount.volume_options = Some(options);
    spec.mounts.push(mount);
    let mut bad = full.clone();
    let expanded = expand_task(&Arc::new(full), &node()).unwrap();
    let Some(Runtime::Container(spec)) = &expanded.spec().runtime else {
        panic!("no container")
    };
    assert_eq!(spec.env, ["A=1", "SLOT=no. 3"]);
    assert_eq!(spec.hostname, "here-3");
    assert_eq!(
        (
            spec.mounts[0].source.as_str(),
            spec.mounts[0].target.as_str()
        ),
        ("/data/3", "/web")
    );
    let options = spec.mounts[0].volume_options.clone().unwrap();
    assert_eq!(options.labels["l"], "t1");
    assert_eq!(options.driver_config.unwrap().options["o"], "linux");

    let Some(Runtime::Container(spec)) = &mut bad.spec_mut().runtime else {
        panic!("no container")
    };
    spec.mounts[0].source = "{{.Nope}}".to_owned();
    assert!(expand_task(&Arc::new(bad), &node()).is_err());
}

#[test]
fn names_of_variables_are_no_templates() {
    let mut task = task();
    let Some(Runtime::Container(spec)) = &mut task.spec_mut().runtime else {
        panic!("no container")
    };
    spec.env = vec!["{{.Nope}}=1".to_owned(), "{{.Nope}}".to_owned()];
    let task = Arc::new(task);
    assert!(Arc::ptr_eq(&expand_task(&task, &node()).unwrap(), &task));
}

#[test]
fn a_rehearsal_needs_no_task() {
    let service = task().service_annotations.unwrap();
    let mut spec = v1::ContainerSpec {
        hostname: "{{.Service.Name}}-{{.Task.Slot}}.{{.Service.Labels.tier}}".to_owned(),
        env: vec!["NODE={{.Node.ID}}".to_owned()],
        ..Default::default()
    };
    let expanded = rehearse(&spec, &service).unwrap();
    assert_eq!(expanded.hostname, "web-1.front");
    assert_eq!(expanded.env, ["NODE=nodeid0000000000000000000"]);

    spec.env.push("BAD={{.Service.Labels.none}}".to_owned());
    let error = rehearse(&spec, &service).unwrap_err().to_string();
    assert!(
        error.starts_with("expanding env \"BAD\" failed: "),
        "{error}"
    );
}

proptest! {
    /// No text causes a panic.
    #[test]
    fn no_text_breaks_it(text in r#"([{}\-."`\\ /*a-zé]|\{\{|\}\}|\.Task\.Slot|index|range|if|end|printf|\PC){0,40}"#) {
        let _ = expand(&text);
        let _ = payload(&text);
    }

    /// A text without a placeholder is not changed.
    #[test]
    fn plain_bytes_stay(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        prop_assume!(!bytes.windows(2).any(|pair| pair == b"{{"));
        let expanded = expand_payload(&bytes, &task(), &node(), Arc::new(Files));
        prop_assert_eq!(expanded.unwrap(), bytes);
    }
}
