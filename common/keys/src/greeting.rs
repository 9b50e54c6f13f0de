//! The message with which a manager accepts or refuses a key.

use std::io;

use prost::Message as _;
use skep_proto::skep::Greeting;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Sends a greeting.
///
/// # Errors
/// Those of the stream.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), greeting: &Greeting) -> io::Result<()> {
    let length = u16::try_from(greeting.encoded_len()).map_err(io::Error::other)?;
    let bytes = [&length.to_be_bytes()[..], &greeting.encode_to_vec()].concat();
    stream.write_all(&bytes).await?;
    stream.flush().await
}

/// Receives a greeting, and no byte after it.
///
/// # Errors
/// Those of the stream, and `InvalidData`.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Greeting> {
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    Greeting::decode(&*bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
