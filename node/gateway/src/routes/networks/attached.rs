//! The networks of the cluster that the containers of a node without an engine are in. A worker knows no others.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use skep_model::{node_container::NodeContainer, task};
use skep_proto::v1::Network;

use crate::{convert::task::container_id, shared::Shared};

/// The containers of this node that run.
pub(super) struct Attached(Vec<NodeContainer>);

impl Attached {
    /// Reads the containers. There are none if the node has an engine, or if its clients may not see them.
    pub(super) async fn read(shared: &Shared) -> Self {
        let mut containers = match shared.containers().await {
            Some(node) => node.list().await,
            None => Vec::new(),
        };
        containers.retain(|it| it.process.is_some());
        Self(containers)
    }

    /// Returns each of their networks once.
    pub(super) fn networks(&self) -> Vec<Network> {
        let attachments = self.0.iter().flat_map(|it| &it.task.networks);
        let networks = attachments.filter_map(|it| it.network.as_ref());
        let networks = BTreeMap::from_iter(networks.map(|it| (&it.id, it)));
        networks.into_values().cloned().collect()
    }

    /// Returns the containers in a network, as an engine describes them.
    pub(super) fn containers(&self, network_id: &str) -> Value {
        let entries = self.0.iter().filter_map(|NodeContainer { task, .. }| {
            let mut attachments = task.networks.iter();
            let attachment =
                attachments.find(|it| it.network.as_ref().is_some_and(|it| it.id == network_id))?;
            let address = attachment.addresses.first().map_or("", |it| it);
            let entry =
                json!({"Name": task::name(task), "IPv4Address": address, "IPv6Address": ""});
            Some((container_id(&task.id), entry))
        });
        Map::from_iter(entries).into()
    }
}
