//! The networks that every cluster has: the ingress network, and those that exist on each node.

use skep_proto::{
    id,
    v1::{Annotations, Driver, Network, NetworkSpec},
};

/// The label of networks that exist on each node without the cluster. Docker engines look for it and use their own
/// network with this name.
pub(crate) const PREDEFINED_LABEL: &str = "com.docker.swarm.predefined";

/// The names of the predefined networks, which are also the names of their drivers.
const PREDEFINED: [&str; 2] = ["bridge", "host"];

/// Creates the ingress network of a new cluster. The allocator chooses its subnet.
pub(crate) fn ingress() -> Network {
    Network {
        id: id::random(),
        spec: Some(NetworkSpec {
            annotations: Some(Annotations {
                name: "ingress".to_owned(),
                ..Default::default()
            }),
            ingress: true,
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// Creates the objects for the predefined networks, which exist on every Docker engine.
pub(crate) fn predefined() -> impl Iterator<Item = Network> {
    PREDEFINED.into_iter().map(|name| Network {
        id: id::random(),
        spec: Some(NetworkSpec {
            annotations: Some(Annotations {
                name: name.to_owned(),
                labels: [(PREDEFINED_LABEL.to_owned(), "true".to_owned())].into(),
                ..Default::default()
            }),
            driver_config: Some(Driver {
                name: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    })
}

/// Whether the network exists on each node without the cluster.
pub(crate) fn is_predefined(network: &Network) -> bool {
    let labels = &network.spec().annotations().labels;
    labels.contains_key(PREDEFINED_LABEL)
}

#[cfg(test)]
mod tests {
    use skep_orchestrator::networks::{is_ingress, is_node_local};

    use super::*;

    #[test]
    fn engines_find_their_own_networks_by_name_and_label() {
        let names = predefined().map(|network| {
            assert!(is_predefined(&network) && is_node_local(&network));
            let spec = network.spec();
            let driver = spec.driver_config.as_ref().unwrap();
            assert_eq!(driver.name, spec.annotations().name);
            spec.annotations().name.clone()
        });
        assert_eq!(names.collect::<Vec<_>>(), ["bridge", "host"]);
        assert!(is_ingress(&ingress()) && !is_predefined(&ingress()));
    }
}
