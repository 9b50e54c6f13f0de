//! Servers that `swarmctl cluster setup`, `upgrade`, `reboot` and `remove` change through ssh.

mod checks;
mod dialled;
mod facts;
mod method;
pub(crate) mod order;
mod programs;
mod release;
mod shell;
mod view;

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use clap::Args;
use futures_util::{StreamExt as _, stream};
use serde_json::json;
use skep_client::{Client, usage::Meter};

pub(crate) use crate::host::QUICK;
use crate::{
    Error,
    commands::session::Session,
    host::{Contexts, Ssh},
    output::{Format, Table},
};
pub(crate) use checks::Findings;
pub(crate) use dialled::dialled;
pub(crate) use facts::{Facts, Member, Trial};
pub(crate) use method::Method;
pub(crate) use programs::{NEEDRESTART, Supply, UNIT};
use shell::Shell;
pub(crate) use shell::{SLOW, SshErrors};
pub(crate) use view::{View, votes};

/// The most servers of one command. Each has an ssh process until the command ends.
const MAX_SERVERS: usize = 100;

/// The number of servers that receive or install programs at the same time.
pub(crate) const AT_ONCE: usize = 8;

/// The options that setup and upgrade have.
#[derive(Debug, Args)]
pub(crate) struct ServerFlags {
    /// Directory with the files of a release or with swarmd and swarmctl, or an archive, or a Debian package [default:
    /// the release of this swarmctl, or else itself and the swarmd beside it or on the PATH]
    #[arg(long, value_name = "PATH")]
    pub from: Option<PathBuf>,
    /// Check the servers and show the plan, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Time that each node gets to become ready
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = time_limit)]
    pub timeout: Duration,
}

pub(crate) fn time_limit(text: &str) -> Result<Duration, String> {
    let limit = humantime::parse_duration(text).ok();
    let limit = limit.filter(|it| (1..=24 * 3600).contains(&it.as_secs()));
    limit.ok_or_else(|| "expected a time from 1s to 24h, such as 5m".to_owned())
}

/// A server with an open connection.
pub(crate) struct Server {
    /// Its address for a context, with sudo if its user needs that.
    pub ssh: Ssh,
    pub shell: Shell,
    pub facts: Facts,
    /// Empty until the server has received the programs.
    pub trial: Trial,
}

impl Server {
    /// Logs in, and reads the facts.
    pub async fn open(ssh: &Ssh, errors: SshErrors) -> Result<Self, String> {
        let mut shell = Shell::open(ssh, errors).await?;
        let now = || jiff::Timestamp::now().as_duration().as_secs_f64();
        let before = now();
        let time = shell.run(&["clock"], QUICK).await?;
        let time: f64 = time
            .parse()
            .map_err(|_| format!("`date` prints {time:?}"))?;
        let facts = Facts {
            host: ssh.name().to_owned(),
            clock: (time - now(), time - before),
            arrived_at: shell.arrived_at,
            ..Facts::parse(&shell.run(&["facts"], QUICK).await?)?
        };
        Ok(Self {
            ssh: ssh.with_sudo(shell.uses_sudo),
            shell,
            facts,
            trial: Trial::default(),
        })
    }

    /// Returns the ID of its node, or an empty text.
    pub fn node_id(&self) -> &str {
        self.facts
            .member
            .as_ref()
            .map_or("", |member| &member.node_id)
    }

    /// Runs a step that waits up to `limit` itself. The limit becomes its first argument.
    pub async fn wait(
        &mut self,
        step: &str,
        limit: Duration,
        arguments: &[&str],
    ) -> Result<String, String> {
        let seconds = limit.as_secs().to_string();
        let words = [&[step, &seconds], arguments].concat();
        self.shell.run(&words, limit + QUICK).await
    }

    /// Appends the end of the log of swarmd to an error.
    pub async fn with_log(&mut self, error: String) -> String {
        let log = self.shell.run(&["log"], QUICK).await;
        format!("{error}\n{}", log.unwrap_or_else(|error| error))
    }
}

/// Logs in to the servers, one after the other, because ssh may ask questions. Records those that fail.
pub(crate) async fn open(
    session: &mut Session<'_>,
    hosts: &[Ssh],
    findings: &mut Findings,
) -> Result<Vec<Server>, Error> {
    if hosts.len() > MAX_SERVERS {
        let text = format!("name at most {MAX_SERVERS} servers, and repeat this for the others");
        return Err(Error::Usage(text));
    }
    let mut servers = Vec::new();
    for host in hosts {
        session.print_line(&format!("{}: checking", host.name()))?;
        match Box::pin(Server::open(host, SshErrors::Shown)).await {
            Ok(server) => servers.push(server),
            Err(error) => findings.error(host.name(), error),
        }
    }
    findings.compare(&Vec::from_iter(servers.iter().map(|it| &it.facts)));
    Ok(servers)
}

/// Returns the servers in the context whose nodes the cluster still has. `command` is a subcommand of `cluster`.
pub(crate) fn saved(session: &Session<'_>, view: &View, command: &str) -> Result<Vec<Ssh>, Error> {
    let contexts = Contexts::read()?;
    let context = session
        .manager
        .context(&contexts)
        .and_then(|name| contexts.contexts.get(&name));
    let known = context.into_iter().flat_map(|it| &it.servers);
    let known = known.filter(|(id, _)| view.node(id).is_some());
    let hosts: Result<Vec<_>, _> = known.map(|(_, url)| Ssh::server(url)).collect();
    match hosts.map_err(Error::Contexts)? {
        hosts if hosts.is_empty() => Err(Error::Usage(format!(
            "the context knows no servers of this cluster; name them: swarmctl cluster {command} root@HOST…"
        ))),
        hosts => Ok(hosts),
    }
}

/// Whether a node answers a request of the leader. Leaders before version 0.2.0 cannot ask.
pub(crate) async fn answers(client: &Client, id: &str) -> bool {
    let reading = Meter::default().read(client).await;
    reading.is_ok_and(|it| it.nodes.contains_key(id))
}

/// Ends the connections.
pub(crate) async fn close(servers: Vec<Server>) {
    futures_util::future::join_all(servers.into_iter().map(|it| it.shell.close())).await;
}

/// Copies the programs to a temporary directory of each server, and checks that they work there.
pub(crate) async fn try_programs(
    session: &mut Session<'_>,
    servers: Vec<&mut Server>,
    supply: &mut Supply,
    findings: &mut Findings,
) -> Result<(), Error> {
    let (mut trials, mut named) = (Vec::new(), BTreeSet::new());
    for server in servers {
        let mut tell = |url: &str| _ = session.print_line(&format!("downloading {url}"));
        let programs = match supply.programs(&server.facts, &mut tell) {
            Ok(programs) => programs,
            Err(error) => {
                findings.error(&server.facts.host, error);
                return Ok(());
            }
        };
        for (_, path) in programs
            .files
            .iter()
            .filter(|(_, path)| named.insert(path.clone()))
        {
            session.print_line(&format!("copying {}", path.display()))?;
        }
        trials.push(async move {
            let tried = async {
                for (name, path) in &programs.files {
                    server.shell.upload(name, path).await?;
                }
                server.shell.run(&["try"], SLOW).await
            };
            (tried.await, server)
        });
    }
    let mut trials = stream::iter(trials).buffered(AT_ONCE);
    while let Some((tried, server)) = trials.next().await {
        match tried {
            Ok(report) => {
                server.trial = Trial::parse(&report);
                findings.runnable(&server.facts.host, &server.trial);
            }
            Err(error) => findings.error(&server.facts.host, error),
        }
    }
    Ok(())
}

/// Prints the warnings, and fails if there are errors. No findings are left afterwards.
pub(crate) fn settle(session: &mut Session<'_>, findings: &mut Findings) -> Result<(), Error> {
    let Findings { errors, warnings } = std::mem::take(findings);
    session.print_warnings(&warnings)?;
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Error::Servers(format!(
            "the checks have failed, and no server was changed:\n  {}",
            errors.join("\n  ")
        ))),
    }
}

/// Prints the outcome for each server: its name, whether it is a manager, and what has happened to it.
pub(crate) fn print(session: &mut Session<'_>, rows: &[(&Facts, bool, &str)]) -> Result<(), Error> {
    let mut table = Table::new(["SERVER", "HOSTNAME", "ROLE", "RESULT"]);
    for (Facts { host, hostname, .. }, is_manager, result) in rows {
        let role = if *is_manager { "manager" } else { "worker" };
        table.row([host, hostname, role, result].map(str::to_owned));
        if session.format == Format::Json {
            let row =
                json!({ "server": host, "hostname": hostname, "role": role, "result": result });
            writeln!(session.io.out, "{row}")?;
        }
    }
    match session.format {
        Format::Json => Ok(()),
        Format::Table | Format::Template(_) => session.print_table(&table),
    }
}
