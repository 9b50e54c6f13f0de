//! The calls of a user, on their way from the port to the layers of the control socket.

use std::sync::Arc;

use http::{
    HeaderValue, Method, Request, Response,
    header::{CONTENT_TYPE, TE, USER_AGENT},
};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioIo;
use skep_model::{caller::Visitor, quorum};
use skep_proto::{ALLOW_DAMAGED, MARK_REPLAY, known};
use skep_security::{Rpc, UserStream};
use tokio::sync::Semaphore;
use tonic::{Status, body::Body};
use tower::ServiceExt as _;

use crate::server::{BoxedApi, for_users};

/// The only headers of a client that are passed on. Others would name the caller.
const KEPT_HEADERS: [&str; 4] = [
    ALLOW_DAMAGED,
    MARK_REPLAY,
    known::VERSION,
    quorum::IGNORE_KEY,
];

/// Serves a connection until its client closes it. Each call has one of `permits` while it holds a message in memory.
pub(super) async fn serve(
    stream: UserStream,
    visitor: &Visitor,
    api: BoxedApi,
    permits: Arc<Semaphore>,
) {
    let Ok(agent) = HeaderValue::try_from(visitor.user_agent()) else {
        return;
    };
    let service = service_fn(move |call: Request<Incoming>| {
        let (call, api, permits) = (
            cleaned(call.map(Body::new), agent.clone()),
            api.clone(),
            permits.clone(),
        );
        async move {
            let Some(rpc) = Rpc::find(call.uri().path()) else {
                return Ok(Status::unimplemented(
                    "this manager does not support the call; upgrade swarmd on it",
                )
                .into_http());
            };
            let permit = permits.acquire_owned().await;
            let response: Response<Body> = api.oneshot(call).await?;
            let keep = move |frame| {
                let _ = &permit;
                frame
            };
            Ok::<_, std::convert::Infallible>(match rpc.is_stream() {
                true => response,
                false => response.map(|body| Body::new(body.map_frame(keep))),
            })
        }
    });
    // The end of a connection needs no action.
    let _ = for_users()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

fn cleaned(call: Request<Body>, agent: HeaderValue) -> Request<Body> {
    let (theirs, body) = call.into_parts();
    let mut call = Request::new(body);
    (*call.method_mut(), *call.uri_mut()) = (Method::POST, theirs.uri);
    let headers = call.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.insert(TE, HeaderValue::from_static("trailers"));
    headers.insert(USER_AGENT, agent);
    for name in KEPT_HEADERS {
        if let Some(value) = theirs.headers.get(name) {
            headers.insert(name, value.clone());
        }
    }
    call
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_commands_pass_and_other_headers_do_not() {
        for (name, passes) in [
            (ALLOW_DAMAGED, true),
            (quorum::IGNORE_KEY, true),
            ("skep-user", false),
        ] {
            let call = Request::post("/").header(name, "1").body(Body::empty());
            let call = cleaned(call.unwrap(), HeaderValue::from_static("agent"));
            assert_eq!(call.headers().contains_key(name), passes, "{name}");
        }
    }
}
