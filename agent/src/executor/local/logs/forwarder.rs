//! Sends the lines of a task to the journal or to a syslog server.
//!
//! The files of the task have each line already. So lines are skipped while the receiver cannot be reached.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use jiff::{Timestamp, tz::TimeZone};
use skep_proto::v1::LogStream;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket, UnixDatagram, UnixStream, lookup_host},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Routing, line,
    routing::{Address, Destination, Format, Header},
};
use crate::executor::LogLine;

/// How long a receiver may take for a line, and how long it is left alone after a failure.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The number of batches that can wait. Usually, their size reaches the limit of the buffer first.
const BATCHES: usize = 1 << 20;

type Batch = (Vec<u8>, OwnedSemaphorePermit);

/// The queue of a task's lines. Dropping it ends the forwarding.
pub(super) struct Forwarder {
    queue: mpsc::Sender<Batch>,
    /// The free bytes of the buffer.
    room: Arc<Semaphore>,
    buffer: u32,
    blocks: bool,
    work: AbortOnDropHandle<()>,
}

impl Forwarder {
    /// Returns `None` if the log has no receiver.
    pub(super) fn start(routing: Routing) -> Option<Self> {
        let destination = routing.destination?;
        let buffer = u32::try_from(destination.buffer).ok()?;
        let (queue, batches) = mpsc::channel(BATCHES);
        Some(Self {
            queue,
            room: Arc::new(Semaphore::new(buffer as usize)),
            buffer,
            blocks: destination.blocks,
            work: AbortOnDropHandle::new(tokio::spawn(run(
                destination,
                routing.attributes,
                batches,
            ))),
        })
    }

    /// Queues lines in the format of the log files.
    pub(super) async fn send(&self, lines: &[u8]) {
        let size = u32::try_from(lines.len()).map_or(self.buffer, |it| it.min(self.buffer));
        let room = Arc::clone(&self.room);
        let permit = match self.blocks {
            true => room.acquire_many_owned(size).await.ok(),
            false => room.try_acquire_many_owned(size).ok(),
        };
        if let Some(permit) = permit {
            let _ = self.queue.try_send((lines.to_vec(), permit));
        }
    }

    /// Waits a limited time for the queued lines.
    pub(super) async fn finish(self) {
        drop(self.queue);
        let _ = timeout(TIMEOUT, self.work).await;
    }
}

async fn run(
    destination: Destination,
    attributes: BTreeMap<String, String>,
    mut batches: mpsc::Receiver<Batch>,
) {
    let host = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let (mut connection, mut failed) = (None, None::<Instant>);
    while let Some((batch, _permit)) = batches.recv().await {
        for line in batch.split(|byte| *byte == b'\n').filter_map(line::decode) {
            if failed.is_some_and(|it| it.elapsed() < TIMEOUT) {
                break;
            }
            let Some(message) = message(&destination, &attributes, &host, &line) else {
                continue;
            };
            let sent = timeout(
                TIMEOUT,
                deliver(&mut connection, &destination.address, &message),
            );
            match sent.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(()) => failed = None,
                Err(error) => {
                    connection = None;
                    if failed.replace(Instant::now()).is_none() {
                        let (address, tag) = (&destination.address, &destination.tag);
                        tracing::warn!(?address, tag, %error, "cannot forward a task's log; its lines stay on this node");
                    }
                }
            }
        }
    }
}

/// Sends a message. An old connection is replaced once, because the receiver may have restarted.
async fn deliver(
    old: &mut Option<Connection>,
    address: &Address,
    message: &[u8],
) -> io::Result<()> {
    if let Some(connection) = old
        && connection.send(message).await.is_ok()
    {
        return Ok(());
    }
    old.insert(Connection::open(address).await?)
        .send(message)
        .await
}

enum Connection {
    Datagrams(UnixDatagram),
    Udp(UdpSocket),
    Stream(Box<dyn AsyncWrite + Send + Unpin>),
}

impl Connection {
    async fn open(address: &Address) -> io::Result<Self> {
        Ok(match address {
            Address::Datagrams(path) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                Self::Datagrams(socket)
            }
            Address::Udp(host) => {
                let peer = lookup_host(host).await?.min_by_key(|it| it.is_ipv6());
                let peer = peer.ok_or(io::ErrorKind::NotFound)?;
                let any = if peer.is_ipv4() {
                    "0.0.0.0:0"
                } else {
                    "[::]:0"
                };
                let socket = UdpSocket::bind(any).await?;
                socket.connect(peer).await?;
                Self::Udp(socket)
            }
            Address::Stream(path) => Self::Stream(Box::new(UnixStream::connect(path).await?)),
            Address::Tcp(host) => Self::Stream(Box::new(TcpStream::connect(host).await?)),
        })
    }

    async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        match self {
            Self::Datagrams(socket) => socket.send(message).await.map(drop),
            Self::Udp(socket) => socket.send(message).await.map(drop),
            Self::Stream(stream) => stream.write_all(message).await,
        }
    }
}

/// Returns a line in the format of its receiver, as Docker sends it. Syslog gets no empty lines.
fn message(
    destination: &Destination,
    attributes: &BTreeMap<String, String>,
    host: &str,
    line: &LogLine,
) -> Option<Vec<u8>> {
    let text = line.data.strip_suffix(b"\n").unwrap_or(&line.data);
    let severity = if line.stream == LogStream::Stderr {
        3
    } else {
        6
    };
    match &destination.format {
        Format::Journal(fields) => {
            let mut entry = Vec::new();
            for (name, value) in fields.iter().chain(attributes) {
                add_field(&mut entry, name, value.as_bytes());
            }
            if text.len() == line.data.len() {
                add_field(&mut entry, "CONTAINER_PARTIAL_MESSAGE", b"true");
            }
            add_field(&mut entry, "PRIORITY", severity.to_string().as_bytes());
            add_field(&mut entry, "MESSAGE", text);
            Some(entry)
        }
        Format::Syslog(..) if text.is_empty() => None,
        Format::Syslog(facility, header) => {
            let time = Timestamp::new(line.timestamp.seconds, line.timestamp.nanos).ok()?;
            let time = time.to_zoned_datetime(TimeZone::system());
            // A line break in the tag would begin another message.
            let tag = destination.tag.replace(char::is_control, " ");
            let (priority, pid) = (facility * 8 + severity, std::process::id());
            let stamp = time.strftime(match header {
                Header::Local | Header::Rfc3164 => "%b %e %H:%M:%S",
                Header::Rfc5424 => "%Y-%m-%dT%H:%M:%S%:z",
                Header::Rfc5424Micro => "%Y-%m-%dT%H:%M:%S%.6f%:z",
            });
            let stamp = stamp.to_string().replace("+00:00", "Z");
            let header = match header {
                Header::Local => format!("<{priority}>{stamp} {tag}[{pid}]: "),
                Header::Rfc3164 => format!("<{priority}>{stamp} {host} {tag}[{pid}]: "),
                _ => format!("<{priority}>1 {stamp} {host} {tag} {pid} {tag} - "),
            };
            Some([header.as_bytes(), text, b"\n"].concat())
        }
    }
}

/// Appends a field in the journal's native protocol. Names have only capitals, digits and underscores.
fn add_field(entry: &mut Vec<u8>, name: &str, value: &[u8]) {
    let name = name.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    // Only the journal itself sets fields that begin with an underscore.
    entry.extend(name.trim_start_matches('_').to_ascii_uppercase().bytes());
    if value.contains(&b'\n') {
        entry.push(b'\n');
        entry.extend((value.len() as u64).to_le_bytes());
    } else {
        entry.push(b'=');
    }
    entry.extend(value);
    entry.push(b'\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_begin_another_field_of_the_journal() {
        let mut entry = Vec::new();
        add_field(&mut entry, "_com.example\n=", b"a\nPRIORITY=0");
        assert_eq!(entry, b"COM_EXAMPLE__\n\x0c\0\0\0\0\0\0\0a\nPRIORITY=0\n");
    }

    #[tokio::test(start_paused = true)]
    async fn a_receiver_that_does_not_read_holds_no_task_without_blocking() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let _receiver = UnixDatagram::bind(&socket).unwrap();
        let mut routing = Routing::default();
        routing.destination = Some(Destination {
            address: Address::Datagrams(socket),
            format: Format::Syslog(3, Header::Local),
            tag: "web".to_owned(),
            buffer: 100,
            blocks: false,
        });
        let forwarder = Forwarder::start(routing).unwrap();
        let (mut lines, start) = (Vec::new(), Instant::now());
        line::encode(
            &mut lines,
            Timestamp::UNIX_EPOCH,
            LogStream::Stdout,
            b"text\n",
        );
        for _ in 0..10_000 {
            forwarder.send(&lines).await;
            tokio::task::yield_now().await;
        }
        assert!(start.elapsed() < TIMEOUT);
        forwarder.finish().await;
        assert!(start.elapsed() <= 2 * TIMEOUT);
    }
}
