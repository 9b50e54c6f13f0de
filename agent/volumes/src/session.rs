//! The parts of an agent's session that the calls of the leader need.

use std::{
    io::{self, Read, Write},
    time::Duration,
};

use tonic::Status;

use crate::driver::status;

/// Connects this crate to the leader's pipes, and to the running tasks.
pub trait Session: Clone + Send + Sync + 'static {
    /// The handle that freezes tasks.
    type Pause: Pause;

    /// Writes a pipe on a thread that may block.
    fn upload<T: Send + 'static>(
        &self,
        transfer_id: String,
        write: impl FnOnce(&mut dyn Write) -> Result<T, Status> + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> + Send;

    /// Reads a pipe on a thread that may block. It succeeds only if the sender has.
    fn download<T: Send + 'static>(
        &self,
        transfer_id: String,
        read: impl FnOnce(&mut dyn Read) -> Result<T, Status> + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> + Send;

    /// Prepares to freeze running tasks.
    fn pause(
        &self,
        task_ids: Vec<String>,
    ) -> impl Future<Output = Result<Self::Pause, Status>> + Send;
}

/// Some tasks that can be frozen.
pub trait Pause: Send + 'static {
    /// Runs `read` while the tasks are frozen, for at most `budget`. Returns the time for which they were. Blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::TimedOut`] if the tasks ran again before `read` had ended.
    fn run(self, budget: Duration, read: impl FnOnce() -> io::Result<()>) -> io::Result<Duration>;
}

/// The pipes of a session, for work that can only fail with I/O errors.
pub(crate) trait Pipes: Session {
    fn write<T: Send + 'static>(
        &self,
        transfer_id: String,
        write: impl FnOnce(&mut dyn Write) -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> + Send {
        self.upload(transfer_id, |out| write(out).map_err(status))
    }

    fn read<T: Send + 'static>(
        &self,
        transfer_id: String,
        read: impl FnOnce(&mut dyn Read) -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> + Send {
        self.download(transfer_id, |input| read(input).map_err(status))
    }
}

impl<S: Session> Pipes for S {}
