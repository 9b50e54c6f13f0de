//! The connections to all peers, by Raft ID.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    io,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use skep_proto::v1::{ResolveAddressRequest, raft_client::RaftClient};
use skep_security::Tls;
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::{sleep, timeout},
};
use tonic::transport::Channel;

use crate::{
    Error, codec,
    peer::{self, MAX_QUEUE, PeerEvent},
    replica::Outgoing,
};

/// The time limit for asking the peers for the address of another one.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pauses before each attempt of a probe. When a process ends, the operating system can close its
/// connections a moment before its listening socket.
const PROBE_PAUSES: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(5),
    Duration::from_millis(20),
    Duration::from_millis(100),
];

/// Whether the host at `addr` refuses connections, because no process listens there.
async fn is_refused_at(tls: &Tls, addr: &str) -> bool {
    let refused = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    match Box::pin(tls.identify(addr)).await {
        Err(skep_security::Error::Unreachable { source, .. }) => refused(&source),
        _ => false,
    }
}

/// The tasks that send messages to the peers. They end when this is dropped.
pub(crate) struct Peers {
    tls: Tls,
    events: mpsc::Sender<PeerEvent>,
    table: HashMap<u64, Peer>,
    /// The Raft IDs whose addresses are being looked up.
    resolving: HashSet<u64>,
    /// The peers that are being [probed](Self::probe).
    probing: HashSet<u64>,
    tasks: JoinSet<()>,
}

struct Peer {
    addr: String,
    channel: Channel,
    queue: mpsc::Sender<Outgoing>,
    task: AbortHandle,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Peers {
    pub(crate) fn new(tls: Tls, events: mpsc::Sender<PeerEvent>) -> Self {
        Self {
            tls,
            events,
            table: HashMap::new(),
            resolving: HashSet::new(),
            probing: HashSet::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Sets the peers and their addresses. Returns those whose connection was closed, so messages to
    /// them may be lost.
    pub(crate) fn set(&mut self, addresses: &BTreeMap<u64, String>) -> Vec<u64> {
        let gone = |(id, peer): &(&u64, &mut Peer)| addresses.get(id) != Some(&peer.addr);
        let gone: Vec<u64> = self
            .table
            .extract_if(|id, peer| gone(&(id, peer)))
            .map(|(id, _)| id)
            .collect();
        for (id, addr) in addresses {
            if !self.table.contains_key(id) {
                self.add(*id, addr);
            }
        }
        gone
    }

    /// Checks that all tasks are alive. Without its task, a peer could not be reached any more.
    ///
    /// # Errors
    /// If a task has panicked.
    pub(crate) fn check(&mut self) -> Result<(), Error> {
        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(error) = ended
                && error.is_panic()
            {
                return Err(Error::Thread(format!("a connection to a peer: {error}")));
            }
        }
        Ok(())
    }

    /// Adds a peer. If its address is invalid, the peer is left out and messages to it are lost.
    fn add(&mut self, id: u64, addr: &str) {
        let channel = match self.tls.raft_channel(addr) {
            Ok(channel) => channel,
            Err(error) => {
                tracing::warn!(peer = format_args!("{id:x}"), addr, %error, "invalid peer address");
                return;
            }
        };
        let (queue, queued) = mpsc::channel(MAX_QUEUE);
        let task = peer::run(id, channel.clone(), queued, self.events.clone());
        let peer = Peer {
            addr: addr.to_owned(),
            channel,
            queue,
            task: self.tasks.spawn(task),
        };
        self.table.insert(id, peer);
    }

    /// Queues a message for its receiver. Returns `false` if the message is dropped, because the queue is
    /// full or the receiver is unknown.
    pub(crate) fn send(&mut self, mut outgoing: Outgoing) -> bool {
        let id = outgoing.to();
        codec::drop_foreign_fields(&mut outgoing.message);
        match self.table.get(&id) {
            Some(peer) => peer.queue.try_send(outgoing).is_ok(),
            None => {
                self.resolve(id);
                false
            }
        }
    }

    /// Finds out whether the process of a peer has ended. The operating system refuses connections to its
    /// address then. [`PeerEvent::Probed`] contains the result.
    pub(crate) fn probe(&mut self, id: u64) {
        let Some(peer) = self.table.get(&id) else {
            return;
        };
        if !self.probing.insert(id) {
            return;
        }
        let (tls, addr, events) = (self.tls.clone(), peer.addr.clone(), self.events.clone());
        self.tasks.spawn(async move {
            let mut is_refused = false;
            for pause in PROBE_PAUSES {
                sleep(pause).await;
                is_refused = is_refused_at(&tls, &addr).await;
                if is_refused {
                    break;
                }
            }
            // If the receiver is gone, this task is about to be aborted.
            let _ = events.send(PeerEvent::Probed { id, is_refused }).await;
        });
    }

    /// Processes [`PeerEvent::Probed`].
    pub(crate) fn probed(&mut self, id: u64) {
        self.probing.remove(&id);
    }

    /// Asks all known peers for the address of an unknown one.
    fn resolve(&mut self, id: u64) {
        if self.table.is_empty() || !self.resolving.insert(id) {
            return;
        }
        let channels = self.table.values().map(|peer| peer.channel.clone());
        let mut answers: FuturesUnordered<_> = channels
            .map(|channel| async move {
                let mut client = RaftClient::new(channel);
                let request = ResolveAddressRequest { raft_id: id };
                let answer = Box::pin(timeout(RESOLVE_TIMEOUT, client.resolve_address(request)));
                Some(answer.await.ok()?.ok()?.into_inner().addr)
            })
            .collect();
        let events = self.events.clone();
        self.tasks.spawn(async move {
            let mut addr = None;
            while addr.is_none()
                && let Some(answer) = answers.next().await
            {
                addr = answer;
            }
            // If the receiver is gone, this task is about to be aborted.
            let _ = events.send(PeerEvent::Resolved { id, addr }).await;
        });
    }

    /// Processes [`PeerEvent::Resolved`].
    pub(crate) fn resolved(&mut self, id: u64, addr: Option<&str>) {
        self.resolving.remove(&id);
        if let Some(addr) = addr
            && !self.table.contains_key(&id)
        {
            self.add(id, addr);
        }
    }
}
