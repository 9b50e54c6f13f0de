//! Executes the commands of managers about checkpoints, and about tasks that move between nodes.
//!
//! All commands that have not ended are cancelled when the node leaves its manager. A cancelled command leaves its task running.
//!
//! # Moves
//! The managers store in one transaction that the task runs on the new node and ends on the old one. If the session
//! ends after the checkpoint was sent, the old node cannot know whether that has happened. So it keeps the container
//! stopped until it has the next complete list of assignments. It restores the container only if that list says that
//! the task must still run here.

pub(crate) mod pipes;
mod transfer;

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use skep_proto::skep::{
    CheckpointProgress, CheckpointResult, ListenCommandsRequest, NodeCommand, NodeCommandResult,
    ReportCommandRequest, node_command::Command, node_commands_client::NodeCommandsClient,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, Streaming, transport::Channel};

use crate::{
    checkpoint::{CheckpointError, Checkpoints, Description, Options, Received},
    error::Error,
    task::orders::{Action, Creation, Done},
    worker,
};

const CALL: &str = "commands";
/// The largest number of concurrent commands. It bounds what a faulty manager can use.
const MAX_COMMANDS: usize = 64;
/// The time between two reports on a running command. The manager cancels a command after 30 seconds without any.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an interrupted move waits after a complete list of assignments. The leader may commit the move at the same
/// moment.
const SETTLE: Duration = Duration::from_secs(10);
/// The time between two searches for received checkpoints that no task uses.
const CLEAN_INTERVAL: Duration = Duration::from_secs(60);

/// The parts of the agent that commands use.
#[derive(Clone)]
pub(crate) struct Commands {
    pub(crate) node_id: String,
    pub(crate) worker: worker::Handle,
    pub(crate) received: Received,
}

/// The running commands of a session. Dropping this cancels them.
#[derive(Default)]
struct Running {
    tasks: JoinSet<String>,
    by_id: HashMap<String, CancellationToken>,
    /// The last commands that have sent a task to another node, and their tasks.
    sent: VecDeque<(String, String)>,
}

/// Serves the commands that the manager sends, until its stream ends.
pub(crate) async fn serve(channel: Channel, commands: &Commands) -> Error {
    let mut lists = commands.worker.watch_lists();
    let interrupted = commands.interrupted().await;
    let client = NodeCommandsClient::new(channel);
    let mut stream = match client
        .clone()
        .listen_commands(ListenCommandsRequest {})
        .await
    {
        Ok(response) => Some(response.into_inner()),
        // The manager is a Docker engine. It has no commands, but it also decides which tasks run here.
        Err(status) if status.code() == Code::Unimplemented => None,
        Err(status) => return Error::call(CALL)(status),
    };
    let settled = async {
        // An error means that the worker has ended.
        let _ = lists.changed().await;
        sleep(SETTLE).await;
    };
    tokio::pin!(settled);
    let mut waits = !interrupted.is_empty();
    let mut clean = interval(CLEAN_INTERVAL);
    let mut running = Running::default();
    loop {
        tokio::select! {
            message = next(&mut stream) => match message {
                Ok(Some(command)) => running.accept(command, &client, commands),
                Ok(None) => return Error::Ended { call: CALL },
                Err(status) => return Error::call(CALL)(status),
            },
            Some(ended) = running.tasks.join_next() => if let Ok(id) = ended {
                running.by_id.remove(&id);
            },
            () = &mut settled, if waits => {
                waits = false;
                for (task_id, command) in &interrupted {
                    running.undo(commands, task_id.clone(), command.clone());
                }
            }
            _ = clean.tick() => {
                let received = commands.received.clone();
                running.tasks.spawn_blocking(move || {
                    if let Err(error) = received.clean(false) {
                        tracing::warn!(%error, "cannot remove received checkpoints");
                    }
                    String::new()
                });
            }
        }
    }
}

async fn next(stream: &mut Option<Streaming<NodeCommand>>) -> Result<Option<NodeCommand>, Status> {
    match stream {
        Some(stream) => stream.message().await,
        None => std::future::pending().await,
    }
}

impl Running {
    fn accept(
        &mut self,
        command: NodeCommand,
        client: &NodeCommandsClient<Channel>,
        commands: &Commands,
    ) {
        let id = command.id;
        let Some(command) = command.command else {
            let why = "this version of swarmd does not support the command; upgrade the node";
            return self.refuse(id, client, Status::unimplemented(why));
        };
        if let Command::Cancel(id) = &command {
            if let Some(cancel) = self.by_id.get(id) {
                cancel.cancel();
            }
            // The command itself can have ended, but the container is still stopped.
            if let Some(at) = self.sent.iter().position(|(sent, _)| sent == id)
                && let Some((id, task_id)) = self.sent.remove(at)
            {
                self.undo(commands, task_id, id);
            }
            return;
        }
        if self.by_id.contains_key(&id) {
            // An answer would end the first command with this ID.
            return tracing::warn!(command_id = id, "a manager sent a command twice");
        }
        if self.by_id.len() >= MAX_COMMANDS {
            let why = "too many commands are running; try again later";
            return self.refuse(id, client, Status::resource_exhausted(why));
        }
        if let Command::Send(send) = &command {
            self.sent.push_back((id.clone(), send.task_id.clone()));
            if self.sent.len() > MAX_COMMANDS {
                self.sent.pop_front();
            }
        }
        let cancel = CancellationToken::new();
        self.by_id.insert(id.clone(), cancel.clone());
        let work = Work {
            id,
            client: client.clone(),
            commands: commands.clone(),
            cancel,
            progress: Arc::new(watch::Sender::default()),
        };
        self.tasks.spawn(work.run(command));
    }

    /// Answers a command that does not run.
    fn refuse(&mut self, command_id: String, client: &NodeCommandsClient<Channel>, why: Status) {
        tracing::warn!(command_id, reason = why.message(), "command refused");
        let result = Some(NodeCommandResult {
            code: why.code().into(),
            error: why.message().to_owned(),
            ..Default::default()
        });
        let request = ReportCommandRequest {
            command_id,
            progress: None,
            result,
        };
        if self.tasks.len() < 2 * MAX_COMMANDS {
            let reported = report(client.clone(), request);
            self.tasks.spawn(reported.map(|()| String::new()));
        }
    }

    /// Restores a task on this node after its move was cancelled.
    fn undo(&mut self, commands: &Commands, task_id: String, command: String) {
        let worker = commands.worker.clone();
        self.tasks.spawn(async move {
            // This must not be cancelled: the container would stay stopped.
            let action = Action::Continue(command);
            let done = worker.order(&task_id, action, CancellationToken::new());
            match done.await {
                Ok(_) => tracing::info!(task_id, "a task continues here after a cancelled move"),
                Err(error) if error.code == Code::FailedPrecondition => {}
                Err(error) => {
                    tracing::error!(task_id, %error, "cannot continue a task after a cancelled move");
                }
            }
            String::new()
        });
    }
}

impl Commands {
    /// Returns the task ID and command ID of each move that an earlier session left unfinished.
    async fn interrupted(&self) -> Vec<(String, String)> {
        let tasks = self.checkpoints(String::new()).await;
        let found = tokio::task::spawn_blocking(move || {
            let commands = tasks.into_iter().filter_map(|(task_id, checkpoints)| {
                let held = checkpoints.held().ok()??;
                Some((task_id, held.command?))
            });
            commands.collect()
        });
        found.await.unwrap_or_default()
    }

    /// Returns the checkpoints of one task, or of all if the ID is empty.
    async fn checkpoints(&self, task_id: String) -> Vec<(String, Checkpoints)> {
        let wanted = move |task: &skep_proto::v1::Task| task_id.is_empty() || task.id == task_id;
        let found = self.worker.find(wanted).await.into_iter();
        found
            .map(|found| {
                let context = found.context;
                let checkpoints = Checkpoints::new(&context.state_dir, &context.dir);
                (context.task.id.clone(), checkpoints)
            })
            .collect()
    }

    async fn list(&self, task_id: String) -> Result<Vec<Description>, CheckpointError> {
        let tasks = self.checkpoints(task_id).await;
        let listed = tokio::task::spawn_blocking(move || {
            let lists = tasks.iter().map(|(_, checkpoints)| checkpoints.list());
            lists.collect::<Result<Vec<_>, _>>()
        });
        let listed = listed
            .await
            .map_err(|error| CheckpointError::failed(error.to_string()))?;
        let listed =
            listed.map_err(|error| CheckpointError::io("cannot read the checkpoints", &error))?;
        Ok(listed.into_iter().flatten().collect())
    }
}

/// A running command.
struct Work {
    id: String,
    client: NodeCommandsClient<Channel>,
    commands: Commands,
    cancel: CancellationToken,
    progress: Arc<watch::Sender<CheckpointProgress>>,
}

impl Work {
    /// Executes the command and reports on it. Returns its ID. Dropping this cancels the command.
    async fn run(self, command: Command) -> String {
        let _cancelled = self.cancel.clone().drop_guard();
        let is_list = matches!(command, Command::List(_));
        if !is_list {
            let name = match &command {
                Command::Restore(_) => "restoring the container",
                Command::Remove(_) => "removing the checkpoint",
                Command::Receive(_) => "waiting for the checkpoint",
                _ => "stopping the container",
            };
            self.step(name, 0, 0);
            // The manager measures the pause of a move from this report.
            self.report(None).await;
        }
        let reports = async {
            loop {
                sleep(REPORT_INTERVAL).await;
                self.report(None).await;
            }
        };
        let result = tokio::select! {
            result = self.execute(command) => result,
            never = reports => never,
        };
        let node_id = &self.commands.node_id;
        let result = match result {
            Ok(Finished { checkpoints, pause }) => {
                let messages: Vec<_> = checkpoints.iter().map(|it| it.message(node_id)).collect();
                if let Some(checkpoint) = messages.first().filter(|_| !is_list) {
                    let result = CheckpointResult {
                        task_id: checkpoint.task_id.clone(),
                        node_id: node_id.clone(),
                        pause: pause.and_then(|pause| pause.try_into().ok()),
                        checkpoint: Some(checkpoint.clone()),
                    };
                    self.progress
                        .send_modify(|progress| progress.result = Some(result));
                }
                NodeCommandResult {
                    checkpoints: messages,
                    ..Default::default()
                }
            }
            Err(error) => NodeCommandResult {
                code: error.code.into(),
                error: error.why,
                ..Default::default()
            },
        };
        self.report(Some(result)).await;
        self.id.clone()
    }

    /// Records the current step for the next report.
    fn step(&self, name: &str, done: u64, total: u64) {
        self.progress.send_replace(CheckpointProgress {
            step: name.to_owned(),
            bytes_done: done,
            bytes_total: total,
            result: None,
        });
    }

    async fn report(&self, result: Option<NodeCommandResult>) {
        let request = ReportCommandRequest {
            command_id: self.id.clone(),
            progress: Some(self.progress.borrow().clone()),
            result,
        };
        report(self.client.clone(), request).await;
    }

    async fn order(&self, task_id: &str, action: Action) -> Result<Finished, CheckpointError> {
        let done = self
            .commands
            .worker
            .order(task_id, action, self.cancel.clone());
        done.await.map(Finished::from)
    }

    async fn execute(&self, command: Command) -> Result<Finished, CheckpointError> {
        match command {
            Command::Create(create) => {
                let options = Options::try_from(create.options.unwrap_or_default())?;
                let action = Action::Create(Creation {
                    name: create.name,
                    creator: create.creator,
                    options,
                    command: None,
                });
                self.order(&create.task_id, action).await
            }
            Command::List(list) => Ok(Finished {
                checkpoints: self.commands.list(list.task_id).await?,
                pause: None,
            }),
            Command::Restore(restore) => {
                let action = Action::Restore(restore.name);
                self.order(&restore.task_id, action).await
            }
            Command::Remove(remove) => {
                let action = Action::Remove(remove.name);
                self.order(&remove.task_id, action).await
            }
            Command::Send(send) => self.send(send).await,
            Command::Receive(receive) => self.receive(receive).await,
            // `accept` handles it.
            Command::Cancel(_) => Err(CheckpointError::cancelled()),
        }
    }
}

async fn report(mut client: NodeCommandsClient<Channel>, request: ReportCommandRequest) {
    let command_id = request.command_id.clone();
    match timeout(REPORT_TIMEOUT, client.report_command(request)).await {
        // The manager has dropped the command, because its client has disconnected.
        Ok(Err(status)) if status.code() == Code::NotFound => {}
        Ok(Err(status)) => tracing::warn!(command_id, %status, "cannot report on a command"),
        Err(_) => tracing::warn!(command_id, "a report on a command timed out"),
        Ok(Ok(_)) => {}
    }
}

/// The result of a command.
struct Finished {
    checkpoints: Vec<Description>,
    pause: Option<Duration>,
}

impl From<Done> for Finished {
    fn from(done: Done) -> Self {
        Self {
            checkpoints: vec![done.checkpoint],
            pause: done.pause,
        }
    }
}
