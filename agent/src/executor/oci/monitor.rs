//! The monitor of a container: a process with one thread that creates the container, waits for its end, and stores its
//! exit code.
//!
//! A runtime forks, which is only safe in a process with one thread. And only the parent of a process can read its exit
//! code, so each container needs a parent that outlives the daemon.

pub(super) mod forker;
pub(super) mod terminal;

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    net::Shutdown,
    os::{fd::AsFd as _, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::ExitCode,
};

use nix::sys::signal::{SigSet, Signal};
use rustix::{
    io::Errno,
    process::{Pid, WaitOptions, getpid, set_child_subreaper, setsid, wait},
    stdio::{dup2_stdin, dup2_stdout},
    thread::{disable_transparent_huge_pages, set_name},
};
use serde::{Deserialize, Serialize};
use skep_model::reason::Ended;
use skep_network::bridge::{self, Connection, Namespace};

use self::terminal::Terminal;
use super::runtime::{Container, ExecFiles, Images, Runtime};
use crate::{
    disk,
    executor::{
        Exit,
        local::{cgroup::Cgroups, launcher, limits, procfs, record::ProcessIdentity, signal},
    },
};

/// The exit code of a health check whose command could not be started.
const CANNOT_START: u8 = 126;
/// The OOM score adjustment of a monitor. The kernel should kill it last, because the exit code of its container would
/// be lost. Only -1000 is lower.
const OOM_SCORE: &str = "-999";
const MAX_FILE: u64 = 4096;
/// The name of the process. It does not contain that of the daemon, because `pkill swarmd` must not end containers.
const NAME: &std::ffi::CStr = c"skep-monitor";

/// The operations of a monitor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Creates a container and waits for its end.
    Run(Creation),
    /// Pauses a container and writes the images of its processes. It continues when the standard output of the monitor,
    /// a pipe from the daemon, is closed.
    Checkpoint(Container, Images),
    /// Runs another command in a container. The path is that of its description.
    Exec(Container, PathBuf),
    /// Runs the command of a user, and exits with its code. The path is that of its input; without one, it has a terminal.
    Enter(Container, ExecFiles, Option<PathBuf>),
    /// Kills and removes a container.
    Delete(Container),
    /// Stays as the [forker], which starts further monitors as forks of itself.
    Fork,
}

/// The parameters for creating a container.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Creation {
    pub(super) container: Container,
    /// The path of the file for its [`ContainerExit`].
    pub(super) end: PathBuf,
    /// `None` means the network of the host.
    pub(super) network: Option<bridge::Request>,
    /// The CRIU images to restore the container from.
    pub(super) images: Option<Images>,
    /// The user of its terminal, if it has one.
    pub(super) terminal: Option<u32>,
    /// Whether its standard input stays open.
    pub(super) has_input: bool,
}

/// How a container has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ContainerExit {
    code: Option<i32>,
    signal: Option<i32>,
    /// Whether the kernel has killed a process of the container for lack of memory.
    out_of_memory: bool,
    /// Whether the container was below its own limit then.
    #[serde(default)]
    is_below_limit: bool,
}

impl ContainerExit {
    /// Reads the file of a container. Returns `None` if it has not ended. A damaged file has no exit code.
    pub(super) fn load(path: &Path) -> io::Result<Option<Self>> {
        let bytes = disk::read(path, MAX_FILE)?;
        Ok(bytes.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default()))
    }

    pub(super) fn exit(&self) -> Exit {
        let mut exit = signal::exit_of(self.code, self.signal);
        if self.out_of_memory && !exit.is_success() {
            exit.reason += match self.is_below_limit {
                true => Ended::NodeOutOfMemory.text(),
                false => Ended::OutOfMemory.text(),
            };
        }
        exit
    }
}

/// Returns the path of the file with the first process of a container.
pub(super) fn process_file(container: &Container) -> PathBuf {
    container.bundle.join("pid.json")
}

/// Returns the first process of a container, or `None` if it does not run yet.
pub(super) fn process(container: &Container) -> Option<ProcessIdentity> {
    let bytes = disk::read(&process_file(container), MAX_FILE).ok()??;
    serde_json::from_slice(&bytes).ok()
}

/// Returns the monitor of a container that runs. It is the parent of the first process.
pub(super) fn of(container: &Container) -> Option<ProcessIdentity> {
    let first = process(container)?.open()?;
    let parent = Pid::from_raw(procfs::stat(first.pid)?.ppid)?;
    let is_monitor = procfs::stat(parent)?.comm.as_bytes() == NAME.to_bytes();
    ProcessIdentity::of(parent).filter(|_| is_monitor)
}

/// Waits for a request on the standard input and handles it.
///
/// The program of the executor's launcher must call this before it does anything else.
pub fn monitor() -> ExitCode {
    let _ = set_name(NAME);
    // The allocator of the daemon turns huge pages off, and a container would inherit that.
    let _ = disable_transparent_huge_pages(false);
    let Ok((request, socket)) = launcher::receive::<Request>() else {
        // The daemon has stopped.
        return ExitCode::FAILURE;
    };
    let null = File::options().read(true).write(true).open("/dev/null");
    // The socket must not be the standard input of the container.
    let null = match null.and_then(|null| Ok(dup2_stdin(&null).map(|()| null)?)) {
        Ok(null) => null,
        Err(error) => {
            answer(&socket, Err(format!("cannot use /dev/null: {error}")));
            return ExitCode::FAILURE;
        }
    };
    // crun passes its own OOM score on if the container asks for 0.
    limits::reset_score(getpid());
    let done = match &request {
        Request::Run(creation) => run(creation, &socket),
        Request::Checkpoint(container, images) => checkpoint(container, images, &null, &socket),
        Request::Exec(container, process) => {
            answer(&socket, Ok(()));
            return exec(container, process);
        }
        Request::Enter(container, files, input) => {
            return enter(container, files, input.as_deref(), &socket);
        }
        Request::Delete(container) => {
            Connection::end(&container.bundle);
            answer(&socket, container.runtime().delete())
        }
        Request::Fork => {
            answer(&socket, Ok(()));
            drop((socket, null));
            if forker::serve() {
                return monitor();
            }
            true
        }
    };
    if done {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Sends the result to the daemon. Returns whether it is a success.
fn answer(mut socket: &UnixStream, result: Result<(), String>) -> bool {
    if let Err(why) = &result {
        let _ = socket.write_all(why.as_bytes());
    }
    // Processes of the container can have copies of the socket.
    let _ = socket.shutdown(Shutdown::Both);
    result.is_ok()
}

fn exec(container: &Container, process: &Path) -> ExitCode {
    match container.runtime().exec(process) {
        Ok(code) => u8::try_from(code).unwrap_or(u8::MAX).into(),
        Err(why) => {
            let _ = writeln!(io::stderr(), "{why}");
            CANNOT_START.into()
        }
    }
}

fn enter(
    container: &Container,
    files: &ExecFiles,
    input: Option<&Path>,
    socket: &UnixStream,
) -> ExitCode {
    let prepare = || {
        // The daemon ends the whole session of a lost command, so that must not be its own.
        setsid()?;
        set_child_subreaper(Some(getpid()))?;
        input.map_or(Ok(()), |path| {
            io::Result::Ok(dup2_stdin(File::open(path)?)?)
        })
    };
    let prepared = prepare().map_err(|error| format!("cannot open the input: {error}"));
    let started = prepared.and_then(|()| container.runtime().spawn(files, input.is_none()));
    // The daemon sends SIGHUP to the whole session, and this process must still reap the command.
    let _ = SigSet::from(Signal::SIGHUP).thread_block();
    answer(socket, started.clone().map(drop));
    let code = match started.map(wait_for) {
        Ok((code, signal)) => code
            .or(signal.map(|it| 128 + it))
            .and_then(|it| u8::try_from(it).ok()),
        Err(_) => Some(CANNOT_START),
    };
    files.remove();
    code.unwrap_or(u8::MAX).into()
}

fn checkpoint(container: &Container, images: &Images, null: &File, socket: &UnixStream) -> bool {
    // An error means that this process may not lower its OOM score.
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    let runtime = container.runtime();
    let pipe = io::stdout().as_fd().try_clone_to_owned();
    let written = pipe
        .and_then(|pipe| Ok(dup2_stdout(null).map(|()| File::from(pipe))?))
        .map_err(|error| format!("cannot use the pipe of the daemon: {error}"))
        .and_then(|pipe| {
            // The runtime also accepts a paused container.
            runtime.pause()?;
            let written = runtime.checkpoint(images);
            let is_done = answer(socket, written);
            if is_done {
                // This waits until the daemon closes the pipe or ends.
                let _ = (&pipe).read(&mut [0]);
            }
            Ok(is_done)
        });
    match written {
        Ok(is_done) => runtime.resume().is_ok() && is_done,
        Err(why) => answer(socket, Err(why)),
    }
}

fn run(creation: &Creation, socket: &UnixStream) -> bool {
    let container = &creation.container;
    let runtime = container.runtime();
    let started =
        open_input(creation).and_then(|input| Ok((input, start(creation, runtime.as_ref())?)));
    let (_input, (pid, network, terminal)) = match started {
        Ok(started) => started,
        Err(why) => {
            Connection::end(&container.bundle);
            // The daemon tries again when it removes the task.
            let _ = runtime.delete();
            return answer(socket, Err(why));
        }
    };
    // The built-in runtime has given this process the OOM score of the container. An error means that this process may
    // not lower its score.
    let _ = fs::write("/proc/self/oom_score_adj", OOM_SCORE);
    // This process keeps the pipes of the container open. The next daemon finds them here.
    answer(socket, Ok(()));
    let (code, signal) = wait_for(pid);
    if let Some(terminal) = terminal {
        terminal.finish();
    }
    let memory_kill = Cgroups::of_host().memory_kill(&container.id);
    let ended = ContainerExit {
        code,
        signal,
        out_of_memory: memory_kill.is_some(),
        is_below_limit: memory_kill == Some(Ended::NodeOutOfMemory),
    };
    let stored = serde_json::to_vec(&ended)
        .map_err(io::Error::from)
        .and_then(|bytes| disk::write(&creation.end, &bytes));
    // Another container can only publish the same ports when they are not forwarded any more.
    Connection::end(&container.bundle);
    drop(network);
    runtime.delete().is_ok() && stored.is_ok()
}

/// Makes a pipe the standard input, if the container needs one. It stays open while the returned end exists.
fn open_input(creation: &Creation) -> Result<Option<io::PipeWriter>, String> {
    let open = || {
        let (reader, writer) = io::pipe()?;
        dup2_stdin(reader)?;
        Ok::<_, io::Error>(writer)
    };
    let opened = creation.has_input.then(open).transpose();
    opened.map_err(|error| format!("cannot open the standard input: {error}"))
}

fn start(
    creation: &Creation,
    runtime: &dyn Runtime,
) -> Result<(Pid, Option<Namespace>, Option<Terminal>), String> {
    // Signals for the group of the daemon must not end a container.
    let _ = setsid();
    // The process of a container becomes a child of this one when its runtime has ended.
    set_child_subreaper(Some(getpid())).map_err(|error| error.to_string())?;
    let container = &creation.container;
    let network = creation.network.as_ref();
    let network = network.map(|network| network.create(&container.id, &container.bundle));
    let mut network = network.transpose()?;
    let no_terminal = |error: io::Error| format!("cannot open the terminal: {error}");
    let console = creation.terminal.map(|_| container.bundle.join("console"));
    let listener = console
        .as_deref()
        .map(terminal::listen)
        .transpose()
        .map_err(no_terminal)?;
    let pid = match &creation.images {
        Some(images) => runtime.restore(images)?,
        None => runtime.create(console.as_deref())?,
    };
    // This starts a thread, so it must come after the last fork.
    let terminal = listener
        .zip(creation.terminal)
        .map(|(listener, user)| Terminal::receive(&listener, user))
        .transpose()
        .map_err(no_terminal)?;
    // This must come after the creation. Otherwise the init process of the container would inherit the open sockets.
    if let Some(network) = &mut network {
        network.publish(&container.bundle)?;
    }
    let identity = ProcessIdentity::of(pid).ok_or("the container ended while it was created")?;
    let bytes = serde_json::to_vec(&identity).map_err(|error| error.to_string())?;
    disk::write_volatile(&process_file(container), &bytes)
        .map_err(|error| format!("cannot store the process of the container: {error}"))?;
    if creation.images.is_none() {
        runtime.start()?;
    }
    Ok((pid, network, terminal))
}

/// Waits for the end of a container, and reaps other children meanwhile. Returns its exit code or the signal that has
/// killed it.
fn wait_for(pid: Pid) -> (Option<i32>, Option<i32>) {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((ended, status))) if ended == pid => {
                return (status.exit_status(), status.terminating_signal());
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => return (None, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_stored_with_its_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("end");
        assert_eq!(ContainerExit::load(&path).unwrap(), None);
        let end = ContainerExit {
            code: None,
            signal: Some(9),
            out_of_memory: true,
            is_below_limit: false,
        };
        disk::write(&path, &serde_json::to_vec(&end).unwrap()).unwrap();
        let exit = ContainerExit::load(&path).unwrap().unwrap().exit();
        assert_eq!(exit.code, Some(137));
        assert!(exit.reason.contains("SIGKILL") && exit.reason.contains("memory"));
        fs::write(&path, "damaged").unwrap();
        let exit = ContainerExit::load(&path).unwrap().unwrap().exit();
        assert!(!exit.is_success(), "{exit:?}");
    }
}
