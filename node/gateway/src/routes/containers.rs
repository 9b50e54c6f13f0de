//! The containers and images of a node without an engine. They can be looked at and entered, but only their services
//! change them.

mod describe;
pub(crate) mod exec;
mod images;
mod list;
mod stats;

use std::{collections::HashMap, sync::Arc};

use axum::{extract::Request, response::Response};
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use skep_images::{ImageConfig, Store};
use skep_model::{node_container::NodeContainer, task};

pub(super) use self::describe::{Container, Phase};
use crate::{
    convert::task::container_id, error::Error, local::NodeContainers, peer::Peer, request::Query,
    response::json, shared::Shared,
};

/// The answer to a change of a container.
const UNCHANGEABLE: &str = "the containers of this node belong to services and no Docker engine runs them, so this socket only \
                            serves ps, inspect, logs, stats, exec, events, images and login; use `docker service update \
                            --force` to restart tasks, `swarmctl cp` for files, and `swarmd image` for images";

/// The ID and the settings of an image. They are empty if the node no longer has it.
type Image = Arc<(String, ImageConfig)>;

/// Finds the images of containers, each name only once.
pub(super) struct Images {
    store: Store,
    known: HashMap<String, Image>,
}

impl Images {
    pub(super) fn of(node: &dyn NodeContainers) -> Self {
        let (store, known) = (node.images(), HashMap::new());
        Self { store, known }
    }

    /// Adds its image to a container.
    pub(super) async fn complete(&mut self, container: NodeContainer) -> Container {
        let spec = skep_model::service::container(container.task.spec());
        let name = spec.map_or("", |it| &it.image);
        if !self.known.contains_key(name) {
            let found = self.store.get(name).await.ok().flatten();
            let image = found.map(|it| (it.id().to_owned(), it.config().clone()));
            self.known
                .insert(name.to_owned(), Arc::new(image.unwrap_or_default()));
        }
        let image = Arc::clone(&self.known[name]);
        Container::new(container, image)
    }
}

/// Finds a container by its name, or by the beginning of its ID.
///
/// Programs such as the agent of Portainer find their own container by their host name, which is the ID of the task.
/// For other clients, that ID must name no container, or `docker inspect` would never ask for the task.
async fn find(node: &dyn NodeContainers, wanted: &str, peer: Peer) -> Result<Container, Error> {
    let mut all = node.list().await;
    all.retain(|it| {
        task::name(&it.task) == wanted.trim_start_matches('/')
            || (it.task.id == wanted && it.process.is_some_and(|(pid, _)| peer.is_beside(pid)))
            || (!wanted.is_empty() && container_id(&it.task.id).starts_with(wanted))
    });
    match (all.pop(), all.is_empty()) {
        (Some(only), true) => Ok(Images::of(node).complete(only).await),
        (Some(_), false) => Err(Error::invalid(format!(
            "multiple IDs found with provided prefix: {wanted}"
        ))),
        (None, _) => Err(Error::new(
            StatusCode::NOT_FOUND,
            format!("No such container: {wanted}"),
        )),
    }
}

/// Answers a request that is not for the cluster.
pub async fn answer(
    shared: &Shared,
    node: Arc<dyn NodeContainers>,
    request: Request,
) -> Result<Response, Error> {
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let path = percent_decode_str(request.uri().path())
        .decode_utf8_lossy()
        .into_owned();
    let parts: Vec<_> = path.split('/').skip(1).collect();
    let peer: Peer = request.extensions().get().copied().unwrap_or_default();
    match (request.method().clone(), &parts[..]) {
        (Method::GET, ["containers", "json"]) => list::list(&*node, &query).await,
        (Method::GET, ["containers", id @ .., "json"]) => Ok(json(
            StatusCode::OK,
            &find(&*node, &id.join("/"), peer).await?.details(),
        )),
        (Method::GET, ["containers", id, "logs"]) => {
            let container = find(&*node, id, peer).await?;
            super::logs::of_container(&*node, &container.local.task.id, container.spec.tty, &query)
                .await
        }
        (Method::GET, ["containers", id, "stats"]) => {
            let container = find(&*node, id, peer).await?;
            Ok(stats::stream(node, container, &query))
        }
        (Method::POST, ["containers", id, "exec"]) => {
            shared
                .execs
                .create(&find(&*node, id, peer).await?, request)
                .await
        }
        (Method::POST, ["exec", id, "start"]) => shared.execs.start(&*node, id, request).await,
        (Method::POST, ["exec", id, "resize"]) => shared.execs.resize(id, &query).await,
        (Method::GET, ["exec", id, "json"]) => shared.execs.inspect(id),
        (Method::GET, ["images", "json"]) => images::list(&node.images(), &query).await,
        (Method::GET, ["images", name @ .., "json"]) => {
            images::inspect(&node.images(), &name.join("/")).await
        }
        // `docker inspect` asks for each kind of object.
        (Method::GET, ["plugins", .., "json"]) => {
            Err(Error::new(StatusCode::NOT_FOUND, "plugin not found"))
        }
        (_, [kind, ..]) => {
            let is_local = ["containers", "images"].contains(kind);
            let answer = shared.engine.forward(request).await;
            answer.map_err(|error| match is_local {
                true => Error::unimplemented(UNCHANGEABLE),
                false => error,
            })
        }
        (_, []) => Err(Error::no_page()),
    }
}
