//! The handle of a running member.

pub(crate) mod reader;
pub(crate) mod sender;

use std::{sync::Arc, thread, time::Duration};

use skep_security::Tls;
use skep_store::Store;
use tokio::{
    runtime::Handle,
    sync::{Mutex, mpsc, oneshot, watch},
};

use crate::{
    Config, Error, Reader, Status, Ticks,
    codec::Incoming,
    command::{Command, MAX_COMMANDS},
    core::{MAX_READS, Read},
    handle::sender::Lookups,
    log::LogStore,
    node::{ExitReason, FollowOnDrop, Inputs, MAX_INCOMING, Node},
};

/// Replication on this manager. Clones refer to the same member. When the last one is dropped, the member
/// stops without transferring leadership.
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) commands: mpsc::Sender<Command>,
    incoming: mpsc::Sender<Incoming>,
    pub(crate) reads: mpsc::Sender<Read>,
    status: watch::Receiver<Status>,
    end: watch::Receiver<ExitReason>,
    /// Locked during a membership change, because only one can be in progress.
    pub(crate) membership: Mutex<()>,
    pub(crate) tls: Tls,
    /// See [`Config::node_id`].
    pub(crate) node_id: String,
    /// See [`Config::addr`].
    pub(crate) addr: String,
    /// See [`Config::contact`].
    pub(crate) contact: Option<String>,
    pub(crate) lookups: Lookups,
    pub(crate) request_timeout: Duration,
    runtime: Handle,
}

/// The thread's answer when the log is loaded.
struct Started {
    ticks: Ticks,
    runtime: Handle,
}

impl Inner {
    /// Returns the current status.
    pub(crate) fn status(&self) -> watch::Ref<'_, Status> {
        self.status.borrow()
    }
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let status = self.status.borrow();
        f.debug_struct("Raft")
            .field("raft_id", &status.raft_id)
            .field("leading", &status.leading)
            .finish_non_exhaustive()
    }
}

impl Raft {
    /// Starts to replicate `store`, from the content of `log`. Returns when the log is loaded.
    pub async fn start(
        config: Config,
        store: Store,
        tls: Tls,
        log: Box<dyn LogStore>,
    ) -> Result<Self, Error> {
        let (commands, command_queue) = mpsc::channel(MAX_COMMANDS);
        let (incoming, incoming_queue) = mpsc::channel(MAX_INCOMING);
        let (reads, read_queue) = mpsc::channel(MAX_READS);
        let (status_sender, status) = watch::channel(Status::default());
        let (end_sender, end) = watch::channel(None);
        let (started, starting) = oneshot::channel();
        let inputs = Inputs {
            commands: command_queue,
            incoming: incoming_queue,
            reads: read_queue,
            status: status_sender,
        };
        let dial = tls.clone();
        let (node_id, addr, tick) = (config.node_id.clone(), config.addr.clone(), config.tick);
        let contact = config.contact.clone();
        thread::Builder::new()
            .name("raft".into())
            .spawn(move || run(&config, store, tls, log, inputs, started, &end_sender))
            .map_err(|error| Error::Thread(error.to_string()))?;
        let Started { ticks, runtime } = starting
            .await
            .unwrap_or_else(|_| Err(Error::Thread("the raft thread has panicked".into())))?;
        Ok(Self {
            inner: Arc::new(Inner {
                commands,
                incoming,
                reads,
                status,
                end,
                membership: Mutex::new(()),
                tls: dial,
                node_id,
                addr,
                contact,
                lookups: Lookups::default(),
                request_timeout: Duration::from_secs(5) + 2 * ticks.election * tick,
                runtime,
            }),
        })
    }

    /// Returns the status, and notifies the receiver of changes. The channel closes when replication
    /// stops. The last status stays readable.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.clone()
    }

    /// Waits until replication stops.
    ///
    /// # Errors
    /// If nobody has called [`Self::stop`]. The disk has failed, this member was removed
    /// ([`Error::Removed`]), or its log lacks entries.
    pub async fn stopped(&self) -> Result<(), Arc<Error>> {
        let mut end = self.inner.end.clone();
        match end.wait_for(Option::is_some).await {
            Ok(end) => end.clone().unwrap_or(Ok(())),
            Err(_) => Err(Arc::new(Error::Thread(
                "the raft thread has panicked".into(),
            ))),
        }
    }

    /// Transfers leadership if another member can take over, and stops. When this returns, the log is
    /// closed.
    pub async fn stop(&self) {
        // If the queue is closed, replication has stopped already.
        let _ = self.inner.commands.send(Command::Stop).await;
        let _ = self.stopped().await;
    }

    /// Transfers leadership to the voter that has been reachable for the longest time.
    pub async fn transfer_leadership(&self) -> Result<(), Error> {
        self.request(Command::Transfer).await
    }

    /// Asks a Docker engine that leads to transfer leadership to this member. The status shows the result.
    pub async fn ask_to_lead(&self) -> Result<(), Error> {
        let sent = self.inner.commands.send(Command::AskToLead).await;
        sent.map_err(|_| Error::Stopped)
    }

    /// Returns the runtime of Raft's thread, for the connections on which peers send their messages. It ends with
    /// replication.
    pub fn runtime(&self) -> Handle {
        self.inner.runtime.clone()
    }

    /// Returns a handle for reads. It does not keep replication running.
    pub fn reader(&self) -> Reader {
        Reader::new(&self.inner)
    }

    /// Passes a message from a peer to the replica.
    pub(crate) async fn deliver(&self, incoming: Incoming) -> Result<(), Error> {
        let sent = self.inner.incoming.send(incoming).await;
        sent.map_err(|_| Error::Stopped)
    }

    /// Sends a command and waits for its answer.
    pub(crate) async fn request(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<(), Error>>) -> Command,
    ) -> Result<(), Error> {
        let (done, answer) = oneshot::channel();
        let sent = self.inner.commands.send(command(done)).await;
        sent.map_err(|_| Error::Stopped)?;
        match tokio::time::timeout(self.inner.request_timeout, answer).await {
            Ok(answer) => answer.unwrap_or(Err(Error::Stopped)),
            Err(_) => Err(Error::Timeout(self.inner.request_timeout)),
        }
    }
}

/// Runs the thread. It has its own runtime for the replica and the tasks of the peers.
fn run(
    config: &Config,
    store: Store,
    tls: Tls,
    log: Box<dyn LogStore>,
    inputs: Inputs,
    started: oneshot::Sender<Result<Started, Error>>,
    end: &watch::Sender<ExitReason>,
) {
    let _follow = FollowOnDrop(store.clone());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = started.send(Err(Error::Thread(error.to_string())));
            return;
        }
    };
    runtime.block_on(async {
        let node = match Node::start(config, store, tls, log, inputs) {
            Ok(node) => node,
            Err(error) => {
                // The caller may have gone away.
                let _ = started.send(Err(error));
                return;
            }
        };
        let (ticks, runtime) = (node.ticks_of_group(), Handle::current());
        if started.send(Ok(Started { ticks, runtime })).is_err() {
            return;
        }
        let reason = Box::pin(node.run()).await.map_err(Arc::new);
        if let Err(error) = &reason {
            tracing::error!(%error, "replication has stopped");
        }
        end.send_replace(Some(reason));
    });
}
