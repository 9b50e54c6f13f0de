//! The loop that accepts connections.
//!
//! # Rules
//! - The number of connections is limited. Further ones wait in the queue of the kernel.
//! - Each connection has a task. Its panic is logged and ends nothing else.
//! - Dropping the future closes the listener and all connections.

use std::{convert::Infallible, future::pending, pin::pin, sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinError, JoinSet},
    time::sleep,
};
use tokio_util::net::Listener;
use tracing::{error, warn};

/// The pause after an error in accepting a connection. Usually the process has no file descriptors left.
const PAUSE: Duration = Duration::from_millis(100);

/// Serves at most `limit` connections at a time, for ever. `server` is the name in the log.
pub async fn serve<L: Listener, F: Future + Send + 'static>(
    server: &str,
    listener: L,
    limit: usize,
    mut connection: impl FnMut(L::Io, L::Addr) -> F,
) -> Infallible {
    let slots = Arc::new(Semaphore::new(limit));
    serve_until(server, listener, slots, pending(), |stream, peer, slot| {
        let served = connection(stream, peer);
        async move {
            served.await;
            drop(slot);
        }
    })
    .await;
    pending().await
}

/// Accepts a connection for each free permit of `slots`, which the connection may keep as long as it needs to. After
/// `stop`, closes the listener and waits for the end of the connections.
pub async fn serve_until<L: Listener, F: Future + Send + 'static>(
    server: &str,
    mut listener: L,
    slots: Arc<Semaphore>,
    stop: impl Future<Output = ()>,
    mut connection: impl FnMut(L::Io, L::Addr, OwnedSemaphorePermit) -> F,
) {
    let (mut connections, mut stop) = (JoinSet::new(), pin!(stop));
    let note = |ended: Result<(), JoinError>| {
        if let Err(error) = ended {
            error!(server, %error, "the task of a connection panicked");
        }
    };
    loop {
        let next = async { (slots.clone().acquire_owned().await, listener.accept().await) };
        // Closing the listener resets the connections in its queue, so these come before `stop`.
        tokio::select! {
            biased;
            Some(ended) = connections.join_next() => note(ended),
            next = next => match next {
                (Ok(slot), Ok((stream, peer))) => {
                    let served = connection(stream, peer, slot);
                    connections.spawn(async { drop(served.await) });
                }
                (Ok(_), Err(error)) => {
                    warn!(server, %error, "cannot accept a connection");
                    tokio::select! {
                        () = sleep(PAUSE) => {}
                        () = &mut stop => break,
                    }
                }
                (Err(_), _) => break,
            },
            () = &mut stop => break,
        }
    }
    drop(listener);
    while let Some(ended) = connections.join_next().await {
        note(ended);
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::{TcpListener, TcpStream},
        sync::oneshot,
    };

    use super::*;

    #[tokio::test]
    async fn connections_take_turns_survive_a_panic_and_end_after_the_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async { drop(stopped.await) };
        let mut open = Vec::<std::sync::Weak<()>>::new();
        let connection = move |mut stream: TcpStream, _, slot| {
            assert!(open.iter().all(|it| it.strong_count() == 0), "two at once");
            let mark = Arc::new(());
            open.push(Arc::downgrade(&mark));
            async move {
                let _held = (mark, slot);
                stream.write_u8(1).await.unwrap();
                let byte = stream
                    .read_u8()
                    .await
                    .expect("the first client only leaves");
                stream.write_u8(byte).await.unwrap();
            }
        };
        let slots = Arc::new(Semaphore::new(1));
        let server = tokio::spawn(serve_until("test", listener, slots, stopped, connection));
        let mut first = TcpStream::connect(addr).await.unwrap();
        let mut second = TcpStream::connect(addr).await.unwrap();
        first.read_u8().await.unwrap();
        drop(first);
        second.read_u8().await.unwrap();
        drop(stop);
        second.write_u8(7).await.unwrap();
        assert_eq!(second.read_u8().await.unwrap(), 7);
        server.await.unwrap();
    }
}
