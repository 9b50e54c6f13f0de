use std::sync::Arc;

use hyper_util::rt::TokioIo;
use skep_proto::v1::{
    HealthCheckRequest, health_client::HealthClient, health_server::HealthServer,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::UnixStream,
};
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint, Server};

use super::*;
use crate::{
    Role, RootCa, ServerName,
    testing::{Serving, TestHealth, credentials, serve_health},
    tls::config::unverified_client,
};

fn manager() -> Tls {
    Tls::new(credentials(
        &RootCa::generate().unwrap(),
        "m1",
        Role::Manager,
    ))
}

async fn check(channel: Channel) -> i32 {
    let mut client = HealthClient::new(channel);
    client
        .check(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner()
        .status
}

#[tokio::test]
async fn silent_and_talkative_strangers_hold_up_nobody() {
    let tls = manager();
    let (addr, _serving) = serve_health(tls.clone()).await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(addr).await.unwrap());
    }
    let mut http = TcpStream::connect(addr).await.unwrap();
    http.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let channel = tls.channel(&addr.to_string(), ServerName::Manager).unwrap();
    assert_eq!(check(channel).await, 1);
    // The client receives an alert, and the connection ends.
    let mut answer = Vec::new();
    http.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer.first(), Some(&21), "a TLS alert");
}

#[tokio::test]
async fn only_a_manager_that_asks_for_it_gets_a_connection_for_raft() {
    let ca = RootCa::generate().unwrap();
    let tls = |role| Tls::new(credentials(&ca, "n1", role));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let mut incoming = tls_incoming(listener, tls(Role::Manager));
    for (channel, is_for_raft) in [
        (tls(Role::Manager).raft_channel(&addr), true),
        (
            tls(Role::Manager).channel(&addr, ServerName::Manager),
            false,
        ),
        (tls(Role::Worker).raft_channel(&addr), false),
    ] {
        tokio::select! {
            accepted = incoming.next() => assert_eq!(accepted.unwrap().unwrap().is_for_raft(), is_for_raft),
            _ = check(channel.unwrap()) => unreachable!("nothing serves the connection"),
        }
    }
}

#[tokio::test]
async fn a_connection_stays_if_the_other_runtime_has_ended() {
    let tls = manager();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let other = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let ended = other.handle().clone();
    other.shutdown_background();
    let incoming = tls_incoming(listener, tls.clone()).map(move |accepted| {
        let mut stream = accepted?;
        stream.move_to(&ended).unwrap_err();
        Ok::<_, io::Error>(stream)
    });
    let server = Server::builder().add_service(HealthServer::new(TestHealth));
    tokio::select! {
        ended = server.serve_with_incoming(incoming) => unreachable!("{ended:?}"),
        status = check(tls.raft_channel(&addr).unwrap()) => assert_eq!(status, 1),
    }
}

/// One source takes all slots of every stage. A node from the same source still gets through.
#[tokio::test]
async fn idle_strangers_make_room_for_a_node() {
    const PENDING: usize = 32;
    let tls = manager();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let incoming = tls_incoming_of(PENDING, listener, tls.clone());
    let server = Server::builder().add_service(HealthServer::new(TestHealth));
    let _serving = Serving(tokio::spawn(async move {
        server.serve_with_incoming(incoming).await.unwrap();
    }));
    let mut strangers = Vec::new();
    for number in 0..PENDING {
        let mut stranger = TcpStream::connect(addr).await.unwrap();
        if number % 2 == 0 {
            stranger.write_all(&[22]).await.unwrap();
        }
        strangers.push(stranger);
    }
    let connector = TlsConnector::from(unverified_client().unwrap());
    let mut idle = Vec::new();
    for _ in 0..=PENDING / 2 {
        let stranger = TcpStream::connect(addr).await.unwrap();
        let name = "swarm-ca".try_into().unwrap();
        idle.push(connector.connect(name, stranger).await.unwrap());
    }
    let channel = tls.channel(&addr.to_string(), ServerName::Manager).unwrap();
    assert_eq!(check(channel).await, 1);
    // The server sends its settings before it closes the connection.
    let mut settings = Vec::new();
    let _ = idle[0].read_to_end(&mut settings).await;
}

#[tokio::test]
async fn dropping_the_stream_ends_listener_and_handshakes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let mut incoming = tls_incoming(listener, manager());
    let mut silent = TcpStream::connect(addr).await.unwrap();
    // This polls until the connection is accepted. Then a handshake is pending.
    let polled = tokio::time::timeout(Duration::from_millis(50), incoming.next()).await;
    assert!(polled.is_err(), "no handshake was done");
    drop(incoming);
    let closed = silent.read(&mut [0; 1]).await;
    assert!(matches!(closed, Ok(0) | Err(_)));
    assert!(TcpStream::connect(addr).await.is_err());
}

/// Twenty-five connections arrive at the same time, with few slots. None of them is lost.
#[tokio::test]
async fn many_connect_at_once() {
    let tls = manager();
    let (addr, _serving) = serve_health(tls.clone()).await;
    let mut calls = JoinSet::new();
    for _ in 0..25 {
        let channel = tls.channel(&addr.to_string(), ServerName::Manager).unwrap();
        calls.spawn(check(channel));
    }
    assert_eq!(calls.join_all().await, vec![1; 25]);
}

#[tokio::test]
async fn the_control_socket_speaks_plaintext_and_tls() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("control.sock");
    let listener = UnixListener::bind(&path).unwrap();
    let incoming = control_incoming(listener, manager());
    let server = Server::builder().add_service(HealthServer::new(TestHealth));
    let _serving = Serving(tokio::spawn(async move {
        server.serve_with_incoming(incoming).await.unwrap();
    }));
    let _silent = UnixStream::connect(&path).await.unwrap();

    let plain = {
        let path = path.clone();
        tower::service_fn(move |_: http::Uri| {
            let path = path.clone();
            async move { UnixStream::connect(path).await.map(TokioIo::new) }
        })
    };
    let endpoint = Endpoint::from_static("http://localhost");
    assert_eq!(
        check(endpoint.connect_with_connector(plain).await.unwrap()).await,
        1
    );

    let config: Arc<_> = unverified_client().unwrap();
    let secure = tower::service_fn(move |_: http::Uri| {
        let (path, config) = (path.clone(), config.clone());
        async move {
            let stream = UnixStream::connect(path).await?;
            let name = "anything".try_into().unwrap();
            TlsConnector::from(config)
                .connect(name, stream)
                .await
                .map(TokioIo::new)
        }
    });
    assert_eq!(
        check(endpoint.connect_with_connector(secure).await.unwrap()).await,
        1
    );
}
