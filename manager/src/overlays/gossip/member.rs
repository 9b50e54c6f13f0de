//! The connections of a passive member. It answers engines and sends them its entries, but probes and forwards nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use prost::Message as _;
use skep_model::overlay::ENGINE_GOSSIP as ENGINE_PORT;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::watch,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    ledger::{Ledger, PREFIX},
    wire::{self, DELETE, Keys, Message, PEERS, PeerRecord, Sync},
};

/// The time between two complete exchanges with an engine. Engines use the same interval.
const SYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The time limit for a connection.
const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
const MAX_CONNECTIONS: usize = 64;
/// The number of addresses for VXLAN that are remembered from the records of engines.
const MAX_DATA_PATHS: usize = 10_000;

pub(super) struct Member {
    /// The address at which engines reach it.
    address: SocketAddr,
    pub state: Mutex<State>,
    /// Wakes the connections to engines after a change of the ledger or the incarnation.
    pub changed: watch::Sender<()>,
}

pub(super) struct State {
    pub ledger: Ledger,
    pub keys: Keys,
    /// Whether the manager knows a leader. Otherwise another member may have replaced it.
    pub is_current: bool,
    /// The addresses of the engines, with the time by which each should have called again. Others cannot connect.
    pub callers: BTreeMap<IpAddr, Instant>,
    /// The addresses at which engines say that they receive VXLAN packets.
    pub data_paths: BTreeSet<IpAddr>,
    /// Engines believe that a member lives again if this number has grown.
    incarnation: u64,
}

impl Member {
    pub fn new(node_id: &str, address: SocketAddr, unix_time: Duration) -> Self {
        Self {
            address,
            state: Mutex::new(State {
                ledger: Ledger::new(
                    node_id,
                    unix_time.as_millis().try_into().unwrap_or_default(),
                ),
                keys: Keys::default(),
                is_current: true,
                callers: BTreeMap::new(),
                data_paths: BTreeSet::new(),
                incarnation: unix_time.as_secs(),
            }),
            changed: watch::Sender::new(()),
        }
    }

    /// Answers engines.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, socket: UdpSocket) -> Infallible {
        let connection = |stream, from: SocketAddr| {
            let from = from.ip().to_canonical();
            let is_known = self.state.lock().callers.contains_key(&from);
            let answer = is_known.then(|| timeout(TIMEOUT, Arc::clone(&self).answer(stream, from)));
            OptionFuture::from(answer)
        };
        let mut serving = pin!(skep_listener::serve(
            "gossip",
            listener,
            MAX_CONNECTIONS,
            connection
        ));
        let mut buffer = vec![0; 1 << 16];
        loop {
            tokio::select! {
                never = &mut serving => return never,
                Ok((length, from)) = socket.recv_from(&mut buffer) => {
                    let plain = self.state.lock().keys.open(&[], &buffer[..length]).unwrap_or_default();
                    for message in wire::decode(&plain).into_iter().filter(|it| !matches!(it, Message::Sync(_))) {
                        let answer = self.receive(message).and_then(|it| self.state.lock().keys.seal(&[], it));
                        if let Some(answer) = answer {
                            // The engine repeats its question.
                            let _ = socket.send_to(&answer, from).await;
                        }
                    }
                }
            }
        }
    }

    async fn answer(self: Arc<Self>, mut stream: TcpStream, from: IpAddr) -> io::Result<()> {
        for message in self.read(&mut stream).await? {
            if let Some(due) = self.state.lock().callers.get_mut(&from) {
                *due = Instant::now() + SYNC_INTERVAL + TIMEOUT;
            }
            let is_sync = matches!(message, Message::Sync(_));
            match self.receive(message) {
                // The engine waits for a new connection, and meanwhile starts no container in that network.
                Some(answer) if is_sync => drop(self.call(from, answer).await?),
                Some(answer) => self.write(&mut stream, answer).await?,
                None => {}
            }
        }
        Ok(())
    }

    /// Applies a message, and returns the answer.
    fn receive(&self, message: Message) -> Option<Vec<u8>> {
        let state = &mut *self.state.lock();
        match message {
            Message::Ping(name, number) => (name == state.ledger.name).then(|| wire::ack(number)),
            Message::Doubt(name, incarnation) => {
                if name == state.ledger.name && incarnation >= state.incarnation {
                    state.incarnation = incarnation.saturating_add(1);
                    self.changed.send_replace(());
                }
                None
            }
            Message::PushPull => Some(self.introduction(state)),
            Message::Sync(sync) => {
                let peers = sync.events.iter().filter(|it| {
                    it.table == PEERS && it.kind != DELETE && !it.owner.starts_with(PREFIX)
                });
                let addresses = peers.filter_map(|it| {
                    PeerRecord::decode(&*it.value)
                        .ok()?
                        .node_address
                        .parse::<IpAddr>()
                        .ok()
                });
                state
                    .data_paths
                    .extend(addresses.take(MAX_DATA_PATHS.saturating_sub(state.data_paths.len())));
                if state.ledger.correct(sync.events, state.is_current) {
                    self.changed.send_replace(());
                }
                let time = state.ledger.tick(sync.time);
                sync.wants_answer.then(|| {
                    let events = state.ledger.since(0, &sync.networks);
                    Sync {
                        time,
                        wants_answer: false,
                        networks: sync.networks,
                        events,
                    }
                    .encode(&state.ledger.name)
                })
            }
        }
    }

    fn introduction(&self, state: &mut State) -> Vec<u8> {
        let (time, ledger) = (state.ledger.tick(0), &state.ledger);
        wire::push_pull(
            &ledger.name,
            self.address,
            state.incarnation,
            time,
            ledger.networks(),
        )
    }

    /// Keeps one engine up to date. Gossip alone would take up to minutes to reach all of them.
    pub async fn feed(self: Arc<Self>, engine: IpAddr) -> Infallible {
        let mut asked = None;
        loop {
            if let Err(error) = self.exchange(engine, &mut asked).await {
                tracing::debug!(%engine, %error, "cannot announce endpoints to an engine; retrying");
                asked = None;
                sleep(RETRY).await;
            }
        }
    }

    /// Introduces this member, and sends all entries and then their changes. Returns when that must be repeated.
    ///
    /// `asked` has the incarnation that has last asked for the engine's tables, and the time of the next question. A new
    /// network is no reason to ask: an older engine that joins it at the same moment would then wait for half a minute.
    async fn exchange(&self, engine: IpAddr, asked: &mut Option<(u64, Instant)>) -> io::Result<()> {
        let mut changes = self.changed.subscribe();
        let (incarnation, networks, introduction) = {
            let state = &mut *self.state.lock();
            (
                state.incarnation,
                state.ledger.networks(),
                self.introduction(state),
            )
        };
        let introduce = async {
            let mut stream = self.call(engine, introduction).await?;
            for message in self.read(&mut stream).await? {
                self.receive(message);
            }
            // The engine accepts entries only after it has applied the introduction. Then it closes the connection.
            stream.read(&mut [0]).await
        };
        timeout(TIMEOUT, introduce).await??;
        asked.take_if(|it| it.0 != incarnation || it.1 <= Instant::now());
        let (is_due, mut sent) = (asked.is_none(), 0);
        let end = asked
            .get_or_insert((incarnation, Instant::now() + SYNC_INTERVAL))
            .1;
        loop {
            let message = {
                let state = &mut *self.state.lock();
                if state.incarnation != incarnation || state.ledger.networks() != networks {
                    asked.take_if(|_| is_due && sent == 0);
                    return Ok(());
                }
                let (wants_answer, events) =
                    (is_due && sent == 0, state.ledger.since(sent, &networks));
                sent = state.ledger.tick(0);
                (wants_answer || !events.is_empty()).then(|| {
                    Sync {
                        time: sent,
                        wants_answer,
                        networks: networks.clone(),
                        events,
                    }
                    .encode(&state.ledger.name)
                })
            };
            if let Some(message) = message {
                timeout(TIMEOUT, self.call(engine, message)).await??;
            }
            if timeout_at(end, changes.changed()).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn call(&self, engine: IpAddr, message: Vec<u8>) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect((engine, ENGINE_PORT)).await?;
        self.write(&mut stream, message).await?;
        Ok(stream)
    }

    async fn write(&self, stream: &mut TcpStream, message: Vec<u8>) -> io::Result<()> {
        let frame = self.state.lock().keys.seal_frame(message);
        stream
            .write_all(&frame.ok_or_else(|| io::Error::other("the cluster has no key for gossip"))?)
            .await
    }

    async fn read(&self, stream: &mut TcpStream) -> io::Result<Vec<Message>> {
        let (mut header, mut sealed) = ([0; 5], Vec::new());
        stream.read_exact(&mut header).await?;
        let length = wire::frame_length(header).ok_or(io::ErrorKind::InvalidData)?;
        stream.take(length.into()).read_to_end(&mut sealed).await?;
        let plain = self.state.lock().keys.open(&header, &sealed);
        Ok(wire::decode(&plain.ok_or(io::ErrorKind::InvalidData)?))
    }
}
