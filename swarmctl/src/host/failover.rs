//! Connects to any manager among the servers that `swarmctl cluster setup` has saved in a context.
//!
//! A server can be dead, frozen, cut off, a worker, or a member of another cluster by now. So each must show who it is
//! before it gets a command.
//!
//! Releases up to 0.2.0 saved a restored cluster in the context of its original. Such a context never fails over to the
//! restored cluster, and is refused if it would choose between two running clusters.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    path::PathBuf,
    process::Stdio,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use rustix::process::{Pid, Signal, kill_process};
use skep_client::{Client, Error, lookup};
use skep_proto::{
    skep::{GetRaftStatusRequest, raft_status_client::RaftStatusClient},
    v1::{ListNodesRequest, Node},
};
use tokio::{
    io::Join,
    process::{Child, ChildStdin, ChildStdout, Command},
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};
use tonic::{Code, Status};

use super::{Context, Contexts, Host, SSH_OPTIONS, Ssh, ssh_program};
use crate::restored::is_of_original;

/// The time for which only the first server is tried. Most commands thus log in once.
const HEAD_START: Duration = Duration::from_secs(2);

/// The time for which a better manager may still answer, after one that is not the wanted kind has answered.
const LAST_CALL: Duration = Duration::from_secs(4);

/// The time limit for a login and an answer, if nobody has to type.
const UNATTENDED: Duration = Duration::from_secs(25);

/// The time limit for each step that looks for a second cluster in a context.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);

/// The number of servers that are tried at the same time.
const AT_ONCE: usize = 16;

/// The servers of a context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failover {
    context: String,
    cluster_id: String,
    /// The one that has answered last.
    first: Ssh,
    /// All of them, by the IDs of their nodes.
    servers: BTreeMap<String, Ssh>,
}

/// The state of a manager that answers, from the least to the most useful for ordinary commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readiness {
    /// It waits for its unlock key, and refuses all other calls.
    Locked,
    WithoutLeader,
    WithLeader,
}

/// Whether ssh may use the terminal. The questions of several processes would get mixed up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Terminal {
    Allowed,
    Forbidden,
}

/// A manager that has answered.
struct Answer {
    ssh: Ssh,
    client: Client,
    readiness: Readiness,
    roster: Roster,
    login: Login,
    /// The servers at which `client` connects again. Empty until it is chosen.
    successors: Arc<OnceLock<Failover>>,
}

/// The nodes of a manager's cluster.
#[derive(Default)]
struct Roster {
    manager_ids: Vec<String>,
    /// Empty without a leader, or if all saved servers are its managers.
    nodes: Vec<Node>,
}

impl Roster {
    fn has(&self, id: &str) -> bool {
        self.manager_ids.iter().any(|own| own == id) || self.nodes.iter().any(|node| node.id == id)
    }
}

/// A process of ssh, which ends when this is dropped. It would otherwise keep the standard error open.
struct Login(Option<Child>);

type Streams = Join<ChildStdout, ChildStdin>;

impl Failover {
    /// Returns `None` unless the host of the context is one of several saved servers.
    pub(super) fn of(name: &str, context: &Context) -> Option<Self> {
        let parse = |url: &str| match url.parse() {
            Ok(Host::Ssh(ssh)) => Some(ssh),
            _ => None,
        };
        let servers = context.servers.iter();
        let servers = servers.filter_map(|(id, url)| Some((id.clone(), parse(url)?)));
        let (first, servers) = (parse(&context.host)?, BTreeMap::from_iter(servers));
        (servers.len() > 1 && servers.values().any(|ssh| *ssh == first)).then(|| Self {
            context: name.to_owned(),
            cluster_id: context.cluster_id.clone(),
            first,
            servers,
        })
    }

    /// Keeps the servers whose node IDs pass `is_wanted`. Returns `None` if there is none.
    pub(crate) fn among(mut self, is_wanted: impl Fn(&str) -> bool) -> Option<Self> {
        self.servers.retain(|id, _| is_wanted(id));
        let first = self.servers.values().max_by_key(|ssh| **ssh == self.first);
        self.first = first?.clone();
        Some(self)
    }

    /// Connects to a manager, if possible to one in the state `wanted`. The next command tries that one first.
    pub(crate) async fn connect(&self, wanted: Readiness) -> Result<Client, Error> {
        let answer = self.choose(wanted).await?;
        if answer.ssh != self.first {
            let (context, name) = (&self.context, answer.ssh.name());
            // The command also works without this note, and with a file that cannot be written.
            let _ = writeln!(io::stderr(), "The context {context} now uses {name}.");
            let _ = self.remember(&answer.ssh);
        }
        answer.login.detach();
        answer.successors.get_or_init(|| Self {
            first: answer.ssh,
            ..self.clone()
        });
        Ok(answer.client)
    }

    fn remember(&self, ssh: &Ssh) -> Result<(), crate::Error> {
        let mut contexts = Contexts::read()?;
        match contexts.contexts.get_mut(&self.context) {
            Some(context) if context.cluster_id == self.cluster_id => {
                ssh.url().clone_into(&mut context.host);
                contexts.write()
            }
            _ => Ok(()),
        }
    }

    /// Whether a cluster has one of the nodes under which this server is saved.
    fn is_in(&self, roster: &Roster, server: &Ssh) -> bool {
        self.servers
            .iter()
            .any(|(id, saved)| saved == server && roster.has(id))
    }

    /// Whether a cluster was restored from the backup of saved servers.
    fn is_restored(&self, roster: &Roster) -> bool {
        self.servers
            .keys()
            .any(|id| is_of_original(&roster.nodes, id))
    }

    /// Chooses a manager, unless the user may mean another cluster in the same context.
    async fn choose(&self, wanted: Readiness) -> Result<Answer, Error> {
        let answer = self.best_answer(wanted).await?;
        let roster = &answer.roster;
        let is_mixed = self.is_restored(roster) && self.is_in(roster, &answer.ssh);
        let may_switch = answer.ssh != self.first && !self.is_in(roster, &self.first);
        if roster.nodes.is_empty() || !(is_mixed || may_switch) {
            return Ok(answer);
        }
        let outside = self
            .servers
            .values()
            .filter(|ssh| **ssh != answer.ssh && !self.is_in(roster, ssh));
        let probes = Vec::from_iter(
            outside.map(|ssh| timeout(PROBE_TIMEOUT, self.ask(ssh, Terminal::Forbidden))),
        );
        let others = futures_util::future::join_all(probes).await;
        let rival = others.into_iter().flatten().flatten().find(|other| {
            // A manager that was removed from this cluster can still answer, but has no leader.
            (is_mixed || other.readiness == Readiness::WithLeader)
                && !other.roster.manager_ids.iter().any(|id| roster.has(id))
        });
        if let Some(rival) = rival {
            let (context, one, other) = (&self.context, answer.ssh.name(), rival.ssh.name());
            return Err(Status::already_exists(format!(
                "the context {context} mixes two clusters, because one was restored from a backup of the other. \
                 Give each its own context with `swarmctl cluster setup {one}` and `swarmctl cluster setup {other}`; \
                 add the other servers of each cluster to its command"
            )).into());
        }
        if is_mixed {
            // If the file cannot be written, the next command probes again.
            let _ = self.split(roster);
        }
        Ok(answer)
    }

    /// Moves the servers of a restored cluster's original to a new context. They may be unreachable only for now.
    fn split(&self, restored: &Roster) -> Result<(), crate::Error> {
        let mut contexts = Contexts::read()?;
        let mut name = self.context.clone();
        while contexts.contexts.contains_key(&name) {
            name += "-original";
        }
        let Some(context) = contexts.contexts.get_mut(&self.context) else {
            return Ok(());
        };
        let mut original = context.clone();
        context.servers.retain(|id, _| restored.has(id));
        original
            .servers
            .retain(|_, url| !context.servers.values().any(|kept| kept == url));
        let Some(host) = original.servers.values().next() else {
            return contexts.write();
        };
        original.host = host.clone();
        contexts.contexts.insert(name.clone(), original);
        contexts.write()?;
        Ok(writeln!(
            io::stderr(),
            "The context {} uses a restored cluster. The original servers do not answer, and are now in the context {name}.",
            self.context
        )?)
    }

    async fn best_answer(&self, wanted: Readiness) -> Result<Answer, Error> {
        let first_has_ended = Notify::new();
        let first = async {
            let answer = self.ask(&self.first, Terminal::Allowed).await;
            if !matches!(&answer, Ok(answer) if answer.readiness == wanted) {
                first_has_ended.notify_one();
            }
            answer
        };
        let others = async {
            let _ = timeout(HEAD_START, first_has_ended.notified()).await;
            let others = self.servers.values().filter(|ssh| **ssh != self.first);
            let attempts = others.map(|ssh| self.ask(ssh, Terminal::Forbidden));
            stream::iter(Vec::from_iter(attempts))
                .buffer_unordered(AT_ONCE)
                .boxed()
        };
        let mut answers =
            stream::select(first.into_stream().boxed(), others.flatten_stream().boxed());
        let (mut best, mut deadline, mut failures) = (None::<Answer>, None, Vec::new());
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, answers.next()).await.ok().flatten(),
                None => answers.next().await,
            };
            match next.map(|answer| answer.and_then(|answer| self.check_successor(answer))) {
                Some(Ok(answer)) if answer.readiness == wanted => return Ok(answer),
                Some(Ok(answer)) => {
                    deadline.get_or_insert(Instant::now() + LAST_CALL);
                    best = best.filter(|best| best.readiness >= answer.readiness);
                    best.get_or_insert(answer);
                }
                Some(Err(failure)) => failures.push(failure),
                None => break,
            }
        }
        failures.sort();
        best.ok_or_else(|| Error::Unreachable {
            sockets: vec![PathBuf::from(format!("context:{}", self.context))],
            reason: failures.join(", "),
            is_forbidden: false,
        })
    }

    /// Rejects a manager that must not stand in for the first server. The error names the server.
    fn check_successor(&self, answer: Answer) -> Result<Answer, String> {
        let (roster, url) = (&answer.roster, answer.ssh.url());
        if answer.ssh == self.first || self.is_in(roster, &self.first) {
            Ok(answer)
        } else if self.is_restored(roster) {
            Err(format!(
                "{url} is a member of another cluster, which was restored from a backup of this one"
            ))
        } else if roster.nodes.is_empty() && answer.readiness == Readiness::WithLeader {
            Err(format!("{url} does not list its nodes"))
        } else {
            Ok(answer)
        }
    }

    /// Logs in to a server and examines its manager. The error names the server.
    fn ask(&self, ssh: &Ssh, terminal: Terminal) -> BoxFuture<'_, Result<Answer, String>> {
        let ssh = ssh.clone();
        Box::pin(async move {
            let url = ssh.url().to_owned();
            let silent = || format!("{url} has no manager that answers");
            let (login, streams) = Login::start(&ssh, terminal)
                .map_err(|error| format!("cannot run ssh for {url} ({error})"))?;
            let successors = Arc::<OnceLock<Self>>::default();
            let (mut streams, later) = (Some(streams), Arc::clone(&successors));
            let dial = move || dial(streams.take(), later.get().cloned());
            let client = Client::connect_by(&url, dial).await.map_err(|_| silent())?;
            let limit = match terminal {
                Terminal::Allowed => super::QUICK,
                Terminal::Forbidden => UNATTENDED,
            };
            let mut roster = Roster::default();
            match timeout(limit, self.examine(&client, &mut roster)).await {
                Ok(Ok(Some(readiness))) => Ok(Answer {
                    ssh,
                    client,
                    readiness,
                    roster,
                    login,
                    successors,
                }),
                Ok(Ok(None)) => Err(format!("{url} is a member of another cluster")),
                _ => Err(silent()),
            }
        })
    }

    /// Fills `roster`. Returns `None` for a manager of another cluster.
    async fn examine(
        &self,
        client: &Client,
        roster: &mut Roster,
    ) -> Result<Option<Readiness>, Error> {
        // This call needs no leader. So `swarmctl doctor` still reaches a cluster without a quorum.
        let request = GetRaftStatusRequest { own_view: true };
        let mut raft = RaftStatusClient::new(client.channel());
        let status = match raft.get_raft_status(request).await {
            Err(status) if status.code() == Code::FailedPrecondition => {
                return Ok(Some(Readiness::Locked));
            }
            status => status?.into_inner(),
        };
        let mut members = status.members.iter();
        let is_ours = members.any(|member| self.servers.contains_key(&member.node_id))
            || Box::pin(lookup::cluster(client, "default")).await?.id == self.cluster_id;
        roster.manager_ids =
            Vec::from_iter(status.members.into_iter().map(|member| member.node_id));
        if is_ours && status.leader_raft_id != 0 && !self.servers.keys().all(|id| roster.has(id)) {
            let mut control = client.control();
            // The cluster may have just lost its leader.
            if let Ok(Ok(listed)) = timeout(
                PROBE_TIMEOUT,
                control.list_nodes(ListNodesRequest::default()),
            )
            .await
            {
                roster.nodes = listed.into_inner().nodes;
            }
        }
        Ok(is_ours.then_some(match status.leader_raft_id {
            0 => Readiness::WithoutLeader,
            _ => Readiness::WithLeader,
        }))
    }
}

/// Returns the streams of the first connection of a client. After that has broken, it chooses a manager again.
fn dial(
    first: Option<Streams>,
    successors: Option<Failover>,
) -> BoxFuture<'static, io::Result<Streams>> {
    Box::pin(async move {
        if let Some(streams) = first {
            return Ok(streams);
        }
        let successors = successors.ok_or(io::ErrorKind::BrokenPipe)?;
        let answer = successors.choose(Readiness::WithLeader).await;
        let ssh = answer
            .map_err(|error| io::Error::other(error.to_string()))?
            .ssh;
        let (login, streams) = Login::start(&ssh, Terminal::Allowed)?;
        login.detach();
        Ok(streams)
    })
}

impl Login {
    fn start(ssh: &Ssh, terminal: Terminal) -> io::Result<(Self, Streams)> {
        let mut command = Command::new(ssh_program());
        // Without these, a command would wait for minutes for a server that has lost power.
        command.args(["-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=4"]);
        if terminal == Terminal::Forbidden {
            command.args(["-o", "BatchMode=yes"]).stderr(Stdio::null());
        } else {
            command.stderr(skep_client::relayed_stderr());
        }
        command.args(SSH_OPTIONS).args(ssh.dial_arguments());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let streams = child.stdout.take().zip(child.stdin.take());
        let (output, input) = streams.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok((Self(Some(child)), tokio::io::join(output, input)))
    }

    /// Lets ssh run until its input closes.
    fn detach(mut self) {
        self.0 = None;
    }
}

impl Drop for Login {
    fn drop(&mut self) {
        let id = self.0.as_ref().and_then(Child::id);
        // With SIGKILL, an open question for a password would leave the terminal without its echo.
        if let Some(pid) = id.and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
            let _ = kill_process(pid, Signal::TERM);
        }
    }
}
