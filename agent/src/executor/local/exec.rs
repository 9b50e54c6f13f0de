//! The entrance of a task without an engine, and the standard streams of the commands that users run in it.

use std::{
    io,
    os::{
        fd::{AsFd, AsRawFd as _, OwnedFd},
        unix::{fs::fchown, process::ExitStatusExt as _},
    },
    path::PathBuf,
    process::Command,
    sync::Arc,
    time::Duration,
};

use bytes::BytesMut;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Shared, ready},
    stream::{self, BoxStream},
};
use rustix::{
    process::Pid,
    termios::{Winsize, tcsetwinsize},
};
use skep_proto::skep::{ExecRequest, TerminalSize};
use tokio::{
    io::AsyncReadExt as _,
    net::unix::pipe::{Receiver, Sender},
    process::Child,
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::Backend;
use crate::executor::entrance::{Inside, MainProcess, NOT_RUNNING, Output, RunningCommand};

/// How long the output of an ended command may stay silent in all. A process in the background can keep it open.
const LAST_OUTPUT: Duration = Duration::from_millis(500);
/// The largest output after the end of a command. It is the largest capacity of a pipe.
const LAST_BYTES: usize = 1 << 20;

type Exit = Shared<BoxFuture<'static, Result<i32, String>>>;

/// The entrance of a task that `B` runs.
pub(super) struct LocalEntrance<B: Backend> {
    pub(super) backend: B,
    pub(super) spec: B::Spec,
}

/// A command that a backend has started.
pub(crate) struct Started {
    /// The command, or a process that exits with its code. It leads a session.
    pub(crate) child: Child,
    pub(crate) streams: Streams,
}

/// The daemon's ends of the standard streams of a command.
pub(crate) enum Streams {
    Pipes([OwnedFd; 3]),
    /// The master of a terminal.
    Terminal(OwnedFd),
}

/// The other end of the standard input. A launcher opens it by its path, because its own input is for its request.
pub(crate) struct Input(OwnedFd);

impl Input {
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()).into()
    }
}

impl Streams {
    /// Gives a command pipes that `user` may open again, such as through `/dev/stdout`.
    pub(crate) fn pipes(command: &mut Command, user: Option<u32>) -> io::Result<(Self, Input)> {
        let (stdin, stdout, stderr) = (io::pipe()?, io::pipe()?, io::pipe()?);
        command.stdout(stdout.1).stderr(stderr.1);
        let ours: [OwnedFd; 3] = [stdin.1.into(), stdout.0.into(), stderr.0.into()];
        ours.iter().try_for_each(|it| fchown(it, user, None))?;
        Ok((Self::Pipes(ours), Input(stdin.0.into())))
    }
}

/// Sets the size of a terminal. An error means that its command has ended.
pub(crate) fn resize(terminal: impl AsFd, size: TerminalSize) {
    let size = Winsize {
        ws_row: size.rows.try_into().unwrap_or(u16::MAX),
        ws_col: size.columns.try_into().unwrap_or(u16::MAX),
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let _ = tcsetwinsize(terminal, size);
}

impl<B: Backend> Inside for LocalEntrance<B> {
    fn process(&self) -> BoxFuture<'_, Result<MainProcess, String>> {
        let backend = self.backend.clone();
        let found = spawn_blocking(move || backend.main_process());
        found
            .map(|it| it.ok().flatten().ok_or_else(|| NOT_RUNNING.to_owned()))
            .boxed()
    }

    fn exec(&self, request: ExecRequest) -> BoxFuture<'_, Result<RunningCommand, String>> {
        let (backend, spec) = (self.backend.clone(), self.spec.clone());
        let started = spawn_blocking(move || {
            backend.main_process().ok_or(NOT_RUNNING)?;
            let started = backend.exec(&spec, request)?;
            watch(started)
                .map_err(|error| format!("cannot use the streams of the command: {error}"))
        });
        started
            .map(|it| it.map_err(|error| error.to_string())?)
            .boxed()
    }
}

fn watch(mut started: Started) -> io::Result<RunningCommand> {
    let pid = started
        .child
        .id()
        .and_then(|it| Pid::from_raw(it.try_into().ok()?));
    let exit = async move {
        let status = started
            .child
            .wait()
            .await
            .map_err(|error| error.to_string())?;
        Ok(status.code().unwrap_or(128 + status.signal().unwrap_or(0)))
    };
    let exit = exit.boxed().shared();
    let (input, outputs, terminal) = match started.streams {
        Streams::Pipes([stdin, stdout, stderr]) => {
            (stdin, vec![(stdout, false), (stderr, true)], None)
        }
        Streams::Terminal(master) => (
            master.try_clone()?,
            vec![(master.try_clone()?, false)],
            Some(Arc::new(master)),
        ),
    };
    let outputs = outputs
        .into_iter()
        .map(|(fd, is_error)| read(fd, is_error, exit.clone()));
    // A terminal can be read and written like a pipe.
    rustix::io::ioctl_fionbio(&input, true)?;
    Ok(RunningCommand {
        pid,
        input: Box::pin(Sender::from_owned_fd_unchecked(input)?),
        output: stream::select_all(outputs.collect::<io::Result<Vec<_>>>()?).boxed(),
        resize: Box::new(move |size| {
            terminal.iter().for_each(|it| resize(it, size));
            ready(()).boxed()
        }),
        exit: exit.boxed(),
    })
}

/// Reads an output up to its end, or until the command has ended and its last bytes are read.
fn read(fd: OwnedFd, is_error: bool, exit: Exit) -> io::Result<BoxStream<'static, Output>> {
    rustix::io::ioctl_fionbio(&fd, true)?;
    let start = (
        Receiver::from_owned_fd_unchecked(fd)?,
        LAST_OUTPUT,
        LAST_BYTES,
    );
    let parts = stream::unfold(start, move |(mut source, mut patience, mut room)| {
        let exit = exit.clone();
        async move {
            let mut buffer = BytesMut::with_capacity(skep_access::CHUNK);
            let length = tokio::select! {
                biased;
                _ = exit => {
                    let began = Instant::now();
                    let length = timeout(patience, source.read_buf(&mut buffer)).await.ok()?.ok()?;
                    (patience, room) = (patience.saturating_sub(began.elapsed()), room.checked_sub(length)?);
                    length
                }
                // A terminal ends with an error.
                length = source.read_buf(&mut buffer) => length.ok()?,
            };
            (length > 0).then(|| ((buffer.freeze(), is_error), (source, patience, room)))
        }
    });
    Ok(parts.boxed())
}
