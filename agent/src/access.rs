//! Serves the streams of users into tasks: commands, copies of files, and TCP connections.
//!
//! A stream does not belong to the session. It ends with its client, or with its connection to the leader.

mod exec;
pub(crate) mod processes;

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream},
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use procfs_core::{FromRead as _, process::Status as ProcessStatus};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use skep_access::{
    Sender, Stream,
    files::{self, Root},
};
use skep_proto::skep::{AccessCall, AccessContent, AccessResult, access_request::Purpose};
use tokio::{sync::oneshot, task::spawn_blocking};
use tonic::{Status, transport::Channel};

use crate::{
    executor::{
        entrance::{Entrance, MainProcess, NOT_RUNNING},
        local,
    },
    worker,
};

/// The reason why a command or a copy has stopped.
const ENDED: &str = "the task has ended";
/// The time in which a task must accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens the stream that the leader has asked for, and serves it in the background.
pub(crate) async fn open(
    worker: &worker::Handle,
    data: Channel,
    call: AccessCall,
) -> Result<(), Status> {
    let task_id = call.task_id;
    let task = worker.find(move |it| it.id == task_id).await.pop();
    let task = task.ok_or_else(|| Status::failed_precondition(NOT_RUNNING))?;
    let entrance = task.entrance.ok_or_else(|| {
        Status::failed_precondition(
            "the executor of this task does not support exec, cp or port-forward",
        )
    })?;
    let purpose = call.request.and_then(|it| it.purpose);
    let stream = Stream::serve(data, call.stream_id).await?;
    tokio::spawn(serve(stream, entrance, task.context.dir, purpose));
    Ok(())
}

/// Does what a stream was opened for. `dir` is the directory of the task.
pub(crate) async fn serve(
    mut stream: Stream,
    entrance: Entrance,
    dir: PathBuf,
    purpose: Option<Purpose>,
) {
    let done = match purpose {
        Some(Purpose::Exec(request)) => exec::run(&mut stream, &entrance, &dir, request).await,
        purpose => {
            let done;
            (stream, done) = match entrance.0.process().await {
                Ok(process) => match transfer(stream, process, purpose).await {
                    Some(ended) => ended,
                    None => return,
                },
                Err(why) => (stream, Err(Status::failed_precondition(why))),
            };
            done.map(|()| AccessResult::default())
        }
    };
    finish(&stream.sender, done).await;
    // The client closes the stream when it has the result. An earlier end could lose the last frames.
    stream.closed.cancelled().await;
}

/// Sends the result, unless the client has left.
async fn finish(sender: &Sender, done: Result<AccessResult, Status>) {
    let result = done.unwrap_or_else(|status| AccessResult {
        code: status.code().into(),
        error: status.message().to_owned(),
        exit_code: 0,
    });
    let last = AccessContent {
        result: Some(result),
        ..Default::default()
    };
    let _ = sender.send(last).await;
}

/// Copies files or carries a connection. Returns `None` after a panic.
async fn transfer(
    mut stream: Stream,
    process: MainProcess,
    purpose: Option<Purpose>,
) -> Option<(Stream, Result<(), Status>)> {
    if let Some(Purpose::Connect(port @ 1..)) = purpose {
        let Stream {
            sender,
            receiver,
            closed,
            ..
        } = &mut stream;
        let carried =
            async { skep_access::carry(connect(process, port).await?, sender, receiver).await };
        let carried = closed.run_until_cancelled(carried).await;
        return Some((stream, carried.unwrap_or(Ok(()))));
    }
    let (sender, ended) = (stream.sender.clone(), process.identity.open());
    let mut copied = spawn_blocking(move || {
        let root = || root(&process).map_err(unreachable);
        let done = match &purpose {
            Some(Purpose::Download(path)) => {
                root().and_then(|root| files::send(&root, Path::new(path), &stream.sender))
            }
            Some(Purpose::Upload(to)) => root().and_then(|root| {
                files::receive(&root, Path::new(&to.path), &to.name, &mut stream.receiver)
            }),
            Some(Purpose::Connect(_)) => process.open("ns/net").map(drop).map_err(unreachable),
            _ => Err(Status::unimplemented(
                "this version of swarmd does not support the request; upgrade the node",
            )),
        };
        (stream, done)
    });
    let ended = async {
        match ended.map(|it| local::watch(it.pidfd)) {
            Some(Ok(pidfd)) => drop(pidfd.readable().await),
            _ => std::future::pending().await,
        }
    };
    tokio::select! {
        copied = &mut copied => return copied.ok(),
        // The client closes the stream after this, which ends the copy.
        () = ended => finish(&sender, Err(Status::failed_precondition(ENDED))).await,
    }
    copied.await.ok()
}

fn unreachable(error: io::Error) -> Status {
    Status::failed_precondition(match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "swarmd may not enter the task; run it as root".to_owned()
        }
        _ => format!("cannot enter the task: {error}"),
    })
}

/// Returns the files of a task as its first process sees them, with all mounts.
fn root(process: &MainProcess) -> io::Result<Root> {
    let status = ProcessStatus::from_read(process.open("status")?).map_err(io::Error::other)?;
    Ok(Root::Task {
        dir: process.open("root")?.into(),
        owner: (status.euid, status.egid),
    })
}

/// Runs blocking work in the network namespace of a task.
pub(crate) async fn in_network<T: Send + 'static>(
    process: MainProcess,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let inside = move || {
        let namespace = process.open("ns/net").map_err(unreachable)?;
        if namespace.metadata()?.ino() != fs::metadata("/proc/thread-self/ns/net")?.ino() {
            let moved =
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
            moved.map_err(|error| unreachable(error.into()))?;
        }
        work()
    };
    // The thread stays in the namespace, so it must not be one of a pool.
    let (done, result) = oneshot::channel();
    thread::Builder::new().spawn(move || done.send(inside()).is_ok())?;
    result
        .await
        .map_err(|error| Status::internal(error.to_string()))?
}

/// Connects to a port in the network of a task. A program may listen on only one of its addresses.
async fn connect(process: MainProcess, port: u32) -> Result<tokio::net::TcpStream, Status> {
    let port = u16::try_from(port)
        .map_err(|_| Status::invalid_argument("the port number must be at most 65535"))?;
    let inside = move || {
        let loopback = [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
        ];
        let others = if_addrs::get_if_addrs()?
            .into_iter()
            .filter(|it| !it.is_loopback());
        let mut addresses = loopback.into_iter().chain(others.map(|it| it.ip()));
        let found = addresses
            .find_map(|ip| TcpStream::connect_timeout(&(ip, port).into(), CONNECT_TIMEOUT).ok());
        found.ok_or_else(|| {
            Status::failed_precondition(format!(
                "nothing in the task accepts connections on TCP port {port}"
            ))
        })
    };
    let connection = in_network(process, inside).await?;
    connection.set_nonblocking(true)?;
    Ok(tokio::net::TcpStream::from_std(connection)?)
}
