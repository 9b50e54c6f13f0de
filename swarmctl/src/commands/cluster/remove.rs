//! `swarmctl cluster remove`.

mod plan;
mod saved;
mod situation;
mod steps;

use std::time::Duration;

use clap::Args;
use skep_client::Client;
use skep_proto::v1::node_status::State;

use crate::{
    Error,
    commands::{Session, members::QuorumFlag},
    host::{Contexts, Ssh},
    output::harmless,
    servers::{self, Facts, Findings, Server, View, time_limit},
};
use situation::Situation;

/// The time in which a leader finds out whether a node is up or down, unless its heartbeats are unusually rare.
const VERDICT: Duration = Duration::from_secs(45);

/// Takes a server out of the cluster through ssh. Its tasks and volumes move to other nodes first.
///
/// It changes nothing if the cluster would lose its quorum, or if the server has data that cannot be reached. It deletes
/// no volume. A server that is down is removed without a login. The command can be repeated, also to clean up such a
/// server after it has returned.
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The server as [USER@]HOST[:PORT]. A name alone means the login that `swarmctl cluster setup` has saved
    #[arg(value_name = "SERVER", value_parser = Ssh::server)]
    server: Ssh,
    /// Check the server and show the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Time that each step gets, such as moving the tasks. It does not limit the moves of volumes
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = time_limit)]
    timeout: Duration,
    #[command(flatten)]
    quorum: QuorumFlag,
}

impl Remove {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let client = session.connect().await?;
        let view = View::read(&client).await?;
        let found = saved::find(&Contexts::read()?, &view, &self.server);
        // The plan decides whether a failed login is an error.
        let mut login = Findings::default();
        let mut servers =
            servers::open(session, std::slice::from_ref(&found.login), &mut login).await?;
        session.print_warnings(&login.errors)?;
        let done = Box::pin(self.remove(session, client, servers.first_mut(), found)).await;
        servers::close(servers).await;
        done
    }

    async fn remove(
        &self,
        session: &mut Session<'_>,
        mut client: Client,
        mut server: Option<&mut Server>,
        found: saved::Found,
    ) -> Result<(), Error> {
        let (host, facts) = (found.login.name(), server.as_ref().map(|open| &open.facts));
        let member = facts.and_then(|facts| facts.member.as_ref());
        let id = member
            .map(|member| member.node_id.clone())
            .or(found.node_id);
        let silent = id.as_deref().filter(|_| member.is_none());
        let view = settled(&client, silent, self.timeout.min(VERDICT)).await?;

        // A manager closes its control socket when it is demoted.
        let stays = |other: &str| Some(other) != id.as_deref() && view.member(other).is_some();
        let mut entrance = session.manager.manager()?;
        entrance.failover = entrance.failover.and_then(|all| all.among(stays));
        if entrance.failover.is_some() && !self.dry_run {
            client = entrance.connect().await?;
        }
        let mut situation = Situation::read(&client, view, id, facts.cloned()).await?;
        situation.waiver = self.quorum.read(&client).await?;
        situation.is_only_entrance &= entrance.failover.is_none();
        let mut findings = Findings::default();
        let steps = plan::steps(&situation, host, &mut findings);
        servers::settle(session, &mut findings)?;

        for (step, number) in steps.iter().zip(1..) {
            let line = format!("{number}. {step}");
            match session.is_for_people() {
                true => writeln!(session.io.out, "{}", harmless(line.as_bytes()))?,
                false => session.print_line(&line)?,
            }
        }
        session.io.out.flush()?;
        let Some(id) = &situation.node_id else {
            return print(session, &situation, host, "unchanged");
        };
        if self.dry_run {
            return print(session, &situation, host, "would be removed");
        }
        let work = steps::Work {
            client: &client,
            node_id: id,
            limit: self.timeout,
            waiver: &situation.waiver,
        };
        for (step, number) in steps.iter().zip(1..) {
            session.print_line(&format!("{host}: step {number} of {}", steps.len()))?;
            let done = Box::pin(work.run(session, step, server.as_deref_mut())).await;
            done.map_err(|error| {
                Error::Servers(format!(
                    "the removal of {host} has stopped at step {number}: {error}\nNo volume was deleted. Fix the \
                     cause, and repeat the command. It continues there."
                ))
            })?;
        }
        let mut contexts = Contexts::read()?;
        if saved::forget(&mut contexts, &situation.view, id) {
            contexts.write()?;
        }
        print(session, &situation, host, "removed")
    }
}

/// Waits until the state of each node is known, and until the node `silent` is down. Then returns the view, in any case.
async fn settled(client: &Client, silent: Option<&str>, limit: Duration) -> Result<View, Error> {
    let is_settled = async |view: &View| {
        let is_known = view.nodes.iter().all(|node| match node.status().state() {
            State::Ready => Some(&*node.id) != silent,
            state => state == State::Down,
        });
        is_known.then_some(()).ok_or_else(String::new)
    };
    match View::wait(client, limit, is_settled).await {
        Ok(view) => Ok(view),
        Err(_) => View::read(client).await,
    }
}

fn print(
    session: &mut Session<'_>,
    situation: &Situation,
    host: &str,
    result: &str,
) -> Result<(), Error> {
    let (view, id) = (&situation.view, situation.id());
    let facts = situation.server.clone().unwrap_or_else(|| Facts {
        host: host.to_owned(),
        hostname: view.name(id).to_owned(),
        ..Facts::default()
    });
    servers::print(session, &[(&facts, view.member(id).is_some(), result)])
}
