//! Secret drivers: plugins that provide the value of a secret for each task.
//!
//! The leader calls them with Docker's plugin protocol, which is HTTP over a socket. It searches the plugin
//! directories for each value, so a driver can be restarted or replaced at any time.
//!
//! A driver must run on the host of every manager, because each manager can become the leader. The leader
//! refuses a new secret if it cannot find the driver. Existing secrets are not affected.

use std::{path::PathBuf, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use skep_proto::v1::{EndpointSpec, SecretSpec, task_spec::Runtime};
use skep_security::{PLUGIN_DIRS, Plugin};
use skep_store::Task;
use tokio::sync::Semaphore;

/// Docker's name for the interface of a secret driver. The plugin reports it when it is activated.
const CAPABILITY: &str = "secretprovider";
const GET_SECRET: &str = "/SecretProvider.GetSecret";
/// The number of concurrent calls to all drivers.
const CONCURRENCY: usize = 32;

/// The secret drivers in some directories. Clones share the limit of concurrent calls.
#[derive(Clone, Debug)]
pub struct SecretDrivers {
    dirs: Vec<PathBuf>,
    calls: Arc<Semaphore>,
}

impl SecretDrivers {
    /// Uses the drivers that [`Plugin::find`] finds in these directories.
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
        let plugin = self.find(name)?;
        if !plugin.implements(CAPABILITY).await? {
            return Err(format!("the plugin does not implement {CAPABILITY}"));
        }
        let answer = plugin.call(GET_SECRET, Some(question(secret, task)));
        let value = value(&answer.await?)?;
        skep_model::validate::payload::secret_size(&value).map_err(|error| error.to_string())?;
        Ok(value)
    }

    /// Checks that this host has a driver with this name. Does not call the driver.
    ///
    /// # Errors
    /// A text that names the directories.
    pub(crate) fn check(&self, name: &str) -> Result<(), String> {
        self.find(name).map(drop)
    }

    fn find(&self, name: &str) -> Result<Plugin, String> {
        if let Some(plugin) = Plugin::find(&self.dirs, name)? {
            return Ok(plugin);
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
        "TaskName": task.names().full(),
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
    let value = answer["Value"].as_str().unwrap_or_default();
    let value = BASE64_STANDARD.decode(value);
    value
        .map(Bytes::from)
        .map_err(|_| "its Value is not base64".to_owned())
}

#[cfg(test)]
mod tests;
