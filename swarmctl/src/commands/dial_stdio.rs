//! `swarmctl dial-stdio`: the other end of `--host ssh://…`.

use tokio::{io, net::UnixStream};

use super::Session;
use crate::Error;

/// Connects the standard streams to a local control socket. Ignores contexts and `SWARM_HOST`, because they could point
/// back to the calling machine.
pub(crate) async fn run(session: &Session<'_>) -> Result<(), Error> {
    let mut last = None;
    for socket in &session.manager.sockets {
        match UnixStream::connect(socket).await {
            Ok(stream) => return copy(stream).await,
            Err(error) => last = Some(format!("{}: {error}", socket.display())),
        }
    }
    let reason = last.unwrap_or_else(|| "no control socket was given".to_owned());
    Err(Error::Servers(format!(
        "no manager runs on {} ({reason}); start swarmd there, or choose another one with `swarmctl cluster setup USER@HOST`",
        rustix::system::uname().nodename().to_string_lossy()
    )))
}

/// Copies in both directions until one side ends.
async fn copy(stream: UnixStream) -> Result<(), Error> {
    let (mut from_socket, mut to_socket) = stream.into_split();
    let (mut input, mut output) = (io::stdin(), io::stdout());
    tokio::select! {
        result = io::copy(&mut input, &mut to_socket) => result,
        result = io::copy(&mut from_socket, &mut output) => result,
    }?;
    Ok(())
}
