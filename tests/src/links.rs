//! A network between the nodes of one process, whose links can be cut and slowed down.
//!
//! A cut link behaves like a firewall that drops packets: the data waits and arrives when the link is healed.

use std::{
    collections::{HashMap, HashSet},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skep_security::{BoxedIo, Dial, TcpDial};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep_until},
};

/// The number of bytes that pass a slow link at once.
const PIECE: usize = 8 * 1024;

/// The maximum timer delay that the bandwidth limit makes up for.
const LATE: Duration = Duration::from_millis(50);

/// All links between the nodes of a cluster. Nodes are identified by their names.
#[derive(Clone, Debug, Default)]
pub struct Links {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The name of the node that listens on each address.
    owners: HashMap<String, String>,
    cut: HashSet<(String, String)>,
    waiting: Vec<Waker>,
    slow: HashMap<(String, String), Slow>,
    /// How often the first node of a pair has connected to the second one.
    dialled: HashMap<(String, String), u64>,
}

/// A link with a limited bandwidth in each direction.
#[derive(Clone, Debug)]
struct Slow {
    bytes_per_second: u32,
    /// The time at which the next bytes can pass, for each direction. Index 0 is for data from the node whose name
    /// sorts first.
    free: [Instant; 2],
}

impl Links {
    /// Records that the node `name` listens on `addr`.
    pub fn listens(&self, name: &str, addr: &str) {
        self.state
            .lock()
            .owners
            .insert(addr.to_owned(), name.to_owned());
    }

    /// Cuts the link between two nodes in both directions.
    pub fn cut(&self, a: &str, b: &str) {
        self.state.lock().cut.insert(pair(a, b));
    }

    /// Heals all links.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.cut.clear();
        state.waiting.drain(..).for_each(Waker::wake);
    }

    /// Limits the bandwidth between two nodes in each direction.
    pub fn slow(&self, a: &str, b: &str, bytes_per_second: u32) {
        let slow = Slow {
            bytes_per_second,
            free: [Instant::now(); 2],
        };
        self.state.lock().slow.insert(pair(a, b), slow);
    }

    /// Returns how often one node has connected to another.
    pub fn dialled(&self, from: &str, to: &str) -> u64 {
        let dialled = (from.to_owned(), to.to_owned());
        let state = self.state.lock();
        state.dialled.get(&dialled).copied().unwrap_or(0)
    }

    /// Returns the time at which the next bytes can pass, or `None` if the bandwidth is not limited.
    fn free(&self, link: &(String, String), back: bool) -> Option<Instant> {
        let state = self.state.lock();
        state
            .slow
            .get(link)
            .map(|slow| slow.free[usize::from(back)])
    }

    /// Records that bytes have passed.
    fn passed(&self, link: &(String, String), back: bool, bytes: usize) {
        if let Some(slow) = self.state.lock().slow.get_mut(link) {
            let time = Duration::from_secs_f64(bytes as f64 / f64::from(slow.bytes_per_second));
            let free = &mut slow.free[usize::from(back)];
            // If a timer fires late, the next bytes are sent earlier. Otherwise the bandwidth would be too low.
            let earliest = Instant::now() - LATE;
            *free = earliest.max(*free) + time;
        }
    }

    /// Returns a dialer for the node `name`.
    pub fn dialer(&self, name: &str) -> Arc<dyn Dial> {
        Arc::new(Dialer {
            from: name.to_owned(),
            links: self.clone(),
        })
    }

    /// Waits until the link is not cut.
    fn poll_healed(&self, link: &(String, String), cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.cut.contains(link) {
            state.waiting.push(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

fn pair(a: &str, b: &str) -> (String, String) {
    let (first, second) = if a < b { (a, b) } else { (b, a) };
    (first.to_owned(), second.to_owned())
}

struct Dialer {
    from: String,
    links: Links,
}

impl Dial for Dialer {
    fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
        let (from, links) = (self.from.clone(), self.links.clone());
        Box::pin(async move {
            let to = links.state.lock().owners.get(&addr).cloned();
            // Addresses outside of the cluster have no link. The link of a node to itself is never cut.
            let to = to.unwrap_or_else(|| from.clone());
            let link = pair(&from, &to);
            let out = from > to;
            *(links.state.lock().dialled.entry((from, to))).or_default() += 1;
            std::future::poll_fn(|cx| links.poll_healed(&link, cx)).await;
            let inner = TcpDial.dial(addr).await?;
            Ok(Box::new(Linked {
                inner,
                link,
                links,
                out,
                pauses: [Pause::default(), Pause::default()],
            }) as BoxedIo)
        })
    }
}

/// A connection over a link.
struct Linked {
    inner: BoxedIo,
    link: (String, String),
    links: Links,
    /// Whether the writer is the node whose name sorts last.
    out: bool,
    /// The timers for writing and reading.
    pauses: [Pause; 2],
}

/// A timer for a slow link.
#[derive(Default)]
struct Pause(Option<Pin<Box<Sleep>>>);

impl Pause {
    /// Waits until a time.
    fn poll(&mut self, until: Instant, cx: &mut Context<'_>) -> Poll<()> {
        if until <= Instant::now() {
            self.0 = None;
            return Poll::Ready(());
        }
        let sleep = self.0.get_or_insert_with(|| Box::pin(sleep_until(until)));
        if sleep.deadline() != until {
            sleep.as_mut().reset(until);
        }
        sleep.as_mut().poll(cx)
    }
}

impl Linked {
    /// Waits until the link is not cut.
    fn poll_healed(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.links.poll_healed(&self.link, cx)
    }

    /// Waits until bytes can pass. Returns how many, or `None` if there is no limit.
    fn poll_free(&mut self, back: bool, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        let Some(free) = self.links.free(&self.link, self.out != back) else {
            return Poll::Ready(None);
        };
        ready!(self.pauses[usize::from(back)].poll(free, cx));
        Poll::Ready(Some(PIECE))
    }
}

impl AsyncRead for Linked {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_healed(cx));
        let Some(limit) = ready!(this.poll_free(true, cx)) else {
            return Pin::new(&mut this.inner).poll_read(cx, buf);
        };
        let mut piece = vec![0; limit.min(buf.remaining())];
        let mut part = ReadBuf::new(&mut piece);
        ready!(Pin::new(&mut this.inner).poll_read(cx, &mut part))?;
        this.links
            .passed(&this.link, !this.out, part.filled().len());
        buf.put_slice(part.filled());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Linked {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_healed(cx));
        let limit = ready!(this.poll_free(false, cx));
        let part = &buf[..limit.unwrap_or(buf.len()).min(buf.len())];
        let written = ready!(Pin::new(&mut this.inner).poll_write(cx, part))?;
        this.links.passed(&this.link, this.out, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_healed(cx));
        Pin::new(&mut this.inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_healed(cx));
        Pin::new(&mut this.inner).poll_shutdown(cx)
    }
}
