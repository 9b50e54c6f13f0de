//! A TCP connection in a stream.

use tokio::{io::AsyncWriteExt as _, net::TcpStream};
use tonic::Status;

use crate::{Receiver, Sender};

/// Copies between a connection and a stream until both directions have ended. Each can end before the other.
///
/// # Errors
/// When the connection or the stream breaks. The connection is then reset, so that its peer does not take the part
/// that it has received for the whole.
pub async fn carry(
    mut connection: TcpStream,
    sender: &Sender,
    receiver: &mut Receiver,
) -> Result<(), Status> {
    connection.set_nodelay(true)?;
    let (input, mut output) = connection.split();
    let sending = async {
        match sender.copy(input).await {
            // The stream has ended. The receiver still has its last data, and the reason.
            Err(status) if status.code() == tonic::Code::Aborted => Ok(()),
            sent => sent,
        }
    };
    let receiving = async {
        loop {
            let content = receiver.next().await?;
            output.write_all(&content.data).await?;
            if content.is_end {
                // An error means that the peer has closed the connection already.
                let _ = output.shutdown().await;
                return Ok(());
            }
        }
    };
    let carried = tokio::try_join!(sending, receiving);
    if carried.is_err() {
        let _ = rustix::net::sockopt::set_socket_linger(&connection, Some(Default::default()));
    }
    carried.map(drop)
}
