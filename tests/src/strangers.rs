//! Attacks on a manager by clients without a certificate.
//!
//! Each attack continues until its future is dropped. It counts its actions, so that a test can check that it took
//! place.

use std::{
    io,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use h2::client::{self, SendRequest};
use http::Request;
use hyper_util::rt::TokioIo;
use prost::Message as _;
use rustls::pki_types::ServerName;
use skep_keys::{Credential, Purpose};
use skep_proto::v1::IssueNodeCertificateRequest;
use skep_security::CertificateRequest;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink},
    net::{TcpSocket, TcpStream},
    task::yield_now,
    time::{interval, sleep},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint};

use crate::control::unverified;

/// The pause after a connection was refused or closed.
const PAUSE: Duration = Duration::from_millis(10);

/// The beginning of a request. Its header announces 200,000 bytes.
static BODY: [u8; 130_000] = {
    let mut body = [b'x'; 130_000];
    [body[0], body[1], body[2], body[3], body[4]] = [0, 0, 3, 13, 64];
    body
};

const ISSUE: &str = "/docker.swarmkit.v1.NodeCA/IssueNodeCertificate";
const GET_ROOT: &str = "/docker.swarmkit.v1.CA/GetRootCACertificate";

/// The number of actions so far.
#[derive(Debug, Default)]
pub struct Tally {
    /// TCP connections without any data.
    pub silent: AtomicU64,
    /// Connections that were idle after the TLS handshake.
    pub idle: AtomicU64,
    /// Calls whose requests were never completed.
    pub unfinished: AtomicU64,
    /// Calls whose answers were not read.
    pub unread: AtomicU64,
    /// HTTP/2 frames that ignore the settings of the server.
    pub frames: AtomicU64,
    /// Nodes that have joined but never opened a session.
    pub joins: AtomicU64,
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// An attacker.
#[derive(Clone)]
pub struct Stranger {
    addr: String,
    source: Ipv4Addr,
    tls: TlsConnector,
    /// The key for the port for users.
    credential: Option<Credential>,
    /// The number of this attacker's actions.
    pub tally: Arc<Tally>,
}

impl Stranger {
    /// Creates an attacker of the manager at `addr`.
    pub fn new(addr: &str) -> anyhow::Result<Self> {
        Ok(Self {
            addr: addr.to_owned(),
            source: Ipv4Addr::LOCALHOST,
            tls: TlsConnector::from(Arc::new(unverified()?)),
            credential: None,
            tally: Arc::default(),
        })
    }

    /// Creates an attacker of the port for users, who has a key that no user has.
    pub fn with_key(credential: Credential) -> anyhow::Result<Self> {
        let mut stranger = Self::new(credential.addresses.first().context("no address")?)?;
        stranger.credential = Some(credential);
        Ok(stranger)
    }

    /// Lets the attacker connect from another address of this machine.
    #[must_use]
    pub fn from(mut self, source: Ipv4Addr) -> Self {
        self.source = source;
        self
    }

    async fn dial(&self) -> io::Result<TcpStream> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((self.source, 0).into())?;
        let addr = self.addr.parse().map_err(io::Error::other)?;
        socket.connect(addr).await
    }

    /// Opens TCP connections and sends nothing.
    pub async fn be_silent(&self, per_second: u32) {
        let mut ticks = interval(Duration::from_secs(1) / per_second);
        let mut held = FuturesUnordered::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => held.push(async {
                    if let Ok(mut stream) = self.dial().await {
                        count(&self.tally.silent);
                        // This returns when the manager closes the connection.
                        let _ = stream.read(&mut [0]).await;
                    }
                }),
                Some(()) = held.next() => {}
            }
        }
    }

    /// Keeps connections open that are idle after the TLS handshake.
    pub async fn be_idle(&self, connections: usize) {
        join_all((0..connections).map(|_| async {
            loop {
                if let Ok(mut stream) = self.connect().await {
                    count(&self.tally.idle);
                    // The manager sends its settings, and later closes the connection.
                    let _ = copy(&mut stream, &mut sink()).await;
                }
                sleep(PAUSE).await;
            }
        }))
        .await;
    }

    /// Starts as many calls as the server allows on each connection, and never completes them. Half of them have a
    /// part of their body.
    pub async fn leave_calls_unfinished(&self, connections: usize) {
        let builder = client::Builder::new();
        join_all((0..connections).map(|_| async {
            loop {
                let _ = self.unfinished(&builder).await;
                sleep(PAUSE).await;
            }
        }))
        .await;
    }

    async fn unfinished(&self, builder: &client::Builder) -> anyhow::Result<()> {
        let (mut calls, connection) = self.http(builder).await?;
        let mut open = Vec::new();
        let begin = async {
            loop {
                calls = calls.ready().await?;
                let (answer, mut body) = calls.send_request(call(ISSUE)?, false)?;
                count(&self.tally.unfinished);
                if open.len() % 2 == 0 {
                    body.send_data(Bytes::from_static(&BODY), false)?;
                }
                open.push((answer, body));
                yield_now().await;
            }
        };
        tokio::select! {
            ended = connection => ended,
            ended = begin => ended,
        }
    }

    /// Makes calls and does not read the answers.
    pub async fn leave_answers_unread(&self, connections: usize) {
        let mut builder = client::Builder::new();
        builder.initial_window_size(0);
        join_all((0..connections).map(|_| async {
            loop {
                let _ = self.unread(&builder).await;
                sleep(PAUSE).await;
            }
        }))
        .await;
    }

    async fn unread(&self, builder: &client::Builder) -> anyhow::Result<()> {
        let (mut calls, connection) = self.http(builder).await?;
        let mut open = Vec::new();
        let begin = async {
            loop {
                calls = calls.ready().await?;
                let (answer, mut body) = calls.send_request(call(GET_ROOT)?, false)?;
                body.send_data(Bytes::from_static(&[0; 5]), true)?;
                count(&self.tally.unread);
                open.push(answer);
                yield_now().await;
            }
        };
        tokio::select! {
            ended = connection => ended,
            ended = begin => ended,
        }
    }

    async fn http(
        &self,
        builder: &client::Builder,
    ) -> anyhow::Result<(
        SendRequest<Bytes>,
        impl Future<Output = anyhow::Result<()>> + use<>,
    )> {
        let stream = self.connect().await?;
        let (calls, connection) = builder.handshake(stream).await?;
        Ok((calls, async { Ok(connection.await?) }))
    }

    /// Sends more calls than the server allows, in frames of one byte, and reads nothing.
    pub async fn flood(&self, connections: usize) {
        join_all((0..connections).map(|_| async {
            loop {
                let _ = self.flooded().await;
                sleep(PAUSE).await;
            }
        }))
        .await;
    }

    async fn flooded(&self) -> io::Result<()> {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const SETTINGS: u8 = 4;
        let mut stream = self.connect().await?;
        stream
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .await?;
        stream.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
        // The HPACK encoding of the method POST, the scheme https, and the path.
        let mut headers = vec![0x83, 0x87, 0x04, ISSUE.len() as u8];
        headers.extend_from_slice(ISSUE.as_bytes());
        for call in (1_u32..).step_by(2) {
            const END_HEADERS: u8 = 4;
            let mut frames = frame(HEADERS, END_HEADERS, call, &headers);
            for _ in 0..100 {
                frames.extend(frame(DATA, 0, call, &[0]));
            }
            stream.write_all(&frames).await?;
            self.tally.frames.fetch_add(101, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Joins with a valid token, with `at_a_time` concurrent calls. None of these nodes ever opens a session.
    pub async fn join(&self, token: &str, at_a_time: usize) {
        let key = CertificateRequest::generate().unwrap();
        let request = IssueNodeCertificateRequest {
            csr: Bytes::copy_from_slice(key.csr_pem()),
            token: token.to_owned(),
            ..Default::default()
        };
        join_all((0..at_a_time).map(|_| async {
            loop {
                let _ = self.joined(&request).await;
                sleep(PAUSE).await;
            }
        }))
        .await;
    }

    async fn joined(&self, request: &IssueNodeCertificateRequest) -> anyhow::Result<()> {
        let (calls, connection) = self.http(&client::Builder::new()).await?;
        let mut message = vec![0];
        message.extend_from_slice(&(request.encoded_len() as u32).to_be_bytes());
        request.encode(&mut message)?;
        let message = Bytes::from(message);
        let join = async {
            loop {
                let mut calls = calls.clone().ready().await?;
                let (answer, mut body) = calls.send_request(call(ISSUE)?, false)?;
                body.send_data(message.clone(), true)?;
                let answer = answer.await?.into_body().data().await;
                answer.context("the manager refused")??;
                count(&self.tally.joins);
            }
        };
        tokio::select! {
            ended = connection => ended,
            ended = join => ended,
        }
    }

    /// Opens a gRPC channel to the manager.
    pub async fn channel(&self) -> anyhow::Result<Channel> {
        let stranger = self.clone();
        let dial = move |_| {
            let stranger = stranger.clone();
            async move { stranger.connect().await.map(TokioIo::new) }
        };
        let endpoint = Endpoint::from_static("http://swarm-ca");
        let channel = endpoint.connect_with_connector(tower::service_fn(dial));
        Ok(channel.await?)
    }

    /// Connects and does the TLS handshake.
    pub async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        if let Some(credential) = &self.credential {
            return skep_keys::connect(self.dial().await?, credential, Purpose::Control).await;
        }
        let stream = self.dial().await?;
        let name = ServerName::try_from("swarm-manager").map_err(io::Error::other)?;
        self.tls.connect(name, stream).await
    }
}

fn call(path: &str) -> anyhow::Result<Request<()>> {
    let request = Request::post(format!("https://swarm-manager{path}"));
    let request = request
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    Ok(request.body(())?)
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = (payload.len() as u32).to_be_bytes();
    let mut frame = length.to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}
