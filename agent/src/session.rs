//! Keeps a session with a manager open for as long as the agent runs.
//!
//! A session consists of concurrent loops: heartbeats, session messages, assignments, log
//! subscriptions, commands, overlay networks, and status reports. If one of them ends, the session ends, and the agent
//! chooses a manager for the next one.
//!
//! The next session sends the same session ID. A manager that still knows this ID resumes the session
//! instead of registering the node again.
//!
//! A changed description needs a new session, too. It uses the same connection, and the leader's commands and calls go on.
//!
//! If a manager answers that it has lost the leader, the agent keeps the connection for the next session.
//! This manager will also know the next leader. Without this, thousands of nodes would do a TLS handshake at
//! the same time after each election.

mod detour;
mod report;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use skep_model::{executor, heartbeat::MIN_PERIOD};
use skep_proto::{
    ASSIGNED, INSTANCE,
    v1::{self, dispatcher_client::DispatcherClient, node_status::State},
};
use skep_security::{Credentials, ServerName, Tls};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, transport::Channel};

use self::detour::Detours;
use crate::{
    assignments::Chain,
    backoff::Backoff,
    calls,
    checkpoint::Received,
    commands::{self, Commands},
    description::describe,
    error::Error,
    executor::Executor,
    logs::{self, Source},
    overlays,
    remotes::{FAILED, Remote, Remotes},
    reporter::Reporter,
    volumes::{session::VolumeCalls, storage::Storage},
    worker,
};

/// The timeout of a call, including the TLS handshake. It is long because many nodes can connect to a manager
/// at the same time. A node that gave up earlier would start again at the end of the queue. It leaves a silent
/// manager sooner if another one answers.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The time between two heartbeats if the manager does not specify one.
const PERIOD: Duration = Duration::from_secs(5);
/// The period from which the time limits follow until a manager has specified one. It is short, because the deadline
/// of the node has kept running while its daemon restarted.
pub(crate) const FIRST_PERIOD: Duration = Duration::from_secs(2);
const MAX_PERIOD: Duration = Duration::from_secs(3600);
/// The time between two checks whether the description of the node has changed.
const DESCRIBE_INTERVAL: Duration = Duration::from_secs(20);
/// How long this machine waits after a manager has refused it because another machine uses the same
/// certificate. After an election, the machine with the session must be able to register first.
const DUPLICATE_PAUSE: Duration = Duration::from_secs(30);
/// The largest message from a manager in bytes. One message can contain all secrets, configs and tasks of a node.
const MAX_MESSAGE: usize = 64 << 20;

type Client = DispatcherClient<Channel>;
/// Serves the leader's commands and calls until one of their streams ends. Dropping this cancels them.
type Requests = BoxFuture<'static, Error>;

/// The facts about a node that do not depend on a session.
pub(crate) struct NodeInfo {
    /// Distinguishes this machine from others with the same certificate.
    pub(crate) instance: String,
    pub(crate) hostname: String,
    pub(crate) labels: watch::Sender<BTreeMap<String, String>>,
    pub(crate) generic_resources: Vec<v1::GenericResource>,
    pub(crate) tls: Tls,
    pub(crate) executor: Arc<dyn Executor>,
}

/// Opens sessions, one after the other.
pub(crate) struct Sessions {
    pub(crate) node: NodeInfo,
    pub(crate) worker: worker::Handle,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) remotes: Remotes,
    /// The checkpoints of tasks that move to this node.
    pub(crate) received: Received,
    pub(crate) volumes: Option<Storage>,
    pub(crate) meter: crate::usage::Meter,
    pub(crate) backoff: Backoff,
    /// The ID of the last session. Empty before the first one.
    pub(crate) session_id: String,
    /// The result of the last message of assignments that the worker has received.
    pub(crate) assigned: String,
    /// The last known time between two heartbeats.
    pub(crate) period: Duration,
    /// The connection that the next session uses again.
    pub(crate) kept: Option<Connection>,
    /// The newest message of any session.
    pub(crate) latest: watch::Sender<Option<Arc<v1::SessionMessage>>>,
    /// Whether the node has ever had a session.
    pub(crate) ready: watch::Sender<bool>,
    /// Whether the node has a session now.
    pub(crate) connected: watch::Sender<bool>,
    /// The time of the last heartbeat that a manager has answered.
    pub(crate) contact: watch::Sender<Instant>,
}

/// A connection to a manager.
#[derive(Clone)]
pub(crate) struct Connection {
    remote: Remote,
    channel: Channel,
    /// The certificate of the node on this connection. After a renewal, the next session needs a new connection.
    identity: Arc<Credentials>,
}

impl Connection {
    /// Returns a connection to a manager. It is opened by the first call.
    fn dial(tls: &Tls, remote: &Remote, identity: Arc<Credentials>) -> Result<Self, Error> {
        let channel = tls.channel(&remote.addr, ServerName::Manager);
        let channel = channel.map_err(|source| Error::Dial {
            addr: remote.addr.clone(),
            source,
        })?;
        Ok(Self {
            remote: remote.clone(),
            channel,
            identity,
        })
    }
}

/// Why a session ended.
enum SessionEnd {
    /// The description or the certificate of the node has changed. The node registers again at once.
    Changed,
    /// The manager has answered that there is no session. The connection still works.
    NoSession(Error),
    /// The manager is silent, and the leader answers through this other connection.
    Detour(Connection),
    Failed(Error),
}

impl Sessions {
    /// Opens sessions until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.next() => {}
            }
        }
    }

    /// Chooses a manager, opens a session and waits until it ends.
    async fn next(&mut self) {
        let requested = self.remotes.requested();
        let kept = self.kept.take().filter(|_| requested.is_none());
        let chosen = requested
            .as_ref()
            .or(kept.as_ref().map(|kept| &kept.remote));
        let chosen = chosen.or_else(|| self.remotes.choose(rand::random()));
        let Some(remote) = chosen.cloned() else {
            tracing::error!("{}", Error::NoManager);
            self.backoff.grow();
            return sleep(self.backoff.wait(1.0)).await;
        };
        // A longer pause could use up the time that the leader grants.
        let pause = self.backoff.wait(1.0).min(self.period);
        sleep(pause.mul_f64(rand::random())).await;
        let mut credentials = self.node.tls.subscribe();
        let identity = credentials.borrow_and_update().clone();
        let usable = kept.filter(|kept| Arc::ptr_eq(&kept.identity, &identity));
        let dial = || Connection::dial(&self.node.tls, &remote, identity);
        let connection = match usable.map_or_else(dial, Ok) {
            Ok(connection) => connection,
            Err(error) => return self.failed(&remote, &error),
        };
        let end = self.sessions(&connection, &credentials).await;
        self.connected.send_replace(false);
        match end {
            SessionEnd::Changed => tracing::info!("the node has changed and connects again"),
            SessionEnd::NoSession(error) => {
                tracing::warn!(manager = remote.addr, %error, "session ended");
                self.backoff.grow();
                self.kept = Some(connection);
            }
            SessionEnd::Detour(other) => {
                let (manager, next) = (&remote.addr, &other.remote.addr);
                tracing::warn!(manager, next, "the manager is silent; using another one");
                self.remotes.observe(&remote, FAILED);
                self.backoff.reset();
                self.kept = Some(other);
            }
            SessionEnd::Failed(error) if error.is_duplicate() => {
                tracing::error!(manager = remote.addr, %error, "the manager refuses this machine");
                sleep(DUPLICATE_PAUSE).await;
            }
            SessionEnd::Failed(error) => self.failed(&remote, &error),
        }
    }

    fn failed(&mut self, remote: &Remote, error: &Error) {
        tracing::warn!(manager = remote.addr, %error, "session ended");
        self.remotes.observe(remote, FAILED);
        self.backoff.grow();
    }

    /// Opens a session for each new description, until the node needs another connection.
    async fn sessions(
        &mut self,
        connection: &Connection,
        credentials: &watch::Receiver<Arc<Credentials>>,
    ) -> SessionEnd {
        // These outlast a session, because a transfer that fills a disk changes the description.
        let mut requests = None;
        loop {
            let end = self
                .session(connection, credentials.clone(), &mut requests)
                .await;
            let keeps_connection = matches!(end, SessionEnd::Changed)
                && requests.is_some()
                && credentials
                    .has_changed()
                    .is_ok_and(|is_renewed| !is_renewed);
            if !keeps_connection {
                return end;
            }
            tracing::info!("the node has changed and registers again");
        }
    }

    async fn session(
        &mut self,
        connection: &Connection,
        credentials: watch::Receiver<Arc<Credentials>>,
        requests: &mut Option<Requests>,
    ) -> SessionEnd {
        let Connection {
            remote,
            channel,
            identity,
        } = connection;
        let description = self.describe(identity);
        let detours = Detours {
            tls: self.node.tls.clone(),
            present: connection.clone(),
            known: self.remotes.all(),
            latest: self.latest.subscribe(),
        };
        let opened = tokio::select! {
            other = Box::pin(detours.find(self.period)) => return SessionEnd::Detour(other),
            opened = self.open(remote, channel, description.clone()) => opened,
        };
        let (client, mut stream) = match opened {
            Ok(opened) => opened,
            Err(error) => return SessionEnd::Failed(error),
        };
        self.remotes.reached(remote);
        let id = self.session_id.clone();
        let changed = changed(&self.node, &description, credentials);
        if let Some(reason) = executor::unavailable(&description) {
            tracing::error!(reason, "this node cannot run tasks");
            if self.is_ready() {
                // A manager of SwarmKit ignores the reason in the description and would assign new tasks. So the
                // node ends the session. Then it gets no tasks, and its old ones move to other nodes.
                drop((client, stream, requests.take()));
                changed.await;
                return SessionEnd::Changed;
            }
        }
        let source = Source {
            node_id: identity.identity().node_id.clone(),
            executor: Arc::clone(&self.node.executor),
            worker: self.worker.clone(),
        };
        let requests = match requests {
            Some(requests) => requests,
            None => match self.serve_requests(connection) {
                Ok(new) => requests.insert(new),
                Err(error) => return SessionEnd::Failed(error),
            },
        };
        self.node.executor.connected(channel);
        self.volumes
            .iter()
            .for_each(|storage| storage.uploads.fetcher.connected(channel));
        let networks = self.node.executor.networks();
        let networks = overlays::serve(networks, channel, &self.node.tls, self.latest.subscribe());
        let (latest, remotes, contact) = (&self.latest, &mut self.remotes, &self.contact);
        let receive = async {
            loop {
                match stream.message().await {
                    Ok(Some(message)) => accept(latest, remotes, message),
                    Ok(None) => break Error::Ended { call: "session" },
                    Err(status) => break Error::call("session")(status),
                }
            }
        };
        let heartbeats = heartbeats(client.clone(), &id, contact, &mut self.period, &detours);
        let error = tokio::select! {
            error = receive => error,
            end = heartbeats => match end {
                Ok(other) => return SessionEnd::Detour(other),
                Err(error) => error,
            },
            error = assignments(client.clone(), &id, &self.worker, &mut self.assigned) => error,
            error = logs::serve(channel.clone(), &source) => error,
            error = requests => error,
            error = report::report(client, &id, &self.reporter) => error,
            never = Box::pin(networks) => match never {},
            () = changed => return SessionEnd::Changed,
        };
        if error.is_no_session() {
            SessionEnd::NoSession(error)
        } else {
            SessionEnd::Failed(error)
        }
    }

    fn serve_requests(&self, connection: &Connection) -> Result<Requests, Error> {
        let commands = Commands {
            node_id: connection.identity.identity().node_id.clone(),
            worker: self.worker.clone(),
            received: self.received.clone(),
        };
        let identity = Arc::clone(&connection.identity);
        let data = Connection::dial(&self.node.tls, &connection.remote, identity)?.channel;
        let callee = calls::Callee {
            executor: Arc::clone(&self.node.executor),
            worker: self.worker.clone(),
            meter: self.meter.clone(),
            readers: Default::default(),
            adoptions: self
                .volumes
                .as_ref()
                .map(|storage| storage.adoptions.clone()),
            volumes: self
                .volumes
                .clone()
                .map(|storage| VolumeCalls::new(storage, self.worker.clone(), data.clone())),
            data,
        };
        let channel = connection.channel.clone();
        Ok(Box::pin(async move {
            tokio::select! {
                error = commands::serve(channel.clone(), &commands) => error,
                error = calls::serve(channel, callee) => error,
            }
        }))
    }

    /// Opens a session and waits for its first message. Then the node is registered.
    async fn open(
        &mut self,
        remote: &Remote,
        channel: &Channel,
        description: v1::NodeDescription,
    ) -> Result<(Client, tonic::Streaming<v1::SessionMessage>), Error> {
        const CALL: &str = "session";
        let mut client =
            DispatcherClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE);
        let mut request = Request::new(v1::SessionRequest {
            description: Some(description),
            session_id: self.session_id.clone(),
        });
        if let Ok(instance) = self.node.instance.parse() {
            request.metadata_mut().insert(INSTANCE, instance);
        }
        let (stream, first) = with_timeout(CALL, async {
            let mut stream = client.session(request).await?.into_inner();
            let first = stream.message().await?;
            Ok((stream, first))
        })
        .await?;
        let first = first.ok_or(Error::Ended { call: CALL })?;
        tracing::info!(manager = remote.addr, "session opened");
        self.session_id = first.session_id.clone();
        self.backoff.reset();
        // The last reports may be lost if the leader has changed.
        self.reporter.all_due();
        accept(&self.latest, &mut self.remotes, first);
        self.ready.send_replace(true);
        self.connected.send_replace(true);
        Ok((client, stream))
    }

    /// Whether the node has the state READY in the cluster, and so can get tasks.
    fn is_ready(&self) -> bool {
        let message = self.latest.borrow();
        let node = message.as_ref().and_then(|message| message.node.as_ref());
        node.is_some_and(|node| node.status().state() == State::Ready)
    }

    fn describe(&self, identity: &Credentials) -> v1::NodeDescription {
        describe_node(&self.node, identity)
    }
}

fn describe_node(node: &NodeInfo, identity: &Credentials) -> v1::NodeDescription {
    describe(
        &node.hostname,
        &node.labels.borrow(),
        &node.generic_resources,
        identity.tls_info(),
        node.executor.as_ref(),
    )
}

/// Publishes a session message, stores its list of managers, and logs its warning for this node.
fn accept(
    latest: &watch::Sender<Option<Arc<v1::SessionMessage>>>,
    remotes: &mut Remotes,
    message: v1::SessionMessage,
) {
    // This blocks the runtime, but only for a small file that rarely changes.
    if remotes.listed(&message.managers)
        && let Err(error) = remotes.save()
    {
        tracing::error!(%error, "cannot store the list of managers");
    }
    let warning = |message: &v1::SessionMessage| {
        let status = message.node.as_ref().map(v1::Node::status);
        let status = status.filter(|status| status.state() == State::Ready);
        status.map_or_else(String::new, |status| status.message.clone())
    };
    let text = warning(&message);
    let old = latest.send_replace(Some(Arc::new(message)));
    if !text.is_empty() && old.is_none_or(|old| warning(&old) != text) {
        tracing::warn!("warning from the managers: {text}");
    }
}

/// Waits until the node differs from the description `sent` to the manager, or has another certificate.
async fn changed(
    node: &NodeInfo,
    sent: &v1::NodeDescription,
    mut credentials: watch::Receiver<Arc<Credentials>>,
) {
    loop {
        // This must come before the description. Otherwise a change between the two would be missed.
        let executor_changed = node.executor.changed();
        let mut labels = node.labels.subscribe();
        if describe_node(node, &node.tls.current()) != *sent {
            return;
        }
        tokio::select! {
            _ = credentials.changed() => return,
            () = executor_changed => {}
            _ = labels.changed() => {}
            () = sleep(DESCRIBE_INTERVAL) => {}
        }
    }
}

/// Sends heartbeats until one fails, or until the node must continue with the returned connection.
async fn heartbeats(
    mut client: Client,
    session_id: &str,
    contact: &watch::Sender<Instant>,
    last_period: &mut Duration,
    detours: &Detours,
) -> Result<Connection, Error> {
    let mut messages = detours.latest.clone();
    loop {
        messages.mark_unchanged();
        // The manager's timer for this node starts when it receives the heartbeat, which is not earlier than this.
        let sent = Instant::now();
        let request = v1::HeartbeatRequest {
            session_id: session_id.to_owned(),
        };
        let response = tokio::select! {
            biased;
            response = with_timeout("heartbeat", client.heartbeat(request)) => response?,
            other = Box::pin(detours.find(*last_period)) => return Ok(other),
        };
        contact.send_replace(sent);
        *last_period = period(response.into_inner().period);
        // A message follows each change of the cluster. The next leader would expect its new period at once.
        tokio::select! {
            () = sleep(*last_period) => {}
            Ok(()) = messages.changed() => {}
        }
    }
}

/// Returns the time until the next heartbeat. `sent` is the period in the manager's answer.
fn period(sent: Option<skep_proto::Duration>) -> Duration {
    match sent.and_then(|period| Duration::try_from(period).ok()) {
        None | Some(Duration::ZERO) => PERIOD,
        Some(period) => period.clamp(MIN_PERIOD, MAX_PERIOD),
    }
}

async fn assignments(
    mut client: Client,
    session_id: &str,
    worker: &worker::Handle,
    assigned: &mut String,
) -> Error {
    const CALL: &str = "assignments";
    if worker.lacks_runner() {
        assigned.clear();
    }
    let mut request = Request::new(v1::AssignmentsRequest {
        session_id: session_id.to_owned(),
    });
    if let Ok(value) = assigned.parse() {
        request.metadata_mut().insert(ASSIGNED, value);
    }
    // This call has no timeout. If a node has no tasks, a manager may not even send the response headers.
    let mut stream = match client.assignments(request).await {
        Ok(response) => response.into_inner(),
        Err(status) => return Error::call(CALL)(status),
    };
    let mut chain = Chain::after(assigned);
    loop {
        match stream.message().await {
            Ok(Some(message)) => {
                let result = message.results_in.clone();
                match chain.read(message) {
                    Ok(changes) => worker.apply(changes).await,
                    Err(error) => return error,
                }
                *assigned = result;
            }
            Ok(None) => return Error::Ended { call: CALL },
            Err(status) => return Error::call(CALL)(status),
        }
    }
}

/// Waits up to [`CALL_TIMEOUT`] for the answer to a call.
async fn with_timeout<T>(
    call: &'static str,
    answer: impl Future<Output = Result<T, tonic::Status>>,
) -> Result<T, Error> {
    match timeout(CALL_TIMEOUT, answer).await {
        Ok(answer) => answer.map_err(Error::call(call)),
        Err(_) => Err(Error::Timeout {
            call,
            seconds: CALL_TIMEOUT.as_secs(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_period_makes_heartbeats_spin() {
        let sent = |seconds, nanos| period(Some(skep_proto::Duration { seconds, nanos }));
        assert_eq!(period(None), PERIOD);
        assert_eq!(sent(0, 0), PERIOD);
        assert_eq!(sent(-5, 0), PERIOD);
        assert_eq!(sent(0, 1), MIN_PERIOD);
        assert_eq!(sent(4, 500_000_000), Duration::from_millis(4500));
        assert_eq!(sent(i64::MAX, 0), MAX_PERIOD);
    }
}
