//! `swarmctl cluster upgrade`.

use clap::Args;
use skep_client::Client;
use tokio::time::Instant;

use super::key;
use crate::{
    Error,
    commands::Session,
    host::Ssh,
    servers::{self, Findings, NEEDRESTART, SLOW, Server, ServerFlags, Supply, UNIT, View, order},
};

/// Replaces swarmd on the servers of a cluster through ssh, one after the other. Tasks keep running.
///
/// It checks all servers and the quorum first. Workers come before managers, and the leader is the last. It stops at
/// the first node that does not return. Nodes that run the new binaries already are skipped, so it can be repeated.
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// Servers, each as [USER@]HOST[:PORT] [default: those that `swarmctl cluster setup` has saved in the context]
    #[arg(value_name = "SERVER", value_parser = Ssh::server)]
    servers: Vec<Ssh>,
    #[command(flatten)]
    flags: ServerFlags,
}

impl Upgrade {
    pub(crate) async fn run(self, session: &mut Session<'_>) -> Result<(), Error> {
        let mut supply = Supply::find(self.flags.from.as_deref())?;
        let client = session.connect().await?;
        let view = View::read(&client).await?;
        let hosts = match self.servers.is_empty() {
            true => servers::saved(session, &view, "upgrade")?,
            false => self.servers.clone(),
        };
        let mut findings = Findings::default();
        let mut servers = servers::open(session, &hosts, &mut findings).await?;
        let done = async {
            check(session, &client, &mut servers, &mut supply, findings).await?;
            self.apply(session, &client, &mut servers).await
        };
        let done = Box::pin(done).await;
        servers::close(servers).await;
        done
    }

    async fn apply(
        &self,
        session: &mut Session<'_>,
        client: &Client,
        servers: &mut [Server],
    ) -> Result<(), Error> {
        let mut view = View::read(client).await?;
        for done in 0..servers.len() {
            // The leader can change at any time.
            servers[done..].sort_by_key(|it| order::rank(&view, it.node_id()));
            let server = &mut servers[done];
            if server.trial.is_current || self.flags.dry_run {
                continue;
            }
            let (host, version) = (server.facts.host.clone(), &server.trial.swarmd);
            session.print_line(&format!("{host}: upgrading to {version}"))?;
            view = self.replace(client, server).await.map_err(|error| {
                Error::Servers(format!(
                    "the upgrade has stopped at {host}: {error}\nNo further server was changed. Fix the cause, and \
                     repeat the command."
                ))
            })?;
        }
        let rows = servers.iter().map(|it| {
            let result = match (it.trial.is_current, self.flags.dry_run) {
                (true, _) => "unchanged",
                (false, true) => "would be upgraded",
                (false, false) => "upgraded",
            };
            (&it.facts, view.member(it.node_id()).is_some(), result)
        });
        servers::print(session, &Vec::from_iter(rows))
    }

    /// Upgrades one node. Returns the view in which it is back.
    async fn replace(&self, client: &Client, server: &mut Server) -> Result<View, String> {
        let (id, limit) = (server.node_id().to_owned(), self.flags.timeout);
        let before = View::wait(client, limit, async |view| {
            order::check_quorum(view, &id, &[])
        })
        .await?;
        let is_manager = before.member(&id).is_some();
        let mut unlock_key = None;
        if is_manager && before.cluster.spec().encryption_config().auto_lock_managers {
            unlock_key = key::current(client).await.map_err(|it| it.to_string())?;
        }
        server
            .shell
            .run(&["replace", UNIT, NEEDRESTART], SLOW)
            .await?;
        if is_manager {
            server
                .wait("manage", limit, &[&unlock_key.unwrap_or_default()])
                .await?;
        }

        let (restarted, silence) = (Instant::now(), order::silence(&before));
        let version = server.trial.swarmd.clone();
        let is_back = async |now: &View| {
            order::check_back(&before, now, &id, &version)?;
            // The leader shows a node as ready until its heartbeats are overdue. So more proof is needed.
            let is_proven = before.version(&id) != version
                || restarted.elapsed() > silence
                || servers::answers(client, &id).await;
            is_proven
                .then_some(())
                .ok_or_else(|| format!("node {} does not answer", now.name(&id)))
        };
        match View::wait(client, limit, is_back).await {
            Ok(view) => Ok(view),
            Err(error) => Err(server.with_log(error).await),
        }
    }
}

/// Checks the servers and the quorum, and copies the programs to the servers.
async fn check(
    session: &mut Session<'_>,
    client: &Client,
    servers: &mut [Server],
    supply: &mut Supply,
    mut findings: Findings,
) -> Result<(), Error> {
    let view = View::read(client).await?;
    for server in &*servers {
        order::check_member(&server.facts, &view, &mut findings);
        order::check_unit(&server.facts, &mut findings);
        findings.installable(&server.facts, supply.method(&server.facts));
    }
    servers::settle(session, &mut findings)?;
    servers::try_programs(session, servers.iter_mut().collect(), supply, &mut findings).await?;

    let view = View::read(client).await?;
    let due = Vec::from_iter(servers.iter().filter(|it| !it.trial.is_current));
    let due_ids = Vec::from_iter(due.iter().map(|it| it.node_id()));
    for server in &*servers {
        let host = &server.facts.host;
        let is_manager = view.member(server.node_id()).is_some();
        if server.trial.is_current {
            // An earlier attempt may have stopped at this node.
            if let Err(problem) = view.check_up(server.node_id(), is_manager) {
                let text = format!(
                    "it runs these binaries already, but {problem}; repair it, or leave it out"
                );
                findings.error(host, text);
            }
        } else if let Err(problem) = order::check_quorum(&view, server.node_id(), &due_ids) {
            findings.error(host, problem);
        } else if is_manager && view.members.len() < 3 {
            let text = "with fewer than three managers, the cluster accepts no changes while this one restarts";
            findings.warn(host, text);
        }
    }
    let left_out = order::left_out(&view, &Vec::from_iter(servers.iter().map(Server::node_id)));
    if !left_out.is_empty() {
        findings.warn(
            &left_out.join(", "),
            "not part of this upgrade; name their servers to upgrade them",
        );
    }
    servers::settle(session, &mut findings)
}
