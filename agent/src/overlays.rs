//! Overlay networks, as far as all executors share them. [`skep_network`] does the work.

mod session;
mod withdrawal;

use std::{net::Ipv4Addr, path::Path, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ipnet::Ipv4Net;
use skep_model::overlay;
use skep_network::{Attachment, Networks, Settings, bridge::BridgeDriver};
use skep_proto::v1::{self, port_config::PublishMode};

pub(crate) use self::session::serve;
pub use self::withdrawal::Withdrawal;
use crate::{disk, executor::local::launcher::Launcher, failure::Failure};

pub(crate) const NOT_ENABLED: &str = "its program has not enabled them";

/// An overlay network of a task.
#[derive(Clone, Debug)]
pub(crate) struct Joined {
    pub(crate) id: String,
    name: String,
    pub(crate) is_ingress: bool,
    address: Ipv4Addr,
}

impl Joined {
    /// Returns the error for a node that has no overlay networks for the reason `why`.
    pub(crate) fn refusal(&self, why: &str) -> String {
        format!(
            "network {:?} is an overlay network, and this node has none: {why}",
            self.name
        )
    }

    /// Waits until the node has the network and the address of the task.
    pub(crate) async fn attachment(
        &self,
        networks: &Networks,
        task_id: &str,
    ) -> Result<Attachment, Failure> {
        let found = networks.attachment(&self.id, task_id).await;
        found.map_err(|why| {
            Failure::Temporary(format!("network {:?} is not ready: {why}", self.name))
        })
    }
}

pub(crate) fn is_overlay(attachment: &v1::NetworkAttachment) -> bool {
    let driver = attachment
        .network
        .as_ref()
        .and_then(|it| it.driver_state.as_ref());
    driver.is_some_and(|it| matches!(&*it.name, "overlay" | ""))
}

/// Returns the overlay networks of a task. The ingress network is the last, so that `eth0` leads to other services.
pub(crate) fn joined(task: &v1::Task) -> Result<Vec<Joined>, String> {
    let mut all = Vec::new();
    for attachment in task.networks.iter().filter(|it| is_overlay(it)) {
        let Some(network) = &attachment.network else {
            continue;
        };
        let annotations = network.spec().annotations();
        let name = annotations.name.clone();
        let address = attachment
            .addresses
            .iter()
            .find_map(|it| it.parse::<Ipv4Net>().ok());
        let address = address.ok_or_else(|| {
            format!("the task has no IPv4 address in the overlay network {name:?}; give the network an IPv4 subnet")
        })?;
        all.push(Joined {
            id: network.id.clone(),
            name,
            // The oldest clusters mark it with a label.
            is_ingress: network.spec().ingress
                || annotations.labels.contains_key("com.docker.swarm.internal"),
            address: address.addr(),
        });
    }
    all.sort_by_key(|it| it.is_ingress);
    let mut ports = task.endpoint.iter().flat_map(|it| &it.ports);
    match ports.find(|it| it.publish_mode() == PublishMode::Ingress) {
        Some(port) if !all.iter().any(|it| it.is_ingress) => Err(format!(
            "port {} is published by the routing mesh, but the task is not in the ingress network; publish it with \
             mode=host",
            port.target_port
        )),
        _ => Ok(all),
    }
}

/// Returns the bridge of the daemon with this state directory, or the reason why the host cannot have one.
pub(crate) fn bridge(
    state_dir: &Path,
    subnet: Option<Ipv4Net>,
) -> Result<Arc<BridgeDriver>, String> {
    let identity = disk::create_dir(state_dir).and_then(|()| disk::identity(state_dir));
    BridgeDriver::new(&identity.map_err(|error| error.to_string())?, subnet).map(Arc::new)
}

/// Returns the overlay networks of a daemon, or the reason why the host cannot have them.
pub(crate) fn networks(
    bridge: Result<Arc<BridgeDriver>, String>,
    state_dir: &Path,
    resolver: Launcher,
) -> Result<Networks, String> {
    let networks = bridge.and_then(|bridge| {
        let settings = Settings {
            state_dir: state_dir.join("network"),
            bridge,
            resolver: [vec![resolver.program.display().to_string()], resolver.args].concat(),
        };
        Networks::new(settings).map_err(|error| error.to_string())
    });
    networks
        .map_err(|why| format!("{why}, then restart swarmd"))
        .inspect_err(|reason| tracing::warn!(reason, "this node cannot have overlay networks"))
}

/// Tells the managers that the node has overlay networks, or why it has none.
pub(crate) fn describe<T>(networks: &Result<T, String>, description: &mut v1::NodeDescription) {
    let engine = description.engine.get_or_insert_default();
    match networks {
        Ok(_) => engine.plugins.push(v1::PluginDescription {
            r#type: "Network".to_owned(),
            name: overlay::PLUGIN.to_owned(),
        }),
        Err(why) => drop(
            engine
                .labels
                .insert(overlay::UNAVAILABLE.to_owned(), why.clone()),
        ),
    }
}

/// Returns the engine label with the node's key for encrypted networks, or with the reason why it has none.
pub(crate) fn encryption_label(networks: &Networks) -> (String, String) {
    match networks.public_key() {
        Ok(key) => (overlay::PUBLIC_KEY.to_owned(), BASE64_STANDARD.encode(key)),
        Err(why) => (overlay::NO_ENCRYPTION.to_owned(), why.clone()),
    }
}
