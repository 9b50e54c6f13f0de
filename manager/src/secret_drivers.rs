//! Secret drivers: plugins that provide the value of a secret for each task.
//!
//! The leader calls them with Docker's plugin protocol, which is HTTP over a socket. It searches the plugin
//! directories for each value, so a driver can be restarted or replaced at any time.
//!
//! A driver must run on the host of every manager, because each manager can become the leader. The leader
//! refuses a new secret if it cannot find the driver. Existing secrets are not affected.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Request, header};
use serde_json::{Map, Value, json};
use skep_proto::v1::{EndpointSpec, SecretSpec, Task, task_spec::Runtime};
use tokio::{
    fs::File,
    io::AsyncReadExt as _,
    net::{TcpStream, UnixStream},
    sync::Semaphore,
    time::sleep,
};

/// The directories in which Docker looks for plugins.
pub const PLUGIN_DIRS: [&str; 3] = [
    "/run/docker/plugins",
    "/etc/docker/plugins",
    "/usr/lib/docker/plugins",
];

/// Docker's name for the interface of a secret driver. The plugin reports it when it is activated.
const CAPABILITY: &str = "secretprovider";
const ACTIVATE: &str = "/Plugin.Activate";
const GET_SECRET: &str = "/SecretProvider.GetSecret";
const CONTENT_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// The largest answer in bytes. The largest secret fits in, encoded as base64.
const MAX_ANSWER_BYTES: usize = 1024 * 1024;
/// The largest size of a `.spec` file in bytes.
const MAX_ADDRESS_BYTES: u64 = 4096;
/// The largest length of a driver's error message. The remainder is cut off.
const MAX_REASON_CHARS: usize = 500;
/// The number of concurrent calls to all drivers.
const CONCURRENCY: usize = 32;
/// The pause before the next attempt to connect if the queue of the plugin's socket is full.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// The secret drivers in some directories. Clones share the limit of concurrent calls.
#[derive(Clone, Debug)]
pub struct SecretDrivers {
    dirs: Vec<PathBuf>,
    calls: Arc<Semaphore>,
}

impl SecretDrivers {
    /// Uses the drivers in these directories. The first directory that contains a driver has priority.
    ///
    /// The driver `vault` is the Unix socket `vault.sock`, or the file `vault.spec` with a URL
    /// (`unix:///path` or `tcp://host:port`). Both can also be in the subdirectory `vault`.
    pub fn new(dirs: Vec<PathBuf>) -> Self {
        Self {
            dirs,
            calls: Arc::new(Semaphore::new(CONCURRENCY)),
        }
    }

    /// Returns the value of a secret for a task. The caller must set a time limit.
    ///
    /// # Errors
    /// The reason as text.
    pub(crate) async fn value(&self, secret: &SecretSpec, task: &Task) -> Result<Bytes, String> {
        let name = secret.driver.as_ref().map_or("", |driver| &driver.name);
        let _permit = self.calls.acquire().await;
        let address = self.find(name).await?;
        if !implements(&address.call(ACTIVATE, Bytes::new()).await?) {
            return Err(format!("the plugin does not implement {CAPABILITY}"));
        }
        let question = question(secret, task).to_string();
        let value = value(&address.call(GET_SECRET, question.into()).await?)?;
        skep_model::validate::payload::secret_size(&value).map_err(|error| error.to_string())?;
        Ok(value)
    }

    /// Checks that this host has a driver with this name. Does not call the driver.
    ///
    /// # Errors
    /// A text that names the directories.
    pub(crate) async fn check(&self, name: &str) -> Result<(), String> {
        self.find(name).await.map(drop)
    }

    async fn find(&self, name: &str) -> Result<Address, String> {
        if name.is_empty() || name.starts_with('.') || name.contains(['/', '\0']) {
            return Err(format!("{name:?} cannot be the name of a plugin's file"));
        }
        for dir in self
            .dirs
            .iter()
            .flat_map(|dir| [dir.clone(), dir.join(name)])
        {
            let socket = dir.join(format!("{name}.sock"));
            if tokio::fs::try_exists(&socket).await.unwrap_or(false) {
                return Ok(Address::Unix(socket));
            }
            let spec = dir.join(format!("{name}.spec"));
            let is_file = tokio::fs::metadata(&spec)
                .await
                .is_ok_and(|it| it.is_file());
            if is_file && let Ok(file) = File::open(&spec).await {
                let mut text = String::new();
                let read = file.take(MAX_ADDRESS_BYTES).read_to_string(&mut text).await;
                let text = text.trim_start_matches('\u{feff}');
                read.map_err(|error| format!("{name}.spec cannot be read: {error}"))?;
                return Address::parse(text.trim());
            }
        }
        let dirs = self.dirs.iter().map(|dir| dir.to_string_lossy());
        Err(format!(
            "the leader has no {name}.sock and no {name}.spec in {}; run the plugin beside every manager, \
             because each may become the leader",
            dirs.collect::<Vec<_>>().join(", ")
        ))
    }
}

impl Default for SecretDrivers {
    /// Uses the drivers in Docker's own plugin directories.
    fn default() -> Self {
        Self::new(PLUGIN_DIRS.map(PathBuf::from).into())
    }
}

/// The address of a plugin.
#[derive(Debug, PartialEq, Eq)]
enum Address {
    Unix(PathBuf),
    Tcp(String),
}

impl Address {
    fn parse(url: &str) -> Result<Self, String> {
        match url.split_once("://") {
            Some(("unix", path)) if path.starts_with('/') => Ok(Self::Unix(path.into())),
            Some(("tcp", addr)) if addr.contains(':') => Ok(Self::Tcp(addr.to_owned())),
            _ => Err(format!(
                "{url:?} is not unix:///path and not tcp://host:port"
            )),
        }
    }

    /// Makes a call. Each call has its own connection, because some plugins close it after an answer.
    async fn call(&self, path: &str, body: Bytes) -> Result<Value, String> {
        let request = Request::post(path)
            .header(header::HOST, "plugin")
            .header(header::ACCEPT, CONTENT_TYPE)
            .header(header::CONTENT_TYPE, CONTENT_TYPE)
            .body(body)
            .map_err(|error| error.to_string())?;
        let failed = |error: io::Error| format!("{self} cannot be reached: {error}");
        let answer = match self {
            Self::Unix(path) => {
                let io = connect(path).await.map_err(failed)?;
                skep_security::post(io, request, MAX_ANSWER_BYTES).await
            }
            Self::Tcp(addr) => {
                let io = TcpStream::connect(addr).await.map_err(failed)?;
                skep_security::post(io, request, MAX_ANSWER_BYTES).await
            }
        };
        let answer = answer.map_err(|error| format!("{path} of {self}: {error}"))?;
        // The error must not contain the answer, because there may be a secret in it.
        serde_json::from_slice(&answer).map_err(|_| format!("{path} of {self}: not JSON"))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => path.display().fmt(f),
            Self::Tcp(addr) => f.write_str(addr),
        }
    }
}

/// Connects to a socket. Waits while its queue is full.
async fn connect(path: &Path) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(BUSY_PAUSE).await,
            done => return done,
        }
    }
}

fn implements(manifest: &Value) -> bool {
    let implemented = manifest["Implements"].as_array();
    implemented.is_some_and(|list| list.iter().any(|it| it == CAPABILITY))
}

/// Returns the request for a value. The names are those of SwarmKit, and empty fields are left out.
fn question(secret: &SecretSpec, task: &Task) -> Value {
    let service = task.service_annotations();
    let container = match &task.spec().runtime {
        Some(Runtime::Container(container)) => Some(container),
        _ => None,
    };
    let endpoint = task
        .endpoint
        .as_ref()
        .and_then(|endpoint| endpoint.spec.as_ref());
    without_empty(json!({
        "SecretName": secret.annotations().name,
        "SecretLabels": secret.annotations().labels,
        "ServiceHostname": container.map_or("", |container| &container.hostname),
        "ServiceID": task.service_id,
        "ServiceName": service.name,
        "ServiceLabels": service.labels,
        "TaskID": task.id,
        "TaskName": skep_model::task::name(task),
        "TaskImage": container.map_or("", |container| &container.image),
        "NodeID": task.node_id,
        "ServiceEndpointSpec": endpoint.map(endpoint_spec),
    }))
}

fn endpoint_spec(spec: &EndpointSpec) -> Value {
    let ports = spec.ports.iter().map(|port| {
        without_empty(json!({
            "Name": port.name,
            "Protocol": port.protocol,
            "TargetPort": port.target_port,
            "PublishedPort": port.published_port,
            "PublishMode": port.publish_mode,
        }))
    });
    let ports: Vec<_> = ports.collect();
    without_empty(json!({ "Mode": spec.mode, "Ports": ports }))
}

fn without_empty(value: Value) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let empty = |value: &Value| match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Number(number) => number.as_i64() == Some(0),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) => false,
    };
    let fields = fields.into_iter().filter(|(_, value)| !empty(value));
    Value::Object(fields.collect::<Map<_, _>>())
}

/// Returns the value in an answer.
fn value(answer: &Value) -> Result<Bytes, String> {
    match &answer["Err"] {
        Value::Null => {}
        Value::String(none) if none.is_empty() => {}
        Value::String(error) => return Err(error.chars().take(MAX_REASON_CHARS).collect()),
        _ => return Err("its Err is not a text".to_owned()),
    }
    let value = answer["Value"].as_str().unwrap_or_default();
    let value = BASE64_STANDARD.decode(value);
    value
        .map(Bytes::from)
        .map_err(|_| "its Value is not base64".to_owned())
}

#[cfg(test)]
mod tests;
