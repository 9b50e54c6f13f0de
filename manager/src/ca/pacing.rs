//! Limits how fast new nodes join.
//!
//! A join takes two writes and a signature. Without a limit, anybody with a join token could overload
//! the cluster with joins.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use skep_security::Source;
use tokio::{
    sync::{Mutex, Semaphore},
    time::{Instant, sleep},
};

/// The time between two joins in a long burst: 250 joins a second.
const INTERVAL: Duration = Duration::from_millis(4);

/// The size of a burst that is not delayed. Each join uses one [`INTERVAL`] of it, so it allows 1,000 joins.
const BURST: Duration = Duration::from_secs(4);

/// The maximum number of joins from one source address in the shared queue. Further joins from that
/// address wait before they enter it. So one address delays the others by at most this number times
/// [`INTERVAL`].
const QUEUED_PER_SOURCE: usize = 8;

/// Delays joins.
#[derive(Debug)]
pub(super) struct Pacing {
    /// The end of the interval that the latest join has reserved. The lock is fair, so it is also the queue.
    used: Mutex<Instant>,
    /// The sources with waiting joins.
    sources: parking_lot::Mutex<HashMap<Source, Weak<Semaphore>>>,
}

impl Pacing {
    pub(super) fn new() -> Self {
        Self {
            used: Mutex::new(Instant::now()),
            sources: parking_lot::Mutex::default(),
        }
    }

    /// Waits until a node that calls from `addr` (`host:port`) may join.
    pub(super) async fn wait(&self, addr: &str) {
        let queue = self.queue(addr);
        // The semaphore is never closed, so this cannot fail.
        let _queued = queue.acquire().await;
        let mut used = self.used.lock().await;
        let ahead = used.saturating_duration_since(Instant::now());
        sleep(ahead.saturating_sub(BURST)).await;
        *used = (*used).max(Instant::now()) + INTERVAL;
    }

    /// Returns the permits of a source. Callers with an unknown address share one source.
    fn queue(&self, addr: &str) -> Arc<Semaphore> {
        let ip = addr
            .parse()
            .map_or([0, 0, 0, 0].into(), |addr: SocketAddr| addr.ip());
        let mut sources = self.sources.lock();
        let known = sources.get(&Source::from(ip)).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            sources.retain(|_, queue| queue.strong_count() > 0);
            let queue = Arc::new(Semaphore::new(QUEUED_PER_SOURCE));
            sources.insert(Source::from(ip), Arc::downgrade(&queue));
            queue
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_from_one_address_does_not_delay_another_one() {
        let pacing = Pacing::new();
        let start = Instant::now();
        let burst = join_all((0..5000).map(|_| pacing.wait("192.0.2.1:4000")));
        let honest = async {
            // After one second, the burst has reached the rate limit.
            sleep(Duration::from_secs(1)).await;
            let asked = Instant::now();
            pacing.wait("192.0.2.2:4000").await;
            asked.elapsed()
        };
        let (_, waited) = tokio::join!(burst, honest);
        assert!(
            waited <= INTERVAL * (QUEUED_PER_SOURCE as u32 + 1),
            "{waited:?}"
        );
        let paced = start.elapsed();
        assert!(paced >= INTERVAL * 3900, "{paced:?}");
        assert!(pacing.sources.lock().len() <= 2);
    }
}
