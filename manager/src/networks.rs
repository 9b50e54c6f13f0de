//! The networks that every cluster has: the ingress network, and those that exist on each node.

use skep_model::labels::{HAD_INGRESS, PREDEFINED};
use skep_orchestrator::networks::is_ingress;
use skep_proto::{
    id,
    v1::{Annotations, Cluster, Driver, Network, NetworkSpec},
};
use skep_store::{By, Error, Object as _, Tx};

/// The names of the predefined networks, which are also the names of their drivers.
const LOCAL: [&str; 2] = ["bridge", "host"];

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

/// Creates the predefined networks, and the ingress network of a cluster that the first release has founded.
///
/// Such a cluster lacks the predefined networks, or is older than they are. A label on one of them prevents that the
/// ingress network returns after a user has removed it.
pub(crate) fn add_missing(tx: &mut Tx, cluster_id: &str) -> Result<(), Error> {
    let has_none = tx.find::<Network>(By::All).next().is_none();
    for network in predefined() {
        if tx
            .find::<Network>(By::name(network.name()))
            .next()
            .is_none()
        {
            tx.create(network)?;
        }
    }
    let host = tx
        .find::<Network>(By::name("host"))
        .find(|it| is_predefined(it));
    let (Some(host), Some(cluster)) = (host, tx.get::<Cluster>(cluster_id)) else {
        return Ok(());
    };
    let [founded, completed] =
        [cluster.meta(), host.meta()].map(|it| it.created_at.unwrap_or_default().seconds);
    let mut host = Network::clone(host);
    let labels = &mut host.spec_mut().annotations_mut().labels;
    if (completed <= founded + 1 && !has_none)
        || labels
            .insert(HAD_INGRESS.to_owned(), "true".to_owned())
            .is_some()
    {
        return Ok(());
    }
    tx.update(host)?;
    if !tx
        .find::<Network>(By::All)
        .any(|it| is_ingress(it) || it.name() == "ingress")
    {
        tx.create(ingress())?;
    }
    Ok(())
}

/// Creates the objects for the predefined networks, which exist on every Docker engine.
pub(crate) fn predefined() -> impl Iterator<Item = Network> {
    LOCAL.into_iter().map(|name| Network {
        id: id::random(),
        spec: Some(NetworkSpec {
            annotations: Some(Annotations {
                name: name.to_owned(),
                labels: [(PREDEFINED.to_owned(), "true".to_owned())].into(),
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
    labels.contains_key(PREDEFINED)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicI64, Ordering};

    use skep_orchestrator::networks::is_node_local;
    use skep_proto::Timestamp;

    use super::*;

    #[tokio::test]
    async fn only_an_upgraded_cluster_gets_an_ingress_network_and_only_once() {
        static NOW: AtomicI64 = AtomicI64::new(0);
        // The time after which an earlier version has added the predefined networks, if one has.
        for (upgraded_after, expected) in [
            (Some(0), [false, false]),
            (Some(3600), [true, false]),
            (None, [true, false]),
        ] {
            let store = skep_store::testing::leading(|| Timestamp {
                seconds: NOW.load(Ordering::Relaxed),
                nanos: 0,
            });
            let cluster = Cluster {
                id: "c".to_owned(),
                ..Default::default()
            };
            store.update(|tx| tx.create(cluster)).await.unwrap();
            NOW.fetch_add(upgraded_after.unwrap_or(0), Ordering::Relaxed);
            for network in predefined().filter(|_| upgraded_after.is_some()) {
                store.update(|tx| tx.create(network)).await.unwrap();
            }
            for expected in expected {
                store.update(|tx| add_missing(tx, "c")).await.unwrap();
                let found = store
                    .snapshot()
                    .all::<Network>()
                    .find(|it| is_ingress(it))
                    .cloned();
                assert_eq!(found.is_some(), expected);
                if let Some(network) = found {
                    store
                        .update(|tx| tx.remove::<Network>(&network.id))
                        .await
                        .unwrap();
                }
            }
        }
    }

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
