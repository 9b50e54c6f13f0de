//! The small languages inside of a Compose file, and the texts that users get.

use std::{collections::BTreeMap, path::Path};

use expect_test::expect_file;
use serde_json::{Value, json};

use crate::{Options, Problem, Project};

fn files(compose: &str, env: &str) -> BTreeMap<std::path::PathBuf, Vec<u8>> {
    let all = [("compose.yaml", compose), (".env", env)];
    all.map(|(name, text)| (Path::new("/p").join(name), text.into()))
        .into()
}

fn load(compose: &str, env: &str) -> Result<Project, Problem> {
    let variables = [("SET", "value"), ("EMPTY", "")];
    let variables = variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    Project::load(
        &Options {
            directory: "/p".into(),
            variables,
            ..Default::default()
        },
        &files(compose, env),
    )
}

/// Returns the long form of one key of a service.
fn key(name: &str, value: &str, env: &str) -> Result<Value, Problem> {
    let project = load(
        &format!("services:\n  app:\n    image: app\n    {name}: {value}\n"),
        env,
    )?;
    Ok(project.to_json()["services"]["app"][name].clone())
}

#[test]
fn a_variable_has_the_operators_of_a_shell() {
    for (text, expected) in [
        ("$SET-${SET}", Some("value-value")),
        ("a${UNSET}b", Some("ab")),
        ("${EMPTY:-d} ${EMPTY-d} ${UNSET-d}", Some("d  d")),
        (
            "${SET:+r} ${EMPTY:+r} ${EMPTY+r} ${UNSET+r}.",
            Some("r  r ."),
        ),
        ("${UNSET:-${EMPTY:-$SET}}", Some("value")),
        ("a${EMPTY?why}", Some("a")),
        ("${EMPTY:?why}", None),
        ("${UNSET?why}", None),
        ("${SET", None),
        ("${}", None),
    ] {
        assert_eq!(
            key("user", &format!("'{text}'"), "").ok(),
            expected.map(Value::from),
            "{text}"
        );
    }
}

#[test]
fn a_file_of_variables_has_quotes_and_comments() {
    for (env, expected) in [
        ("A=plain text # comment", "plain text"),
        ("A=a#b", "a#b"),
        ("export A = 1", "1"),
        ("A: yaml", "yaml"),
        (r#"A="${SET}\tx" # comment"#, "value\tx"),
        (r"A='a\tb'", r"a\tb"),
        ("A=\"two\nlines\"", "two\nlines"),
        ("B=1\r\nA=${B}2\r\n", "12"),
        ("\u{feff}A=1\nA=2", "2"),
        // The environment comes first.
        ("SET=file\nA=$SET", "value"),
    ] {
        assert_eq!(key("user", "$A", env).unwrap(), expected, "{env:?}");
    }
}

#[test]
fn a_short_form_becomes_the_long_one() {
    let port = |published: &str, target: u16, protocol: &str| json!({ "mode": "ingress", "published": published, "target": target, "protocol": protocol });
    for (name, short, long) in [
        ("ports", "['53:5353/udp']", json!([port("53", 5353, "udp")])),
        (
            "ports",
            "['80-81:90-91']",
            json!([port("80", 90, "tcp"), port("81", 91, "tcp")]),
        ),
        ("command", r#"sh -c "a 'b'""#, json!(["sh", "-c", "a 'b'"])),
        (
            "environment",
            "[A=b=c, SET]",
            json!({ "A": "b=c", "SET": "value" }),
        ),
        (
            "healthcheck",
            "{test: a b, interval: 90s}",
            json!({ "test": ["CMD-SHELL", "a b"], "interval": "1m30s" }),
        ),
    ] {
        assert_eq!(key(name, short, "").unwrap(), long, "{short}");
    }
}

#[test]
fn each_mistake_and_warning_has_its_place_and_its_remedy() {
    let mut text = String::new();
    for line in [
        "imag: app",
        "ports: 80",
        "ports: ['80:http']",
        "ports: ['127.0.0.1:80:80']",
        "user: ${NAME:?set it}",
        "user: $NAME",
        "depends_on: [db]",
        "depends_on: [app]",
        "networks: [back]",
        "volumes: ['data:/data']",
        "volumes: [/data]",
        "secrets: [key]",
        "container_name: app",
        "stop_grace_period: soon",
        "deploy: {replicas: many}",
        "network_mode: service:db",
    ] {
        let compose = format!("services:\n  app:\n    image: app\n    {line}\n");
        let found = load(&compose, "")
            .map_err(|error| vec![error])
            .and_then(|project| {
                let stack = project.swarm_stack(&files(&compose, ""), &[])?;
                Ok([project.warnings, stack.warnings].concat())
            });
        let (kind, problems) =
            found.map_or_else(|errors| ("error", errors), |warnings| ("warning", warnings));
        text += &format!("{line}\n");
        text.extend(
            problems
                .iter()
                .map(|problem| format!("  {kind}: {problem}\n")),
        );
    }
    expect_file!["snapshots/problems.txt"].assert_eq(&text);
}

#[test]
fn the_printed_file_has_long_forms_without_anchors_or_variables() {
    let compose = "
x-common: &common {restart: unless-stopped, environment: [MODE=$SET]}
services:
  db: {<<: *common, image: 'db:${TAG:-17}', volumes: ['data:/data']}
  web: {<<: *common, image: web, ports: ['80:8080'], depends_on: [db], command: serve --price $$5}
volumes: {data: }";
    expect_file!["snapshots/printed.yaml"].assert_eq(&load(compose, "").unwrap().to_yaml());
}

#[test]
fn written_data_stays_in_sight_when_the_mounts_around_it_change() {
    let convert = |mounts: &str, written: &[String]| {
        let file = format!("name: p\nservices: {{app: {{image: app, volumes: [{mounts}]}}}}");
        let written = written.iter().cloned().collect();
        let stack = load(&file, "")
            .unwrap()
            .stack(&files(&file, ""), &[], &written)
            .unwrap();
        let task = stack.spec.services[0].spec().task();
        let mounts = skep_model::volume::named(task)
            .map(|mount| (mount.target.clone(), mount.source.clone()));
        BTreeMap::from_iter(mounts)
    };
    for (before, after, target) in [
        ("./data/db:/data/db", "./data:/data", "/data/db"),
        ("./data/db:/data/db", "./data:/all:ro", "/all/db"),
        ("./data:/data", "./data/db:/db", "/db"),
        ("./a.b/db.d:/db", ".:/app", "/app/a.b/db.d"),
        ("../db:/db", "..:/all", "/all/db"),
    ] {
        let written = Vec::from_iter(convert(before, &[]).into_values());
        assert_eq!(
            convert(after, &written).get(target),
            written.first(),
            "{before} {after}"
        );
    }
}
