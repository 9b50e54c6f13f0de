//! The relay with fake engines on loopback addresses.

use skep_security::ReservedPort;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::sleep,
};

use super::*;
use crate::control::testing::Swarm;

/// The address of the relay, and those of the engines.
const RELAY: &str = "127.0.0.1";
const FIRST: &str = "127.0.7.2";
const SECOND: &str = "127.0.7.3";

/// Starts a fake engine that answers each connection with its own address and everything that it receives.
async fn engine(address: &'static str, port: u16) -> JoinSet<()> {
    let listener = TcpListener::bind((address, port)).await.unwrap();
    let mut running = JoinSet::new();
    running.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            stream.write_all(address.as_bytes()).await.unwrap();
            stream.write_all(&received).await.unwrap();
        }
    });
    running
}

/// Connects to the relay from the address of an engine, and returns the answer. `None` if the port is closed.
async fn gossip(from: &str, port: u16) -> Option<String> {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket
        .bind(SocketAddr::new(from.parse().unwrap(), 0))
        .unwrap();
    let relay = SocketAddr::new(RELAY.parse().unwrap(), port);
    let mut stream = socket.connect(relay).await.ok()?;
    stream.write_all(b" hello").await.ok()?;
    stream.shutdown().await.ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.ok()?;
    Some(answer)
}

/// Waits until the answer to an engine is `expected`.
async fn answered(from: &str, port: u16, expected: Option<&str>) {
    let wait = async {
        while gossip(from, port).await.as_deref() != expected {
            sleep(Duration::from_millis(10)).await;
        }
    };
    let waited = timeout(Duration::from_secs(20), wait).await;
    waited.unwrap_or_else(|_| panic!("the answer to {from} is never {expected:?}"));
}

#[tokio::test]
async fn engines_reach_each_other_through_the_relay_until_one_needs_its_port() {
    let swarm = Swarm::new();
    let reserved = ReservedPort::on([0; 4].into()).unwrap();
    let port = reserved.port();
    let relay = GossipRelay {
        store: swarm.store.clone(),
        listen: RELAY.parse().unwrap(),
        port,
        own_addresses: || vec![RELAY.parse().unwrap()],
    };
    let mut running = JoinSet::new();
    running.spawn(relay.run());
    assert_eq!(gossip(FIRST, port).await, None, "there is no engine yet");

    let mut first = engine(FIRST, port).await;
    swarm.put(node("first", FIRST, 1, "overlay")).await;
    answered(SECOND, port, Some("127.0.7.2 hello")).await;
    let _second = engine(SECOND, port).await;
    swarm.put(node("second", SECOND, 2, "overlay")).await;
    answered(FIRST, port, Some("127.0.7.3 hello")).await;
    answered(SECOND, port, Some("127.0.7.2 hello")).await;

    // An engine that does not answer is skipped.
    first.shutdown().await;
    answered("127.0.7.9", port, Some("127.0.7.3 hello")).await;

    // Another engine joins on the host of the relay, and can use the port.
    swarm.put(node("third", RELAY, 3, "overlay")).await;
    answered(FIRST, port, None).await;
    let _third = engine(RELAY, port).await;
    assert_eq!(gossip(FIRST, port).await.unwrap(), "127.0.0.1 hello");
}
