//! A gRPC client for load tests. It shares the processors with the server that it measures, so it does as little work
//! as possible: it writes HTTP/2 frames directly, and does not decode answers.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, HeaderValue, Method, Request, Uri, Version, header};
use prost::Message;

/// The size of the header before a gRPC message in bytes. It contains a compression flag and the length.
const HEADER: usize = 5;

/// An HTTP/2 connection to a control socket. Clones share it.
#[derive(Clone, Debug)]
pub struct Direct {
    requests: SendRequest<Bytes>,
}

/// A method with its headers. It can be called many times.
#[derive(Clone, Debug)]
pub struct Call {
    uri: Uri,
    headers: HeaderMap,
}

impl Call {
    /// Prepares calls of a method of the control API.
    ///
    /// # Errors
    /// When `method` is not valid in a URI.
    pub fn new(method: &str) -> anyhow::Result<Self> {
        Self::of("docker.swarmkit.v1.Control", method)
    }

    /// Like [`Self::new`], for any service.
    pub fn of(service: &str, method: &str) -> anyhow::Result<Self> {
        let uri = format!("http://localhost/{service}/{method}").parse()?;
        let headers = [
            (header::TE, "trailers"),
            (header::CONTENT_TYPE, "application/grpc"),
        ];
        let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
        Ok(Self {
            uri,
            headers: headers.into_iter().collect(),
        })
    }
}

impl Direct {
    /// Connects to a control socket. Unlike [`channel`](super::channel), this never reconnects.
    ///
    /// # Errors
    /// When no server answers.
    pub async fn connect(socket: &Path, tls: bool) -> anyhow::Result<Self> {
        let connecting = || format!("connecting to {}", socket.display());
        let stream = super::dial(socket, tls).await.with_context(connecting)?;
        let (requests, connection) = h2::client::handshake(stream)
            .await
            .with_context(connecting)?;
        // This task ends when the last clone of `requests` is dropped.
        tokio::spawn(connection);
        Ok(Self { requests })
    }

    /// Makes a call and returns the encoded answer.
    ///
    /// # Errors
    /// When the server refuses the call, or the connection breaks.
    pub async fn call(&mut self, call: &Call, message: &impl Message) -> anyhow::Result<Bytes> {
        let len = message.encoded_len();
        let mut body = BytesMut::with_capacity(HEADER + len);
        body.put_u8(0);
        body.put_u32(len.try_into()?);
        message.encode(&mut body)?;
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = call.uri.clone();
        *request.headers_mut() = call.headers.clone();

        self.requests = self.requests.clone().ready().await?;
        let (answer, mut stream) = self.requests.send_request(request, false)?;
        stream.send_data(body.freeze(), true)?;
        let (head, mut stream) = answer.await?.into_parts();
        ensure!(head.status == 200, "HTTP status {}", head.status);
        let mut answer = Bytes::new();
        while let Some(chunk) = stream.data().await {
            let chunk = chunk?;
            stream.flow_control().release_capacity(chunk.len())?;
            answer = match answer.is_empty() {
                true => chunk,
                false => [answer, chunk].concat().into(),
            };
        }
        let trailers = stream.trailers().await?;
        // If the call is refused, the status is in the headers instead of the trailers.
        succeeded(trailers.as_ref().unwrap_or(&head.headers))?;
        let complete = answer.len().checked_sub(HEADER).and_then(|len| {
            let expected = answer[1..HEADER].first_chunk().copied()?;
            (u32::from_be_bytes(expected) as usize == len).then_some(())
        });
        complete.context("the answer is not one complete message")?;
        Ok(answer.slice(HEADER..))
    }
}

/// Checks that the gRPC status is 0.
fn succeeded(headers: &HeaderMap) -> anyhow::Result<()> {
    match headers.get("grpc-status") {
        Some(status) if status == "0" => Ok(()),
        Some(status) => bail!(
            "refused with status {status:?}: {:?}",
            headers.get("grpc-message")
        ),
        None => bail!("the answer has no status"),
    }
}
