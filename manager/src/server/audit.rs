//! The layer that logs each change with its caller.
//!
//! The manager that receives a call names the user in a header, so that the leader logs the same name. Only managers can
//! make these calls on the TCP listener, so nobody else can name a user.

use std::convert::Infallible;

use futures_util::{StreamExt as _, future::Either, stream};
use http::{HeaderName, HeaderValue, Request, Response, header::USER_AGENT};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use prost::Message;
use skep_proto::{
    skep::{AccessFrame, access_request::Purpose},
    v1::{Annotations, RemoveNetworkRequest},
};
use skep_security::{CallType, Caller, Rpc};
use tonic::{Code, Status, body::Body, transport::server::UdsConnectInfo};
use tower::{ServiceExt as _, service_fn};
use tracing::info;

use super::{
    Api,
    proxy::{MAX_REQUEST_BYTES, request::read},
};

/// The header with the user for whom a manager makes a call.
pub(super) const USER: HeaderName = HeaderName::from_static("skep-user");

/// The largest number of characters of a name in the log.
const MAX_NAME: usize = 256;

/// Returns `inner` with a log of its changes.
pub(crate) fn layer(mut inner: impl Api) -> impl Api {
    service_fn(move |request: Request<Body>| {
        match Rpc::find(request.uri().path()).filter(|rpc| rpc.is_change()) {
            Some(rpc) => Either::Left(Box::pin(change(rpc, request, inner.clone()))),
            None => Either::Right(inner.call(request)),
        }
    })
}

async fn change(
    rpc: &Rpc,
    request: Request<Body>,
    inner: impl Api,
) -> Result<Response<Body>, Infallible> {
    let (mut parts, body) = request.into_parts();
    let node = parts
        .extensions
        .get::<Caller>()
        .and_then(|it| it.identity.as_ref());
    let node_id = node.map(|it| it.node_id.clone()).unwrap_or_default();
    if let Some(socket) = parts.extensions.get::<UdsConnectInfo>() {
        let user = user(socket, parts.headers.get(USER_AGENT));
        parts.headers.insert(USER, user);
    }
    let (start, body) = match start(rpc, body).await {
        Ok(read) => read,
        Err(status) => return Ok(status.into_http()),
    };
    let user = parts.headers.get(USER).and_then(|it| it.to_str().ok());
    let mut entry = Entry {
        call: rpc.method(),
        object: shortened(&object(rpc.method(), &start).unwrap_or_default()),
        caller: shortened(user.unwrap_or("unknown")),
        node_id,
        result: Code::Cancelled,
    };
    let response = inner.oneshot(Request::from_parts(parts, body)).await?;
    // Only an error comes in the headers.
    entry.result = Status::from_header_map(response.headers()).map_or(Code::Ok, |it| it.code());
    Ok(response)
}

/// Returns the first message of a request, and the whole request again.
async fn start(rpc: &Rpc, mut body: Body) -> Result<(bytes::Bytes, Body), Status> {
    if rpc.call != CallType::ClientStream {
        let whole = read(body, MAX_REQUEST_BYTES).await?;
        return Ok((whole.clone(), Body::new(Full::new(whole))));
    }
    let size = |read: &[u8]| Some(u32::from_be_bytes(*read.get(1..)?.first_chunk()?) as usize + 5);
    let mut read = Vec::new();
    while size(&read).is_none_or(|size| read.len() < size.min(MAX_REQUEST_BYTES))
        && let Some(frame) = body.frame().await
    {
        read.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    let read = bytes::Bytes::from(read);
    let first = read.slice(..size(&read).unwrap_or(0).min(read.len()));
    let frames = stream::iter([Ok(Frame::data(read))]).chain(BodyStream::new(body));
    Ok((first, Body::new(StreamBody::new(frames))))
}

/// A line of the log. It is written when this is dropped, because a change can be committed after its caller has left.
struct Entry {
    call: &'static str,
    object: String,
    caller: String,
    /// The manager on which the caller is.
    node_id: String,
    result: Code,
}

impl Drop for Entry {
    fn drop(&mut self) {
        let Self {
            call,
            object,
            caller,
            node_id,
            result,
        } = &*self;
        info!(call, object, caller, node_id, ?result, "change requested");
    }
}

/// Returns the user on the control socket, and for whom that user says it calls.
fn user(socket: &UdsConnectInfo, agent: Option<&HeaderValue>) -> HeaderValue {
    let mut text = socket
        .peer_cred
        .map_or_else(String::new, |it| format!("uid {}", it.uid()));
    if let Some(Ok(Some(caller))) = agent.map(|it| skep_model::caller::Caller::parse(it.as_bytes()))
    {
        text = format!("{text} ({caller})");
    }
    text.try_into()
        .unwrap_or(HeaderValue::from_static("unknown"))
}

/// A message of which only the first field is read.
#[derive(Clone, PartialEq, Message)]
struct First {
    #[prost(bytes = "bytes", tag = "1")]
    field: bytes::Bytes,
}

/// Returns the name of the object that a request creates, or the ID of the one that it changes.
fn object(method: &str, body: &bytes::Bytes) -> Option<String> {
    let first = |message| Some(First::decode(message).ok()?.field);
    // gRPC puts five bytes before the message.
    let request = body.slice_ref(body.get(5..)?);
    let annotations = match method {
        "EnterTask" => return Some(entering(AccessFrame::decode(request).ok()?)),
        "RemoveNetwork" => return Some(RemoveNetworkRequest::decode(request).ok()?.network_id),
        "CreateExtension" | "CreateResource" => first(request)?,
        _ if method.starts_with("Create")
            && !matches!(method, "CreateCheckpoint" | "CreateLocalVolume") =>
        {
            first(first(request)?)?
        }
        _ => return String::from_utf8(first(request)?.into()).ok(),
    };
    Some(Annotations::decode(annotations).ok()?.name)
}

/// Returns a task with what is done in it. The arguments of a command are left out, because they can be passwords.
fn entering(frame: AccessFrame) -> String {
    let purpose = match frame.request.and_then(|it| it.purpose) {
        Some(Purpose::Exec(exec)) => format!("exec {}", exec.command.first().map_or("", |it| it)),
        Some(Purpose::Download(path)) => format!("copy from {path}"),
        Some(Purpose::Upload(upload)) => format!("copy to {}", upload.path),
        Some(Purpose::Connect(0)) => "check of access".to_owned(),
        Some(Purpose::Connect(port)) => format!("port {port}"),
        _ => "unknown".to_owned(),
    };
    format!("{}: {purpose}", frame.id)
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_NAME).collect()
}
