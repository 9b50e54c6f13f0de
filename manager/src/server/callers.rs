//! The layer that finds out for whom a client of the control socket calls. It adds a [`Who`] to such requests.

use std::{future::ready, sync::Arc, time::SystemTime};

use futures_util::future::Either;
use http::{Request, header::USER_AGENT};
use skep_model::{
    caller::{Caller, Visitor},
    rights::Rights,
};
use skep_store::Store;
use tonic::{Status, body::Body};
use tower::service_fn;

use super::Api;
use crate::users;

/// Somebody else than the owner of the control socket.
#[derive(Debug)]
pub(super) struct Who {
    pub rights: Rights,
    pub origin: Origin,
}

#[derive(Debug)]
pub(super) enum Origin {
    /// A user with a key.
    Port(Visitor),
    /// The clients of the Docker API or of the web page.
    Socket(Caller),
}

/// Returns `inner` for the callers that are known.
pub(crate) fn layer(store: Store, mut inner: impl Api) -> impl Api {
    service_fn(move |mut request: Request<Body>| {
        let agent = request.headers().get(USER_AGENT);
        match agent.map_or(Ok(None), |agent| identify(&store, agent.as_bytes())) {
            Ok(who) => {
                who.map(|who| request.extensions_mut().insert(Arc::new(who)));
                Either::Left(inner.call(request))
            }
            Err(refusal) => Either::Right(ready(Ok(refusal.into_http()))),
        }
    })
}

fn identify(store: &Store, agent: &[u8]) -> Result<Option<Who>, Status> {
    if let Some(visitor) = Visitor::parse(agent) {
        let user = users::verify(&store.snapshot(), &visitor, SystemTime::now());
        return Ok(Some(Who {
            rights: Rights::of_user(&visitor.name, user.map_err(Status::unauthenticated)?),
            origin: Origin::Port(visitor),
        }));
    }
    let caller = Caller::parse(agent).map_err(Status::invalid_argument)?;
    Ok(caller.map(|caller| Who {
        rights: Rights::of_socket(&caller.access),
        origin: Origin::Socket(caller),
    }))
}
