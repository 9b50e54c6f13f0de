//! A stock engine and a stock registry, in namespaces that have no route out.

use std::{
    env,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};

use reqwest::{Client, RequestBuilder, header::LOCATION};
use serde_json::{Value, json};
use skep_images::Settings;

use crate::{archive::sha256, certificates::Certificates};

/// The variable that tells a test that it is in its namespaces. It names the directory for all files.
const INSIDE: &str = "SKEP_TEST_LAB";
/// The address of the stock registry.
pub(crate) const REGISTRY: &str = "127.0.0.1:5000";
pub(crate) const MIRROR_PORT: u16 = 5001;
pub(crate) const INSECURE_PORT: u16 = 5002;

/// Every address of 192.0.2.0/24 is local. Docker Hub is one of them.
const PREPARE: &str = r#"
    ip link set lo up
    ip address add 192.0.2.1/24 dev lo
    mount -t tmpfs none /run
    mount -t tmpfs none /etc/docker
    printf '%s\n' '127.0.0.1 localhost loopback.test' \
        '192.0.2.1 registry-1.docker.io mirror.test secure.test insecure.test portless.test other.test' \
        '192.0.2.200 subnet.test' > /run/hosts
    mount --bind /run/hosts /etc/hosts
    : > /run/resolv.conf
    mount --bind /run/resolv.conf /etc/resolv.conf
    exec "$@"
"#;

/// Runs the current test again in namespaces of its own, whose processes and mounts end with it.
///
/// Returns a directory in the inner run. The outer run gets `None` after the inner one has passed.
pub(crate) fn enter() -> Option<PathBuf> {
    if let Some(directory) = env::var_os(INSIDE) {
        return Some(directory.into());
    }
    let newer = env::var("SKEP_ENGINES").ok().filter(|it| !it.is_empty());
    let path = newer
        .into_iter()
        .chain(env::var("PATH"))
        .collect::<Vec<_>>()
        .join(":");
    let has = |program| {
        Command::new(program)
            .env("PATH", &path)
            .arg("--version")
            .output()
            .is_ok()
    };
    let is_possible = rustix::process::geteuid().is_root()
        && ["dockerd", "docker-registry", "busybox", "xz", "zstd"]
            .into_iter()
            .all(has);
    if !skep_skip::require(
        is_possible,
        "it needs root, dockerd, docker-registry, busybox, xz and zstd",
    ) {
        return None;
    }
    let directory = tempfile::tempdir().unwrap();
    let status = Command::new("unshare")
        .args(["--net", "--pid", "--kill-child", "--mount-proc"])
        .args(["sh", "-ec", PREPARE, "sh"])
        .arg(env::current_exe().unwrap())
        .args(["--exact", "--include-ignored", "--nocapture"])
        .arg(std::thread::current().name().unwrap())
        .env_clear()
        .envs(env::vars().filter(|(name, _)| name.starts_with("SKEP_")))
        .env("PATH", &path)
        .env(INSIDE, directory.path())
        .env("SSL_CERT_FILE", "/run/system.crt")
        .status();
    assert!(status.unwrap().success(), "the output above has the reason");
    None
}

/// A process that ends with this value, and its log. The log is shown if the process has ended by itself.
struct Daemon(Child, PathBuf);

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Ok(Some(status)) = self.0.try_wait() {
            eprintln!(
                "{status}: {}",
                fs::read_to_string(&self.1).unwrap_or_default()
            );
        }
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Daemon {
    /// Starts a program, and waits until it answers a request.
    async fn start(command: &mut Command, log: &Path, request: RequestBuilder) -> Self {
        let file = File::create(log).unwrap();
        let command = command.stdout(file.try_clone().unwrap()).stderr(file);
        let mut daemon = Self(command.spawn().unwrap(), log.to_owned());
        let start = Instant::now();
        while request.try_clone().unwrap().send().await.is_err() {
            let is_starting = daemon.0.try_wait().unwrap().is_none();
            let is_starting = is_starting && start.elapsed() < Duration::from_secs(120);
            assert!(is_starting, "{command:?} does not answer");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        daemon
    }
}

pub(crate) struct Lab {
    pub(crate) directory: PathBuf,
    pub(crate) certificates: Certificates,
    /// The settings of a store that correspond to those of the engine.
    pub(crate) settings: Settings,
    pub(crate) http: Client,
    /// Sends each request to the engine, whatever its host is.
    pub(crate) engine: Client,
    _daemons: [Daemon; 2],
}

impl Lab {
    pub(crate) async fn start(directory: PathBuf) -> Self {
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange; see docs/internals/libraries.md"
        )]
        let provider = rustls::crypto::ring::default_provider();
        provider.install_default().unwrap();
        let certificates = Certificates::new();
        fs::write(env::var("SSL_CERT_FILE").unwrap(), certificates.system()).unwrap();
        let settings = Settings {
            insecure_registries: vec![
                format!("insecure.test:{INSECURE_PORT}"),
                "portless.test".to_owned(),
                "192.0.2.128/25".to_owned(),
            ],
            registry_mirrors: vec![format!("http://mirror.test:{MIRROR_PORT}")],
            min_free_percent: 0,
            ..Settings::default()
        };
        let at = |name: &str| directory.join(name);
        let write = |name: &str, content: Value| {
            fs::write(at(name), content.to_string()).unwrap();
            at(name)
        };
        let config = json!({
            "version": "0.1", "http": {"addr": REGISTRY},
            "storage": {"filesystem": {"rootdirectory": at("registry")}},
        });
        let mut registry = Command::new("docker-registry");
        registry.arg("serve").arg(write("registry.json", config));
        let config = json!({
            "data-root": at("engine"), "storage-driver": "overlay2", "bridge": "none", "iptables": false,
            "insecure-registries": settings.insecure_registries, "registry-mirrors": settings.registry_mirrors,
            // The engine waits longer before each attempt, which would take most of the test's time.
            "max-download-attempts": 2,
        });
        let mut dockerd = Command::new("dockerd");
        dockerd
            .arg("--config-file")
            .arg(write("engine.json", config));
        let http = Client::new();
        let engine = Client::builder().unix_socket("/run/docker.sock");
        let engine = engine.build().unwrap();
        let (first, second) = (at("registry.log"), at("engine.log"));
        let daemons = tokio::join!(
            Daemon::start(
                &mut registry,
                &first,
                http.get(format!("http://{REGISTRY}/v2/"))
            ),
            Daemon::start(&mut dockerd, &second, engine.get("http://engine/_ping")),
        );
        Self {
            directory,
            certificates,
            settings,
            http,
            engine,
            _daemons: daemons.into(),
        }
    }

    pub(crate) async fn push_blob(&self, repository: &str, blob: &[u8]) {
        let url = format!("http://{REGISTRY}/v2/{repository}/blobs/uploads/");
        let started = self.http.post(url).send().await.unwrap();
        let url = started.headers()[LOCATION].to_str().unwrap();
        let request = self.http.put(format!("{url}&digest={}", sha256(blob)));
        let answer = request.body(blob.to_vec()).send().await.unwrap();
        answer.error_for_status().unwrap();
    }

    /// Returns whether the registry accepts the manifest.
    pub(crate) async fn push_manifest(
        &self,
        repository: &str,
        version: &str,
        bytes: &[u8],
    ) -> bool {
        let url = format!("http://{REGISTRY}/v2/{repository}/manifests/{version}");
        let request = self.http.put(url).header("content-type", media_type(bytes));
        let answer = request.body(bytes.to_vec()).send().await.unwrap();
        answer.status().is_success()
    }

    /// Lets the engine pull an image. `login` is the header `X-Registry-Auth`.
    pub(crate) async fn pull(&self, reference: &str, login: &str) -> Result<(), String> {
        let request = self.engine.post("http://engine/images/create");
        let request = request.query(&[("fromImage", reference)]);
        let progress = send(request.header("x-registry-auth", login)).await?;
        let progress = String::from_utf8(progress).unwrap();
        let error = progress.lines().find(|line| line.contains("errorDetail"));
        error.map_or(Ok(()), |line| Err(line.to_owned()))
    }

    pub(crate) async fn inspect(&self, path: &str) -> Result<Value, String> {
        let answer = send(self.engine.get(format!("http://engine/{path}"))).await?;
        Ok(serde_json::from_slice(&answer).unwrap())
    }
}

/// Returns the body of the answer, as an error unless the request has succeeded.
pub(crate) async fn send(request: RequestBuilder) -> Result<Vec<u8>, String> {
    let answer = request.send().await.unwrap();
    match answer.status().is_success() {
        true => Ok(answer.bytes().await.unwrap().into()),
        false => Err(answer.text().await.unwrap()),
    }
}

/// Returns the media type of a manifest or an index.
pub(crate) fn media_type(document: &[u8]) -> String {
    let document: Value = serde_json::from_slice(document).unwrap_or_default();
    let kind = document.get("manifests").map_or("manifest", |_| "index");
    let stated = document["mediaType"].as_str().map(str::to_owned);
    stated.unwrap_or_else(|| format!("application/vnd.oci.image.{kind}.v1+json"))
}
