//! Sending messages to one peer: a bounded queue, and a task that owns the connection.
//!
//! Skep managers receive messages over two long-lived streams (`streams`). Managers of SwarmKit receive
//! one call per message (`calls`). Snapshots are sent as calls to both. While a peer is slow, the
//! appends that wait for it are merged. A peer that does not answer delays no other peer.

mod calls;
mod lanes;
mod streams;

use std::time::{Duration, SystemTime};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tonic::{Code, Status, transport::Channel};

use self::lanes::Lanes;
use crate::{
    Error,
    codec::{Message, MessageType},
    log::OwnSnapshot,
    replica::Outgoing,
};

/// The number of messages that can wait for a peer, as in SwarmKit. Further ones are dropped, and the
/// consensus algorithm sends them again.
pub(crate) const MAX_QUEUE: usize = 4096;
/// The time limit for a small message. After it, the peer counts as unreachable.
const WATCHDOG: Duration = Duration::from_secs(2);
/// The pause after the first failure. It doubles with each further one.
const MIN_PAUSE: Duration = Duration::from_millis(20);
/// The longest pause. It is half of the default election timeout, so that a peer that is back receives a
/// heartbeat before it starts an election.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// A smaller difference between two clocks, in seconds, may be the delay of an answer.
const CLOCK_PRECISION: u64 = 30;

/// Returns the time of this machine in seconds since 1970.
pub(crate) fn clock() -> i64 {
    skep_proto::Timestamp::from(SystemTime::now()).seconds
}

/// An event that the task of a peer reports to the thread of the replica.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// A message has arrived, for the first time or after a failure.
    Reachable(u64),
    /// A message was lost.
    Unreachable(u64),
    /// The clock of the peer is now this many seconds ahead.
    Clock { id: u64, offset: i64 },
    /// The peer is a manager of SwarmKit, such as a Docker engine.
    Engine(u64),
    /// A snapshot was delivered or lost.
    Snapshot { to: u64, delivered: bool },
    /// The address of the peer was [probed](crate::peers::Peers::probe). If it refuses connections, the
    /// process has ended.
    Probed { id: u64, is_refused: bool },
    /// The peer says that this member was removed.
    Removed,
    /// The peers were asked for the address of an unknown member. `None` if they do not know it.
    Resolved { id: u64, addr: Option<String> },
}

/// Delivers the queued messages until the queue is closed.
pub(crate) async fn run(
    id: u64,
    channel: Channel,
    queue: mpsc::Receiver<Outgoing>,
    events: mpsc::Sender<PeerEvent>,
) {
    let mut peer_sender = PeerSender {
        id,
        channel,
        queue,
        events,
        is_reachable: false,
        clock_offset: 0,
        lanes: Lanes::default(),
        snapshots: 0,
        snapshot: None,
        pause: MIN_PAUSE,
    };
    while peer_sender.wait_for_work().await {
        let end = match peer_sender.over_streams().await {
            SendEnd::Failed(status) if status.code() == Code::Unimplemented => {
                peer_sender.report(PeerEvent::Engine(id)).await;
                peer_sender.over_calls().await
            }
            end => end,
        };
        match end {
            SendEnd::Closed => return,
            SendEnd::Failed(status) => peer_sender.lost(&status).await,
        }
    }
}

/// The reason why a connection is closed.
enum SendEnd {
    /// The queue is closed, because the peer is not a member any more.
    Closed,
    /// A message was not delivered.
    Failed(Status),
}

/// The state of the task for one peer.
struct PeerSender {
    id: u64,
    channel: Channel,
    queue: mpsc::Receiver<Outgoing>,
    events: mpsc::Sender<PeerEvent>,
    /// Whether the last message has arrived.
    is_reachable: bool,
    /// The last value of [`PeerEvent::Clock`].
    clock_offset: i64,
    lanes: Lanes,
    /// The number of snapshots that wait or are being sent.
    snapshots: usize,
    /// The data of the snapshot that waits. The replica sends the next one only when it knows whether
    /// this one was delivered.
    snapshot: Option<OwnSnapshot>,
    /// The pause after the next failure.
    pause: Duration,
}

impl PeerSender {
    /// Waits for a message. Returns `false` if the queue is closed.
    async fn wait_for_work(&mut self) -> bool {
        match self.queue.recv().await {
            Some(outgoing) => {
                self.take(outgoing);
                true
            }
            None => false,
        }
    }

    fn take(&mut self, outgoing: Outgoing) {
        self.snapshots += usize::from(outgoing.has_snapshot());
        let Outgoing { message, snapshot } = outgoing;
        self.snapshot = snapshot.or(self.snapshot.take());
        self.lanes.push(message, Instant::now());
    }

    async fn report(&self, event: PeerEvent) {
        // If the receiver is gone, this task is about to be aborted.
        let _ = self.events.send(event).await;
    }

    /// Reports that a message has arrived.
    async fn arrived(&mut self) {
        self.pause = MIN_PAUSE;
        if !std::mem::replace(&mut self.is_reachable, true) {
            self.report(PeerEvent::Reachable(self.id)).await;
        }
    }

    /// Reports the time of the peer, if its difference from ours has changed.
    async fn compare_clock(&mut self, theirs: Option<i64>) {
        let offset = theirs.map_or(0, |theirs| theirs.saturating_sub(clock()));
        let is_small = offset.unsigned_abs() < CLOCK_PRECISION;
        let (id, offset) = (self.id, if is_small { 0 } else { offset });
        if offset.abs_diff(self.clock_offset) >= CLOCK_PRECISION {
            self.clock_offset = offset;
            self.report(PeerEvent::Clock { id, offset }).await;
        }
    }

    /// Reports that a snapshot has arrived.
    async fn snapshot_arrived(&mut self) {
        self.snapshots -= 1;
        let delivered = PeerEvent::Snapshot {
            to: self.id,
            delivered: true,
        };
        self.report(delivered).await;
        self.arrived().await;
    }

    /// Reports that a message was lost, and waits before the next attempt. All other messages are dropped
    /// too. They would be outdated when the peer is back, and the replica sends them again.
    async fn lost(&mut self, error: &Status) {
        let id = self.id;
        tracing::debug!(peer = format_args!("{id:x}"), %error, "raft message not delivered");
        self.is_reachable = false;
        if Error::tells_removal(error) {
            self.report(PeerEvent::Removed).await;
        }
        self.lanes = Lanes::default();
        self.snapshot = None;
        self.report(PeerEvent::Unreachable(id)).await;
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(MAX_PAUSE);
        while let Ok(outgoing) = self.queue.try_recv() {
            self.snapshots += usize::from(outgoing.has_snapshot());
        }
        if std::mem::take(&mut self.snapshots) > 0 {
            let delivered = false;
            self.report(PeerEvent::Snapshot { to: id, delivered }).await;
        }
    }
}

fn is_snapshot(message: &Message) -> bool {
    message.msg_type == MessageType::MsgSnapshot
}

/// Sleeps until `time`. Never returns without one.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}
