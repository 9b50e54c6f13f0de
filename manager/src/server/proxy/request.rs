//! The request that is sent to the leader.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Uri};
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use skep_security::{Caller, forward_headers};
use tonic::{Status, body::Body};

use super::Listener;

/// The metadata key under which every manager that forwards a call adds its ID. The name is SwarmKit's.
pub(super) const REDIRECT: &str = "redirect";

/// The number of managers that may forward a call. There can be several while the leader changes. Managers
/// with wrong addresses could forward a call in circles.
pub(super) const MAX_REDIRECTS: usize = 3;

/// Adds metadata that names the caller and this manager. A call from the control socket is the manager's
/// own. Returns the caller, and removes it from the request.
///
/// # Errors
/// `ResourceExhausted` if too many managers have forwarded the call.
#[allow(clippy::result_large_err)] // The error is sent as the response.
pub(super) fn mark(
    listener: Listener,
    own_id: &str,
    request: &mut Request<Body>,
) -> Result<Option<Caller>, Status> {
    let caller = request.extensions().get::<Caller>().cloned();
    *request.extensions_mut() = http::Extensions::default();
    let headers = request.headers_mut();
    match (listener, &caller) {
        (Listener::Remote, Some(caller)) => {
            if caller.forwarded_by.is_none() {
                headers.remove(REDIRECT);
            }
            forward_headers(caller, headers);
        }
        _ => {
            headers.remove(REDIRECT);
            strip(headers);
        }
    }
    let redirects = headers.get_all(REDIRECT).iter().count();
    if redirects >= MAX_REDIRECTS {
        let text = format!(
            "no leader was found within {redirects} redirects; managers may advertise each other's \
             addresses"
        );
        return Err(Status::resource_exhausted(text));
    }
    if let Ok(own_id) = HeaderValue::from_str(own_id) {
        headers.append(REDIRECT, own_id);
    }
    Ok(caller)
}

/// Removes metadata that names another caller.
fn strip(headers: &mut HeaderMap) {
    let nobody = Caller {
        identity: None,
        remote_addr: String::new(),
        forwarded_by: None,
    };
    forward_headers(&nobody, headers);
    for name in [
        "forwarded_cert",
        "forwarded_cert_cn",
        "forwarded_cert_org",
        "remote_addr",
    ] {
        headers.remove(name);
    }
}

/// Reads a complete request of at most `limit` bytes.
pub(in crate::server) async fn read(body: Body, limit: usize) -> Result<Bytes, Status> {
    match Limited::new(body, limit).collect().await {
        Ok(read) => Ok(read.to_bytes()),
        Err(err) if err.is::<LengthLimitError>() => Err(Status::resource_exhausted(format!(
            "the request is too large: at most {limit} bytes are accepted"
        ))),
        Err(err) => Err(Status::invalid_argument(format!(
            "the request cannot be read: {err}"
        ))),
    }
}

/// Creates a request again from its parts.
pub(super) fn rebuild(parts: &http::request::Parts, body: Bytes) -> Request<Body> {
    let mut request = Request::new(Body::new(Full::new(body)));
    *request.method_mut() = parts.method.clone();
    *request.uri_mut() = Uri::from_static("/");
    if let Some(path) = parts.uri.path_and_query() {
        *request.uri_mut() = Uri::from(path.clone());
    }
    *request.headers_mut() = parts.headers.clone();
    *request.extensions_mut() = parts.extensions.clone();
    request
}

#[cfg(test)]
mod tests {
    use super::{super::tests::heartbeat, *};

    #[test]
    fn redirects_are_counted_and_clients_cannot_claim_any() {
        let redirects = |request: &Request<Body>| {
            let all = request.headers().get_all(REDIRECT).iter();
            all.map(|id| id.to_str().unwrap().to_owned())
                .collect::<Vec<_>>()
        };
        for (listener, forwarded_by, expected) in [
            (Listener::Remote, None, vec!["m1"]),
            (Listener::Remote, Some("m2"), vec!["m2", "m1"]),
            (Listener::Socket, None, vec!["m1"]),
        ] {
            let mut request = heartbeat(forwarded_by);
            let headers = request.headers_mut();
            headers.append(REDIRECT, HeaderValue::from_static("m2"));
            mark(listener, "m1", &mut request).unwrap();
            assert_eq!(redirects(&request), expected, "{listener:?}");
        }
    }
}
