//! Notices a client that has left in the middle of an answer.
//!
//! The server answers clients that close their sending half after the request. So the end of the input no longer ends
//! a stream of events or logs, which may have nothing to write for hours.

use std::{io, os::fd::AsFd, time::Duration};

use tokio::{
    io::Interest,
    net::UnixStream,
    time::{Instant, sleep},
};

const INTERVAL: Duration = Duration::from_millis(500);
/// How long a connection lasts after the end of its input. Over TCP, a client that has left looks the same.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(30);

/// A second handle of a client's socket. It only reports the state, which works for TCP too.
pub(crate) struct Departure(io::Result<UnixStream>);

impl Departure {
    pub(crate) fn of(socket: &impl AsFd) -> Self {
        let handle = socket.as_fd().try_clone_to_owned();
        Self(handle.and_then(|handle| UnixStream::from_std(handle.into())))
    }

    /// Waits until the client is gone, or has sent its last byte long ago.
    pub(crate) async fn wait(self) {
        let mut last_open = Instant::now();
        while last_open.elapsed() < HALF_CLOSED_TIMEOUT {
            sleep(INTERVAL).await;
            // Without a handle, the connection counts as half closed.
            let Ok(socket) = &self.0 else { continue };
            match socket.ready(Interest::READABLE | Interest::WRITABLE).await {
                Ok(state) if state.is_write_closed() => return,
                Ok(state) if !state.is_read_closed() => last_open = Instant::now(),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncWriteExt as _, time::timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_only_listens_has_more_time_than_one_that_is_gone() {
        let (server, mut client) = UnixStream::pair().unwrap();
        let leaves_within = async |time| timeout(time, Departure::of(&server).wait()).await.is_ok();
        assert!(!leaves_within(HALF_CLOSED_TIMEOUT * 2).await);
        client.shutdown().await.unwrap();
        assert!(!leaves_within(HALF_CLOSED_TIMEOUT / 2).await);
        assert!(leaves_within(HALF_CLOSED_TIMEOUT * 2).await);
        drop(client);
        assert!(leaves_within(INTERVAL * 2).await);
    }
}
