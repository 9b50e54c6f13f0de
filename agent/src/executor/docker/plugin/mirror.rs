//! Gives the engine a local network for each overlay network that its containers may join.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bollard::models::{EndpointSettings, Ipam, NetworkCreateRequest, NetworkDisconnectRequest};
use skep_model::{link_local, overlay::DRIVER};
use skep_proto::{skep::OverlayNetwork, v1};
use tokio::time::{sleep, timeout};

use super::{NETWORK_OPTION, Plugin, TASK_OPTION};
use crate::{
    executor::{
        Failure,
        docker::{
            engine::{Engine, failure, found},
            request::Attachment,
        },
    },
    overlays::Joined,
};

/// The time between two comparisons. `docker network prune` can remove a network at any time.
const INTERVAL: Duration = Duration::from_secs(5);

/// A network of the engine.
struct Local {
    id: String,
    name: String,
    is_ours: bool,
    /// The ID of its overlay network.
    overlay: Option<String>,
}

impl Plugin {
    /// Waits until a task can join a network. Returns how its container does that.
    pub(in super::super) async fn prepare(
        &self,
        engine: &Engine,
        network: &Joined,
        task: &v1::Task,
    ) -> Result<Attachment, Failure> {
        network.attachment(&self.networks, &task.id).await?;
        let _lock = self.mirroring.lock().await;
        let spec = self
            .networks
            .known()
            .borrow()
            .iter()
            .flatten()
            .find(|it| it.id == network.id)
            .cloned();
        let spec =
            spec.ok_or_else(|| Failure::Temporary("a network of the task was removed".to_owned()))?;
        let block = link_local::is_blocked(task)
            .then(|| (link_local::BLOCKED.to_owned(), true.to_string()));
        let options = [(TASK_OPTION.to_owned(), task.id.clone())]
            .into_iter()
            .chain(block);
        Ok(Attachment {
            network: ensure(engine, &spec, &self.list(engine).await?).await?,
            endpoint: EndpointSettings {
                driver_opts: Some(options.collect()),
                ..Default::default()
            },
        })
    }

    /// Keeps the attachable networks on the engine, and removes those that the node no longer has.
    pub(in super::super) async fn mirror(self: Arc<Self>, engine: Engine) {
        // The engine may have deleted endpoints while the driver did not run.
        let endpoints = self.state.borrow().endpoints.clone();
        for (id, endpoint) in endpoints {
            if containers(&engine, &endpoint.network)
                .await
                .is_ok_and(|it| !it.contains_key(&id))
            {
                let _ = self.delete_endpoint(&id).await;
            }
        }
        let mut known = self.networks.known();
        loop {
            let lock = self.mirroring.lock().await;
            let wanted = known.borrow().clone();
            if let Some(wanted) = &wanted
                && let Err(error) = self.compare(&engine, wanted).await
            {
                tracing::warn!(%error, "cannot update the networks of the engine; retrying");
                drop(lock);
                sleep(INTERVAL).await;
                continue;
            }
            drop(lock);
            let _ = timeout(INTERVAL, known.wait_for(|it| *it != wanted)).await;
        }
    }

    async fn compare(&self, engine: &Engine, wanted: &[OverlayNetwork]) -> Result<(), Failure> {
        let mut kept = Vec::new();
        for local in self.list(engine).await? {
            let is_stale = local.is_ours
                && !wanted
                    .iter()
                    .any(|it| Some(&it.id) == local.overlay.as_ref());
            // The engine refuses while a container is still stopping.
            if !is_stale || engine.docker().remove_network(&local.id).await.is_err() {
                kept.push(local);
            }
        }
        // `docker run` needs the real name, so a network waits until its predecessor is gone.
        for spec in wanted
            .iter()
            .filter(|it| it.attachable && kept.iter().all(|local| local.name != it.name))
        {
            ensure(engine, spec, &[]).await?;
        }
        Ok(())
    }

    /// Removes all networks of the driver. Containers outside of services lose them and run on.
    pub(in super::super) async fn leave(&self, engine: &Engine) {
        let _lock = self.mirroring.lock().await;
        let removed = async {
            for local in self.list(engine).await?.iter().filter(|it| it.is_ours) {
                for container in containers(engine, &local.id).await?.into_values() {
                    let request = NetworkDisconnectRequest {
                        container,
                        force: Some(true),
                    };
                    let done = engine.docker().disconnect_network(&local.id, request).await;
                    done.map_err(failure("cannot disconnect a container"))?;
                }
            }
            self.compare(engine, &[]).await
        };
        if let Err(error) = removed.await {
            tracing::warn!(%error, "cannot remove the networks of the cluster from the engine");
        }
    }

    async fn list(&self, engine: &Engine) -> Result<Vec<Local>, Failure> {
        let listed = engine
            .docker()
            .list_networks(None)
            .await
            .map_err(failure("cannot list networks"))?;
        let state = self.state.borrow();
        let locals = listed.into_iter().filter_map(|it| {
            Some(Local {
                overlay: state.networks.get(it.id.as_ref()?).cloned(),
                is_ours: it.driver? == DRIVER,
                id: it.id?,
                name: it.name?,
            })
        });
        Ok(locals.collect())
    }
}

/// Returns the name of the local network for an overlay network. Creates it if it is not among `present`.
async fn ensure(
    engine: &Engine,
    spec: &OverlayNetwork,
    present: &[Local],
) -> Result<String, Failure> {
    if let Some(local) = present
        .iter()
        .find(|it| it.overlay.as_ref() == Some(&spec.id))
    {
        return Ok(local.name.clone());
    }
    // Engines reserve the name `default`.
    let is_taken = spec.name == "default" || present.iter().any(|it| it.name == spec.name);
    let name = if is_taken {
        format!("{}.{}", spec.name, spec.id)
    } else {
        spec.name.clone()
    };
    let request = NetworkCreateRequest {
        name: name.clone(),
        driver: Some(DRIVER.to_owned()),
        internal: Some(spec.internal),
        enable_ipv6: Some(false),
        // The managers give out the addresses.
        ipam: Some(Ipam {
            driver: Some("null".to_owned()),
            ..Default::default()
        }),
        options: Some([(NETWORK_OPTION.to_owned(), spec.id.clone())].into()),
        ..Default::default()
    };
    let created = engine.docker().create_network(request).await;
    created.map_err(failure(&format!(
        "cannot create network {name:?} on the engine"
    )))?;
    Ok(name)
}

/// Returns the names of the containers in a local network, by the IDs of their endpoints.
pub(super) async fn containers(
    engine: &Engine,
    network: &str,
) -> Result<HashMap<String, String>, Failure> {
    let network = found(
        engine.docker().inspect_network(network, None).await,
        "network",
    )?;
    let containers = network.and_then(|it| it.containers).unwrap_or_default();
    Ok(containers
        .into_values()
        .filter_map(|it| it.endpoint_id.zip(it.name))
        .collect())
}
