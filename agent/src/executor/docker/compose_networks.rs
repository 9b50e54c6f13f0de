//! Keeps an engine from starting the containers of an adopted project, whoever asks for that.
//!
//! A placeholder takes the name of each network of the project. It is a configuration-only network, which no container
//! can join, and which neither `docker compose down` nor `docker network prune` removes. A container without such a
//! network is connected to one that does not exist.

use std::collections::{BTreeMap, HashMap};

use bollard::{
    models::{
        ContainerSummary, ContainerSummaryStateEnum, EndpointSettings, Network,
        NetworkCreateRequest, NetworkDisconnectRequest,
    },
    query_parameters::{ListContainersOptionsBuilder, ListNetworksOptionsBuilder},
};
use skep_model::overlay::DRIVER;
use skep_proto_internal::adoption::{ComposeContainer, ComposeNetwork};

use super::{
    engine::{Engine, failure, found},
    request::Attachment,
    writers::LABEL_PROJECT,
};
use crate::executor::Failure;

/// The label of a placeholder. Its value is the name of the project.
pub(super) const LABEL_PLACEHOLDER: &str = "skep.adopted-project";
/// The name of no network. An engine lets a stopped container join it, and then refuses to start the container.
const MISSING_NETWORK: &str = "adopted-by-skep";

async fn all_containers(engine: &Engine) -> Result<Vec<ContainerSummary>, Failure> {
    let options = ListContainersOptionsBuilder::new().all(true).build();
    let listed = engine.docker().list_containers(Some(options)).await;
    listed.map_err(failure("cannot list containers"))
}

pub(super) fn endpoint<'a>(
    container: &'a ContainerSummary,
    network: &str,
) -> Option<&'a EndpointSettings> {
    let networks = container.network_settings.as_ref()?.networks.as_ref()?;
    networks.get(network)
}

fn is_among(container: &ContainerSummary, own: &[ComposeContainer]) -> bool {
    own.iter()
        .any(|known| container.id.as_ref() == Some(&known.id))
}

fn is_running(container: &ContainerSummary) -> bool {
    container.state == Some(ContainerSummaryStateEnum::RUNNING)
}

/// Whether a container needs its networks after the adoption. A finished `docker compose run` does not.
fn stays(container: &ContainerSummary, project: &str, own: &[ComposeContainer]) -> bool {
    let labels = container.labels.as_ref();
    let is_of_project = labels
        .and_then(|labels| labels.get(LABEL_PROJECT))
        .is_some_and(|name| name == project);
    !is_among(container, own) && (is_running(container) || !is_of_project)
}

/// Returns the request that creates a network again. `None` if this engine alone could not do that.
fn creation(network: Network) -> Option<NetworkCreateRequest> {
    let template = network.config_from.and_then(|config| config.network);
    let is_plain =
        network.scope.as_deref() == Some("local") && template.is_none_or(|name| name.is_empty());
    is_plain.then_some(NetworkCreateRequest {
        name: network.name?,
        driver: network.driver,
        internal: network.internal,
        attachable: network.attachable,
        ipam: network.ipam,
        enable_ipv4: network.enable_ipv4,
        enable_ipv6: network.enable_ipv6,
        options: network.options,
        labels: network.labels,
        ..Default::default()
    })
}

/// Returns the networks that Compose has created for a project, and that only the containers `own` need.
pub(crate) async fn find(
    engine: &Engine,
    project: &str,
    own: &[ComposeContainer],
) -> Result<Vec<ComposeNetwork>, Failure> {
    let filters = HashMap::from([("label", vec![format!("{LABEL_PROJECT}={project}")])]);
    let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
    let listed = engine.docker().list_networks(Some(options)).await;
    let listed = listed.map_err(failure("cannot list networks"))?;
    let mut others = all_containers(engine).await?;
    others.retain(|container| stays(container, project, own));
    let is_private = |request: &NetworkCreateRequest| {
        others
            .iter()
            .all(|other| endpoint(other, &request.name).is_none())
    };
    let requests = listed.into_iter().filter_map(creation).filter(is_private);
    let networks = requests.filter_map(|request| {
        Some(ComposeNetwork {
            creation: serde_json::to_string(&request).ok()?,
            name: request.name,
        })
    });
    Ok(networks.collect())
}

/// The kind of network that has a name now.
#[derive(PartialEq, Eq)]
enum Holder {
    Nothing,
    Placeholder,
    Project,
    Other,
}

async fn holder(engine: &Engine, project: &str, name: &str) -> Result<Holder, Failure> {
    let inspected = engine.docker().inspect_network(name, None).await;
    let labels = found(inspected, "network")?.map(|network| network.labels.unwrap_or_default());
    Ok(match labels {
        None => Holder::Nothing,
        Some(labels) if labels.contains_key(LABEL_PLACEHOLDER) => Holder::Placeholder,
        Some(labels) if labels.get(LABEL_PROJECT).is_some_and(|own| own == project) => {
            Holder::Project
        }
        Some(_) => Holder::Other,
    })
}

async fn create(engine: &Engine, request: NetworkCreateRequest) -> Result<(), Failure> {
    let what = format!("cannot create the network {}", request.name);
    let created = engine.docker().create_network(request).await;
    created.map(drop).map_err(failure(&what))
}

async fn remove(engine: &Engine, name: &str) -> Result<(), Failure> {
    found(engine.docker().remove_network(name).await, "network").map(drop)
}

/// Whether a stopped container can still join [`MISSING_NETWORK`]. One that shares the network of another cannot.
fn can_join(container: &ContainerSummary) -> bool {
    let host = container.host_config.as_ref();
    let mode = host.and_then(|host| host.network_mode.as_ref());
    mode.is_none_or(|mode| !mode.starts_with("container:"))
        && endpoint(container, MISSING_NETWORK).is_none()
}

/// Makes it impossible to start the stopped containers `own`. Returns the IDs of those without a placeholder.
pub(crate) async fn block(
    engine: &Engine,
    project: &str,
    networks: &[ComposeNetwork],
    own: &[ComposeContainer],
) -> Result<Vec<String>, Failure> {
    let mut placeholders = Vec::new();
    for ComposeNetwork { name, .. } in networks {
        let holder = holder(engine, project, name).await?;
        if holder == Holder::Project {
            remove(engine, name).await?;
        }
        if matches!(holder, Holder::Project | Holder::Nothing) {
            let placeholder = NetworkCreateRequest {
                name: name.clone(),
                config_only: Some(true),
                labels: Some([(LABEL_PLACEHOLDER.to_owned(), project.to_owned())].into()),
                ..Default::default()
            };
            create(engine, placeholder).await?;
        }
        placeholders.extend((holder != Holder::Other).then_some(name.as_str()));
    }
    let mut containers = all_containers(engine).await?;
    containers.retain(|container| {
        is_among(container, own)
            && placeholders
                .iter()
                .all(|name| endpoint(container, name).is_none())
    });
    for container in containers.iter().filter(|container| can_join(container)) {
        let attachment = Attachment {
            network: MISSING_NETWORK.to_owned(),
            endpoint: EndpointSettings::default(),
        };
        let id = container.id.as_deref().unwrap_or_default();
        engine.attach(id, attachment).await?;
    }
    Ok(Vec::from_iter(
        containers.into_iter().filter_map(|container| container.id),
    ))
}

/// Returns the running containers outside of a project that share a network with a container, and the names of those networks.
pub(super) async fn neighbours(
    engine: &Engine,
    networks: impl Iterator<Item = String>,
    own: &[String],
) -> Result<BTreeMap<String, String>, Failure> {
    let mut neighbours = BTreeMap::new();
    // These networks have no names for their containers.
    for name in networks.filter(|name| !matches!(&**name, "host" | "bridge" | "none")) {
        let inspected = engine.docker().inspect_network(&name, None).await;
        // The stack can join an overlay network of the cluster.
        let network = found(inspected, "network")?
            .filter(|network| network.driver.as_deref() != Some(DRIVER));
        let members = network
            .and_then(|network| network.containers)
            .unwrap_or_default();
        let others = members.into_iter().filter(|(id, _)| !own.contains(id));
        neighbours.extend(others.filter_map(|(_, other)| Some((other.name?, name.clone()))));
    }
    Ok(neighbours)
}

/// Creates the networks again.
pub(crate) async fn restore(
    engine: &Engine,
    project: &str,
    networks: &[ComposeNetwork],
) -> Result<(), Failure> {
    for ComposeNetwork { name, creation } in networks {
        match holder(engine, project, name).await? {
            Holder::Project | Holder::Other => continue,
            Holder::Placeholder => remove(engine, name).await?,
            Holder::Nothing => {}
        }
        let mut request: NetworkCreateRequest = serde_json::from_str(creation)
            .map_err(|error| Failure::Fatal(format!("cannot read the network {name}: {error}")))?;
        match create(engine, request.clone()).await {
            // The engine may have chosen the subnet, and given it to another network since.
            Err(Failure::Fatal(_)) => {
                request.ipam.get_or_insert_default().config = None;
                create(engine, request).await?;
            }
            created => created?,
        }
    }
    Ok(())
}

/// Connects stopped containers to the restored networks, because they refer to the earlier ones by their IDs.
/// Also disconnects them from [`MISSING_NETWORK`].
pub(crate) async fn reconnect(
    engine: &Engine,
    networks: &[ComposeNetwork],
    own: &[ComposeContainer],
) -> Result<(), Failure> {
    for ComposeContainer { id, .. } in own {
        let inspected = engine.docker().inspect_container(id, None).await;
        let details = found(inspected, "container")?.unwrap_or_default();
        if details.state.unwrap_or_default().running == Some(true) {
            continue;
        }
        let settings = details.network_settings.unwrap_or_default();
        for (network, old) in settings.networks.unwrap_or_default() {
            if network == MISSING_NETWORK {
                let request = NetworkDisconnectRequest {
                    container: id.clone(),
                    force: Some(true),
                };
                let done = engine.docker().disconnect_network(&network, request).await;
                done.map_err(failure("cannot disconnect a container"))?;
            }
            if networks.iter().all(|restored| restored.name != network) {
                continue;
            }
            let endpoint = EndpointSettings {
                ipam_config: old.ipam_config,
                links: old.links,
                mac_address: old.mac_address,
                aliases: old.aliases,
                driver_opts: old.driver_opts,
                gw_priority: old.gw_priority,
                ..Default::default()
            };
            engine.attach(id, Attachment { network, endpoint }).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_with_a_network_of_its_own_joins_the_missing_network_once() {
        for (mode, network, expected) in [
            ("host", "host", true),
            ("host", MISSING_NETWORK, false),
            ("container:vpn", "", false),
        ] {
            let container = serde_json::json!({
                "HostConfig": {"NetworkMode": mode},
                "NetworkSettings": {"Networks": {network: {}}},
            });
            let container = serde_json::from_value(container).unwrap();
            assert_eq!(can_join(&container), expected, "{container:?}");
        }
    }

    #[test]
    fn a_network_stays_for_another_projects_container_and_for_a_running_one() {
        use ContainerSummaryStateEnum::{EXITED, RUNNING};
        let own = [ComposeContainer {
            id: "db".to_owned(),
            ..Default::default()
        }];
        for (id, project, state, expected) in [
            ("db", "shop", RUNNING, false),
            ("run", "shop", EXITED, false),
            ("run", "shop", RUNNING, true),
            ("proxy", "front", EXITED, true),
        ] {
            let container = ContainerSummary {
                id: Some(id.to_owned()),
                labels: Some([(LABEL_PROJECT.to_owned(), project.to_owned())].into()),
                state: Some(state),
                ..Default::default()
            };
            assert_eq!(stays(&container, "shop", &own), expected, "{container:?}");
        }
    }
}
