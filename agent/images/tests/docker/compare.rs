//! Gives each case to the engine and to a store, and compares the outcomes.
//!
//! `SKEP_TEST_CASE` selects the cases whose name contains its value.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use skep_images::{Credentials, Error, HealthCheck, Image, ImageConfig, Platform, Store};
use tokio::{net::TcpListener, task::JoinSet};

use crate::{
    case::{Case, TAG},
    differences, documents,
    files::{self, Files},
    lab::{self, INSECURE_PORT, Lab, MIRROR_PORT, send},
    layers,
    proxy::{Proxy, Puller, Requests},
    registries,
};

/// How often a worker asks for an image before its task fails.
const WORKER_ATTEMPTS: usize = 6;
/// How much longer than the engine the store may wait for a registry. It allows for a busy machine.
const SLACK: Duration = Duration::from_secs(20);

/// The settings that an image gives to a task.
struct Container {
    image: String,
    config: ImageConfig,
    files: Files,
}

struct Outcome {
    container: Result<Container, String>,
    requests: Requests,
    duration: Duration,
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_treats_images_and_registries_as_the_engine_does() {
    let Some(directory) = lab::enter() else {
        return;
    };
    // The store waits for the disk after each image, and other tests keep the disk busy.
    let mounted = Command::new("mount")
        .args(["-t", "tmpfs", "none"])
        .arg(&directory)
        .status();
    assert!(mounted.unwrap().success());
    let lab = Lab::start(directory).await;
    let version = lab.inspect("version").await.unwrap();
    let is_old = version["Version"].as_str().unwrap().starts_with("20.");
    let all = [registries::cases(), layers::cases(), documents::cases()];
    let mut cases: Vec<_> = all.into_iter().flatten().collect();
    for name in differences::cases() {
        assert!(
            cases.iter().any(|case| case.name == name),
            "there is no case {name:?}"
        );
    }
    let wanted = std::env::var("SKEP_TEST_CASE").unwrap_or_default();
    cases.retain(|case| case.name.contains(&wanted) && !(is_old && case.needs_new_engine));
    assert!(!cases.is_empty(), "no case has {wanted:?} in its name");
    let fixed_ports = tokio::sync::Mutex::new(());
    let runs = cases.iter().enumerate().map(async |(number, case)| {
        let _lock = match ports(case) {
            [0] => None,
            _ => Some(fixed_ports.lock().await),
        };
        let (engine, store) = run(&lab, case, &format!("case/{number}")).await;
        judge(case, &engine, &store)
    });
    let results: Vec<_> = stream::iter(runs).buffer_unordered(12).collect().await;
    let failures: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    let (failed, all) = (failures.len(), cases.len());
    assert!(
        failed == 0,
        "{failed} of {all} cases failed:\n{}",
        failures.join("\n")
    );
}

/// Returns the ports of a case's registry and of its mirror. 0 means any.
fn ports(case: &Case) -> &'static [u16] {
    match case.host {
        "docker.io" => &[443, MIRROR_PORT],
        "insecure.test" => &[INSECURE_PORT],
        _ => &[0],
    }
}

async fn run(lab: &Lab, case: &Case, repository: &str) -> (Outcome, Outcome) {
    for blob in &case.blobs {
        lab.push_blob(repository, blob).await;
    }
    let mut manifests = BTreeMap::new();
    for (version, bytes) in &case.manifests {
        if !lab.push_manifest(repository, version, bytes).await {
            manifests.insert(version.clone(), bytes.clone());
        }
    }
    let proxy = Arc::new(Proxy {
        behaviour: Arc::clone(&case.behaviour),
        manifests,
        http: lab.http.clone(),
        state: Mutex::default(),
    });
    let mut servers = JoinSet::new();
    let mut host = case.host.to_owned();
    for &port in ports(case) {
        let listener = TcpListener::bind(("0.0.0.0", port)).await.unwrap();
        if case.host != "docker.io" {
            host = format!("{host}:{}", listener.local_addr().unwrap().port());
        }
        let tls = case.tls.filter(|_| port != MIRROR_PORT);
        let tls = tls.map(|tls| lab.certificates.server(tls));
        servers.spawn(Arc::clone(&proxy).serve(listener, tls));
    }
    let certificates = Path::new("/etc/docker/certs.d").join(&host);
    for file in case.installed {
        lab.certificates.install(*file, &certificates);
    }
    let reference = format!("{host}/{repository}:{TAG}");
    // An engine that cannot pull an image runs the one that it has.
    let pull = async || lab.pull(&reference, &case.login).await;
    let (pulled, requests, duration) = start_tasks(case, &proxy, Puller::Engine, pull).await;
    let container = match (engine_container(lab, &reference).await, pulled) {
        (Err(_), Err(error)) => Err(error),
        (container, _) => container,
    };
    let engine = Outcome {
        container,
        requests,
        duration,
    };

    let store = Store::open(&lab.directory.join(repository), lab.settings.clone()).await;
    let store = store.unwrap();
    let ensure = async || ensure(&store, case, &reference).await;
    let (image, requests, duration) = start_tasks(case, &proxy, Puller::Store, ensure).await;
    let container = match image {
        Ok(image) => Ok(store_container(&store, &image).await),
        Err(error) => Err(error.to_string()),
    };
    servers.shutdown().await;
    // Another case can get the same port.
    let _ = std::fs::remove_dir_all(certificates);
    (
        engine,
        Outcome {
            container,
            requests,
            duration,
        },
    )
}

/// Gets the image for each task of a case. Returns the last result.
async fn start_tasks<T>(
    case: &Case,
    proxy: &Proxy,
    puller: Puller,
    get: impl AsyncFn() -> T,
) -> (T, Requests, Duration) {
    let start = Instant::now();
    let mut result = get().await;
    if case.later_tasks > 0 {
        proxy.restart(puller, true);
    }
    for _ in 0..case.later_tasks {
        result = get().await;
    }
    (result, proxy.restart(puller, false), start.elapsed())
}

async fn ensure(store: &Store, case: &Case, reference: &str) -> Result<Image, Error> {
    let login = Credentials::from_registry_auth(&case.login)?;
    let mut attempts = if case.is_retried { WORKER_ATTEMPTS } else { 1 };
    loop {
        attempts -= 1;
        match store.ensure(reference, &login, &Platform::host()).await {
            Err(error) if error.is_temporary() && attempts > 0 => {}
            result => return result,
        }
    }
}

async fn store_container(store: &Store, image: &Image) -> Container {
    let root = store.prepare_root("task", image).await.unwrap();
    let mut files = files::read(root.path());
    files.insert("/".to_owned(), files::directory(root.path()));
    store.release_root("task").await.unwrap();
    Container {
        image: image.id().to_owned(),
        config: image.config().clone(),
        files,
    }
}

async fn engine_container(lab: &Lab, reference: &str) -> Result<Container, String> {
    let image = lab.inspect(&format!("images/{reference}/json")).await?;
    let body =
        json!({"Image": reference, "Cmd": ["unused"], "HostConfig": {"NetworkMode": "none"}});
    let request = lab.engine.post("http://engine/containers/create");
    let request = request.header("content-type", "application/json");
    let created = send(request.body(body.to_string())).await?;
    let id = text(&serde_json::from_slice::<Value>(&created).unwrap()["Id"]);
    let export = lab
        .engine
        .get(format!("http://engine/containers/{id}/export"));
    let mut files = files::exported(&send(export).await?);
    let container = lab.inspect(&format!("containers/{id}/json")).await?;
    let root = text(&container["GraphDriver"]["Data"]["UpperDir"]);
    files.insert("/".to_owned(), files::directory(root.as_ref()));
    Ok(Container {
        image: text(&image["Id"]),
        config: config(&image),
        files,
    })
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Converts the answer of `docker image inspect`.
fn config(image: &Value) -> ImageConfig {
    let list = |value: &Value| value.as_array().into_iter().flatten().map(text).collect();
    let map = |value: &Value| -> BTreeMap<_, _> {
        let members = value.as_object().into_iter().flatten();
        members
            .map(|(key, value)| (key.clone(), text(value)))
            .collect()
    };
    let run = &image["Config"];
    let check = &run["Healthcheck"];
    let number = |name: &str| check[name].as_u64().filter(|number| *number > 0);
    let check = HealthCheck {
        test: list(&check["Test"]),
        interval: number("Interval").map(Duration::from_nanos),
        timeout: number("Timeout").map(Duration::from_nanos),
        start_period: number("StartPeriod").map(Duration::from_nanos),
        start_interval: number("StartInterval").map(Duration::from_nanos),
        retries: number("Retries").map(|retries| retries as u32),
    };
    ImageConfig {
        entrypoint: list(&run["Entrypoint"]),
        command: list(&run["Cmd"]),
        env: list(&run["Env"]),
        working_dir: format!("/{}", text(&run["WorkingDir"]).trim_start_matches('/')),
        user: text(&run["User"]),
        stop_signal: Some(text(&run["StopSignal"])).filter(|it| !it.is_empty()),
        health_check: Some(check).filter(|it| *it != HealthCheck::default()),
        exposed_ports: map(&run["ExposedPorts"]).into_keys().collect(),
        volumes: map(&run["Volumes"]).into_keys().collect(),
        labels: map(&run["Labels"]),
        os: text(&image["Os"]),
        architecture: text(&image["Architecture"]),
        created: text(&image["Created"]).replace("0001-01-01T00:00:00Z", ""),
    }
}

/// Returns a short name of the way in which the store differs from the engine, and the details.
fn difference(engine: &Outcome, store: &Outcome) -> Option<(String, String)> {
    let found = |name: &str, details: String| Some((name.to_owned(), details));
    match (&engine.container, &store.container) {
        (Ok(_), Err(error)) => return found("refused", error.clone()),
        (Err(error), Ok(_)) => return found("accepted", error.clone()),
        (Err(_), Err(_)) => {}
        (Ok(theirs), Ok(ours)) => {
            let paths: BTreeSet<_> = theirs.files.keys().chain(ours.files.keys()).collect();
            let both = |path: &str| (theirs.files.get(path), ours.files.get(path));
            let paths = paths.into_iter().map(String::as_str);
            let paths: Vec<_> = paths.filter(|it| both(it).0 != both(it).1).collect();
            if theirs.image != ours.image {
                return found("another image", format!("{:?}", both("case")));
            } else if theirs.config != ours.config {
                return found("config", format!("{:?}", (&theirs.config, &ours.config)));
            } else if !paths.is_empty() {
                let details: Vec<_> = paths.iter().map(|path| both(path)).collect();
                return found(
                    &format!("files {}", paths.join(" ")),
                    format!("{details:?}"),
                );
            }
        }
    }
    // Fewer requests are no fault. After a failure, the engine cancels its other downloads at a random moment.
    let is_compared = |kind: &str| kind != "GET blobs" || engine.container.is_ok();
    let mut ours = store.requests.iter().filter(|(kind, _)| is_compared(kind));
    if ours.any(|(kind, count)| count > engine.requests.get(kind).unwrap_or(&0)) {
        return found(
            "more requests",
            format!("{:?}", (&engine.requests, &store.requests)),
        );
    }
    let durations = (engine.duration, store.duration);
    found("slower", format!("{durations:?}")).filter(|_| durations.1 > durations.0 + SLACK)
}

fn judge(case: &Case, engine: &Outcome, store: &Outcome) -> Result<(), String> {
    let name = &case.name;
    if engine.container.is_err() != case.is_refused {
        let errors = (
            engine.container.as_ref().err(),
            store.container.as_ref().err(),
        );
        return Err(format!(
            "{name}: the case is wrong about the engine; errors: {errors:?}"
        ));
    }
    let (found, details) = difference(engine, store).unwrap_or_default();
    match differences::expected(name).unwrap_or_default() {
        expected if expected == found => Ok(()),
        expected => Err(format!(
            "{name}: differs by {found:?} instead of {expected:?}: {details}"
        )),
    }
}
