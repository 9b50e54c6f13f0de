//! The queue of log messages from publishers to a client, bounded in bytes.
//!
//! If the queue is full, publishers wait, and the flow control of their streams slows down the
//! nodes. No message is dropped. A client that pauses continues where it stopped.

use std::sync::Arc;

use prost::Message as _;
use skep_proto::v1::LogMessage;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The capacity of the queue in bytes. A larger batch must wait until the queue is empty.
const BYTES: u32 = 1024 * 1024;

/// The largest number of batches. The limit in bytes usually applies first.
const BATCHES: usize = 1024;

/// The approximate memory in bytes that a message needs besides its content. It bounds the number
/// of empty messages.
const OVERHEAD: usize = 256;

/// The size in bytes after which no further batch is added to a message for the client.
const MESSAGE_BYTES: usize = 64 * 1024;

/// The sending half, for publishers.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    room: Arc<Semaphore>,
    batches: mpsc::Sender<Batch>,
}

/// The receiving half, for the client.
#[derive(Debug)]
pub(super) struct Receiver {
    batches: mpsc::Receiver<Batch>,
}

#[derive(Debug)]
struct Batch {
    messages: Vec<LogMessage>,
    bytes: usize,
    _room: OwnedSemaphorePermit,
}

/// The error after the client has disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Closed;

pub(super) fn queue() -> (Sender, Receiver) {
    let (sender, batches) = mpsc::channel(BATCHES);
    let room = Arc::new(Semaphore::new(BYTES as usize));
    (
        Sender {
            room,
            batches: sender,
        },
        Receiver { batches },
    )
}

impl Sender {
    /// Waits for free capacity and adds a batch.
    pub async fn send(&self, messages: Vec<LogMessage>) -> Result<(), Closed> {
        let bytes: usize = messages
            .iter()
            .map(|message| message.encoded_len() + OVERHEAD)
            .sum();
        let needed = u32::try_from(bytes).unwrap_or(BYTES).min(BYTES);
        let room = tokio::select! {
            room = self.room.clone().acquire_many_owned(needed) => room.map_err(|_| Closed)?,
            () = self.closed() => return Err(Closed),
        };
        let batch = Batch {
            messages,
            bytes,
            _room: room,
        };
        self.batches.send(batch).await.map_err(|_| Closed)
    }

    /// Waits until the client disconnects.
    pub async fn closed(&self) {
        self.batches.closed().await;
    }
}

impl Receiver {
    /// Waits for messages and returns all that are available. `None` if there are no senders any
    /// more.
    pub async fn recv(&mut self) -> Option<Vec<LogMessage>> {
        let first = self.batches.recv().await?;
        Some(self.gather(first))
    }

    /// Returns the available messages without waiting.
    pub fn try_recv(&mut self) -> Option<Vec<LogMessage>> {
        let first = self.batches.try_recv().ok()?;
        Some(self.gather(first))
    }

    fn gather(&mut self, first: Batch) -> Vec<LogMessage> {
        let Batch {
            mut messages,
            mut bytes,
            ..
        } = first;
        while bytes < MESSAGE_BYTES
            && let Ok(next) = self.batches.try_recv()
        {
            messages.extend(next.messages);
            bytes += next.bytes;
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn message(bytes: usize) -> LogMessage {
        LogMessage {
            data: vec![0; bytes].into(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn a_full_queue_makes_publishers_wait_and_loses_nothing() {
        let (sender, mut receiver) = queue();
        let mut sent = 0;
        // Otherwise tokio's cooperative scheduling may return "pending" although there is capacity.
        let send = || tokio::task::unconstrained(sender.send(vec![message(10_000)]));
        while send().now_or_never() == Some(Ok(())) {
            sent += 1;
            assert!(sent < 1000, "the queue has no size limit");
        }
        assert!((90..=105).contains(&sent), "{sent} of 10 KB");
        let mut received = 0;
        while let Some(messages) = receiver.try_recv() {
            let bytes: usize = messages.iter().map(|message| message.data.len()).sum();
            assert!(bytes < MESSAGE_BYTES + 20_000, "{bytes}");
            received += messages.len();
        }
        assert_eq!(received, sent);
        let huge = sender
            .send(vec![message(BYTES as usize * 2)])
            .now_or_never();
        assert_eq!(huge, Some(Ok(())), "an empty queue accepts it");
    }

    #[tokio::test]
    async fn floods_of_empty_messages_are_bounded_too() {
        let (sender, _receiver) = queue();
        let flood = || sender.send(vec![LogMessage::default(); 1000]);
        let sent = std::iter::repeat_with(|| flood().now_or_never())
            .take_while(Option::is_some)
            .take(100)
            .count();
        assert!(sent <= 4, "{sent}");
    }

    #[tokio::test]
    async fn a_publisher_that_waits_hears_that_the_client_has_gone() {
        let (sender, receiver) = queue();
        sender.send(vec![message(BYTES as usize)]).await.unwrap();
        let waiting = sender.send(vec![message(1)]);
        tokio::pin!(waiting);
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(receiver);
        assert_eq!(waiting.await, Err(Closed));
    }
}
