//! Starts a copy of the daemon's program that waits for a request.
//!
//! The new process does nothing until it has read the request from its standard input, which is a socket. So the daemon
//! can first store its ID and set its limits. If the daemon stops before that, the process exits.

use std::{
    io::{self, Read as _, Write as _},
    net::Shutdown,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::net::UnixStream,
    },
    path::PathBuf,
    process::Command,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};

/// The largest request in bytes. The kernel accepts less for arguments and environment together.
const MAX_REQUEST: u64 = 16 << 20;
/// The largest accepted answer in bytes.
const MAX_ANSWER: u64 = 4096;
/// The usual time limit for an answer. It is long, because a working directory on a network can be slow.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// How to start the launcher: a program, and the arguments that make it wait for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Launcher {
    /// The path of the program, such as `/proc/self/exe`.
    pub program: PathBuf,
    /// The arguments with which the program waits for a request.
    pub args: Vec<String>,
}

impl Launcher {
    /// Returns the command that starts the launcher with an empty environment, and the socket for [`send`].
    pub fn command(&self) -> io::Result<(Command, UnixStream)> {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new(&self.program);
        command
            .args(&self.args)
            .env_clear()
            .stdin(OwnedFd::from(theirs));
        Ok((command, ours))
    }
}

/// Sends the request and waits up to `limit` for the answer. The answer is an error message, or empty on success.
pub fn send(
    mut socket: UnixStream,
    request: &impl Serialize,
    limit: Duration,
) -> io::Result<String> {
    socket.set_read_timeout(Some(limit))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    socket.write_all(&serde_json::to_vec(request)?)?;
    socket.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    socket.take(MAX_ANSWER).read_to_string(&mut answer)?;
    Ok(answer)
}

/// Waits for a request on the standard input. Also returns the socket for the answer. An empty answer is sent when all
/// copies of the socket are closed, including the standard input.
///
/// # Errors
/// Fails if no valid request arrives, for example because the daemon has stopped.
pub fn receive<T: DeserializeOwned>() -> io::Result<(T, UnixStream)> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut bytes = Vec::new();
    (&mut socket).take(MAX_REQUEST).read_to_end(&mut bytes)?;
    Ok((serde_json::from_slice(&bytes)?, socket))
}
