//! A fixed number of slots for connections whose peer has not proved its identity.
//!
//! A new connection does not wait for an idle one. When all slots are taken, the connection that
//! has been idle for longest is closed, and the new one gets its slot. Two rules keep this fair:
//!
//! - A connection keeps its slot for a minimum time, and while a call of it is being answered. In a
//!   burst of honest nodes the later ones wait, and do not close the connections of the earlier
//!   ones.
//! - A source address with far more slots than that of the new connection loses one at once.

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    net::IpAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{self, Notify, oneshot},
    time::{Instant, Sleep, sleep, timeout_at},
};

/// The limits of a stage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The number of slots.
    pub(super) slots: usize,
    /// A connection keeps its slot for this long, unless its source address holds too many.
    pub(super) protected: Duration,
    /// A connection that is still in this stage after this time is closed.
    pub(super) lifetime: Duration,
}

/// The source of a connection, for fairness between sources. One machine or site can use all
/// addresses of an IPv6 network, so these count as one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// An IPv4 address.
    V4(u32),
    /// The first 64 bits of an IPv6 address.
    V6(u64),
}

impl From<IpAddr> for Source {
    fn from(addr: IpAddr) -> Self {
        match addr.to_canonical() {
            IpAddr::V4(addr) => Self::V4(addr.to_bits()),
            IpAddr::V6(addr) => Self::V6((addr.to_bits() >> 64) as u64),
        }
    }
}

/// The slots of one stage.
#[derive(Debug)]
pub(super) struct Slots {
    limits: Limits,
    state: Mutex<State>,
    /// Notified when a slot becomes free.
    freed: Notify,
    /// Locked by the first connection that waits for a slot.
    turn: sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    next: u64,
    taken: HashMap<u64, Taken>,
    /// The number of slots of each source. Sources without slots are not in the map.
    sources: HashMap<Source, usize>,
}

#[derive(Debug)]
struct Taken {
    source: Source,
    /// The number of calls that are being answered.
    calls: usize,
    /// The time at which the slot was taken, or the last call was answered.
    idle_since: Instant,
    /// Dropping this sender notifies the owner that it has lost the slot.
    _kept: oneshot::Sender<Infallible>,
}

impl Slots {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            state: Mutex::default(),
            freed: Notify::new(),
            turn: sync::Mutex::default(),
        })
    }

    /// Takes a slot. Waits for one if all are taken by protected connections.
    pub(super) async fn take(self: &Arc<Self>, source: Source) -> Slot {
        let _turn = match self.turn.try_lock() {
            Ok(turn) => turn,
            Err(_) => {
                // A source with few slots does not wait behind the burst of another source.
                let taken = self.state.lock().take_from_dominant(source, &self.limits);
                if let Some(taken) = taken {
                    return self.slot(taken);
                }
                self.turn.lock().await
            }
        };
        loop {
            let taken = self.state.lock().take(source, &self.limits);
            match taken {
                Ok(taken) => return self.slot(taken),
                // In both cases, the loop tries again.
                Err(Full { until: None }) => self.freed.notified().await,
                Err(Full { until: Some(until) }) => {
                    drop(timeout_at(until, self.freed.notified()).await);
                }
            }
        }
    }

    fn slot(self: &Arc<Self>, (number, lost): (u64, Lost)) -> Slot {
        Slot {
            slots: self.clone(),
            number,
            lost: Some(lost),
            expiry: Box::pin(sleep(self.limits.lifetime)),
        }
    }
}

/// Closed when another connection gets the slot.
type Lost = oneshot::Receiver<Infallible>;

/// All slots are taken by protected connections.
struct Full {
    /// The time at which the next connection loses its protection. `None` if all of them have open
    /// calls.
    until: Option<Instant>,
}

impl State {
    fn take(&mut self, source: Source, limits: &Limits) -> Result<(u64, Lost), Full> {
        if self.taken.len() >= limits.slots {
            if let Some(taken) = self.take_from_dominant(source, limits) {
                return Ok(taken);
            }
            let idle = self.taken.iter().filter(|(_, taken)| taken.calls == 0);
            let longest = idle.min_by_key(|(_, taken)| taken.idle_since);
            let (&number, longest) = longest.ok_or(Full { until: None })?;
            let until = longest.idle_since + limits.protected;
            if Instant::now() < until {
                return Err(Full { until: Some(until) });
            }
            self.remove(number);
        }
        Ok(self.insert(source))
    }

    /// Takes a slot of the source with the most slots. That source must have more than a quarter of
    /// all slots, and more than twice as many as the source of the new connection.
    fn take_from_dominant(&mut self, source: Source, limits: &Limits) -> Option<(u64, Lost)> {
        let own = self.sources.get(&source).copied().unwrap_or_default();
        let (&dominant, &most) = self.sources.iter().max_by_key(|(_, count)| **count)?;
        if most <= limits.slots / 4 || most <= 2 * (own + 1) {
            return None;
        }
        let all = self.taken.iter();
        let its = all.filter(|(_, taken)| taken.source == dominant);
        let (&number, _) = its.min_by_key(|(_, taken)| (taken.calls, taken.idle_since))?;
        self.remove(number);
        Some(self.insert(source))
    }

    fn insert(&mut self, source: Source) -> (u64, Lost) {
        let (kept, lost) = oneshot::channel();
        let number = self.next;
        self.next += 1;
        *self.sources.entry(source).or_default() += 1;
        let taken = Taken {
            source,
            calls: 0,
            idle_since: Instant::now(),
            _kept: kept,
        };
        self.taken.insert(number, taken);
        (number, lost)
    }

    fn remove(&mut self, number: u64) {
        let Some(taken) = self.taken.remove(&number) else {
            return;
        };
        if let Some(count) = self.sources.get_mut(&taken.source) {
            *count -= 1;
            if *count == 0 {
                self.sources.remove(&taken.source);
            }
        }
    }
}

/// A slot of a connection. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct Slot {
    slots: Arc<Slots>,
    number: u64,
    /// `None` after the slot was lost.
    lost: Option<Lost>,
    expiry: Pin<Box<Sleep>>,
}

impl Slot {
    /// Returns a handle for reporting the calls of the connection.
    pub(super) fn activity(&self) -> Activity {
        Activity {
            slots: self.slots.clone(),
            number: self.number,
        }
    }

    /// Runs `work` while the connection has its slot.
    ///
    /// # Errors
    /// The error of `work`, or that of [`Self::check`].
    pub(super) async fn run<T>(
        &mut self,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut work = pin!(work);
        std::future::poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Pending => self
                .check(cx)
                .map_or_else(|err| Poll::Ready(Err(err)), |()| Poll::Pending),
            done => done,
        })
        .await
    }

    /// Returns an error if the connection has lost its slot. Otherwise the task is woken when that
    /// happens.
    pub(super) fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.lost = self.lost.take().and_then(|mut lost| {
            let is_kept = Pin::new(&mut lost).poll(cx).is_pending();
            is_kept.then_some(lost)
        });
        if self.lost.is_none() {
            let text = "closed in favour of a newer connection";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, text));
        }
        if self.expiry.as_mut().poll(cx).is_ready() {
            let text = "the peer took too long to identify itself";
            return Err(io::Error::new(io::ErrorKind::TimedOut, text));
        }
        Ok(())
    }
}

/// Reports the calls of an anonymous connection. Clones belong to the same connection.
#[derive(Clone, Debug)]
pub struct Activity {
    slots: Arc<Slots>,
    number: u64,
}

impl Activity {
    /// Reports that a call is being answered. The connection keeps its slot until the returned
    /// value is dropped.
    pub fn begin(&self) -> Answering {
        self.change(|taken| taken.calls += 1);
        Answering(self.clone())
    }

    fn change(&self, change: impl FnOnce(&mut Taken)) {
        // The connection may have lost its slot already.
        if let Some(taken) = self.slots.state.lock().taken.get_mut(&self.number) {
            change(taken);
        }
    }
}

/// A call that is being answered.
#[derive(Debug)]
pub struct Answering(Activity);

impl Drop for Answering {
    fn drop(&mut self) {
        self.0.change(|taken| {
            taken.calls -= 1;
            taken.idle_since = Instant::now();
        });
        self.0.slots.freed.notify_one();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.state.lock().remove(self.number);
        self.slots.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, timeout};

    use super::*;

    const LIMITS: Limits = Limits {
        slots: 8,
        protected: Duration::from_secs(1),
        lifetime: Duration::from_secs(5),
    };

    fn source(text: &str) -> Source {
        text.parse::<IpAddr>().unwrap().into()
    }

    /// Whether the connection still has its slot.
    async fn is_kept(slot: &mut Slot) -> bool {
        std::future::poll_fn(|cx| Poll::Ready(slot.check(cx).is_ok())).await
    }

    async fn take_all(slots: &Arc<Slots>, source: Source) -> Vec<Slot> {
        let mut taken = Vec::new();
        for _ in 0..LIMITS.slots {
            taken.push(slots.take(source).await);
            advance(Duration::from_millis(1)).await;
        }
        taken
    }

    #[test]
    fn a_site_is_one_source() {
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
        assert_ne!(source("10.0.0.1"), source("10.0.0.2"));
        assert_eq!(source("2001:db8::1"), source("2001:db8::2:3"));
        assert_ne!(source("2001:db8::1"), source("2001:db8:0:1::1"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_newcomer_waits_for_a_protected_connection_and_then_gets_its_slot() {
        let slots = Slots::new(LIMITS);
        let crowd = source("10.0.0.1");
        let began = Instant::now();
        let mut taken = take_all(&slots, crowd).await;
        let _ninth = slots.take(crowd).await;
        assert_eq!(began.elapsed(), LIMITS.protected);
        assert!(
            !is_kept(&mut taken[0]).await,
            "the oldest has lost its slot"
        );
        assert!(!is_kept(&mut taken[0]).await, "and may be asked again");
        assert!(is_kept(&mut taken[1]).await);
        assert_eq!(slots.state.lock().taken.len(), LIMITS.slots);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slot_that_is_given_back_goes_to_the_first_that_waits() {
        let slots = Slots::new(LIMITS);
        let crowd = source("10.0.0.1");
        let mut taken = take_all(&slots, crowd).await;
        let began = Instant::now();
        let (_ninth, ()) = tokio::join!(slots.take(crowd), async { drop(taken.pop()) });
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert!(is_kept(&mut taken[0]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_keeps_its_slot_while_a_call_is_answered() {
        let slots = Slots::new(LIMITS);
        let crowd = source("10.0.0.1");
        let mut taken = take_all(&slots, crowd).await;
        let mut calls: Vec<_> = taken.iter().map(|slot| slot.activity().begin()).collect();
        let next = slots.take(crowd);
        let mut next = pin!(next);
        assert!(timeout(2 * LIMITS.protected, next.as_mut()).await.is_err());
        drop(calls.remove(3));
        let answered = Instant::now();
        let _ninth = next.await;
        assert_eq!(
            answered.elapsed(),
            LIMITS.protected,
            "its next call may follow"
        );
        assert!(!is_kept(&mut taken[3]).await);
        assert!(is_kept(&mut taken[0]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_source_with_few_slots_waits_for_no_crowd() {
        let slots = Slots::new(LIMITS);
        let (crowd, other) = (source("10.0.0.1"), source("10.0.0.2"));
        let mut taken = take_all(&slots, crowd).await;
        let queued = slots.take(crowd);
        let mut queued = pin!(queued);
        let soon = Duration::from_millis(1);
        assert!(timeout(soon, queued.as_mut()).await.is_err());
        let began = Instant::now();
        let _first = slots.take(other).await;
        let _second = slots.take(other).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        assert!(!is_kept(&mut taken[1]).await);
        // The source has its share now, and waits like all others.
        let third = slots.take(other);
        assert!(timeout(soon, third).await.is_err());
        assert!(is_kept(&mut taken[2]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_stays_longer_than_the_lifetime() {
        let slots = Slots::new(LIMITS);
        let mut slot = slots.take(source("10.0.0.1")).await;
        assert!(is_kept(&mut slot).await);
        advance(LIMITS.lifetime).await;
        assert!(!is_kept(&mut slot).await);
        let error = slot.run(std::future::pending::<io::Result<()>>()).await;
        assert_eq!(error.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(slot);
        assert!(slots.state.lock().sources.is_empty());
    }
}
