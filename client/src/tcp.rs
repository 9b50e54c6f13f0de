//! TCP connections to managers.

use std::io;

use tokio::net::TcpStream;

/// Connects to `address` (`host:port`).
pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    // A ping waits behind the unsent bytes of an upload. On a slow link, megabytes of them would exceed its time limit.
    // A system that only imitates Linux may lack this option. The connection works without it.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(64 << 10);
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn few_bytes_wait_for_a_link_that_carries_nothing() {
        let server = TcpSocket::new_v4().unwrap();
        server.set_recv_buffer_size(4096).unwrap();
        server.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let server = server.listen(1).unwrap();
        let address = server.local_addr().unwrap().to_string();
        let stream = connect(&address).await.unwrap();
        stream.writable().await.unwrap();
        let written = std::iter::from_fn(|| stream.try_write(&[0; 16 << 10]).ok());
        let waiting: usize = written.sum();
        assert!((1..256 << 10).contains(&waiting), "{waiting}");
    }
}
