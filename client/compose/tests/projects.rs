//! Loads and converts projects. `.ci/check/compose-snapshots` lets Docker Compose write the files `expected.json`.
#![allow(clippy::unwrap_used)] // Test helpers may panic.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use skep_compose::{Options, Problem, Project, Stack};
use skep_model::service::container;

type Tree = BTreeMap<PathBuf, Vec<u8>>;

fn read(from: &Path, to: &Path, tree: &mut Tree) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        match entry.path().is_dir() {
            true => read(&entry.path(), &to.join(entry.file_name()), tree),
            false => drop(tree.insert(to.join(entry.file_name()), fs::read(entry.path()).unwrap())),
        }
    }
}

fn load(directory: &str, tree: &Tree) -> Result<Project, Problem> {
    let variables = [("HOME".to_owned(), "/users/bee".to_owned())].into();
    Project::load(
        &Options {
            directory: directory.into(),
            variables,
            ..Default::default()
        },
        tree,
    )
}

/// Returns the stack of a Compose file, or all errors as one text.
fn stack(compose: &str, others: &[(&str, &str)]) -> Result<Stack, String> {
    let files = others.iter().copied().chain([("compose.yaml", compose)]);
    let tree: Tree = files
        .map(|(name, text)| (Path::new("/p").join(name), text.into()))
        .collect();
    let project = load("/p", &tree).map_err(|it| it.to_string())?;
    project
        .swarm_stack(&tree, &[])
        .map_err(|all| all.iter().map(Problem::to_string).collect())
}

/// Returns a file whose fourth line is `line`.
fn service(line: &str) -> String {
    format!("services:\n  app:\n    image: app\n    {line}\n")
}

#[test]
fn the_model_is_that_of_docker_compose_in_every_spelling_of_the_files() {
    let mut tree = Tree::new();
    read(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/projects"),
        Path::new("/projects"),
        &mut tree,
    );
    let spellings: [fn(&str) -> Vec<u8>; 4] = [
        |text| text.into(),
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| text.trim_end().into(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
    ];
    for name in ["keys", "variables", "merged", "included"] {
        let directory = format!("/projects/{name}");
        let expected = str::from_utf8(&tree[&Path::new(&directory).join("expected.json")]).unwrap();
        let expected: serde_json::Value =
            serde_json::from_str(&expected.replace("PROJECTS", "/projects")).unwrap();
        for spell in spellings {
            let tree: Tree = tree
                .iter()
                .map(|(path, data)| (path.clone(), spell(str::from_utf8(data).unwrap())))
                .collect();
            assert_eq!(
                load(&directory, &tree).unwrap().to_json(),
                expected,
                "{name}"
            );
        }
    }
}

#[test]
fn the_printed_file_loads_as_the_same_project() {
    let text = service(r#"environment: {A: "$$B", C: "no", D: "1.10", E: "a: b\n", F: null}"#);
    let of = |text: String| load("/p", &[("/p/compose.yaml".into(), text.into())].into()).unwrap();
    let first = of(text);
    assert_eq!(of(first.to_yaml()).to_json(), first.to_json());
}

#[test]
fn a_mistake_is_named_with_its_line() {
    for (line, expected) in [
        ("enviroment: {}", "did you mean `environment`?"),
        ("image: twice", "already in line 3"),
        ("ports: [80:eighty]", "must have the form"),
        ("stop_grace_period: 10", "a time with a unit"),
        ("user: ${WHO:?}", "WHO needs a value"),
        ("user: ${A/b/c}", "not valid Compose variable syntax"),
        ("depends_on: [app]", "app → app"),
        ("depends_on: [db]", "no service `db`"),
        ("extends: app", "extends itself"),
        ("volumes: [data:/data]", "not declared"),
        ("volumes: [./data:/data]", "does not exist"),
        ("volumes_from: [other]", "not supported"),
        ("network_mode: none", "always has a network"),
        ("ports: [192.0.2.1:80:80]", "all addresses"),
        ("deploy: {replicas: -1}", "cannot be -1"),
        ("volumes: [./ngnix.conf:/a:ro]", "correct the path"),
        (
            "pre_start: [migrate]",
            "each item of `pre_start` must be a map",
        ),
    ] {
        let error = stack(&service(line), &[]).unwrap_err();
        assert!(
            error.starts_with("compose.yaml:4: ") && error.contains(expected),
            "{line}: {error}"
        );
    }
    for (file, expected) in [
        (
            "services:\n\tapp: {image: a}\n",
            "compose.yaml:2: this line is indented with a tab",
        ),
        (
            "include: [compose.yaml]\n",
            "compose.yaml:1: compose.yaml includes itself",
        ),
    ] {
        let error = stack(file, &[]).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn aliases_and_variables_cannot_expand_without_bounds() {
    let aliases: Vec<_> = (0..60)
        .map(|it| format!("x-{0}: &a{0} [*a{it}, *a{it}]\n", it + 1))
        .collect();
    let error = stack(&format!("x-0: &a0 [a]\n{}", aliases.concat()), &[]).unwrap_err();
    assert!(
        error.starts_with("compose.yaml:") && error.contains("expands"),
        "{error}"
    );
    let error = stack(
        &service(""),
        &[(".env", &format!("A=a\n{}", "A=$A$A\n".repeat(60)))],
    )
    .unwrap_err();
    assert!(
        error.starts_with(".env:") && error.contains("expands"),
        "{error}"
    );
}

#[test]
fn a_key_without_an_effect_is_reported() {
    for line in [
        "pid: host",
        "cpu_shares: 2",
        "build: {context: ., isolation: default}",
        "networks: {default: {ipv4_address: 10.0.0.2}}",
    ] {
        let warnings = stack(&service(line), &[("Dockerfile", "")])
            .unwrap()
            .warnings;
        assert!(
            matches!(&warnings[..], [it] if it.place.line == 4 && it.text.contains("no effect")),
            "{warnings:?}"
        );
    }
}

#[test]
fn an_anonymous_volume_gets_a_warning() {
    let warnings = stack(&service("volumes: [/data]"), &[]).unwrap().warnings;
    assert!(
        matches!(&warnings[..], [it] if it.place.line == 4 && it.text.contains("named volume")),
        "{warnings:?}"
    );
}

#[test]
fn a_job_with_a_misspelt_misplaced_or_invalid_schedule_is_refused() {
    for lines in [
        "deploy: {mode: replicated-job, labels: {skep.shedule: '@daily'}}",
        "deploy: {mode: replicated-job}\n    labels: {skep.schedule: '@daily'}",
        "deploy: {mode: replicated-job, labels: {skep.schedule: '0 3 mon * *'}}",
    ] {
        let error = stack(&service(lines), &[]).unwrap_err();
        assert!(error.contains("would not run on its schedule"), "{error}");
    }
}

#[test]
fn a_profile_that_no_service_has_gets_a_warning() {
    let files = [
        ("compose.yaml", service("profiles: [debug]")),
        (".env", "COMPOSE_PROFILES=debgu".to_owned()),
    ];
    let tree: Tree = files
        .into_iter()
        .map(|(name, text)| (Path::new("/p").join(name), text.into()))
        .collect();
    let warnings = load("/p", &tree).unwrap().warnings;
    assert!(
        warnings[0].text.contains("did you mean `debug`?"),
        "{warnings:?}"
    );
}

#[test]
fn a_port_on_the_loopback_address_is_never_published() {
    for port in [
        "'127.0.0.1:80:80'",
        "'[::1]:80:80'",
        "'127.1.2.3::80'",
        "{target: 80, host_ip: 127.0.0.1, mode: host}",
    ] {
        let stack = stack(&service(&format!("ports: [{port}]")), &[]).unwrap();
        assert_eq!(
            stack.spec.services[0]
                .spec()
                .endpoint
                .as_ref()
                .unwrap()
                .ports,
            []
        );
        assert!(stack.warnings[0].text.contains("port-forward"));
    }
}

#[test]
fn configuration_is_uploaded_and_data_is_refused() {
    let files = [
        ("site/a.conf", "a"),
        ("data/rows", "1"),
        ("acme.json", ""),
        ("app.sqlite", "SQLite format 3"),
    ];
    let mount = |text: &str| stack(&service(&format!("volumes: ['{text}']")), &files);
    for text in ["./site:/site", "./site/a.conf:/a.conf", "./data:/data:ro"] {
        let stack = mount(text).unwrap();
        assert_eq!(
            container(stack.spec.services[0].spec().task())
                .unwrap()
                .configs
                .len(),
            1
        );
        assert_eq!(stack.payloads.len(), 1);
    }
    for text in [
        "./data:/srv",
        "./site:/var/lib/app",
        "./acme.json:/acme.json",
        "./app.sqlite:/app.sqlite",
    ] {
        assert!(mount(text).unwrap_err().contains("named volume"), "{text}");
    }
}

#[test]
fn a_build_names_the_image_of_its_service_and_its_steps() {
    let compose = "
services:
  App:
    build: {context: src, dockerfile: ci/File, target: last, args: [A=b c, UNSET], secrets: [token]}
    pre_start: [{command: migrate}]
secrets:
  token: {file: token}
";
    let stack = stack(compose, &[]).unwrap();
    assert_eq!(stack.warnings, []);
    let [build] = &stack.builds[..] else {
        panic!("{:?}", stack.builds)
    };
    assert_eq!((&*build.image, &*build.context), ("p-app", "/p/src"));
    assert_eq!(
        build.flags,
        [
            "--target=last",
            "--build-arg=A=b c",
            "--secret=id=token,src=/p/token",
            "--file=/p/src/ci/File"
        ]
    );
    let images = stack
        .spec
        .services
        .iter()
        .map(|it| &*container(it.spec().task()).unwrap().image);
    assert_eq!(images.collect::<Vec<_>>(), ["p-app", "p-app"]);
    assert!(stack.payloads.is_empty());
}

#[test]
fn two_different_builds_of_one_image_are_refused() {
    let with = |context: &str| {
        stack(
            &format!(
                "{}  other: {{image: app, build: {context}}}",
                service("build: a")
            ),
            &[("a/Dockerfile", ""), ("b/Dockerfile", "")],
        )
    };
    assert_eq!(with("a").unwrap().builds.len(), 1);
    assert!(with("b").unwrap_err().contains("differently"));
}

#[test]
fn a_build_gets_its_keys_and_bases_and_a_named_image_needs_no_dockerfile() {
    let builds = |services: &str| {
        stack(&format!("services: {{{services}}}"), &[("Dockerfile", "")]).map(|stack| stack.builds)
    };
    let app = "app: {build: {context: ., ssh: [default, git=key], additional_contexts: {base: 'service:base'}}}";
    let found = builds(&format!("{app}, base: {{build: ., scale: 0}}")).unwrap();
    assert_eq!(
        found[0].flags,
        [
            "--ssh=default",
            "--ssh=git=/p/key",
            "--file=/p/Dockerfile",
            "--build-context=base=docker-image://p-base"
        ]
    );
    assert_eq!(found[0].bases[0].image, "p-base");
    let circle = "base: {build: {context: ., additional_contexts: {app: 'service:app'}}}";
    assert!(
        builds(&format!("{app}, {circle}"))
            .unwrap_err()
            .contains("need each other")
    );
    assert!(
        builds(app)
            .unwrap_err()
            .contains("no active service `base`")
    );
    for (service, count) in [
        ("image: a, build: .", 1),
        ("image: a, build: other", 0),
        ("build: other", 1),
    ] {
        assert_eq!(
            builds(&format!("app: {{{service}}}")).unwrap().len(),
            count,
            "{service}"
        );
    }
}

#[test]
fn a_path_through_a_link_to_the_project_is_uploaded() {
    let file = "services: {app: {image: a, volumes: [/link/data:/data]}}";
    let tree = Tree::from(
        [("/p/compose.yaml", file), ("/p/data/a", "a")]
            .map(|(path, text)| (path.into(), text.into())),
    );
    let options = Options {
        directory: "/p".into(),
        linked_directory: Some("/link".into()),
        ..Default::default()
    };
    let stack = Project::load(&options, &tree)
        .unwrap()
        .stack(&tree, &[], &Default::default())
        .unwrap();
    assert_eq!(
        (&*stack.sources[0].path, stack.sources[0].volume.as_deref()),
        (Path::new("/p/data"), Some("p_local.data"))
    );
}
