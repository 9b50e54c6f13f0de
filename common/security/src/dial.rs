//! Opening TCP connections. Tests replace [`TcpDial`] by a faulty network.

use std::io;

use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

/// A duplex byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A duplex byte stream of any type.
pub type BoxedIo = Box<dyn Io>;

/// Opens connections.
pub trait Dial: Send + Sync + 'static {
    /// Opens a connection to `addr` (`host:port`). The caller sets a time limit.
    fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>>;
}

/// Opens plain TCP connections with `TCP_NODELAY`.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpDial;

impl Dial for TcpDial {
    fn dial(&self, addr: String) -> BoxFuture<'static, io::Result<BoxedIo>> {
        Box::pin(async move {
            let stream = TcpStream::connect(addr).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as BoxedIo)
        })
    }
}
