//! The routes of the API. There is one module for each object.

mod configs;
pub(crate) mod containers;
mod disk_usage;
mod distribution;
mod events;
mod logs;
mod names;
mod networks;
mod node_volumes;
mod nodes;
mod secrets;
pub(crate) mod services;
mod swarm;
mod system;
mod tasks;
mod volumes;

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::HttpBody as _,
    extract::{Request, State},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
    routing::{delete, get, post},
};
use http::StatusCode;
use tokio::{sync::Semaphore, time::timeout};

use crate::{error::Error, shared::Shared, unread};

/// The time limit for a request that concerns the cluster, until its response begins. It includes sending the body and
/// waiting for a manager that is starting.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The size in bytes above which a request body counts as large. A body of unknown size also counts as large.
const SMALL_BODY_BYTES: u64 = 64 * 1024;

/// The number of requests with large bodies at a time. Others wait. Without this limit, slow clients could fill the
/// memory with bodies that have not arrived completely.
const LARGE_BODIES: usize = 16;

/// The memory that the clients of one gateway share. Each gateway has its own, so a team cannot block the operator.
struct Budget {
    large_bodies: Semaphore,
    unread_pieces: Arc<Semaphore>,
}

impl Budget {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            large_bodies: Semaphore::new(LARGE_BODIES),
            unread_pieces: Arc::new(Semaphore::new(unread::PIECES)),
        })
    }
}

/// Returns the routes. Requests that match no route go to the Docker engine.
pub fn router(shared: Arc<Shared>) -> Router {
    Router::new()
        .route("/_ping", get(system::ping))
        .route("/version", get(system::version))
        .route("/info", get(system::info))
        .route("/system/df", get(disk_usage::show))
        .route("/events", get(events::stream))
        .route("/distribution/{*path}", get(distribution::inspect))
        .route("/auth", post(distribution::log_in))
        .route("/swarm", get(swarm::inspect))
        .route("/swarm/init", post(swarm::init))
        .route("/swarm/join", post(swarm::join))
        .route("/swarm/leave", post(swarm::leave))
        .route("/swarm/update", post(swarm::update))
        .route("/swarm/unlockkey", get(swarm::unlock_key))
        .route("/swarm/unlock", post(swarm::unlock))
        .route("/nodes", get(nodes::list))
        .route("/nodes/{id}", get(nodes::inspect).delete(nodes::remove))
        .route("/nodes/{id}/update", post(nodes::update))
        .route("/services", get(services::list))
        .route("/services/create", post(services::create))
        .route(
            "/services/{id}",
            get(services::inspect).delete(services::remove),
        )
        .route("/services/{id}/update", post(services::update))
        .route("/services/{id}/logs", get(logs::of_service))
        .route("/tasks", get(tasks::list))
        .route("/tasks/{id}", get(tasks::inspect))
        .route("/tasks/{id}/logs", get(logs::of_task))
        .route("/secrets", get(secrets::list))
        .route("/secrets/create", post(secrets::create))
        .route(
            "/secrets/{id}",
            get(secrets::inspect).delete(secrets::remove),
        )
        .route("/secrets/{id}/update", post(secrets::update))
        .route("/configs", get(configs::list))
        .route("/configs/create", post(configs::create))
        .route(
            "/configs/{id}",
            get(configs::inspect).delete(configs::remove),
        )
        .route("/configs/{id}/update", post(configs::update))
        .route("/networks", get(networks::list))
        .route("/networks/create", post(networks::create))
        .route("/networks/{id}", get(networks::inspect))
        .route("/networks/{id}", delete(networks::remove))
        .route("/volumes", get(volumes::list))
        .route("/volumes/create", post(volumes::create))
        .route(
            "/volumes/{name}",
            get(volumes::inspect)
                .put(volumes::update)
                .delete(volumes::remove),
        )
        // Layers apply only to the routes above. Requests that are forwarded to the engine have no timeout.
        .route_layer(from_fn_with_state(Budget::new(), limit))
        .route("/volumes/prune", post(node_volumes::prune))
        .fallback(forward)
        .method_not_allowed_fallback(forward)
        .with_state(shared)
}

/// Sends a request that no handler serves to the engine, or to the node's own containers.
async fn forward(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let answer = match shared
        .containers()
        .await
        .filter(|_| shared.engine.check(&request).is_ok())
    {
        Some(node) => timeout(TIMEOUT, containers::answer(&shared, node, request))
            .await
            .unwrap_or_else(|_| {
                Err(Error::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("the node did not answer within {TIMEOUT:?}"),
                ))
            }),
        None => shared.engine.forward(request).await,
    };
    answer.unwrap_or_else(Error::into_response)
}

/// Applies the request timeout and the shared memory budget.
async fn limit(State(budget): State<Arc<Budget>>, request: Request, next: Next) -> Response {
    let answer = async {
        let size = request.body().size_hint().upper();
        let _slot = match size.is_some_and(|size| size <= SMALL_BODY_BYTES) {
            true => None,
            false => budget.large_bodies.acquire().await.ok(),
        };
        unread::limit(&budget.unread_pieces, next.run(request).await).await
    };
    match timeout(TIMEOUT, answer).await {
        Ok(response) => response,
        Err(_) => {
            let message = format!("the cluster did not answer within {TIMEOUT:?}");
            Error::new(StatusCode::SERVICE_UNAVAILABLE, message).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, Bytes};
    use futures_util::stream;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn few_large_bodies_are_read_at_a_time() {
        let budget = Budget::new();
        let router = Router::new()
            .route("/", post(async |_: Bytes| ()))
            .route_layer(from_fn_with_state(budget.clone(), limit));
        let send = |body: Body| {
            let request = Request::post("/").body(body).unwrap();
            router.clone().oneshot(request)
        };
        // These clients never send anything.
        let silent = || Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        let mut waiting = Vec::new();
        for _ in 0..LARGE_BODIES {
            waiting.push(tokio::spawn(send(silent())));
        }
        while budget.large_bodies.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(send(Body::from("small")).await.unwrap().status(), 200);
        let large = || send(Body::from(vec![0; 100_000]));
        assert!(timeout(Duration::from_millis(20), large()).await.is_err());
        for client in waiting {
            client.abort();
        }
        assert_eq!(large().await.unwrap().status(), 200);
    }
}
