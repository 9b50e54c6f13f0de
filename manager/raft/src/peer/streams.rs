//! Sending messages over two long-lived streams: one for appends, which keep their order, and one for
//! messages that must not wait behind them (heartbeats, votes, answers). Snapshots are sent as calls.

use std::time::Duration;

use futures_util::{StreamExt, future::BoxFuture, stream::FuturesUnordered};
use skep_proto::skep::{RaftMessage, RaftProgress, raft_stream_client::RaftStreamClient};
use tokio::{
    sync::mpsc::{self, Permit, error::SendError},
    time::{Instant, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

use super::{PeerSender, SendEnd, WATCHDOG, at, calls, is_snapshot, lanes::Next};
use crate::codec::{self, Message};

/// The number of messages that can wait in a stream. It is small, because appends are merged only before
/// they enter the stream.
const MAX_QUEUED: usize = 4;
/// The time limit for appends, which can be large. The other stream detects an unreachable peer earlier.
const APPEND_WATCHDOG: Duration = Duration::from_secs(10);

impl PeerSender {
    /// Sends messages over two streams until one fails.
    pub(super) async fn over_streams(&mut self) -> SendEnd {
        let opened = tokio::try_join!(
            Pipe::open(self.channel.clone(), APPEND_WATCHDOG),
            Pipe::open(self.channel.clone(), WATCHDOG),
        );
        let ((to_appends, mut appends), (to_others, mut others)) = match opened {
            Ok(opened) => opened,
            Err(status) => return SendEnd::Failed(status),
        };
        self.arrived().await;
        let mut snapshots: FuturesUnordered<BoxFuture<'_, Result<(), Status>>> =
            FuturesUnordered::new();
        loop {
            let next = self.lanes.ordered(Instant::now());
            let wake = match next {
                Next::At(time) => Some(time),
                Next::Now | Next::Nothing => None,
            };
            // During a snapshot, answers can take long: the link may be slow, and the peer must process the
            // snapshot. The snapshot has its own time limit. Closing the connection would restart it.
            let overdue = match snapshots.is_empty() {
                true => appends.overdue().into_iter().chain(others.overdue()).min(),
                false => None,
            };
            let done = tokio::select! {
                biased;
                progress = others.progress.message() => others.progressed(progress),
                progress = appends.progress.message() => appends.progressed(progress),
                Some(arrived) = snapshots.next(), if !snapshots.is_empty() => {
                    arrived.map(|()| Done::Snapshot)
                }
                permit = to_others.reserve(), if self.lanes.has_other() => {
                    let sent = put(permit, self.lanes.next_other());
                    others.sent(sent)
                }
                permit = to_appends.reserve(), if next == Next::Now => {
                    match self.lanes.next_ordered() {
                        Some(message) if is_snapshot(&message) => {
                            drop(permit);
                            let channel = self.channel.clone();
                            let snapshot = self.snapshot.take();
                            snapshots.push(Box::pin(calls::deliver(channel, message, snapshot)));
                            Ok(Done::Nothing)
                        }
                        append => {
                            let sent = put(permit, append);
                            appends.sent(sent)
                        }
                    }
                }
                message = self.queue.recv(), if self.lanes.has_room() => match message {
                    Some(outgoing) => {
                        self.take(outgoing);
                        Ok(Done::Nothing)
                    }
                    None => return SendEnd::Closed,
                },
                () = at(wake), if wake.is_some() => Ok(Done::Nothing),
                () = at(overdue), if overdue.is_some() => {
                    Err(Status::deadline_exceeded("no answer in time"))
                }
            };
            match done {
                Ok(Done::Nothing) => {}
                Ok(Done::Progress { clock }) => {
                    self.compare_clock(clock).await;
                    self.arrived().await;
                }
                Ok(Done::Snapshot) => {
                    (appends.since, others.since) = (Instant::now(), Instant::now());
                    self.snapshot_arrived().await;
                }
                Err(status) => return SendEnd::Failed(status),
            }
        }
    }
}

/// The result of one iteration.
enum Done {
    Nothing,
    /// The peer has received messages.
    Progress {
        clock: Option<i64>,
    },
    /// The peer has received a snapshot.
    Snapshot,
}

/// The progress of one stream.
struct Pipe {
    progress: Streaming<RaftProgress>,
    sent: u64,
    received: u64,
    /// The start of the time limit: the last progress, or the last time that a message was sent on an idle stream.
    since: Instant,
    /// The time limit without progress.
    limit: Duration,
}

impl Pipe {
    async fn open(
        channel: Channel,
        limit: Duration,
    ) -> Result<(mpsc::Sender<RaftMessage>, Self), Status> {
        let (messages, queue) = mpsc::channel(MAX_QUEUED);
        let mut client = RaftStreamClient::new(channel);
        let opening = Box::pin(client.messages(ReceiverStream::new(queue)));
        let opened = timeout(WATCHDOG, opening).await;
        let opened = opened.map_err(|_| Status::deadline_exceeded("no answer in time"))?;
        let pipe = Self {
            progress: opened?.into_inner(),
            sent: 0,
            received: 0,
            since: Instant::now(),
            limit,
        };
        Ok((messages, pipe))
    }

    fn progressed(
        &mut self,
        progress: Result<Option<RaftProgress>, Status>,
    ) -> Result<Done, Status> {
        let RaftProgress { received, clock } = progress?.ok_or_else(ended)?;
        (self.received, self.since) = (received, Instant::now());
        Ok(Done::Progress { clock })
    }

    fn sent(&mut self, sent: Result<(), Status>) -> Result<Done, Status> {
        if self.sent <= self.received {
            self.since = Instant::now();
        }
        self.sent += 1;
        sent.map(|()| Done::Nothing)
    }

    /// Returns the deadline for the next progress. After it, the peer counts as unreachable.
    fn overdue(&self) -> Option<Instant> {
        (self.sent > self.received).then(|| self.since + self.limit)
    }
}

fn ended() -> Status {
    Status::unavailable("the peer has ended the stream")
}

fn put(
    permit: Result<Permit<'_, RaftMessage>, SendError<()>>,
    message: Option<Message>,
) -> Result<(), Status> {
    let permit = permit.map_err(|_| ended())?;
    if let Some(message) = message {
        let message = codec::encode(&message);
        let message = message.map_err(|error| Status::internal(error.to_string()))?;
        permit.send(RaftMessage {
            message: message.into(),
        });
    }
    Ok(())
}
