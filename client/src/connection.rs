//! The connection to a manager.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use hyper_util::rt::TokioIo;
use skep_model::caller::{Caller, Visitor};
use skep_proto::{
    skep::{
        GetRaftStatusRequest, GetRaftStatusResponse, ListNetworkReportsRequest, NetworkReport,
        checkpoints_client::CheckpointsClient, images_client::ImagesClient,
        kept_logs_client::KeptLogsClient, local_volumes_client::LocalVolumesClient,
        node_client::NodeClient, overlays_client::OverlaysClient,
        raft_status_client::RaftStatusClient,
    },
    v1::{ca_client::CaClient, control_client::ControlClient, logs_client::LogsClient},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Join},
    net::UnixStream,
    process::{ChildStdin, ChildStdout, Command},
};
use tonic::{
    Code,
    transport::{Channel, Endpoint},
};

use crate::{Certificates, Error, tls};

/// The time limit for connecting, with the TLS handshake if there is one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The idle time after which the client pings a remote manager, and also the timeout for the reply. Without pings, a
/// client that follows changes would not notice that the manager has disappeared.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(15);

/// A connection to a manager, usually through its control socket.
///
/// The control socket has no TLS. Its file permissions decide who may use it.
///
/// If the connection breaks, for example because the daemon restarts, the next call connects again.
/// Clones share one connection.
#[derive(Debug, Clone)]
pub struct Client {
    channel: Channel,
    /// The stack whose services [`lookup`](crate::lookup) also finds by their short names.
    pub(crate) stack: Option<String>,
}

impl Client {
    /// Creates a client that uses an open connection.
    pub fn new(channel: Channel) -> Self {
        Self {
            channel,
            stack: None,
        }
    }

    /// Lets lookups find the service `STACK_NAME` as `NAME`, unless another service has that name.
    #[must_use]
    pub fn in_stack(self, stack: Option<String>) -> Self {
        Self { stack, ..self }
    }

    /// Connects to the manager at `socket`.
    ///
    /// # Errors
    /// [`Error::Unreachable`]
    pub async fn connect(socket: &Path) -> Result<Self, Error> {
        Self::connect_any(&[socket.to_owned()]).await
    }

    /// Connects to the first of `sockets` that answers. If the connection breaks, the next call tries all of
    /// them again.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if none answers.
    pub async fn connect_any(sockets: &[PathBuf]) -> Result<Self, Error> {
        // The address is never resolved. The server sees it as `:authority`.
        Self::open(Endpoint::from_static("http://localhost"), sockets).await
    }

    /// Connects to the manager at `socket` for other users. The manager holds all calls to their limits, and logs their
    /// changes with their name. Managers before version 0.2.0 do neither.
    ///
    /// # Errors
    /// [`Error::Unreachable`]
    pub async fn connect_as(socket: &Path, caller: &Caller) -> Result<Self, Error> {
        Self::open_as(socket, caller.user_agent()).await
    }

    /// As [`Self::connect_as`], for a user who has shown a key to this program.
    ///
    /// # Errors
    /// [`Error::Unreachable`]
    pub async fn connect_for(socket: &Path, visitor: &Visitor) -> Result<Self, Error> {
        Self::open_as(socket, visitor.user_agent()).await
    }

    async fn open_as(socket: &Path, user_agent: String) -> Result<Self, Error> {
        let sockets = [socket.to_owned()];
        let endpoint = Endpoint::from_static("http://localhost").user_agent(user_agent);
        Self::open(
            endpoint.map_err(|error| Error::unreachable(&sockets, &error))?,
            &sockets,
        )
        .await
    }

    async fn open(endpoint: Endpoint, sockets: &[PathBuf]) -> Result<Self, Error> {
        let paths = sockets.to_owned();
        let dial = tower::service_fn(move |_| {
            let paths = paths.clone();
            async move { dial(&paths).await.map(TokioIo::new) }
        });
        let channel = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .connect_with_connector(dial)
            .await
            .map_err(|error| Error::unreachable(sockets, &error))?;
        Ok(Self::new(channel))
    }

    /// Connects through the standard streams of a program, such as `ssh HOST swarmctl dial-stdio`. Starts the program
    /// again for each connection. The program must exit when its standard input closes. `name` describes the manager in
    /// errors.
    ///
    /// # Errors
    /// [`Error::Unreachable`]
    pub async fn connect_through(name: &str, command: Vec<OsString>) -> Result<Self, Error> {
        Self::connect_by(name, move || std::future::ready(start(&command))).await
    }

    /// Connects through the stream that `dial` returns, and calls it again for each later connection. `name` describes
    /// the manager in errors.
    ///
    /// # Errors
    /// [`Error::Unreachable`]
    pub async fn connect_by<S, F>(
        name: &str,
        mut dial: impl FnMut() -> F + Send + 'static,
    ) -> Result<Self, Error>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        F: Future<Output = io::Result<S>> + Send + 'static,
    {
        let dial = tower::service_fn(move |_| {
            let stream = dial();
            async move { stream.await.map(TokioIo::new) }
        });
        // ssh has a time limit of its own, and may ask the user for a password.
        let channel = Endpoint::from_static("http://localhost")
            .connect_with_connector(dial)
            .await
            .map_err(|error| Error::unreachable(&[PathBuf::from(name)], &error))?;
        Ok(Self::new(channel))
    }

    /// Connects with TLS to the port of a manager on another machine. `addr` is `HOST:PORT`. The certificate of the
    /// manager must contain the host.
    ///
    /// # Errors
    /// [`Error::Certificate`] and [`Error::Unreachable`]
    pub async fn connect_tls(addr: &str, certificates: &Certificates) -> Result<Self, Error> {
        let config = certificates.config()?;
        let target = addr.to_owned();
        let dial = tower::service_fn(move |_| {
            let (target, config) = (target.clone(), config.clone());
            async move { tls::dial(&target, config).await.map(TokioIo::new) }
        });
        let channel = Endpoint::from_static("http://localhost")
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .connect_with_connector(dial)
            .await
            .map_err(|error| Error::unreachable(&[format!("tcp://{addr}").into()], &error))?;
        Ok(Self::new(channel))
    }

    /// Returns the connection, for services that have no method here.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a stub of the Control service. Stubs are cheap and share the connection.
    pub fn control(&self) -> ControlClient<Channel> {
        // The lists of a large cluster exceed the default limit of 4 MiB. The manager is trusted.
        ControlClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a stub of the CA service.
    pub fn ca(&self) -> CaClient<Channel> {
        CaClient::new(self.channel.clone())
    }

    /// Returns a stub of the Logs service.
    pub fn logs(&self) -> LogsClient<Channel> {
        // A message contains whole lines, which have no maximum length. The manager is trusted.
        LogsClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a stub of the service for the logs that nodes keep.
    pub fn kept_logs(&self) -> KeptLogsClient<Channel> {
        KeptLogsClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a stub of the service that checkpoints and moves tasks. Dropping a call cancels its operation.
    pub fn checkpoints(&self) -> CheckpointsClient<Channel> {
        // The list of a large cluster can exceed the default limit. The manager is trusted.
        CheckpointsClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a stub of the service for the volumes on the disks of nodes. Dropping a call cancels its operation.
    pub fn local_volumes(&self) -> LocalVolumesClient<Channel> {
        LocalVolumesClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns the calls that store images in the cluster. [`resources`](crate::resources) lists them.
    pub fn images(&self) -> ImagesClient<Channel> {
        ImagesClient::new(self.channel.clone())
    }

    /// Returns a stub of the service of the node itself, which unlocks a locked manager.
    pub fn node(&self) -> NodeClient<Channel> {
        NodeClient::new(self.channel.clone())
    }

    /// Returns the state of replication as this manager sees it. Returns `None` if the manager lacks this service,
    /// which only Skep has.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn raft_status(&self) -> Result<Option<GetRaftStatusResponse>, Error> {
        let mut client = RaftStatusClient::new(self.channel.clone());
        match client
            .get_raft_status(GetRaftStatusRequest::default())
            .await
        {
            Ok(reply) => Ok(Some(reply.into_inner())),
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(status.into()),
        }
    }

    /// Returns the recent reports of Skep's nodes about their networks. There are none while the leader is a Docker
    /// engine or has version 0.1.
    ///
    /// # Errors
    /// [`Error::Disconnected`] and [`Error::Refused`]
    pub async fn network_reports(&self) -> Result<Vec<NetworkReport>, Error> {
        let mut client =
            OverlaysClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        match client
            .list_network_reports(ListNetworkReportsRequest {})
            .await
        {
            Ok(reply) => Ok(reply.into_inner().reports),
            Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
            Err(status) => Err(status.into()),
        }
    }
}

/// Starts a program and returns its output and its input as one stream.
fn start(command: &[OsString]) -> io::Result<Join<ChildStdout, ChildStdin>> {
    let (program, args) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(crate::relayed_stderr())
        .spawn()?;
    let streams = child.stdout.take().zip(child.stdin.take());
    let (output, input) = streams.ok_or(io::ErrorKind::BrokenPipe)?;
    Ok(tokio::io::join(output, input))
}

/// Connects to the first of `sockets` that has a listener.
async fn dial(sockets: &[PathBuf]) -> io::Result<UnixStream> {
    let mut last_error = io::Error::other("no control socket was given");
    for socket in sockets {
        match UnixStream::connect(socket).await {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
