//! Answers each HTTP request with its path. Only the proxy reaches this server.
//!
//! Traefik cannot answer with a text of its own. So it puts the answer to an ACME challenge into the path.

use std::{convert::Infallible, fs::File, io, net::Ipv4Addr, time::Duration};

use skep_model::https::ECHO_PORT;
use tokio::{
    io::{
        AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
        BufReader,
    },
    net::TcpListener,
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use crate::kernel::namespace::inside;

const MAX_CONNECTIONS: usize = 64;
const MAX_HEAD: u64 = 16 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Serves at the address of a load balancer, until the result is dropped.
pub(crate) fn start(
    namespace: &File,
    balancer: Ipv4Addr,
) -> io::Result<AbortOnDropHandle<Infallible>> {
    let listener = inside(namespace, || {
        std::net::TcpListener::bind((balancer, ECHO_PORT))
    })?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let served = skep_listener::serve("challenges", listener, MAX_CONNECTIONS, |stream, _| {
        timeout(TIMEOUT, answer(stream))
    });
    Ok(AbortOnDropHandle::new(tokio::spawn(served)))
}

async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(MAX_HEAD)).lines();
    let first = lines.next_line().await?.unwrap_or_default();
    while lines
        .next_line()
        .await?
        .is_some_and(|line| !line.is_empty())
    {}
    let is_plain = |path: &&str| {
        path.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    let path = first
        .strip_prefix("GET /")
        .and_then(|rest| rest.split(' ').next());
    let (status, body) = path
        .filter(is_plain)
        .map_or(("404 Not Found", ""), |path| ("200 OK", path));
    let length = body.len();
    let answer = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    );
    stream.write_all(answer.as_bytes()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn ask(line: &str) -> String {
        let (request, mut out) = (format!("{line} HTTP/1.1\r\nhost: a\r\n\r\n"), Vec::new());
        answer(tokio::io::join(request.as_bytes(), &mut out))
            .await
            .unwrap();
        String::from_utf8(out).unwrap()
    }

    #[tokio::test]
    async fn only_a_plain_path_is_returned() {
        assert!(
            ask("GET /to-ken.thumb_print")
                .await
                .ends_with("\r\n\r\nto-ken.thumb_print")
        );
        for line in ["GET /<script>", "GET /a?b", "POST /a", ""] {
            let answer = ask(line).await;
            assert!(
                answer.contains(" 404 ") && answer.ends_with("\r\n\r\n"),
                "{line}"
            );
        }
    }
}
