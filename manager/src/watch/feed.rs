//! The source of a watch stream: first the missed changes from the log, then new commits.
//!
//! Messages that the client has not read yet wait here, up to a limit. While the feed follows the
//! store it never waits for the client, so the store needs no buffer for it.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::Stream;
use prost::Message as _;
use skep_proto::v1::{Version, WatchMessage};
use skep_store::{Event, Store, Subscription};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::Status;

use super::{History, matcher::Matcher, unreadable};

/// The largest size in bytes of the messages that wait for a client. A larger message is accepted only
/// if the queue is empty.
const MAX_WAITING_BYTES: u32 = 4 * 1024 * 1024;

/// A waiting message, and its share of the limit.
type Item = (Result<WatchMessage, Status>, Option<OwnedSemaphorePermit>);

/// The messages of a watch. Dropping this ends the watch.
#[derive(Debug)]
pub struct Messages {
    waiting: mpsc::UnboundedReceiver<Item>,
    _feeding: AbortOnDropHandle<()>,
    _place: OwnedSemaphorePermit,
}

impl Stream for Messages {
    type Item = Result<WatchMessage, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Dropping the permit frees the message's share of the limit.
        let next = self.waiting.poll_recv(cx);
        next.map(|item| item.map(|(message, _)| message))
    }
}

pub(super) struct Feed {
    pub(super) store: Store,
    pub(super) history: Arc<dyn History>,
    pub(super) matcher: Matcher,
    /// Whether an empty message marks the end of the replay.
    pub(super) marks_replay: bool,
    pub(super) cancel: CancellationToken,
}

/// The start of a watch.
pub(super) enum Begin {
    /// The next commit of this subscription.
    Now(Subscription),
    /// The entry after this index of the log. The store has already applied this index.
    After(u64),
}

impl Feed {
    /// Starts the feed and returns its messages.
    #[expect(clippy::disallowed_methods, reason = "the size in bytes is limited")]
    pub(super) fn begin(self, begin: Begin, place: OwnedSemaphorePermit) -> Messages {
        let (sender, waiting) = mpsc::unbounded_channel();
        let queue = Queue {
            sender,
            room: Arc::new(Semaphore::new(MAX_WAITING_BYTES as usize)),
        };
        let feeding = async move {
            // The first, empty message confirms that the watch is active.
            let _ = queue.sender.send((Ok(WatchMessage::default()), None));
            let cancel = self.cancel.clone();
            let feed = async {
                let live = match begin {
                    Begin::Now(live) => live,
                    Begin::After(index) => self.replay(index, &queue).await?,
                };
                self.follow(live, &queue).await
            };
            let end = tokio::select! {
                () = cancel.cancelled() => stopping(),
                Err(end) = feed => end,
            };
            // An error means that the client has disconnected.
            let _ = queue.sender.send((Err(end), None));
        };
        Messages {
            waiting,
            _feeding: AbortOnDropHandle::new(tokio::spawn(feeding)),
            _place: place,
        }
    }

    /// Sends the changes in the log after index `after`, as fast as the client reads. Returns a
    /// subscription to the commits that follow.
    ///
    /// If entries are compacted before they were sent, this returns an error. It never skips changes.
    /// The client can request a marker for the end of the replay: an empty message with the version of
    /// the last entry.
    async fn replay(&self, mut after: u64, queue: &Queue) -> Result<Subscription, Status> {
        loop {
            // The log is read up to this snapshot, and the subscription begins directly after it.
            let (snapshot, live) = self.store.watch(self.matcher.routes());
            let through = snapshot.index();
            let entries = self.history.entries_after(after, through).await;
            let entries = entries.map_err(|error| unreadable(&error))?;
            after = entries.last().map_or(after, |entry| entry.index);
            // If there are older entries to send, this subscription is dropped. Its commits would
            // only fill memory until then.
            let live = (after >= through).then_some(live);
            for entry in &entries {
                let messages = self.matcher.replayed(entry);
                for message in messages.map_err(|error| Status::internal(error.to_string()))? {
                    queue.send_when_there_is_room(message).await;
                }
            }
            match live {
                Some(live) => {
                    if self.marks_replay {
                        let end = WatchMessage {
                            version: Some(Version { index: after }),
                            ..Default::default()
                        };
                        queue.send_when_there_is_room(end).await;
                    }
                    return Ok(live);
                }
                None if entries.is_empty() => {
                    return Err(Status::internal(
                        "cannot replay events: the Raft log lacks the latest changes of \
                         the cluster state",
                    ));
                }
                None => {}
            }
        }
    }

    /// Sends new commits. Returns only with an error.
    async fn follow(&self, mut live: Subscription, queue: &Queue) -> Result<(), Status> {
        loop {
            let Event::Commits(commits) = live.next().await else {
                return Err(too_slow());
            };
            for (index, changes) in commits.iter().flat_map(|commit| commit.entries()) {
                for message in self.matcher.live(index, changes) {
                    queue.send(message)?;
                }
            }
        }
    }
}

struct Queue {
    sender: mpsc::UnboundedSender<Item>,
    /// One permit for each byte of the limit.
    room: Arc<Semaphore>,
}

impl Queue {
    fn send(&self, message: WatchMessage) -> Result<(), Status> {
        let room = self.room.clone().try_acquire_many_owned(size(&message));
        let room = room.map_err(|_| too_slow())?;
        // An error means that the client has disconnected. The feed is cancelled then.
        let _ = self.sender.send((Ok(message), Some(room)));
        Ok(())
    }

    async fn send_when_there_is_room(&self, message: WatchMessage) {
        let room = self.room.clone().acquire_many_owned(size(&message)).await;
        let room = room.expect("nobody closes the semaphore");
        let _ = self.sender.send((Ok(message), Some(room)));
    }
}

fn size(message: &WatchMessage) -> u32 {
    let size = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX);
    size.min(MAX_WAITING_BYTES)
}

pub(super) fn stopping() -> Status {
    Status::unavailable("the manager is stopping; use another manager")
}

fn too_slow() -> Status {
    Status::resource_exhausted(
        "the watch is not read fast enough and was ended; resume from the last version received, or list the \
         objects again",
    )
}
